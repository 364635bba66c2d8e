//! Walks and builds the syntax trees of parsed statements.

use std::ops::ControlFlow;

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::parser::{CopyToSource, Statement};
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, ObjectName, Query,
    Select, TableFactor, Value, VisitMut, VisitorMut,
};

/// A fallible visitor. It is used as a trait object, so that sqlparser's large traversal is compiled only once.
pub(crate) trait Rewriter {
    fn enter_query(&mut self, _: &mut Query) -> Result<()> {
        Ok(())
    }

    fn leave_query(&mut self, _: &mut Query) -> Result<()> {
        Ok(())
    }

    fn enter_relation(&mut self, _: &mut ObjectName) -> Result<()> {
        Ok(())
    }

    fn enter_select(&mut self, _: &mut Select) -> Result<()> {
        Ok(())
    }

    fn leave_select(&mut self, _: &mut Select) -> Result<()> {
        Ok(())
    }

    fn enter_table(&mut self, _: &mut TableFactor) -> Result<()> {
        Ok(())
    }

    fn enter_expr(&mut self, _: &mut Expr) -> Result<()> {
        Ok(())
    }

    fn leave_expr(&mut self, _: &mut Expr) -> Result<()> {
        Ok(())
    }
}

/// Visits the queries and expressions of a statement, also inside `EXPLAIN` and `COPY`.
pub(crate) fn visit(statement: &mut Statement, visitor: &mut dyn Rewriter) -> Result<()> {
    match statement {
        Statement::Statement(statement) => visit_part(statement, visitor),
        Statement::Explain(explain) => visit(&mut explain.statement, visitor),
        Statement::CopyTo(copy) => match &mut copy.source {
            CopyToSource::Query(query) => visit_part(query, visitor),
            CopyToSource::Relation(_) => Ok(()),
        },
        Statement::CreateExternalTable(table) => {
            visit_part(&mut table.columns, visitor)?;
            visit_part(&mut table.order_exprs, visitor)
        }
        Statement::Reset(_) => Ok(()),
    }
}

/// Visits a part of a statement, such as a clause.
pub(crate) fn visit_part(part: &mut impl VisitMut, visitor: &mut dyn Rewriter) -> Result<()> {
    part.visit(&mut RewriterAdapter(visitor)).break_value().map_or(Ok(()), Err)
}

/// True if `predicate` holds for the expression or a part of it.
pub(crate) fn contains(expr: &mut Expr, predicate: fn(&Expr) -> bool) -> bool {
    let mut search = ExprSearch { predicate, is_found: false };
    // A search never fails.
    let _ = visit_part(expr, &mut search);
    search.is_found
}

struct ExprSearch {
    predicate: fn(&Expr) -> bool,
    is_found: bool,
}

impl Rewriter for ExprSearch {
    fn enter_expr(&mut self, expr: &mut Expr) -> Result<()> {
        self.is_found |= (self.predicate)(expr);
        Ok(())
    }
}

struct RewriterAdapter<'a>(&'a mut dyn Rewriter);

impl VisitorMut for RewriterAdapter<'_> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<DataFusionError> {
        self.0.enter_query(query).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<DataFusionError> {
        self.0.leave_query(query).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<DataFusionError> {
        self.0.enter_relation(relation).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<DataFusionError> {
        self.0.enter_select(select).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<DataFusionError> {
        self.0.leave_select(select).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<DataFusionError> {
        self.0.enter_table(table).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<DataFusionError> {
        self.0.enter_expr(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<DataFusionError> {
        self.0.leave_expr(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

/// Moves an expression out of its tree.
pub(crate) fn take_expr(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

pub(crate) fn string_literal(text: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(text.to_owned()))
}

pub(crate) fn function_call(name: &str, args: impl IntoIterator<Item = Expr>) -> Expr {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg))).collect();
    Expr::Function(Function {
        name: vec![Ident::new(name)].into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}
