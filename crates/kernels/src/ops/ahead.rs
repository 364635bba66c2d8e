//! Memory that the CPU loads while loops compute.

use super::Vectors;

/// Elements that loops compute at once. The compiler knows this number, which saves checks.
pub(crate) const BLOCK: usize = 128;

/// The size of a line of the CPU's cache.
const CACHE_LINE: usize = 64;

/// Memory that will be read soon. The CPU's own guesses end with each tile, and it waits if it has to load much at
/// once. So loops have it load a share with each block of elements.
#[derive(Debug)]
pub(crate) struct Ahead<'a> {
    pub(crate) vectors: Vectors,
    /// The bytes that are loaded with a block.
    share: usize,
    /// The memory that is loaded now, from the first byte that was not loaded yet.
    next: &'a [u8],
    /// The memory behind it.
    others: Vec<&'a [u8]>,
}

impl<'a> Ahead<'a> {
    /// No memory yet. At least `share` bytes will be loaded with each block.
    pub(crate) fn new(share: usize) -> Ahead<'a> {
        let share = share.next_multiple_of(CACHE_LINE);
        Ahead { vectors: Vectors::detect(), share, next: &[], others: Vec::new() }
    }

    /// Forgets what was not loaded yet.
    pub(crate) fn clear(&mut self) {
        self.next = &[];
        self.others.clear();
    }

    /// Adds memory.
    pub(crate) fn push(&mut self, memory: &'a [u8]) {
        self.others.push(std::mem::replace(&mut self.next, memory));
    }

    /// Loads the share of one block.
    #[inline(always)]
    pub(crate) fn load(&mut self) {
        let (now, later) = self.next.split_at(self.share.min(self.next.len()));
        self.vectors.prefetch(now);
        self.next = if later.is_empty() { self.others.pop().unwrap_or_default() } else { later };
    }

    /// Loads the shares of all blocks of `len` elements, for loops that do not load by themselves.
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
