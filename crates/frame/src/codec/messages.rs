//! Protobuf messages for the plan nodes that DataFusion cannot encode.

use datafusion::error::DataFusionError;
use datafusion_proto::protobuf;
use prost::Message;

/// A plan node that DataFusion does not know. One of its fields is set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExtensionNode {
    #[prost(message, optional, tag = "1")]
    pub(crate) exchange: Option<ExchangeNode>,
    /// A [`CsvScanExec`](crate::read::csv::CsvScanExec).
    #[prost(bytes = "vec", optional, tag = "2")]
    pub(crate) csv: Option<Vec<u8>>,
    /// A [`ScanExec`](super::file_scan::ScanExec).
    #[prost(message, optional, tag = "3")]
    pub(crate) scan: Option<ScanNode>,
    /// The sink of a [`WriteFilesExec`](crate::write::WriteFilesExec).
    #[prost(bytes = "vec", optional, tag = "4")]
    pub(crate) write: Option<Vec<u8>>,
    /// A serialized subplan, used where messages would nest too deeply.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub(crate) encoded: Option<Vec<u8>>,
    /// The indices of the reversed functions in the window operator that is the input.
    #[prost(uint32, repeated, tag = "6")]
    pub(crate) reversed: Vec<u32>,
    /// The column of a [`KeySetExec`](crate::plan::key_filters::KeySetExec), which has one input, or of a
    /// [`KeyFilterExec`](crate::plan::key_filters::KeyFilterExec), which has two.
    #[prost(uint32, optional, tag = "7")]
    pub(crate) key: Option<u32>,
    /// True if `encoded` is the [substitute](super::substitutes) of an [`OpaqueExec`](crate::semantics::OpaqueExec).
    #[prost(bool, tag = "8")]
    pub(crate) is_opaque: bool,
    /// A [`PartitionFilesExec`](crate::python::PartitionFilesExec).
    #[prost(bytes = "vec", optional, tag = "9")]
    pub(crate) partition_files: Option<Vec<u8>>,
    /// An [`InspectionExec`](crate::exec::inspection::InspectionExec).
    #[prost(bytes = "vec", optional, tag = "10")]
    pub(crate) inspection: Option<Vec<u8>>,
}

impl ExtensionNode {
    pub(crate) fn of_encoded(plan: Vec<u8>) -> ExtensionNode {
        ExtensionNode { encoded: Some(plan), ..ExtensionNode::default() }
    }

    pub(crate) fn of_reversed(functions: Vec<u32>) -> ExtensionNode {
        ExtensionNode { reversed: functions, ..ExtensionNode::default() }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ScanNode {
    /// DataFusion's message of the scan.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) scan: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(crate) compression: String,
    /// The options of a JSON scan.
    #[prost(bytes = "vec", optional, tag = "4")]
    pub(crate) json: Option<Vec<u8>>,
    /// The `LakeScan` of a Delta Lake or Iceberg table, in postcard.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub(crate) lake: Option<Vec<u8>>,
}

/// A list of expressions: the constants of an exchange, or one equivalence class.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExpressionsNode {
    #[prost(message, repeated, tag = "1")]
    pub(crate) exprs: Vec<protobuf::PhysicalExprNode>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExchangeNode {
    #[prost(uint32, tag = "1")]
    pub(crate) exchange: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) outputs: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) read: u32,
    #[prost(message, optional, tag = "4")]
    pub(crate) schema: Option<protobuf::Schema>,
    #[prost(message, optional, tag = "5")]
    pub(crate) partitioning: Option<protobuf::Partitioning>,
    /// The sort orders of each output.
    #[prost(message, repeated, tag = "6")]
    pub(crate) orderings: Vec<OrderingNode>,
    #[prost(message, optional, tag = "7")]
    pub(crate) constants: Option<ExpressionsNode>,
    /// Equivalence classes of expressions.
    #[prost(message, repeated, tag = "8")]
    pub(crate) equal: Vec<ExpressionsNode>,
    /// Expressions that are constant within each partition. Sorts omit them, so windows need them to verify their
    /// order.
    #[prost(message, optional, tag = "9")]
    pub(crate) partition_constants: Option<ExpressionsNode>,
    #[prost(bool, tag = "10")]
    pub(crate) is_spilling: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct OrderingNode {
    #[prost(message, repeated, tag = "1")]
    pub(crate) exprs: Vec<protobuf::PhysicalSortExprNode>,
}

pub(crate) fn malformed_plan(what: &str) -> DataFusionError {
    DataFusionError::Plan(format!("the plan of a stage is malformed: {what}"))
}
