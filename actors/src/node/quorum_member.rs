//! A node's membership in the Raft quorum. It reports candidate voters to the quorum, and persists the peers for the
//! next start.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_quorum::{Quorum, QuorumConfig, QuorumError, Rank, Reach};
use starling_runtime::mesh::{Member, Mesh, Multiaddr, Role};
use tokio::sync::watch;
use tokio::time::timeout;

use super::lost_peers;
use super::mesh_transport::MeshTransport;
use super::readiness::{self, NotReady, UnsafeToStop};
use crate::data_dir::QUORUM_DIRECTORY;
use crate::data_dir::peers::{self, PEERS_MAX};
use crate::node_config::NodeRole;
use starling_link::Leaders;
use starling_link::background::spawn;

/// The maximum number of candidates reported to the quorum.
const CANDIDATES_MAX: usize = 16;
/// The longest time that a starting node waits for a leader.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time that a leaving voter waits for a learner to catch up, with and without entities to copy.
const TABLE_HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The largest number of possible voters that the node remembers.
const SEEN_CANDIDATES_MAX: usize = 1_024;

/// The node's handle to its quorum membership.
#[derive(Clone)]
pub(crate) struct QuorumMember {
    pub(crate) quorum: Quorum,
    mesh: Mesh,
    /// The last known data of the nodes that could vote, those from before this node's start included.
    seen_candidates: Arc<Mutex<BTreeMap<NodeId, Member>>>,
    /// The peers from before this node's start, until its first term begins.
    former_peers: Arc<Mutex<Vec<Member>>>,
    /// The peers that the data directory keeps for the next start.
    peers: watch::Sender<Vec<Member>>,
    /// The number of voters that the cluster has when it is complete, and the most that it may have.
    voters: RangeInclusive<usize>,
    /// The cluster in which the node has been ready.
    ready_in: Arc<Mutex<Option<Term>>>,
    has_handed_over: Arc<AtomicBool>,
}

impl QuorumMember {
    /// Starts the quorum with the log in the data directory.
    pub(crate) async fn start(
        mesh: &Mesh,
        data: Option<&Path>,
        voters: RangeInclusive<usize>,
        local_member: &Member,
        saved_peers: Vec<Member>,
    ) -> Result<QuorumMember, QuorumError> {
        let config = QuorumConfig {
            data: data.map(|data| data.join(QUORUM_DIRECTORY)),
            rank: rank_of(local_member),
            voters_max: *voters.end(),
            searches_for_peers: true,
            #[cfg(feature = "entities")]
            table: data.map(|data| super::entities::storage_in(&data.join(QUORUM_DIRECTORY))),
            ..QuorumConfig::new(mesh.node())
        };
        let quorum = Quorum::start(config, Arc::new(MeshTransport::new(mesh.clone()))).await?;
        let former_peers = Arc::new(Mutex::new(saved_peers.clone()));
        let seen_candidates = saved_peers.into_iter().map(|member| (member.node, member)).collect();
        let (peers, changed_peers) = watch::channel(Vec::new());
        if let Some(data) = data {
            // The task ends with the last clone of this value.
            spawn(peers::persist_changes(data.to_owned(), changed_peers));
        }
        let quorum_member = QuorumMember {
            quorum,
            mesh: mesh.clone(),
            seen_candidates: Arc::new(Mutex::new(seen_candidates)),
            former_peers,
            peers,
            voters,
            ready_in: Arc::default(),
            has_handed_over: Arc::default(),
        };
        quorum_member.report_candidates();
        quorum_member.report_lineage();
        Ok(quorum_member)
    }

    /// Bootstraps a new cluster, or waits for a leader of the joined or resumed cluster. The wait is bounded, because
    /// other nodes may have to be started first. It bootstraps only if `may_bootstrap`: a node with saved peers
    /// must not, since their cluster may still exist.
    pub(crate) async fn bootstrap_or_await_leader(
        &self,
        role: NodeRole,
        is_alone: bool,
        may_bootstrap: bool,
        leaders: &Leaders,
        mut local_term: watch::Receiver<Option<Term>>,
        time_limit: Duration,
    ) -> Result<(), QuorumError> {
        let other_members = self.mesh.members().into_iter().filter(|member| member.node != self.mesh.node());
        let has_other_candidates =
            other_members.into_iter().any(|member| matches!(member.info.role, Role::Scheduler | Role::Auto));
        // A pinned scheduler may join a mesh that has lost its scheduler.
        let should_bootstrap =
            self.quorum.is_new() && may_bootstrap && (is_alone || role == NodeRole::Scheduler && !has_other_candidates);
        if should_bootstrap {
            self.quorum.bootstrap().await?;
            self.report_lineage();
        }
        let has_leader = async {
            tokio::select! {
                _ = local_term.wait_for(Option::is_some) => {}
                () = leaders.later_than(Term::default()) => {}
            }
        };
        if timeout(time_limit, has_leader).await.is_err() {
            let may_start_anew = !self.quorum.is_new() && !self.quorum.view().borrow().has_table;
            let alternative = if may_start_anew { ", or pass another --data-dir for a new cluster" } else { "" };
            tracing::warn!("there is no leader yet: start more of the cluster's voters{alternative}");
        }
        // The program may issue a ticket as soon as its node has started.
        self.report_lineage();
        Ok(())
    }

