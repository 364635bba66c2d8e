//! Keeps glibc's allocator from returning the buffers of large messages to the kernel after each message.
//!
//! glibc shrinks its heap whenever the free space at the top exceeds twice the largest block that it has unmapped so far. A
//! message is in several buffers at once, so the heap would shrink and grow again for nearly every large message. Those page
//! faults cost a quarter of the rate of 1 MB messages.

use std::sync::Once;

/// The size from which a payload or a frame is large.
pub(crate) const LARGE_BYTES: usize = 64 * 1024;
/// glibc then keeps up to twice this much free memory in each of its heaps.
const BLOCK_BYTES: usize = 8 * 1024 * 1024;

/// Raises glibc's threshold at the first large buffer, by freeing one block that is never written. Unlike `mallopt`, this
/// leaves thresholds alone that the application has set, and it does not affect other allocators.
pub(crate) fn note_buffer(size: usize) {
    static RAISED: Once = Once::new();
    if size > LARGE_BYTES {
        RAISED.call_once(|| {
            let mut block = Vec::<u8>::new();
            if block.try_reserve_exact(BLOCK_BYTES).is_ok() {
                drop(std::hint::black_box(block));
            }
        });
    }
}
