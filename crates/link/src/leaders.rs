//! Tracks the current leader, and discovers it with hedged requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use starling_core::ids::{NodeId, Term};
use starling_runtime::mesh::{DownReason, Link, Member, Mesh, MeshError, Role};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::question::{first_frame, timed_out};
use crate::{Hello, LinkRefusal, Welcome};

/// The timeout of a link's handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a node that may be gone, before trying others.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after which the next node is tried concurrently.
const HEDGE_DELAY: Duration = Duration::from_millis(250);
/// The time after which all nodes are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The mesh size up to which these three durations apply. They grow with a larger mesh, whose requests would otherwise
/// overload the voters during their election.
const SMALL_MESH: usize = 8;
/// The largest factor by which they grow.
const SLOWDOWN_MAX: usize = 20;
/// The number of nodes per round after which only a known leader is tried. A new leader announces itself to all nodes,
/// so trying every node of a large mesh would only create all-to-all connections.
const CONTACTED_NODES_MAX: usize = 5;

/// The last known leader. Clones share their state.
#[derive(Clone, Debug)]
pub struct Leaders {
    latest: Arc<watch::Sender<Option<(Term, NodeId)>>>,
    /// The former leaders that have left the mesh.
    departed: Arc<Mutex<BTreeSet<NodeId>>>,
    /// True if the leader that responded last can restart with the same identity.
    may_restart: Arc<AtomicBool>,
    clusters: Arc<Mutex<Clusters>>,
}

/// The exceptions from the rule that the latest term counts, and so the youngest cluster.
#[derive(Debug, Default)]
struct Clusters {
    /// The only cluster that this node may follow.
    bound_to: Option<u64>,
    /// The younger cluster that this node has left for an older one. Hearsay about its leaders is ignored.
    left: Option<u64>,
}

/// Identifies the cluster of a term.
fn cluster_of(term: Term) -> u64 {
    term.0 - term.number()
}

impl Default for Leaders {
    fn default() -> Leaders {
        Leaders::new()
    }
}

impl Leaders {
    /// Creates the tracker, with no known leader.
    pub fn new() -> Leaders {
        Leaders {
            latest: Arc::new(watch::Sender::new(None)),
            departed: Arc::default(),
            may_restart: Arc::default(),
            clusters: Arc::default(),
        }
    }

    /// Makes this node follow only the cluster of this term, or with `None` any.
    pub fn bind(&self, term: Option<Term>) {
        let mut clusters = self.clusters.lock();
        clusters.bound_to = term.map(cluster_of);
        let is_foreign =
            |(known, _): &mut (Term, NodeId)| term.is_some_and(|term| cluster_of(term) != cluster_of(*known));
        self.latest.send_if_modified(|latest| latest.take_if(is_foreign).is_some());
    }

    /// Decides whether to follow a node that has answered as the leader of `term`. An older cluster is followed only
    /// while the known leader has failed.
    fn accepts_answer(&self, term: Term, has_known_leader_failed: bool) -> bool {
        let mut clusters = self.clusters.lock();
        if let Some(cluster) = clusters.bound_to {
            return cluster == cluster_of(term) && self.is_current(term);
        }
        clusters.left.take_if(|left| *left == cluster_of(term));
        if let Some((known, _)) = self.known().filter(|(known, _)| cluster_of(*known) > cluster_of(term))
            && has_known_leader_failed
        {
            clusters.left = Some(cluster_of(known));
            self.latest.send_replace(None);
        }
        self.is_current(term)
    }

    /// Records that a member has joined.
    pub fn on_member_up(&self, member: &Member) {
        self.departed.lock().remove(&member.node);
    }

    /// Records that a member is down.
    pub fn on_member_down(&self, node: NodeId, reason: DownReason) {
        let is_leader = self.known().is_some_and(|(_, leader)| leader == node);
        if reason == DownReason::Left && is_leader {
            self.departed.lock().insert(node);
        }
    }

