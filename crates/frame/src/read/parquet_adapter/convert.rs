//! Schema evolution where DataFusion's cast is missing or wrong: raw intervals, structs that share no field with the
//! table's, and structs inside maps, whose fields it matches by position. Also fills in the default values of columns
//! and fields that a file lacks.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, IntervalMonthDayNanoArray, ListArray, MapArray, StructArray, UInt32Array, new_null_array,
};
use datafusion::arrow::compute::{cast_with_options, take};
use datafusion::arrow::datatypes::{DataType, FieldRef, IntervalMonthDayNano, IntervalUnit, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::common::nested_struct::validate_data_type_compatibility;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, lit};
use datafusion::physical_expr_adapter::{PhysicalExprAdapter, PhysicalExprAdapterFactory};
use starling_lake::{ColumnMapping, Nesting};

use crate::read::named_casts::{NamedCasts, map_array};

/// The size of Parquet's INTERVAL: months, days and milliseconds.
pub(super) const INTERVAL_BYTES: i32 = 12;
const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

pub(super) fn has_interval(data_type: &DataType) -> bool {
    contains_type(data_type, |nested_type| *nested_type == INTERVAL)
}

fn contains_type(data_type: &DataType, is_match: fn(&DataType) -> bool) -> bool {
    is_match(data_type)
        || match data_type {
            DataType::Struct(fields) => fields.iter().any(|field| contains_type(field.data_type(), is_match)),
            DataType::List(inner) | DataType::Map(inner, _) => contains_type(inner.data_type(), is_match),
            _ => false,
        }
}

#[derive(Debug)]
pub(super) struct ConversionFactory {
    /// Empty for plain files.
    pub(super) mapping: Arc<[ColumnMapping]>,
}

fn nesting_of<'a>(columns: &'a [ColumnMapping], name: &str) -> &'a Nesting {
    columns.iter().find(|column| column.name == name).map_or(&Nesting::Primitive, |column| &column.nesting)
}

impl PhysicalExprAdapterFactory for ConversionFactory {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        let (mut fields, mut converted) = (file.fields().to_vec(), HashMap::new());
        let needs_conversion =
            |nested_type: &DataType| *nested_type == INTERVAL || matches!(nested_type, DataType::Map(..));
        for target in
            table.fields().iter().filter(|field| field.data_type().is_nested() || needs_conversion(field.data_type()))
        {
            let nesting = nesting_of(&self.mapping, target.name());
            if let Some((index, file_field)) = file.fields().find(target.name())
                && file_field.data_type() != target.data_type()
                && (contains_type(target.data_type(), needs_conversion)
                    || nesting.has_default()
                    || validate_data_type_compatibility(target.name(), file_field.data_type(), target.data_type())
                        .is_err())
            {
                fields[index] = Arc::clone(target);
                converted.insert(index, (Arc::clone(target), nesting.clone()));
            }
        }
        let mut defaults = HashMap::new();
        for column in self.mapping.iter() {
            if let Nesting::WithDefault(value) = &column.nesting
                && let Ok(target) = table.field_with_name(&column.name)
                && file.fields().find(&column.name).is_none()
            {
                let value = ScalarValue::try_from_array(&value.to_array(target.data_type())?, 0)?;
                defaults.insert(column.name.clone(), value);
            }
        }
        let casts = NamedCasts.create(table, Arc::new(Schema::new(fields)))?;
        Ok(Arc::new(FileConversions { casts, converted, defaults }))
    }
}

#[derive(Debug)]
struct FileConversions {
    /// DataFusion's adapter, for a file schema in which the converted columns already have the table's types.
    casts: Arc<dyn PhysicalExprAdapter>,
    /// The table's fields, by their index in the file.
    converted: HashMap<usize, (FieldRef, Nesting)>,
    /// The values of the columns that the file lacks, by their name.
    defaults: HashMap<String, ScalarValue>,
}

