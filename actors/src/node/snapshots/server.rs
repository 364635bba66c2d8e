//! Answers the requests about snapshots, as a keeper, a host and the leader, and deletes those of stopped actors.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use starling_client::DataError;
use starling_core::directory::StartKind;
use starling_core::ids::NodeId;
use starling_core::protocol::{LedgerEntry, SnapshotFloor};
use starling_link::encode_one;
use starling_remote::{SNAPSHOT_BYTES_MAX, Version};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Link, LinkReceiver, Offence};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use super::client::SnapshotClient;
use super::links::RequestError;
use super::store::SnapshotStore;
use super::wire::{ActorDescription, SnapshotRecord, SnapshotRequest, SnapshotResponse};
use crate::node::directory_actor::DirectoryInput;
use crate::node::leader_term::LeaderTerm;
use crate::node::quorum_member::QuorumMember;

/// The start of the reason why a cluster refuses a new actor with snapshots.
pub(crate) const NEEDS_DATA_DIRS: &str = "its snapshots would not survive a restart";
/// The number of requests of one link that are handled concurrently, and their size. The link is not read meanwhile.
/// A file system commits concurrent syncs together.
const CONCURRENT_REQUESTS_MAX: usize = 64;
const CONCURRENT_BYTES_MAX: usize = 16 * SNAPSHOT_BYTES_MAX;
/// The number of hosts that are asked to flush concurrently.
const CONCURRENT_FLUSHES_MAX: usize = 64;
/// The largest number of keepers in a record.
const KEEPERS_MAX: usize = 64;
/// How long a keeper waits for an actor to appear in its copy of the ledger.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit of a flush.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The answer of a leaving host whose flush has timed out. The keeper asks again, since the drain has its own limit.
const STILL_DRAINING: &str = "its actors are draining";
/// The shortest time between two searches for the snapshots of stopped actors.
const CLEANUP_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct SnapshotServer {
    client: Arc<SnapshotClient>,
    store: SnapshotStore,
    /// The quorum and the directory, on a node that may lead.
    voter: Option<(QuorumMember, Inbox<DirectoryInput>)>,
    /// True if this node, as the leader, accepts new actors although the voters have no data directories.
    is_in_memory: bool,
}

impl SnapshotServer {
    pub(crate) fn open(
        client: Arc<SnapshotClient>,
        data_dir: Option<&Path>,
        voter: Option<(QuorumMember, Inbox<DirectoryInput>)>,
        is_in_memory: bool,
    ) -> Result<SnapshotServer, DataError> {
        let store = SnapshotStore::open(data_dir, client.actors.clone())?;
        Ok(SnapshotServer { client, store, voter, is_in_memory })
    }

    /// Serves a link until it is closed.
    pub(crate) async fn serve(&self, link: Link) {
        let protocol = link.protocol();
        let Link { peer, tx, rx } = link;
        let (tx, room) = (&tx, Arc::new(Semaphore::new(CONCURRENT_BYTES_MAX)));
        let respond = |((number, request), permit): AdmittedRequest| async move {
            let _permit = permit;
            let response = self.answer(peer, protocol, request).await.unwrap_or_else(SnapshotResponse::Failed);
            if let Ok(frame) = encode_one(&(number, response)) {
                // An error means that the peer has gone.
                let _ = tx.send(frame).await;
            }
        };
        let requests = stream::unfold(rx, |rx| next_request(rx, room.clone()));
        requests.for_each_concurrent(CONCURRENT_REQUESTS_MAX, respond).await;
    }

