//! Corrected replacements for DataFusion's `sum`, `avg`, `min` and `max`, with the same names and types.
//!
//! - A sum of integers or durations that overflows 64 bits is an error, and so is a decimal sum beyond 38 digits. The
//!   mean of durations uses a wider sum. DataFusion's versions wrap around.
//! - The minimum and maximum of floats follow the order of `ORDER BY`. In DataFusion's grouped versions a NaN discards
//!   the earlier values, and a group of infinities gets the largest finite number.
//! - A sliding sum or mean recovers when a NaN or an infinity has left its frame.
//! - The sum and the mean of a column without values are NULL, although that column has no numeric type.

mod blank_columns;
mod duration_mean;
mod grouped;
mod integer_sum;
mod sliding;

use std::sync::Arc;

use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, DurationMicrosecondType, DurationMillisecondType, DurationNanosecondType,
    DurationSecondType, FieldRef, Float16Type, Float32Type, Float64Type, Int64Type, TimeUnit, UInt64Type,
};
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::functions_aggregate::average::{Avg, avg_udaf};
use datafusion::functions_aggregate::min_max::{Max, Min, max_udaf, min_udaf};
use datafusion::functions_aggregate::sum::{Sum, sum_udaf};
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, BinaryExpr, Documentation, Expr, GroupsAccumulator, LogicalPlan,
    Operator, ReversedUDAF, SetMonotonicity, Signature, StatisticsArgs, WindowFunctionDefinition, cast,
};

pub(super) use blank_columns::{cast_blank_arguments, is_string, summed_argument};
use duration_mean::DurationMean;
use grouped::{checked_sums, float_extremes};
use integer_sum::{IntegerSum, exceeds_38_digits};
use sliding::SlidingFloats;

/// Registers the functions, which replace DataFusion's.
pub(crate) fn register_aggregates(registry: &mut dyn FunctionRegistry) -> Result<()> {
    for function in [sum_udaf(), avg_udaf(), min_udaf(), max_udaf()] {
        registry.register_udaf(corrected_aggregate(function))?;
    }
    Ok(())
}

/// The corrected version of a built-in aggregate, which workers have under the same name.
pub(crate) fn corrected_aggregate(mut function: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    replace_builtin(&mut function);
    function
}

/// Replaces the built-in aggregates in a node. Expressions from the `DataFrame` API bypass the session's registry.
pub(super) fn replace_builtins(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) {
        return Ok(Transformed::no(node));
    }
    node.map_expressions(|expr| {
        expr.transform_down(|mut part| {
            let is_replaced = match &mut part {
                Expr::AggregateFunction(call) => replace_builtin(&mut call.func),
                Expr::WindowFunction(call) => match &mut call.fun {
                    WindowFunctionDefinition::AggregateUDF(function) => replace_builtin(function),
                    WindowFunctionDefinition::WindowUDF(_) => false,
                },
                _ => false,
            };
            Ok(Transformed::new_transformed(part, is_replaced))
        })
    })
}

fn replace_builtin(function: &mut Arc<AggregateUDF>) -> bool {
    let inner = function.inner();
    let is_builtin = inner.is::<Sum>() || inner.is::<Avg>() || inner.is::<Min>() || inner.is::<Max>();
    if is_builtin {
        *function = Arc::new(CorrectedAggregate::new(Arc::clone(function)).into());
    }
    is_builtin
}

/// One of DataFusion's four functions, with other accumulators for some types.
#[derive(Debug, PartialEq, Eq, Hash)]
struct CorrectedAggregate {
    builtin: Arc<AggregateUDF>,
    /// The signature of `sum` and `avg`, which accept more types than DataFusion's.
    wider_signature: Option<Signature>,
}

impl CorrectedAggregate {
    fn new(builtin: Arc<AggregateUDF>) -> CorrectedAggregate {
        let adds_values = builtin.inner().is::<Sum>() || builtin.inner().is::<Avg>();
        let wider_signature = adds_values.then(|| blank_columns::with_strings(builtin.signature()));
        CorrectedAggregate { builtin, wider_signature }
    }

    fn is_sum(&self) -> bool {
        self.builtin.inner().is::<Sum>()
    }

    fn is_duration_mean(&self, result: &DataType, is_distinct: bool) -> bool {
        self.builtin.inner().is::<Avg>() && matches!(result, DataType::Duration(_)) && !is_distinct
    }

    /// `None` if DataFusion's accumulator cannot wrap around. A sum of decimals has ten digits more than its values.
    fn exact_accumulator(&self, args: &AccumulatorArgs<'_>) -> Option<Box<dyn Accumulator>> {
        let (result, is_distinct) = (args.return_type().clone(), args.is_distinct);
        Some(match result {
            _ if self.is_duration_mean(&result, is_distinct) => Box::new(DurationMean::new(result)),
            _ if !self.is_sum() => return None,
            DataType::Int64 => Box::new(IntegerSum::<Int64Type>::new(result, is_distinct)),
            DataType::UInt64 => Box::new(IntegerSum::<UInt64Type>::new(result, is_distinct)),
            DataType::Decimal128(38, _) => Box::new(IntegerSum::<Decimal128Type>::new(result, is_distinct)),
            DataType::Duration(unit) => match unit {
                TimeUnit::Second => Box::new(IntegerSum::<DurationSecondType>::new(result, is_distinct)),
                TimeUnit::Millisecond => Box::new(IntegerSum::<DurationMillisecondType>::new(result, is_distinct)),
                TimeUnit::Microsecond => Box::new(IntegerSum::<DurationMicrosecondType>::new(result, is_distinct)),
                TimeUnit::Nanosecond => Box::new(IntegerSum::<DurationNanosecondType>::new(result, is_distinct)),
            },
            _ => return None,
        })
    }
}

