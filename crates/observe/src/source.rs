//! The dashboard's data source: the queries that it makes to the cluster.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::RwLock;
use starling_actors::coordination::{CoordinationError, LoggedEvent};
use starling_actors::metrics::FeedLag;
use starling_actors::{
    ActorState, ActorStatus, ActorsError, Cluster, ClusterError, NodeHandle, NodeLog, NodeStatus, Profile,
    ProfileError, Scope, WorkerVitals,
};
use starling_core::explain::Explanation;
use starling_core::ids::{JobId, NodeId, TaskId};
use starling_core::outcomes::Outcomes;
use starling_core::protocol::{EntityOverview, ExchangeStats};
use starling_core::query::{FailurePage, FunctionProgress, JobGraph, NbytesOf, WorkerReport};
use starling_core::scaling::{Demand, TARGET_DURATION};
use starling_core::share::JobShare;
use starling_core::task_state::TaskState;
use starling_core::task_stream::StreamPage;
use starling_core::wire::JobSummary;
use starling_runtime::task::ClientError;

use crate::actor_series::HostSeries;
use crate::actors::HostMetrics;

/// The errors of a query.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error(transparent)]
    Cluster(Box<ClusterError>),
    #[error(transparent)]
    Client(Box<ClientError>),
    #[error(transparent)]
    Actors(#[from] ActorsError),
    #[error(transparent)]
    Profile(#[from] ProfileError),
    #[error(transparent)]
    Coordination(Box<CoordinationError>),
}

impl From<ClusterError> for SourceError {
    fn from(error: ClusterError) -> SourceError {
        SourceError::Cluster(Box::new(error))
    }
}

impl From<ClientError> for SourceError {
    fn from(error: ClientError) -> SourceError {
        SourceError::Client(Box::new(error))
    }
}

impl From<CoordinationError> for SourceError {
    fn from(error: CoordinationError) -> SourceError {
        SourceError::Coordination(Box::new(error))
    }
}

/// The queries that the dashboard needs from a cluster.
#[async_trait]
pub(crate) trait DashboardSource: Send + Sync + 'static {
    /// The state of the cluster as this node sees it. Does not need a leader.
    fn status(&self) -> NodeStatus;
    /// Returns whether this node has stopped voting until it is restarted.
    fn has_failed(&self) -> bool;
    /// The reason why this node is not ready, if it is not.
    fn not_ready(&self) -> Option<String>;
    /// The reason why the cluster needs this node, if it does.
    fn unsafe_to_stop(&self) -> Option<String>;
    /// Describes the failures that a cluster with this status would not survive, in sentences.
    fn losses(&self, status: &NodeStatus) -> Vec<String>;
    async fn workers(&self) -> Result<Vec<WorkerReport>, SourceError>;
    async fn jobs(&self) -> Result<Vec<(JobSummary, Outcomes)>, SourceError>;
    /// The latest failures of tasks, from number `since` on. `None` if the leader runs release 0.5.0.
    async fn failures(&self, since: u64) -> Result<Option<FailurePage>, SourceError>;
    async fn demand(&self) -> Result<Demand, SourceError>;
    async fn shares(&self) -> Result<Vec<JobShare>, SourceError>;
    async fn exchanges(&self) -> Result<Vec<ExchangeStats>, SourceError>;
    /// The last events of a topic, at most `count`, oldest first.
    async fn last_events(&self, topic: &str, count: u64) -> Result<Vec<LoggedEvent>, SourceError>;
    async fn progress(&self) -> Result<Vec<(FunctionProgress, Outcomes)>, SourceError>;
    async fn outputs(&self) -> Result<Vec<NbytesOf>, SourceError>;
    /// The outputs of each worker, with their sizes.
    async fn has_what(&self) -> Result<HasWhat, SourceError>;
    /// Records the task stream at the scheduler until the returned guard is dropped.
    async fn record(&self) -> Result<Box<dyn Any + Send>, SourceError>;
    async fn stream(&self, since: u64) -> Result<StreamPage, SourceError>;
    async fn explain(&self, task: TaskId) -> Result<Explanation, SourceError>;
    async fn tasks_in(
        &self,
        state: TaskState,
        job: Option<JobId>,
        limit: u32,
    ) -> Result<(Vec<(TaskId, String)>, bool), SourceError>;
    async fn graph(&self, job: JobId, tasks_max: u32) -> Result<JobGraph, SourceError>;
    async fn actors(&self) -> Result<Vec<ActorStatus>, SourceError>;
    /// The metrics of the actors on the nodes that respond.
    async fn actor_metrics(&self) -> Result<Vec<HostMetrics>, SourceError>;
    /// The counters of the actors on the nodes that respond.
    async fn actor_series(&self) -> Result<Vec<HostSeries>, SourceError>;
    /// The number of actors with names in each state. `None` if the leader does not tell it.
    async fn actor_counts(&self) -> Result<Option<Vec<(ActorState, u64)>>, SourceError>;
    /// `None` if the cluster has no entities.
    async fn entities(&self) -> Result<Option<EntityOverview>, SourceError>;
    /// The change feeds of entities. Empty if the leader does not report them.
    async fn entity_feeds(&self) -> Vec<FeedLag>;
    /// The Prometheus metrics of the entities' backlog. Empty if the leader does not report it.
    async fn entity_backlog_metrics(&self) -> String;
    /// The Prometheus metrics of entities that this node measures itself. Does not need a leader.
    fn own_entity_metrics(&self) -> String;
    /// The metrics of the workers that respond. Does not involve the scheduler.
    async fn vitals(&self) -> Result<Vec<WorkerVitals>, SourceError>;
    /// The recent warnings and errors of these nodes, omitting unresponsive nodes. Does not need a leader.
    async fn logs(&self, nodes: &[NodeId], lines_max: u32) -> Vec<NodeLog>;
    /// Samples the stacks of running tasks for some seconds, on one node or on all.
    async fn profile(&self, node: Option<NodeId>, seconds: f32) -> Result<Profile, SourceError>;
}

