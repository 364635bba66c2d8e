//! Serialization of stage plans: DataFusion's protobuf encoding, with extensions for what it omits.
//!
//! ```text
//!  4 bytes   the length of the values
//!  values    results of the scalar subqueries that the plan refers to; these run before the plan is sent
//!  plan      in protobuf
//! ```

pub(crate) mod converter;
pub(crate) mod file_scan;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub(crate) mod messages;
pub(crate) mod round_trip;
mod scalars;
pub(crate) mod substitutes;

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::datasource::memory::{DataSourceExec, MemorySourceConfig};
use datafusion::datasource::source::DataSource;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::physical_planning_context::{ScalarSubqueryResults, SubqueryIndex};
use datafusion::logical_expr::{AggregateUDF, ScalarUDF, WindowUDF};
use datafusion::physical_expr::{AcrossPartitions, ConstExpr, EquivalenceProperties, LexOrdering, PhysicalExpr};
use datafusion::physical_expr_common::physical_expr::proto_decode::PhysicalExprDecodeCtx;
use datafusion::physical_expr_common::physical_expr::proto_encode::PhysicalExprEncodeCtx;
use datafusion::physical_plan::ExecutionPlan;
use datafusion_proto::physical_plan::from_proto::{parse_physical_sort_exprs, parse_protobuf_partitioning};
use datafusion_proto::physical_plan::to_proto::{
    serialize_partitioning, serialize_physical_exprs, serialize_physical_sort_exprs,
};
use datafusion_proto::physical_plan::{
    PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalProtoConverterExtension,
};
use datafusion_proto::protobuf;
use prost::Message;

use self::converter::{ExprNode, PlanDecoder, PlanEncoder, Subqueries, reverse_window_functions};
use self::file_scan::{ScanExec, ScanOptions};
use self::messages::{ExchangeNode, ExpressionsNode, ExtensionNode, OrderingNode, ScanNode, malformed_plan};
use self::substitutes::restore_opaque;
use crate::exec::exchange::{ExchangeRead, ExchangeSourceExec};
use crate::exec::inspection::InspectionExec;
use crate::plan::key_filters::{KeyFilterExec, KeySetExec};
use crate::python::PartitionFilesExec;
use crate::read::csv::CsvScanExec;
use crate::write::WriteFilesExec;

const VALUES_LENGTH_BYTES: usize = 4;

/// The largest number of scalar subqueries in a statement.
const SUBQUERIES_MAX: usize = 1 << 18;

/// The encoded plan of a stage.
#[derive(Clone, Debug)]
pub(crate) struct EncodedPlan {
    /// The encoding with an empty list of subquery values.
    bytes: Bytes,
    subqueries: Option<Subqueries>,
}

/// Encodes a stage's plan. Operators that share a dynamic filter share it again after decoding, if both are in the
/// stage.
///
/// # Errors
/// A node cannot be encoded. `round_trip` detects nodes that encode, but lose information.
pub(crate) fn encode(plan: &Arc<dyn ExecutionPlan>) -> Result<EncodedPlan> {
    let plan = Arc::clone(plan).transform_up(make_encodable).data()?;
    let (encoder, codec) = (PlanEncoder::default(), FrameCodec::default());
    let node =
        encoder.execution_plan_to_proto(&plan, &codec).map_err(|error| match codec.unsupported.into_inner() {
            Some(unsupported) => error.context(unsupported),
            None => error,
        })?;
    let mut bytes = BytesMut::with_capacity(VALUES_LENGTH_BYTES + node.encoded_len());
    bytes.put_u32_le(0);
    node.encode(&mut bytes).map_err(|error| DataFusionError::External(Box::new(error)))?;
    Ok(EncodedPlan { bytes: bytes.freeze(), subqueries: encoder.into_subqueries() })
}

impl EncodedPlan {
    /// The placeholder of a stage that is never sent.
    pub(crate) fn none() -> EncodedPlan {
        EncodedPlan { bytes: Bytes::new(), subqueries: None }
    }

