//! Tells where NULL and false have the same effect.

use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

/// Where an expression stands.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Position {
    /// A term of a filter's conjunction.
    Conjunct,
    /// In a filter, below only `AND` and `OR`. Here too NULL has the effect of false.
    Monotone,
    /// Anywhere else.
    Value,
}

impl Position {
    /// The position of the operands of an expression that stands here.
    pub(super) fn below(self, expr: &Expr) -> Position {
        match expr {
            Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) => self,
            Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) if self != Position::Value => Position::Monotone,
            _ => Position::Value,
        }
    }
}
