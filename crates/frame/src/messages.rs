//! Protobuf messages for the plan nodes that DataFusion cannot encode.

use datafusion::error::DataFusionError;
use datafusion_proto::protobuf;
use prost::Message;

/// A plan node that DataFusion does not know. One of its fields is set.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ExtensionNode {
    #[prost(message, optional, tag = "1")]
    pub(super) exchange: Option<ExchangeNode>,
    /// A [`CsvScanExec`](super::csv::CsvScanExec).
    #[prost(bytes = "vec", optional, tag = "2")]
    pub(super) csv: Option<Vec<u8>>,
    /// A [`ScanExec`](super::scan::ScanExec).
    #[prost(message, optional, tag = "3")]
    pub(super) scan: Option<ScanNode>,
    /// The sink of a [`WriteFilesExec`](super::write::WriteFilesExec).
    #[prost(bytes = "vec", optional, tag = "4")]
    pub(super) write: Option<Vec<u8>>,
    /// The message of a whole plan as bytes, where nesting is too deep.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub(super) encoded: Option<Vec<u8>>,
    /// The indices of the reversed functions in the window operator that is the input.
    #[prost(uint32, repeated, tag = "6")]
    pub(super) reversed: Vec<u32>,
    /// The column of a [`KeySetExec`](super::keys::KeySetExec), which has one input, or of a
    /// [`KeyFilterExec`](super::keys::KeyFilterExec), which has two.
    #[prost(uint32, optional, tag = "7")]
    pub(super) key: Option<u32>,
    /// True if `encoded` is the [substitute](super::substitutes) of an [`OpaqueExec`](super::semantics::OpaqueExec).
    #[prost(bool, tag = "8")]
    pub(super) is_opaque: bool,
}

impl ExtensionNode {
    pub(super) fn of_encoded(plan: Vec<u8>) -> ExtensionNode {
        ExtensionNode { encoded: Some(plan), ..ExtensionNode::default() }
    }

    pub(super) fn of_reversed(functions: Vec<u32>) -> ExtensionNode {
        ExtensionNode { reversed: functions, ..ExtensionNode::default() }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ScanNode {
    /// DataFusion's message of the scan.
    #[prost(bytes = "vec", tag = "1")]
    pub(super) scan: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(super) compression: String,
    /// The options of a JSON scan.
    #[prost(bytes = "vec", optional, tag = "4")]
    pub(super) json: Option<Vec<u8>>,
    /// The `LakeScan` of a Delta Lake or Iceberg table, in postcard.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub(super) lake: Option<Vec<u8>>,
}

/// Expressions that have the same value in all rows of an exchange, or that equal each other.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ExpressionsNode {
    #[prost(message, repeated, tag = "1")]
    pub(super) exprs: Vec<protobuf::PhysicalExprNode>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ExchangeNode {
    #[prost(uint32, tag = "1")]
    pub(super) exchange: u32,
    #[prost(uint32, tag = "2")]
    pub(super) outputs: u32,
    #[prost(uint32, tag = "3")]
    pub(super) read: u32,
    #[prost(message, optional, tag = "4")]
    pub(super) schema: Option<protobuf::Schema>,
    #[prost(message, optional, tag = "5")]
    pub(super) partitioning: Option<protobuf::Partitioning>,
    /// The orders of each output.
    #[prost(message, repeated, tag = "6")]
    pub(super) orderings: Vec<OrderingNode>,
    #[prost(message, optional, tag = "7")]
    pub(super) constants: Option<ExpressionsNode>,
    /// Classes of expressions that equal each other.
    #[prost(message, repeated, tag = "8")]
    pub(super) equal: Vec<ExpressionsNode>,
    /// Expressions that are constant within each partition. Sorts leave them out, and windows need to know why.
    #[prost(message, optional, tag = "9")]
    pub(super) partition_constants: Option<ExpressionsNode>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct OrderingNode {
    #[prost(message, repeated, tag = "1")]
    pub(super) exprs: Vec<protobuf::PhysicalSortExprNode>,
}

pub(super) fn malformed(what: &str) -> DataFusionError {
    DataFusionError::Plan(format!("the plan of a stage is malformed: {what}"))
}
