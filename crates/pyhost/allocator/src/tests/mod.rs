//! Tests of the shared library that the node embeds, with real sockets and shared memory.

mod lender;
mod model;
mod process;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use self::lender::Answer;
use self::process::Process;
use crate::arrays::{ARRAY_BYTES_MIN, ARRAYS_MAX, FREED_BYTES_MAX, SIZES_MAX};
use crate::sys::HUGE_PAGE_BYTES;

/// Large enough for a segment, and not a multiple of the page size.
const NBYTES: usize = ARRAY_BYTES_MIN + 8;

fn file_is_filled_with(file: &File, nbytes: usize, byte: u8) -> bool {
    let mut bytes = vec![0; nbytes];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes == vec![byte; nbytes]
}

#[test]
fn an_array_of_an_expected_size_gets_an_aligned_segment() {
    let process = Process::expecting(&[NBYTES]);
    let array = process.malloc(NBYTES).unwrap();
    assert_eq!((process.lender.loans(), process.heap_arrays()), (1, 0));
    assert_eq!(array.start.addr() % HUGE_PAGE_BYTES, 0);
}

#[test]
fn small_arrays_and_unexpected_sizes_go_to_the_default_allocator() {
    let process = Process::expecting(&[ARRAY_BYTES_MIN - 1, NBYTES]);
    let arrays = [1, ARRAY_BYTES_MIN - 1, NBYTES + 1].map(|nbytes| process.malloc(nbytes).unwrap());
    assert_eq!((process.lender.requests(), process.heap_arrays()), (0, 3));
    drop(arrays);
    assert_eq!(process.heap_arrays(), 0);
}

#[test]
fn the_least_recently_expected_size_is_forgotten() {
    let process = Process::expecting(&Vec::from_iter(NBYTES..NBYTES + SIZES_MAX));
    process.expect(NBYTES);
    process.expect(NBYTES + SIZES_MAX);
    for nbytes in NBYTES..=NBYTES + SIZES_MAX {
        let _array = process.malloc(nbytes).unwrap();
        assert_eq!(process.heap_arrays(), isize::from(nbytes == NBYTES + 1), "{nbytes} bytes");
    }
}

#[test]
fn calloc_clears_new_and_reused_segments() {
    let process = Process::expecting(&[NBYTES]);
    for _ in 0..2 {
        let mut array = process.calloc(NBYTES / 8, 8).unwrap();
        assert!(array.is_filled_with(0));
        array.fill(1);
    }
    assert_eq!((process.lender.requests(), process.lender.loans()), (1, 1));
}

#[test]
fn calloc_fails_if_the_size_overflows_to_an_expected_one() {
    let process = Process::expecting(&[NBYTES]);
    assert!(process.calloc((1 << 63) + NBYTES / 2, 2).is_none());
    assert_eq!(process.lender.requests(), 0);
}

#[test]
fn realloc_copies_an_array_out_of_its_segment() {
    let process = Process::expecting(&[NBYTES]);
    for nbytes in [1, NBYTES, 4 * HUGE_PAGE_BYTES] {
        let mut array = process.malloc(NBYTES).unwrap();
        array.fill(7);
        assert!(array.realloc(nbytes) && array.starts_with(nbytes.min(NBYTES), 7));
        process.release();
        assert_eq!((process.lender.loans(), process.heap_arrays()), (0, 1));
    }
}

#[test]
fn an_exhausted_heap_fails_allocations_and_leaves_a_resized_array_intact() {
    let process = Process::expecting(&[NBYTES]);
    let mut array = process.malloc(NBYTES).unwrap();
    array.fill(7);
    process.heap.is_exhausted.store(true, Ordering::SeqCst);
    assert!(process.malloc(1).is_none() && process.calloc(1, 1).is_none() && !array.realloc(2 * NBYTES));
    process.release();
    assert!(array.is_filled_with(7) && array.detach(NBYTES).is_some());
}

#[test]
fn a_heap_array_that_is_aligned_like_a_segment_stays_with_the_default_allocator() {
    let process = Process::expecting(&[NBYTES]);
    let _in_segment = process.malloc(NBYTES).unwrap();
    let (freed, mut resized) = (process.aligned_heap_array(NBYTES), process.aligned_heap_array(NBYTES));
    assert!(freed.detach(NBYTES).is_none() && resized.realloc(1));
    drop(freed);
    assert_eq!((process.lender.loans(), process.heap_arrays()), (1, 1));
}

