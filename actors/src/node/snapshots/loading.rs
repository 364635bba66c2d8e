//! Finds the snapshot from which an actor starts, or the reason why it must not start.
//!
//! The latest snapshot that is found counts only if no later one can be elsewhere. A keeper that was running when the
//! actor ended knows that. After a restart of all keepers, any of them may have been the last to stop, so all that the
//! snapshot names must answer.
//!
//! Each keeper that answers refuses the snapshots of earlier incarnations from then on. Otherwise an earlier incarnation
//! could come back and store changes while this one is cut off, and this one would later overwrite them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use futures::{StreamExt, stream};
use starling_core::directory::{ActorSpec, Incarnation};
use starling_core::ids::NodeId;
use starling_remote::{Snapshot, Version};
use starling_runtime::command::command_name;
use starling_runtime::mesh::Role;
use tokio::time::{Instant, sleep};

use super::client::SnapshotClient;
use super::links::RequestError;
use super::server::NEEDS_DATA_DIRS;
use super::wire::{ActorDescription, Replica, SnapshotRequest, SnapshotResponse};

/// How long a host retries before it reports a problem that may be transient.
const RETRY_PERIOD: Duration = Duration::from_secs(13);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The number of nodes that are asked concurrently.
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// The reason why an actor must not start.
enum LoadError {
    /// The leader did not answer.
    NoLeader(RequestError),
    /// The leader refuses a new actor, for this reason.
    Refused(String),
    /// These nodes did not answer, and may have the latest snapshot.
    Absent(Vec<NodeId>),
    /// The latest snapshot is on these nodes, which cannot read it for these reasons.
    Unreadable(Vec<(NodeId, String)>),
    /// No node has a snapshot that is known to have existed.
    Lost,
}

/// The answers of the nodes about one actor.
#[derive(Default)]
struct Search {
    description: ActorDescription,
    /// The keepers that have answered.
    answered: BTreeSet<NodeId>,
    replicas: Vec<(NodeId, Replica)>,
    /// The latest snapshot in any node's cache.
    cached: Option<Snapshot>,
    /// The nodes whose caches could not be searched.
    silent_caches: Vec<NodeId>,
}

impl SnapshotClient {
    /// The state from which an actor starts; `None` if it has taken no snapshot. The error says what to do.
    pub(crate) async fn load(&self, spec: &ActorSpec, incarnation: Incarnation) -> Result<Option<Bytes>, String> {
        tokio::select! {
            biased;
            // The next leader may have kept an earlier incarnation, whose snapshots this one must not supersede.
            () = self.leaders.later_than(incarnation.term) => Err("another leader will start it again".to_owned()),
            state = self.search_with_retries(spec, incarnation) => state,
        }
    }

