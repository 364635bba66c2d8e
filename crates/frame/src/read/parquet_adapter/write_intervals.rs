//! Converts intervals for Arrow's Parquet writer, which supports only days and milliseconds.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, IntervalDayTimeArray, RecordBatch};
use datafusion::arrow::datatypes::{
    DataType, IntervalDayTime, IntervalMonthDayNanoType, IntervalUnit, Schema, SchemaRef,
};
use datafusion::common::exec_err;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::StreamExt;

/// Narrows `MonthDayNano` columns to `DayTime`. A value that would lose information is an error.
pub(super) fn with_writable_intervals(
    schema: SchemaRef,
    rows: SendableRecordBatchStream,
) -> (SchemaRef, SendableRecordBatchStream) {
    let fields = schema.fields().iter().map(|field| match field.data_type() {
        DataType::Interval(IntervalUnit::MonthDayNano) => {
            Arc::new(field.as_ref().clone().with_data_type(DataType::Interval(IntervalUnit::DayTime)))
        }
        _ => Arc::clone(field),
    });
    let narrow = Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), schema.metadata().clone()));
    if narrow == schema {
        return (schema, rows);
    }
    let schema = Arc::clone(&narrow);
    let rows = rows.map(move |batch| {
        let (_, columns, _) = batch?.into_parts();
        let columns =
            columns.into_iter().zip(schema.fields()).map(|(column, field)| narrow_column(column, field.name()));
        Ok(RecordBatch::try_new(Arc::clone(&schema), columns.collect::<Result<_>>()?)?)
    });
    (Arc::clone(&narrow), Box::pin(RecordBatchStreamAdapter::new(narrow, rows)))
}

fn narrow_column(column: ArrayRef, name: &str) -> Result<ArrayRef> {
    let Some(intervals) = column.as_primitive_opt::<IntervalMonthDayNanoType>() else { return Ok(column) };
    let narrow: IntervalDayTimeArray = intervals.try_unary(|interval| {
        match (interval.months, i32::try_from(interval.nanoseconds / 1_000_000), interval.nanoseconds % 1_000_000) {
            (0, Ok(milliseconds), 0) => Ok(IntervalDayTime::new(interval.days, milliseconds)),
            _ => exec_err!("only intervals of days and milliseconds can be written to Parquet: cast {name} to TEXT"),
        }
    })?;
    Ok(Arc::new(narrow))
}
