//! Converts between DataFusion's plans and its protobuf messages, and keeps what these messages leave out: values of
//! some types, metadata, the target field of a cast, the direction of a window function and its treatment of NULLs, row
//! numbers of Parquet files, and nesting deeper than protobuf's limit of 100 levels.
//!
//! The missing parts are encoded in an extension beside DataFusion's message, and restored when that is decoded.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::compute::CastOptions;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::ScalarValue;
use datafusion::common::format::DEFAULT_FORMAT_OPTIONS;
use datafusion::common::metadata::FieldMetadata;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::physical_planning_context::ScalarSubqueryResults;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::window::StandardWindowExpr;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec, WindowUDFExpr};
use datafusion::physical_plan::{ExecutionPlan, WindowExpr};
use datafusion_proto::physical_plan::from_proto::parse_physical_expr_with_converter;
use datafusion_proto::physical_plan::to_proto::serialize_physical_expr_with_converter;
use datafusion_proto::physical_plan::{
    PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalPlanNodeExt, PhysicalProtoConverterExtension,
};
use datafusion_proto::protobuf::physical_expr_node::ExprType;
use datafusion_proto::protobuf::physical_plan_node::PhysicalPlanType;
use datafusion_proto::protobuf::physical_window_expr_node::WindowFunction;
use datafusion_proto::protobuf::{
    self, PhysicalExprNode, PhysicalExtensionExprNode, PhysicalExtensionNode, PhysicalPlanNode, PhysicalScalarUdfNode,
    WindowAggExecNode,
};
use prost::Message;

use super::messages::{ExtensionNode, malformed_plan};
use super::scalars;
use super::substitutes::{restore_call, substitute_call, substitute_opaque};
use crate::exec::value_size::with_checked_operands;
use crate::recursion;
use crate::sql::chains::with_lazy_terms;

/// The number of levels of operators and expressions that are nested as messages. The levels below them are encoded as
/// bytes. A level takes up to four nested messages, and the types and values at its end nest too.
const LEVELS_MAX: u32 = 14;

/// The name that DataFusion gives to its column of row numbers in a Parquet scan.
const ROW_INDEX_COLUMN: &str = "__datafusion_file_row_index";

/// Encodes a plan.
#[derive(Default)]
pub(crate) struct PlanEncoder {
    /// The nesting depth since the last subtree that was embedded as bytes.
    depth: Cell<u32>,
    subqueries: RefCell<Option<Subqueries>>,
    /// The ids of the dynamic filters so far.
    filter_ids: RefCell<Vec<u64>>,
}

/// The scalar subqueries whose results a plan refers to.
#[derive(Clone, Debug)]
pub(crate) struct Subqueries {
    pub(crate) results: ScalarSubqueryResults,
    pub(crate) indices: BTreeSet<usize>,
}

/// The parts of an expression that DataFusion's message leaves out.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExprNode {
    /// A serialized subexpression, used where messages would nest too deeply. If `field` is set, it is the
    /// [substitute](super::substitutes) of a function.
    #[prost(bytes = "vec", optional, tag = "1")]
    encoded: Option<Vec<u8>>,
    /// A literal with its field. It replaces DataFusion's message.
    #[prost(bytes = "vec", optional, tag = "2")]
    literal: Option<Vec<u8>>,
    /// The target field of a cast, or the return field of a function.
    #[prost(message, optional, tag = "3")]
    field: Option<protobuf::Schema>,
    /// True if a cast gives NULL for a value that it cannot cast.
    #[prost(bool, tag = "4")]
    is_safe: bool,
}

impl PlanEncoder {
    pub(crate) fn into_subqueries(self) -> Option<Subqueries> {
        self.subqueries.into_inner()
    }

    /// Runs `encode` one level deeper. The returned flag is true if its message must be embedded as bytes.
    fn encode_nested<T>(&self, encode: impl FnOnce() -> Result<T>) -> Result<(T, bool)> {
        let depth = self.depth.get();
        let embed_as_bytes = depth == LEVELS_MAX;
        self.depth.set(if embed_as_bytes { 1 } else { depth + 1 });
        let encoded = recursion::grow_stack(encode);
        self.depth.set(depth);
        Ok((encoded?, embed_as_bytes))
    }

