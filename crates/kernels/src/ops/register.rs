//! Memory for tiles.

/// The size of a page of memory, and the distance of registers within theirs.
const PAGE: usize = 4096;
const APART: usize = PAGE / 4;

/// Memory for the elements of a tile. It starts at a line of the CPU's cache.
///
/// Until a store is done, CPUs take a load from the same place of another page for one of the same memory, and wait.
/// So registers that loops use together have different numbers, which put them far apart within their pages. None lies
/// where large blocks of memory begin, shortly after the start of a page.
#[derive(Debug, Default)]
pub(crate) struct Register {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Register {
    /// Memory of `len` bytes for the register with this number.
    pub(crate) fn new(len: usize, number: usize) -> Register {
        let memory = vec![0; len + PAGE];
        let place = (number % (PAGE / APART - 1) + 1) * APART;
        let start = memory.as_ptr().wrapping_sub(place).align_offset(PAGE).min(PAGE);
        Register { memory, start, len }
    }

    /// Makes the register larger if it has less than `len` bytes, and returns `len` bytes. The earlier content is lost.
    pub(crate) fn room(&mut self, len: usize) -> &mut [u8] {
        if self.len < len {
            *self = Register::new(len, 0);
        }
        &mut self.bytes_mut()[..len]
    }

    #[inline(always)]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len]
    }

    #[inline(always)]
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_lie_apart_within_their_pages() {
        let registers = [0, 1, 2].map(|number| Register::new(100, number));
        let places = registers.each_ref().map(|register| register.bytes().as_ptr().addr() % PAGE);
        assert_eq!(places, [APART, 2 * APART, 3 * APART]);
    }
}
