//! A node's report of the data in the cluster, based on gossip.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_core::registry::DataSet;

/// The data that a cluster holds, according to one node: data sets, results of detached jobs, and other long-lived
/// outputs. The report is based on gossip, so it needs no scheduler and may be stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataReport {
    /// The reporting node.
    pub node: NodeId,
    /// The data by name, or by job if it has no name.
    pub sets: Vec<DataSet>,
    /// The nodes that hold more outputs than they publish, with the number of omitted outputs.
    pub left_out: BTreeMap<NodeId, u64>,
    /// The nodes' names.
    pub names: BTreeMap<NodeId, String>,
}
