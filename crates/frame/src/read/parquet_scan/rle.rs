//! Decoder for Parquet's RLE/bit-packing hybrid encoding, used for dictionary keys and definition levels.

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};

use super::unsupported_error;

/// Bit-packed values come in groups of this size, which end on a byte boundary.
const GROUP: usize = 8;

/// The bytes read per group: its values, plus enough to load a whole word at the last one.
const GROUP_BYTES_READ: usize = 28;

/// A sequential decoder.
pub(super) struct RleDecoder {
    bytes: Bytes,
    /// The offset of the next run.
    end: usize,
    /// The bit width, at most 32.
    width: usize,
    run: Run,
    /// The numbers of the current run that were not read yet.
    left: usize,
}

enum Run {
    Repeated(u32),
    /// The offset of the run's numbers, and the index of the next one.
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
        Ok(RleDecoder { bytes, end: 0, width: width.into(), run: Run::Repeated(0), left: 0 })
    }

    /// Fills `numbers` with the next ones.
    pub(super) fn read(&mut self, mut numbers: &mut [u32]) -> Result<()> {
        while !numbers.is_empty() {
            let count = self.take(numbers.len())?;
            let (now, later) = numbers.split_at_mut(count);
            match &mut self.run {
                Run::Repeated(number) => now.fill(*number),
                Run::Packed { start, next } => {
                    unpack(&self.bytes[*start..], self.width, *next, now)?;
                    *next += count;
                }
            }
            numbers = later;
        }
        Ok(())
    }

    pub(super) fn skip(&mut self, mut count: usize) -> Result<()> {
        while count > 0 {
            let taken = self.take(count)?;
            if let Run::Packed { next, .. } = &mut self.run {
                *next += taken;
            }
            count -= taken;
        }
        Ok(())
    }

    /// Skips the next `count` values if they are one run of `number`. Returns true if it did.
    pub(super) fn skip_run_of(&mut self, number: u32, count: usize) -> Result<bool> {
        self.begin_run()?;
        let is_run = matches!(self.run, Run::Repeated(repeated) if repeated == number) && self.left >= count;
        if is_run {
            self.left -= count;
        }
        Ok(is_run)
    }

    /// Takes up to `count` numbers of one run, and returns how many.
    fn take(&mut self, count: usize) -> Result<usize> {
        self.begin_run()?;
        let taken = count.min(self.left);
        self.left -= taken;
        Ok(taken)
    }

    /// Advances to the next non-empty run, if the current one is exhausted.
    fn begin_run(&mut self) -> Result<()> {
        while self.left == 0 {
            let header = self.header()?;
            let count = header >> 1;
            if header & 1 == 1 {
                (self.run, self.left) = (Run::Packed { start: self.end, next: 0 }, count * GROUP);
                // Some writers leave out the unused end of the last run.
                self.end = (self.end + count * self.width).min(self.bytes.len());
            } else {
                let nbytes = self.width.div_ceil(8);
                let number = self.bytes[self.end..].get(..nbytes).ok_or_else(truncated_error)?;
                let number = number.iter().rfold(0, |number, byte| number << 8 | u32::from(*byte));
                (self.run, self.left) = (Run::Repeated(number), count);
                self.end += nbytes;
            }
        }
        Ok(())
    }

    /// Reads a run header: a ULEB128 varint of up to five bytes.
    fn header(&mut self) -> Result<usize> {
        let rest = &self.bytes[self.end..];
        let last = rest.iter().take(5).position(|byte| *byte < 0x80).ok_or_else(truncated_error)?;
        let header = rest[..=last].iter().rfold(0, |header, byte| header << 7 | usize::from(byte & 0x7f));
        self.end += last + 1;
        Ok(header)
    }
}

fn truncated_error() -> DataFusionError {
    unsupported_error("a truncated run")
}

