//! Finds the partitions whose old files `existing_files replace_partitions` removes: those that the write gives rows.
//!
//! The write itself reports them. A listing afterwards would also show the files of other writes, such as the other
//! days of a backfill. Partitions are compared by their decoded values, since writers escape names differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::error::Result;
use parking_lot::Mutex;

use super::existing::{TargetError, target_error};
use crate::read::hive::PartitionPath;

/// The partitions of one write. It reaches the write's sink as a session extension, and its clones share their state.
#[derive(Clone, Debug)]
pub(super) struct ReplacedPartitions {
    /// The partitions with a file that Starling has not written, each with the location of one such file.
    foreign: Arc<BTreeMap<PartitionPath, String>>,
    written: Arc<Mutex<BTreeSet<PartitionPath>>>,
}

impl ReplacedPartitions {
    pub(super) fn new(foreign: BTreeMap<PartitionPath, String>) -> ReplacedPartitions {
        ReplacedPartitions { foreign: Arc::new(foreign), written: Arc::default() }
    }

    /// Records the new files of an attempt, before they are committed. Their paths are relative to the table.
    ///
    /// # Errors
    /// One of their partitions has a file that must not be removed.
    pub(super) fn record<'a>(&self, paths: impl Iterator<Item = &'a str>) -> Result<()> {
        let written: BTreeSet<PartitionPath> = paths.map(PartitionPath::parse).collect();
        if let Some(path) = written.iter().find_map(|partition| self.foreign.get(partition)) {
            return Err(target_error(TargetError::Foreign { path: path.clone() }));
        }
        *self.written.lock() = written;
        Ok(())
    }

    /// True if the partition of this file has new files.
    pub(super) fn is_written(&self, path: &str) -> bool {
        self.written.lock().contains(&PartitionPath::parse(path))
    }
}

/// True if a file is in one directory for each of these columns, and in no other.
pub(super) fn has_layout(path: &str, columns: &[String]) -> bool {
    path.matches('/').count() == columns.len() && PartitionPath::parse(path).keys() == columns
}