    async fn answer(&self, peer: NodeId, protocol: u32, request: SnapshotRequest) -> Result<SnapshotResponse, String> {
        match request {
            SnapshotRequest::Store { name, record } => {
                self.check_record(&name, &record).await?;
                self.store.store(peer, protocol, &name, record).await?;
                // The host checks that it counts a majority of the right voters.
                let (member, _) = self.voter.as_ref().ok_or("it is not a voter")?;
                Ok(SnapshotResponse::Voters(member.quorum.view().borrow().voters.clone()))
            }
            SnapshotRequest::Load { name, spec } => Ok(SnapshotResponse::Replicas(self.store.load(&name, spec).await)),
            SnapshotRequest::FenceAndLoad { name, spec, incarnation } => {
                // The data directory may belong to another node by now.
                if self.client.mesh.is_closed() {
                    return Err("it has stopped".to_owned());
                }
                self.store.fence(spec, incarnation, self.is_in_ledger(&name, spec)).await?;
                Ok(SnapshotResponse::Replicas(self.store.load(&name, spec).await))
            }
            SnapshotRequest::Flush => {
                let problem = |_| if self.client.is_leaving() { STILL_DRAINING } else { "its actors are busy" };
                timeout(FLUSH_TIMEOUT, self.client.flush()).await.map_err(problem)?;
                Ok(SnapshotResponse::Done)
            }
            SnapshotRequest::Voters => {
                let (term, _) = self.ask_directory(String::new()).await?;
                Ok(SnapshotResponse::Voters(term.quorum.view().borrow().voters.clone()))
            }
            SnapshotRequest::Describe { name } => Ok(SnapshotResponse::Description(self.describe(name).await?)),
            SnapshotRequest::RaiseFloor { name, version: Version { spec, incarnation, number } } => {
                let (term, _) = self.ask_directory(String::new()).await?;
                if !term.quorum.ledger().actors.contains_key(&name) {
                    return Err("the actor was stopped".to_owned());
                }
                let entry = LedgerEntry::SnapshotFloor(name, SnapshotFloor { spec, incarnation, number });
                term.commit(&self.client.mesh, &entry).await.map_err(|error| error.problem)?;
                Ok(SnapshotResponse::Done)
            }
            SnapshotRequest::Specs => {
                let (term, _) = self.ask_directory(String::new()).await?;
                Ok(SnapshotResponse::Specs(term.quorum.ledger().actor_specs().collect()))
            }
        }
    }

    /// Fails unless the record is within the limits and its actor is in the ledger, which bounds the disk space.
    async fn check_record(&self, name: &str, record: &SnapshotRecord) -> Result<(), String> {
        let (member, _) = self.voter.as_ref().ok_or("it is not a voter")?;
        // The data directory may belong to another node by now.
        if self.client.mesh.is_closed() {
            return Err("it has stopped".to_owned());
        }
        if record.state.as_ref().is_some_and(|state| state.len() > SNAPSHOT_BYTES_MAX)
            || record.durable_keepers.len() > KEEPERS_MAX
        {
            return Err("the snapshot is too large".to_owned());
        }
        let is_spawned = || self.is_in_ledger(name, record.version.spec);
        let mut applied = member.quorum.applied();
        let catch_up = async { while !is_spawned() && applied.changed().await.is_ok() {} };
        // The outcome is checked below.
        let _ = timeout(LEDGER_TIMEOUT, catch_up).await;
        if is_spawned() { Ok(()) } else { Err("the actor is not in its replicated metadata".to_owned()) }
    }

    fn is_in_ledger(&self, name: &str, spec: u64) -> bool {
        let Some((member, _)) = &self.voter else { return false };
        member.quorum.ledger().actors.get(name).is_some_and(|actor| actor.id == spec)
    }

    /// This node's term as the leader, and the kind of start of the actor with this name.
    async fn ask_directory(&self, name: String) -> Result<(LeaderTerm, StartKind), String> {
        const NOT_LEADER: &str = "it is not the leader";
        let (_, directory) = self.voter.as_ref().ok_or(NOT_LEADER)?;
        let (reply, answer) = oneshot::channel();
        directory.extend_when_free([DirectoryInput::DescribeStart { name, reply }]).await;
        answer.await.ok().filter(|(term, _)| term.has_leader_lease()).ok_or_else(|| NOT_LEADER.to_owned())
    }

    async fn describe(&self, name: String) -> Result<ActorDescription, String> {
        let (term, start_kind) = self.ask_directory(name.clone()).await?;
        let floor = term.quorum.ledger().snapshot_floor(&name);
        let floor = floor.map(|SnapshotFloor { spec, incarnation, number }| Version { spec, incarnation, number });
        let with_name = |node: NodeId| {
            let member = self.voter.as_ref().and_then(|(member, _)| member.last_seen(node));
            (node, member.map_or_else(|| node.to_string(), |member| member.info.name))
        };
        let voters = term.quorum.view().borrow().voters.clone();
        let voters: Vec<(NodeId, String)> = voters.into_iter().map(with_name).collect();
        if start_kind != StartKind::Restart && floor.is_none() && !self.is_in_memory {
            self.check_data_dirs(&voters)?;
        }
        Ok(ActorDescription { voters, floor, is_first_start: start_kind == StartKind::First })
    }