    /// True if the last leader has left, and no other node could lead.
    pub fn have_left(&self, mesh: &Mesh) -> bool {
        let departed = self.departed.lock();
        // The mesh reports no departure for a member that left before it was reported as up, or that timed out first.
        let has_left = self.known().is_some_and(|(_, leader)| departed.contains(&leader) || mesh.has_left(leader));
        has_left && !mesh.members().iter().any(|member| may_lead(member) && !departed.contains(&member.node))
    }

    /// True if the leaders [have left](Leaders::have_left) permanently. One with a data directory is expected back
    /// while its workers wait for it, as during an upgrade.
    pub fn are_shut_down(&self, mesh: &Mesh) -> bool {
        let has_workers = || mesh.members().iter().any(|member| member.info.role == Role::Worker);
        self.have_left(mesh) && !(self.may_restart.load(Ordering::Relaxed) && has_workers())
    }

    /// Records that a node leads, or has led, in this term. Older terms than the known one are ignored.
    pub fn observe_leader(&self, term: Term, node: NodeId) {
        let (clusters, cluster) = (self.clusters.lock(), Some(cluster_of(term)));
        if clusters.bound_to.map_or(clusters.left == cluster, |bound_to| Some(bound_to) != cluster) {
            return;
        }
        self.latest.send_if_modified(|latest| {
            let is_newer = latest.is_none_or(|(latest, _)| latest < term);
            if is_newer {
                *latest = Some((term, node));
            }
            is_newer
        });
    }

    /// Records a member's claim that it leads, if the member may lead.
    pub fn observe_claim(&self, mesh: &Mesh, term: Term, node: NodeId) {
        if member_may_lead(mesh, node) {
            self.observe_leader(term, node);
            // A search may have learned of this term, and tried its leader before that was ready.
            self.latest.send_modify(|_| {});
        } else {
            tracing::warn!(%node, "ignored a leadership claim from a node that cannot lead");
        }
    }

    /// The last known leader with its term.
    pub fn known(&self) -> Option<(Term, NodeId)> {
        *self.latest.borrow()
    }

    /// True if no later term is known.
    pub fn is_current(&self, term: Term) -> bool {
        self.known().is_none_or(|(latest_term, _)| latest_term <= term)
    }

    /// Returns when a later term is known.
    pub async fn later_than(&self, term: Term) {
        let mut latest = self.latest.subscribe();
        // The sender lives as long as `self`.
        let _ = latest.wait_for(|latest| latest.is_some_and(|(latest, _)| latest > term)).await;
    }

    /// Waits for a later term, but not longer than `delay`. Returns true if a later term is known.
    pub async fn later_within(&self, term: Term, delay: Duration) -> bool {
        timeout(delay, self.later_than(term)).await.is_ok()
    }

