//! Programs of fused elementwise operations, in the form that is sent to workers.
//!
//! A program is a list of instructions in SSA form: each defines one value, whose dtype follows from its arguments.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::{DType, KernelError, Kind, Scalar};

/// An elementwise operation. All arguments have the same dtype, unless noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// `a + b`; integers wrap around, and `bool`s give the logical or.
    Add,
    /// `a - b`; integers wrap around.
    Sub,
    /// `a * b`; integers wrap around, and `bool`s give the logical and.
    Mul,
    /// `a / b`, for inexact types.
    Div,
    /// The quotient, rounded down. Integers give 0 if `b` is 0.
    FloorDiv,
    /// The remainder with the sign of `b`. Integers give 0 if `b` is 0.
    Rem,
    /// `a` to the power of `b`. Integers wrap around; negative exponents of integers give 0, except for 1 and -1.
    Pow,
    /// The smaller value; NaN if one is NaN.
    Min,
    /// The larger value; NaN if one is NaN.
    Max,
    /// The angle of the point `(b, a)`.
    Atan2,
    /// `sqrt(a * a + b * b)` without overflow.
    Hypot,
    /// `a` with the sign of `b`.
    CopySign,
    /// `ln(exp(a) + exp(b))` without overflow.
    LogAddExp,
    /// Bitwise or logical and.
    And,
    /// Bitwise or logical or.
    Or,
    /// Bitwise or logical exclusive or.
    Xor,
    /// `a << b`, for integers; 0 if `b` is at least the bit width.
    Shl,
    /// `a >> b`, for integers.
    Shr,
    /// `a == b`, a `bool`.
    Eq,
    /// `a != b`, a `bool`.
    Ne,
    /// `a < b`, a `bool`.
    Lt,
    /// `a <= b`, a `bool`.
    Le,
    /// `a > b`, a `bool`.
    Gt,
    /// `a >= b`, a `bool`.
    Ge,
    /// `-a`; integers wrap around.
    Neg,
    /// The absolute value. For complex numbers it has the type of their parts.
    Abs,
    /// -1, 0 or 1; NaN for NaN. For complex numbers `a / |a|`.
    Sign,
    /// `a * a`.
    Square,
    /// The square root.
    Sqrt,
    /// The exponential.
    Exp,
    /// `exp(a) - 1`.
    Expm1,
    /// The natural logarithm.
    Log,
    /// `ln(1 + a)`.
    Log1p,
    /// The logarithm to the base 2.
    Log2,
    /// The logarithm to the base 10.
    Log10,
    /// The sine.
    Sin,
    /// The cosine.
    Cos,
    /// The tangent.
    Tan,
    /// The inverse sine.
    Asin,
    /// The inverse cosine.
    Acos,
    /// The inverse tangent.
    Atan,
    /// The hyperbolic sine.
    Sinh,
    /// The hyperbolic cosine.
    Cosh,
    /// The hyperbolic tangent.
    Tanh,
    /// The inverse hyperbolic sine.
    Asinh,
    /// The inverse hyperbolic cosine.
    Acosh,
    /// The inverse hyperbolic tangent.
    Atanh,
    /// Rounds down.
    Floor,
    /// Rounds up.
    Ceil,
    /// Rounds towards 0.
    Trunc,
    /// Rounds to the nearest, ties to even.
    Round,
    /// Inverts booleans and bits.
    Not,
    /// The complex conjugate; the identity for other types.
    Conj,
    /// The real part; the identity for other types.
    Real,
    /// The imaginary part; 0 for other types.
    Imag,
    /// True for NaN.
    IsNan,
    /// True for neither NaN nor infinity.
    IsFinite,
    /// True for infinity of either sign.
    IsInf,
    /// True if the sign is negative, also for -0.0 and NaN.
    SignBit,
    /// `b` where `a`, a `bool`, is true, else `c`. `b` and `c` have one type.
    Select,
    /// Converts to another type.
    Cast(DType),
}

impl Op {
    /// The number of arguments.
    pub fn arity(self) -> usize {
        use Op::*;
        match self {
            Add | Sub | Mul | Div | FloorDiv | Rem | Pow | Min | Max | Atan2 | Hypot | CopySign | LogAddExp | And
            | Or | Xor | Shl | Shr | Eq | Ne | Lt | Le | Gt | Ge => 2,
            Select => 3,
            _ => 1,
        }
    }

