//! Fuzz target for decoding stage plans with Starling's own operators.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, Partitioning, PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use starling_testing::fuzzing::decoder;

use super::{decode, encode};
use crate::exec::exchange::{ExchangeRead, ExchangeSourceExec};
use crate::plan::key_filters::{KeyFilterExec, KeySetExec};

starling_testing::watch_allocations!();

static CONTEXT: LazyLock<TaskContext> = LazyLock::new(TaskContext::default);

decoder!(stage_plan, "tables", samples().expect("the samples are valid plans"));

fn stage_plan(bytes: &[u8]) {
    drop(decode(bytes, &CONTEXT));
}

fn samples() -> datafusion::error::Result<Vec<bytes::Bytes>> {
    let schema = Arc::new(Schema::new(vec![Field::new("key", DataType::Int64, true)]));
    let key: Arc<dyn PhysicalExpr> = Arc::new(Column::new("key", 0));
    let sorted = EquivalenceProperties::new_with_orderings(schema, [[PhysicalSortExpr::new_default(Arc::clone(&key))]]);
    let source: Arc<dyn ExecutionPlan> =
        Arc::new(ExchangeSourceExec::new(0, 2, ExchangeRead::MergePart, sorted, Partitioning::Hash(vec![key], 2)));
    let keys: Arc<dyn ExecutionPlan> = Arc::new(KeySetExec::try_new(Arc::clone(&source), 0)?);
    let filter: Arc<dyn ExecutionPlan> = Arc::new(KeyFilterExec::try_new(Arc::clone(&keys), Arc::clone(&source), 0)?);
    let checked = |plan| {
        let bytes = encode(&plan)?.to_wire_bytes()?;
        decode(&bytes, &CONTEXT)?;
        Ok(bytes)
    };
    // The values of subqueries, whose first message claims to have 2 GiB.
    let overlong_values = bytes::Bytes::from_static(&[8, 0, 0, 0, 255, 255, 255, 255, 255, 255, 255, 127]);
    [source, keys, filter].into_iter().map(checked).chain([Ok(overlong_values)]).collect()
}

#[test]
fn the_index_of_a_subquery_does_not_decide_the_size_of_an_allocation() {
    let value = (Field::new(u32::MAX.to_string(), DataType::Int64, true), 1_i64.into());
    let values = super::scalars::encode(vec![value]).unwrap();
    let error = decode(&[&(values.len() as u32).to_le_bytes(), &values[..]].concat(), &CONTEXT).unwrap_err();
    assert!(error.to_string().contains("too many subqueries"), "{error}");
}
