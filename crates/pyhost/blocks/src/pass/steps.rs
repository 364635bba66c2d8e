//! Runs the steps of a plan on one tile.

use super::Failure;
use super::elements::{self, Buffer};
use super::plan::{LOOP_INPUTS_MAX, Operation, Plan};
use super::space::{Strided, Tile};
use crate::float_flags;

pub(super) struct Interpreter<'a> {
    plan: &'a Plan,
    flags: &'a mut [u8],
    buffers: Vec<Buffer>,
    /// One for each step.
    registers: Vec<Register>,
}

struct Register {
    /// Steps whose values are not needed at once share a buffer. A load has its own, which may outlive the tile.
    buffer: usize,
    /// The step's elements of the current tile, in row-major order.
    address: *const u8,
    /// 0 if all those elements are one. NumPy's loops have special cases for that, and those of `power` give other
    /// bits.
    stride: isize,
    /// True if a step needs each element at its own address even then.
    is_expanded: bool,
    /// For a load: the elements at `address`.
    loaded: Option<Strided>,
}

impl<'a> Interpreter<'a> {
    pub(super) fn new(plan: &'a Plan, flags: &'a mut [u8]) -> Interpreter<'a> {
        let is_load = |at: usize| matches!(plan.steps[at].operation, Operation::Load { .. });
        let mut uses = vec![0_usize; plan.steps.len()];
        plan.steps.iter().flat_map(|step| &step.inputs).for_each(|input| uses[*input] += 1);
        let (mut buffers, mut free, mut registers) = (Vec::new(), Vec::new(), Vec::<Register>::new());
        for (at, step) in plan.steps.iter().enumerate() {
            let buffer = if is_load(at) { None } else { free.pop() }.unwrap_or_else(|| {
                buffers.push(Buffer::new());
                buffers.len() - 1
            });
            for &input in &step.inputs {
                uses[input] -= 1;
                if uses[input] == 0 && !is_load(input) {
                    free.push(registers[input].buffer);
                }
            }
            let is_expanded = at + 1 == plan.steps.len()
                || plan
                    .steps
                    .iter()
                    .any(|it| it.inputs.contains(&at) && !matches!(it.operation, Operation::Loop { .. }));
            let stride = step.kind.size() as isize;
            registers.push(Register { buffer, address: std::ptr::null(), stride, is_expanded, loaded: None });
        }
        Interpreter { plan, flags, buffers, registers }
    }

    /// Returns the address of the last step's elements.
    ///
    /// # Safety
    /// The tile lies within the plan's arrays, and the types of the steps are those of their arrays and loops.
    pub(super) unsafe fn run(&mut self, tile: &Tile<'_>) -> Result<*const u8, Failure> {
        let (len, mut address) = (tile.len(), std::ptr::null());
        for (at, step) in self.plan.steps.iter().enumerate() {
            let (earlier, [register, ..]) = self.registers.split_at_mut(at) else { break };
            let buffer = &mut self.buffers[register.buffer];
            let input = |number: usize| earlier[step.inputs[number]].address;
            address = buffer.as_mut_ptr();
            match step.operation {
                Operation::Load { array } if register.loaded == Some(tile.of(array)) => address = register.address,
                Operation::Load { array } => {
                    let (elements, itemsize) = (tile.of(array), step.kind.size());
                    register.loaded = Some(elements);
                    register.stride = if elements.is_constant() { 0 } else { itemsize as isize };
                    address = match register.stride == 0 && !register.is_expanded {
                        true => elements.start,
                        // SAFETY: by this function's contract.
                        false => unsafe { elements::load(elements, itemsize, buffer) },
                    };
                }
                Operation::Loop { function, context, auxdata } => {
                    let mut operands = [address; LOOP_INPUTS_MAX + 1];
                    let mut strides = [register.stride; LOOP_INPUTS_MAX + 1];
                    for (number, &input) in step.inputs.iter().enumerate() {
                        (operands[number], strides[number]) = (earlier[input].address, earlier[input].stride);
                    }
                    // SAFETY: each operand has `len` elements of the loop's type, and the output has its own buffer.
                    if unsafe { function(context, operands.as_ptr(), &(len as isize), strides.as_ptr(), auxdata) } != 0
                    {
                        return Err(Failure::LoopFailed);
                    }
                    self.flags[at] |= float_flags::take();
                }
                Operation::Cast => {
                    let cast = elements::cast(self.plan.steps[step.inputs[0]].kind, step.kind);
                    // SAFETY: likewise.
                    unsafe { cast(input(0), buffer.as_mut_ptr(), len) };
                    self.flags[at] |= float_flags::take();
                }
                // SAFETY: likewise.
                Operation::Select => unsafe {
                    elements::select(step.kind.size(), [0, 1, 2].map(input), buffer.as_mut_ptr(), len);
                },
            }
            register.address = address;
        }
        Ok(address)
    }

    pub(super) fn record_flags_of_fold(&mut self) {
        self.flags[self.plan.steps.len()] |= float_flags::take();
    }
}
