//! Unwinds a copied stack with the DWARF unwind tables (`.eh_frame`).

use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;

use framehop::x86_64::{CacheX86_64, UnwindRegsX86_64, UnwinderX86_64};
use framehop::{ExplicitModuleSectionInfo, Module};
use object::{Object, ObjectSection, ObjectSegment, ReadCache};

use super::capture::StackCopy;
use crate::os::proc::{OWN_PROGRAM, mapped_code};
use crate::profile::FRAMES_MAX;

const PAGE_BYTES: u64 = 4096;

/// An unwinder for this process. It knows only the modules that were loaded when it was created.
pub(super) struct StackWalker {
    unwinder: UnwinderX86_64<Vec<u8>>,
    cache: CacheX86_64,
}

impl StackWalker {
    pub(super) fn new() -> StackWalker {
        let program = fs::read_link(OWN_PROGRAM).unwrap_or_default();
        let mut unwinder: UnwinderX86_64<Vec<u8>> = UnwinderX86_64::new();
        for (path, addresses) in mapped_code() {
            let file = if path == program { Path::new(OWN_PROGRAM) } else { &path };
            // Without unwind tables, fall back to frame pointers, if the code keeps them.
            if let Some(module) = module(file, addresses) {
                unwinder.add_module(module);
            }
        }
        StackWalker { unwinder, cache: CacheX86_64::new() }
    }

    /// The addresses of the calls, the innermost first. The last one is within the task's function, or as deep as a
    /// stack may be.
    pub(super) fn calls(&mut self, copy: &StackCopy) -> Vec<u64> {
        let mut is_at_end = false;
        let mut read = |address: u64| {
            let offset = address.checked_sub(copy.stack).filter(|offset| offset.is_multiple_of(8)).ok_or(())?;
            let word = copy.words.get((offset / 8) as usize).copied();
            is_at_end = word.is_none() && copy.is_complete;
            word.ok_or(())
        };
        let registers = UnwindRegsX86_64::new(copy.instruction, copy.stack, copy.base);
        let mut frames = self.unwinder.iter_frames(copy.instruction, registers, &mut self.cache, &mut read);
        let mut calls = Vec::new();
        while calls.len() <= FRAMES_MAX
            && let Ok(Some(frame)) = frames.next()
        {
            calls.push(frame.address_for_lookup());
        }
        if is_at_end {
            // This is the call of the task's function, which belongs to the executor.
            calls.pop();
        }
        calls.truncate(FRAMES_MAX);
        calls
    }
}

/// Reads the tables of a file that is mapped at these addresses.
fn module(path: &Path, addresses: Range<u64>) -> Option<Module<Vec<u8>>> {
    let content = ReadCache::new(File::open(path).ok()?);
    let file = object::File::parse(&content).ok()?;
    let lowest = file.segments().map(|segment| segment.address()).min()?;
    // The difference between the addresses here and those in the file.
    let load_bias = addresses.start.checked_sub(lowest - lowest % PAGE_BYTES)?;
    let range_of = |name: &str| {
        let section = file.section_by_name(name)?;
        Some(section.address()..section.address().checked_add(section.size())?)
    };
    let data_of = |name: &str| Some(file.section_by_name(name)?.data().ok()?.to_vec());
    let sections = ExplicitModuleSectionInfo {
        text_svma: range_of(".text"),
        got_svma: range_of(".got"),
        eh_frame_svma: range_of(".eh_frame"),
        eh_frame: data_of(".eh_frame"),
        eh_frame_hdr_svma: range_of(".eh_frame_hdr"),
        eh_frame_hdr: data_of(".eh_frame_hdr"),
        ..ExplicitModuleSectionInfo::default()
    };
    Some(Module::new(path.display().to_string(), addresses, load_bias, sections))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_of_this_program_are_found() {
        assert!(module(Path::new(OWN_PROGRAM), 0x1000_0000..0x2000_0000).is_some());
    }
}
