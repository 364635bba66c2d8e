//! Rejects clauses that DataFusion parses but ignores, although they would change the result.

use datafusion::common::not_impl_err;
use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArguments, GroupByExpr, Query, Select, SelectFlavor, SelectItem, SetExpr, SetOperator, TableFactor,
};

use crate::sql::syntax_tree::Rewriter;

pub(super) struct IgnoredClauses;

impl Rewriter for IgnoredClauses {
    fn enter_query(&mut self, query: &mut Query) -> Result<()> {
        for cte in query.with.iter().filter(|with| with.recursive).flat_map(|with| &with.cte_tables) {
            let is_union = matches!(*cte.query.body, SetExpr::SetOperation { op: SetOperator::Union, .. });
            reject_if(
                is_union && (cte.query.limit_clause.is_some() || cte.query.fetch.is_some()),
                "LIMIT or OFFSET of a UNION in WITH RECURSIVE: limit the query that reads the CTE",
            )?;
        }
        reject_if(query.settings.is_some(), "SETTINGS in a query: use SET")?;
        reject_if(query.for_clause.is_some() || query.format_clause.is_some(), "FORMAT, FOR JSON or FOR XML: use COPY")
    }

    fn enter_select(&mut self, select: &mut Select) -> Result<()> {
        let (GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers)) = &select.group_by;
        if let Some(modifier) = modifiers.first() {
            return not_impl_err!("{modifier} after the keys: write GROUP BY ROLLUP (...), CUBE or GROUPING SETS");
        }
        for item in &select.projection {
            if let SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) = item {
                reject_if(options.opt_ilike.is_some(), "* ILIKE: name the columns, or use * EXCLUDE")?;
            }
        }
        reject_if(select.flavor == SelectFlavor::FromFirstNoSelect, "FROM without SELECT: write SELECT * FROM")?;
        reject_if(select.prewhere.is_some(), "PREWHERE: use WHERE")?;
        reject_if(!select.connect_by.is_empty(), "CONNECT BY: use WITH RECURSIVE")?;
        reject_if(select.exclude.is_some(), "EXCLUDE after the select list: put it directly after *")?;
        reject_if(select.value_table_mode.is_some(), "SELECT AS STRUCT or AS VALUE: use named_struct")
    }

    fn enter_table(&mut self, table: &mut TableFactor) -> Result<()> {
        match table {
            TableFactor::Table { partitions, .. } if !partitions.is_empty() => {
                not_impl_err!("PARTITION after a table: choose partitions with WHERE")
            }
            TableFactor::Table { version: Some(version), .. } => not_impl_err!("{version} after a table"),
            TableFactor::Table { with_ordinality: true, .. } | TableFactor::Function { with_ordinality: true, .. } => {
                not_impl_err!("WITH ORDINALITY: number the rows with row_number() OVER (ORDER BY ...)")
            }
            _ => Ok(()),
        }
    }

    fn enter_expr(&mut self, expr: &mut Expr) -> Result<()> {
        let has_parameters = matches!(expr, Expr::Function(call) if call.parameters != FunctionArguments::None);
        reject_if(has_parameters, "a function with two lists of arguments, as in f(a)(b)")
    }
}

fn reject_if(is_present: bool, clause: &str) -> Result<()> {
    if is_present { not_impl_err!("{clause}") } else { Ok(()) }
}
