//! Binds values to the placeholders of a parsed statement: `?`, `$1` and `$name`.
//!
//! A value becomes an AST literal and never goes through the parser. Unlike DataFusion's binding in the logical plan,
//! this gives the planner the types, and works in table functions and views.

use std::collections::{BTreeMap, BTreeSet};

use datafusion::common::{plan_datafusion_err, plan_err};
use datafusion::error::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Array, CastKind, DataType, Expr, Ident, Select, SelectItem, Value, ValueWithSpan,
};
use datafusion::sql::sqlparser::tokenizer::Location;
use serde::Deserialize;

use super::syntax_tree::{Rewriter, contains, function_call, string_literal, take_expr, visit};

/// The values of a statement by their names. Positional ones have the names `1`, `2` and so on.
#[derive(Debug, PartialEq, Deserialize)]
pub(crate) struct Parameters(BTreeMap<String, Parameter>);

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Parameter {
    Null,
    Boolean(bool),
    Integer(i64),
    String(String),
    /// Hexadecimal digits.
    Bytes(String),
    /// A string, and the Arrow type that it is cast to.
    Cast(String, String),
    List(Vec<Parameter>),
}

impl Parameters {
    /// # Errors
    /// A placeholder has no value, or a positional value has no placeholder.
    pub(crate) fn bind(&self, statement: &mut Statement) -> Result<()> {
        let mut marks = QuestionMarks::default();
        visit(statement, &mut marks)?;
        if marks.has_dollar_placeholders && !marks.locations.is_empty() {
            return plan_err!("the statement has both ? and placeholders with $: use one kind");
        }
        visit(statement, &mut PlaceholderNumberer(marks.locations.into_iter().zip(1..).collect()))?;
        let positions = self.0.keys().filter(|name| name.parse::<usize>().is_ok());
        let mut binding = ParameterBinder { values: &self.0, unused: positions.map(String::as_str).collect() };
        visit(statement, &mut binding)?;
        match binding.unused.first() {
            Some(position) => {
                plan_err!("parameter {position} has no placeholder: write ? or ${position}, without quotes")
            }
            None => Ok(()),
        }
    }
}

impl Parameter {
    fn to_expr(&self) -> Expr {
        match self {
            Parameter::Null => Expr::value(Value::Null),
            Parameter::Boolean(boolean) => Expr::value(Value::Boolean(*boolean)),
            // In `ORDER BY` and `GROUP BY` a bare integer would name a column.
            Parameter::Integer(integer) => Expr::Cast {
                kind: CastKind::Cast,
                expr: Box::new(Expr::value(Value::Number(integer.to_string(), false))),
                data_type: DataType::BigInt(None),
                array: false,
                format: None,
            },
            Parameter::String(text) => string_literal(text),
            Parameter::Bytes(digits) => Expr::value(Value::HexStringLiteral(digits.clone())),
            Parameter::Cast(text, data_type) => {
                function_call("arrow_cast", [string_literal(text), string_literal(data_type)])
            }
            Parameter::List(items) => {
                Expr::Array(Array { elem: items.iter().map(Parameter::to_expr).collect(), named: false })
            }
        }
    }
}

fn as_placeholder(expr: &Expr) -> Option<(&str, Location)> {
    let Expr::Value(ValueWithSpan { value: Value::Placeholder(placeholder), span }) = expr else { return None };
    Some((placeholder, span.start))
}

/// Finds each `?`. They are numbered in text order, which differs from traversal order.
#[derive(Default)]
struct QuestionMarks {
    locations: BTreeSet<Location>,
    has_dollar_placeholders: bool,
}

impl Rewriter for QuestionMarks {
    fn enter_expr(&mut self, expr: &mut Expr) -> Result<()> {
        match as_placeholder(expr) {
            Some(("?", location)) => self.locations.extend([location]),
            other => self.has_dollar_placeholders |= other.is_some(),
        }
        Ok(())
    }
}

/// Replaces each `?` by `$1`, `$2` and so on.
struct PlaceholderNumberer(BTreeMap<Location, usize>);

impl Rewriter for PlaceholderNumberer {
    fn enter_expr(&mut self, expr: &mut Expr) -> Result<()> {
        if let Some(position) = as_placeholder(expr).and_then(|(_, location)| self.0.get(&location)) {
            *expr = Expr::value(Value::Placeholder(format!("${position}")));
        }
        Ok(())
    }
}

struct ParameterBinder<'a> {
    values: &'a BTreeMap<String, Parameter>,
    unused: BTreeSet<&'a str>,
}

impl Rewriter for ParameterBinder<'_> {
    /// Names columns after their placeholders. If named after the values, two equal values would collide.
    fn enter_select(&mut self, select: &mut Select) -> Result<()> {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = item
                && contains(expr, |expr| as_placeholder(expr).is_some())
            {
                let alias = Ident::with_quote('"', expr.to_string());
                *item = SelectItem::ExprWithAlias { expr: take_expr(expr), alias };
            }
        }
        Ok(())
    }

    fn leave_expr(&mut self, expr: &mut Expr) -> Result<()> {
        let Some((placeholder, _)) = as_placeholder(expr) else { return Ok(()) };
        let name = placeholder.get(1..).unwrap_or_default();
        let value = self.values.get(name).ok_or_else(|| {
            plan_datafusion_err!(
                "placeholder {placeholder} has no value: pass a list for ? and $1, or a dict for $name"
            )
        })?;
        self.unused.remove(name);
        *expr = value.to_expr();
        Ok(())
    }
}
