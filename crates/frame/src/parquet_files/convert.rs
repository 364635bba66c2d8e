//! Converts the columns of a file for which DataFusion's cast is missing or wrong: the bytes of intervals, structs
//! that have none of their old fields, and maps, inside which it matches the fields of structs by position.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, IntervalMonthDayNanoArray, ListArray, MapArray, StructArray, new_null_array,
};
use datafusion::arrow::compute::cast_with_options;
use datafusion::arrow::datatypes::{DataType, FieldRef, IntervalMonthDayNano, IntervalUnit, Schema, SchemaRef};
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::common::nested_struct::validate_data_type_compatibility;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr_adapter::{PhysicalExprAdapter, PhysicalExprAdapterFactory};

use crate::casts::{NamedCasts, map_array};

/// The size of Parquet's INTERVAL: months, days and milliseconds.
pub(super) const INTERVAL_BYTES: i32 = 12;
const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

pub(super) fn has_interval(data_type: &DataType) -> bool {
    has_part(data_type, |part| *part == INTERVAL)
}

fn has_part(data_type: &DataType, is_meant: fn(&DataType) -> bool) -> bool {
    is_meant(data_type)
        || match data_type {
            DataType::Struct(fields) => fields.iter().any(|field| has_part(field.data_type(), is_meant)),
            DataType::List(inner) | DataType::Map(inner, _) => has_part(inner.data_type(), is_meant),
            _ => false,
        }
}

#[derive(Debug)]
pub(super) struct Conversions;

impl PhysicalExprAdapterFactory for Conversions {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        let (mut fields, mut converted) = (file.fields().to_vec(), HashMap::new());
        let is_ours = |part: &DataType| *part == INTERVAL || matches!(part, DataType::Map(..));
        for wanted in table.fields().iter().filter(|field| field.data_type().is_nested() || is_ours(field.data_type()))
        {
            if let Some((index, stored)) = file.fields().find(wanted.name())
                && stored.data_type() != wanted.data_type()
                && (has_part(wanted.data_type(), is_ours)
                    || validate_data_type_compatibility(wanted.name(), stored.data_type(), wanted.data_type()).is_err())
            {
                fields[index] = Arc::clone(wanted);
                converted.insert(index, Arc::clone(wanted));
            }
        }
        Ok(Arc::new(FileConversions { casts: NamedCasts.create(table, Arc::new(Schema::new(fields)))?, converted }))
    }
}

#[derive(Debug)]
struct FileConversions {
    /// Takes it that the converted columns have the table's types.
    casts: Arc<dyn PhysicalExprAdapter>,
    /// The table's fields, by their index in the file.
    converted: HashMap<usize, FieldRef>,
}

impl PhysicalExprAdapter for FileConversions {
    fn rewrite(&self, expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let rewritten = self.casts.rewrite(expr)?.transform_up(|expr| {
            let field = expr.downcast_ref::<Column>().and_then(|column| self.converted.get(&column.index()));
            let Some(field) = field else { return Ok(Transformed::no(expr)) };
            let wanted = field.data_type().clone();
            Ok(Transformed::yes(map_array("convert", expr, Arc::clone(field), move |array| convert(array, &wanted))))
        });
        rewritten.data()
    }
}

fn convert(array: &ArrayRef, wanted: &DataType) -> Result<ArrayRef> {
    let nulls = array.nulls().cloned();
    Ok(match (array.data_type(), wanted) {
        (DataType::FixedSizeBinary(INTERVAL_BYTES), DataType::Interval(IntervalUnit::MonthDayNano)) => {
            Arc::new(IntervalMonthDayNanoArray::from_unary(array.as_fixed_size_binary(), decode_interval))
        }
        (DataType::Struct(_), DataType::Struct(fields)) => {
            let columns = fields.iter().map(|field| match array.as_struct().column_by_name(field.name()) {
                Some(column) => convert(column, field.data_type()),
                None => Ok(new_null_array(field.data_type(), array.len())),
            });
            Arc::new(StructArray::try_new(fields.clone(), columns.collect::<Result<_>>()?, nulls)?)
        }
        (DataType::List(_), DataType::List(element)) => {
            let list = array.as_list::<i32>();
            let values = convert(list.values(), element.data_type())?;
            Arc::new(ListArray::try_new(Arc::clone(element), list.offsets().clone(), values, nulls)?)
        }
        (DataType::Map(..), DataType::Map(entry, is_sorted)) => {
            let map = array.as_map();
            let entries = convert(&(Arc::new(map.entries().clone()) as ArrayRef), entry.data_type())?;
            Arc::new(MapArray::try_new(
                Arc::clone(entry),
                map.offsets().clone(),
                entries.as_struct().clone(),
                nulls,
                *is_sorted,
            )?)
        }
        _ => cast_with_options(array, wanted, &DEFAULT_CAST_OPTIONS)?,
    })
}

/// The milliseconds are unsigned, and DuckDB uses their whole range.
fn decode_interval(bytes: &[u8]) -> IntervalMonthDayNano {
    let (parts, _) = bytes.as_chunks();
    let nanoseconds = i64::from(u32::from_le_bytes(parts[2])) * 1_000_000;
    IntervalMonthDayNano::new(i32::from_le_bytes(parts[0]), i32::from_le_bytes(parts[1]), nanoseconds)
}