    fn plan(&self, plan: &Arc<dyn ExecutionPlan>, codec: &dyn PhysicalExtensionCodec) -> Result<PhysicalPlanNode> {
        if let Some(substitute) = substitute_opaque(plan)? {
            let encoded = ExtensionNode::of_encoded(self.execution_plan_to_proto(&substitute, codec)?.encode_to_vec());
            return Ok(extension(ExtensionNode { is_opaque: true, ..encoded }, Vec::new()));
        }
        let mut node = PhysicalPlanNode::try_from_physical_plan_with_converter(Arc::clone(plan), codec, self)?;
        let Some(PhysicalPlanType::Window(window)) = &mut node.physical_plan_type else { return Ok(node) };
        let reversed = set_window_flags(window_exprs(plan), window)?;
        if reversed.is_empty() {
            return Ok(node);
        }
        Ok(extension(ExtensionNode::of_reversed(reversed), vec![node]))
    }

    fn expr(&self, expr: &Arc<dyn PhysicalExpr>, codec: &dyn PhysicalExtensionCodec) -> Result<PhysicalExprNode> {
        if let Some(literal) = expr.downcast_ref::<Literal>().filter(|literal| !encodes_losslessly(literal)) {
            let field = literal.return_field(&Schema::empty())?;
            let literal = scalars::encode([(field.as_ref().clone().with_nullable(true), literal.value().clone())])?;
            return Ok(extension_expr(ExprNode { literal: Some(literal), ..ExprNode::default() }, Vec::new()));
        }
        if is_row_index(expr) {
            return row_index();
        }
        if let Some(substitute) = expr.downcast_ref::<ScalarFunctionExpr>().and_then(substitute_call) {
            let encoded = Some(self.physical_expr_to_proto(&substitute, codec)?.encode_to_vec());
            let field = Some(protobuf::Schema::try_from(&Schema::new(vec![expr.return_field(&Schema::empty())?]))?);
            return Ok(extension_expr(ExprNode { encoded, field, ..ExprNode::default() }, Vec::new()));
        }
        let mut node = serialize_physical_expr_with_converter(expr, codec, self)?;
        node.expr_id = node.expr_id.map(|id| self.renumber_filter(id));
        if let (Some(subquery), Some(ExprType::ScalarSubquery(message))) =
            (expr.downcast_ref::<ScalarSubqueryExpr>(), &node.expr_type)
        {
            self.record_subquery(subquery.results(), message.index as usize)?;
        }
        Ok(match ExprNode::extra_of(expr)? {
            Some(extra) => extension_expr(extra, vec![node]),
            None => node,
        })
    }

    /// Renumbers a dynamic filter for this encoding. Process-wide ids would make identical plans differ.
    fn renumber_filter(&self, id: u64) -> u64 {
        let mut ids = self.filter_ids.borrow_mut();
        let index = ids.iter().position(|ids| *ids == id);
        index.unwrap_or_else(|| {
            ids.push(id);
            ids.len() - 1
        }) as u64
    }

    fn record_subquery(&self, results: &ScalarSubqueryResults, index: usize) -> Result<()> {
        let mut subqueries = self.subqueries.borrow_mut();
        let subqueries =
            subqueries.get_or_insert_with(|| Subqueries { results: results.clone(), indices: BTreeSet::new() });
        if !ScalarSubqueryResults::ptr_eq(&subqueries.results, results) {
            let what = "subqueries of several levels in one stage cannot be sent to workers".to_owned();
            return Err(DataFusionError::NotImplemented(what));
        }
        subqueries.indices.insert(index);
        Ok(())
    }
}

