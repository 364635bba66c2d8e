//! The interpreter, which runs a lowered program on one tile at a time.

use super::load::Inputs;
use super::lower::{LoopCall, LoopKind, LoweredProgram, Output, ValueLocation};
use super::tiles::Tile;
use crate::ops::{Prefetcher, Register};
use crate::{Element, with_element};

/// The tile size of the widest value. Larger tiles spill from the L1 cache; smaller ones add call overhead.
const TILE_BYTES: usize = 4096;

/// The registers of a run.
pub(super) struct Interpreter<'a> {
    steps: &'a [LoopCall],
    registers: Vec<Register>,
    /// The size of an element, for each register.
    nbytes: &'a [usize],
    /// The largest number of elements of a tile.
    len: usize,
}

impl<'a> Interpreter<'a> {
    /// The registers for a program.
    pub(super) fn new(program: &'a LoweredProgram) -> Interpreter<'a> {
        let inputs = program.inputs.iter().map(|(dtype, _)| dtype.nbytes());
        let widest = program.registers.iter().copied().chain(inputs).max();
        let len = TILE_BYTES / widest.unwrap_or(1);
        let registers = program.registers.iter().enumerate();
        let mut registers = registers.map(|(index, nbytes)| Register::new(len * nbytes, index)).collect::<Vec<_>>();
        for (register, value) in &program.constants {
            with_element!(value.dtype(), T => {
                bytemuck::cast_slice_mut(registers[*register].bytes_mut()).fill(value.get::<T>().to_stored());
            });
        }
        Interpreter { steps: &program.steps, registers, nbytes: &program.registers, len }
    }

    /// The largest number of elements of a tile.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Computes all values of a tile.
    pub(super) fn compute<'i>(&mut self, inputs: &mut Inputs<'i>, prefetcher: &mut Prefetcher<'i>, tile: &Tile<'_>) {
        inputs.prepare(prefetcher, tile);
        let len = tile.len();
        for step in self.steps {
            // Move the output register out, so that the others can be borrowed.
            let mut out = std::mem::take(&mut self.registers[step.out]);
            let bytes = &mut out.bytes_mut()[..len * self.nbytes[step.out]];
            match step.code {
                LoopKind::Single(code) => {
                    let [a, b, c] = &step.args;
                    code(prefetcher, bytes, [a, b, c].map(|arg| self.location(inputs, *arg)));
                }
                LoopKind::Pair(code, index) => {
                    let mut second = std::mem::take(&mut self.registers[index]);
                    let second_bytes = &mut second.bytes_mut()[..len * self.nbytes[index]];
                    code(prefetcher, [bytes, second_bytes], self.location(inputs, step.args[0]));
                    self.registers[index] = second;
                }
            }
            self.registers[step.out] = out;
        }
    }

    /// The elements of an output in the tile that was computed last.
    pub(super) fn get<'t>(&'t self, inputs: &'t Inputs<'_>, output: &Output, tile: &Tile<'_>) -> &'t [u8] {
        &self.location(inputs, output.location)[..tile.len() * output.dtype.nbytes()]
    }

    /// The memory of a value, which may be longer than the tile.
    #[inline(always)]
    fn location<'t>(&'t self, inputs: &'t Inputs<'_>, location: ValueLocation) -> &'t [u8] {
        match location {
            ValueLocation::Input(index) => inputs.get(index),
            ValueLocation::Register(index) => self.registers[index].bytes(),
        }
    }
}