/// The outputs that each node holds, with their sizes.
pub(crate) type HasWhat = BTreeMap<NodeId, Vec<(TaskId, u64)>>;

/// A function that describes the failures that a cluster with a given status would not survive.
pub type FaultToleranceFn = Box<dyn Fn(&NodeStatus) -> Vec<String> + Send + Sync>;

/// The handle through which the cluster is queried.
pub(crate) enum ClusterHandle {
    /// A node, whose own client runs the queries and follows the leader.
    Node(NodeHandle),
    /// A client, with the last known status of one of the cluster's nodes.
    Client(Cluster, Arc<RwLock<NodeStatus>>),
}

/// The data source backed by a real cluster.
pub(crate) struct ClusterSource {
    pub(crate) handle: ClusterHandle,
    pub(crate) losses: FaultToleranceFn,
}

impl ClusterSource {
    async fn cluster(&self) -> Result<Cluster, SourceError> {
        match &self.handle {
            ClusterHandle::Node(node) => Ok(node.cluster().await?),
            ClusterHandle::Client(cluster, _) => Ok(cluster.clone()),
        }
    }
}

#[async_trait]
impl DashboardSource for ClusterSource {
    fn status(&self) -> NodeStatus {
        match &self.handle {
            ClusterHandle::Node(node) => node.status(),
            ClusterHandle::Client(_, status) => status.read().clone(),
        }
    }

    fn has_failed(&self) -> bool {
        matches!(&self.handle, ClusterHandle::Node(node) if node.voter_failure().is_some())
    }

    fn not_ready(&self) -> Option<String> {
        match &self.handle {
            ClusterHandle::Node(node) => node.check_ready().err().map(|reason| reason.to_string()),
            ClusterHandle::Client(..) => None,
        }
    }

    fn unsafe_to_stop(&self) -> Option<String> {
        match &self.handle {
            ClusterHandle::Node(node) => node.check_safe_to_stop().err().map(|reason| reason.to_string()),
            ClusterHandle::Client(..) => None,
        }
    }

    fn losses(&self, status: &NodeStatus) -> Vec<String> {
        (self.losses)(status)
    }

    async fn workers(&self) -> Result<Vec<WorkerReport>, SourceError> {
        Ok(self.cluster().await?.worker_reports().await?)
    }

    async fn jobs(&self) -> Result<Vec<(JobSummary, Outcomes)>, SourceError> {
        Ok(self.cluster().await?.job_outcomes().await?)
    }

    async fn failures(&self, since: u64) -> Result<Option<FailurePage>, SourceError> {
        Ok(self.cluster().await?.recent_failures(since).await?)
    }

    async fn demand(&self) -> Result<Demand, SourceError> {
        Ok(self.cluster().await?.demand(TARGET_DURATION).await?)
    }

    async fn shares(&self) -> Result<Vec<JobShare>, SourceError> {
        Ok(self.cluster().await?.shares().await?)
    }

