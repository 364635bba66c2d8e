//! Data locality: finds the nodes that have all the files of a plan fragment.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use starling_core::ids::NodeId;

use super::check::{for_each_scan, is_local, metas_of, path_of, scan_of};
use super::error::StoreError;
use super::mesh::MeshFiles;

impl MeshFiles {
    /// The nodes that have all files of the scans in `plan`, which one task runs. `None` if any node can run it, since
    /// all nodes have the files, or the plan reads no files on disks.
    ///
    /// # Errors
    /// [`StoreError::Apart`] if no node has all files. [`MeshFiles::regroup`] prevents this for the files of one table.
    pub fn placement_of(&self, plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Vec<NodeId>>> {
        let mut paths = BTreeSet::new();
        for_each_scan(plan, |scan| {
            if is_local(scan) {
                let locations: BTreeSet<_> = metas_of(scan).map(|meta| &meta.location).collect();
                for location in locations {
                    paths.insert(path_of(location)?);
                }
            }
            Ok(())
        })?;
        self.placement_of_all(paths.iter().map(String::as_str))
    }

    /// The nodes that have all of these files; `None` if any node can read them. This serves scans that are not
    /// DataFusion's own.
    ///
    /// # Errors
    /// [`StoreError::Apart`] if no node has all files.
    pub fn placement_of_all<'a>(&self, paths: impl IntoIterator<Item = &'a str>) -> Result<Option<Vec<NodeId>>> {
        let mut nodes: Option<Vec<NodeId>> = None;
        let mut first = None;
        for path in paths {
            let Some(holders) = self.placement(path) else { continue };
            let shared_nodes = match &nodes {
                None => holders,
                Some(nodes) => nodes.iter().copied().filter(|node| holders.contains(node)).collect(),
            };
            if shared_nodes.is_empty() {
                let one = first.unwrap_or(path).to_owned();
                return Err(StoreError::Apart { one, other: path.to_owned() }.into());
            }
            nodes = Some(shared_nodes);
            first.get_or_insert(path);
        }
        Ok(nodes)
    }

    /// Groups the files of each scan so that one node has all files of a group. The scan may get more partitions. If it
    /// had one, they are merged into one again. Call this for the finished plan, before it is cut into stages.
    pub fn regroup(&self, plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        // From the leaves upwards, so that the new parent of a scan is not visited.
        plan.transform_up(|node| self.regroup_scan(node)).map(|transformed| transformed.data)
    }

    fn regroup_scan(&self, node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
        let Some(scan) = scan_of(&node).filter(|scan| is_local(scan)) else { return Ok(Transformed::no(node)) };
        let mut groups = Vec::with_capacity(scan.file_groups.len());
        for group in &scan.file_groups {
            groups.extend(self.split(group)?);
        }
        // A declared partitioning ties rows to groups, so the files must stay in theirs.
        if groups.len() == scan.file_groups.len() || scan.output_partitioning.is_some() {
            return Ok(Transformed::no(node));
        }
        // Without other partitions only the scan limits the number of rows.
        let (was_single, limit) = (scan.file_groups.len() == 1, scan.limit);
        let scan = FileScanConfigBuilder::from(scan.clone()).with_file_groups(groups).build();
        let scan: Arc<dyn ExecutionPlan> = DataSourceExec::from_data_source(scan);
        if !was_single {
            return Ok(Transformed::yes(scan));
        }
        Ok(Transformed::yes(match node.output_ordering() {
            Some(ordering) => Arc::new(SortPreservingMergeExec::new(ordering.clone(), scan).with_fetch(limit)),
            None => Arc::new(CoalescePartitionsExec::new(scan).with_fetch(limit)),
        }))
    }

    /// Splits a group so that one node has all files of each new group.
    fn split(&self, group: &FileGroup) -> Result<Vec<FileGroup>> {
        let with_placement =
            |file: &PartitionedFile| Ok((self.placement(&path_of(&file.object_meta.location)?), file.clone()));
        let split = group_by_placement(group.files().iter().map(with_placement).collect::<Result<Vec<_>>>()?);
        if split.len() <= 1 {
            return Ok(vec![group.clone()]);
        }
        Ok(split.into_iter().map(FileGroup::new).collect())
    }
}

/// Groups items so that one node has all items of a group. Each item comes with the nodes that have it, and goes to the
/// first group that shares one of them.
pub(crate) fn group_by_placement<T>(items: impl IntoIterator<Item = (Option<Vec<NodeId>>, T)>) -> Vec<Vec<T>> {
    let mut groups: Vec<(Option<Vec<NodeId>>, Vec<T>)> = Vec::new();
    for (holders, item) in items {
        let common = |nodes: &Option<Vec<NodeId>>| match (nodes, &holders) {
            (None, holders) => Some(holders.clone()),
            (nodes, None) => Some(nodes.clone()),
            (Some(nodes), Some(holders)) => {
                let shared_nodes: Vec<NodeId> = nodes.iter().copied().filter(|node| holders.contains(node)).collect();
                (!shared_nodes.is_empty()).then_some(Some(shared_nodes))
            }
        };
        match groups.iter_mut().find_map(|(nodes, items)| common(nodes).map(|common| (common, nodes, items))) {
            Some((common, nodes, items)) => {
                *nodes = common;
                items.push(item);
            }
            None => groups.push((holders, vec![item])),
        }
    }
    groups.into_iter().map(|(_, items)| items).collect()
}