    async fn search_with_retries(&self, spec: &ActorSpec, incarnation: Incarnation) -> Result<Option<Bytes>, String> {
        let deadline = Instant::now() + RETRY_PERIOD;
        loop {
            let mut search = Search::default();
            let error = match self
                .search(spec, incarnation, &mut search)
                .await
                .and_then(|()| search.choose_state(&spec.name))
            {
                Ok(state) => return Ok(state),
                Err(error) => error,
            };
            let may_be_transient = match &error {
                LoadError::NoLeader(_) => true,
                // The leader has just had a majority, so that is either back soon, or the leader's term ends.
                LoadError::Absent(_) if search.lacks_majority() => true,
                LoadError::Absent(nodes) => nodes.iter().all(|node| self.mesh.member(*node).is_some()),
                LoadError::Refused(_) | LoadError::Unreadable(_) | LoadError::Lost => false,
            };
            if !may_be_transient || Instant::now() >= deadline || self.mesh.is_closed() {
                return Err(search.explain(error));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn search(&self, spec: &ActorSpec, incarnation: Incarnation, search: &mut Search) -> Result<(), LoadError> {
        let no_answer = || LoadError::NoLeader(RequestError("it does not answer".to_owned()));
        search.description = match self.ask_leader(SnapshotRequest::Describe { name: spec.name.clone() }).await {
            Ok(SnapshotResponse::Description(description)) => description,
            Ok(_) => return Err(no_answer()),
            Err(RequestError(problem)) if problem.starts_with(NEEDS_DATA_DIRS) => {
                return Err(LoadError::Refused(problem));
            }
            Err(error) => return Err(LoadError::NoLeader(error)),
        };
        search.description.floor.take_if(|floor| floor.spec != spec.id);
        self.set_voters(search.description.voters.iter().map(|(node, _)| *node).collect());
        if search.is_new_actor() {
            return Ok(());
        }
        // A former voter may still have the latest snapshot.
        let mut keepers = self.mesh.members();
        keepers.retain(|member| matches!(member.info.role, Role::Scheduler | Role::Auto));
        let keepers: Vec<NodeId> = keepers.into_iter().map(|member| member.node).collect();
        let load = |node| async move {
            let request = SnapshotRequest::FenceAndLoad { name: spec.name.clone(), spec: spec.id, incarnation };
            (node, self.links.ask(node, request).await)
        };
        let responses = stream::iter(keepers).map(load).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect::<Vec<_>>();
        let (responses, in_caches) = join(responses, self.actors.search_snapshot_caches(&spec.name, spec.id)).await;
        (search.cached, search.silent_caches) = in_caches;
        for (node, response) in responses {
            if let Ok(SnapshotResponse::Replicas(replicas)) = response {
                let replicas = replicas.into_iter().filter(|replica| replica.version.spec == spec.id);
                search.replicas.extend(replicas.map(|replica| (node, replica)));
                search.answered.insert(node);
            }
        }
        Ok(())
    }
}

impl Search {
    fn is_new_actor(&self) -> bool {
        self.description.is_first_start && self.description.floor.is_none()
    }

    fn lacks_majority(&self) -> bool {
        let voters = &self.description.voters;
        2 * voters.iter().filter(|(node, _)| self.answered.contains(node)).count() <= voters.len()
    }

    /// The latest snapshot that can be read.
    fn latest_readable(&self) -> Option<(Version, Option<&Bytes>)> {
        let records = self.replicas.iter().filter_map(|(_, replica)| replica.record.as_ref().ok());
        let cached = self.cached.iter().map(|cached| (cached.version, Some(&cached.state)));
        records.map(|record| (record.version, record.state.as_ref())).chain(cached).max_by_key(|(version, _)| *version)
    }

    fn choose_state(&self, name: &str) -> Result<Option<Bytes>, LoadError> {
        if self.is_new_actor() {
            return Ok(None);
        }
        let readable = self.latest_readable();
        if let Err(error) = self.check_is_latest(readable.map(|(version, _)| version)) {
            if !self.replicas.iter().any(|(_, replica)| replica.is_accepted && replica.record.is_ok()) {
                return Err(error);
            }
            tracing::warn!(actor = name, "restoring an actor from a snapshot that may not be its last, as requested");
        }
        if readable.is_none() {
            tracing::warn!(actor = name, "no snapshot of this actor is known, so it is created from its arguments");
        }
        Ok(readable.and_then(|(_, state)| state.cloned()))
    }

    /// Fails unless `readable` is the actor's latest version, or the actor has none.
    fn check_is_latest(&self, readable: Option<Version>) -> Result<(), LoadError> {
        let require = |absent: Vec<NodeId>| if absent.is_empty() { Ok(()) } else { Err(LoadError::Absent(absent)) };
        let is_absent = |node: &NodeId| !self.answered.contains(node);
        let ActorDescription { voters, floor, .. } = &self.description;
        let absent_voters: Vec<NodeId> = voters.iter().map(|(node, _)| *node).filter(is_absent).collect();
        let latest = self.replicas.iter().map(|(_, replica)| replica.version).max().max(readable);
        if self.lacks_majority() || readable < latest.max(*floor) {
            require(absent_voters)?;
        }
        if latest < *floor {
            return Err(LoadError::Lost);
        }
        let copies = || self.replicas.iter().filter(|(_, replica)| Some(replica.version) == latest);
        if readable < latest {
            let problems = copies().filter_map(|(node, replica)| Some((*node, replica.record.clone().err()?)));
            return Err(LoadError::Unreadable(problems.collect()));
        }
        match copies().find_map(|(_, replica)| replica.record.as_ref().ok()) {
            None => require(self.silent_caches.clone()),
            Some(record) if record.is_final || copies().any(|(_, replica)| replica.is_current) => Ok(()),
            Some(record) => require(record.durable_keepers.iter().copied().filter(is_absent).collect()),
        }
    }

    /// Describes an error and its remedies.
    fn explain(&self, error: LoadError) -> String {
        let name_of = |node: NodeId| {
            let voter = self.description.voters.iter().find(|(voter, _)| *voter == node);
            voter.map_or_else(|| node.to_string(), |(_, name)| name.clone())
        };
        let problem = match error {
            LoadError::Refused(problem) => return problem,
            LoadError::NoLeader(error) => {
                return format!(
                    "the leader cannot be asked for its snapshots ({error}): check `{} status`",
                    command_name()
                );
            }
            LoadError::Absent(nodes) => {
                let names: Vec<String> = nodes.into_iter().map(name_of).collect();
                format!(
                    "the nodes [{}] do not answer, and may have its latest snapshot: start them on their data \
                     directories",
                    names.join(", ")
                )
            }
            LoadError::Unreadable(problems) => {
                let describe = |(node, problem)| format!("on {}, {problem}", name_of(node));
                let problems: Vec<String> = problems.into_iter().map(describe).collect();
                format!("its latest snapshot cannot be read ({}): put an intact file in its place", problems.join("; "))
            }
            LoadError::Lost => "all copies of its latest snapshot are lost: start a voter that has it in the folder \
                                `snapshots` of its data directory"
                .to_owned(),
        };
        let has_fallback = self.replicas.iter().any(|(_, replica)| replica.record.is_ok());
        let restore =
            format!(", or accept the latest remaining snapshot with `{} actors --restore NAME`", command_name());
        let restore = if has_fallback { &restore } else { "" };
        format!("{problem}{restore}; to discard the state, call `stop_actor` and spawn the actor again")
    }
}