    /// Fails if a majority of the voters has no data directories, since it would write a snapshot to no disk.
    fn check_data_dirs(&self, voters: &[(NodeId, String)]) -> Result<(), String> {
        let mut volatile = Vec::new();
        for (node, name) in voters {
            let last_seen = || self.voter.as_ref().and_then(|(member, _)| member.last_seen(*node));
            if self.client.mesh.member(*node).or_else(last_seen).is_some_and(|member| !member.info.keeps) {
                volatile.push(name.as_str());
            }
        }
        if 2 * volatile.len() <= voters.len() {
            return Ok(());
        }
        Err(format!(
            "{NEEDS_DATA_DIRS}, since the voters [{}] have no data directory: set `NodeConfig::data_dir` or \
             `--data-dir`, or if the state may be lost, `MeshOptions::in_memory` or `--no-data-dir`",
            volatile.join(", ")
        ))
    }

    /// Lets an actor start from this node's snapshot. False if it has no readable one.
    pub(crate) async fn accept(&self, name: &str) -> bool {
        let spec = self.voter.as_ref().and_then(|(member, _)| Some(member.quorum.ledger().actors.get(name)?.id));
        let Some(spec) = spec else { return false };
        self.store.accept(name, spec).await
    }

    /// Collects the current states of the actors on other nodes, before this keeper leaves. They may outlive all
    /// keepers, and then have no disk for their last snapshots.
    pub(crate) async fn flush_hosts(&self) {
        let SnapshotClient { mesh, links, .. } = &*self.client;
        let mut hosts = self.store.hosts();
        hosts.retain(|node| *node != mesh.node() && mesh.member(*node).is_some());
        let flush = |node| async move {
            let mut outcome = links.ask(node, SnapshotRequest::Flush).await;
            while matches!(&outcome, Err(RequestError(problem)) if problem == STILL_DRAINING) {
                outcome = links.ask(node, SnapshotRequest::Flush).await;
            }
            match outcome {
                Err(error) if mesh.member(node).is_some() => {
                    tracing::warn!(%node, %error, "a node did not send the last snapshots of its actors");
                }
                _ => {}
            }
        };
        stream::iter(hosts).for_each_concurrent(CONCURRENT_FLUSHES_MAX, flush).await;
    }

    /// Deletes the snapshots of the actors that have left the ledger, until the quorum shuts down.
    pub(crate) async fn delete_obsolete(self: Arc<Self>) {
        let Some((member, _)) = &self.voter else { return };
        let mut applied = member.quorum.applied();
        loop {
            applied.mark_unchanged();
            let stored = self.store.specs();
            let spawned: HashSet<u64> = member.quorum.ledger().actor_specs().collect();
            let mut unknown = Vec::new();
            for (spec, was_received) in stored.into_iter().filter(|(spec, _)| !spawned.contains(spec)) {
                // The ledger may be behind a file from before this node's start.
                if was_received { self.store.delete(spec).await } else { unknown.push(spec) }
            }
            if unknown.is_empty() {
                if applied.changed().await.is_err() {
                    return;
                }
            } else if let Some((_, leader)) = member.leader()
                // Only the leader of this quorum counts: the node may have joined another cluster by mistake.
                && let Ok(SnapshotResponse::Specs(specs)) = self.client.links.ask(leader, SnapshotRequest::Specs).await
            {
                let spawned: HashSet<u64> = specs.into_iter().collect();
                for spec in unknown.into_iter().filter(|spec| !spawned.contains(spec)) {
                    self.store.delete(spec).await;
                }
            }
            sleep(CLEANUP_INTERVAL).await;
        }
    }
}

/// A request with its number, and its share of [`CONCURRENT_BYTES_MAX`].
type AdmittedRequest = ((u64, SnapshotRequest), OwnedSemaphorePermit);

async fn next_request(mut rx: LinkReceiver, room: Arc<Semaphore>) -> Option<(AdmittedRequest, LinkReceiver)> {
    let frame = rx.recv().await?;
    let permit = room.acquire_many_owned(frame.len().min(CONCURRENT_BYTES_MAX) as u32).await.ok()?;
    let request = postcard::from_bytes(&frame).inspect_err(|error| rx.account().report(Offence::Malformed, error));
    Some(((request.ok()?, permit), rx))
}