    /// The type of the result for arguments of type `dtype`; for [`Op::Select`] that of the last two.
    ///
    /// # Errors
    /// If the operation does not support the dtype.
    pub fn result(self, dtype: DType) -> Result<DType, KernelError> {
        use Op::*;
        let kind = dtype.kind();
        let is_real_number = matches!(kind, Kind::Signed | Kind::Unsigned | Kind::Float);
        let (is_supported, result) = match self {
            Add | Mul | Select | Conj | Real => (true, if self == Real { dtype.part() } else { dtype }),
            Cast(to) => (true, to),
            Eq | Ne => (true, DType::Bool),
            Sub | Pow | Square => (kind != Kind::Bool, dtype),
            Neg => (!matches!(kind, Kind::Bool), dtype),
            Abs => (kind != Kind::Bool, dtype.part()),
            Sign => (kind != Kind::Bool, dtype),
            Imag => (true, dtype.part()),
            Min | Max => (kind != Kind::Complex, dtype),
            Lt | Le | Gt | Ge => (kind != Kind::Complex, DType::Bool),
            FloorDiv | Rem => (is_real_number, dtype),
            Floor | Ceil | Trunc | Round => (is_real_number, dtype),
            Atan2 | Hypot | CopySign | LogAddExp => (kind == Kind::Float, dtype),
            SignBit => (kind == Kind::Float, DType::Bool),
            And | Or | Xor | Not => (kind == Kind::Bool || dtype.is_integer(), dtype),
            Shl | Shr => (dtype.is_integer(), dtype),
            IsNan | IsFinite | IsInf => (true, DType::Bool),
            Div | Sqrt | Exp | Expm1 | Log | Log1p | Log2 | Log10 | Sin | Cos | Tan | Asin | Acos | Atan | Sinh
            | Cosh | Tanh | Asinh | Acosh | Atanh => (dtype.is_inexact(), dtype),
        };
        if is_supported { Ok(result) } else { Err(KernelError::Unsupported { op: self, dtype }) }
    }
}

/// An argument of an instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Src {
    /// The input at this index.
    Input(u16),
    /// The constant at this index.
    Constant(u16),
    /// The value of the earlier instruction at this index.
    Value(u16),
}

/// An instruction. Arguments beyond the operation's arity repeat the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Instr {
    /// The operation.
    pub op: Op,
    /// The arguments.
    pub args: [Src; 3],
}

/// A sequence of elementwise operations over inputs of one shape.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Program {
    /// The types of the inputs.
    pub inputs: Vec<DType>,
    /// The constants.
    pub constants: Vec<Scalar>,
    /// The instructions in their order.
    pub code: Vec<Instr>,
    /// The values that the program returns.
    pub outputs: Vec<Src>,
}

impl Program {
    /// Type-checks the program, which may come from another node, and returns the dtype of each instruction.
    ///
    /// # Errors
    /// If an instruction refers to an undefined value, or does not support the dtypes of its arguments.
    pub fn types(&self) -> Result<Vec<DType>, KernelError> {
        let mut types = Vec::with_capacity(self.code.len());
        for instr in &self.code {
            types.push(self.infer_dtype(&types, instr)?);
        }
        for output in &self.outputs {
            self.dtype_in(&types, *output)?;
        }
        Ok(types)
    }

    fn infer_dtype(&self, types: &[DType], instr: &Instr) -> Result<DType, KernelError> {
        let [a, b, c] = instr.args;
        let (a, b, c) = (self.dtype_in(types, a)?, self.dtype_in(types, b)?, self.dtype_in(types, c)?);
        let (dtype, dtypes_match) = match instr.op.arity() {
            3 => (b, a == DType::Bool && b == c),
            2 => (a, a == b),
            _ => (a, true),
        };
        if !dtypes_match {
            return Err(KernelError::Program("the arguments of an instruction have different types"));
        }
        instr.op.result(dtype)
    }

