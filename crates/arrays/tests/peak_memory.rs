//! Measures the peak allocation of an embedded cluster while it rechunks arrays. It must stay within the result, one
//! task's inputs and output per thread, and the copies that workers fetch.
//!
//! The allocator counts the entire process, so this binary has a single test.

#![allow(missing_docs, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

use ndarray::s;
use starling_actors::{Cluster, LocalOptions};
use starling_arrays::{All, Array, Block, PadMode, random};

/// The number of rows and columns.
const SIDE: usize = 2048;
/// The number of rows or columns of a block.
const WIDTH: usize = 64;
const BLOCK_BYTES: usize = SIDE * WIDTH * size_of::<f64>();
const ARRAY_BYTES: usize = SIDE * SIDE * size_of::<f64>();

/// The smallest allocation that is counted. Smaller ones are the cluster's task bookkeeping.
const COUNTED_BYTES_MIN: usize = 4 << 10;

static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The system allocator, with a count of the live bytes.
struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[allow(unsafe_code, reason = "only an allocator can observe a task's temporary memory")]
// SAFETY: Every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() >= COUNTED_BYTES_MIN {
            let before = LIVE_BYTES.fetch_add(layout.size(), Ordering::Relaxed);
            PEAK_BYTES.fetch_max(before + layout.size(), Ordering::Relaxed);
        }
        // SAFETY: The caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        if layout.size() >= COUNTED_BYTES_MIN {
            LIVE_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
        }
        // SAFETY: The system allocator returned this pointer for this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Persists an array. Returns it with the peak allocation while it was computed.
async fn persist_and_measure(array: &Array<f64>) -> (Array<f64>, usize) {
    let before = LIVE_BYTES.load(Ordering::Relaxed);
    PEAK_BYTES.store(before, Ordering::Relaxed);
    let array = array.persist().await.unwrap();
    array.wait().unwrap().await;
    (array, PEAK_BYTES.load(Ordering::Relaxed).saturating_sub(before))
}

#[tokio::test(flavor = "multi_thread")]
async fn rechunking_needs_memory_for_the_result_and_one_task_per_thread() {
    // Nothing is released before the end, since freed memory would hide a later case's allocations.
    let mut retained = Vec::new();
    // Each of two threads has one input block and one output block. Two workers also keep copies of the blocks that
    // they fetch from each other, at most half of the array.
    for (workers, nthreads, extra_blocks_max) in [(1, 2, 4.0), (2, 1, 4.0 + (SIDE / WIDTH / 2) as f64)] {
        let cluster = Cluster::local_with(LocalOptions { nthreads, ..LocalOptions::new(workers) }).await.unwrap();
        let numbers = random::uniform(&cluster, [SIDE, SIDE], 0.0, 1.0, 7, [WIDTH, 0]);
        let (x, peak) = persist_and_measure(&numbers).await;
        assert!(peak >= ARRAY_BYTES, "the blocks are not counted: {peak}");
        let sum = x.sum(All).value().await.unwrap();

        let identity = starling_macros::task_closure!(crate = starling_runtime, |block: &Block<f64>| block.clone());
        // The closure's result keeps the halo of its block.
        let overlapping_bytes = SIDE / WIDTH * (WIDTH + 2) * (SIDE + 2) * size_of::<f64>();
        let (top, bottom) = (x.slice(s![..SIDE / 2, ..]), x.slice(s![SIDE / 2.., ..]));
        let cases = [
            ("rechunk", x.rechunk([0, WIDTH]), ARRAY_BYTES),
            ("map_overlap", x.map_overlap([1, 1], PadMode::Edge, identity), overlapping_bytes),
            ("roll", x.roll(1, 0), ARRAY_BYTES),
            ("concat", bottom.concat([&top], 0), 0),
            ("reshape", x.reshape([-1, 16]), 0),
        ];
        for (name, array, result_bytes) in cases {
            let (array, peak) = persist_and_measure(&array).await;
            let extra_blocks = peak.saturating_sub(result_bytes) as f64 / BLOCK_BYTES as f64;
            eprintln!("{name} on {workers} workers: {extra_blocks:.1} blocks in addition to the result");
            assert!(extra_blocks <= extra_blocks_max, "{name} on {workers} workers");
            assert!((array.sum(All).value().await.unwrap() - sum).abs() < 1e-3, "{name}");
            retained.push(array);
        }
        retained.push(x);
    }
}