impl AggregateUDFImpl for CorrectedAggregate {
    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        self.exact_accumulator(&args).map_or_else(|| self.builtin.accumulator(args), Ok)
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        if (self.is_sum() || self.builtin.inner().is::<Avg>()) && *args.return_type() == DataType::Float64 {
            return Ok(Box::new(SlidingFloats::new(self.builtin.create_sliding_accumulator(args)?)));
        }
        self.exact_accumulator(&args).map_or_else(|| self.builtin.create_sliding_accumulator(args), Ok)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn GroupsAccumulator>> {
        let result = args.return_type().clone();
        // Only `min` and `max` have a direction.
        Ok(match (args.return_type(), self.is_descending()) {
            (DataType::Int64, _) if self.is_sum() => checked_sums::<Int64Type>(result, i64::overflowing_add),
            (DataType::UInt64, _) if self.is_sum() => checked_sums::<UInt64Type>(result, u64::overflowing_add),
            (DataType::Decimal128(38, _), _) if self.is_sum() => {
                checked_sums::<Decimal128Type>(result, |sum, value| {
                    let sum = sum.saturating_add(value);
                    (sum, exceeds_38_digits(sum))
                })
            }
            (DataType::Duration(unit), _) if self.is_sum() => match unit {
                TimeUnit::Second => checked_sums::<DurationSecondType>(result, i64::overflowing_add),
                TimeUnit::Millisecond => checked_sums::<DurationMillisecondType>(result, i64::overflowing_add),
                TimeUnit::Microsecond => checked_sums::<DurationMicrosecondType>(result, i64::overflowing_add),
                TimeUnit::Nanosecond => checked_sums::<DurationNanosecondType>(result, i64::overflowing_add),
            },
            (DataType::Float16, Some(is_max)) => float_extremes::<Float16Type>(is_max),
            (DataType::Float32, Some(is_max)) => float_extremes::<Float32Type>(is_max),
            (DataType::Float64, Some(is_max)) => float_extremes::<Float64Type>(is_max),
            _ => self.builtin.create_groups_accumulator(args)?,
        })
    }

    /// DataFusion computes `sum(x + 1)` as `sum(x) + 1 * count(x)`, which must not wrap around either.
    fn simplify_expr_op_literal(
        &self,
        call: &AggregateFunction,
        arg: &Expr,
        op: Operator,
        literal: &Expr,
        arg_is_left: bool,
    ) -> Result<Option<Expr>> {
        let simplified = self.builtin.inner().simplify_expr_op_literal(call, arg, op, literal, arg_is_left)?;
        let integer = literal.as_literal().map(ScalarValue::data_type).filter(DataType::is_integer);
        let Some(integer) = integer else { return Ok(simplified) };
        let Some(Expr::BinaryExpr(BinaryExpr { left: sum, right: product, .. })) = simplified else { return Ok(None) };
        let Expr::BinaryExpr(product) = *product else { return Ok(None) };
        let widen = |expr: Expr| cast(expr, DataType::Decimal128(38, 0));
        Ok(Some(cast(widen(*sum) + widen(*product.left) * widen(*product.right), integer)))
    }

    fn name(&self) -> &str {
        self.builtin.inner().name()
    }

    fn aliases(&self) -> &[String] {
        self.builtin.inner().aliases()
    }

    fn signature(&self) -> &Signature {
        self.wider_signature.as_ref().unwrap_or_else(|| self.builtin.signature())
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.builtin.inner().coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match types {
            [argument] if self.wider_signature.is_some() && blank_columns::is_untyped(argument) => {
                Ok(DataType::Float64)
            }
            _ => self.builtin.inner().return_type(types),
        }
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        if self.is_duration_mean(args.return_type(), args.is_distinct) {
            return Ok(DurationMean::state_fields(args.name));
        }
        self.builtin.inner().state_fields(args)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        !self.is_duration_mean(args.return_type(), args.is_distinct)
            && self.builtin.inner().groups_accumulator_supported(args)
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        self.builtin.inner().reverse_expr()
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.builtin.inner().order_sensitivity()
    }

    fn is_descending(&self) -> Option<bool> {
        self.builtin.inner().is_descending()
    }

    fn set_monotonicity(&self, data_type: &DataType) -> SetMonotonicity {
        self.builtin.inner().set_monotonicity(data_type)
    }

    fn value_from_stats(&self, args: &StatisticsArgs<'_>) -> Option<ScalarValue> {
        self.builtin.inner().value_from_stats(args)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.builtin.inner().documentation()
    }
}
