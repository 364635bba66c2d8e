//! Seed addresses: the user's join addresses, which are redialed for as long as the mesh runs. [`SeedAddresses`] only
//! schedules the dials and performs no I/O.
//!
//! Gossip forgets a node immediately when it leaves, and eventually when it fails. Seeds are never forgotten, so a node
//! that restarts at a seed address is found again, even with a new identity.

use libp2p::{Multiaddr, PeerId};
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::redial::backoff;
use super::shared::{Cmd, MeshShared};
use super::{MeshError, addr, peer_of};

/// The maximum number of seeds. The most recent ones are kept.
const SEEDS_MAX: usize = 16;

/// The outcome of a join at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinOutcome {
    /// This node answered.
    Found(NodeId),
    /// No node answered and admitted this one.
    NoAnswer,
    /// There was no attempt yet.
    Untried,
    /// The address is this node's own, or is invalid, so no other node will ever answer there.
    Unusable,
}

struct Seed {
    /// The unresolved address, since a host name may later resolve to another machine.
    addr: Multiaddr,
    /// The node that answered there last.
    node: Option<NodeId>,
    state: SeedState,
}

enum SeedState {
    /// The node is a member of the mesh.
    Connected,
    /// The address is dialed at the time `due_at`, after this number of failures.
    Waiting { due_at: Instant, failures: u32 },
    /// The address is being dialed.
    Dialed { failures: u32 },
}

/// All addresses at which this node has joined, or tried to.
#[derive(Default)]
pub(crate) struct SeedAddresses(Vec<Seed>);

impl SeedAddresses {
    /// Records the outcome of a join at an address.
    pub(crate) fn join_ended(&mut self, now: Instant, addr: &Multiaddr, outcome: JoinOutcome) {
        if outcome == JoinOutcome::Untried && self.0.iter().any(|seed| seed.addr == *addr) {
            return;
        }
        let existing = self.0.iter().position(|seed| seed.addr == *addr).map(|index| self.0.remove(index));
        let (node, failures) = existing.map_or((None, 0), |seed| match seed.state {
            SeedState::Connected => (seed.node, 0),
            SeedState::Waiting { failures, .. } | SeedState::Dialed { failures } => (seed.node, failures),
        });
        let (node, state) = match outcome {
            JoinOutcome::Unusable => return,
            JoinOutcome::Found(node) => (Some(node), SeedState::Connected),
            JoinOutcome::NoAnswer | JoinOutcome::Untried => {
                (node, SeedState::Waiting { due_at: now + backoff(failures), failures: failures.saturating_add(1) })
            }
        };
        if self.0.len() >= SEEDS_MAX {
            self.0.remove(0);
        }
        self.0.push(Seed { addr: addr.clone(), node, state });
    }

    /// Updates the seeds' states after a membership change.
    pub(crate) fn update(&mut self, now: Instant, is_member: impl Fn(NodeId) -> bool) {
        for seed in &mut self.0 {
            let is_member = seed.node.is_some_and(&is_member);
            match seed.state {
                SeedState::Connected if !is_member => {
                    seed.state = SeedState::Waiting { due_at: now + backoff(0), failures: 0 }
                }
                SeedState::Waiting { .. } if is_member => seed.state = SeedState::Connected,
                _ => {}
            }
        }
    }

    /// The addresses to join at, each with the node that answered there last.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<(Multiaddr, Option<NodeId>)> {
        let mut due = Vec::new();
        for seed in &mut self.0 {
            if let SeedState::Waiting { due_at, failures } = seed.state
                && due_at <= now
            {
                seed.state = SeedState::Dialed { failures };
                due.push((seed.addr.clone(), seed.node));
            }
        }
        due
    }

    /// The time at which [`SeedAddresses::due`] has to be called next.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let times = self.0.iter().filter_map(|seed| match seed.state {
            SeedState::Waiting { due_at, .. } => Some(due_at),
            SeedState::Connected | SeedState::Dialed { .. } => None,
        });
        times.min()
    }

    /// True if this node has answered last at one of the addresses.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.iter().any(|seed| seed.node == Some(node))
    }
}

/// An IP address, and the node that has to answer there, if any.
type JoinTarget = (Multiaddr, Option<PeerId>);
type JoinReceiver = oneshot::Receiver<Result<NodeId, MeshError>>;