#[test]
fn a_freed_segment_is_reused_until_another_size_is_needed() {
    let process = Process::expecting(&[NBYTES, 2 * NBYTES]);
    let first = process.malloc(NBYTES).unwrap().start;
    assert_eq!(process.malloc(NBYTES).unwrap().start, first);
    assert_eq!(process.lender.requests(), 1);

    let _larger = process.malloc(2 * NBYTES).unwrap();
    assert_eq!((process.lender.requests(), process.lender.loans()), (2, 1));
}

#[test]
fn freed_segments_beyond_the_limit_are_returned_at_once() {
    let process = Process::expecting(&[FREED_BYTES_MAX / 2]);
    drop([(); 3].map(|()| process.malloc(FREED_BYTES_MAX / 2).unwrap()));
    assert_eq!((process.lender.requests(), process.lender.loans()), (3, 2));
    process.release();
    assert_eq!(process.lender.loans(), 0);
}

#[test]
fn arrays_beyond_the_limit_go_to_the_default_allocator() {
    let process = Process::expecting(&[NBYTES]);
    let _arrays = [(); ARRAYS_MAX + 2].map(|()| process.malloc(NBYTES).unwrap());
    assert_eq!((process.lender.requests(), process.heap_arrays()), (ARRAYS_MAX, 2));
}

#[test]
fn a_detached_array_keeps_its_contents_and_no_longer_writes_to_its_segment() {
    let process = Process::expecting(&[NBYTES]);
    let mut array = process.malloc(NBYTES).unwrap();
    array.fill(1);
    assert!(array.detach(NBYTES - 8).is_none(), "a view is not the whole segment");

    let segment = array.detach(NBYTES).unwrap();
    assert!(array.is_filled_with(1) && array.detach(NBYTES).is_none());
    array.fill(2);
    drop(array);
    process.malloc(NBYTES).unwrap().fill(3);
    assert!(file_is_filled_with(&segment, NBYTES, 1));
    assert_eq!(process.lender.requests(), 2, "a detached segment is not reused");
}

#[test]
fn borrow_returns_freed_segments_and_gives_the_caller_a_descriptor() {
    let process = Process::expecting(&[NBYTES]);
    drop(process.malloc(NBYTES));
    let segment = process.borrow(100).unwrap();
    assert_eq!((segment.metadata().unwrap().len(), process.lender.loans()), (100, 1));
    assert!(rustix::io::fcntl_getfd(&segment).unwrap().contains(rustix::io::FdFlags::CLOEXEC));
    drop(segment);
    assert_eq!(process.lender.loans(), 0);
}

#[test]
fn an_array_without_a_usable_segment_goes_to_the_default_allocator() {
    for answer in [Answer::Refusal, Answer::ReadOnlyFile] {
        let process = Process::expecting(&[NBYTES]);
        process.lender.answer_with(answer);
        let _array = process.malloc(NBYTES).unwrap();
        assert_eq!((process.lender.requests(), process.lender.loans(), process.heap_arrays()), (1, 0, 1), "{answer:?}");
    }
}

#[test]
fn arrays_go_to_the_default_allocator_once_the_node_has_disconnected() {
    let process = Process::expecting(&[NBYTES]);
    process.lender.disconnect();
    let _array = process.malloc(NBYTES).unwrap();
    assert_eq!(process.heap_arrays(), 1);
    assert!(process.borrow(NBYTES).is_none());
}

#[test]
fn threads_never_share_an_array() {
    let process = Process::expecting(&[NBYTES, NBYTES + 1]);
    let work = |byte: u8| {
        for _ in 0..200 {
            let mut array = process.malloc(NBYTES + usize::from(byte % 2)).unwrap();
            array.fill(byte);
            std::thread::yield_now();
            assert!(array.is_filled_with(byte));
            assert_eq!(process.heap_arrays(), 0);
        }
    };
    std::thread::scope(|scope| (0..8).for_each(|byte| drop(scope.spawn(move || work(byte)))));
    process.release();
    assert_eq!(process.lender.loans(), 0);
}

#[test]
fn a_forked_child_has_its_own_arrays_and_borrows_nothing() {
    let process = Process::expecting(&[NBYTES]);
    let mut array = process.malloc(NBYTES).unwrap();
    array.fill(1);
    let during_fork = || drop(process.malloc(NBYTES));
    assert!(process.fork(during_fork, || {
        let is_inherited = array.is_filled_with(1);
        array.fill(2);
        is_inherited && process.malloc(NBYTES).is_some() && process.borrow(NBYTES).is_none()
    }));
    assert!(array.is_filled_with(1));
    assert_eq!(process.lender.requests(), 1);

    let _after_fork = process.malloc(NBYTES).unwrap();
    assert_eq!(process.lender.requests(), 2);
}
