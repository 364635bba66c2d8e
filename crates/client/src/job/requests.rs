//! Requests to the scheduler: cancelling and explaining tasks, moving outputs, and retiring workers.
//!
//! A token correlates each request with its reply. Requests share the queue with tasks, so the scheduler has seen every
//! task submitted before a request.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use starling_core::explain::Explanation;
use starling_core::ids::{NodeId, TaskId, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply};
use starling_core::wire::{FromClient, ToClient, WorkerInfo};
use starling_runtime::task::ClientError;
use tokio::sync::oneshot;

use super::writer::Queued;
use super::{FIRST_UNSENT_INDEX, IDS_MAX, JobClient, PendingRequest};

/// The maximum number of workers that an error names.
const LISTED_WORKERS_MAX: usize = 16;

pub(crate) type WhoHas = Vec<(TaskId, Vec<WorkerId>, u64)>;

/// Unregisters a pending request when its caller stops waiting.
struct RequestGuard<'a> {
    client: &'a JobClient,
    token: u64,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        let pending = self.client.lock().pending_requests.remove(&self.token);
        // Dropped outside the lock, because dropping the request may wake a task.
        drop(pending);
    }
}

impl JobClient {
    /// Like [`JobClient::request`], for a base message that is answered by one.
    pub(super) async fn ask(&self, message: impl FnOnce(u64) -> FromClient) -> Result<ToClient, ClientError> {
        base_reply(self.request(|token| message(token).into()).await?)
    }

    /// Sends a request with a new token, and waits for the reply.
    pub(super) async fn request(&self, message: impl FnOnce(u64) -> ClientMessage) -> Result<ClientReply, ClientError> {
        let token = self.lock().next_token();
        self.request_boxed(token, message(token)).await
    }

