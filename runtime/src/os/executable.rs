//! Identifies the running executable without reading all of it.
//!
//! Linkers write a hash of their output into its headers: the GNU build id of ELF, or the UUID of Mach-O. Reading that
//! takes a few small reads, and stripping does not change it. An ELF file without a build id is identified by a
//! checksum of its loaded segments, which leave out symbols and debug information.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use object::read::elf::{FileHeader, ProgramHeader};
use object::read::macho::{FatArch, MachHeader, MachOFatFile32};
use object::{Endianness, FileKind, ReadCache, elf, macho};

/// The size of one read for a checksum, in bytes.
const READ_BYTES: usize = 256 * 1024;

/// Returns bytes that are equal for copies of the running executable, and differ for any other build.
pub(crate) fn identity() -> io::Result<Vec<u8>> {
    identity_of(&open()?)
}

fn open() -> io::Result<File> {
    // This link still leads to the running executable after a new build has replaced the file.
    return_on_linux!(File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?)));
    File::open(std::env::current_exe()?)
}

/// What the headers of an executable tell about its identity.
enum Headers {
    /// The linker's hash.
    LinkerId(Vec<u8>),
    /// The ranges of the file that contain the program.
    Segments(Vec<Range<u64>>),
}

fn identity_of(file: &File) -> io::Result<Vec<u8>> {
    match read_headers(&ReadCache::new(file)) {
        Some(Headers::LinkerId(id)) => Ok(id),
        Some(Headers::Segments(segments)) => checksum(file, &segments),
        None => checksum(file, std::slice::from_ref(&(0..u64::MAX))),
    }
}

/// `None` if the format is unknown, or the headers are of no use.
fn read_headers(data: &ReadCache<&File>) -> Option<Headers> {
    match FileKind::parse(data).ok()? {
        FileKind::Elf32 => read_elf::<elf::FileHeader32<Endianness>>(data),
        FileKind::Elf64 => read_elf::<elf::FileHeader64<Endianness>>(data),
        FileKind::MachO64 => Some(Headers::LinkerId(mach_uuid(data, 0)?.to_vec())),
        FileKind::MachOFat32 => {
            let mut uuids = Vec::new();
            for architecture in MachOFatFile32::parse(data).ok()?.arches() {
                uuids.extend(mach_uuid(data, architecture.file_range().0)?);
            }
            Some(Headers::LinkerId(uuids))
        }
        _ => None,
    }
}

fn read_elf<Elf: FileHeader<Endian = Endianness>>(data: &ReadCache<&File>) -> Option<Headers> {
    let header = Elf::parse(data).ok()?;
    let endian = header.endian().ok()?;
    let mut segments = Vec::new();
    for segment in header.program_headers(endian, data).ok()? {
        if segment.p_type(endian) == elf::PT_LOAD {
            let (start, nbytes) = segment.file_range(endian);
            segments.push(start..start.saturating_add(nbytes));
        }
        let Ok(Some(mut notes)) = segment.notes(endian, data) else { continue };
        while let Ok(Some(note)) = notes.next() {
            if note.name() == elf::ELF_NOTE_GNU && note.n_type(endian) == elf::NT_GNU_BUILD_ID {
                return Some(Headers::LinkerId(note.desc().to_vec()));
            }
        }
    }
    Some(Headers::Segments(segments))
}

fn mach_uuid(data: &ReadCache<&File>, offset: u64) -> Option<[u8; 16]> {
    let header = macho::MachHeader64::<Endianness>::parse(data, offset).ok()?;
    header.uuid(header.endian().ok()?, data, offset).ok()?
}

/// The CRC-32 and the size of each range.
fn checksum(mut file: &File, ranges: &[Range<u64>]) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; READ_BYTES];
    let mut sums = Vec::new();
    for range in ranges {
        file.seek(SeekFrom::Start(range.start))?;
        let mut rest = file.take(range.end - range.start);
        let mut hasher = crc32fast::Hasher::new();
        loop {
            match rest.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => hasher.update(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        sums.extend(hasher.finalize().to_le_bytes());
        sums.extend((range.end - range.start - rest.limit()).to_le_bytes());
    }
    Ok(sums)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// The size of a file that nobody could read within a test's timeout. The file is sparse.
    const HUGE_BYTES: u64 = 1 << 40;

    fn identify(bytes: &[u8], file_bytes: u64) -> Vec<u8> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file.set_len(file_bytes).unwrap();
        identity_of(&file).unwrap()
    }

    fn words(words: &[u32]) -> Vec<u8> {
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// An ELF file of 64 bits with one segment of this type.
    fn elf_file(segment_type: u32, content: &[u8]) -> Vec<u8> {
        let (start, nbytes) = (64 + 56, content.len() as u32);
        let mut bytes = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
        bytes.extend(words(&[0x3e_0002, 1, 0, 0, 64, 0, 0, 0, 0, 0x38_0040, 1, 0]));
        bytes.extend(words(&[segment_type, 4, start, 0, 0, 0, 0, 0, nbytes, 0, nbytes, 0, 4, 0]));
        bytes.extend(content);
        bytes
    }

    /// A Mach-O file of 64 bits whose only load command is its UUID.
    fn mach_file(uuid: [u8; 16]) -> Vec<u8> {
        [words(&[0xfeed_facf, 0x0100_000c, 0, 2, 1, 24, 0, 0, 0x1b, 24]), uuid.to_vec()].concat()
    }

    #[test]
    fn an_elf_file_is_identified_by_its_build_id() {
        let note = [words(&[4, 8, 3]), b"GNU\0build id".to_vec()].concat();
        assert_eq!(identify(&elf_file(4, &note), HUGE_BYTES), b"build id");
    }

    #[test]
    fn an_elf_file_without_a_build_id_is_identified_by_its_loaded_segments() {
        let id = identify(&elf_file(1, b"rate = 19"), HUGE_BYTES);
        assert_eq!(id, identify(&elf_file(1, b"rate = 19"), 1_000));
        assert_ne!(id, identify(&elf_file(1, b"rate = 21"), HUGE_BYTES));
    }

    #[test]
    fn a_mach_o_file_is_identified_by_its_uuid() {
        assert_eq!(identify(&mach_file([7; 16]), HUGE_BYTES), [7; 16]);
    }

    #[test]
    fn a_universal_binary_is_identified_by_the_uuids_of_its_architectures() {
        let header = [0xcafe_babe_u32, 2, 0x0100_000c, 0, 48, 56, 0, 0x0100_0007, 0, 104, 56, 0];
        let mut bytes: Vec<u8> = header.iter().flat_map(|word| word.to_be_bytes()).collect();
        bytes.extend([mach_file([7; 16]), mach_file([8; 16])].concat());
        assert_eq!(identify(&bytes, HUGE_BYTES), [[7; 16], [8; 16]].concat());
    }

    #[test]
    fn a_file_of_another_format_is_identified_by_all_its_bytes() {
        assert_ne!(identify(b"rate = 19", 1_000), identify(b"rate = 21", 1_000));
    }

    #[test]
    fn the_running_executable_has_the_identity_of_its_file() {
        let file = File::open(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(identity().unwrap(), identity_of(&file).unwrap());
    }
}
