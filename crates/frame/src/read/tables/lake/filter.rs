//! Converts the filters of a scan to predicates for file pruning in a snapshot.

use datafusion::arrow::datatypes::Schema;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, lit};
use starling_lake::{Comparison, Filter, Value};

/// The maximum number of expression nodes to convert. The formats' libraries recurse over them.
const NODES_MAX: usize = 100;

pub(super) fn convert_all(filters: &[Expr], schema: &Schema) -> Filter {
    let mut converter = FilterConverter { schema, nodes_left: NODES_MAX };
    filters.iter().filter_map(|filter| converter.convert(filter)).reduce(and).unwrap_or(Filter::Any)
}

fn and(left: Filter, right: Filter) -> Filter {
    Filter::And(Box::new(left), Box::new(right))
}

fn or(left: Filter, right: Filter) -> Filter {
    Filter::Or(Box::new(left), Box::new(right))
}

struct FilterConverter<'a> {
    schema: &'a Schema,
    nodes_left: usize,
}

impl FilterConverter<'_> {
    /// `None` if the expression can skip no file.
    fn convert(&mut self, expr: &Expr) -> Option<Filter> {
        self.nodes_left = self.nodes_left.checked_sub(1)?;
        match expr {
            Expr::Column(_) => self.compare(expr, Operator::Eq, &lit(true)),
            Expr::Not(inner) => self.compare(inner, Operator::Eq, &lit(false)),
            Expr::IsNull(inner) => Some(Filter::IsNull(self.column(inner)?)),
            Expr::IsNotNull(inner) => Some(Filter::IsNotNull(self.column(inner)?)),
            Expr::InList(test) if !test.negated => {
                self.nodes_left = self.nodes_left.checked_sub(test.list.len())?;
                let terms = test.list.iter().map(|value| self.compare(&test.expr, Operator::Eq, value));
                terms.collect::<Option<Vec<_>>>()?.into_iter().reduce(or)
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
                Operator::And => self.convert(left).into_iter().chain(self.convert(right)).reduce(and),
                Operator::Or => Some(or(self.convert(left)?, self.convert(right)?)),
                _ => self.compare(left, *op, right).or_else(|| self.compare(right, op.swap()?, left)),
            },
            _ => None,
        }
    }

    fn column(&self, expr: &Expr) -> Option<usize> {
        let (index, field) = self.schema.fields().find(&expr.try_as_col()?.name)?;
        (!field.data_type().is_nested() && !field.data_type().is_null()).then_some(index)
    }

    fn compare(&self, column: &Expr, op: Operator, value: &Expr) -> Option<Filter> {
        let comparison = match op {
            Operator::Eq => Comparison::Eq,
            Operator::Lt => Comparison::Lt,
            Operator::LtEq => Comparison::LtEq,
            Operator::Gt => Comparison::Gt,
            Operator::GtEq => Comparison::GtEq,
            _ => return None,
        };
        let column = self.column(column)?;
        let value = value.as_literal().filter(|value| value.data_type() == *self.schema.field(column).data_type())?;
        Some(Filter::Compare(column, comparison, convert_value(value)?))
    }
}

fn convert_value(value: &ScalarValue) -> Option<Value> {
    Some(match *value {
        ScalarValue::Boolean(value) => Value::Boolean(value?),
        ScalarValue::Int8(number) => Value::Integer(number?.into()),
        ScalarValue::Int16(number) => Value::Integer(number?.into()),
        ScalarValue::Int32(number) | ScalarValue::Date32(number) => Value::Integer(number?.into()),
        ScalarValue::Int64(number)
        | ScalarValue::TimestampMicrosecond(number, _)
        | ScalarValue::TimestampNanosecond(number, _) => Value::Integer(number?.into()),
        ScalarValue::Decimal128(number, ..) => Value::Integer(number?),
        _ => Value::String(value.try_as_str()??.to_owned()),
    })
}
