//! A node's part in the quorum. It reports the nodes that could vote to the quorum, and the peers for the next start to
//! the data directory.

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

/// The largest number of candidates that the quorum is told of.
const CANDIDATES_MAX: usize = 16;
/// The longest time that a starting node waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest number of possible voters that the node remembers.
const SEEN_MAX: usize = 1_024;

/// A node's part in the quorum, for the rest of the node.
#[derive(Clone)]
pub(crate) struct QuorumMember {
    pub(crate) quorum: Quorum,
    mesh: Mesh,
    /// The last known data of the nodes that could vote, those from before this node's start included.
    seen: Arc<Mutex<BTreeMap<NodeId, Member>>>,
    /// The peers from before this node's start, until its first term begins.
    former: Arc<Mutex<Vec<Member>>>,
    /// The peers that the data directory keeps for the next start.
    peers: watch::Sender<Vec<Member>>,
}

impl QuorumMember {
    /// Starts the quorum with the log in the data directory.
    pub(crate) async fn start(
        mesh: &Mesh,
        data: Option<&Path>,
        voters_max: usize,
        own: &Member,
        remembered: Vec<Member>,
    ) -> Result<QuorumMember, QuorumError> {
        let config = QuorumConfig {
            data: data.map(|data| data.join("quorum")),
            rank: rank_of(own),
            voters_max,
            ..QuorumConfig::new(mesh.node())
        };
        let quorum = Quorum::start(config, Arc::new(MeshTransport::new(mesh.clone()))).await?;
        let former = Arc::new(Mutex::new(remembered.clone()));
        let seen = remembered.into_iter().map(|member| (member.node, member)).collect();
        let (peers, changed_peers) = watch::channel(Vec::new());
        if let Some(data) = data {
            // The task ends with the last clone of this value.
            spawn(peers::keep(data.to_owned(), changed_peers));
        }
        let quorum_member =
            QuorumMember { quorum, mesh: mesh.clone(), seen: Arc::new(Mutex::new(seen)), former, peers };
        quorum_member.tell_members();
        Ok(quorum_member)
    }

    /// Founds a cluster, or waits for a leader of the cluster that was joined, or that this node has been part of. The
    /// wait is limited, because other nodes may have to be started first. A node that remembers peers founds nothing,
    /// since their cluster may still exist.
    pub(crate) async fn take_part(
        &self,
        role: NodeRole,
        is_alone: bool,
        had_peers: bool,
        leaders: &Leaders,
        mut own_term: watch::Receiver<Option<Term>>,
    ) -> Result<(), QuorumError> {
        let others = self.mesh.members().into_iter().filter(|member| member.node != self.mesh.node());
        let has_others = others.into_iter().any(|member| matches!(member.info.role, Role::Scheduler | Role::Auto));
        // A pinned scheduler may join a mesh that has lost its scheduler.
        let founds = self.quorum.is_new() && !had_peers && (is_alone || role == NodeRole::Scheduler && !has_others);
        if founds {
            self.quorum.found().await?;
        }
        let is_led = async {
            tokio::select! {
                _ = own_term.wait_for(Option::is_some) => {}
                () = leaders.later_than(Term::default()) => {}
            }
        };
        if timeout(LEADER_TIMEOUT, is_led).await.is_err() {
            tracing::warn!(
                "nobody leads yet: start more of the cluster's voters, or give another --data-dir for a new cluster"
            );
        }
        Ok(())
    }

    /// Reports the nodes that could vote to the quorum.
    pub(crate) fn tell_members(&self) {
        let members = self.mesh.members();
        let candidates = members.iter().filter(|member| matches!(member.info.role, Role::Scheduler | Role::Auto));
        let mut seen = self.seen.lock();
        for member in candidates.clone() {
            if seen.len() < SEEN_MAX || seen.contains_key(&member.node) {
                seen.insert(member.node, member.clone());
            }
        }
        drop(seen);
        let voters = self.quorum.view().borrow().voters.clone();
        self.remember(&members, &voters);
        let mut live: Vec<(NodeId, Rank)> = candidates.map(|member| (member.node, rank_of(member))).collect();
        // The current voters are needed, whatever their rank.
        live.sort_by_key(|(node, rank)| (!voters.contains(node), std::cmp::Reverse(*rank), *node));
        live.truncate(CANDIDATES_MAX);
        self.quorum.candidates(live);
    }

    /// Has the data directory keep the peers that lead back to the cluster, and the mesh dial the voters. Without any
    /// live peer the mesh dials all of them.
    fn remember(&self, members: &[Member], voters: &[NodeId]) {
        let is_peer = |member: &&Member| member.node != self.mesh.node() && member.info.role != Role::Client;
        let mut peers: BTreeMap<NodeId, Member> = self.seen.lock().clone();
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
        self.peers.send_if_modified(|kept| {
            let is_news = *kept != peers;
            *kept = peers;
            is_news
        });
    }

    /// The peers from before this node's start. Further calls give none.
    pub(crate) fn take_former_peers(&self) -> Vec<Member> {
        std::mem::take(&mut self.former.lock())
    }

    /// The last known data of a node that could vote.
    pub(crate) fn last_seen(&self, node: NodeId) -> Option<Member> {
        self.seen.lock().get(&node).cloned()
    }

    /// The scheduler's number for the term that the quorum counts as `of_quorum`.
    pub(crate) fn term(&self, of_quorum: Term) -> Term {
        self.quorum.ledger().terms_after.after(of_quorum.0)
    }

    /// The current leader with its term, as far as this node can know. A node that has just started cannot number the
    /// term before it has the beginning of the ledger.
    pub(crate) fn leader(&self) -> Option<(Term, NodeId)> {
        let view = self.quorum.view().borrow().clone();
        let is_founded = self.quorum.ledger().terms_after != Term::default();
        view.leader.filter(|_| is_founded).map(|leader| (self.term(view.term), leader))
    }
}

/// The preference for a node as the scheduler's place.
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

    fn member(role: Role, addrs: &[&str], room: u64) -> Member {
        let info = MemberInfo { name: "node".to_owned(), role, room, keeps: false };
        let addrs = addrs.iter().map(|text| parse_addr(text).unwrap()).collect();
        Member { node: NodeId([1; 32]), info, addrs, incarnation: 1 }
    }

    #[test]
    fn pinned_goes_before_reach_and_reach_before_room() {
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
