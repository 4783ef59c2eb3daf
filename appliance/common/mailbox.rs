//! A queue of results from ordinary threads to the real-time controller, which takes them without waiting.
//!
//! A channel does not serve here. Its receiver spins on a message that is half written, and on a shared
//! CPU the sender cannot finish while a real-time thread spins. Each user limits the number of results.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Creates an empty mailbox.
pub(crate) fn mailbox<T>() -> (MailboxSender<T>, Mailbox<T>) {
    let queue = Arc::default();
    (MailboxSender(Arc::downgrade(&queue)), Mailbox(queue))
}

/// The controller's end.
#[derive(Debug)]
pub(crate) struct Mailbox<T>(Arc<Mutex<VecDeque<T>>>);

impl<T> Mailbox<T> {
    /// Takes the oldest item. Returns `None` while a sender is at work, so either the sender wakes the
    /// controller afterwards, or the controller polls again.
    pub(crate) fn take(&self) -> Option<T> {
        self.0.try_lock().ok()?.pop_front()
    }
}

/// A thread's end.
#[derive(Debug)]
pub(crate) struct MailboxSender<T>(Weak<Mutex<VecDeque<T>>>);

impl<T> MailboxSender<T> {
    /// Appends an item, unless the mailbox is gone. Returns whether it did.
    pub(crate) fn send(&self, item: T) -> bool {
        self.send_within(usize::MAX, item)
    }

    /// Does the same, unless `limit` items are waiting.
    pub(crate) fn send_within(&self, limit: usize, item: T) -> bool {
        let Some(queue) = self.0.upgrade() else { return false };
        let mut queue = queue.lock().unwrap_or_else(PoisonError::into_inner);

        let has_room = queue.len() < limit;
        if has_room {
            queue.push_back(item);
        }
        has_room
    }
}

impl<T> Clone for MailboxSender<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mailbox_keeps_the_order_and_the_limit() {
        let (sender, mailbox) = mailbox();
        assert_eq!([1, 2, 3].map(|it| sender.clone().send_within(2, it)), [true, true, false]);
        assert_eq!([(); 3].map(|()| mailbox.take()), [Some(1), Some(2), None]);

        drop(mailbox);
        assert!(!sender.send(4));
    }

    #[test]
    fn controller_does_not_wait_for_a_sender_that_it_has_preempted() {
        let (sender, mailbox) = mailbox();
        assert!(sender.send(1));

        let preempted = mailbox.0.lock().unwrap();
        assert_eq!(mailbox.take(), None);

        drop(preempted);
        assert_eq!(mailbox.take(), Some(1));
    }
}
