//! The format of records in files: length, checksum, content.

use std::ops::Range;

/// The number of bytes before a record's content: its length and its CRC-32, both little endian.
const HEADER_BYTES: usize = 8;

/// Encodes the content as a record. `None` if it is larger than 4 GiB.
pub(crate) fn frame(content: &[u8]) -> Option<Vec<u8>> {
    let len = u32::try_from(content.len()).ok()?;
    let mut record = Vec::with_capacity(HEADER_BYTES + content.len());
    record.extend_from_slice(&len.to_le_bytes());
    record.extend_from_slice(&checksum(len, content).to_le_bytes());
    record.extend_from_slice(content);
    Some(record)
}

/// The range of the content of the record that begins at byte `offset`. `None` if no intact record begins there.
pub(crate) fn content(file: &[u8], offset: usize) -> Option<Range<usize>> {
    let read_u32 = |from: usize| {
        let bytes = file.get(from..from.checked_add(4)?)?;
        bytes.try_into().ok().map(u32::from_le_bytes)
    };
    let (len, crc) = (read_u32(offset)?, read_u32(offset.checked_add(4)?)?);
    let start = offset + HEADER_BYTES;
    let range = start..start.checked_add(usize::try_from(len).ok()?)?;
    let content = file.get(range.clone())?;
    (checksum(len, content) == crc).then_some(range)
}

/// The checksum covers the length as well, so that a run of zeros is not a valid record.
fn checksum(len: u32, content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(b"starling");
    hasher.update(&len.to_le_bytes());
    hasher.update(content);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_torn_or_corrupt_ones_are_rejected() {
        let mut file = frame(b"one").unwrap();
        let second = file.len();
        file.extend(frame(b"").unwrap());
        assert_eq!(content(&file, 0).map(|range| &file[range]), Some(&b"one"[..]));
        assert_eq!(content(&file, second).map(|range| range.is_empty()), Some(true));
        assert_eq!(content(&file, file.len()), None);
        for torn in 0..second {
            assert_eq!(content(&file[..torn], 0), None);
        }
        for offset in 0..second {
            let mut changed = file.clone();
            changed[offset] ^= 4;
            assert_eq!(content(&changed, 0), None);
        }
        assert_eq!(content(&[0; 64], 0), None);
    }
}
