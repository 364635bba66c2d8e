//! The options of mimalloc on which a worker near its memory limit relies.

use mimalloc::sys::{mi_option_allow_thp, mi_option_arena_purge_mult};

/// The values of `allow_thp` that allow huge pages. With the second, mimalloc returns only whole ones to the system.
const SPLIT_HUGE_PAGES: std::ffi::c_long = 1;
const WHOLE_HUGE_PAGES: std::ffi::c_long = 2;

/// Has freed memory returned after 1 s, also in small pieces. The default of 4 s is longer than a pause of the worker,
/// and than the store's wait for memory.
pub(super) fn return_memory_promptly() {
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    if mimalloc::option_get(mi_option_allow_thp) == WHOLE_HUGE_PAGES {
        mimalloc::option_set(mi_option_allow_thp, SPLIT_HUGE_PAGES);
    }
}