    /// Returns whether the quorum has no room for this node, which then only follows it from outside.
    pub(crate) fn is_surplus(&self) -> bool {
        let may_lead = |member: &Member| matches!(member.info.role, Role::Scheduler | Role::Auto);
        self.quorum.view().borrow().leader.is_none()
            && self.mesh.members().into_iter().filter(may_lead).count() > CANDIDATES_MAX
    }

    pub(crate) fn check_ready(&self) -> Result<(), NotReady> {
        let (view, mut ready_in) = (self.quorum.view().borrow().clone(), self.ready_in.lock());
        if view.is_stalled {
            return Err(NotReady::Stalled);
        }
        if *ready_in != Some(view.founded) {
            readiness::check_ready(&view, self.mesh.node(), *self.voters.start(), *self.voters.end())?;
            *ready_in = Some(view.founded).filter(|term| *term != Term::default());
        }
        Ok(())
    }

    pub(crate) fn check_safe_to_stop(&self) -> Result<(), UnsafeToStop> {
        let (node, view) = (self.mesh.node(), self.quorum.view().borrow().clone());
        let is_pinned = |node| self.mesh.member(node).is_some_and(|member| member.info.role == Role::Scheduler);
        let is_up = |other| self.mesh.member(other).is_some();
        readiness::check_safe_to_stop(&view, node, is_up, |other| is_pinned(other) || !is_pinned(node))
    }

    /// True once the node has begun to stop its quorum.
    pub(crate) fn is_leaving(&self) -> bool {
        self.has_handed_over.load(Ordering::Relaxed)
    }

    /// True if a voter is down that has not stopped cleanly.
    pub(crate) fn has_lost_voter(&self) -> bool {
        let voters = self.quorum.view().borrow().voters.clone();
        voters.into_iter().any(|voter| lost_peers::has_failed(&self.mesh, voter))
    }

    /// Hands this node's vote to a learner, or says what is at risk. Only the first call has an effect.
    pub(crate) async fn hand_over(&self) {
        let view = self.quorum.view().borrow().clone();
        let time_limit = if view.has_table { TABLE_HANDOVER_TIMEOUT } else { HANDOVER_TIMEOUT };
        if self.has_handed_over.swap(true, Ordering::Relaxed) {
            return;
        }
        let has_no_vote = self.quorum.hand_over(time_limit).await;
        if has_no_vote && view.has_table && view.leader.is_none() {
            tracing::warn!(
                "there is no leader: keep this node's data directory, which may have the last copy of the entities"
            );
        }
        if has_no_vote || !view.has_table {
            return;
        }
        let view = self.quorum.view().borrow().clone();
        let remains = readiness::check_safe_to_stop(
            &view,
            self.mesh.node(),
            |other| self.mesh.member(other).is_some(),
            |_| false,
        );
        let risk = match remains {
            _ if view.voters.len() == 1 => {
                "entities answer again when this node is back, and all are lost without its data directory"
            }
            Ok(()) => "the cluster tolerates one failure fewer until this node is back or replaced",
            Err(_) => {
                "entities answer again when a majority of the voters is back; without their data directories, the cluster \
                 must be recovered from another one, and may lose its last changes"
            }
        };
        tracing::warn!("no other node has taken this node's vote: {risk}");
    }

    /// The peers that are kept for the next start, the voters first.
    pub(crate) fn saved_peers(&self) -> Vec<Member> {
        self.peers.borrow().clone()
    }

    /// Tells the mesh which cluster's tickets it must admit, and whether it must refuse nodes of protocol 15.
    fn report_lineage(&self) {
        let needs_protocol_16 = self.quorum.view().borrow().needs_protocol_16;
        self.mesh.set_needs_protocol_16(needs_protocol_16);
        self.mesh.set_lineage(self.quorum.lineage());
    }

    /// Reports the lineage whenever the node may have joined or abandoned a cluster, or its log may need a later
    /// protocol, until the quorum stops.
    pub(crate) async fn follow_lineage(self) {
        let mut view = self.quorum.view();
        self.report_lineage();
        while view.changed().await.is_ok() {
            self.report_lineage();
        }
    }

    /// Reports the nodes that could vote to the quorum.
    pub(crate) fn report_candidates(&self) {
        let members = self.mesh.members();
        let candidates = members.iter().filter(|member| matches!(member.info.role, Role::Scheduler | Role::Auto));
        let mut seen_candidates = self.seen_candidates.lock();
        for member in candidates.clone() {
            if seen_candidates.len() < SEEN_CANDIDATES_MAX || seen_candidates.contains_key(&member.node) {
                seen_candidates.insert(member.node, member.clone());
            }
        }
        drop(seen_candidates);
        let voters = self.quorum.view().borrow().voters.clone();
        self.save_peers(&members, &voters);
        let mut live: Vec<(NodeId, Rank)> = candidates.map(|member| (member.node, rank_of(member))).collect();
        // The current voters are needed, whatever their rank.
        live.sort_by_key(|(node, rank)| (!voters.contains(node), std::cmp::Reverse(*rank), *node));
        live.truncate(CANDIDATES_MAX);
        self.quorum.candidates(live);
    }

