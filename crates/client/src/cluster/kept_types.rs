//! Records the types of kept outputs, so that the reader of a detached job or a data set cannot take them for others.
//!
//! A value of a plain type such as `i64` has no layout, which keeps small tasks cheap. So the client that keeps such
//! values stores their layouts in a variable of the cluster, and the client that forgets them deletes it. Outputs that
//! 0.5.0 has kept have no such record, and 0.5.0 never reads one.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::ids::TaskId;
use starling_core::wire::KeptName;
use starling_runtime::task::items::key_hash;
use starling_runtime::task::{ClientError, Future};
use starling_runtime::value::{OutputType, TaskOutput};
use tokio::time::timeout;

use super::Cluster;
use crate::coordination::{CoordinationError, Variable};

/// The prefix of the names of the variables that have the types of kept outputs.
pub const TYPE_RECORD_PREFIX: &str = "$types ";
/// The longest wait for a change of a record, as while the voters' disks are full.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Consecutive outputs of one type.
#[derive(Clone, Serialize, Deserialize)]
struct TypeRun {
    outputs: usize,
    /// `None` if the type is not known, or if its values have their own layouts.
    written: Option<WrittenType>,
}

#[derive(Clone, Serialize, Deserialize)]
struct WrittenType {
    name: String,
    layout: Bytes,
}

fn group_into_runs(types: &[Option<OutputType>]) -> Vec<TypeRun> {
    let describe = |output: OutputType| {
        Some(WrittenType { name: output.name().to_owned(), layout: Bytes::from_static(output.layout()?) })
    };
    let runs = types.chunk_by(|left, right| left.map(OutputType::name) == right.map(OutputType::name));
    let to_run = |run: &[Option<OutputType>]| TypeRun {
        outputs: run.len(),
        written: run[0].filter(|output| !output.describes_itself()).and_then(describe),
    };
    runs.map(to_run).collect()
}

async fn within_timeout<T>(
    change: impl std::future::Future<Output = Result<T, CoordinationError>>,
) -> Result<T, CoordinationError> {
    let no_answer = |_| CoordinationError::SchedulerLost(format!("no answer within {CHANGE_TIMEOUT:?}"));
    timeout(CHANGE_TIMEOUT, change).await.map_err(no_answer)?
}

impl Cluster {
    /// The record of the outputs that are kept under this name. `None` before the client has connected.
    ///
    /// The name of a data set may be taken, or be used again, so its record also depends on its tasks.
    fn type_record(&self, name: &KeptName, tasks: &[TaskId]) -> Option<Variable<Vec<TypeRun>>> {
        self.route()?;
        let suffix = match name {
            KeptName::Job(job) => job.0.to_string(),
            KeptName::DataSet(name) => {
                let hash = key_hash(&postcard::to_stdvec(&(name, tasks)).ok()?);
                format!("{} {hash:016x}", tasks.first()?.job.0)
            }
        };
        Some(self.variable(format!("{TYPE_RECORD_PREFIX}{suffix}")))
    }

    /// Stores the types of kept outputs, in their order. A detached job needs no `tasks`. The outputs are worth more
    /// than their check, so a failure is only logged.
    pub(super) async fn record_types(&self, name: &KeptName, tasks: &[TaskId], types: &[Option<OutputType>]) {
        let runs = group_into_runs(types);
        if runs.iter().any(|run| run.written.is_some())
            && let Some(record) = self.type_record(name, tasks)
            && let Err(error) = within_timeout(record.set(&runs)).await
        {
            tracing::warn!(%name, %error, "the types of kept outputs are not recorded, so their readers are not checked");
        }
    }

    /// Deletes the record of outputs that are not kept any more.
    pub(super) async fn forget_types(&self, name: &KeptName, tasks: &[TaskId]) {
        if let Some(record) = self.type_record(name, tasks)
            && let Err(error) = within_timeout(record.delete()).await
        {
            tracing::debug!(%name, %error, "the record of the types of forgotten outputs is not deleted");
        }
    }

    /// As [`Cluster::forget_types`], unless these outputs are still kept.
    pub(super) async fn forget_types_unless_kept(&self, name: &KeptName, tasks: &[TaskId]) {
        let is_other_data_set = |kept: Vec<TaskId>| matches!(name, KeptName::DataSet(_)) && kept != tasks;
        if self.type_record(name, tasks).is_some()
            && self.client.persisted_tasks(name.clone()).await.is_ok_and(|kept| kept.is_none_or(is_other_data_set))
        {
            self.forget_types(name, tasks).await;
        }
    }

    /// Makes each future fail whose kept output would be misread as a `T`.
    pub(super) async fn check_types<T: TaskOutput>(
        &self,
        name: &KeptName,
        futures: Vec<Future<T>>,
    ) -> Result<Vec<Future<T>>, ClientError> {
        let tasks: Vec<TaskId> = futures.iter().map(Future::task).collect();
        let (Some(expected), Some(record)) = (T::TYPE, self.type_record(name, &tasks)) else { return Ok(futures) };
        let runs = record.try_get().await.map_err(|error| match error {
            CoordinationError::Codec(error) => ClientError::Codec(error),
            CoordinationError::SchedulerLost(reason) => ClientError::SchedulerLost(reason),
            error => ClientError::SchedulerLost(format!("the types of {name} cannot be read: {error}")),
        })?;
        let (mut unchecked, mut checked) = (futures.into_iter(), Vec::with_capacity(tasks.len()));
        let subject = format!("an output of {name}");
        for TypeRun { outputs, written } in runs.unwrap_or_default() {
            let error =
                written.and_then(|written| expected.check_reads(&subject, &written.name, &written.layout).err());
            checked.extend(unchecked.by_ref().take(outputs).map(|future| match &error {
                Some(error) => future.mistyped(error.clone()),
                None => future,
            }));
        }
        checked.extend(unchecked);
        Ok(checked)
    }
}
