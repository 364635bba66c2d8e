//! Memory and disk limits for the operators on a node. Operators share the spill directory and `--spill-limit` with
//! the node's task outputs.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SpillFile, SpillWriter, TempFileFactory};
use datafusion::prelude::SessionConfig;
use futures::{Stream, stream};
use starling_runtime::store::{MemoryConfig, ScratchFile, Store};

use super::memory_pool::OperatorPool;
use crate::files;
use crate::plan::low_memory::merge_join::is_out_of_memory;

/// The fraction of a node's memory limit for its operators. The rest is for outputs.
const OPERATORS_FRACTION: f64 = 0.4;

/// A sort reserves at most the operators' memory divided by this for merging.
const SORT_RESERVATION_DIVISOR: usize = 16;

/// With at least this much operator memory, batches have DataFusion's default size. With less, they shrink.
const FULL_BATCHES_BYTES: usize = 192 << 20;

/// The minimum batch size. Below it, per-batch overhead dominates.
const BATCH_ROWS_MIN: usize = 1024;

/// The number of bytes that are read from a spill file at a time.
const SPILL_READ_BYTES: usize = 128 << 10;

/// The state that the tasks on a node share.
pub(crate) struct FrameNode {
    pub(crate) runtime: Arc<RuntimeEnv>,
    /// Settings that depend on the memory limit. Settings of a query override them.
    pub(crate) config: SessionConfig,
}

impl FrameNode {
    pub(crate) fn new(memory: &MemoryConfig, store: &Arc<Store>) -> Result<FrameNode> {
        Ok(FrameNode { runtime: runtime_env(memory, store)?, config: config_for(operators_bytes(memory)) })
    }
}

fn config_for(operator_bytes: Option<usize>) -> SessionConfig {
    let mut config = SessionConfig::new();
    let Some(operator_bytes) = operator_bytes else { return config };
    let default_batch_size = config.batch_size();
    let execution = &mut config.options_mut().execution;
    execution.sort_spill_reservation_bytes =
        execution.sort_spill_reservation_bytes.min(operator_bytes / SORT_RESERVATION_DIVISOR);
    let rows = (operator_bytes / (FULL_BATCHES_BYTES / default_batch_size)).next_power_of_two();
    config.with_batch_size(rows.clamp(BATCH_ROWS_MIN, default_batch_size))
}

/// The memory in bytes for a node's operators; `None` if there is no limit.
pub(crate) fn operators_bytes(memory: &MemoryConfig) -> Option<usize> {
    (memory.limit > 0).then_some((memory.limit as f64 * OPERATORS_FRACTION) as usize)
}

fn runtime_env(memory: &MemoryConfig, store: &Arc<Store>) -> Result<Arc<RuntimeEnv>> {
    let mut builder = files::runtime_env(files::registry());
    if let Some(bytes) = operators_bytes(memory) {
        // Workers that share a memory limit share the pool.
        builder = builder.with_memory_pool(store.extension(|| OperatorPool::new(bytes)));
    }
    // Without a memory limit nothing has to be spilled.
    let mode = match store.spill_directory() {
        Some(_) => DiskManagerMode::Custom(Arc::new(ScratchFactory(Arc::clone(store)))),
        None => DiskManagerMode::Disabled,
    };
    builder.with_disk_manager_builder(DiskManagerBuilder::default().with_mode(mode)).build_arc()
}

/// A task's output may buffer up to the operators' memory divided by this.
const OUTPUT_DIVISOR: usize = 4;

/// Tracks the memory of a task's growing output, and owns the scratch file to which it spills.
pub(crate) struct OutputBudget {
    max: u64,
    /// The size in bytes of the output's batches in memory.
    used: u64,
    store: Arc<Store>,
    /// The scratch file, made when it is first needed.
    file: Option<Arc<ScratchFile>>,
}

impl OutputBudget {
    /// The budget on this node; `None` if there is no memory limit.
    pub(crate) fn of(memory: &MemoryConfig, store: &Arc<Store>) -> Option<OutputBudget> {
        Some(OutputBudget::new((operators_bytes(memory)? / OUTPUT_DIVISOR) as u64, store))
    }

    pub(crate) fn new(max: u64, store: &Arc<Store>) -> OutputBudget {
        OutputBudget { max, used: 0, store: Arc::clone(store), file: None }
    }

    /// The budget of an output that goes to disk, whatever its size.
    pub(crate) fn without_memory(self) -> OutputBudget {
        OutputBudget { max: 0, ..self }
    }

    /// Adds `nbytes` to the usage. Returns false if the usage now exceeds the limit.
    pub(crate) fn record_bytes(&mut self, nbytes: u64) -> bool {
        self.used += nbytes;
        self.used <= self.max
    }

    /// Resets the usage after a spill.
    pub(crate) fn clear(&mut self) {
        self.used = 0;
    }

    /// True if some batches are on disk.
    pub(crate) fn has_spilled(&self) -> bool {
        self.file.is_some()
    }

    /// The scratch file; `None` if the node may not write to disk.
    pub(crate) fn file(&mut self) -> Result<Option<Arc<ScratchFile>>> {
        if self.file.is_none() {
            self.file = self.store.scratch()?.map(Arc::new);
        }
        Ok(self.file.clone())
    }
}

/// Adds advice about memory options to an out-of-memory error.
pub(crate) fn with_memory_advice(error: DataFusionError, memory: &MemoryConfig) -> DataFusionError {
    if !is_out_of_memory(&error) {
        return error;
    }
    let advice = match memory.spill_limit {
        Some(0) => {
            "this worker may not write to disk: raise --spill-limit from 0, or give the workers a larger --memory-limit"
        }
        _ => "give the workers a larger --memory-limit or fewer --threads",
    };
    let operator_bytes = operators_bytes(memory).unwrap_or_default() >> 20;
    error.context(format!(
        "the query needs more than the {operator_bytes} MiB that its operators may use on this worker: {advice}"
    ))
}

/// Makes spill files for operators.
struct ScratchFactory(Arc<Store>);

impl TempFileFactory for ScratchFactory {
    fn create_temp_file(&self, description: &str) -> Result<Arc<dyn SpillFile>> {
        let file = self.0.scratch()?.ok_or_else(|| {
            DataFusionError::ResourcesExhausted(format!(
                "the node may not write to disk, but an operator has to spill ({description})"
            ))
        })?;
        Ok(Arc::new(ScratchSpillFile(Arc::new(file))))
    }
}

struct ScratchSpillFile(Arc<ScratchFile>);

impl SpillFile for ScratchSpillFile {
    fn path(&self) -> Option<&Path> {
        None
    }

    fn size(&self) -> Option<u64> {
        Some(self.0.nbytes())
    }

    /// Reads on the calling thread, which is the task's own.
    fn read_stream(&self) -> Result<Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>> {
        let read = |(file, offset): (Arc<ScratchFile>, u64)| async move {
            let bytes = file.read_at(offset, SPILL_READ_BYTES)?;
            let next = offset + bytes.len() as u64;
            Ok::<_, DataFusionError>((!bytes.is_empty()).then(|| (Bytes::from(bytes), (file, next))))
        };
        Ok(Box::pin(stream::try_unfold((Arc::clone(&self.0), 0), read)))
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(ScratchSpillWriter(Arc::clone(&self.0))))
    }
}

struct ScratchSpillWriter(Arc<ScratchFile>);

impl io::Write for ScratchSpillWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.append(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SpillWriter for ScratchSpillWriter {
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}