/// Fills `numbers` with the packed numbers from index `first` on.
fn unpack(bytes: &[u8], width: usize, first: usize, numbers: &mut [u32]) -> Result<()> {
    if ((first + numbers.len()) * width).div_ceil(8) > bytes.len() {
        return Err(truncated_error());
    }
    let head = (first.next_multiple_of(GROUP) - first).min(numbers.len());
    let whole = bytes.get((first + head) / GROUP * width..).unwrap_or_default();
    macro_rules! by_width {
        ($($width:literal)*) => {
            match width {
                $($width => unpack_groups::<$width>(whole, &mut numbers[head..]),)*
                _ => 0,
            }
        };
    }
    let grouped = by_width!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24);
    for at in (0..head).chain(head + grouped..numbers.len()) {
        let bit = (first + at) * width;
        let word = bytes[bit / 8..].iter().take(5).rfold(0, |word, byte| word << 8 | u64::from(*byte));
        numbers[at] = (word >> (bit % 8) & ((1 << width) - 1)) as u32;
    }
    Ok(())
}

/// Unpacks whole groups as long as there are enough bytes to read words, and returns the count of their numbers.
fn unpack_groups<const WIDTH: usize>(bytes: &[u8], numbers: &mut [u32]) -> usize {
    let groups = numbers.as_chunks_mut::<GROUP>().0.iter_mut().zip(bytes.windows(GROUP_BYTES_READ).step_by(WIDTH));
    let count = groups.len() * GROUP;
    for (group, bytes) in groups {
        for (at, number) in group.iter_mut().enumerate() {
            let bit = at * WIDTH;
            let word = bytes[bit / 8..].first_chunk().map_or(0, |word| u32::from_le_bytes(*word));
            *number = word >> (bit % 8) & ((1 << WIDTH) - 1);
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
        let (mut bytes, mut numbers) = (Vec::new(), Vec::new());
        for _ in 0..6 {
            let (is_packed, count) = (random.random_bool(0.6), random.random_range(0..60_usize));
            let mut number = || (random.random::<u64>() & ((1 << width) - 1)) as u32;
            bytes.push((count << 1) as u8 | u8::from(is_packed));
            if is_packed {
                let packed: Vec<u32> = (0..count * GROUP).map(|_| number()).collect();
                let bits: Vec<u32> = packed.iter().flat_map(|n| (0..width).map(move |bit| n >> bit & 1)).collect();
                bytes.extend(bits.chunks(8).map(|bits| bits.iter().rfold(0, |byte, bit| byte << 1 | *bit as u8)));
                numbers.extend(packed);
            } else {
                let number = number();
                bytes.extend(&number.to_le_bytes()[..width.div_ceil(8)]);
                numbers.extend(std::iter::repeat_n(number, count));
            }
        }
        (bytes.into(), numbers)
    }

    #[test]
    fn numbers_of_every_width_are_read_and_skipped_in_pieces_of_any_length() {
        for seed in 0..330 {
            let (mut random, width) = (ChaCha8Rng::seed_from_u64(seed), seed as usize % 33);
            let (bytes, numbers) = encoded(&mut random, width);
            let (mut runs, mut expected) = (RleDecoder::new(bytes, width as u8).unwrap(), &numbers[..]);
            while !expected.is_empty() {
                let piece = expected.split_off(..random.random_range(1..=expected.len().min(200))).unwrap();
                if random.random_bool(0.3) {
                    runs.skip(piece.len()).unwrap();
                } else {
                    let mut read = vec![7; piece.len()];
                    runs.read(&mut read).unwrap();
                    assert_eq!(read, piece, "seed {seed}");
                }
            }
            assert!(runs.read(&mut [0]).is_err(), "seed {seed}");
        }
    }

    #[test]
    fn a_run_that_promises_more_than_it_has_is_an_error() {
        let mut runs = RleDecoder::new(Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x7f, 1, 2]), 8).unwrap();
        assert!(runs.read(&mut [0; 3]).is_err());
    }
}