/// Joins that timed out while their handshake continues. The next join awaits the same handshake, since a new one would
/// only add load to the remote node.
#[derive(Default)]
pub(crate) struct PendingJoins(Mutex<Vec<(JoinTarget, JoinReceiver)>>);

impl PendingJoins {
    fn register(&self, target: JoinTarget, answer: JoinReceiver) {
        let mut joins = self.0.lock();
        if joins.len() >= SEEDS_MAX {
            joins.remove(0);
        }
        joins.push((target, answer));
    }

    /// The answer of a join that is in progress, or that has led to a connection which is still open.
    fn take(&self, shared: &MeshShared, target: &JoinTarget) -> Option<JoinReceiver> {
        let mut joins = self.0.lock();
        let (_, mut answer) = joins.extract_if(.., |(pending, _)| pending == target).next()?;
        match answer.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => Some(answer),
            Ok(Ok(node)) if shared.table().has_control(node) => {
                let (reply, answer) = oneshot::channel();
                reply.send(Ok(node)).ok().map(|()| answer)
            }
            _ => None,
        }
    }
}

/// The addresses at which this node has joined, each with the node that answered there last.
#[derive(Default)]
pub(crate) struct AnsweredJoins(Mutex<Vec<(Multiaddr, NodeId)>>);

impl AnsweredJoins {
    fn record(&self, addr: &Multiaddr, node: NodeId) {
        let mut joins = self.0.lock();
        joins.retain(|(other, _)| other != addr);
        if joins.len() >= SEEDS_MAX {
            joins.remove(0);
        }
        joins.push((addr.clone(), node));
    }

    pub(crate) fn address_of(&self, node: NodeId) -> Option<Multiaddr> {
        self.0.lock().iter().find(|(_, other)| *other == node).map(|(addr, _)| addr.clone())
    }
}

/// Joins at an address: see [`Mesh::join`](super::Mesh::join). With `expected`, no other node is accepted.
pub(crate) async fn join(shared: &MeshShared, addr: &Multiaddr, expected: Option<NodeId>) -> Result<NodeId, MeshError> {
    let joined = try_all(shared, addr, expected.as_ref().and_then(peer_of)).await;
    if let Ok(node) = &joined {
        shared.answered_joins.record(addr, *node);
    }
    let outcome = classify_join(addr, &joined);
    shared.cmds.send(Cmd::JoinEnded { addr: addr.clone(), outcome }).await.map_err(|_| MeshError::Closed)?;
    joined
}

/// Remembers an address: see [`Mesh::join_later`](super::Mesh::join_later).
pub(crate) async fn join_later(shared: &MeshShared, addr: &Multiaddr) -> Result<(), MeshError> {
    let command = Cmd::JoinEnded { addr: addr.clone(), outcome: JoinOutcome::Untried };
    shared.cmds.send(command).await.map_err(|_| MeshError::Closed)
}

fn classify_join(addr: &Multiaddr, joined: &Result<NodeId, MeshError>) -> JoinOutcome {
    match joined {
        Ok(node) => JoinOutcome::Found(*node),
        // A host name may resolve to several nodes, and the others may come back.
        Err(MeshError::Itself { .. }) if addr::socket(addr).is_none() => JoinOutcome::NoAnswer,
        Err(MeshError::Itself { .. } | MeshError::BadAddress { .. }) => JoinOutcome::Unusable,
        Err(_) => JoinOutcome::NoAnswer,
    }
}

