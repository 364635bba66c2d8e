//! Decoder for Parquet's RLE/bit-packing hybrid encoding, used for dictionary keys and definition levels.

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};

use super::unsupported_error;

/// Bit-packed values come in groups of this size, which end on a byte boundary.
const GROUP_LEN: usize = 8;

/// The bytes read per group: its values, plus enough to load a whole word at the last one.
const GROUP_BYTES_READ: usize = 28;

/// A sequential decoder.
pub(super) struct RleDecoder {
    bytes: Bytes,
    /// The offset of the next run.
    next_run_offset: usize,
    /// The bit width, at most 32.
    width: usize,
    run: Run,
    /// The number of unread values in the current run.
    remaining_in_run: usize,
}

enum Run {
    Repeated(u32),
    /// The byte offset of the run's values, and the index of the next one.
    Packed {
        start: usize,
        next: usize,
    },
}

impl RleDecoder {
    pub(super) fn new(bytes: Bytes, width: u8) -> Result<RleDecoder> {
        if width > 32 {
            return Err(unsupported_error("numbers of more than 32 bits"));
        }
        Ok(RleDecoder { bytes, next_run_offset: 0, width: width.into(), run: Run::Repeated(0), remaining_in_run: 0 })
    }

    /// Fills `values` with the next decoded values.
    pub(super) fn read(&mut self, mut values: &mut [u32]) -> Result<()> {
        while !values.is_empty() {
            let count = self.take(values.len())?;
            let (output, remaining) = values.split_at_mut(count);
            match &mut self.run {
                Run::Repeated(value) => output.fill(*value),
                Run::Packed { start, next } => {
                    unpack(&self.bytes[*start..], self.width, *next, output)?;
                    *next += count;
                }
            }
            values = remaining;
        }
        Ok(())
    }

    pub(super) fn skip(&mut self, mut count: usize) -> Result<()> {
        while count > 0 {
            let consumed = self.take(count)?;
            if let Run::Packed { next, .. } = &mut self.run {
                *next += consumed;
            }
            count -= consumed;
        }
        Ok(())
    }

    /// Skips the next `count` values if they are one run of `value`. Returns true if it did.
    pub(super) fn skip_run_of(&mut self, value: u32, count: usize) -> Result<bool> {
        self.begin_run()?;
        let is_run = matches!(self.run, Run::Repeated(repeated) if repeated == value) && self.remaining_in_run >= count;
        if is_run {
            self.remaining_in_run -= count;
        }
        Ok(is_run)
    }

    /// Consumes up to `count` values of one run, and returns how many.
    fn take(&mut self, count: usize) -> Result<usize> {
        self.begin_run()?;
        let consumed = count.min(self.remaining_in_run);
        self.remaining_in_run -= consumed;
        Ok(consumed)
    }

    /// Advances to the next non-empty run, if the current one is exhausted.
    fn begin_run(&mut self) -> Result<()> {
        while self.remaining_in_run == 0 {
            let header = self.header()?;
            let count = header >> 1;
            if header & 1 == 1 {
                (self.run, self.remaining_in_run) =
                    (Run::Packed { start: self.next_run_offset, next: 0 }, count * GROUP_LEN);
                // Some writers leave out the unused end of the last run.
                self.next_run_offset = (self.next_run_offset + count * self.width).min(self.bytes.len());
            } else {
                let nbytes = self.width.div_ceil(8);
                let value = self.bytes[self.next_run_offset..].get(..nbytes).ok_or_else(truncated_error)?;
                let value = value.iter().rfold(0, |value, byte| value << 8 | u32::from(*byte));
                (self.run, self.remaining_in_run) = (Run::Repeated(value), count);
                self.next_run_offset += nbytes;
            }
        }
        Ok(())
    }

    /// Reads a run header: a ULEB128 varint of up to five bytes.
    fn header(&mut self) -> Result<usize> {
        let rest = &self.bytes[self.next_run_offset..];
        let last = rest.iter().take(5).position(|byte| *byte < 0x80).ok_or_else(truncated_error)?;
        let header = rest[..=last].iter().rfold(0, |header, byte| header << 7 | usize::from(byte & 0x7f));
        self.next_run_offset += last + 1;
        Ok(header)
    }
}

fn truncated_error() -> DataFusionError {
    unsupported_error("a truncated run")
}

