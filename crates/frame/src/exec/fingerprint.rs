//! The fingerprint of a shuffle's output, by which the scheduler notices that a task gives other rows the next time.
//!
//! A deterministic query may give its rows in any order, with floats that differ in the last bits, and a partial
//! aggregation may emit a group several times. None of that changes the fingerprint.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, Int64Type, SchemaRef};
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::common::hash_utils::create_hashes;
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::repartition::REPARTITION_RANDOM_STATE;
use datafusion::physical_plan::{ExecutionPlan, Partitioning};
use starling_runtime::fingerprint::of_sequence;
use starling_runtime::parts::Parts;

/// The number of integer columns that are hashed with the keys.
const INTEGER_COLUMNS_MAX: usize = 2;

/// Covers the number of rows in each part, and the keys and some integers in one part.
pub(crate) struct ShuffleFingerprint {
    keys: Vec<Arc<dyn PhysicalExpr>>,
    columns: Columns,
    /// For each part, its rows or the sum of its groups' counts.
    counts: Vec<u64>,
    /// The lowest part that has rows, and the hash of these.
    sample: Option<(usize, u64)>,
}

enum Columns {
    /// The indices of the integer columns that are hashed.
    Rows(Vec<usize>),
    /// The rows are states of a partial aggregation. These are the indices of its counts and integer sums.
    States(Vec<usize>),
}

impl ShuffleFingerprint {
    pub(crate) fn new(schema: &SchemaRef, partitioning: &Partitioning, has_states: bool) -> ShuffleFingerprint {
        let keys = if let Partitioning::Hash(keys, _) = partitioning { keys.clone() } else { Vec::new() };
        let fields = schema.fields().iter().enumerate();
        let columns = if has_states {
            let is_additive = |name: &str| name.ends_with("[count]") || name.ends_with("[sum]");
            let sums = fields.filter(|(_, field)| *field.data_type() == DataType::Int64 && is_additive(field.name()));
            Columns::States(sums.map(|(index, _)| index).collect())
        } else {
            // Without keys, timestamps and strings may be all that identifies a row.
            let is_text = |kind: &DataType| matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View);
            let is_hashed =
                |kind: &DataType| kind.is_integer() || (keys.is_empty() && (kind.is_temporal() || is_text(kind)));
            let integers = fields.filter(|(_, field)| is_hashed(field.data_type()));
            Columns::Rows(integers.map(|(index, _)| index).take(INTEGER_COLUMNS_MAX).collect())
        };
        ShuffleFingerprint { keys, columns, counts: vec![0; partitioning.partition_count()], sample: None }
    }

    /// Adds rows of a part.
    pub(crate) fn add(&mut self, part: usize, batch: &RecordBatch) -> Result<()> {
        let (count, hashed_columns): (u64, &[usize]) = match &self.columns {
            Columns::Rows(integers) => (batch.num_rows() as u64, integers.as_slice()),
            Columns::States(sums) => {
                let values = sums.iter().flat_map(|index| batch.column(*index).as_primitive::<Int64Type>().iter());
                (values.flatten().fold(0_i64, i64::wrapping_add) as u64, &[][..])
            }
        };
        self.counts[part] = self.counts[part].wrapping_add(count);
        if batch.num_rows() == 0 || self.sample.is_some_and(|(lowest, _)| lowest < part) {
            return Ok(());
        }
        let mut arrays: Vec<ArrayRef> = hashed_columns.iter().map(|index| Arc::clone(batch.column(*index))).collect();
        for key in &self.keys {
            arrays.push(key.evaluate(batch)?.into_array(batch.num_rows())?);
        }
        let mut hashes = vec![0_u64; batch.num_rows()];
        create_hashes(&arrays, REPARTITION_RANDOM_STATE.random_state(), &mut hashes)?;
        let previous = self.sample.filter(|(lowest, _)| *lowest == part).map_or(0, |(_, hash)| hash);
        let hash = match self.columns {
            Columns::Rows(_) => hashes.into_iter().fold(previous, u64::wrapping_add),
            Columns::States(_) => hashes.into_iter().fold(previous, u64::max),
        };
        self.sample = Some((part, hash));
        Ok(())
    }

    pub(crate) fn finish(&self) -> u64 {
        of_sequence(self.counts.iter().copied().chain(self.sample.map(|(_, hash)| hash)))
    }
}

/// The output with its fingerprint, if it has one.
pub(crate) fn attach_fingerprint(output: Parts, fingerprint: Option<u64>) -> Parts {
    match fingerprint {
        Some(fingerprint) => output.with_fingerprint(fingerprint),
        None => output,
    }
}

/// True if the plan's rows are states of a partial aggregation.
pub(crate) fn emits_states(plan: &Arc<dyn ExecutionPlan>) -> bool {
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        return matches!(aggregate.mode(), AggregateMode::Partial | AggregateMode::PartialReduce);
    }
    plan.children().into_iter().any(emits_states)
}