    /// Opens a link to the scheduler and returns the link with the answer. `None` if no scheduler is found in time.
    ///
    /// A partitioned node does not fail quickly. Its request stays pending while the other nodes are tried, and
    /// retried.
    ///
    /// # Errors
    /// The error of the last unreachable node. Any refusal except [`LinkRefusal::NotScheduler`] is an
    /// answer, not an error.
    pub async fn open(
        &self,
        mesh: &Mesh,
        hello: &Hello,
        search_timeout: Duration,
    ) -> Result<Option<(Link, Welcome)>, MeshError> {
        mesh.access().require(hello.terms().opener, hello.terms().what)?;
        let deadline = Instant::now() + search_timeout;
        let slowdown = (mesh.members().len() / SMALL_MESH).clamp(1, SLOWDOWN_MAX) as u32;
        let attempt_timeout = (slowdown * ATTEMPT_TIMEOUT).max(search_timeout).min(HELLO_TIMEOUT);
        // While a node may still answer, another one may have become the leader.
        let last_round_at = Instant::now() + search_timeout.max(attempt_timeout);
        let mut last_error = None;
        let mut any_answered = false;
        let mut requests = FuturesUnordered::new();
        // The nodes that were asked in this round, or that have not answered yet.
        let mut contacted = Vec::new();
        let (mut pending, mut followers) = (BTreeSet::new(), BTreeSet::new());
        let mut leader_updates = self.latest.subscribe();
        loop {
            let next = self.next_candidate(mesh, &contacted);
            let delay = slowdown * if next.is_some() { HEDGE_DELAY } else { RETRY_INTERVAL };
            match next {
                Some(node) => {
                    contacted.push(node);
                    pending.insert(node);
                    requests.push(async move { (node, timeout(attempt_timeout, handshake(mesh, node, hello)).await) });
                }
                None if requests.is_empty() && Instant::now() >= deadline => return last_error.map_or(Ok(None), Err),
                None => {}
            }
            let (node, answer) = tokio::select! {
                Some(response) = requests.next() => response,
                Ok(()) = leader_updates.changed() => {
                    contacted = pending.iter().copied().collect();
                    continue;
                }
                () = sleep(delay) => {
                    if next.is_none() && Instant::now() < last_round_at {
                        contacted = pending.iter().copied().collect();
                    }
                    continue;
                }
            };
            pending.remove(&node);
            any_answered |= matches!(answer, Ok(Ok(_)));
            let has_leader_failed =
                self.known().is_some_and(|(_, leader)| followers.contains(&leader) || mesh.member(leader).is_none());
            match answer {
                Ok(Ok((_, Welcome::Refused(LinkRefusal::NotScheduler { leader })))) => {
                    followers.insert(node);
                    if let Some((term, leader)) = leader {
                        self.observe_leader(term, leader);
                    }
                }
                Ok(Ok((link, welcome))) => match welcome.term() {
                    Some(term) if !self.accepts_answer(term, has_leader_failed) => {
                        tracing::warn!(%node, term = term.number(), "ignored a scheduler of an older term, or of a foreign cluster");
                    }
                    Some(term) => {
                        self.observe_leader(term, node);
                        let keeps = mesh.member(node).is_some_and(|member| member.info.keeps);
                        self.may_restart.store(keeps, Ordering::Relaxed);
                        return Ok(Some((link, welcome)));
                    }
                    None => return Ok(Some((link, welcome))),
                },
                Ok(Err(error)) => last_error = Some(error),
                Err(_) if any_answered => tracing::debug!(%node, "a node did not answer the first message of a link"),
                Err(_) => last_error = Some(timed_out(node, attempt_timeout)),
            }
        }
    }

    /// The next node to ask: the known leader first, then the others that may lead, connected ones first.
    fn next_candidate(&self, mesh: &Mesh, contacted: &[NodeId]) -> Option<NodeId> {
        let leader = self.known().map(|(_, node)| node).filter(|node| !contacted.contains(node));
        let leader = leader.filter(|node| mesh.member(*node).is_some());
        if leader.is_some() || contacted.len() >= CONTACTED_NODES_MAX {
            return leader;
        }
        let peers: BTreeSet<NodeId> = mesh.peers().into_iter().chain([mesh.node()]).collect();
        let candidates =
            mesh.members().into_iter().filter(|member| may_lead(member) && !contacted.contains(&member.node));
        // The oldest nodes are the likeliest to know the leader.
        let rank = |member: &Member| (!peers.contains(&member.node), member.info.role, member.incarnation);
        candidates.min_by_key(rank).map(|member| member.node)
    }
}

/// True if the mesh knows this node as one that may lead.
pub fn member_may_lead(mesh: &Mesh, node: NodeId) -> bool {
    mesh.member(node).is_some_and(|member| may_lead(&member))
}

pub(crate) fn may_lead(member: &Member) -> bool {
    matches!(member.info.role, Role::Scheduler | Role::Auto)
}

