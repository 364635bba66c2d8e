//! `sum` and `avg` of a column without values, which has no numeric type, are NULL.
//!
//! Such a column has the type of NULL, or is text if a file may have values beyond its sample. The functions accept
//! both, and their argument is cast here. `untyped_columns` has already refused all other text.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::types::{NativeType, logical_string};
use datafusion::error::Result;
use datafusion::functions::expr_fn::btrim;
use datafusion::logical_expr::{
    Coercion, Expr, ExprSchemable, LogicalPlan, Signature, TypeSignature, TypeSignatureClass, cast, lit, when,
};

use crate::read::csv::NULL_MARKERS;
use crate::semantics::{has_expr, input_schema, rewrite_exprs};

/// The signature of `sum` or `avg`, extended by strings.
pub(super) fn with_strings(builtin: &Signature) -> Signature {
    let mut alternatives = match &builtin.type_signature {
        TypeSignature::OneOf(alternatives) => alternatives.clone(),
        only => vec![only.clone()],
    };
    alternatives
        .push(TypeSignature::Coercible(vec![Coercion::new_exact(TypeSignatureClass::Native(logical_string()))]));
    Signature { type_signature: TypeSignature::OneOf(alternatives), ..builtin.clone() }
}

/// True for the types of arguments that are cast to doubles.
pub(super) fn is_untyped(data_type: &DataType) -> bool {
    data_type.is_null() || is_string(data_type)
}

pub(in crate::semantics) fn is_string(data_type: &DataType) -> bool {
    NativeType::from(data_type) == NativeType::String
}

/// The name and the argument of a call of `sum` or `avg`.
pub(in crate::semantics) fn summed_argument(expr: &Expr) -> Option<(&str, &Expr)> {
    let (name, args) = match expr {
        Expr::AggregateFunction(call) => (call.func.name(), &call.params.args),
        Expr::WindowFunction(call) => (call.fun.name(), &call.params.args),
        _ => return None,
    };
    match (name, &args[..]) {
        ("sum" | "avg", [argument]) => Some((name, argument)),
        _ => None,
    }
}

/// Casts the untyped arguments of the node's sums and means to doubles.
pub(in crate::semantics) fn cast_blank_arguments(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) {
        return Ok(Transformed::no(node));
    }
    let schema = input_schema(&node)?;
    let untyped_argument = |expr: &Expr| {
        let (_, argument) = summed_argument(expr)?;
        argument.get_type(&schema).is_ok_and(|data_type| is_untyped(&data_type)).then(|| argument.clone())
    };
    if !has_expr(&node, |expr| untyped_argument(expr).is_some())? {
        return Ok(Transformed::no(node));
    }
    rewrite_exprs(node, |expr| {
        expr.transform_down(|mut part| {
            let Some(argument) = untyped_argument(&part) else { return Ok(Transformed::no(part)) };
            match &mut part {
                Expr::AggregateFunction(call) => call.params.args = vec![to_double(argument)?],
                Expr::WindowFunction(call) => call.params.args = vec![to_double(argument)?],
                _ => {}
            }
            Ok(Transformed::yes(part))
        })
    })
}

/// Converts a value as the CSV reader does in a column of doubles.
fn to_double(argument: Expr) -> Result<Expr> {
    let text = btrim(vec![cast(argument, DataType::Utf8)]);
    let missing = NULL_MARKERS.into_iter().chain([""]).map(lit).collect();
    let number = when(text.clone().in_list(missing, false), lit(ScalarValue::Utf8(None))).otherwise(text)?;
    Ok(cast(number, DataType::Float64))
}
