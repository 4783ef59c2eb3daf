//! A short queue of waiting packets that SAs share fairly.

use holdfast_ipsec::SaSlot;
use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// A bounded FIFO queue. One SA may use all of it, but only until other SAs need their equal share.
#[derive(Debug)]
pub(crate) struct WaitQueue<T> {
    /// The items, each with its SA and its arrival time.
    items: VecDeque<(T, SaSlot, Nanos)>,
    /// The SAs that have items, each with their number.
    shares: Vec<(SaSlot, usize)>,
    capacity: usize,
}

impl<T> WaitQueue<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            items: VecDeque::with_capacity(capacity),
            shares: Vec::with_capacity(capacity),
            capacity,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds an item. If the queue is full, the SA with the most items loses one, which is returned.
    pub(crate) fn push(&mut self, slot: SaSlot, item: T, since: Nanos) -> Option<T> {
        let mut lost = None;
        if self.items.len() >= self.capacity {
            let own = self.shares.iter().find(|(it, _)| *it == slot).map_or(0, |(_, held)| *held);
            let largest = self.shares.iter().copied().max_by_key(|(_, held)| *held);
            let Some((largest, _)) = largest.filter(|(_, held)| *held > own + 1) else {
                return Some(item);
            };
            let oldest = self.items.iter().position(|(_, slot, _)| *slot == largest);
            lost = oldest.and_then(|at| self.take(at));
        }
        match self.shares.iter_mut().find(|(it, _)| *it == slot) {
            Some((_, held)) => *held += 1,
            None => self.shares.push((slot, 1)),
        }
        self.items.push_back((item, slot, since));
        lost.map(|(item, _)| item)
    }

    fn take(&mut self, at: usize) -> Option<(T, Nanos)> {
        let (item, own, since) = self.items.remove(at)?;
        self.shares.retain_mut(|(slot, held)| {
            *held -= usize::from(*slot == own);
            *held > 0
        });
        Some((item, since))
    }

    /// Removes the oldest item, and returns it with its arrival time.
    pub(crate) fn pop(&mut self) -> Option<(T, Nanos)> {
        self.take(0)
    }

    /// Removes the oldest item that `is_wanted`.
    pub(crate) fn pop_where(&mut self, is_wanted: impl Fn(&T) -> bool) -> Option<T> {
        let at = self.items.iter().position(|(item, ..)| is_wanted(item))?;
        self.take(at).map(|(item, _)| item)
    }

    /// Removes the oldest item if it has waited for `timeout_ms`.
    pub(crate) fn pop_expired(&mut self, now: Nanos, timeout_ms: u64) -> Option<T> {
        self.items.front().filter(|(.., since)| now.ms_since(*since) >= timeout_ms)?;
        self.pop().map(|(item, _)| item)
    }
}
