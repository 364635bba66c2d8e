//! Transparent huge pages for large receive buffers.
//!
//! The kernel faults in each page on its first write. With 4 KiB pages, that takes longer than receiving the data.

/// The size of a huge page on common platforms, in bytes.
const HUGE_PAGE_BYTES: usize = 2 * 1024 * 1024;

/// Advises the kernel to use huge pages for the spare capacity of `buffer`. It falls back to small pages.
#[allow(unsafe_code)]
pub(super) fn advise(buffer: &mut Vec<u8>) {
    let unused = buffer.spare_capacity_mut();
    let first = unused.as_ptr().align_offset(HUGE_PAGE_BYTES);
    let nbytes = unused.len().saturating_sub(first) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    if nbytes > 0 && !crate::os::is_portable() {
        let pages = &mut unused[first..first + nbytes];
        // SAFETY: the vector owns these bytes, and the advice changes none of them.
        unsafe { libc::madvise(pages.as_mut_ptr().cast(), nbytes, libc::MADV_HUGEPAGE) };
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// True if huge pages were requested for this address.
    fn is_advised(address: usize) -> bool {
        let number = |text: &str| usize::from_str_radix(text, 16).ok();
        let mut is_in_mapping = false;
        for line in std::fs::read_to_string("/proc/self/smaps").unwrap().lines() {
            let range = line.split(' ').next().and_then(|range| range.split_once('-'));
            if let Some((Some(from), Some(to))) = range.map(|(from, to)| (number(from), number(to))) {
                is_in_mapping = (from..to).contains(&address);
            } else if is_in_mapping && let Some(flags) = line.strip_prefix("VmFlags:") {
                return flags.split_whitespace().any(|flag| flag == "hg");
            }
        }
        false
    }

    #[test]
    fn a_large_buffer_gets_huge_pages_if_the_system_has_them() {
        let mut buffer = Vec::with_capacity(4 * HUGE_PAGE_BYTES);
        advise(&mut buffer);
        let middle = buffer.as_ptr() as usize + 2 * HUGE_PAGE_BYTES;
        assert_eq!(is_advised(middle), Path::new("/sys/kernel/mm/transparent_hugepage").exists());
    }
}
