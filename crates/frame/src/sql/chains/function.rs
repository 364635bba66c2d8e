//! The function `operator_chain`, a flat form of nested binary operators: `operator_chain('+ -', a, b, c)` is
//! `a + b - c`. Each step uses DataFusion's operator and coercions, so values, types and errors match the nested
//! expression. The analyzer writes `+!` for a step that must fail on integer overflow.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt::{self, Write};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, ScalarValue, plan_datafusion_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::functions_nested::planner::NestedFunctionPlanner;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility, binary_expr, col, lit,
};
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, create_physical_expr};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use crate::exec::value_size::check_operand;
use crate::semantics::with_checked_operators;

pub(super) const NAME: &str = "operator_chain";

const CHECKED: char = '!';

static OPERATORS: [(&str, BinaryOperator, Operator); 9] = [
    ("+", BinaryOperator::Plus, Operator::Plus),
    ("-", BinaryOperator::Minus, Operator::Minus),
    ("*", BinaryOperator::Multiply, Operator::Multiply),
    ("/", BinaryOperator::Divide, Operator::Divide),
    ("%", BinaryOperator::Modulo, Operator::Modulo),
    ("||", BinaryOperator::StringConcat, Operator::StringConcat),
    ("&", BinaryOperator::BitwiseAnd, Operator::BitwiseAnd),
    ("|", BinaryOperator::BitwiseOr, Operator::BitwiseOr),
    ("BIT_XOR", BinaryOperator::BitwiseXor, Operator::BitwiseXor),
];

/// The operator's symbol in column names; `None` if chains do not support it.
pub(super) fn symbol_of(operator: &BinaryOperator) -> Option<&'static str> {
    OPERATORS.iter().find(|(_, parsed, _)| parsed == operator).map(|(symbol, ..)| *symbol)
}

pub(crate) fn chain_function() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(OperatorChain(Signature::variadic_any(Volatility::Immutable))))
}

pub(crate) fn is_chain(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.inner().is::<OperatorChain>())
}

/// Marks the steps of a chain with integers that may overflow. Returns false if the expression has no such step.
pub(crate) fn check_steps(expr: &mut Expr, schema: &DFSchema) -> Result<bool> {
    let (true, Expr::ScalarFunction(call)) = (is_chain(expr), expr) else { return Ok(false) };
    let [Expr::Literal(symbols, _), terms @ ..] = &call.args[..] else { return Ok(false) };
    let symbols = split_symbols(symbols, terms.len().saturating_sub(1))?;
    let may_overflow = |symbol: &&str| matches!(*symbol, "+" | "-" | "*");
    let may_be_integer = |term: &Expr| match term.get_type(schema) {
        Ok(DataType::Dictionary(_, values)) => values.is_integer(),
        data_type => data_type.is_ok_and(|data_type| data_type.is_integer()),
    };
    if !symbols.iter().any(may_overflow) || !terms.iter().any(may_be_integer) {
        return Ok(false);
    }
    let mark = |symbol: &str| if may_overflow(&symbol) { format!("{symbol}{CHECKED}") } else { symbol.to_owned() };
    call.args[0] = lit(symbols.into_iter().map(mark).collect::<Vec<_>>().join(" "));
    Ok(true)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OperatorChain(Signature);

impl ScalarUDFImpl for OperatorChain {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let [Expr::Literal(symbols, _), first, terms @ ..] = args else { return Ok(NAME.to_owned()) };
        let mut name = first.schema_name().to_string();
        for (symbol, term) in split_symbols(symbols, terms.len())?.into_iter().zip(terms) {
            write!(name, " {} {}", symbol.trim_end_matches(CHECKED), term.schema_name())?;
        }
        Ok(name)
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Err(wrong_arguments())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let ([Some(symbols), ..], [_, first, terms @ ..]) = (args.scalar_arguments, args.arg_fields) else {
            return Err(wrong_arguments());
        };
        let (mut steps, mut data_type) = (StepCache::default(), first.data_type().clone());
        for (symbol, term) in split_symbols(symbols, terms.len())?.into_iter().zip(terms) {
            data_type = steps.get(data_type, symbol, term.data_type().clone())?.data_type.clone();
        }
        let is_nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(NAME, data_type, is_nullable)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        fold_terms(args.args.into_iter().map(Ok), args.number_rows)
    }
}

fn wrong_arguments() -> DataFusionError {
    plan_datafusion_err!("{NAME} takes a string of operators and their terms, as in {NAME}('+ -', a, b, c)")
}

