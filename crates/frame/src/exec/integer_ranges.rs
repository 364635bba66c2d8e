//! Range partitioning by one integer, as by the number of a Dask partition. DataFusion's partitioner makes a
//! `ScalarValue` of each row's key, which takes longer than copying the row.

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, UInt32Array};
use datafusion::arrow::compute::take_record_batch;
use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::common::cast::as_int64_array;
use datafusion::error::Result;
use datafusion::physical_expr::{Partitioning, PhysicalExpr};

pub(super) struct IntegerRanges {
    key: Arc<dyn PhysicalExpr>,
    /// The first key of each part but the first.
    split_points: Vec<i64>,
    null_part: usize,
}

impl IntegerRanges {
    /// `None` for any other partitioning.
    pub(super) fn of(partitioning: &Partitioning, schema: &Schema) -> Option<IntegerRanges> {
        let Partitioning::Range(ranges) = partitioning else { return None };
        let [key] = &ranges.ordering()[..] else { return None };
        if key.options.descending || key.expr.data_type(schema).ok()? != DataType::Int64 {
            return None;
        }
        let split_points = ranges.split_points().iter().map(|point| match point.values() {
            [ScalarValue::Int64(number)] => *number,
            _ => None,
        });
        let split_points: Vec<i64> = split_points.collect::<Option<_>>()?;
        let null_part = if key.options.nulls_first { 0 } else { split_points.len() };
        Some(IntegerRanges { key: Arc::clone(&key.expr), split_points, null_part })
    }

    /// Calls `push` with the rows of each part that has some, in their order.
    pub(super) fn partition(
        &self,
        batch: &RecordBatch,
        mut push: impl FnMut(usize, RecordBatch) -> Result<()>,
    ) -> Result<()> {
        let keys = self.key.evaluate(batch)?.into_array(batch.num_rows())?;
        let part_of = |key: i64| self.split_points.partition_point(|point| *point <= key);
        let parts: Vec<usize> = as_int64_array(&keys)?.iter().map(|key| key.map_or(self.null_part, part_of)).collect();
        let mut offsets = vec![0_usize; self.split_points.len() + 2];
        parts.iter().for_each(|part| offsets[part + 1] += 1);
        (1..offsets.len()).for_each(|part| offsets[part] += offsets[part - 1]);
        let (mut rows, mut next) = (vec![0_u32; parts.len()], offsets.clone());
        for (row, part) in (0..).zip(parts) {
            rows[next[part]] = row;
            next[part] += 1;
        }
        let sorted = take_record_batch(batch, &UInt32Array::from(rows))?;
        let mut ranges = offsets.windows(2).enumerate().filter(|(_, range)| range[0] < range[1]);
        ranges.try_for_each(|(part, range)| push(part, sorted.slice(range[0], range[1] - range[0])))
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{ArrayRef, Int64Array};
    use datafusion::arrow::compute::SortOptions;
    use datafusion::common::SplitPoint;
    use datafusion::physical_expr::expressions::col;
    use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr, RangePartitioning};
    use datafusion::physical_plan::metrics::Time;
    use datafusion::physical_plan::repartition::BatchPartitioner;

    use super::*;

    #[test]
    fn rows_go_to_the_same_parts_as_with_datafusion() {
        let keys: Int64Array = (0..100).map(|row| (row % 9 > 0).then_some(row * 7 % 13 - 2)).collect();
        let rows = Int64Array::from_iter_values(0..100);
        let batch = RecordBatch::try_from_iter([("key", Arc::new(keys) as ArrayRef), ("row", Arc::new(rows))]).unwrap();
        for nulls_first in [false, true] {
            let options = SortOptions { descending: false, nulls_first };
            let key = PhysicalSortExpr::new(col("key", &batch.schema()).unwrap(), options);
            let points = [0_i64, 1, 5, 50, 60].map(|point| SplitPoint::new(vec![point.into()])).to_vec();
            let ranges = Partitioning::Range(RangePartitioning::try_new(LexOrdering::from([key]), points).unwrap());
            let (mut found, mut expected) = (Vec::new(), Vec::new());
            let push = |parts: &mut Vec<_>, part: usize, rows: RecordBatch| {
                parts.push((part, rows));
                Ok(())
            };
            let partitioner = IntegerRanges::of(&ranges, &batch.schema()).unwrap();
            partitioner.partition(&batch, |part, rows| push(&mut found, part, rows)).unwrap();
            let mut reference = BatchPartitioner::try_new(ranges, Time::new(), 0, 1).unwrap();
            reference.partition(batch.clone(), |part, rows| push(&mut expected, part, rows)).unwrap();
            assert_eq!(found, expected);
        }
    }
}