    /// Persists the peers needed to rejoin the cluster, and makes the mesh dial the voters. If no peer is alive, the
    /// mesh dials all saved peers.
    fn save_peers(&self, members: &[Member], voters: &[NodeId]) {
        let is_peer = |member: &&Member| member.node != self.mesh.node() && member.info.role != Role::Client;
        let mut peers: BTreeMap<NodeId, Member> = self.seen_candidates.lock().clone();
        peers.extend(members.iter().map(|member| (member.node, member.clone())));
        let mut peers: Vec<Member> =
            peers.into_values().filter(|peer| is_peer(&peer) && !peer.addrs.is_empty()).collect();
        peers.sort_by_key(|peer| {
            let may_lead = matches!(peer.info.role, Role::Scheduler | Role::Auto);
            (!voters.contains(&peer.node), !may_lead, std::cmp::Reverse(peer.incarnation), peer.node)
        });
        peers.truncate(PEERS_MAX);
        peers.iter_mut().for_each(|peer| peer.incarnation = 0);

        let is_alone = !members.iter().any(|member| is_peer(&member));
        let dialed = peers.iter().filter(|peer| is_alone || voters.contains(&peer.node));
        self.mesh.keep_dialing(dialed.map(|peer| (peer.node, peer.addrs.clone())).collect());
        self.peers.send_if_modified(|saved| {
            let has_changed = *saved != peers;
            *saved = peers;
            has_changed
        });
    }

    /// Takes the peers from before this node's start. Later calls return an empty list.
    pub(crate) fn take_former_peers(&self) -> Vec<Member> {
        std::mem::take(&mut self.former_peers.lock())
    }

    /// The last known data of a node that could vote.
    pub(crate) fn last_seen(&self, node: NodeId) -> Option<Member> {
        self.seen_candidates.lock().get(&node).cloned()
    }

    /// Converts the Raft term `raft_term` to the scheduler's term.
    pub(crate) fn term(&self, raft_term: Term) -> Term {
        self.quorum.ledger().terms_after.after(raft_term.0)
    }

    /// The current leader and its term, as far as this node knows. A node that has just started cannot compute the term
    /// until it has the first ledger entries.
    pub(crate) fn leader(&self) -> Option<(Term, NodeId)> {
        let view = self.quorum.view().borrow().clone();
        let is_bootstrapped = self.quorum.ledger().terms_after != Term::default();
        view.leader.filter(|_| is_bootstrapped).map(|leader| (self.term(view.term), leader))
    }
}

/// The node's election priority.
fn rank_of(member: &Member) -> Rank {
    Rank {
        pinned: member.info.role == Role::Scheduler,
        reach: member.addrs.iter().map(reach_of).max().unwrap_or(Reach::None),
        room: member.info.room,
    }
}

fn reach_of(addr: &Multiaddr) -> Reach {
    use starling_runtime::mesh::Protocol;
    let ip: Option<std::net::IpAddr> = addr.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    });
    match ip {
        Some(ip) if ip.is_loopback() => Reach::Loopback,
        Some(std::net::IpAddr::V4(ip)) if ip.is_private() || ip.is_link_local() => Reach::Private,
        Some(std::net::IpAddr::V6(ip)) if ip.is_unique_local() || ip.is_unicast_link_local() => Reach::Private,
        Some(_) => Reach::Public,
        // The address has a host name, which other nodes resolve.
        None => Reach::Private,
    }
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::{MemberInfo, parse_addr};

    use super::*;

    fn member(role: Role, addrs: &[&str], memory_mib: u64) -> Member {
        let info = MemberInfo { name: "node".to_owned(), role, room: memory_mib, keeps: false };
        let addrs = addrs.iter().map(|text| parse_addr(text).unwrap()).collect();
        Member { node: NodeId([1; 32]), info, addrs, incarnation: 1 }
    }

    #[test]
    fn rank_orders_by_role_then_reachability_then_memory() {
        let in_order = [
            member(Role::Auto, &[], 64_000),
            member(Role::Auto, &["/ip4/127.0.0.1/tcp/1"], 32_000),
            member(Role::Auto, &["/ip4/127.0.0.1/tcp/1", "/ip4/10.12.0.10/tcp/1"], 8_000),
            member(Role::Auto, &["/ip6/fd00::1/tcp/1"], 9_000),
            member(Role::Auto, &["/ip4/10.12.0.10/tcp/1", "/ip4/93.184.216.34/tcp/1"], 1_000),
            member(Role::Scheduler, &[], 0),
        ];
        let ranks: Vec<Rank> = in_order.iter().map(rank_of).collect();
        assert!(ranks.is_sorted() && ranks.windows(2).all(|pair| pair[0] < pair[1]), "{ranks:?}");
    }
}