fn split_symbols(symbols: &ScalarValue, count: usize) -> Result<Vec<&str>> {
    let symbols = symbols.try_as_str().flatten().map(|text| text.split_ascii_whitespace().collect::<Vec<_>>());
    symbols.filter(|symbols| symbols.len() == count).ok_or_else(wrong_arguments)
}

fn fold_terms(mut args: impl ExactSizeIterator<Item = Result<ColumnarValue>>, rows: usize) -> Result<ColumnarValue> {
    let (Some(Ok(ColumnarValue::Scalar(symbols))), Some(first)) = (args.next(), args.next()) else {
        return Err(wrong_arguments());
    };
    let (mut steps, mut accumulator) = (StepCache::default(), first?);
    for (symbol, term) in split_symbols(&symbols, args.len())?.into_iter().zip(args) {
        let term = term?;
        check_operand(symbol, &accumulator, rows)?;
        check_operand(symbol, &term, rows)?;
        let step = steps.get(accumulator.data_type(), symbol, term.data_type())?;
        let operands = vec![accumulator.into_array(rows)?, term.into_array(rows)?];
        accumulator = step.expr.evaluate(&RecordBatch::try_new(Arc::clone(&step.operands), operands)?)?;
    }
    Ok(accumulator)
}

/// The steps of a chain, each planned once for its operator and the types of its operands.
#[derive(Default)]
struct StepCache<'a>(HashMap<(DataType, &'a str, DataType), ChainStep>);

impl<'a> StepCache<'a> {
    fn get(&mut self, left: DataType, symbol: &'a str, right: DataType) -> Result<&ChainStep> {
        Ok(match self.0.entry((left, symbol, right)) {
            Entry::Occupied(existing) => existing.into_mut(),
            Entry::Vacant(new) => {
                let step = ChainStep::plan(&new.key().0, symbol, &new.key().2)?;
                new.insert(step)
            }
        })
    }
}

/// One operator over a batch of two columns.
struct ChainStep {
    operands: SchemaRef,
    expr: Arc<dyn PhysicalExpr>,
    data_type: DataType,
}

impl ChainStep {
    fn plan(left: &DataType, symbol: &str, right: &DataType) -> Result<ChainStep> {
        let (is_checked, symbol) = (symbol.ends_with(CHECKED), symbol.trim_end_matches(CHECKED));
        let (_, parsed, operator) =
            OPERATORS.iter().find(|(existing, ..)| *existing == symbol).ok_or_else(wrong_arguments)?;
        let fields = vec![Field::new("a", left.clone(), true), Field::new("b", right.clone(), true)];
        let operands = Arc::new(Schema::new(fields));
        let schema = DFSchema::try_from(Arc::clone(&operands))?;
        let raw = RawBinaryExpr { op: parsed.clone(), left: col("a"), right: col("b") };
        let expr = match NestedFunctionPlanner.plan_binary_op(raw, &schema)? {
            PlannerResult::Planned(list_expr) => list_expr,
            PlannerResult::Original(raw) => binary_expr(raw.left, *operator, raw.right),
        };
        let expr = expr.rewrite(&mut TypeCoercionRewriter::new(&schema))?.data;
        let expr = if is_checked { with_checked_operators(expr, &schema)?.data } else { expr };
        let expr = create_physical_expr(&expr, &schema, &ExecutionProps::new(), &PhysicalPlanningContext::default())?;
        Ok(ChainStep { data_type: expr.data_type(&operands)?, operands, expr })
    }
}

/// Makes a chain evaluate one term at a time. A scalar function would materialize all of its arguments at once. Other
/// expressions are returned unchanged.
pub(crate) fn with_lazy_terms(expr: Arc<dyn PhysicalExpr>) -> Arc<dyn PhysicalExpr> {
    match ScalarFunctionExpr::try_downcast_func::<OperatorChain>(&*expr) {
        Some(_) => Arc::new(LazyChain(expr)),
        None => expr,
    }
}

#[derive(Debug, Eq)]
struct LazyChain(Arc<dyn PhysicalExpr>);

impl PartialEq for LazyChain {
    fn eq(&self, other: &LazyChain) -> bool {
        self.0.eq(&other.0)
    }
}

impl std::hash::Hash for LazyChain {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl fmt::Display for LazyChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl PhysicalExpr for LazyChain {
    fn return_field(&self, input: &Schema) -> Result<FieldRef> {
        self.0.return_field(input)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        fold_terms(self.children().into_iter().map(|arg| arg.evaluate(batch)), batch.num_rows())
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.0.children()
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(LazyChain(Arc::clone(&self.0).with_new_children(children)?)))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_sql(f)
    }
}
