//! Software prefetching, interleaved with the compute loops.

use super::SimdLevel;

/// The number of elements per inner loop. A constant length lets the compiler omit bounds checks.
pub(crate) const BLOCK: usize = 128;

/// The size of a cache line, in bytes.
const CACHE_LINE: usize = 64;

/// Prefetches the next tile's inputs. The hardware prefetcher stops at the end of a tile, and a burst of prefetches
/// stalls the CPU, so loops prefetch a few cache lines with each block of elements.
#[derive(Debug)]
pub(crate) struct Prefetcher<'a> {
    pub(crate) simd: SimdLevel,
    /// The bytes to prefetch per block.
    bytes_per_block: usize,
    /// The rest of the range being prefetched.
    current: &'a [u8],
    /// The ranges to prefetch afterwards.
    queued: Vec<&'a [u8]>,
}

impl<'a> Prefetcher<'a> {
    /// An empty prefetcher that will prefetch at least `bytes_per_block` with each block.
    pub(crate) fn new(bytes_per_block: usize) -> Prefetcher<'a> {
        let bytes_per_block = bytes_per_block.next_multiple_of(CACHE_LINE);
        Prefetcher { simd: SimdLevel::detect(), bytes_per_block, current: &[], queued: Vec::new() }
    }

    /// Drops all pending ranges.
    pub(crate) fn clear(&mut self) {
        self.current = &[];
        self.queued.clear();
    }

    /// Queues a range.
    pub(crate) fn push(&mut self, memory: &'a [u8]) {
        self.queued.push(std::mem::replace(&mut self.current, memory));
    }

    /// Issues the prefetches for one block.
    #[inline(always)]
    pub(crate) fn prefetch_block(&mut self) {
        let (head, tail) = self.current.split_at(self.bytes_per_block.min(self.current.len()));
        self.simd.prefetch(head);
        self.current = if tail.is_empty() { self.queued.pop().unwrap_or_default() } else { tail };
    }

    /// Issues the prefetches for `len` elements at once, for loops that do not interleave them.
    pub(crate) fn prefetch_all(&mut self, len: usize) {
        (0..len.div_ceil(BLOCK)).for_each(|_| self.prefetch_block());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_prefetches_full_cache_lines_until_none_remain() {
        let memory = [0; 300];
        let mut prefetcher = Prefetcher::new(100);
        prefetcher.push(&memory[..50]);
        prefetcher.push(&memory);
        let remaining = [(); 4].map(|()| {
            prefetcher.prefetch_block();
            prefetcher.current.len()
        });
        assert_eq!(remaining, [172, 44, 50, 0]);
    }
}