    #[inline(never)]
    fn request_boxed(&self, token: u64, message: ClientMessage) -> BoxFuture<'_, Result<ClientReply, ClientError>> {
        Box::pin(self.send_request(token, message))
    }

    async fn send_request(&self, token: u64, message: ClientMessage) -> Result<ClientReply, ClientError> {
        self.check_allowed(&message)?;
        let (answer, reply_rx) = oneshot::channel();
        let guard = {
            let mut state = self.lock();
            state.check_not_lost()?;
            state.pending_requests.insert(token, PendingRequest { message: message.clone(), answer });
            state.queue.push_back(Queued::Message(message));
            RequestGuard { client: self, token }
        };
        self.queued.notify_one();
        let answer = reply_rx.await.map_err(|_| self.scheduler_lost());
        drop(guard);
        answer
    }

    /// The workers that hold these outputs, according to the scheduler.
    pub(crate) async fn who_has(&self, tasks: &[TaskId]) -> Result<WhoHas, ClientError> {
        let mut locations = Vec::new();
        for tasks in tasks.chunks(IDS_MAX) {
            match self.ask(|token| FromClient::WhoHas { token, tasks: tasks.to_vec() }).await? {
                ToClient::WhoHas { holders, .. } => locations.extend(holders),
                _ => return Err(unexpected_reply()),
            }
        }
        Ok(locations)
    }

    /// Explains the state of a task. The error is that of a task that could not be submitted.
    pub(crate) async fn explain(&self, task: TaskId) -> Result<Explanation, ClientError> {
        if let Some(error) = self.unsent_failure_of(task) {
            return Err(error);
        }
        match self.request(|token| FromClient::Explain { token, task }.into()).await? {
            ClientReply::Explained { explanation, .. } => {
                Ok(super::function_names::name_in_explanation(explanation.into()))
            }
            _ => Err(unexpected_reply()),
        }
    }

    /// Copies each output to `copies` workers, and returns the number of new copies.
    pub(crate) async fn replicate(&self, tasks: &[TaskId], copies: u32) -> Result<u64, ClientError> {
        let mut total = MovedOutputs::default();
        for tasks in tasks.chunks(IDS_MAX) {
            let tasks = tasks.to_vec();
            total.add(self.ask(|token| FromClient::Replicate { token, tasks, copies }).await?)?;
        }
        total.into_result()
    }

    /// Moves outputs from full workers to empty ones, and returns the number of moved outputs.
    pub(crate) async fn rebalance(&self) -> Result<u64, ClientError> {
        let mut total = MovedOutputs::default();
        total.add(self.ask(|token| FromClient::Rebalance { token }).await?)?;
        total.into_result()
    }

    /// Retires workers, and returns the number of outputs that were moved off them.
    pub(crate) async fn retire(&self, names: &[String]) -> Result<u64, ClientError> {
        let workers = self.find(names)?;
        let mut total = MovedOutputs::default();
        total.add(self.ask(|token| FromClient::Retire { token, workers }).await?)?;
        total.into_result()
    }

    /// Retires workers if no data would be lost. Does not wait.
    pub(crate) fn shrink(&self, nodes: Vec<NodeId>) {
        self.queue_messages([ClientMessage::Shrink { nodes }]);
    }

    /// Finds workers, each by name or node id prefix.
    pub(crate) fn find(&self, names: &[String]) -> Result<Vec<WorkerId>, ClientError> {
        find_workers(&self.workers(), names)
    }

    /// The error for an unknown worker, which lists the known workers.
    pub(crate) fn no_such_worker(&self, name: &str) -> ClientError {
        ClientError::NoSuchWorker { name: name.to_owned(), known: format_workers(self.workers().values()) }
    }

    /// Cancels tasks. Ignores tasks of other jobs, and tasks that were never sent.
    pub(crate) fn cancel_tasks(&self, tasks: impl IntoIterator<Item = TaskId>) {
        let is_sent = |task: &TaskId| task.job == self.job && task.index < FIRST_UNSENT_INDEX;
        let tasks: Vec<TaskId> = tasks.into_iter().filter(is_sent).collect();
        self.lock().mark_cancelled(tasks.iter().map(|task| task.index));
        self.queue_messages(tasks.chunks(IDS_MAX).map(|tasks| FromClient::Cancel { tasks: tasks.to_vec() }));
    }

    /// Cancels all unfinished tasks. If the queue is stalled by backpressure, tasks already at the scheduler are
    /// cancelled immediately, and queued tasks after they are sent.
    pub(crate) fn cancel_job(&self) {
        let message = FromClient::CancelJob { job: self.job };
        let mut state = self.lock();
        let indices: Vec<u32> = state.tasks.keys().copied().filter(|index| *index < FIRST_UNSENT_INDEX).collect();
        state.mark_cancelled(indices.into_iter());
        if state.is_backpressured() {
            state.urgent = Some(message.clone().into());
        }
        drop(state);
        self.queue_messages([message]);
    }

    /// Queues one-way messages. They are dropped for a viewer, which has no tasks to cancel.
    pub(super) fn queue_messages(&self, messages: impl IntoIterator<Item: Into<ClientMessage>>) {
        let mut state = self.lock();
        if state.check_not_lost().is_err() {
            return;
        }
        let allowed = messages.into_iter().map(Into::into).filter(|message| self.check_allowed(message).is_ok());
        state.queue.extend(allowed.map(Queued::Message));
        drop(state);
        self.queued.notify_one();
    }
}

/// The combined replies to a request that was split across several messages.
#[derive(Default)]
struct MovedOutputs {
    outputs: u64,
    /// The first problem; empty if there was none.
    problem: String,
}

impl MovedOutputs {
    fn add(&mut self, answer: ToClient) -> Result<(), ClientError> {
        let ToClient::Done { moved, problem, .. } = answer else { return Err(unexpected_reply()) };
        self.outputs = self.outputs.saturating_add(moved);
        if self.problem.is_empty() {
            self.problem = problem;
        }
        Ok(())
    }

    fn into_result(self) -> Result<u64, ClientError> {
        let MovedOutputs { outputs, problem } = self;
        if problem.is_empty() { Ok(outputs) } else { Err(ClientError::NotDone { moved: outputs, problem }) }
    }
}

/// Unwraps a reply that has to be a base message.
pub(super) fn base_reply(reply: ClientReply) -> Result<ToClient, ClientError> {
    let ClientReply::Base(message) = reply else { return Err(unexpected_reply()) };
    Ok(message)
}

