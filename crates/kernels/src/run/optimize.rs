//! Optimizes a program: removes identities and dead code, and fuses pairs of operations into one loop. Every rewrite is
//! bit-exact.

use std::collections::HashMap;

use crate::ops::{self, Loop};
use crate::{DType, KernelError, Kind, Op, Program, Scalar, Src};

/// A value of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Value {
    Input(usize),
    Constant(usize),
    Node(usize),
    /// The second output of a `SinCos` node.
    Cosine(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    pub(super) operation: Operation,
    /// The type of the arguments. `bool`s are taken as `uint8`.
    pub(super) dtype: DType,
    /// The size of an element of the result, in bytes.
    pub(super) nbytes: usize,
    /// The arguments. Those beyond the operation's arity repeat the first one.
    pub(super) args: [Value; 3],
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Single(Op),
    /// Two operations in one loop, see [`ops::fused_loop`].
    Fused {
        first: Op,
        second: Op,
        is_rhs: bool,
    },
    /// The sine, the cosine or both, depending on which are used.
    SinCos,
}

/// The operations of a program, in topological order.
#[derive(Debug, Default)]
pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    pub(super) constants: Vec<Scalar>,
    pub(super) outputs: Vec<(Value, DType)>,
    /// The use count of each live value.
    pub(super) uses: HashMap<Value, usize>,
    /// The nodes for sines and cosines, by their argument.
    sin_cos_nodes: HashMap<(Value, DType), usize>,
}

impl Graph {
    /// The graph of a program.
    ///
    /// # Errors
    /// If the program is not valid.
    pub(super) fn new(program: &Program) -> Result<Graph, KernelError> {
        let types = program.types()?;
        let mut graph = Graph { constants: program.constants.clone(), ..Graph::default() };
        let mut values = Vec::with_capacity(program.code.len());
        let resolve = |values: &[(Value, DType)], src: Src| match src {
            Src::Input(index) => (Value::Input(index.into()), program.inputs[usize::from(index)]),
            Src::Constant(index) => (Value::Constant(index.into()), program.constants[usize::from(index)].dtype()),
            Src::Value(index) => values[usize::from(index)],
        };
        for (instr, result) in program.code.iter().zip(types) {
            let args = instr.args.map(|arg| resolve(&values, arg));
            let dtype = args[usize::from(instr.op == Op::Select)].1;
            values.push((graph.push(instr.op, dtype, result, args.map(|(value, _)| value)), result));
        }
        graph.outputs = program.outputs.iter().map(|output| resolve(&values, *output)).collect();
        graph.count_uses();
        graph.fuse_pairs();
        Ok(graph)
    }

    /// True if a result of the node is used.
    pub(super) fn is_used(&self, index: usize) -> bool {
        self.uses.contains_key(&Value::Node(index)) || self.uses.contains_key(&Value::Cosine(index))
    }

    /// Adds an operation on `dtype` and returns its value, or simplifies it to an existing value.
    fn push(&mut self, op: Op, dtype: DType, result: DType, [a, b, c]: [Value; 3]) -> Value {
        use Op::*;
        let kind = dtype.kind();
        let is_integer = !dtype.is_inexact();
        match op {
            Real | Conj if kind != Kind::Complex => return a,
            Floor | Ceil | Trunc | Round if is_integer => return a,
            Abs if kind == Kind::Unsigned => return a,
            Cast(to) if to == dtype => return a,
            Cast(to) if is_integer && to.is_integer() && to.nbytes() == dtype.nbytes() => return a,
            Imag if kind != Kind::Complex => return self.constant(Scalar::new(false).cast(result)),
            IsNan | IsInf if is_integer => return self.constant(Scalar::new(false)),
            IsFinite if is_integer => return self.constant(Scalar::new(true)),
            _ => {}
        }
        let (op, args) = match op {
            Add | Max if kind == Kind::Bool => (Or, [a, b, a]),
            Mul | Min if kind == Kind::Bool => (And, [a, b, a]),
            Not if kind == Kind::Bool => (Xor, [a, self.constant(Scalar::new(true)), a]),
            Gt => (Lt, [b, a, b]),
            Ge => (Le, [b, a, b]),
            Square if is_integer => (Mul, [a; 3]),
            Mul if !is_integer && a == b => (Square, [a; 3]),
            Pow if !is_integer && self.is_two(b) => (Square, [a; 3]),
            _ => match op.arity() {
                1 => (op, [a; 3]),
                2 => (op, [a, b, a]),
                _ => (op, [a, b, c]),
            },
        };
        let ignores_sign = matches!(op, Add | Sub | Mul | Neg | And | Or | Xor | Not | Shl | Eq | Ne);
        let dtype = match kind {
            Kind::Bool => DType::UInt8,
            _ if ignores_sign => ops::unsigned(dtype),
            _ => dtype,
        };
        let node = Node { operation: Operation::Single(op), dtype, nbytes: result.nbytes(), args };
        let next = self.nodes.len();
        if matches!(op, Sin | Cos) && kind == Kind::Float {
            let index = *self.sin_cos_nodes.entry((a, dtype)).or_insert(next);
            if index == next {
                self.nodes.push(Node { operation: Operation::SinCos, ..node });
            }
            return if op == Sin { Value::Node(index) } else { Value::Cosine(index) };
        }
        self.nodes.push(node);
        Value::Node(next)
    }

