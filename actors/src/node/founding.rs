//! Keeps a cluster from being founded twice.
//!
//! With [`bootstrap_together`], no node founds a cluster while another one might have it. Without, a first node that has
//! lost its disk founds one again. The others then find it at its old address, and the quorum resolves the conflict.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use starling_core::ids::NodeId;
use starling_link::{Hello, NodeStatus, question};
use starling_quorum::Quorum;
use starling_runtime::mesh::{Member, Mesh, MeshError, Multiaddr, Role};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::node_secret;
use super::quorum_member::QuorumMember;
use crate::node_config::Stopped;

/// The interval between two dials of an address. A new leader serves entities only after 0.9 s, so a founder at the
/// address of a lost voter is usually found before it has answered anything.
const DIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The multiple of that interval for nodes that do not vote any more, and the largest number of those.
const FORMER_MEMBER_INTERVALS: u32 = 8;
const FORMER_MEMBERS_MAX: usize = 8;
/// The time for which a node stays up after it has found the secret too weak, so that the other founders meet all too.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);
/// The longest time that a restored node waits for an address to answer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

fn may_lead(member: &Member) -> bool {
    matches!(member.info.role, Role::Scheduler | Role::Auto)
}

async fn node_at(mesh: &Mesh, addr: &Multiaddr) -> Option<NodeId> {
    match mesh.dial(addr).await {
        Err(MeshError::Itself { .. }) => Some(mesh.node()),
        outcome => outcome.ok(),
    }
}

/// Dials all addresses before a restored cluster begins to serve, since another node may have the same backup.
pub(super) async fn search_for_peers(mesh: Mesh, member: QuorumMember, addrs: Vec<Multiaddr>) {
    if member.quorum.is_unused() {
        join_all(addrs.iter().map(|addr| timeout(SEARCH_TIMEOUT, node_at(&mesh, addr)))).await;
        member.report_candidates();
    }
    member.quorum.end_search();
}

/// Founds a cluster once a node answers at each address, if all of them are new and this one has the lowest id. Returns
/// when this node belongs to a cluster, or has stopped because the secret is too weak for a new one.
pub(super) async fn bootstrap_together(
    mesh: Mesh,
    quorum: Quorum,
    addrs: Vec<Multiaddr>,
    stop: watch::Sender<Option<Stopped>>,
) {
    let (mut found, mut last_missing, mut has_warned) = (BTreeMap::new(), Vec::new(), false);
    while quorum.is_new() {
        found.retain(|_, node| mesh.member(*node).is_some());
        let unknown = addrs.iter().enumerate().filter(|(index, _)| !found.contains_key(index));
        let dialed = join_all(unknown.map(async |(index, addr)| (index, node_at(&mesh, addr).await))).await;
        let mut missing = Vec::new();
        for (index, outcome) in dialed {
            match outcome {
                Some(node) => drop(found.insert(index, node)),
                None => missing.push(addrs[index].to_string()),
            }
        }
        if !missing.is_empty() && missing != last_missing {
            tracing::info!(
                addresses = missing.join(", "),
                "a new cluster is bootstrapped only once these nodes answer too"
            );
        }
        let founders: BTreeSet<NodeId> = found.values().copied().collect();
        // One address may stand for all nodes, so a node that finds only itself there knows nothing about the others.
        let is_valid = founders.len() == addrs.len() && founders.len() > 1 && founders.contains(&mesh.node());
        let weakness = node_secret::check_for_bootstrap(mesh.secret().as_ref()).err();
        let must_act =
            if is_valid { weakness.is_some() || founders.first() == Some(&mesh.node()) } else { !has_warned };
        if missing.is_empty() && must_act && are_all_new(&mesh, founders).await {
            if is_valid {
                if let Some(weakness) = weakness {
                    sleep(REFUSAL_DELAY).await;
                    // A node of an earlier release may have founded the cluster, which this one then joins.
                    if quorum.is_new() {
                        tracing::error!(%weakness, "no cluster was bootstrapped");
                        stop.send_replace(Some(Stopped::WeakSecret(weakness)));
                    }
                    return;
                }
                return quorum
                    .bootstrap()
                    .await
                    .unwrap_or_else(|error| tracing::warn!(%error, "no cluster was bootstrapped"));
            }
            has_warned = true;
            tracing::warn!(
                "this node does not bootstrap a cluster: bootstrapping needs one address for each of several nodes, \
                 including this node"
            );
        }
        last_missing = missing;
        sleep(DIAL_INTERVAL).await;
    }
}

/// Returns whether these nodes, and all others that may lead, say that they belong to no cluster.
async fn are_all_new(mesh: &Mesh, mut nodes: BTreeSet<NodeId>) -> bool {
    nodes.extend(mesh.members().into_iter().filter(may_lead).map(|member| member.node));
    nodes.remove(&mesh.node());
    let is_new =
        |status: NodeStatus| status.quorum.is_some_and(|quorum| quorum.voters.is_empty() && quorum.problem.is_none());
    let answers = join_all(nodes.into_iter().map(async |node| question::ask(mesh, node, &Hello::Status).await)).await;
    answers.into_iter().all(|status| status.is_ok_and(is_new))
}

/// Dials the addresses of lost members and those in `join`, whichever node answers there. Only a cluster with entities
/// does that, since others often leave their machines to the next cluster. Never returns.
pub(super) async fn dial_lost_members(mesh: Mesh, member: QuorumMember, join: Vec<Multiaddr>, has_durable_types: bool) {
    let mut view = member.quorum.view();
    let (mut dials, mut dialed, mut ticks) = (FuturesUnordered::new(), HashSet::new(), interval(DIAL_INTERVAL));
    let mut join: HashMap<Multiaddr, Option<NodeId>> = join.into_iter().map(|addr| (addr, None)).collect();
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    if view.wait_for(|view| view.has_table || has_durable_types).await.is_err() {
        return;
    }
    for tick in (0..FORMER_MEMBER_INTERVALS).cycle() {
        loop {
            tokio::select! {
                _ = ticks.tick() => break,
                Some((addr, node)) = dials.next() => {
                    dialed.remove(&addr);
                    join.entry(addr).and_modify(|found| *found = node);
                }
            }
        }
        let (voters, connected) = (view.borrow().voters.clone(), mesh.peers());
        let is_lost = |peer: &Member| may_lead(peer) && !connected.contains(&peer.node);
        let (mut lost, former): (Vec<_>, Vec<_>) =
            member.saved_peers().into_iter().filter(is_lost).partition(|peer| voters.contains(&peer.node));
        let former = former.into_iter().filter(|peer| tick == 0 && mesh.member(peer.node).is_none());
        lost.extend(former.take(FORMER_MEMBERS_MAX));
        let is_there = |node: NodeId| node == mesh.node() || mesh.member(node).is_some();
        let vacant =
            Vec::from_iter(join.iter().filter(|(_, node)| !node.is_some_and(is_there)).map(|(addr, _)| addr.clone()));
        if lost.is_empty() && vacant.is_empty() {
            continue;
        }
        let others = mesh.members().into_iter().filter(|other| lost.iter().all(|peer| peer.node != other.node));
        let taken: HashSet<Multiaddr> = others.flat_map(|other| other.addrs).collect();
        for addr in lost.into_iter().flat_map(|peer| peer.addrs).filter(|addr| !taken.contains(addr)).chain(vacant) {
            if dialed.insert(addr.clone()) {
                let mesh = &mesh;
                dials.push(async move {
                    let node = node_at(mesh, &addr).await;
                    (addr, node)
                });
            }
        }
    }
}
