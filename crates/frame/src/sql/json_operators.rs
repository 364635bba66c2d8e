//! Turns the operators `->` and `->>` into calls of the JSON functions, and lets them bind tighter than other operators.
//!
//! The parser gives them a lower precedence than comparisons, and so reads `doc ->> 'a' = 'x'` as
//! `doc ->> ('a' = 'x')`. So an arrow takes only the operand next to it from each side, and the remaining operators are
//! grouped again.

use datafusion::error::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr};
use datafusion::sql::sqlparser::dialect::{Dialect, GenericDialect, Precedence};

use super::syntax_tree::{Rewriter, function_call, take_expr, visit};
use crate::functions::json::{EXTRACT, EXTRACT_STRING};

pub(super) fn replace_by_calls(statement: &mut Statement) -> Result<()> {
    visit(statement, &mut ArrowRewriter)
}

struct ArrowRewriter;

impl Rewriter for ArrowRewriter {
    fn leave_expr(&mut self, expr: &mut Expr) -> Result<()> {
        let Expr::BinaryOp { left, op, right } = expr else { return Ok(()) };
        let function = match op {
            BinaryOperator::Arrow => EXTRACT,
            BinaryOperator::LongArrow => EXTRACT_STRING,
            _ => return Ok(()),
        };
        *expr = regroup(take_expr(left), function, take_expr(right));
        Ok(())
    }
}

/// Joins the two sides of an arrow, as a parser would if the arrow had the highest precedence.
fn regroup(mut left: Expr, function: &str, mut right: Expr) -> Expr {
    // The operators of the right side lose their first operands. The one nearest to the arrow comes last.
    let mut operators = Vec::new();
    while let Some((operand, precedence)) = first_operand(&mut right) {
        let operand = take_expr(operand);
        operators.push((std::mem::replace(&mut right, operand), precedence));
    }
    replace_last_operand(&mut left, u8::MAX, |document| function_call(function, [document, right]));
    for (mut operator, precedence) in operators.into_iter().rev() {
        replace_last_operand(&mut left, precedence, |operand| {
            if let Some((slot, _)) = first_operand(&mut operator) {
                *slot = operand;
            }
            operator
        });
    }
    left
}

/// Replaces the part at the end of `expr` that an operator of this precedence after it would take as its operand.
fn replace_last_operand(expr: &mut Expr, precedence: u8, replace: impl FnOnce(Expr) -> Expr) {
    match last_operand(expr) {
        Some((operand, outer)) if outer < precedence => replace_last_operand(operand, precedence, replace),
        _ => *expr = replace(take_expr(expr)),
    }
}

/// The operand with which an expression begins, and the precedence of its operator.
fn first_operand(expr: &mut Expr) -> Option<(&mut Expr, u8)> {
    let (operand, precedence) = match expr {
        Expr::BinaryOp { left, op, .. } => (left, precedence_of(op)),
        Expr::AnyOp { left, .. } | Expr::AllOp { left, .. } => (left, Precedence::Eq),
        Expr::AtTimeZone { timestamp, .. } => (timestamp, Precedence::AtTz),
        Expr::Between { expr, .. }
        | Expr::InList { expr, .. }
        | Expr::InSubquery { expr, .. }
        | Expr::InUnnest { expr, .. } => (expr, Precedence::Between),
        Expr::Like { expr, .. }
        | Expr::ILike { expr, .. }
        | Expr::SimilarTo { expr, .. }
        | Expr::RLike { expr, .. } => (expr, Precedence::Like),
        Expr::IsNull(expr)
        | Expr::IsNotNull(expr)
        | Expr::IsTrue(expr)
        | Expr::IsNotTrue(expr)
        | Expr::IsFalse(expr)
        | Expr::IsNotFalse(expr)
        | Expr::IsUnknown(expr)
        | Expr::IsNotUnknown(expr)
        | Expr::IsDistinctFrom(expr, _)
        | Expr::IsNotDistinctFrom(expr, _) => (expr, Precedence::Is),
        _ => return None,
    };
    Some((&mut **operand, GenericDialect {}.prec_value(precedence)))
}

/// The operand with which an expression ends, and the precedence of its operator.
fn last_operand(expr: &mut Expr) -> Option<(&mut Expr, u8)> {
    let (operand, precedence) = match expr {
        Expr::BinaryOp { op, right, .. } => (right, precedence_of(op)),
        Expr::AtTimeZone { time_zone, .. } => (time_zone, Precedence::AtTz),
        Expr::Between { high, .. } => (high, Precedence::Between),
        Expr::Like { pattern, .. }
        | Expr::ILike { pattern, .. }
        | Expr::SimilarTo { pattern, .. }
        | Expr::RLike { pattern, .. } => (pattern, Precedence::Like),
        _ => return None,
    };
    Some((&mut **operand, GenericDialect {}.prec_value(precedence)))
}

fn precedence_of(operator: &BinaryOperator) -> Precedence {
    use BinaryOperator::*;
    match operator {
        Multiply | Divide | DuckIntegerDivide | MyIntegerDivide | Modulo | StringConcat => Precedence::MulDivModOp,
        Plus | Minus => Precedence::PlusMinus,
        Xor => Precedence::Xor,
        BitwiseAnd => Precedence::Ampersand,
        BitwiseXor | PGBitwiseXor | PGBitwiseShiftLeft | PGBitwiseShiftRight => Precedence::Caret,
        BitwiseOr => Precedence::Pipe,
        _ => Precedence::Eq,
    }
}
