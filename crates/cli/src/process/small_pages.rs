//! Disables transparent huge pages for the heap while it is small.
//!
//! mimalloc requests huge pages from Linux, which speed up work on large data by about 10%. But it spreads a small heap
//! over about ten of them, so an idle node would hold 20 MB that it does not use.

use std::io::BufRead;
use std::ops::Range;
use std::time::Duration;

use rustix::mm::{Advice, madvise};
use starling_runtime::os;

/// The heap growth, in KiB, after which huge pages are enabled again.
const LARGE_KIB: u64 = 32 * 1024;
/// The interval at which the heap size is polled. Memory touched in between gets small pages.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The poll interval while the heap size is unchanged.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Uses small pages until the heap is large. Existing huge pages remain, so call this early. Unlike a process-wide
/// setting, it is not inherited by the programs that tasks start.
pub(crate) fn use_until_heap_is_large() {
    // Reading the whole file at once would take another huge page.
    let Some(smaps) = os::proc::own_smaps() else { return };
    let pages = SmallPages(huge_page_mappings(smaps));
    if pages.0.is_empty() {
        return;
    }
    pages.advise(Advice::LinuxNoHugepage);
    let initial_kib = heap_kib().unwrap_or_default();
    let watch = move || {
        let mut previous_kib = 0;
        while let Some(kib) = heap_kib().filter(|kib| *kib < initial_kib + LARGE_KIB) {
            std::thread::sleep(if kib == previous_kib { IDLE_POLL_INTERVAL } else { POLL_INTERVAL });
            previous_kib = kib;
        }
        drop(pages);
    };
    // If the thread cannot be spawned, huge pages are re-enabled immediately.
    let _ = std::thread::Builder::new().name("small-pages".to_owned()).spawn(watch);
}

/// The address ranges for which the allocator requested huge pages. Dropping this re-enables them.
struct SmallPages(Vec<Range<usize>>);

impl SmallPages {
    #[allow(unsafe_code)]
    fn advise(&self, advice: Advice) {
        for range in &self.0 {
            // SAFETY: advice on the size of pages changes no byte, and fails if the addresses are not mapped any more.
            let _ = unsafe { madvise(std::ptr::without_provenance_mut(range.start), range.len(), advice) };
        }
    }
}

impl Drop for SmallPages {
    fn drop(&mut self) {
        self.advise(Advice::LinuxHugepage);
    }
}

/// Parses `/proc/self/smaps` for the mappings with the `hg` flag.
fn huge_page_mappings(smaps: impl BufRead) -> Vec<Range<usize>> {
    let address = |text: &str| usize::from_str_radix(text, 16).ok();
    let mut mapping = None;
    let mut mappings = Vec::new();
    for line in smaps.lines().map_while(Result::ok) {
        let mut words = line.split_whitespace();
        let first = words.next().unwrap_or_default();
        if let Some((start, end)) = first.split_once('-') {
            mapping = address(start).zip(address(end)).map(|(start, end)| start..end);
        } else if first == "VmFlags:" && words.any(|flag| flag == "hg") {
            mappings.extend(mapping.take());
        }
    }
    mappings
}

/// The anonymous resident memory, in KiB.
fn heap_kib() -> Option<u64> {
    os::heap_bytes().map(|bytes| bytes / 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mappings_with_the_flag_are_found() {
        let smaps = "1000-3000 rw-p 00000000 00:00 0\nRss: 8 kB\nVmFlags: rd wr hg\n\
                     3000-4000 r--p 00000000 fe:00 7 /a-b/hg\nVmFlags: rd nh\n\
                     a000-f000 rw-p 00000000 00:00 0 [anon:heap]\nVmFlags: rd hg wr\n";
        assert_eq!(huge_page_mappings(smaps.as_bytes()), [0x1000..0x3000, 0xa000..0xf000]);
    }
}
