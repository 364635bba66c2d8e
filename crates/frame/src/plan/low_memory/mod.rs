//! Larger-than-memory execution. Results are the same as with the default plan.
//!
//! - If a query reads much data compared with the memory of a worker's thread, the client plans it again with smaller
//!   partitions, and with aggregates that can spill (`distinct_aggregates`). Other queries keep the fastest plan.
//! - A worker swaps the inputs of a hash join if the build side of its partition is the large one (`build_side`).
//! - If operators still run out of memory, the worker runs the partition again with merge joins instead of hash joins
//!   (`merge_join`), and with sorts that spill earlier.
//! - Sorts get batches that hold no more memory than their rows need (`compact`).

pub(crate) mod build_side;
pub(crate) mod compact;
mod distinct_aggregates;
pub(crate) mod merge_join;

use std::sync::Arc;

use datafusion::common::Statistics;
use datafusion::common::stats::Precision;
use datafusion::datasource::physical_plan::FileScanConfig;
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::statistics::{StatisticsArgs, StatisticsContext};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use starling_client::Cluster;

use super::width;
use crate::exec::mesh_exec::MeshExec;
use crate::read::csv::CsvScanExec;
use starling_bag::partition_size::partition_bytes_max;

/// The largest number of partitions. Each task of a stage reads from all tasks of the stage before.
pub(crate) const PARTITIONS_MAX: usize = 512;

/// The estimated size of rows in memory, as a multiple of the size of compressed files.
const COMPRESSION_RATIO: u64 = 4;

/// Planner settings for a query whose input is large relative to the workers' memory.
pub(crate) struct LowMemoryConfig {
    partitions: usize,
    partition_bytes: u64,
}

impl LowMemoryConfig {
    /// The settings for a query with this plan; `None` if it needs no replanning.
    pub(crate) fn of(
        plan: &Arc<dyn ExecutionPlan>,
        state: &SessionState,
        cluster: &Cluster,
    ) -> Option<LowMemoryConfig> {
        LowMemoryConfig::for_bytes(bytes_read(plan), state.config().target_partitions(), partition_bytes_max(cluster)?)
    }

    fn for_bytes(nbytes: u64, partitions: usize, partition_bytes: u64) -> Option<LowMemoryConfig> {
        if nbytes / partitions.max(1) as u64 <= partition_bytes {
            return None;
        }
        let needed_partitions = usize::try_from(nbytes.div_ceil(partition_bytes)).unwrap_or(PARTITIONS_MAX);
        Some(LowMemoryConfig { partitions: needed_partitions.min(PARTITIONS_MAX).max(partitions), partition_bytes })
    }

    /// The session and the logical plan for planning the query again.
    pub(crate) fn session(&self, state: &SessionState, logical: &LogicalPlan) -> Result<(SessionState, LogicalPlan)> {
        let mut state = state.clone();
        let options = state.config_mut().options_mut();
        if width::is_automatic(options) {
            width::set_automatic(options, self.partitions);
        } else {
            options.execution.target_partitions = self.partitions;
        }
        let broadcast = &mut options.optimizer.hash_join_single_partition_threshold;
        *broadcast = (*broadcast).min(usize::try_from(self.partition_bytes).unwrap_or(usize::MAX));
        Ok((state, distinct_aggregates::rewrite_distinct_aggregates(logical.clone())?))
    }
}

/// The approximate number of bytes that a plan reads, as far as it is known.
pub(crate) fn bytes_read(plan: &Arc<dyn ExecutionPlan>) -> u64 {
    if let Some(distributed) = plan.downcast_ref::<MeshExec>() {
        return bytes_read(distributed.original_plan());
    }
    let children = plan.children();
    if !children.is_empty() {
        return children.into_iter().map(bytes_read).fold(0, u64::saturating_add);
    }
    if let Some(scan) = plan.downcast_ref::<CsvScanExec>() {
        let partitions = 0..plan.output_partitioning().partition_count();
        return partitions.map(|partition| scan.nbytes(partition)).sum();
    }
    let files = plan.downcast_ref::<DataSourceExec>().and_then(|source| {
        let scan = source.data_source().downcast_ref::<FileScanConfig>()?;
        let files = scan.file_groups.iter().flat_map(|group| group.iter());
        let nbytes: u64 = files.map(|file| file.effective_size()).sum();
        let columns = scan.file_schema().fields().len().max(1) as u64;
        let projected_columns = (plan.schema().fields().len() as u64).min(columns);
        let is_compressed = !matches!(scan.file_source().file_type(), "csv" | "json" | "arrow");
        let nbytes = if is_compressed { nbytes.saturating_mul(COMPRESSION_RATIO) } else { nbytes };
        Some(nbytes / columns * projected_columns)
    });
    files.unwrap_or_else(|| match StatisticsContext::new().compute(plan.as_ref(), &StatisticsArgs::new()).as_deref() {
        Ok(Statistics { total_byte_size: Precision::Exact(nbytes) | Precision::Inexact(nbytes), .. }) => *nbytes as u64,
        _ => 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_bag::partition_size::partition_bytes_of;

    #[test]
    fn only_inputs_that_exceed_thread_memory_get_smaller_partitions() {
        let partitions = |nbytes, per_thread| {
            LowMemoryConfig::for_bytes(nbytes, 4, partition_bytes_of(per_thread))
                .map(|low_memory| low_memory.partitions)
        };
        assert_eq!(partitions(1 << 30, 12 << 30), None);
        assert_eq!(partitions(0, 0), None);
        // Each partition may have 5 MiB.
        assert_eq!(partitions(20 << 20, 64 << 20), None);
        assert_eq!(partitions(256 << 20, 64 << 20), Some(52));
        assert_eq!(partitions(1 << 40, 1 << 30), Some(PARTITIONS_MAX));
        // The limit is smaller than the memory that the process itself takes.
        assert_eq!(partitions(1 << 20, 8 << 20), None);
    }
}
