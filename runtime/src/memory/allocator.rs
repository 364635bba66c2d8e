//! The options of mimalloc on which a worker near its memory limit relies.

use mimalloc::sys::{mi_option_allow_thp, mi_option_arena_purge_mult};

/// The values of `allow_thp` that allow huge pages. With the second, mimalloc returns only whole ones to the system.
const SPLIT_HUGE_PAGES: std::ffi::c_long = 1;
const WHOLE_HUGE_PAGES: std::ffi::c_long = 2;

/// Makes mimalloc return freed memory after 1 s, also in small pieces. With its default of 4 s, the worker's pause and
/// the store's wait for memory would time out first.
pub(super) fn return_memory_promptly() {
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    if mimalloc::option_get(mi_option_allow_thp) == WHOLE_HUGE_PAGES {
        mimalloc::option_set(mi_option_allow_thp, SPLIT_HUGE_PAGES);
    }
}
