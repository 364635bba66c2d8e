//! Registers: cache-aligned scratch buffers that hold one tile of an intermediate value.

/// The page size, and the spacing of the registers' offsets within a page.
const PAGE: usize = 4096;
const SPACING: usize = PAGE / 4;

/// A buffer for one tile, aligned to a cache line.
///
/// A load stalls behind a pending store to the same offset in another page (4K aliasing). Registers that a loop uses
/// together therefore have different indices, which give them distant page offsets. None is near the start of a page,
/// where large allocations begin.
#[derive(Debug, Default)]
pub(crate) struct Register {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Register {
    /// Allocates `len` bytes for the register with this index.
    pub(crate) fn new(len: usize, index: usize) -> Register {
        let memory = vec![0; len + PAGE];
        let offset = (index % (PAGE / SPACING - 1) + 1) * SPACING;
        let start = memory.as_ptr().wrapping_sub(offset).align_offset(PAGE).min(PAGE);
        Register { memory, start, len }
    }

    /// Returns `len` bytes, and grows the register if necessary. Growing discards the contents.
    pub(crate) fn reserve(&mut self, len: usize) -> &mut [u8] {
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
    fn adjacent_registers_have_distant_page_offsets() {
        let registers = [0, 1, 2].map(|index| Register::new(100, index));
        let offsets = registers.each_ref().map(|register| register.bytes().as_ptr().addr() % PAGE);
        assert_eq!(offsets, [SPACING, 2 * SPACING, 3 * SPACING]);
    }
}