/// Fills `values` with the bit-packed values from index `first` on.
fn unpack(bytes: &[u8], width: usize, first: usize, values: &mut [u32]) -> Result<()> {
    if ((first + values.len()) * width).div_ceil(8) > bytes.len() {
        return Err(truncated_error());
    }
    let unaligned_count = (first.next_multiple_of(GROUP_LEN) - first).min(values.len());
    let aligned_bytes = bytes.get((first + unaligned_count) / GROUP_LEN * width..).unwrap_or_default();
    macro_rules! by_width {
        ($($width:literal)*) => {
            match width {
                $($width => unpack_groups::<$width>(aligned_bytes, &mut values[unaligned_count..]),)*
                _ => 0,
            }
        };
    }
    let unpacked_count = by_width!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24);
    for position in (0..unaligned_count).chain(unaligned_count + unpacked_count..values.len()) {
        let bit = (first + position) * width;
        let word = bytes[bit / 8..].iter().take(5).rfold(0, |word, byte| word << 8 | u64::from(*byte));
        values[position] = (word >> (bit % 8) & ((1 << width) - 1)) as u32;
    }
    Ok(())
}

/// Unpacks full groups while enough bytes remain for word loads. Returns the number of unpacked values.
fn unpack_groups<const WIDTH: usize>(bytes: &[u8], values: &mut [u32]) -> usize {
    let groups = values.as_chunks_mut::<GROUP_LEN>().0.iter_mut().zip(bytes.windows(GROUP_BYTES_READ).step_by(WIDTH));
    let count = groups.len() * GROUP_LEN;
    for (group, bytes) in groups {
        for (position, value) in group.iter_mut().enumerate() {
            let bit = position * WIDTH;
            let word = bytes[bit / 8..].first_chunk().map_or(0, |word| u32::from_le_bytes(*word));
            *value = word >> (bit % 8) & ((1 << WIDTH) - 1);
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    /// Some runs of both kinds, encoded, and their numbers.
    fn encoded(random: &mut ChaCha8Rng, width: usize) -> (Bytes, Vec<u32>) {
        let (mut bytes, mut values) = (Vec::new(), Vec::new());
        for _ in 0..6 {
            let (is_packed, count) = (random.random_bool(0.6), random.random_range(0..60_usize));
            let mut value = || (random.random::<u64>() & ((1 << width) - 1)) as u32;
            bytes.push((count << 1) as u8 | u8::from(is_packed));
            if is_packed {
                let packed: Vec<u32> = (0..count * GROUP_LEN).map(|_| value()).collect();
                let bits: Vec<u32> = packed.iter().flat_map(|n| (0..width).map(move |bit| n >> bit & 1)).collect();
                bytes.extend(bits.chunks(8).map(|bits| bits.iter().rfold(0, |byte, bit| byte << 1 | *bit as u8)));
                values.extend(packed);
            } else {
                let value = value();
                bytes.extend(&value.to_le_bytes()[..width.div_ceil(8)]);
                values.extend(std::iter::repeat_n(value, count));
            }
        }
        (bytes.into(), values)
    }

    #[test]
    fn numbers_of_every_width_are_read_and_skipped_in_pieces_of_any_length() {
        for seed in 0..330 {
            let (mut random, width) = (ChaCha8Rng::seed_from_u64(seed), seed as usize % 33);
            let (bytes, values) = encoded(&mut random, width);
            let (mut decoder, mut expected) = (RleDecoder::new(bytes, width as u8).unwrap(), &values[..]);
            while !expected.is_empty() {
                let piece = expected.split_off(..random.random_range(1..=expected.len().min(200))).unwrap();
                if random.random_bool(0.3) {
                    decoder.skip(piece.len()).unwrap();
                } else {
                    let mut read = vec![7; piece.len()];
                    decoder.read(&mut read).unwrap();
                    assert_eq!(read, piece, "seed {seed}");
                }
            }
            assert!(decoder.read(&mut [0]).is_err(), "seed {seed}");
        }
    }

    #[test]
    fn a_run_that_promises_more_than_it_has_is_an_error() {
        let mut decoder = RleDecoder::new(Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x7f, 1, 2]), 8).unwrap();
        assert!(decoder.read(&mut [0; 3]).is_err());
    }
}