/// The error for a reply of the wrong type. That is a scheduler bug, so its other messages cannot be trusted either.
pub(super) fn unexpected_reply() -> ClientError {
    ClientError::SchedulerLost("its response did not match the request".to_owned())
}

/// Finds workers, each by name or node id prefix.
fn find_workers(workers: &BTreeMap<WorkerId, WorkerInfo>, names: &[String]) -> Result<Vec<WorkerId>, ClientError> {
    let mut found = Vec::new();
    for name in names {
        let mut matching: Vec<_> = workers.iter().filter(|(_, info)| info.name == *name).collect();
        if matching.is_empty() {
            matching = workers.iter().filter(|(_, info)| info.node.has_prefix(name)).collect();
        }
        match matching.as_slice() {
            [(worker, _)] if found.contains(*worker) => {}
            [(worker, _)] => found.push(**worker),
            [] => {
                let known = format_workers(workers.values());
                return Err(ClientError::NoSuchWorker { name: name.clone(), known });
            }
            several => {
                let matching = format_workers(several.iter().map(|(_, info)| *info));
                return Err(ClientError::AmbiguousWorker { name: name.clone(), matching });
            }
        }
    }
    Ok(found)
}

fn format_workers<'a>(workers: impl Iterator<Item = &'a WorkerInfo>) -> String {
    let names: Vec<String> = workers.map(|info| format!("{} ({})", info.name, info.node)).collect();
    match names.len() {
        0 => "none".to_owned(),
        count if count > LISTED_WORKERS_MAX => {
            format!("{} and {} more", names[..LISTED_WORKERS_MAX].join(", "), count - LISTED_WORKERS_MAX)
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workers(specs: &[(&str, u8)]) -> BTreeMap<WorkerId, WorkerInfo> {
        let info = |(name, first): &(&str, u8)| {
            let mut node = [0; 32];
            (node[0], node[31]) = (*first, 7);
            WorkerInfo { node: NodeId(node), name: (*name).to_owned(), ..WorkerInfo::default() }
        };
        (0..).map(WorkerId).zip(specs.iter().map(info)).collect()
    }

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    #[test]
    fn workers_are_found_by_name_or_node_id_prefix() {
        let workers = workers(&[("a", 0xab), ("b", 0xac), ("ab", 0xff)]);
        let find = |query: &[&str]| find_workers(&workers, &names(query)).unwrap();
        assert_eq!(find(&["b", "ab"]), [WorkerId(1), WorkerId(2)]);
        assert_eq!(find(&["ac00", "b"]), [WorkerId(1)]);
        assert_eq!(find(&[&workers[&WorkerId(0)].node.hex()]), [WorkerId(0)]);
        assert_eq!(find(&[]), []);
    }

    #[test]
    fn a_short_number_is_only_a_name() {
        let workers = workers(&[("0", 0x21), ("1", 0xff)]);
        let find = |query: &str| find_workers(&workers, &names(&[query]));
        for absent in ["2", "2100000"] {
            assert!(matches!(find(absent), Err(ClientError::NoSuchWorker { .. })), "{absent}");
        }
        assert_eq!(find("1").unwrap(), [WorkerId(1)]);
        assert_eq!(find("21000000").unwrap(), [WorkerId(0)]);
    }

    #[test]
    fn an_unknown_or_ambiguous_name_lists_the_candidates() {
        let two = workers(&[("host", 0xab), ("host", 0xac)]);
        let error = |query: &str| find_workers(&two, &names(&[query])).unwrap_err().to_string();
        let both = "host (ab0000000000), host (ac0000000000)";
        assert_eq!(error("gone"), format!("there is no worker gone: the cluster has {both}"));
        assert_eq!(error(""), format!("there is no worker : the cluster has {both}"));
        assert_eq!(error("host"), format!("host may be any of {both}: choose one by a prefix of its node's id"));
        assert_eq!(error("a"), error("host").replacen("host", "a", 1));
        let many = workers(&[("x", 1); 20]);
        assert!(find_workers(&many, &names(&["y"])).unwrap_err().to_string().ends_with("and 4 more"));
        assert!(find_workers(&workers(&[]), &names(&["y"])).unwrap_err().to_string().ends_with("has none"));
    }
}
