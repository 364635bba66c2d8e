//! Lowers a program to a list of inner loops, with register allocation by last use.

use std::collections::HashMap;

use super::optimize::{Graph, Value};
use crate::ops::{self, Loop, PairLoop};
use crate::{DType, KernelError, Program, Scalar};

/// The location of a value while a tile is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueLocation {
    Input(usize),
    Register(usize),
}

/// One inner loop with its operands.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoopCall {
    pub(super) code: LoopKind,
    /// The output register, which never aliases an argument.
    pub(super) out: usize,
    pub(super) args: [ValueLocation; 3],
}

#[derive(Clone, Copy, Debug)]
pub(super) enum LoopKind {
    Single(Loop),
    /// A loop with a second result, which goes to this register.
    Pair(PairLoop, usize),
}

/// An output of a program.
#[derive(Clone, Copy, Debug)]
pub(super) struct Output {
    pub(super) location: ValueLocation,
    pub(super) dtype: DType,
    /// The value, if the output is constant.
    pub(super) constant: Option<Scalar>,
}

/// A program in executable form.
#[derive(Clone, Debug)]
pub(super) struct LoweredProgram {
    /// The types of the inputs, and whether they are used at all.
    pub(super) inputs: Vec<(DType, bool)>,
    pub(super) steps: Vec<LoopCall>,
    /// The size of an element in bytes, for each register.
    pub(super) registers: Vec<usize>,
    /// The registers that hold constants.
    pub(super) constants: Vec<(usize, Scalar)>,
    pub(super) outputs: Vec<Output>,
}

impl LoweredProgram {
    /// Checks a program and lowers it.
    ///
    /// # Errors
    /// If the program is not valid.
    pub(super) fn new(program: &Program) -> Result<LoweredProgram, KernelError> {
        let graph = Graph::new(program)?;
        let used = || graph.nodes.iter().enumerate().filter(|(index, _)| graph.is_used(*index));
        let mut last_uses = HashMap::new();
        for (index, node) in used() {
            last_uses.extend(node.args[..node.arity()].iter().map(|arg| (*arg, index)));
        }
        last_uses.extend(graph.outputs.iter().map(|(output, _)| (*output, usize::MAX)));

        let mut registers = RegisterAllocator::default();
        let mut constants = Vec::new();
        for (index, value) in graph.constants.iter().enumerate() {
            if last_uses.contains_key(&Value::Constant(index)) {
                constants.push((registers.allocate(Value::Constant(index), value.dtype().nbytes()), *value));
            }
        }
        let mut steps = Vec::new();
        for (index, node) in used() {
            let args = node.args.map(|arg| registers.location(arg));
            let results = [Value::Node(index), Value::Cosine(index)];
            let outs =
                results.map(|value| graph.uses.contains_key(&value).then(|| registers.allocate(value, node.nbytes)));
            let (code, out) = match outs {
                [Some(sine), Some(cosine)] => (ops::sin_cos(node.dtype).map(|code| LoopKind::Pair(code, cosine)), sine),
                [None, Some(cosine)] => (node.code(true).map(LoopKind::Single), cosine),
                [out, _] => (node.code(false).map(LoopKind::Single), out.unwrap_or_default()),
            };
            steps.push(LoopCall { code: code.ok_or(KernelError::Program("an operation has no loop"))?, out, args });
            for arg in &node.args[..node.arity()] {
                if last_uses.get(arg) == Some(&index) && !matches!(arg, Value::Constant(_)) {
                    registers.release(*arg);
                }
            }
        }
        let outputs = graph.outputs.iter().map(|(value, dtype)| {
            // A cast that keeps the bits has no step, so the constant may have another type.
            let constant = if let Value::Constant(index) = value { Some(graph.constants[*index]) } else { None };
            let constant = constant.map(|constant| constant.cast(*dtype));
            Output { location: registers.location(*value), dtype: *dtype, constant }
        });
        let outputs = outputs.collect();
        let inputs = program.inputs.iter().enumerate();
        let inputs = inputs.map(|(index, dtype)| (*dtype, last_uses.contains_key(&Value::Input(index)))).collect();
        Ok(LoweredProgram { inputs, steps, registers: registers.nbytes, constants, outputs })
    }

    /// The number of loops per tile, including those that consume the outputs.
    pub(super) fn passes(&self) -> usize {
        self.steps.len() + self.outputs.len()
    }
}

/// Assigns registers during lowering.
#[derive(Default)]
struct RegisterAllocator {
    /// The size of an element, for each register.
    nbytes: Vec<usize>,
    /// The registers that hold no value, by the size of an element.
    free: HashMap<usize, Vec<usize>>,
    /// The registers of the live values.
    assigned: HashMap<Value, usize>,
}

impl RegisterAllocator {
    fn allocate(&mut self, value: Value, nbytes: usize) -> usize {
        let free = self.free.get_mut(&nbytes).and_then(Vec::pop);
        let register = free.unwrap_or_else(|| {
            self.nbytes.push(nbytes);
            self.nbytes.len() - 1
        });
        self.assigned.insert(value, register);
        register
    }

    fn release(&mut self, value: Value) {
        if let Some(register) = self.assigned.remove(&value) {
            self.free.entry(self.nbytes[register]).or_default().push(register);
        }
    }

    fn location(&self, value: Value) -> ValueLocation {
        match value {
            Value::Input(index) => ValueLocation::Input(index),
            other => ValueLocation::Register(self.assigned.get(&other).copied().unwrap_or_default()),
        }
    }
}