impl PhysicalProtoConverterExtension for PlanEncoder {
    fn execution_plan_to_proto(
        &self,
        plan: &Arc<dyn ExecutionPlan>,
        codec: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalPlanNode> {
        let (node, embed_as_bytes) = self.encode_nested(|| self.plan(plan, codec))?;
        Ok(match embed_as_bytes {
            true => extension(ExtensionNode::of_encoded(node.encode_to_vec()), Vec::new()),
            false => node,
        })
    }

    fn physical_expr_to_proto(
        &self,
        expr: &Arc<dyn PhysicalExpr>,
        codec: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalExprNode> {
        let (node, embed_as_bytes) = self.encode_nested(|| self.expr(expr, codec))?;
        Ok(match embed_as_bytes {
            true => extension_expr(ExprNode { encoded: Some(node.encode_to_vec()), ..ExprNode::default() }, Vec::new()),
            false => node,
        })
    }

    fn proto_to_execution_plan(
        &self,
        _: &PhysicalPlanNode,
        _: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Err(DataFusionError::Internal("the encoder of plans cannot decode".to_owned()))
    }

    fn proto_to_physical_expr(
        &self,
        _: &PhysicalExprNode,
        _: &Schema,
        _: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Err(DataFusionError::Internal("the encoder of expressions cannot decode".to_owned()))
    }
}

/// Decodes a plan. Operators that shared a dynamic filter when the plan was encoded share it again.
#[derive(Default)]
pub(crate) struct PlanDecoder {
    dynamic_filters: RefCell<HashMap<u64, Arc<dyn PhysicalExpr>>>,
    /// True if the plan is decoded for execution rather than for comparison. Its expressions then get size checks.
    is_for_task: bool,
    /// True while the children of an expression are decoded.
    is_in_expr: Cell<bool>,
}

impl PlanDecoder {
    pub(crate) fn for_task() -> PlanDecoder {
        PlanDecoder { is_for_task: true, ..PlanDecoder::default() }
    }
}

impl PhysicalProtoConverterExtension for PlanDecoder {
    fn proto_to_execution_plan(
        &self,
        node: &PhysicalPlanNode,
        context: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        recursion::grow_stack(|| node.try_into_physical_plan_with_context(context, self))
    }

    fn proto_to_physical_expr(
        &self,
        node: &PhysicalExprNode,
        schema: &Schema,
        context: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let is_child = self.is_in_expr.replace(true);
        let expr = recursion::grow_stack(|| parse_physical_expr_with_converter(node, schema, context, self));
        self.is_in_expr.set(is_child);
        let expr = if self.is_for_task { with_checked_operands(with_lazy_terms(expr?), !is_child)? } else { expr? };
        let Some(id) = node.expr_id else { return Ok(expr) };
        let existing = self.dynamic_filters.borrow().get(&id).cloned();
        let Some(existing) = existing else {
            self.dynamic_filters.borrow_mut().insert(id, Arc::clone(&expr));
            return Ok(expr);
        };
        let children = expr.children().into_iter().cloned().collect();
        existing.with_new_children(children)
    }

    fn execution_plan_to_proto(
        &self,
        _: &Arc<dyn ExecutionPlan>,
        _: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalPlanNode> {
        Err(DataFusionError::Internal("the decoder of plans cannot encode".to_owned()))
    }

    fn physical_expr_to_proto(
        &self,
        _: &Arc<dyn PhysicalExpr>,
        _: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalExprNode> {
        Err(DataFusionError::Internal("the decoder of expressions cannot encode".to_owned()))
    }
}

fn extension(node: ExtensionNode, inputs: Vec<PhysicalPlanNode>) -> PhysicalPlanNode {
    let extension = PhysicalExtensionNode { node: node.encode_to_vec(), inputs };
    PhysicalPlanNode { physical_plan_type: Some(PhysicalPlanType::Extension(extension)) }
}

fn extension_expr(node: ExprNode, inputs: Vec<PhysicalExprNode>) -> PhysicalExprNode {
    let extension = PhysicalExtensionExprNode { expr: node.encode_to_vec(), inputs };
    PhysicalExprNode { expr_id: None, expr_type: Some(ExprType::Extension(extension)) }
}

/// True if DataFusion's message of the literal decodes to the same literal.
fn encodes_losslessly(literal: &Literal) -> bool {
    let value = literal.value();
    if literal.return_field(&Schema::empty()).is_ok_and(|field| !field.metadata().is_empty()) {
        return false;
    }
    let is_simple_type = matches!(
        value.data_type(),
        DataType::Boolean | DataType::Int32 | DataType::Int64 | DataType::Float64 | DataType::Utf8 | DataType::Utf8View
    );
    let round_trip = || ScalarValue::try_from(&protobuf::ScalarValue::try_from(value).ok()?).ok();
    is_simple_type
        || round_trip().is_some_and(|round_trip| round_trip.data_type() == value.data_type() && round_trip == *value)
}

/// True for the column to which DataFusion rewrites `file_row_index()`.
fn is_row_index(expr: &Arc<dyn PhysicalExpr>) -> bool {
    let column = expr.downcast_ref::<CastExpr>().and_then(|cast| cast.expr().downcast_ref::<Column>());
    column.is_some_and(|column| column.name().starts_with(ROW_INDEX_COLUMN))
}

/// A call of `file_row_index()`, which the scan on the worker rewrites again.
fn row_index() -> Result<PhysicalExprNode> {
    let call = PhysicalScalarUdfNode {
        name: "file_row_index".to_owned(),
        args: Vec::new(),
        fun_definition: None,
        return_type: Some((&DataType::Int64).try_into()?),
        nullable: true,
        return_field_name: "file_row_index".to_owned(),
    };
    Ok(PhysicalExprNode { expr_id: None, expr_type: Some(ExprType::ScalarUdf(call)) })
}

impl ExprNode {
    /// The parts of `expr` that DataFusion's message leaves out, if there are any.
    fn extra_of(expr: &Arc<dyn PhysicalExpr>) -> Result<Option<ExprNode>> {
        let (field, is_safe) = if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            (cast.has_explicit_metadata().then(|| Arc::clone(cast.target_field())), cast.cast_options().safe)
        } else if let Some(function) = expr.downcast_ref::<ScalarFunctionExpr>() {
            let field = function.return_field(&Schema::empty())?;
            (Some(field).filter(|field| !field.metadata().is_empty()), false)
        } else {
            (None, false)
        };
        if field.is_none() && !is_safe {
            return Ok(None);
        }
        let field = field.map(|field| protobuf::Schema::try_from(&Schema::new(vec![field]))).transpose()?;
        Ok(Some(ExprNode { field, is_safe, ..ExprNode::default() }))
    }

    /// Restores the expression. `inputs` are the expressions that DataFusion has decoded, and `decode` decodes a
    /// message.
    pub(crate) fn restore(
        self,
        inputs: &[Arc<dyn PhysicalExpr>],
        decode: impl FnOnce(&PhysicalExprNode) -> Result<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        if let Some(encoded) = self.encoded {
            let node =
                PhysicalExprNode::decode(encoded.as_slice()).map_err(|error| malformed_plan(&error.to_string()))?;
            return match &self.field {
                Some(field) => restore_call(&decode(&node)?, field_of(field)?),
                None => decode(&node),
            };
        }
        if let Some(literal) = self.literal {
            let [(field, value)] = <[_; 1]>::try_from(scalars::decode(&literal)?)
                .map_err(|_| malformed_plan("a literal must have one value"))?;
            let metadata = Some(FieldMetadata::new_from_field(&field)).filter(|metadata| !metadata.is_empty());
            return Ok(Arc::new(Literal::new_with_metadata(value, metadata)));
        }
        let [expr] = inputs else { return Err(malformed_plan("an extension of an expression needs one input")) };
        let field = self.field.as_ref().map(field_of).transpose()?;
        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            let input = Arc::clone(cast.expr());
            let options = Some(CastOptions { safe: self.is_safe, format_options: DEFAULT_FORMAT_OPTIONS });
            return Ok(Arc::new(match field {
                Some(field) => CastExpr::new_with_target_field(input, field, options),
                None => CastExpr::new(input, cast.cast_type().clone(), options),
            }));
        }
        if let (Some(function), Some(field)) = (expr.downcast_ref::<ScalarFunctionExpr>(), field) {
            return Ok(Arc::new(ScalarFunctionExpr::new(
                function.name(),
                Arc::new(function.fun().clone()),
                function.args().to_vec(),
                field,
                Arc::new(function.config_options().clone()),
            )));
        }
        Err(malformed_plan("an extension of an expression that is neither a cast nor a function"))
    }
}

fn field_of(schema: &protobuf::Schema) -> Result<FieldRef> {
    let schema = Schema::try_from(schema)?;
    let field: Option<&Arc<Field>> = schema.fields().first();
    field.cloned().ok_or_else(|| malformed_plan("an expression without a field"))
}

/// The functions of a window operator; none for other operators.
pub(crate) fn window_exprs(plan: &Arc<dyn ExecutionPlan>) -> &[Arc<dyn WindowExpr>] {
    let bounded = plan.downcast_ref::<BoundedWindowAggExec>().map(BoundedWindowAggExec::window_expr);
    bounded.or_else(|| plan.downcast_ref::<WindowAggExec>().map(WindowAggExec::window_expr)).unwrap_or_default()
}

pub(crate) fn window_function_of(expr: &Arc<dyn WindowExpr>) -> Option<&WindowUDFExpr> {
    expr.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr().as_any().downcast_ref()
}

/// Completes DataFusion's message of a window operator: sets `ignore_nulls` for each function, and replaces reversed
/// functions with their forward forms. Returns the indices of the reversed functions.
fn set_window_flags(exprs: &[Arc<dyn WindowExpr>], window: &mut WindowAggExecNode) -> Result<Vec<u32>> {
    let mut reversed = Vec::new();
    for (index, (expr, message)) in exprs.iter().zip(&mut window.window_expr).enumerate() {
        let Some(function) = window_function_of(expr) else { continue };
        let to_error = || {
            let what = format!("the window function {} cannot be sent to workers", expr.name());
            DataFusionError::NotImplemented(what)
        };
        let WindowFlags { is_reversed, ignores_nulls } = WindowFlags::of(function).ok_or_else(to_error)?;
        message.ignore_nulls = ignores_nulls;
        if is_reversed {
            let forward =
                expr.as_any().downcast_ref::<StandardWindowExpr>().map(StandardWindowExpr::get_standard_func_expr);
            let forward = forward.and_then(|function| function.reverse_expr()).ok_or_else(to_error)?;
            let forward = forward.as_any().downcast_ref::<WindowUDFExpr>().ok_or_else(to_error)?;
            message.window_function = Some(WindowFunction::UserDefinedWindowFunction(forward.fun().name().to_owned()));
            reversed.push(index as u32);
        }
    }
    Ok(reversed)
}

/// The direction of a window function and its treatment of NULLs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowFlags {
    is_reversed: bool,
    ignores_nulls: bool,
}

impl WindowFlags {
    /// Parses the flags, which are private, from the end of the function's `Debug` output; `None` if that fails.
    pub(crate) fn of(function: &WindowUDFExpr) -> Option<WindowFlags> {
        let text = format!("{function:?}");
        for (is_reversed, ignores_nulls) in [(false, false), (false, true), (true, false), (true, true)] {
            if text.ends_with(&format!(", is_reversed: {is_reversed}, ignore_nulls: {ignores_nulls} }}")) {
                return Some(WindowFlags { is_reversed, ignores_nulls });
            }
        }
        None
    }
}

/// Reverses the functions with these indices of a window operator.
pub(crate) fn reverse_window_functions(
    plan: &Arc<dyn ExecutionPlan>,
    indices: &[u32],
) -> Result<Arc<dyn ExecutionPlan>> {
    let to_error = || malformed_plan("a window function that cannot be reversed");
    let exprs = window_exprs(plan).iter().enumerate().map(|(index, expr)| {
        if !indices.contains(&(index as u32)) {
            return Ok(Arc::clone(expr));
        }
        let forward = expr.as_any().downcast_ref::<StandardWindowExpr>().ok_or_else(to_error)?;
        let reversed = forward.get_standard_func_expr().reverse_expr().ok_or_else(to_error)?;
        let (partition_by, order_by) = (forward.partition_by(), forward.order_by());
        let frame = Arc::clone(forward.get_window_frame());
        Ok(Arc::new(StandardWindowExpr::new(reversed, partition_by, order_by, frame)) as Arc<dyn WindowExpr>)
    });
    let exprs = exprs.collect::<Result<Vec<_>>>()?;
    if let Some(window) = plan.downcast_ref::<BoundedWindowAggExec>() {
        let (input, mode) = (Arc::clone(window.input()), window.input_order_mode.clone());
        return Ok(Arc::new(BoundedWindowAggExec::try_new(exprs, input, mode, !window.partition_keys().is_empty())?));
    }
    let window = plan.downcast_ref::<WindowAggExec>().ok_or_else(to_error)?;
    let input = Arc::clone(window.input());
    Ok(Arc::new(WindowAggExec::try_new(exprs, input, !window.partition_keys().is_empty())?))
}
