//! Polls the cluster and broadcasts changes to the dashboard's viewers.
//!
//! All viewers share one poll. Without viewers the scheduler is not queried, and only this node's own view of the members
//! is followed, so that joins and losses are recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use starling_core::ids::TaskId;
use starling_core::wire::JobSummary;
use starling_page::events;
use starling_runtime::unix_time;
use tokio::sync::{Mutex, Notify, broadcast, watch};
use tokio::time::timeout;

use self::failures::FailureCursor;
use self::history::RecentHistory;
use self::node_names::NodeNames;
use self::stream::{EndedTasks, StreamCursor};
use self::vitals::Vitals;
use self::worker_numbers::WorkerNumbers;
use crate::api::{
    Bars, Changes, ClusterView, Counts, EventView, JobView, Outcomes, Overview, Sample, TaskCounts, Update,
};
use crate::source::{DashboardSource, SourceError};

mod cluster_view;
mod failures;
mod history;
mod node_names;
mod stream;
mod vitals;
mod worker_numbers;

/// The poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which the members are compared while there are no viewers.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The age at which cached metrics are refreshed.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The timeout for the scheduler.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of messages by which a viewer may lag before it is sent the full state again.
const VIEWER_LAG_MAX: usize = 16;
/// The interval between progress queries, in nanoseconds per known task. The scheduler scans every task to answer,
/// which should take at most 1% of its time.
const PROGRESS_NS_PER_TASK: u64 = 4_000;

/// Polls a cluster on behalf of all viewers.
pub(crate) struct Watcher {
    source: Arc<dyn DashboardSource>,
    /// Held during a poll, so that polls do not overlap.
    state: Mutex<WatcherState>,
    messages: broadcast::Sender<Message>,
    /// Notified when a viewer subscribes.
    viewers: Notify,
    node_names: parking_lot::Mutex<NodeNames>,
}

/// A message of the live stream: the name of the event, and the data as JSON.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) event: &'static str,
    pub(crate) json: Arc<str>,
}

impl Message {
    fn new(event: &'static str, data: &impl Serialize) -> Message {
        // This does not fail, since all keys are strings or numbers.
        let json = serde_json::to_string(data).unwrap_or_default();
        Message { event, json: json.into() }
    }
}

#[derive(Default)]
struct WatcherState {
    /// The latest state, without history.
    latest: Overview,
    /// The state last broadcast to viewers. Other requests may have refreshed `latest` since.
    last_sent: Overview,
    last_sent_at: Option<Instant>,
    recent: RecentHistory,
    /// The nodes and the leader as the events in `recent` describe them.
    recorded_cluster: ClusterView,
    polled_at: Option<Instant>,
    /// The tasks of each job's functions.
    functions: BTreeMap<u32, BTreeMap<String, TaskCounts>>,
    /// When the per-function counts are next refreshed.
    functions_due: Option<Instant>,
    stream: StreamCursor,
    failures: FailureCursor,
    numbers: WorkerNumbers,
    vitals: Vitals,
}

impl WatcherState {
    /// The events that lead from the recorded nodes and leader to these.
    fn cluster_events(&mut self, cluster: ClusterView) -> Vec<EventView> {
        let events = events::between_clusters(&self.recorded_cluster, &cluster, unix_time::now_ms());
        self.recorded_cluster = cluster;
        events
    }
}

impl Watcher {
    pub(crate) fn new(source: Box<dyn DashboardSource>) -> Watcher {
        let (messages, _) = broadcast::channel(VIEWER_LAG_MAX);
        Watcher {
            source: source.into(),
            state: Mutex::default(),
            messages,
            viewers: Notify::new(),
            node_names: parking_lot::Mutex::default(),
        }
    }

    pub(crate) fn source(&self) -> &dyn DashboardSource {
        self.source.as_ref()
    }

    /// The text with the names of nodes in place of their ids.
    pub(crate) fn with_node_names(&self, text: &str) -> String {
        self.node_names.lock().replace_ids(text)
    }

    /// The event of a task's failure, if viewers were sent one and it is still kept.
    pub(crate) async fn failure_of(&self, task: TaskId) -> Option<EventView> {
        self.state.lock().await.recent.failure_of(&task.to_string()).cloned()
    }

    /// The state of the cluster, at most a second old.
    pub(crate) async fn overview(&self) -> Overview {
        let mut state = self.state.lock().await;
        if state.polled_at.is_none_or(|at| at.elapsed() >= CACHE_TTL) {
            self.poll_cluster(&mut state).await;
        }
        state.recent.with_current(&state.latest)
    }