/// Resolves `addr`, and joins at the first IP address where a node answers.
pub(crate) async fn try_all(
    shared: &MeshShared,
    addr: &Multiaddr,
    expected: Option<PeerId>,
) -> Result<NodeId, MeshError> {
    let mut failure = None;
    for ip in addr::resolve(addr).await? {
        let target = (ip.clone(), addr::peer_in(addr).or(expected));
        let mut answer = match shared.pending_joins.take(shared, &target) {
            Some(answer) => answer,
            None => {
                let (reply, answer) = oneshot::channel();
                shared.cmds.send(Cmd::Join { addr: ip, peer: target.1, reply }).await.map_err(|_| MeshError::Closed)?;
                answer
            }
        };
        let timeout = shared.limits.join_timeout;
        let timeout_error =
            || MeshError::Timeout { what: format!("joining at {addr}"), ms: timeout.as_millis() as u64 };
        match tokio::time::timeout(timeout, &mut answer).await {
            Ok(Ok(Ok(node))) => return Ok(node),
            Ok(Ok(Err(error))) => failure.get_or_insert(error),
            Ok(Err(_)) => failure.insert(MeshError::Closed),
            Err(_) => {
                shared.pending_joins.register(target, answer);
                failure.get_or_insert_with(timeout_error)
            }
        };
    }
    // The first address's error is the most useful one.
    Err(failure.unwrap_or(MeshError::Closed))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const FIRST: NodeId = NodeId([1; 32]);
    const SECOND: NodeId = NodeId([2; 32]);

    fn addr() -> Multiaddr {
        "/dns4/head/tcp/8786".parse().unwrap()
    }

    #[test]
    fn a_seed_is_redialed_until_it_answers_and_again_after_its_node_is_gone() {
        let mut now = Instant::now();
        let start = now;
        let mut seeds = SeedAddresses::default();
        seeds.join_ended(now, &addr(), JoinOutcome::Found(FIRST));
        seeds.update(now, |node| node == FIRST);
        assert_eq!(seeds.wake_at(), None, "the node is connected");

        seeds.update(now, |_| false);
        let mut tries = 0;
        while now < start + Duration::from_secs(3 * 24 * 3600) {
            let due_at = seeds.wake_at().unwrap();
            assert!(due_at > now && due_at < now + Duration::from_secs(40), "{:?}", due_at - now);
            now = due_at;
            assert_eq!(seeds.due(now), [(addr(), Some(FIRST))]);
            assert!(seeds.due(now).is_empty() && seeds.wake_at().is_none(), "dialed twice at a time");
            // Members that come and go meanwhile change nothing.
            seeds.update(now, |node| node == SECOND);
            seeds.join_ended(now, &addr(), JoinOutcome::NoAnswer);
            tries += 1;
        }
        assert!((7_000..12_000).contains(&tries), "{tries} tries");

        now = seeds.wake_at().unwrap();
        assert_eq!(seeds.due(now), [(addr(), Some(FIRST))]);
        seeds.join_ended(now, &addr(), JoinOutcome::Found(SECOND));
        seeds.update(now, |node| node == SECOND);
        assert_eq!(seeds.wake_at(), None);
        seeds.update(now, |_| false);
        assert!(seeds.wake_at().unwrap() < now + Duration::from_secs(1), "the backoff restarts");
    }

    #[test]
    fn a_node_that_comes_back_by_itself_is_not_dialed() {
        let now = Instant::now();
        let mut seeds = SeedAddresses::default();
        seeds.join_ended(now, &addr(), JoinOutcome::Found(FIRST));
        seeds.update(now, |_| false);
        seeds.update(now, |node| node == FIRST);
        assert_eq!(seeds.wake_at(), None);
    }

    #[test]
    fn a_deferred_seed_is_dialed_soon_without_affecting_others() {
        let now = Instant::now();
        let mut seeds = SeedAddresses::default();
        seeds.join_ended(now, &addr(), JoinOutcome::Untried);
        assert!(seeds.wake_at().unwrap() < now + Duration::from_secs(1));
        seeds.join_ended(now, &addr(), JoinOutcome::Found(FIRST));
        seeds.join_ended(now, &addr(), JoinOutcome::Untried);
        assert_eq!(seeds.wake_at(), None);
    }

    #[test]
    fn a_host_name_that_resolves_to_this_node_is_resolved_again() {
        let itself = |text: &str| {
            let addr: Multiaddr = text.parse().unwrap();
            classify_join(&addr, &Err(MeshError::Itself { addr: addr.clone() }))
        };
        assert_eq!(itself("/dns4/head/tcp/8786"), JoinOutcome::NoAnswer);
        assert_eq!(itself("/ip4/10.0.0.1/tcp/8786"), JoinOutcome::Unusable);
    }

    #[test]
    fn the_own_address_is_dropped_and_seeds_are_bounded() {
        let now = Instant::now();
        let mut seeds = SeedAddresses::default();
        seeds.join_ended(now, &addr(), JoinOutcome::NoAnswer);
        seeds.join_ended(now, &addr(), JoinOutcome::Unusable);
        assert_eq!(seeds.wake_at(), None);
        for port in 0..100 {
            seeds.join_ended(now, &format!("/ip4/10.0.0.1/tcp/{port}").parse().unwrap(), JoinOutcome::NoAnswer);
        }
        assert_eq!(seeds.due(now + Duration::from_secs(60)).len(), SEEDS_MAX);
    }
}
