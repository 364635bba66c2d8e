//! Measures outputs for the planner, without exposing them to the program.
//!
//! Once the client has received the result of a task, the scheduler no longer repeats that task's inputs if one of
//! their sources changes. A measurement only guides a plan, which is right for any rows. So its task has no inputs: it
//! runs on the worker that holds the outputs, and reads them from the store.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::common::exec_datafusion_err;
use datafusion::error::{DataFusionError, Result};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_client::{Cluster, CurrentNode};
use starling_core::ids::{NodeId, TaskId};
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::{Answer, Inspection, can_inspect, encode_item};
use crate::exec::exchange::batches_of;
use crate::exec::failure::from_client_error;
use crate::exec::metrics::StageMetrics;
use crate::python::{encode_sample, encode_statistics};

/// The outputs are measured again if one of them was lost or has moved meanwhile.
const ROUNDS_MAX: usize = 5;

/// What is measured of each output, and the type of its item.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Measure {
    /// The `StageMetrics` in this part.
    Metrics { part: u32 },
    /// The same, but an item is the sum for several outputs.
    MetricsSum { part: u32 },
    /// The indices of the columns with a NULL, as `Vec<usize>`.
    NullColumns,
    /// The number of rows and the bounds of columns.
    Statistics,
    /// An Arrow stream with about one row for so many bytes, as `Vec<u8>`.
    Sample { bytes_per_row: u64 },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OutputRequest {
    tasks: Vec<TaskId>,
    measure: Measure,
}

/// Waits for the outputs, and returns their items in order. `None` if the workers cannot measure them in this way.
///
/// # Errors
/// One of the tasks has failed.
pub(crate) async fn measure_outputs<T: DeserializeOwned + Send + 'static>(
    cluster: &Cluster,
    outputs: &[Future<Parts>],
    measure: Measure,
) -> Result<Option<Vec<T>>> {
    wait_for_all(outputs).await?;
    if can_inspect(cluster) {
        for _ in 0..ROUNDS_MAX {
            if let Some(items) = measure_once(cluster, outputs, measure).await? {
                return Ok(Some(items));
            }
            wait_for_all(outputs).await?;
        }
    }
    Ok(None)
}

/// Waits until all tasks are done, or one has failed.
pub(crate) async fn wait_for_all<T>(tasks: &[Future<T>]) -> Result<()> {
    let completions: FuturesUnordered<_> = tasks.iter().map(Future::wait).collect();
    completions.try_collect::<()>().await.map_err(from_client_error)
}

async fn measure_once<T: DeserializeOwned + Send + 'static>(
    cluster: &Cluster,
    outputs: &[Future<Parts>],
    measure: Measure,
) -> Result<Option<Vec<T>>> {
    let replicas = cluster.who_has(outputs).await.map_err(from_client_error)?;
    let holders: HashMap<TaskId, Vec<NodeId>> = replicas.into_iter().map(|(task, nodes, _)| (task, nodes)).collect();
    let mut by_holder: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (index, output) in outputs.iter().enumerate() {
        let Some(node) = holders.get(&output.task()).and_then(|nodes| nodes.first()) else { return Ok(None) };
        by_holder.entry(*node).or_default().push(index);
    }
    let group_len = outputs.len().div_ceil(cluster.nthreads().max(1) as usize);
    let (mut groups, mut answers) = (Vec::new(), Vec::new());
    for (node, indices) in &by_holder {
        for group in indices.chunks(group_len) {
            let tasks = group.iter().map(|index| outputs[*index].task()).collect();
            let inspection = Inspection::Outputs(OutputRequest { tasks, measure });
            answers.push(inspection.submit::<T>(cluster, Some(std::slice::from_ref(node))));
            groups.push(group.to_vec());
        }
    }
    let answers = join_all(answers).await;
    let mut items = BTreeMap::new();
    for (group, answer) in groups.into_iter().zip(answers) {
        let Some(answer) = answer else { return Ok(None) };
        items.extend(group.into_iter().zip(answer));
    }
    Ok(Some(items.into_values().collect()))
}

impl OutputRequest {
    pub(super) fn answer(&self) -> Result<Answer> {
        if let Measure::MetricsSum { part } = self.measure {
            let mut sum = StageMetrics::default();
            for task in &self.tasks {
                sum.merge(read_metrics(*task, part)?);
            }
            return Ok(vec![encode_item(&sum)?]);
        }
        self.tasks.iter().map(|task| self.measure_output(*task)).collect()
    }

    fn measure_output(&self, task: TaskId) -> Result<Vec<u8>> {
        match self.measure {
            Measure::Metrics { part } | Measure::MetricsSum { part } => encode_item(&read_metrics(task, part)?),
            Measure::NullColumns => encode_item(&null_columns(&*read_part(task, 0)?)?),
            Measure::Statistics => encode_statistics(&*read_part(task, 0)?),
            Measure::Sample { bytes_per_row } => encode_sample(&*read_part(task, 0)?, bytes_per_row),
        }
    }
}

/// An output of this worker, in which the other parts may be absent.
fn read_part(task: TaskId, part: u32) -> Result<Arc<Parts>> {
    let absent = || exec_datafusion_err!("this worker does not hold the output of {task}");
    let node = CurrentNode::get().ok_or_else(absent)?;
    let output = node.store().get_part(task, part).map_err(|error| DataFusionError::External(Box::new(error)))?;
    output.ok_or_else(absent)?.get::<Parts>().map_err(|error| DataFusionError::External(Box::new(error)))
}

fn read_metrics(task: TaskId, part: u32) -> Result<StageMetrics> {
    let metrics = read_part(task, part)?.get::<StageMetrics>(part as usize);
    let metrics = metrics.map_err(|error| DataFusionError::External(Box::new(error)))?;
    Ok(metrics.map(Arc::unwrap_or_clone).unwrap_or_default())
}

fn null_columns(output: &Parts) -> Result<Vec<usize>> {
    let (batches, mut indices) = (batches_of(output, 0)?, BTreeSet::new());
    for batch in batches.iter() {
        let batch = batch?;
        indices.extend((0..batch.num_columns()).filter(|index| batch.column(*index).null_count() > 0));
    }
    Ok(indices.into_iter().collect())
}
