//! Measures the pool of packet buffers, whose shared part has one lock for all workers.
//!
//! A worker's cache serves most of its buffers. But packets that wait for a majority are released in
//! batches that are larger than the cache, so at worst every buffer passes the lock twice.

use crate::Result;
use holdfast_dpdk_wrap::{Eal, EalConfig, Mempool, MempoolOptions, RegisteredThread};
use rustix::thread::{CpuSet, sched_setaffinity};
use serde_json::{Value, json};
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

/// The number of buffers that a thread takes before it frees them.
const BATCH: usize = 4_096;
const BUFFERS: u32 = 16_383;
const MEMORY_MB: u32 = 128;
const DURATION: Duration = Duration::from_secs(1);

/// Returns the buffers that one thread, and two threads together, take and free in a second.
pub(crate) fn measure() -> Result<Value> {
    let config = EalConfig { memory_mb: MEMORY_MB, ..EalConfig::new(Vec::new(), "pool") };
    let eal = Eal::start(&config)?;

    let options = MempoolOptions { buffers: BUFFERS, ..MempoolOptions::default() };
    let pool = Mempool::new(eal, "packets", &options)?;

    Ok(json!({ "one_core": rate(eal, pool, 1)?, "two_cores": rate(eal, pool, 2)? }))
}

fn rate(eal: Eal, pool: Mempool, threads: usize) -> Result<f64> {
    let start = &Barrier::new(threads);

    thread::scope(|scope| {
        let spawn = |cpu| scope.spawn(move || cycle_buffers(eal, pool, cpu, start));
        let threads: Vec<_> = (0..threads).map(spawn).collect();
        threads.into_iter().map(|it| it.join().map_err(|_| "a thread has panicked")?).sum()
    })
}

fn cycle_buffers(eal: Eal, pool: Mempool, cpu: usize, start: &Barrier) -> Result<f64> {
    let mut cpus = CpuSet::new();
    cpus.set(cpu);
    let pinned = sched_setaffinity(None, &cpus);
    start.wait();
    pinned?;

    let _registration = RegisteredThread::register(eal)?;
    let (mut held, mut count) = (Vec::with_capacity(BATCH), 0);
    let begun = Instant::now();
    while begun.elapsed() < DURATION {
        held.extend((0..BATCH).map_while(|_| pool.alloc(0)));
        count += held.len();
        held.clear();
    }

    Ok(count as f64 / begun.elapsed().as_secs_f64())
}