    /// The length of the encoded plan in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// True if both have the same encoding and the same subquery results.
    pub(crate) fn is_same(&self, other: &EncodedPlan) -> bool {
        let has_same_values = match (&self.subqueries, &other.subqueries) {
            (None, None) => true,
            (Some(left), Some(right)) => {
                ScalarSubqueryResults::ptr_eq(&left.results, &right.results) && left.indices == right.indices
            }
            _ => false,
        };
        has_same_values && self.bytes == other.bytes
    }

    /// The bytes to send to a worker: the plan and the results of its subqueries.
    ///
    /// # Errors
    /// A subquery has not been run yet.
    pub(crate) fn to_wire_bytes(&self) -> Result<Bytes> {
        let Some(Subqueries { results, indices }) = &self.subqueries else { return Ok(self.bytes.clone()) };
        let values = indices.iter().map(|index| {
            let missing_result =
                || DataFusionError::Internal("a plan is sent before its subqueries were run".to_owned());
            let value = results.get(SubqueryIndex::new(*index)).ok_or_else(missing_result)?;
            Ok((Field::new(index.to_string(), value.data_type(), true), value))
        });
        let values = scalars::encode(values.collect::<Result<Vec<_>>>()?)?;
        let length = u32::try_from(values.len());
        let length = length.map_err(|_| {
            DataFusionError::Execution("the results of scalar subqueries are larger than 4 GiB together".to_owned())
        })?;
        let mut bytes = BytesMut::with_capacity(values.len() + self.bytes.len());
        bytes.put_u32_le(length);
        bytes.put_slice(&values);
        bytes.put_slice(&self.bytes[VALUES_LENGTH_BYTES..]);
        Ok(bytes.freeze())
    }

    /// Decodes the plan as a worker does, but with the subqueries of the plan that was encoded.
    pub(crate) fn decode(&self, context: &TaskContext) -> Result<Arc<dyn ExecutionPlan>> {
        let results = self.subqueries.as_ref().map(|subqueries| subqueries.results.clone());
        FrameCodec { subqueries: results, ..FrameCodec::default() }.plan(&self.bytes[VALUES_LENGTH_BYTES..], context)
    }
}

/// Replaces a node whose encoding would be lossy with an equivalent one.
fn make_encodable(plan: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    if let Some(scan) = ScanExec::wrap(&plan)? {
        return Ok(Transformed::yes(Arc::new(scan)));
    }
    let memory = plan.downcast_ref::<DataSourceExec>();
    let memory = memory.and_then(|source| source.data_source().downcast_ref::<MemorySourceConfig>());
    if let Some(memory) = memory.filter(|memory| !memory.sort_information().is_empty())
        && let Some(columns) = memory.projection()
    {
        // The order refers to the projected columns, but would be decoded as one of all columns.
        let project = |batches: &Vec<RecordBatch>| batches.iter().map(|batch| batch.project(columns)).collect();
        let partitions = memory.partitions().iter().map(project).collect::<Result<Vec<Vec<_>>, ArrowError>>()?;
        let projected = MemorySourceConfig::try_new(&partitions, plan.schema(), None)?.with_limit(memory.fetch());
        let projected = projected.try_with_sort_information(memory.sort_information().to_vec())?;
        return Ok(Transformed::yes(DataSourceExec::from_data_source(projected)));
    }
    Ok(Transformed::no(plan))
}