    fn dtype_in(&self, types: &[DType], src: Src) -> Result<DType, KernelError> {
        let dtype = match src {
            Src::Input(index) => self.inputs.get(usize::from(index)).copied(),
            Src::Constant(index) => self.constants.get(usize::from(index)).map(|constant| constant.dtype()),
            Src::Value(index) => types.get(usize::from(index)).copied(),
        };
        dtype.ok_or(KernelError::Program("an argument does not exist"))
    }
}

/// Builds a program, with common subexpression elimination.
#[derive(Debug, Default)]
pub struct ProgramBuilder {
    program: Program,
    /// The types of the instructions' values.
    types: Vec<DType>,
    constants: HashMap<Scalar, Src>,
    values: HashMap<Instr, Src>,
}

impl ProgramBuilder {
    /// A program without inputs and instructions.
    pub fn new() -> ProgramBuilder {
        ProgramBuilder::default()
    }

    /// Adds an input.
    ///
    /// # Errors
    /// If there are too many.
    pub fn input(&mut self, dtype: DType) -> Result<Src, KernelError> {
        let index = checked_index(self.program.inputs.len())?;
        self.program.inputs.push(dtype);
        Ok(Src::Input(index))
    }

    /// Adds a constant.
    ///
    /// # Errors
    /// If there are too many.
    pub fn constant(&mut self, value: Scalar) -> Result<Src, KernelError> {
        if let Some(existing) = self.constants.get(&value) {
            return Ok(*existing);
        }
        let constant = Src::Constant(checked_index(self.program.constants.len())?);
        self.program.constants.push(value);
        self.constants.insert(value, constant);
        Ok(constant)
    }

    /// Adds an instruction and returns its value. `args` must match the operation's arity.
    ///
    /// # Errors
    /// If the operation does not support the types of the arguments, or there are too many instructions.
    pub fn push(&mut self, op: Op, args: &[Src]) -> Result<Src, KernelError> {
        let first = *args.first().ok_or(KernelError::Program("an instruction has no argument"))?;
        let arg = |position: usize| args.get(position).copied().unwrap_or(first);
        let instr = Instr { op, args: [first, arg(1), arg(2)] };
        if let Some(existing) = self.values.get(&instr) {
            return Ok(*existing);
        }
        let dtype = self.program.infer_dtype(&self.types, &instr)?;
        let value = Src::Value(checked_index(self.program.code.len())?);
        self.program.code.push(instr);
        self.types.push(dtype);
        self.values.insert(instr, value);
        Ok(value)
    }

    /// The type of a value.
    ///
    /// # Errors
    /// If the value does not exist.
    pub fn dtype(&self, src: Src) -> Result<DType, KernelError> {
        self.program.dtype_in(&self.types, src)
    }

    /// The number of inputs.
    pub fn inputs(&self) -> usize {
        self.program.inputs.len()
    }

    /// Finishes the program with these outputs.
    pub fn finish(mut self, outputs: Vec<Src>) -> Program {
        self.program.outputs = outputs;
        self.program
    }
}

fn checked_index(len: usize) -> Result<u16, KernelError> {
    u16::try_from(len).map_err(|_| KernelError::Program("more than 65,535 operations are fused"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_operations_are_computed_once_and_types_follow() {
        let mut program = ProgramBuilder::new();
        let x = program.input(DType::Float64).unwrap();
        let two = program.constant(Scalar::new(2.0)).unwrap();
        let product = program.push(Op::Mul, &[x, two]).unwrap();
        assert_eq!(program.push(Op::Mul, &[x, two]).unwrap(), product);
        let mask = program.push(Op::Gt, &[product, x]).unwrap();
        let selected = program.push(Op::Select, &[mask, product, x]).unwrap();
        assert_eq!((program.dtype(mask), program.dtype(selected)), (Ok(DType::Bool), Ok(DType::Float64)));
        assert!(program.push(Op::Add, &[mask, x]).is_err());
        assert!(program.push(Op::Shl, &[x, x]).is_err());
    }

    #[test]
    fn a_program_that_refers_to_later_values_is_refused() {
        let code = vec![Instr { op: Op::Neg, args: [Src::Value(0); 3] }];
        assert!(Program { code, ..Program::default() }.types().is_err());
    }
}
