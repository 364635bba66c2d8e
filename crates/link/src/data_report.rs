//! The data that a cluster holds, as far as one of its nodes has heard.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_core::registry::DataSet;

/// The data that a cluster holds, as far as one of its nodes has heard: data sets, results of detached jobs, and other
/// outputs that last and are worth a fetch. A node can give this report without a scheduler. It may be out of date,
/// since a node may have dropped an output a moment ago.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataReport {
    /// The node that gives the report.
    pub node: NodeId,
    /// The data by name, or by job if it has no name.
    pub sets: Vec<DataSet>,
    /// The nodes that hold more outputs than they tell others of, with the number of those that they leave out.
    pub left_out: BTreeMap<NodeId, u64>,
    /// The nodes' names.
    pub names: BTreeMap<NodeId, String>,
}