/// Opens a link, sends its first message, and returns the answer.
async fn handshake(mesh: &Mesh, node: NodeId, hello: &Hello) -> Result<(Link, Welcome), MeshError> {
    let mut link = hello.open(mesh, node).await?;
    let answer = first_frame(&mut link, HELLO_TIMEOUT).await?;
    let welcome =
        postcard::from_bytes(&answer).map_err(|error| MeshError::Protocol { node, why: error.to_string() })?;
    Ok((link, welcome))
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::{MemberInfo, MeshConfig, MeshEvent, MeshLimits};
    use tokio::sync::mpsc;

    use super::*;
    use crate::no_outputs::NoOutputs;

    async fn mesh(role: Role) -> (Mesh, mpsc::Receiver<MeshEvent>) {
        let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        let member = MemberInfo { name: format!("{role:?}"), role, room: 0, keeps: false };
        let config = MeshConfig { keypair: None, listen, secret: None, member, limits: MeshLimits::default() };
        Mesh::start(config, Arc::new(NoOutputs)).await.unwrap()
    }

    #[tokio::test]
    async fn a_leader_has_left_even_if_its_leaving_was_not_reported_to_the_client() {
        let (client, _client_events) = mesh(Role::Client).await;
        let (scheduler, _scheduler_events) = mesh(Role::Scheduler).await;
        client.join(&scheduler.listen_addrs()[0]).await.unwrap();
        scheduler.shutdown().await;
        let leaders = Leaders::new();
        leaders.observe_leader(Term(1), scheduler.node());
        let noticed = async {
            while !leaders.have_left(&client) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        assert!(timeout(Duration::from_secs(20), noticed).await.is_ok());
    }

    #[test]
    fn only_a_later_term_replaces_the_known_leader() {
        let leaders = Leaders::new();
        let [a, b] = [NodeId([1; 32]), NodeId([2; 32])];
        assert!(leaders.is_current(Term(0)));
        leaders.observe_leader(Term(4), a);
        leaders.observe_leader(Term(4), b);
        leaders.observe_leader(Term(3), b);
        assert_eq!(leaders.known(), Some((Term(4), a)));
        assert!(leaders.is_current(Term(4)) && !leaders.is_current(Term(3)));
        leaders.observe_leader(Term(5), b);
        assert_eq!(leaders.known(), Some((Term(5), b)));
    }

    #[test]
    fn a_younger_cluster_is_followed_unless_the_node_is_bound_or_its_leader_has_failed() {
        let [older, younger] =
            [1, 2].map(|seconds| (Term::before_founding(seconds, 0).after(1), NodeId([seconds as u8; 32])));
        let leaders = Leaders::new();
        leaders.observe_leader(younger.0, younger.1);
        assert!(!leaders.accepts_answer(older.0, false) && leaders.accepts_answer(older.0, true));
        [older, younger].into_iter().for_each(|(term, node)| leaders.observe_leader(term, node));
        assert_eq!(leaders.known(), Some(older));
        assert!(leaders.accepts_answer(younger.0, false));
        leaders.observe_leader(younger.0, younger.1);
        leaders.bind(Some(older.0));
        leaders.observe_leader(younger.0, younger.1);
        assert!(leaders.known().is_none() && !leaders.accepts_answer(younger.0, true));
    }

    #[tokio::test]
    async fn a_later_term_ends_a_pause() {
        let leaders = Leaders::new();
        let delay = Duration::from_millis(1);
        assert!(!leaders.later_within(Term(0), delay).await);
        leaders.observe_leader(Term(4), NodeId([1; 32]));
        assert!(!leaders.later_within(Term(4), delay).await);
        let hour = Duration::from_secs(3_600);
        let announcement = async { leaders.observe_leader(Term(5), NodeId([2; 32])) };
        let (is_later, ()) = tokio::join!(leaders.later_within(Term(4), hour), announcement);
        assert!(is_later);
    }
}