    fn constant(&mut self, value: Scalar) -> Value {
        self.constants.push(value);
        Value::Constant(self.constants.len() - 1)
    }

    fn is_two(&self, value: Value) -> bool {
        let Value::Constant(index) = value else { return false };
        let value = self.constants[index];
        value == Scalar::new(2_u8).cast(value.dtype())
    }

    fn count_uses(&mut self) {
        for (output, _) in &self.outputs {
            *self.uses.entry(*output).or_default() += 1;
        }
        for (index, node) in self.nodes.iter().enumerate().rev() {
            if self.is_used(index) {
                for arg in &node.args[..node.arity()] {
                    *self.uses.entry(*arg).or_default() += 1;
                }
            }
        }
    }

    /// Fuses single-use values into the loop of their consumer.
    fn fuse_pairs(&mut self) {
        for index in 0..self.nodes.len() {
            let fused = (0..2).find_map(|position| self.try_fuse(index, position));
            if let Some((inner, node)) = fused.filter(|_| self.is_used(index)) {
                self.nodes[index] = node;
                self.uses.remove(&inner);
            }
        }
    }

    /// Tries to fuse a node with its argument at `position`. Returns the eliminated value and the fused node.
    fn try_fuse(&self, index: usize, position: usize) -> Option<(Value, Node)> {
        let node = &self.nodes[index];
        let Operation::Single(second) = node.operation else { return None };
        let inner = *node.args[..node.arity()].get(position)?;
        let Value::Node(inner_index) = inner else { return None };
        let Node { operation: Operation::Single(first), args: [a, b, _], .. } = self.nodes[inner_index] else {
            return None;
        };
        let (first, b) = if first == Op::Square { (Op::Mul, a) } else { (first, b) };
        let is_rhs = position == 1;
        let is_only_use = self.uses.get(&inner) == Some(&1);
        if !is_only_use || ops::fused_loop(first, second, is_rhs, node.dtype, [false; 2]).is_none() {
            return None;
        }
        let c = if node.arity() == 2 { node.args[1 - position] } else { a };
        Some((inner, Node { operation: Operation::Fused { first, second, is_rhs }, args: [a, b, c], ..*node }))
    }
}

impl Node {
    pub(super) fn arity(&self) -> usize {
        match self.operation {
            Operation::Single(op) => op.arity(),
            Operation::Fused { .. } => 3,
            Operation::SinCos => 1,
        }
    }

    /// The loop of the operation, unless it has two results.
    pub(super) fn code(&self, is_cosine: bool) -> Option<Loop> {
        match self.operation {
            Operation::Single(op) => ops::find_loop(op, self.dtype),
            Operation::Fused { first, second, is_rhs } => {
                let is_constant = [1, 2].map(|position| matches!(self.args[position], Value::Constant(_)));
                ops::fused_loop(first, second, is_rhs, self.dtype, is_constant)
            }
            Operation::SinCos => ops::find_loop(if is_cosine { Op::Cos } else { Op::Sin }, self.dtype),
        }
    }
}