    /// The state of the cluster as the first message of a live stream, and all later messages.
    pub(crate) async fn subscribe_with_snapshot(&self) -> (Message, broadcast::Receiver<Message>) {
        let mut state = self.state.lock().await;
        if self.messages.receiver_count() == 0 {
            self.poll_cluster(&mut state).await;
            (state.last_sent, state.last_sent_at) = (state.latest.clone(), None);
        }
        // Messages are sent under the lock, so none is missed and none comes twice.
        let messages = self.messages.subscribe();
        self.viewers.notify_one();
        (Message::new("overview", &state.recent.with_current(&state.last_sent)), messages)
    }

    /// Follows the cluster until the sender of `closed` is dropped.
    pub(crate) async fn run(self: Arc<Watcher>, mut closed: watch::Receiver<()>) {
        tokio::select! {
            () = self.poll_loop() => {}
            _ = closed.changed() => {}
        }
    }

    async fn poll_loop(&self) {
        loop {
            while self.follow_members_if_idle().await {
                // The timeout is the usual end of this wait.
                let _ = timeout(IDLE_INTERVAL, self.viewers.notified()).await;
            }
            let next = tokio::time::Instant::now() + POLL_INTERVAL;
            self.tick().await;
            tokio::time::sleep_until(next).await;
        }
    }

    /// Records the changes of the members. Returns false instead if there are viewers.
    async fn follow_members_if_idle(&self) -> bool {
        let mut state = self.state.lock().await;
        if self.messages.receiver_count() > 0 {
            return false;
        }
        state.stream.pause();
        let status = self.source.status();
        self.node_names.lock().add(&status.members);
        let events = state.cluster_events(cluster_view::of(&status, Vec::new(), None));
        state.recent.add_events(&events);
        true
    }

    /// Polls the cluster once, and broadcasts the changes.
    async fn tick(&self) {
        let mut state = self.state.lock().await;
        self.poll_cluster(&mut state).await;
        let mut ended = match timeout(REQUEST_TIMEOUT, self.read_stream(&mut state)).await {
            Ok(Ok(ended)) => ended,
            // The next poll starts a new recording. The metrics report the error too.
            Ok(Err(_)) | Err(_) => {
                state.stream.pause();
                EndedTasks::gap()
            }
        };
        let cluster = state.latest.cluster.clone();
        let mut events = state.cluster_events(cluster);
        events.extend(events::between(&state.last_sent, &state.latest));
        events.extend(self.read_failures(&mut state, std::mem::take(&mut ended.failures)).await);
        let WatcherState { latest, last_sent, last_sent_at, recent, stream, .. } = &mut *state;
        let elapsed = last_sent_at.replace(Instant::now()).map_or(POLL_INTERVAL, |last_sent_at| last_sent_at.elapsed());
        let sample = sample(latest, &ended, elapsed);
        let from_ms = latest.at_ms;
        let mut rows = stream.lanes.take(from_ms * 1_000);
        // Viewers expect bars ordered by end time, and the first poll may return hours of them.
        rows.sort_by_key(|bar| bar.2.saturating_add_unsigned(bar.3));
        let bars = Bars { from_ms, rows, forgotten: ended.forgotten };
        recent.add(sample, &events, &bars);
        let update = Update {
            at_ms: latest.at_ms,
            cluster: (last_sent.cluster != latest.cluster).then(|| latest.cluster.clone()),
            workers: Changes::between(&last_sent.workers, &latest.workers),
            jobs: Changes::between(&last_sent.jobs, &latest.jobs),
            functions: Changes::between(&last_sent.functions, &latest.functions),
            sample,
            events,
            bars,
            transfers: (last_sent.transfers != latest.transfers).then(|| latest.transfers.clone()),
        };
        last_sent.clone_from(latest);
        // An error means that the last viewer has gone.
        let _ = self.messages.send(Message::new("update", &update));
    }