/// Decodes a plan. `context` has the functions that it names.
pub(crate) fn decode(bytes: &[u8], context: &TaskContext) -> Result<Arc<dyn ExecutionPlan>> {
    let (length, rest) = bytes.split_first_chunk().ok_or_else(|| malformed_plan("it is too short"))?;
    let length = u32::from_le_bytes(*length) as usize;
    let (values, plan) = rest.split_at_checked(length).ok_or_else(|| malformed_plan("it is truncated"))?;
    if values.is_empty() {
        return FrameCodec::default().decode_plan_with(plan, context, &PlanDecoder::for_task());
    }
    let mut indexed_values = Vec::new();
    for (field, value) in scalars::decode(values)? {
        let index = field.name().parse::<u32>().map_err(|_| malformed_plan("a subquery result has no index"))?;
        indexed_values.push((index as usize, value));
    }
    let count = indexed_values.iter().map(|(index, _)| index + 1).max().unwrap_or_default();
    if count > SUBQUERIES_MAX {
        return Err(malformed_plan("it has too many subqueries"));
    }
    let results = ScalarSubqueryResults::new(count);
    for (index, value) in indexed_values {
        results.set(SubqueryIndex::new(index), value)?;
    }
    FrameCodec { subqueries: Some(results), ..FrameCodec::default() }.decode_plan_with(
        plan,
        context,
        &PlanDecoder::for_task(),
    )
}

/// Encodes and decodes the plan nodes that DataFusion does not know.
#[derive(Debug, Default)]
struct FrameCodec {
    /// The results of subqueries that decoded expressions refer to.
    subqueries: Option<ScalarSubqueryResults>,
    /// A message about the first operator or expression that could not be encoded. DataFusion's own error contains the
    /// whole plan and asks for a bug report.
    unsupported: OnceLock<String>,
}

impl FrameCodec {
    fn unsupported_error(&self, what: impl std::fmt::Display) -> DataFusionError {
        let unsupported = self.unsupported.get_or_init(|| format!("workers cannot run {what}"));
        DataFusionError::NotImplemented(unsupported.clone())
    }

    fn context<'a>(&'a self, context: &'a TaskContext) -> PhysicalPlanDecodeContext<'a> {
        let context = PhysicalPlanDecodeContext::new(context, self);
        match &self.subqueries {
            Some(results) => context.with_scalar_subquery_results(results.clone()),
            None => context,
        }
    }

    fn plan(&self, bytes: &[u8], context: &TaskContext) -> Result<Arc<dyn ExecutionPlan>> {
        self.decode_plan_with(bytes, context, &PlanDecoder::default())
    }

    fn decode_plan_with(
        &self,
        bytes: &[u8],
        context: &TaskContext,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let node = protobuf::PhysicalPlanNode::decode(bytes).map_err(|error| malformed_plan(&error.to_string()))?;
        converter.proto_to_execution_plan(&node, &self.context(context))
    }
}

const EXCHANGE_READS: [ExchangeRead; 4] =
    [ExchangeRead::Part, ExchangeRead::MergePart, ExchangeRead::Gather, ExchangeRead::Each];

fn unknown_function(name: &str) -> DataFusionError {
    let text = format!("workers do not know the function {name}, which `starling::functions!` would link into them");
    DataFusionError::NotImplemented(text)
}

