//! Questions that workers answer while a query is planned: about files, and about the outputs that they hold.
//!
//! An inspection is the whole plan of a stage's task. It has no errors of its own: without an answer, the caller takes
//! a way that needs no inspection, and reports that way's errors.

pub(crate) mod outputs;

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, LargeBinaryArray, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, Partitioning};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::future::BoxFuture;
use futures::{FutureExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_runtime::parts::Parts;
use starling_runtime::task::{Call, Future};
use starling_runtime::value::Buffer;

use self::outputs::OutputRequest;
use super::exchange::batches_of;
use super::failure::from_client_error;
use super::stage::{StageCall, stage};
use crate::codec;
use crate::plan::node_macros::fixed_node_methods;
use crate::read::tables::FileRequest;

/// Planning waits for these tasks, so they run ahead of queued ones.
const PRIORITY: i32 = 1 << 20;

/// The items of an answer, each in postcard. There is at least one.
pub(crate) type Answer = Vec<Vec<u8>>;

pub(crate) fn encode_item<T: Serialize>(item: &T) -> Result<Vec<u8>> {
    postcard::to_allocvec(item).map_err(|error| DataFusionError::External(Box::new(error)))
}

fn decode_item<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    postcard::from_bytes(bytes).map_err(|error| DataFusionError::External(Box::new(error)))
}

/// True if the cluster has workers.
pub(crate) fn can_inspect(cluster: &Cluster) -> bool {
    cluster.nthreads() > 0
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Inspection {
    Files(FileRequest),
    Outputs(OutputRequest),
}

impl Inspection {
    /// Submits the task at once, preferably to one of `nodes`. The future gives the items of the answer, if any.
    pub(crate) fn submit<T: DeserializeOwned + Send + 'static>(
        self,
        cluster: &Cluster,
        nodes: Option<&[NodeId]>,
    ) -> BoxFuture<'static, Option<Vec<T>>> {
        let task = self.into_call().map(|call| match nodes {
            Some(nodes) => cluster.submit(call.workers(nodes.iter().map(NodeId::hex)).allow_other_workers()),
            None => cluster.submit(call),
        });
        let answer = async move {
            let task = task?;
            let output = task.result().await.map_err(from_client_error)?;
            decode_answer::<T>(&output)
        };
        let or_none = |answer: Result<Vec<T>>| {
            let items = answer.inspect_err(|error| tracing::debug!(%error, "an inspection has no answer")).ok();
            items.filter(|items| !items.is_empty())
        };
        answer.map(or_none).boxed()
    }

    fn into_call(self) -> Result<Call<Parts>> {
        let label = match &self {
            Inspection::Files(request) => request.label(),
            Inspection::Outputs(_) => "measure outputs",
        };
        let plan: Arc<dyn ExecutionPlan> = Arc::new(InspectionExec::new(self));
        let call = StageCall {
            plan: Some(Buffer(codec::encode(&plan)?.to_wire_bytes()?)),
            settings: Arc::default(),
            partition: 0,
            tasks: 1,
            exchanges: Vec::new(),
            wants_metrics: false,
            write: None,
        };
        let (plans, outputs) = (Vec::<Future<Buffer>>::new(), Vec::<Future<Parts>>::new());
        Ok(stage::task(call, plans, outputs.clone(), outputs).label(label).priority(PRIORITY))
    }
}

fn decode_answer<T: DeserializeOwned>(output: &Parts) -> Result<Vec<T>> {
    let (batches, mut items) = (batches_of(output, 0)?, Vec::new());
    for batch in batches.iter() {
        let batch = batch?;
        let Some(column) = batch.columns().first().and_then(|column| column.as_binary_opt::<i64>()) else { continue };
        for row in 0..column.len() {
            items.push(decode_item(column.value(row))?);
        }
    }
    Ok(items)
}

/// Runs an inspection, and returns a row for each item of its answer.
#[derive(Debug)]
pub(crate) struct InspectionExec {
    inspection: Inspection,
    properties: Arc<PlanProperties>,
}

impl InspectionExec {
    fn new(inspection: Inspection) -> InspectionExec {
        let schema = Arc::new(Schema::new(vec![Field::new("item", DataType::LargeBinary, false)]));
        let (equivalence, single) = (EquivalenceProperties::new(schema), Partitioning::UnknownPartitioning(1));
        let properties = PlanProperties::new(equivalence, single, EmissionType::Final, Boundedness::Bounded);
        InspectionExec { inspection, properties: Arc::new(properties) }
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        encode_item(&self.inspection)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<InspectionExec> {
        decode_item(bytes).map(InspectionExec::new)
    }
}

impl DisplayAs for InspectionExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for InspectionExec {
    fn name(&self) -> &'static str {
        "InspectionExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fixed_node_methods!();

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (inspection, schema) = (self.inspection.clone(), self.schema());
        let batch = async move {
            let answer = match inspection {
                Inspection::Files(request) => request.answer(context).await,
                Inspection::Outputs(request) => request.answer(),
            };
            // A failed task would count against its worker, and appear as an error on the dashboard.
            let answer = answer.inspect_err(|error| tracing::debug!(%error, "an inspection failed"));
            let column: ArrayRef = Arc::new(LargeBinaryArray::from_iter_values(answer.unwrap_or_default()));
            RecordBatch::try_new(schema, vec![column]).map_err(DataFusionError::from)
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(batch.boxed()))))
    }
}
