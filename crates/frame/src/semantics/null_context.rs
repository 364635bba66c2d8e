//! The positions in an expression tree at which NULL and false are interchangeable.

use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

/// The position of an expression, as far as it affects the meaning of NULL.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum NullContext {
    /// A term of a filter's conjunction.
    Conjunct,
    /// In a filter, below only `AND` and `OR`. Here too NULL has the effect of false.
    Monotone,
    /// Anywhere else.
    Value,
}

impl NullContext {
    /// The position of the operands of `expr`, which is at this position.
    pub(super) fn for_operands(self, expr: &Expr) -> NullContext {
        match expr {
            Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) => self,
            Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) if self != NullContext::Value => {
                NullContext::Monotone
            }
            _ => NullContext::Value,
        }
    }
}
