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
    pub(super) fn new(steps: &'a LoweredProgram) -> Interpreter<'a> {
        let inputs = steps.inputs.iter().map(|(dtype, _)| dtype.nbytes());
        let widest = steps.registers.iter().copied().chain(inputs).max();
        let len = TILE_BYTES / widest.unwrap_or(1);
        let registers = steps.registers.iter().enumerate();
        let mut registers = registers.map(|(number, nbytes)| Register::new(len * nbytes, number)).collect::<Vec<_>>();
        for (register, value) in &steps.constants {
            with_element!(value.dtype(), T => {
                bytemuck::cast_slice_mut(registers[*register].bytes_mut()).fill(value.get::<T>().to_stored());
            });
        }
        Interpreter { steps: &steps.steps, registers, nbytes: &steps.registers, len }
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
                LoopKind::One(code) => {
                    let [a, b, c] = &step.args;
                    code(prefetcher, bytes, [a, b, c].map(|arg| self.slot(inputs, *arg)));
                }
                LoopKind::Two(code, number) => {
                    let mut second = std::mem::take(&mut self.registers[number]);
                    let second_bytes = &mut second.bytes_mut()[..len * self.nbytes[number]];
                    code(prefetcher, [bytes, second_bytes], self.slot(inputs, step.args[0]));
                    self.registers[number] = second;
                }
            }
            self.registers[step.out] = out;
        }
    }

    /// The elements of an output in the tile that was computed last.
    pub(super) fn get<'t>(&'t self, inputs: &'t Inputs<'_>, output: &Output, tile: &Tile<'_>) -> &'t [u8] {
        &self.slot(inputs, output.slot)[..tile.len() * output.dtype.nbytes()]
    }

    /// The memory of a value, which may be longer than the tile.
    #[inline(always)]
    fn slot<'t>(&'t self, inputs: &'t Inputs<'_>, slot: ValueLocation) -> &'t [u8] {
        match slot {
            ValueLocation::Input(number) => inputs.get(number),
            ValueLocation::Register(number) => self.registers[number].bytes(),
        }
    }
}
