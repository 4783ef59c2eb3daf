//! Loom's atomics, and models of the library types that do not support loom. Loom does not see the
//! standard mutexes in the models, so they order nothing.

use loom::cell::UnsafeCell;
pub(crate) use loom::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::{self, Acquire, Release};
use std::sync::{Arc, Mutex};

loom::thread_local! {
    static HAS_FENCES: Cell<bool> = Cell::new(true);
}

/// Removes the fences of the calling thread, to show that a model detects the fault.
pub(crate) fn remove_fences() {
    HAS_FENCES.with(|has| has.set(false));
}

pub(crate) fn fence(ordering: Ordering) {
    if HAS_FENCES.with(Cell::get) {
        loom::sync::atomic::fence(ordering);
    }
}

/// A stricter version of crossbeam's cell: loom fails unless our own atomics order all accesses.
pub(crate) struct AtomicCell<T>(Mutex<(T, UnsafeCell<()>)>);

impl<T: Default> AtomicCell<T> {
    pub(crate) const fn is_lock_free() -> bool {
        true
    }

    pub(crate) fn new(value: T) -> Self {
        Self(Mutex::new((value, UnsafeCell::new(()))))
    }

    pub(crate) fn store(&self, value: T) {
        self.swap(value);
    }

    pub(crate) fn take(&self) -> T {
        self.swap(T::default())
    }

    fn swap(&self, new: T) -> T {
        let (value, accesses) = &mut *self.0.lock().unwrap();
        accesses.with_mut(|_| std::mem::replace(value, new))
    }
}

/// A ring with the orderings of `rtrb`: each end releases its position and acquires the other's.
pub(crate) struct RingBuffer<T> {
    items: Mutex<VecDeque<T>>,
    capacity: usize,
    head: AtomicUsize,
    tail: AtomicUsize,
}

pub(crate) struct Producer<T> {
    ring: Arc<RingBuffer<T>>,
    tail: usize,
}

pub(crate) struct Consumer<T> {
    ring: Arc<RingBuffer<T>>,
    head: usize,
}

impl<T> RingBuffer<T> {
    #[allow(clippy::new_ret_no_self, reason = "this is the interface of `rtrb`")]
    pub(crate) fn new(capacity: usize) -> (Producer<T>, Consumer<T>) {
        let items = Mutex::default();
        let ring = Arc::new(Self { items, capacity, head: 0.into(), tail: 0.into() });
        (Producer { ring: Arc::clone(&ring), tail: 0 }, Consumer { ring, head: 0 })
    }
}

impl<T> Producer<T> {
    pub(crate) fn slots(&self) -> usize {
        self.ring.capacity - (self.tail - self.ring.head.load(Acquire))
    }

    pub(crate) fn push(&mut self, item: T) -> Result<(), T> {
        if self.tail >= self.ring.capacity && self.slots() == 0 {
            return Err(item);
        }
        self.ring.items.lock().unwrap().push_back(item);
        self.tail += 1;
        self.ring.tail.store(self.tail, Release);
        Ok(())
    }
}

impl<T> Consumer<T> {
    pub(crate) fn slots(&self) -> usize {
        self.ring.tail.load(Acquire) - self.head
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots() == 0
    }

    pub(crate) fn read_chunk(&mut self, count: usize) -> Result<Vec<T>, ()> {
        let items = self.ring.items.lock().unwrap().drain(..count).collect();
        self.head += count;
        self.ring.head.store(self.head, Release);
        Ok(items)
    }
}
