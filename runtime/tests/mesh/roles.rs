//! The roles that the holder of a worker ticket announces for other nodes.

use std::time::Duration;

use serde::Serialize;
use starling_core::ids::NodeId;
use starling_membership::{Ident, MemberKind, Message, Profile, Report, State};
use starling_runtime::mesh::{MemberInfo, Multiaddr, Role, parse_addr};
use starling_runtime::secret::{ClusterSecret, Ticket, TicketRole};

use crate::common::{Node, NodeSetup, cluster, wait_until};

/// Later than any real incarnation.
const INCARNATION: u64 = u64::MAX / 4;

/// Has the layout of a member's profile.
#[derive(Clone, Serialize)]
struct ForgedProfile(MemberInfo, Vec<Multiaddr>);

impl Profile for ForgedProfile {
    fn kind(&self) -> MemberKind {
        MemberKind::Follower
    }

    fn is_dialable(&self) -> bool {
        !self.1.is_empty()
    }

    fn is_valid(&self) -> bool {
        true
    }
}

fn with_ticket(secret: &ClusterSecret, role: TicketRole) -> NodeSetup {
    let ticket = Ticket::issue(secret, role, Duration::from_hours(1), &[parse_addr("unused").unwrap()]).unwrap();
    NodeSetup::default().secret(&ticket.to_secret())
}

/// A scheduler, and two workers with tickets.
async fn start(secret: &ClusterSecret) -> [Node; 3] {
    let worker = || with_ticket(secret, TicketRole::Worker);
    let nodes = cluster(vec![NodeSetup::scheduler().secret(secret), worker(), worker()]).await;
    nodes.try_into().unwrap_or_else(|_| unreachable!())
}

fn role_seen_by(node: &Node, member: NodeId) -> Option<Role> {
    node.mesh.members().iter().find(|it| it.node == member).map(|it| it.info.role)
}

/// Has `sender` announce these members, and waits until `receiver` has read that.
async fn announce(sender: &Node, receiver: &Node, members: &[(NodeId, Role, Option<Multiaddr>)]) {
    let marker = (NodeId(rand::random()), Role::Worker, None);
    let reports = members.iter().chain([&marker]).map(|(node, role, addr)| {
        let info = MemberInfo { name: "announced".into(), role: *role, room: 0, keeps: false };
        let ident = Ident::new(*node, INCARNATION, ForgedProfile(info, addr.iter().cloned().collect()));
        Report { ident, version: 0, state: State::Alive }
    });
    // Gossip is the first kind of message.
    let frame = postcard::to_stdvec(&(0_u8, Message::News(reports.collect()))).unwrap();
    while sender.mesh.send_raw_gossip(receiver.id(), frame.clone().into()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    wait_until("the marker", || role_seen_by(receiver, marker.0).is_some()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_cannot_invent_a_leader() {
    let [scheduler, honest, faulty] = start(&ClusterSecret::generate()).await;
    let invented = [Role::Scheduler, Role::Auto].map(|role| (NodeId(rand::random()), role, None));
    for receiver in [&scheduler, &honest] {
        announce(&faulty, receiver, &invented).await;
        assert_eq!(invented.each_ref().map(|(node, ..)| role_seen_by(receiver, *node)), [None, None]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_cannot_promote_a_worker_or_demote_the_scheduler() {
    let [scheduler, honest, faulty] = start(&ClusterSecret::generate()).await;
    announce(&faulty, &scheduler, &[(honest.id(), Role::Scheduler, None)]).await;
    assert_eq!(role_seen_by(&scheduler, honest.id()), Some(Role::Worker));
    announce(&faulty, &honest, &[(scheduler.id(), Role::Worker, None)]).await;
    assert_eq!(role_seen_by(&honest, scheduler.id()), Some(Role::Scheduler));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_a_worker_names_is_dialed_and_states_its_own_role() {
    let secret = ClusterSecret::generate();
    let [scheduler, _honest, worker] = start(&secret).await;
    let unconnected = NodeSetup { role: Role::Auto, ..NodeSetup::default().secret(&secret) }.start().await;
    announce(&worker, &scheduler, &[(unconnected.id(), Role::Scheduler, Some(unconnected.addr()))]).await;
    wait_until("the node's own report", || role_seen_by(&scheduler, unconnected.id()).is_some()).await;
    assert_eq!(role_seen_by(&scheduler, unconnected.id()), Some(Role::Auto));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_through_a_worker_learns_of_the_scheduler() {
    let secret = ClusterSecret::generate();
    let [scheduler, worker, _other] = start(&secret).await;
    for setup in [NodeSetup::scheduler().secret(&secret), with_ticket(&secret, TicketRole::Worker)] {
        let new = setup.start().await;
        new.join(&worker).await;
        assert_eq!(role_seen_by(&new, scheduler.id()), Some(Role::Scheduler));
    }
}
