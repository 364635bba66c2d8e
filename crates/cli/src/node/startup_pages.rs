//! Reduces RSS by unmapping the executable's pages that were touched only during startup.
//!
//! The loader reads all relocations once, and option parsing, configuration and joining run once. Their pages would
//! count as resident forever, in `top` and for batch systems that sum the RSS of a job's processes. They stay in the
//! page cache, and a minor fault maps them again when needed.

use std::ops::Range;

use rustix::mm::{Advice, madvise};

/// Unmaps all pages of this program's file that the process has not changed.
#[allow(unsafe_code)]
pub(crate) fn release() {
    let Ok(program) = std::env::current_exe() else { return };
    let Some(Ok(smaps)) = starling_runtime::os::proc::own_smaps().map(std::io::read_to_string) else { return };
    for range in unchanged_mappings(&smaps, &program.to_string_lossy()) {
        // SAFETY: the mapping is read-only and has no private page, so the file has the same bytes. It lasts as long as
        // the process.
        let _ = unsafe { madvise(std::ptr::without_provenance_mut(range.start), range.len(), Advice::LinuxDontNeed) };
    }
}

/// Parses `/proc/self/smaps` for a file's read-only mappings that have no private pages.
fn unchanged_mappings(smaps: &str, file: &str) -> Vec<Range<usize>> {
    let address = |text: &str| usize::from_str_radix(text, 16).ok();
    let mut mapping = None;
    let mut unchanged = Vec::new();
    for line in smaps.lines() {
        let mut words = line.split_whitespace();
        let (first, second) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        if let Some((start, end)) = first.split_once('-') {
            let is_wanted = !second.contains('w') && line.ends_with(file);
            mapping = address(start).zip(address(end)).filter(|_| is_wanted).map(|(start, end)| start..end);
        } else if matches!(first, "Anonymous:" | "Swap:") && second != "0" {
            // The loader has written addresses here, and then made the mapping read-only.
            mapping = None;
        } else if first == "Swap:" {
            unchanged.extend(mapping.take());
        }
    }
    unchanged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_that_are_or_may_be_changed_are_left_alone() {
        let mapping = |head: &str, anonymous, swap| format!("{head}\nAnonymous: {anonymous} kB\nSwap: {swap} kB\n");
        let smaps = [
            mapping("1000-2000 r-xp 00000000 fe:00 7 /bin/node", 0, 0),
            mapping("2000-3000 r--p 00001000 fe:00 7 /bin/node", 4, 0),
            mapping("3000-4000 r--p 00002000 fe:00 7 /bin/node", 0, 4),
            mapping("4000-5000 rw-p 00003000 fe:00 7 /bin/node", 0, 0),
            mapping("5000-6000 r--p 00000000 fe:00 8 /lib/libc.so", 0, 0),
            mapping("6000-7000 r--p 00004000 fe:00 7 /bin/node", 0, 0),
        ];
        assert_eq!(unchanged_mappings(&smaps.concat(), "/bin/node"), [0x1000..0x2000, 0x6000..0x7000]);
    }
}
