//! The shuffle writer: collects a task's rows into an output with one part per downstream partition.

use std::sync::Arc;

use datafusion::arrow::compute::BatchCoalescer;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::error::Result;
use datafusion::physical_plan::Partitioning;
use datafusion::physical_plan::metrics::Time;
use datafusion::physical_plan::repartition::BatchPartitioner;
use starling_runtime::store::ScratchFile;

use super::fingerprint::ShuffleFingerprint;
use super::integer_ranges::IntegerRanges;
use super::memory::OutputBudget;
use crate::plan::low_memory::compact::is_compact;
use starling_frame_common::batches::{Batches, OutputBatch, SpilledBatch, nbytes_of};

/// Coalesces the rows of each part into full batches. This also copies strings out of large buffers, which every part
/// would otherwise retain. With a single part, large compact batches are not copied.
pub(crate) struct OutputSink {
    /// `None` if the output has one part.
    partitioner: Option<Partitioner>,
    parts: Vec<OutputPart>,
    /// `None` if there is no memory limit.
    budget: Option<OutputBudget>,
    /// `None` unless it was requested, and the output has several parts.
    fingerprint: Option<ShuffleFingerprint>,
}

enum Partitioner {
    Integers(IntegerRanges),
    General(Box<BatchPartitioner>),
}

struct OutputPart {
    schema: SchemaRef,
    batch_size: usize,
    coalescer: BatchCoalescer,
    batches: Vec<OutputBatch>,
    /// The number of batches on disk. These are the first ones.
    spilled: usize,
}

impl OutputPart {
    fn new(schema: &SchemaRef, batch_size: usize) -> OutputPart {
        let coalescer = BatchCoalescer::new(Arc::clone(schema), batch_size);
        OutputPart { schema: Arc::clone(schema), batch_size, coalescer, batches: Vec::new(), spilled: 0 }
    }

    fn push(&mut self, batch: RecordBatch) -> Result<()> {
        self.coalescer.push_batch(batch)?;
        self.take_completed();
        Ok(())
    }

    /// Adds the next batch of an output with one part.
    fn push_unpartitioned(&mut self, batch: RecordBatch) -> Result<()> {
        let is_large = (self.batch_size / 2..=self.batch_size).contains(&batch.num_rows());
        // Rows that wait in the coalescer come first.
        if is_large && self.coalescer.is_empty() && *batch.schema_ref() == self.schema && is_compact(&batch) {
            self.batches.push(OutputBatch::InMemory(batch));
            return Ok(());
        }
        self.push(batch)
    }

    fn take_completed(&mut self) {
        while let Some(batch) = self.coalescer.next_completed_batch() {
            self.batches.push(OutputBatch::InMemory(batch));
        }
    }

    /// Flushes the buffered rows as a final batch.
    fn flush(&mut self) -> Result<()> {
        self.coalescer.finish_buffered_batch()?;
        self.take_completed();
        Ok(())
    }

    /// Moves all rows to disk.
    fn spill(&mut self, file: &Arc<ScratchFile>) -> Result<()> {
        self.flush()?;
        for entry in &mut self.batches[self.spilled..] {
            if let OutputBatch::InMemory(batch) = entry {
                *entry = OutputBatch::Spilled(SpilledBatch::write(file, batch)?);
            }
        }
        self.spilled = self.batches.len();
        // A coalescer allocates more for each batch than for the one before. With many parts that would add up.
        self.coalescer = BatchCoalescer::new(Arc::clone(&self.schema), self.batch_size);
        Ok(())
    }
}

impl OutputSink {
    /// Collects the rows of task `task` of `tasks`. `partitioning` distributes them to the parts; without it there is
    /// one part.
    pub(crate) fn new(
        schema: &SchemaRef,
        partitioning: Option<&Partitioning>,
        batch_size: usize,
        task: usize,
        tasks: usize,
        budget: Option<OutputBudget>,
    ) -> Result<OutputSink> {
        let count = partitioning.map_or(1, Partitioning::partition_count);
        let partitioner =
            partitioning.filter(|_| count > 1).map(|partitioning| match IntegerRanges::of(partitioning, schema) {
                Some(ranges) => Ok(Partitioner::Integers(ranges)),
                None => BatchPartitioner::try_new(partitioning.clone(), Time::new(), task, tasks)
                    .map(|general| Partitioner::General(Box::new(general))),
            });
        let parts = (0..count).map(|_| OutputPart::new(schema, batch_size)).collect();
        Ok(OutputSink { partitioner: partitioner.transpose()?, parts, budget, fingerprint: None })
    }

    /// Makes the sink compute the output's fingerprint. `has_states` is true for the rows of a partial aggregation.
    pub(crate) fn with_fingerprint(mut self, partitioning: Option<&Partitioning>, has_states: bool) -> OutputSink {
        if let (Some(partitioning), [first, _, ..]) = (partitioning, &self.parts[..]) {
            self.fingerprint = Some(ShuffleFingerprint::new(&first.schema, partitioning, has_states));
        }
        self
    }