impl PhysicalExprAdapter for FileConversions {
    fn rewrite(&self, expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let expr = expr.transform_up(|expr| {
            let default = expr.downcast_ref::<Column>().and_then(|column| self.defaults.get(column.name()));
            Ok(default.map_or(Transformed::no(expr), |value| Transformed::yes(lit(value.clone()))))
        });
        let rewritten = self.casts.rewrite(expr.data()?)?.transform_up(|expr| {
            let field = expr.downcast_ref::<Column>().and_then(|column| self.converted.get(&column.index()));
            let Some((field, nesting)) = field else { return Ok(Transformed::no(expr)) };
            let (target, nesting) = (field.data_type().clone(), nesting.clone());
            Ok(Transformed::yes(map_array("convert", expr, Arc::clone(field), move |array| {
                convert(array, &target, &nesting)
            })))
        });
        rewritten.data()
    }
}

fn convert(array: &ArrayRef, target: &DataType, nesting: &Nesting) -> Result<ArrayRef> {
    let nulls = array.nulls().cloned();
    Ok(match (array.data_type(), target) {
        (DataType::FixedSizeBinary(INTERVAL_BYTES), DataType::Interval(IntervalUnit::MonthDayNano)) => {
            Arc::new(IntervalMonthDayNanoArray::from_unary(array.as_fixed_size_binary(), decode_interval))
        }
        (DataType::Struct(_), DataType::Struct(fields)) => {
            let columns = fields.iter().enumerate().map(|(index, field)| {
                let inner = child_nesting(nesting, index);
                match (array.as_struct().column_by_name(field.name()), inner) {
                    (Some(column), _) => convert(column, field.data_type(), inner),
                    (None, Nesting::WithDefault(value)) => {
                        let indices = UInt32Array::new(vec![0; array.len()].into(), nulls.clone());
                        Ok(take(&value.to_array(field.data_type())?, &indices, None)?)
                    }
                    (None, _) => Ok(new_null_array(field.data_type(), array.len())),
                }
            });
            Arc::new(StructArray::try_new(fields.clone(), columns.collect::<Result<_>>()?, nulls)?)
        }
        (DataType::List(_), DataType::List(element)) => {
            let list = array.as_list::<i32>();
            let values = convert(list.values(), element.data_type(), child_nesting(nesting, 0))?;
            Arc::new(ListArray::try_new(Arc::clone(element), list.offsets().clone(), values, nulls)?)
        }
        (DataType::Map(..), DataType::Map(entry, is_sorted)) => {
            let map = array.as_map();
            let entries = convert(&(Arc::new(map.entries().clone()) as ArrayRef), entry.data_type(), nesting)?;
            Arc::new(MapArray::try_new(
                Arc::clone(entry),
                map.offsets().clone(),
                entries.as_struct().clone(),
                nulls,
                *is_sorted,
            )?)
        }
        _ => cast_with_options(array, target, &DEFAULT_CAST_OPTIONS)?,
    })
}

/// The nesting of a field of a struct, of the element of a list, or of the key or value of a map.
fn child_nesting(nesting: &Nesting, index: usize) -> &Nesting {
    match (nesting, index) {
        (Nesting::Struct(fields), _) => fields.get(index).map_or(&Nesting::Primitive, |field| &field.nesting),
        (Nesting::List(inner) | Nesting::Map(inner, _), 0) | (Nesting::Map(_, inner), _) => inner,
        _ => &Nesting::Primitive,
    }
}

/// The milliseconds are unsigned, and DuckDB uses their whole range.
fn decode_interval(bytes: &[u8]) -> IntervalMonthDayNano {
    let (parts, _) = bytes.as_chunks();
    let nanoseconds = i64::from(u32::from_le_bytes(parts[2])) * 1_000_000;
    IntervalMonthDayNano::new(i32::from_le_bytes(parts[0]), i32::from_le_bytes(parts[1]), nanoseconds)
}
