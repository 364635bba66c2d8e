//! Scatter: transfers values from the client to workers.

use smallvec::SmallVec;
use starling_core::ids::{NodeId, TaskId, WorkerId};
use starling_core::wire::ResultAt;
use starling_runtime::mesh::{Mesh, MeshError};
use starling_runtime::task::ClientError;
use starling_runtime::value::Encoded;
use tokio::sync::oneshot;

use super::writer::Queued;
use super::{JobClient, JobState};
use starling_link::TRY_AGAIN;
use starling_link::background::spawn;

impl JobClient {
    /// Puts a value on `copies` workers, chosen round-robin from `candidates`, or from all workers if that is empty. If
    /// a worker rejects the value, the next one is tried. Returns the value's id and a receiver for the outcome. The
    /// transfer continues if the receiver is dropped, because later messages in the queue wait for it.
    pub(crate) fn scatter(
        &self,
        value: Encoded,
        candidates: &[WorkerId],
        copies: usize,
    ) -> (TaskId, oneshot::Receiver<Result<(), ClientError>>) {
        let (placed, placed_rx) = oneshot::channel();
        let (done, outcome) = oneshot::channel();
        let (task, targets) = {
            let mut state = self.lock();
            if let Err(error) = self.check_not_viewer("scatter").and_then(|()| state.check_not_lost()) {
                // The receiver is returned in the next line.
                let _ = done.send(Err(error.clone()));
                return (TaskId::new(self.job, state.fail_unsent(error)), outcome);
            }
            let index = state.next_index();
            let targets = state.next_targets(candidates);
            state.queue.push_back(Queued::Scatter { index, placed: placed_rx });
            (TaskId::new(self.job, index), targets)
        };
        self.queued.notify_one();
        let (mesh, weak_self) = (self.mesh.clone(), self.weak_self.clone());
        spawn(async move {
            let nbytes = value.nbytes();
            let put = put_on(&mesh, task, value, targets, copies).await.map_err(|refusal| refusal.error);
            if let Some(client) = weak_self.upgrade() {
                // The scheduler sends a message about a scattered value only if the value is lost.
                let result = put.clone().map(|workers| ResultAt::Workers(SmallVec::from(workers)));
                client.lock().settle(task.index, result);
            }
            // Sent after recording the outcome, so that a loss report cannot overtake it.
            let _ = placed.send(put.as_ref().ok().map(|workers| (workers.clone(), nbytes)));
            let _ = done.send(put.map(drop));
        });
        (task, outcome)
    }
}

impl JobState {
    /// The workers in `candidates`, or all workers if that is empty, rotated for round-robin placement.
    pub(super) fn next_targets(&mut self, candidates: &[WorkerId]) -> Vec<(WorkerId, NodeId)> {
        let all = self.workers.iter().filter(|(worker, _)| candidates.is_empty() || candidates.contains(worker));
        let mut targets: Vec<_> = all.map(|(&worker, info)| (worker, info.node)).collect();
        if !targets.is_empty() {
            let offset = self.next_scatter % targets.len();
            targets.rotate_left(offset);
        }
        self.next_scatter = self.next_scatter.wrapping_add(1);
        targets
    }
}

/// The reason why no worker accepted a value.
pub(super) struct PutFailure {
    pub(super) error: ClientError,
    /// True if retrying cannot help, for example because the value is too large.
    pub(super) is_final: bool,
}

/// Puts a value on the first of these workers that accept it, until there are `copies` copies.
pub(super) async fn put_on(
    mesh: &Mesh,
    task: TaskId,
    value: Encoded,
    targets: Vec<(WorkerId, NodeId)>,
    copies: usize,
) -> Result<Vec<WorkerId>, PutFailure> {
    let (mut reason, mut is_final) = ("there are no workers".to_owned(), !targets.is_empty());
    let mut holders = Vec::new();
    for (worker, node) in targets {
        if holders.len() >= copies {
            break;
        }
        match mesh.put(node, task, value.clone()).await {
            Ok(()) => holders.push(worker),
            Err(error) => {
                tracing::warn!(%task, %node, %error, "a value could not be put on a worker");
                is_final &= match &error {
                    MeshError::PutRefused { why: reason, .. } => !reason.ends_with(TRY_AGAIN),
                    error => matches!(error, MeshError::TooLarge { .. }),
                };
                reason = error.to_string();
            }
        }
    }
    if holders.is_empty() { Err(PutFailure { error: ClientError::NotPlaced(reason), is_final }) } else { Ok(holders) }
}
