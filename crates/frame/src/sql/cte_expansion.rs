//! Limits CTE expansion. DataFusion inlines a CTE at each reference, so 40 CTEs that each read the previous one twice
//! would become 2^40 queries and exhaust memory.

use std::collections::HashMap;

use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{ObjectName, Query, Select};

use super::syntax_tree::{Rewriter, visit};

/// The largest number of `SELECT`s that are copied for a statement.
const COPIES_MAX: usize = 150_000;

pub(crate) fn check_statement(statement: &mut Statement) -> Result<()> {
    visit(statement, &mut CopyCounter::default())
}

#[derive(Default)]
struct CopyCounter {
    /// The current query and its enclosing queries.
    scopes: Vec<QueryScope>,
    copies: usize,
}

#[derive(Default)]
struct QueryScope {
    /// The `SELECT`s of the query so far, with those of the CTEs that it reads.
    selects: usize,
    /// The names of its unvisited CTEs, in reverse order. They are visited before its other subqueries.
    pending_ctes: Vec<String>,
    cte_selects: HashMap<String, usize>,
}

impl Rewriter for CopyCounter {
    fn enter_query(&mut self, query: &mut Query) -> Result<()> {
        let ctes = query.with.iter().flat_map(|with| &with.cte_tables);
        let pending_ctes = ctes.rev().map(|cte| cte.alias.name.value.to_lowercase()).collect();
        self.scopes.push(QueryScope { pending_ctes, ..QueryScope::default() });
        Ok(())
    }

    fn leave_query(&mut self, _: &mut Query) -> Result<()> {
        if let (Some(inner), Some(outer)) = (self.scopes.pop(), self.scopes.last_mut()) {
            match outer.pending_ctes.pop() {
                Some(name) => outer.cte_selects.extend([(name, inner.selects)]),
                None => outer.selects += inner.selects,
            }
        }
        Ok(())
    }

    fn enter_select(&mut self, _: &mut Select) -> Result<()> {
        self.add_selects(1);
        Ok(())
    }

    fn enter_relation(&mut self, relation: &mut ObjectName) -> Result<()> {
        let [name] = &relation.0[..] else { return Ok(()) };
        let name = name.as_ident().map(|name| name.value.to_lowercase()).unwrap_or_default();
        let Some(&selects) = self.scopes.iter().rev().find_map(|scope| scope.cte_selects.get(&name)) else {
            return Ok(());
        };
        self.add_selects(selects);
        self.copies += selects;
        if self.copies > COPIES_MAX {
            return plan_err!(
                "each use of a CTE copies it, and at {name} that makes more than {COPIES_MAX} queries: store an earlier \
                 CTE with CREATE TABLE AS or COPY"
            );
        }
        Ok(())
    }
}

impl CopyCounter {
    fn add_selects(&mut self, selects: usize) {
        if let Some(scope) = self.scopes.last_mut() {
            scope.selects += selects;
        }
    }
}