    async fn exchanges(&self) -> Result<Vec<ExchangeStats>, SourceError> {
        Ok(self.cluster().await?.exchanges().await?)
    }

    async fn last_events(&self, topic: &str, count: u64) -> Result<Vec<LoggedEvent>, SourceError> {
        let cluster = self.cluster().await?;
        let last = cluster.last_event(topic.to_owned()).await?;
        let (mut after, mut events) = (last.saturating_sub(count), Vec::new());
        while after < last {
            let page = cluster.events_after(topic, after, Some(Duration::ZERO)).await?;
            after = page.last().map_or(last, |event| event.number);
            events.extend(page.into_iter().filter(|event| event.number <= last));
        }
        Ok(events)
    }

    async fn progress(&self) -> Result<Vec<(FunctionProgress, Outcomes)>, SourceError> {
        Ok(self.cluster().await?.function_outcomes().await?)
    }

    async fn outputs(&self) -> Result<Vec<NbytesOf>, SourceError> {
        Ok(self.cluster().await?.nbytes(Scope::All).await?)
    }

    async fn has_what(&self) -> Result<HasWhat, SourceError> {
        Ok(self.cluster().await?.has_what(Scope::All).await?)
    }

    async fn record(&self) -> Result<Box<dyn Any + Send>, SourceError> {
        Ok(Box::new(self.cluster().await?.record_tasks()))
    }

    async fn stream(&self, since: u64) -> Result<StreamPage, SourceError> {
        Ok(self.cluster().await?.task_stream(since).await?)
    }

    async fn explain(&self, task: TaskId) -> Result<Explanation, SourceError> {
        Ok(self.cluster().await?.explain_task(task).await?)
    }

    async fn tasks_in(
        &self,
        state: TaskState,
        job: Option<JobId>,
        limit: u32,
    ) -> Result<(Vec<(TaskId, String)>, bool), SourceError> {
        Ok(self.cluster().await?.tasks_in(state, job, limit).await?)
    }

    async fn graph(&self, job: JobId, tasks_max: u32) -> Result<JobGraph, SourceError> {
        Ok(self.cluster().await?.job_graph(job, tasks_max).await?)
    }

    async fn actors(&self) -> Result<Vec<ActorStatus>, SourceError> {
        Ok(self.cluster().await?.actors_list().await?)
    }

    async fn actor_metrics(&self) -> Result<Vec<HostMetrics>, SourceError> {
        let hosts = self.cluster().await?.actor_metrics().await.into_iter();
        Ok(hosts.map(|(member, actors)| HostMetrics { node: member.node, name: member.info.name, actors }).collect())
    }

    async fn actor_series(&self) -> Result<Vec<HostSeries>, SourceError> {
        let hosts = self.cluster().await?.actor_series().await.into_iter();
        Ok(hosts.map(|(member, series)| HostSeries { node: member.node, name: member.info.name, series }).collect())
    }

    async fn actor_counts(&self) -> Result<Option<Vec<(ActorState, u64)>>, SourceError> {
        Ok(self.cluster().await?.actor_counts().await)
    }

    async fn entities(&self) -> Result<Option<EntityOverview>, SourceError> {
        Ok(self.cluster().await?.entity_overview().await)
    }

    async fn entity_feeds(&self) -> Vec<FeedLag> {
        match &self.handle {
            ClusterHandle::Node(node) => node.entity_feeds().await,
            ClusterHandle::Client(..) => Vec::new(),
        }
    }

    async fn entity_backlog_metrics(&self) -> String {
        match &self.handle {
            ClusterHandle::Node(node) => node.entity_backlog_metrics().await,
            ClusterHandle::Client(..) => String::new(),
        }
    }

    fn own_entity_metrics(&self) -> String {
        match &self.handle {
            ClusterHandle::Node(node) => node.own_entity_metrics(),
            ClusterHandle::Client(..) => String::new(),
        }
    }

    async fn vitals(&self) -> Result<Vec<WorkerVitals>, SourceError> {
        Ok(self.cluster().await?.vitals().await?)
    }

    async fn logs(&self, nodes: &[NodeId], lines_max: u32) -> Vec<NodeLog> {
        match &self.handle {
            ClusterHandle::Node(node) => node.logs(nodes, lines_max).await,
            // Only nodes ask each other for their logs.
            ClusterHandle::Client(..) => Vec::new(),
        }
    }

    async fn profile(&self, node: Option<NodeId>, seconds: f32) -> Result<Profile, SourceError> {
        Ok(self.cluster().await?.profile(node, seconds).await?)
    }
}