impl PhysicalExtensionCodec for FrameCodec {
    fn try_encode(
        &self,
        node: Arc<dyn ExecutionPlan>,
        buf: &mut Vec<u8>,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        let mut encoded = ExtensionNode::default();
        if let Some(source) = node.downcast_ref::<ExchangeSourceExec>() {
            let equivalence = source.properties().equivalence_properties();
            let sort_exprs = |ordering: &LexOrdering| {
                let exprs = serialize_physical_sort_exprs(ordering.iter().cloned(), self, converter)?;
                Ok(OrderingNode { exprs })
            };
            let exprs = |exprs: Vec<Arc<dyn PhysicalExpr>>| {
                let exprs = serialize_physical_exprs(&exprs, self, converter)?;
                Ok::<_, DataFusionError>(ExpressionsNode { exprs })
            };
            let is_uniform = |constant: &ConstExpr| matches!(constant.across_partitions, AcrossPartitions::Uniform(_));
            let (constants, partition_constants) = equivalence.constants().into_iter().partition(is_uniform);
            let constant_exprs =
                |constants: Vec<ConstExpr>| exprs(constants.into_iter().map(|constant| constant.expr).collect());
            encoded.exchange = Some(ExchangeNode {
                exchange: source.exchange,
                is_spilling: source.is_spilling,
                outputs: source.outputs,
                read: EXCHANGE_READS.iter().position(|read| *read == source.read).unwrap_or_default() as u32,
                schema: Some(node.schema().as_ref().try_into()?),
                partitioning: Some(serialize_partitioning(source.properties().output_partitioning(), self, converter)?),
                orderings: equivalence.oeq_class().iter().map(sort_exprs).collect::<Result<_>>()?,
                constants: Some(constant_exprs(constants)?),
                partition_constants: Some(constant_exprs(partition_constants)?),
                equal: equivalence
                    .eq_group()
                    .iter()
                    .map(|class| exprs(class.iter().cloned().collect()))
                    .collect::<Result<_>>()?,
            });
        } else if let Some(scan) = node.downcast_ref::<ScanExec>() {
            let inner = converter.execution_plan_to_proto(&scan.scan, self)?.encode_to_vec();
            let json = scan.options.json.as_ref().map(postcard::to_allocvec).transpose();
            let json = json.map_err(|error| DataFusionError::External(Box::new(error)))?;
            let lake = scan.options.lake.as_ref().map(postcard::to_allocvec).transpose();
            let lake = lake.map_err(|error| DataFusionError::External(Box::new(error)))?;
            encoded.scan = Some(ScanNode { scan: inner, compression: scan.options.compression.clone(), json, lake });
        } else if let Some(scan) = node.downcast_ref::<CsvScanExec>() {
            encoded.csv = Some(scan.encode()?);
        } else if let Some(write) = node.downcast_ref::<WriteFilesExec>() {
            encoded.write = Some(encode(write.sink_plan())?.to_wire_bytes()?.to_vec());
        } else if let Some(write) = node.downcast_ref::<PartitionFilesExec>() {
            encoded.partition_files = Some(write.encode()?);
        } else if let Some(inspection) = node.downcast_ref::<InspectionExec>() {
            encoded.inspection = Some(inspection.encode()?);
        } else if let Some(set) = node.downcast_ref::<KeySetExec>() {
            encoded.key = Some(set.column() as u32);
        } else if let Some(filter) = node.downcast_ref::<KeyFilterExec>() {
            encoded.key = Some(filter.column() as u32);
        } else {
            return Err(self.unsupported_error(node.name()));
        }
        encoded.encode(buf).map_err(|error| DataFusionError::External(Box::new(error)))
    }

