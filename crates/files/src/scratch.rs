//! Reusable thread-local read buffers. Faulting in fresh memory costs more than scanning it.

use std::cell::RefCell;

/// The size of a read, small enough to stay in the CPU cache until it is scanned.
pub const READ_BYTES: usize = 256 * 1024;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Takes this thread's buffer, or an empty one.
pub fn take() -> Vec<u8> {
    BUFFER.take()
}

/// Returns a buffer for the next reader on this thread.
pub fn give(buffer: Vec<u8>) {
    // The buffer of a very long record is too large to keep.
    if buffer.len() <= 4 * READ_BYTES {
        BUFFER.replace(buffer);
    }
}