    /// The fingerprint of the rows so far, if it is computed.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        self.fingerprint.as_ref().map(ShuffleFingerprint::finish)
    }

    pub(crate) fn push(&mut self, batch: RecordBatch) -> Result<()> {
        let is_full = self.budget.as_mut().is_some_and(|budget| !budget.record_bytes(nbytes_of(&batch)));
        let (parts, fingerprint) = (&mut self.parts, &mut self.fingerprint);
        let mut push_to = |parts: &mut [OutputPart], part: usize, batch: RecordBatch| -> Result<()> {
            if let Some(fingerprint) = fingerprint.as_mut() {
                fingerprint.add(part, &batch)?;
            }
            parts[part].push(batch)
        };
        match &mut self.partitioner {
            None => parts[0].push_unpartitioned(batch)?,
            Some(Partitioner::Integers(ranges)) => {
                ranges.partition(&batch, |part, batch| push_to(parts, part, batch))?
            }
            Some(Partitioner::General(general)) => {
                general.partition(batch, |part, batch| push_to(parts, part, batch))?
            }
        }
        if is_full { self.spill() } else { Ok(()) }
    }

    /// Moves all rows to disk, if the node may write to it.
    fn spill(&mut self) -> Result<()> {
        let Some(file) = self.budget.as_mut().map(OutputBudget::file).transpose()?.flatten() else { return Ok(()) };
        self.parts.iter_mut().try_for_each(|part| part.spill(&file))?;
        self.budget.iter_mut().for_each(OutputBudget::clear);
        Ok(())
    }

    /// The parts. If some batches are on disk, all are, so that the store never has to spill the output again.
    pub(crate) fn finish(mut self) -> Result<Vec<Batches>> {
        self.parts.iter_mut().try_for_each(OutputPart::flush)?;
        if self.budget.as_ref().is_some_and(OutputBudget::has_spilled) {
            self.spill()?;
        }
        Ok(self.parts.into_iter().map(|part| Batches::with_spilled(part.batches)).collect())
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{ArrayRef, Int64Array};
    use datafusion::arrow::compute::concat_batches;
    use datafusion::physical_expr::expressions::col;
    use starling_runtime::store::{MemoryConfig, Store};

    use super::*;

    fn numbers(range: std::ops::Range<i64>) -> RecordBatch {
        RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from_iter_values(range)) as ArrayRef)]).unwrap()
    }

    /// The batches of an output with one part, in which a full batch has 1000 rows.
    fn collect_batches(batches: &[RecordBatch]) -> Vec<RecordBatch> {
        let mut sink = OutputSink::new(&batches[0].schema(), None, 1000, 0, 1, None).unwrap();
        batches.iter().for_each(|batch| sink.push(batch.clone()).unwrap());
        sink.finish().unwrap()[0].iter().collect::<Result<_, _>>().unwrap()
    }

    fn buffer_address(batch: &RecordBatch) -> *const u8 {
        batch.column(0).to_data().buffers()[0].as_ptr()
    }

    #[test]
    fn a_large_batch_of_an_output_with_one_part_is_not_copied() {
        let batch = numbers(0..900);
        assert_eq!(buffer_address(&collect_batches(std::slice::from_ref(&batch))[0]), buffer_address(&batch));
    }

    #[test]
    fn a_slice_of_a_much_larger_batch_is_copied() {
        let slice = numbers(0..100_000).slice(0, 900);
        assert_ne!(buffer_address(&collect_batches(std::slice::from_ref(&slice))[0]), buffer_address(&slice));
    }

    #[test]
    fn the_rows_of_small_and_large_batches_stay_in_order() {
        let batches = [numbers(0..900), numbers(900..910), numbers(910..1810), numbers(1810..1820)];
        let rows = concat_batches(&batches[0].schema(), &collect_batches(&batches)).unwrap();
        assert_eq!(rows, numbers(0..1820));
    }

    #[test]
    fn an_output_that_is_too_large_for_memory_is_on_disk_and_the_same() {
        let temp_dir = tempfile::tempdir().unwrap();
        let memory =
            MemoryConfig { spill_directory: Some(temp_dir.path().to_owned()), ..MemoryConfig::limited(1 << 20) };
        let store = Store::start(&memory).unwrap();
        let batch = |from: i64| {
            let numbers: Int64Array = (from..from + 1000).map(Some).collect();
            RecordBatch::try_from_iter([("n", Arc::new(numbers) as ArrayRef)]).unwrap()
        };
        let schema = batch(0).schema();
        let partitioning = Partitioning::Hash(vec![col("n", &schema).unwrap()], 3);
        let fill_sink = |budget| {
            let mut sink = OutputSink::new(&schema, Some(&partitioning), 100, 0, 1, budget).unwrap();
            (0..100).for_each(|number| sink.push(batch(1000 * number)).unwrap());
            sink.finish().unwrap()
        };
        let in_memory = fill_sink(None);
        assert_eq!(store.disk_bytes(), 0);
        let spilled = fill_sink(Some(OutputBudget::new(100_000, &store)));
        assert!(store.disk_bytes() > 800_000, "{}", store.disk_bytes());
        for (spilled, in_memory) in spilled.iter().zip(&in_memory) {
            let rows = |batches: &Batches| {
                concat_batches(&schema, &batches.iter().collect::<Result<Vec<_>, _>>().unwrap()).unwrap()
            };
            assert!(in_memory.rows() > 30_000 && rows(spilled) == rows(in_memory));
        }
        drop(spilled);
        let fill_sink = fill_sink(Some(OutputBudget::new(1_000_000, &store)));
        assert!(fill_sink.iter().flat_map(Batches::iter).count() > 900);
    }
}