    fn try_decode(
        &self,
        buf: &[u8],
        inputs: &[Arc<dyn ExecutionPlan>],
        context: &TaskContext,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let node = ExtensionNode::decode(buf).map_err(|error| malformed_plan(&error.to_string()))?;
        if let Some(scan) = node.csv {
            return CsvScanExec::decode(&scan, context);
        }
        if let Some(ScanNode { scan, compression, json, lake }) = node.scan {
            let scan = self.decode_plan_with(&scan, context, converter)?;
            let json = json.as_deref().map(postcard::from_bytes).transpose();
            let json = json.map_err(|error| malformed_plan(&error.to_string()))?;
            let lake = lake.as_deref().map(postcard::from_bytes).transpose();
            let lake = lake.map_err(|error| malformed_plan(&error.to_string()))?;
            return ScanOptions { compression, json, lake }.restore(&scan);
        }
        if let Some(plan) = node.encoded {
            let plan = self.decode_plan_with(&plan, context, converter)?;
            return if node.is_opaque { restore_opaque(&plan) } else { Ok(plan) };
        }
        if !node.reversed.is_empty() {
            let [window] = inputs else {
                return Err(malformed_plan("reversed functions need one window operator as input"));
            };
            return reverse_window_functions(window, &node.reversed);
        }
        if let Some(sink) = node.write {
            let [input] = inputs else { return Err(malformed_plan("a write of files needs one input")) };
            let write = WriteFilesExec::of(decode(&sink, context)?, Arc::clone(input))?;
            return Ok(Arc::new(write.ok_or_else(|| malformed_plan("a write has no file sink"))?));
        }
        if let Some(files) = node.partition_files {
            let [input] = inputs else { return Err(malformed_plan("a write of partitions needs one input")) };
            return Ok(Arc::new(PartitionFilesExec::decode(&files, Arc::clone(input))?));
        }
        if let Some(inspection) = node.inspection {
            return Ok(Arc::new(InspectionExec::decode(&inspection)?));
        }
        if let Some(column) = node.key.map(|column| column as usize) {
            return Ok(match inputs {
                [input] => Arc::new(KeySetExec::try_new(Arc::clone(input), column)?),
                [keys, input] => Arc::new(KeyFilterExec::try_new(Arc::clone(keys), Arc::clone(input), column)?),
                _ => return Err(malformed_plan("a key set or key filter needs one or two inputs")),
            });
        }
        let Some(source) = node.exchange else { return Err(malformed_plan("an extension node of no known kind")) };
        let schema: Schema = source.schema.as_ref().ok_or_else(|| malformed_plan("no schema"))?.try_into()?;
        let schema = Arc::new(schema);
        let context = self.context(context);
        let partitioning = parse_protobuf_partitioning(source.partitioning.as_ref(), &context, &schema, converter)?;
        let exprs = |node: &ExpressionsNode| -> Result<Vec<Arc<dyn PhysicalExpr>>> {
            node.exprs.iter().map(|expr| converter.proto_to_physical_expr(expr, &schema, &context)).collect()
        };
        let mut orderings = Vec::with_capacity(source.orderings.len());
        for ordering in &source.orderings {
            orderings.extend(LexOrdering::new(parse_physical_sort_exprs(
                &ordering.exprs,
                &context,
                &schema,
                converter,
            )?));
        }
        let mut equivalence = EquivalenceProperties::new_with_orderings(Arc::clone(&schema), orderings);
        for class in &source.equal {
            let class = exprs(class)?;
            for pair in class.windows(2) {
                equivalence.add_equal_conditions(Arc::clone(&pair[0]), Arc::clone(&pair[1]))?;
            }
        }
        if let Some(constants) = &source.constants {
            let constants = exprs(constants)?;
            equivalence.add_constants(
                constants.into_iter().map(|expr| ConstExpr::new(expr, AcrossPartitions::Uniform(None))),
            )?;
        }
        if let Some(constants) = &source.partition_constants {
            let constants = exprs(constants)?.into_iter();
            equivalence.add_constants(constants.map(|expr| ConstExpr::new(expr, AcrossPartitions::Heterogeneous)))?;
        }
        let leaf = ExchangeSourceExec::new(
            source.exchange,
            source.outputs,
            *EXCHANGE_READS
                .get(source.read as usize)
                .ok_or_else(|| malformed_plan("an exchange has an unknown read mode"))?,
            equivalence,
            partitioning.ok_or_else(|| malformed_plan("no partitioning"))?,
        );
        Ok(Arc::new(leaf.with_spilling(source.is_spilling)))
    }

    fn try_encode_expr(
        &self,
        expr: &Arc<dyn PhysicalExpr>,
        _: &mut Vec<u8>,
        _: &PhysicalExprEncodeCtx<'_>,
    ) -> Result<()> {
        Err(self.unsupported_error(format_args!("the expression {expr}")))
    }

    fn try_decode_udf(&self, name: &str, _: &[u8]) -> Result<Arc<ScalarUDF>> {
        Err(unknown_function(name))
    }

    fn try_decode_udaf(&self, name: &str, _: &[u8]) -> Result<Arc<AggregateUDF>> {
        Err(unknown_function(name))
    }

    fn try_decode_udwf(&self, name: &str, _: &[u8]) -> Result<Arc<WindowUDF>> {
        Err(unknown_function(name))
    }

    fn try_decode_expr(
        &self,
        buf: &[u8],
        inputs: &[Arc<dyn PhysicalExpr>],
        context: &PhysicalExprDecodeCtx<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let node = ExprNode::decode(buf).map_err(|error| malformed_plan(&error.to_string()))?;
        node.restore(inputs, |node| context.decode(node))
    }
}
