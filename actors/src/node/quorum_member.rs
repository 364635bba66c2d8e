//! A node's membership in the Raft quorum. It reports candidate voters to the quorum, and persists the peers for the
//! next start.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_quorum::{Quorum, QuorumConfig, QuorumError, Rank, Reach};
use starling_runtime::mesh::{Member, Mesh, Multiaddr, Role};
use tokio::sync::watch;
use tokio::time::timeout;

use super::mesh_transport::MeshTransport;
use crate::data_dir::peers::{self, PEERS_MAX};
use crate::node_config::NodeRole;
use starling_link::Leaders;
use starling_link::background::spawn;

/// The file with the state of entities, in the data directory.
#[cfg(feature = "entities")]
const ENTITIES_FILE: &str = "quorum/entities.redb";
/// The maximum number of candidates reported to the quorum.
const CANDIDATES_MAX: usize = 16;
/// The longest time that a starting node waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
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
}

impl QuorumMember {
    /// Starts the quorum with the log in the data directory.
    pub(crate) async fn start(
        mesh: &Mesh,
        data: Option<&Path>,
        voters_max: usize,
        local_member: &Member,
        saved_peers: Vec<Member>,
    ) -> Result<QuorumMember, QuorumError> {
        let config = QuorumConfig {
            data: data.map(|data| data.join("quorum")),
            rank: rank_of(local_member),
            voters_max,
            #[cfg(feature = "entities")]
            table: data.map(|data| Arc::new(starling_entities::embed::RedbStorage::new(data.join(ENTITIES_FILE))) as _),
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
        };
        quorum_member.report_candidates();
        Ok(quorum_member)
    }

    /// Bootstraps a new cluster, or waits for a leader of the joined or resumed cluster. The wait is bounded, because
    /// other nodes may have to be started first. A node with saved peers never bootstraps, since their cluster may
    /// still exist.
    pub(crate) async fn bootstrap_or_await_leader(
        &self,
        role: NodeRole,
        is_alone: bool,
        had_peers: bool,
        leaders: &Leaders,
        mut local_term: watch::Receiver<Option<Term>>,
    ) -> Result<(), QuorumError> {
        let other_members = self.mesh.members().into_iter().filter(|member| member.node != self.mesh.node());
        let has_other_candidates =
            other_members.into_iter().any(|member| matches!(member.info.role, Role::Scheduler | Role::Auto));
        // A pinned scheduler may join a mesh that has lost its scheduler.
        let should_bootstrap =
            self.quorum.is_new() && !had_peers && (is_alone || role == NodeRole::Scheduler && !has_other_candidates);
        if should_bootstrap {
            self.quorum.bootstrap().await?;
        }
        let has_leader = async {
            tokio::select! {
                _ = local_term.wait_for(Option::is_some) => {}
                () = leaders.later_than(Term::default()) => {}
            }
        };
        if timeout(LEADER_TIMEOUT, has_leader).await.is_err() {
            tracing::warn!(
                "nobody leads yet: start more of the cluster's voters, or give another --data-dir for a new cluster"
            );
        }
        Ok(())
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