    /// Refreshes everything but the task stream. If the scheduler does not respond, the old metrics are kept.
    async fn poll_cluster(&self, state: &mut WatcherState) {
        let status = self.source.status();
        self.node_names.lock().add(&status.members);
        let query_result = match status.leader {
            Some(_) => timeout(REQUEST_TIMEOUT, self.query_scheduler(state)).await,
            // A query would block until there is a leader.
            None => Ok(Ok(())),
        };
        let problem = match query_result {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("the scheduler does not answer, so the metrics are stale: {error}")),
            Err(_) => Some("the scheduler does not answer in time, so the metrics are stale".to_owned()),
        };
        if status.leader.is_some() {
            state.vitals.refresh(&self.source).await;
        }
        state.vitals.add_to(&mut state.latest, &status);
        let losses = self.source.losses(&status);
        state.latest.cluster = cluster_view::of(&status, losses, problem);
        state.latest.at_ms = unix_time::now_ms();
        // Requests that waited for this poll reuse its result, even if the scheduler did not respond.
        state.polled_at = Some(Instant::now());
    }

    async fn query_scheduler(&self, state: &mut WatcherState) -> Result<(), SourceError> {
        let (workers, jobs, shares) =
            tokio::try_join!(self.source.workers(), self.source.jobs(), self.source.shares())?;
        if state.functions_due.is_none_or(|due| due <= Instant::now()) {
            let functions = self.source.progress().await?;
            state.functions.clear();
            for (function, outcomes) in functions {
                let mut counts = TaskCounts { states: Counts::of(&function.states), outcomes };
                counts.states.released += function.forgotten;
                state.functions.entry(function.job.0).or_default().insert(function.name, counts);
            }
            let task_count: u64 = jobs.iter().map(|(job, _)| cluster_view::known_tasks(job)).sum();
            let interval = Duration::from_nanos(task_count.saturating_mul(PROGRESS_NS_PER_TASK)).max(CACHE_TTL);
            state.functions_due = Some(Instant::now() + interval);
        }
        state.numbers.set(&workers.iter().map(|report| (report.worker, report.info.node)).collect::<Vec<_>>());
        let numbers = &state.numbers;
        let workers = workers.iter();
        state.latest.workers = workers
            .filter_map(|report| Some((numbers.of(report.worker)?, cluster_view::worker_view(report))))
            .collect();
        let functions = &state.functions;
        let job = |(summary, outcomes): &(JobSummary, Outcomes)| {
            let functions = functions.get(&summary.job.0).cloned().unwrap_or_default();
            (summary.job.0, JobView { functions, ..cluster_view::job_view(summary, *outcomes, &shares) })
        };
        // Hide idle jobs: every client has one, including this node's read-only client.
        let is_used =
            |job: &JobView| job.is_detached || !job.functions.is_empty() || job.counts != TaskCounts::default();
        state.latest.jobs = jobs.iter().map(job).filter(|(_, job)| is_used(job)).collect();
        Ok(())
    }

    /// Reads the failures since the last poll. A leader of release 0.5.0 reports only those `in_stream`.
    async fn read_failures(&self, state: &mut WatcherState, in_stream: Vec<EventView>) -> Vec<EventView> {
        if state.latest.cluster.is_stale {
            return Vec::new();
        }
        let mut failures = match timeout(REQUEST_TIMEOUT, state.failures.read(self.source())).await {
            Ok(Ok(failures)) => failures.unwrap_or(in_stream),
            // The next poll reads them.
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        for failure in &mut failures {
            failure.text = self.with_node_names(&failure.text);
        }
        failures
    }

    /// Reads the tasks that have ended since the last poll.
    async fn read_stream(&self, state: &mut WatcherState) -> Result<EndedTasks, SourceError> {
        if state.latest.cluster.is_stale {
            state.stream.pause();
            return Ok(EndedTasks::gap());
        }
        let WatcherState { latest, stream, numbers, .. } = state;
        stream.lanes.set_workers(latest.workers.iter().map(|(id, worker)| (*id, worker.threads)));
        stream.read(self.source(), numbers, &mut latest.functions).await
    }
}

fn sample(overview: &Overview, ended: &EndedTasks, elapsed: Duration) -> Sample {
    let workers = || overview.workers.values();
    Sample {
        at_ms: overview.at_ms,
        rate: ended.count as f32 / elapsed.as_secs_f32().max(0.001),
        busy: workers().map(|worker| worker.busy * worker.threads as f32).sum(),
        threads: workers().map(|worker| worker.threads).sum(),
        unfinished: overview.jobs.values().map(|job| job.counts.states.unfinished()).sum(),
        memory: workers().map(|worker| worker.memory).sum(),
        on_disk: workers().map(|worker| worker.on_disk).sum(),
        process: workers().filter_map(|worker| worker.vitals.as_ref()).map(|vitals| vitals.process).sum(),
        is_after_gap: ended.is_after_gap,
    }
}
