//! Overflow checks for constant arguments. DataFusion folds the arguments of table functions and `EXECUTE` without
//! running the analyzer, and replaces the errors of `LIMIT` and `OFFSET` arguments with its own.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, FunctionArg, FunctionArgExpr, LimitClause, Query, TableFactor};

use super::with_checked_operators;
use crate::settings::{SessionSettings, WRAP_INTEGER_OVERFLOW};
use crate::sql::syntax_tree::{Rewriter, contains, visit};

/// Fails if such an argument overflows.
pub(crate) fn check_constant_arguments(statement: &mut Statement, state: &SessionState) -> Result<()> {
    if SessionSettings::of(state.config_options()).wrap_integer_overflow {
        return Ok(());
    }
    let mut arguments = ConstantArguments(state);
    if let Statement::Statement(inner) = statement
        && let ast::Statement::Execute { parameters, .. } = &mut **inner
    {
        parameters.iter_mut().try_for_each(|parameter| arguments.check(parameter))?;
    }
    visit(statement, &mut arguments)
}

struct ConstantArguments<'a>(&'a SessionState);

impl Rewriter for ConstantArguments<'_> {
    fn enter_query(&mut self, query: &mut Query) -> Result<()> {
        let Some(LimitClause::LimitOffset { limit, offset, .. }) = &mut query.limit_clause else { return Ok(()) };
        limit.iter_mut().chain(offset.as_mut().map(|offset| &mut offset.value)).try_for_each(|rows| self.check(rows))
    }

    fn enter_table(&mut self, table: &mut TableFactor) -> Result<()> {
        let TableFactor::Table { args: Some(call), .. } = table else { return Ok(()) };
        call.args.iter_mut().try_for_each(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => self.check(expr),
            _ => Ok(()),
        })
    }
}

impl ConstantArguments<'_> {
    fn check(&self, argument: &mut ast::Expr) -> Result<()> {
        if !contains(argument, |part| matches!(part, ast::Expr::BinaryOp { .. } | ast::Expr::UnaryOp { .. })) {
            return Ok(());
        }
        // Planning reports the other errors. Some arguments that it accepts cannot be evaluated here.
        match self.evaluate(argument) {
            Err(error) if error.message().contains(WRAP_INTEGER_OVERFLOW) => Err(error),
            _ => Ok(()),
        }
    }

    fn evaluate(&self, argument: &ast::Expr) -> Result<()> {
        let schema = DFSchema::empty();
        let argument = ast::ExprWithAlias { expr: argument.clone(), alias: None };
        let expr = self.0.create_logical_expr_from_sql_expr(argument, &schema)?;
        let expr = with_checked_operators(expr.rewrite(&mut TypeCoercionRewriter::new(&schema))?.data, &schema)?.data;
        let no_rows = RecordBatch::new_empty(Arc::new(Schema::empty()));
        self.0.create_physical_expr(expr, &schema)?.evaluate(&no_rows).map(drop)
    }
}
