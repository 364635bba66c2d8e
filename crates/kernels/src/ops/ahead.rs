//! Software prefetching, interleaved with the compute loops.

use super::Vectors;

/// The number of elements per inner loop. A constant length lets the compiler omit bounds checks.
pub(crate) const BLOCK: usize = 128;

/// The size of a cache line, in bytes.
const CACHE_LINE: usize = 64;

/// Prefetches the next tile's inputs. The hardware prefetcher stops at the end of a tile, and a burst of prefetches
/// stalls the CPU, so loops prefetch a few cache lines with each block of elements.
#[derive(Debug)]
pub(crate) struct Ahead<'a> {
    pub(crate) vectors: Vectors,
    /// The bytes to prefetch per block.
    share: usize,
    /// The rest of the range being prefetched.
    next: &'a [u8],
    /// The ranges to prefetch afterwards.
    others: Vec<&'a [u8]>,
}

impl<'a> Ahead<'a> {
    /// An empty prefetcher that will prefetch at least `bytes_per_block` with each block.
    pub(crate) fn new(share: usize) -> Ahead<'a> {
        let share = share.next_multiple_of(CACHE_LINE);
        Ahead { vectors: Vectors::detect(), share, next: &[], others: Vec::new() }
    }

    /// Drops all pending ranges.
    pub(crate) fn clear(&mut self) {
        self.next = &[];
        self.others.clear();
    }

    /// Queues a range.
    pub(crate) fn push(&mut self, memory: &'a [u8]) {
        self.others.push(std::mem::replace(&mut self.next, memory));
    }

    /// Issues the prefetches for one block.
    #[inline(always)]
    pub(crate) fn load(&mut self) {
        let (now, later) = self.next.split_at(self.share.min(self.next.len()));
        self.vectors.prefetch(now);
        self.next = if later.is_empty() { self.others.pop().unwrap_or_default() } else { later };
    }

    /// Issues the prefetches for `len` elements at once, for loops that do not interleave them.
    pub(crate) fn load_all(&mut self, len: usize) {
        (0..len.div_ceil(BLOCK)).for_each(|_| self.load());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_loads_whole_cache_lines_until_nothing_is_left() {
        let memory = [0; 300];
        let mut ahead = Ahead::new(100);
        ahead.push(&memory[..50]);
        ahead.push(&memory);
        let left = [(); 4].map(|()| {
            ahead.load();
            ahead.next.len()
        });
        assert_eq!(left, [172, 44, 50, 0]);
    }
}
