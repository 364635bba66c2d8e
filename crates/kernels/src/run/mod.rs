//! Executes fused programs on blocks.
//!
//! A [`Kernel`] runs all operations on one tile before it moves to the next. A chain of operations therefore reads its
//! inputs once, and materializes no intermediate arrays.

mod interpreter;
mod load;
mod lower;
mod optimize;
mod output;
mod reduce;
mod tiles;

use self::interpreter::Interpreter;
use self::load::Inputs;
use self::lower::{LoweredProgram, Output, ValueLocation};
use self::output::new_builder;
use self::tiles::{IterationSpace, StridedLayout};
use crate::chunk::dense_strides;
use crate::{Chunk, Dims, KernelError, Program, random};

/// The position of a block in its array, and the array's shape.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// The first index of the block along each axis.
    pub starts: Dims,
    /// The shape of the whole array.
    pub shape: Dims,
}

/// The elements of an input of a program.
#[derive(Clone, Debug)]
pub enum Operand {
    /// Elements in memory, in the shape of the run. Broadcast axes have the stride 0.
    Chunk(Chunk),
    /// A generated `int64` index ramp: `start + step * i`, where `i` is the index along `axis`.
    Place {
        /// The axis.
        axis: usize,
        /// The number at the first index.
        start: i64,
        /// The difference between neighbours.
        step: i64,
    },
    /// Random numbers.
    Random(random::Source),
}

/// A validated and lowered program, reusable for many blocks.
#[derive(Clone, Debug)]
pub struct Kernel {
    program: LoweredProgram,
}

impl Kernel {
    /// Validates and lowers a program.
    ///
    /// # Errors
    /// If the program is not valid.
    pub fn new(program: &Program) -> Result<Kernel, KernelError> {
        Ok(Kernel { program: LoweredProgram::new(program)? })
    }

    /// Computes one chunk per output. An output that is just an input is returned without a copy.
    ///
    /// # Errors
    /// If the operands do not have the program's types, or the shape.
    pub fn map(&self, shape: &[usize], operands: &[Operand]) -> Result<Vec<Chunk>, KernelError> {
        let (mut inputs, mut layouts) = Inputs::new(shape, &self.program.inputs, operands)?;
        let trivial =
            self.program.outputs.iter().map(|output| trivial_output(output, shape, operands)).collect::<Vec<_>>();
        let computed = self.program.outputs.iter().zip(&trivial).filter(|(_, trivial)| trivial.is_none());
        let mut computed = computed.map(|(output, _)| (output, new_builder(output.dtype, shape))).collect::<Vec<_>>();
        if !computed.is_empty() {
            let out = layouts.len();
            layouts.push(StridedLayout {
                start: 0,
                steps: dense_strides(shape).iter().map(|stride| *stride as i64).collect(),
            });
            let space = IterationSpace::new(shape, layouts);
            let mut interpreter = Interpreter::new(&self.program);
            let mut prefetcher = inputs.prefetcher(self.program.passes());
            let tiling = space.choose_tiling(interpreter.len(), &inputs.stored(), None);
            let is_in_order = space.is_in_order(&tiling);
            space.walk(&tiling, |tile| {
                interpreter.compute(&mut inputs, &mut prefetcher, tile);
                for (output, builder) in &mut computed {
                    prefetcher.prefetch_all(tile.len());
                    let elements = interpreter.get(&inputs, output, tile);
                    if is_in_order { builder.push(elements) } else { builder.write_tile(tile, out, elements) }
                }
            });
        }
        let mut computed = computed.into_iter().map(|(_, builder)| builder.finish(shape));
        let missing = || Err(KernelError::Program("an output was not computed"));
        trivial.into_iter().map(|trivial| trivial.map(Ok).or_else(|| computed.next()).unwrap_or_else(missing)).collect()
    }
}

/// An output that needs no computation: an input or a constant.
fn trivial_output(output: &Output, shape: &[usize], operands: &[Operand]) -> Option<Chunk> {
    if let Some(value) = output.constant {
        return Some(Chunk::full(shape, value));
    }
    let ValueLocation::Input(index) = output.location else { return None };
    match operands.get(index)? {
        // Some casts keep the bits, so that their value is the memory of the input.
        Operand::Chunk(chunk) if chunk.dtype() == output.dtype => Some(chunk.clone()),
        _ => None,
    }
}

#[cfg(test)]
pub(crate) mod run_tests;
