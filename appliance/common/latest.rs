//! A slot through which one thread passes the latest version of a value to another.
//!
//! Neither side ever waits. With a queue, the real-time controller could spin on a receiver that it has
//! preempted, and with a lock it could block.

use crossbeam::atomic::AtomicCell;
use std::fmt;

const _: () = assert!(AtomicCell::<Option<Box<()>>>::is_lock_free());

pub(crate) struct Latest<T>(AtomicCell<Option<Box<T>>>);

impl<T> Latest<T> {
    /// Replaces any value that has not been taken.
    pub(crate) fn put(&self, value: T) {
        self.0.store(Some(Box::new(value)));
    }

    pub(crate) fn take(&self) -> Option<T> {
        self.0.take().map(|value| *value)
    }
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self(AtomicCell::new(None))
    }
}

impl<T> fmt::Debug for Latest<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latest").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_value_is_taken_and_only_once() {
        let slot = Latest::default();
        slot.put(1);
        slot.put(2);
        assert_eq!([slot.take(), slot.take()], [Some(2), None]);
    }
}
