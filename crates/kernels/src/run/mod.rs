//! Executes fused programs on blocks.
//!
//! A [`Kernel`] runs all operations on one tile before it moves to the next. A chain of operations therefore reads its
//! inputs once, and materializes no intermediate arrays.

mod graph;
mod load;
mod lower;
mod machine;
mod output;
mod reduce;
mod tiles;

use self::load::Inputs;
use self::lower::{Output, Slot, Steps};
use self::machine::Machine;
use self::output::growing;
use self::tiles::{Line, Space};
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
    steps: Steps,
}

impl Kernel {
    /// Validates and lowers a program.
    ///
    /// # Errors
    /// If the program is not valid.
    pub fn new(program: &Program) -> Result<Kernel, KernelError> {
        Ok(Kernel { steps: Steps::new(program)? })
    }

    /// Computes one chunk per output. An output that is just an input is returned without a copy.
    ///
    /// # Errors
    /// If the operands do not have the program's types, or the shape.
    pub fn map(&self, shape: &[usize], operands: &[Operand]) -> Result<Vec<Chunk>, KernelError> {
        let (mut inputs, mut lines) = Inputs::new(shape, &self.steps.inputs, operands)?;
        let known = self.steps.outputs.iter().map(|output| known(output, shape, operands)).collect::<Vec<_>>();
        let computed = self.steps.outputs.iter().zip(&known).filter(|(_, known)| known.is_none());
        let mut computed = computed.map(|(output, _)| (output, growing(output.dtype, shape))).collect::<Vec<_>>();
        if !computed.is_empty() {
            let out = lines.len();
            lines.push(Line { start: 0, steps: dense_strides(shape).iter().map(|stride| *stride as i64).collect() });
            let space = Space::new(shape, lines);
            let mut machine = Machine::new(&self.steps);
            let mut ahead = inputs.ahead(self.steps.passes());
            let cut = space.cut(machine.len(), &inputs.stored(), None);
            let is_in_order = space.is_in_order(&cut);
            space.walk(&cut, |tile| {
                machine.compute(&mut inputs, &mut ahead, tile);
                for (output, growing) in &mut computed {
                    ahead.load_all(tile.len());
                    let elements = machine.get(&inputs, output, tile);
                    if is_in_order { growing.push(elements) } else { growing.place(tile, out, elements) }
                }
            });
        }
        let mut computed = computed.into_iter().map(|(_, growing)| growing.finish(shape));
        let missing = || Err(KernelError::Program("an output was not computed"));
        known.into_iter().map(|known| known.map(Ok).or_else(|| computed.next()).unwrap_or_else(missing)).collect()
    }
}

/// An output that needs no computation: an input or a constant.
fn known(output: &Output, shape: &[usize], operands: &[Operand]) -> Option<Chunk> {
    if let Some(value) = output.constant {
        return Some(Chunk::full(shape, value));
    }
    let Slot::Input(number) = output.slot else { return None };
    match operands.get(number)? {
        // Some casts keep the bits, so that their value is the memory of the input.
        Operand::Chunk(chunk) if chunk.dtype() == output.dtype => Some(chunk.clone()),
        _ => None,
    }
}

#[cfg(test)]
pub(crate) mod run_tests;
