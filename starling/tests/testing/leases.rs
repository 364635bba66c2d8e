//! A name has one active holder, and `stop_actor` stops only the actor that it was called for.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseActFuture, WrapFuture};
use serde::{Deserialize, Serialize};
use starling::inspect::NodeId;
use starling::testing::TestCluster;
use starling::{
    ActorEnv, ActorState, BoxError, EndReason, Node, NodeRole, Placement, RegisterError, RemoteActor, RemoteAddr,
    RemoteError, RemoteMessage, Threads,
};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::program::{Add, Counter, eventually, read};

/// Longer than a lease, and than the time for which the directory keeps the names of a lost node.
const OUTAGE: Duration = Duration::from_secs(7);

/// For each name, the nodes on which its actors have run a handler or a timer, in order.
static ACTIVITY: Mutex<BTreeMap<String, Vec<NodeId>>> = Mutex::new(BTreeMap::new());

fn activity(name: &str) -> Vec<NodeId> {
    ACTIVITY.lock().unwrap().get(name).cloned().unwrap_or_default()
}

/// An actor that records when it is active.
struct Witness {
    name: String,
    node: NodeId,
}

impl Witness {
    fn record(&self) {
        ACTIVITY.lock().unwrap().entry(self.name.clone()).or_default().push(self.node);
    }
}

impl Actor for Witness {
    type Context = Context<Witness>;

    fn started(&mut self, context: &mut Context<Witness>) {
        if self.name.ends_with("timer") {
            context.run_interval(Duration::from_millis(10), |witness, _| witness.record());
        }
    }
}

#[starling::actor]
impl RemoteActor for Witness {
    type Args = ();

    fn create((): (), env: &ActorEnv) -> Result<Witness, BoxError> {
        Ok(Witness { name: env.name().to_owned(), node: env.node() })
    }
}

/// Blocks the actor for so many milliseconds.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Witness)]
struct Work(u64);

impl Handler<Work> for Witness {
    type Result = ();

    fn handle(&mut self, Work(ms): Work, _: &mut Context<Witness>) {
        self.record();
        std::thread::sleep(Duration::from_millis(ms));
    }
}

static GATES: [Semaphore; 2] = [const { Semaphore::const_new(0) }; 2];

/// Is answered once the gate of this index has a permit.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Witness)]
struct PassGate(usize);

impl Handler<PassGate> for Witness {
    type Result = ResponseActFuture<Witness, ()>;

    fn handle(&mut self, PassGate(index): PassGate, _: &mut Context<Witness>) -> Self::Result {
        self.record();
        Box::pin(GATES[index].acquire().into_actor(self).map(|_, _, _| ()))
    }
}

async fn start_witness(node: &Node, name: &str) -> Option<RemoteAddr<Witness>> {
    let witness = Witness { name: name.to_owned(), node: node.id() };
    node.handle().lookup_or_start(name, Threads::Own, |_| witness).await.ok()
}

/// Three voters, and their indexes with the leader's first.
async fn three_voters() -> (TestCluster, [usize; 3]) {
    let cluster = TestCluster::start(3).await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// A scheduler with the index 0, and a service with a registered counter of 70.
async fn scheduler_and_service() -> (TestCluster, RemoteAddr<Counter>) {
    let started = TestCluster::start_with(2, |index, mut setup| {
        setup.config.role = [NodeRole::Scheduler, NodeRole::Service][index];
        setup
    });
    let cluster = started.await.unwrap();
    let service = cluster.node(1);
    let counter = service.register("hits", service.start_actor(|_| Counter(70)).unwrap()).await.unwrap();
    (cluster, counter)
}

async fn is_stopping(node: &Node, name: &str) -> bool {
    let actors = node.actors_list().await.unwrap_or_default();
    actors.iter().any(|actor| actor.name == name && actor.state == ActorState::Stopping)
}

/// Waits until the timers of a spawned actor and of one from `lookup_or_start` fire on another node than `host`.
async fn wait_for_successors(other: &Node, host: NodeId, [spawned, started]: [&str; 2]) {
    eventually(async || {
        start_witness(other, started).await;
        [spawned, started].iter().all(|name| activity(name).iter().any(|node| *node != host))
    })
    .await;
}

fn assert_one_change_of_holder(name: &str, first: NodeId) {
    let mut holders = activity(name);
    holders.dedup();
    assert!(holders.len() == 2 && holders[0] == first, "{name} was active on {holders:?}");
}

/// Cuts a node off that has an actor with a long backlog, and two with timers.
async fn check_isolation(cluster: &TestCluster, host: usize, other: usize, prefix: &str) {
    let (busy_name, timer_name) = (format!("{prefix} busy"), format!("{prefix} timer"));
    let (host_node, other_node) = (cluster.node(host), cluster.node(other));
    other_node.spawn::<Witness>(&timer_name, ()).placement(Placement::Near(host_node.id())).await.unwrap();
    let started_name = format!("{prefix} started timer");
    let started = start_witness(host_node, &started_name).await.unwrap();
    let busy = start_witness(host_node, &busy_name).await.unwrap();
    for _ in 0..4_000 {
        busy.tell(Work(50)).await.unwrap();
    }

    cluster.isolate(host);
    eventually(async || {
        let Some(successor) = start_witness(other_node, &busy_name).await else { return false };
        successor.send(Work(0)).deadline(Duration::from_millis(300)).await.is_ok()
    })
    .await;
    wait_for_successors(other_node, host_node.id(), [&timer_name, &started_name]).await;
    cluster.heal(host);

    assert_eq!(busy.end_reason().await, Ok(EndReason::NameLost));
    let flushed = busy.flush().await;
    assert!(matches!(flushed, Err(RemoteError::Undelivered { .. })), "{flushed:?}");
    assert_eq!(started.end_reason().await, Ok(EndReason::NameLost));
    for name in [busy_name, timer_name, started_name] {
        assert_one_change_of_holder(&name, host_node.id());
    }
}

#[tokio::test]
async fn the_actors_of_an_isolated_follower_pause_before_their_successors_start() {
    let (cluster, [_, host, other]) = three_voters().await;
    check_isolation(&cluster, host, other, "follower").await;
}

#[tokio::test]
async fn the_actors_of_an_isolated_leader_pause_before_their_successors_start() {
    let (cluster, [leader, _, other]) = three_voters().await;
    check_isolation(&cluster, leader, other, "leader").await;
}

#[tokio::test]
async fn a_cached_route_to_an_isolated_node_gives_way_to_the_successor() {
    let (cluster, [_, host, other]) = three_voters().await;
    let (name, caller) = ("cached", cluster.node(other));
    start_witness(cluster.node(host), name).await.unwrap();
    start_witness(caller, name).await.unwrap().send(Work(0)).await.unwrap();

    cluster.isolate(host);
    eventually(async || {
        let Some(holder) = start_witness(caller, name).await else { return false };
        holder.send(Work(0)).deadline(Duration::from_millis(300)).await.is_ok() && holder.node() == caller.id()
    })
    .await;
    assert_one_change_of_holder(name, cluster.node(host).id());
}

#[tokio::test]
async fn the_timers_of_a_paused_actor_do_not_fire_when_its_node_shuts_down() {
    let (mut cluster, [_, host, other]) = three_voters().await;
    let (names, host_id) = (["leaving spawned timer", "leaving started timer"], cluster.node(host).id());
    cluster.node(other).spawn::<Witness>(names[0], ()).placement(Placement::Near(host_id)).await.unwrap();
    start_witness(cluster.node(host), names[1]).await.unwrap();
    eventually(async || names.iter().all(|name| !activity(name).is_empty())).await;

    cluster.isolate(host);
    wait_for_successors(cluster.node(other), host_id, names).await;
    cluster.shutdown(host).await;
    names.into_iter().for_each(|name| assert_one_change_of_holder(name, host_id));
}

#[tokio::test]
async fn the_names_of_a_killed_node_are_granted_without_an_error() {
    let (mut cluster, [leader, host, _]) = three_voters().await;
    let node = cluster.node(host);
    node.register("registered", node.start_actor(|_| Counter(1)).unwrap()).await.unwrap();
    node.handle().lookup_or_start("started", Threads::Shared, |_| Counter(1)).await.unwrap();
    let host_id = node.id();
    cluster.kill(host).await;
    let node = cluster.node(leader);
    eventually(async || node.mesh().member(host_id).is_none()).await;

    let handle = node.handle();
    let (registered, started) = tokio::join!(
        node.register("registered", node.start_actor(|_| Counter(2)).unwrap()),
        handle.lookup_or_start("started", Threads::Shared, |_| Counter(3)),
    );
    assert_eq!((registered.unwrap().send(Add(0)).await, started.unwrap().send(Add(0)).await), (Ok(2), Ok(3)));
}

#[tokio::test]
async fn an_expired_lease_keeps_the_state_and_the_mailbox() {
    let (mut cluster, counter) = scheduler_and_service().await;
    cluster.kill(0).await;
    sleep(OUTAGE).await;
    counter.tell(Add(1)).await.unwrap();
    let paused = counter.send(Add(0)).deadline(Duration::from_millis(300)).await;
    assert!(matches!(paused, Err(RemoteError::Deadline { .. })), "{paused:?}");

    cluster.restart(0).await.unwrap();
    assert_eq!(counter.send(Add(1)).deadline(Duration::from_secs(80)).await, Ok(72));
    assert_eq!(counter.flush().await, Ok(()));
}

#[tokio::test]
async fn actors_need_no_lease_after_the_only_scheduler_has_left() {
    let (mut cluster, counter) = scheduler_and_service().await;
    cluster.shutdown(0).await;
    sleep(OUTAGE).await;
    assert_eq!(counter.send(Add(1)).await, Ok(71));

    let added = cluster.add_node(|mut setup| {
        setup.config.role = NodeRole::Service;
        setup
    });
    let further = added.await.unwrap();
    let found = cluster.node(further).lookup::<Counter>("hits").await.unwrap();
    assert_eq!(found.send(Add(0)).await, Ok(71));

    // The lease is needed again once the scheduler is back.
    cluster.restart(0).await.unwrap();
    cluster.wait_until_ready().await.unwrap();
    eventually(async || read(cluster.node(0), "hits").await == Some(71)).await;
    cluster.kill(0).await;
    sleep(OUTAGE).await;
    assert!(counter.send(Add(0)).deadline(Duration::from_millis(300)).await.is_err());
}

/// Checks that a new leader grants a free name, and not the name "hits" of another node.
async fn check_claims(node: &Node) {
    let claim = |name| node.register(name, node.start_actor(|_| Counter(0)).unwrap());
    claim("free").await.unwrap();
    let taken = claim("hits").await;
    assert!(matches!(taken, Err(RegisterError::NameTaken { .. })), "{taken:?}");
}

#[tokio::test]
async fn names_outlast_a_restart_of_the_only_voter() {
    let (mut cluster, counter) = scheduler_and_service().await;
    cluster.shutdown(0).await;
    cluster.restart(0).await.unwrap();
    check_claims(cluster.node(0)).await;
    assert_eq!(counter.send(Add(1)).await, Ok(71));
}

#[tokio::test]
async fn names_outlast_a_handover_of_the_leadership() {
    let (mut cluster, [leader, host, other]) = three_voters().await;
    let node = cluster.node(host);
    let counter = node.register("hits", node.start_actor(|_| Counter(70)).unwrap()).await.unwrap();
    cluster.shutdown(leader).await;
    check_claims(cluster.node(other)).await;
    assert_eq!(counter.send(Add(1)).await, Ok(71));
}

#[tokio::test]
async fn an_unregistered_actor_drops_its_backlog() {
    let cluster = TestCluster::start(1).await.unwrap();
    let node = cluster.node(0);
    let witness = Witness { name: "unregistered".to_owned(), node: node.id() };
    let local = node.start_actor(|_| witness).unwrap();
    let addr = node.register("unregistered", local.clone()).await.unwrap();
    for _ in 0..4_000 {
        addr.tell(Work(50)).await.unwrap();
    }

    assert!(node.actors().unregister("unregistered"));
    let begun = activity("unregistered").len();
    let flushed = addr.flush().await;
    assert!(matches!(flushed, Err(RemoteError::Undelivered { .. })), "{flushed:?}");
    assert!(activity("unregistered").len() <= begun + 1);
    local.send(Work(0)).await.unwrap();
}

#[tokio::test]
async fn stop_actor_spares_a_later_actor_of_the_name() {
    let (cluster, [leader, caller, _]) = three_voters().await;
    let node = cluster.node(leader);
    let first = node.spawn::<Witness>("reused", ()).placement(Placement::Near(node.id())).await.unwrap();
    first.tell(PassGate(0)).await.unwrap();
    let handle = cluster.node(caller).handle();
    let stopping = tokio::spawn(async move { handle.stop_actor("reused").await });
    eventually(async || is_stopping(node, "reused").await).await;

    cluster.isolate(caller);
    GATES[0].add_permits(1);
    let spawn = || node.spawn::<Counter>("reused", 70).placement(Placement::Near(node.id()));
    eventually(async || spawn().await.is_ok()).await;
    eventually(async || cluster.node(caller).mesh().member(node.id()).is_none()).await;
    cluster.heal(caller);

    assert_eq!(stopping.await.unwrap(), Ok(()));
    assert_eq!(read(node, "reused").await, Some(70));
}

#[tokio::test]
async fn stop_actor_and_its_drain_outlast_the_leader() {
    let started = TestCluster::start_with(3, |_, mut setup| {
        setup.options = setup.options.drain_timeout(Duration::from_secs(80));
        setup
    });
    let mut cluster = started.await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let (caller, host) = ((leader + 1) % 3, (leader + 2) % 3);
    let handle = cluster.node(caller).handle();
    let placement = Placement::Near(cluster.node(host).id());
    let witness = handle.spawn::<Witness>("draining", ()).placement(placement).await.unwrap();
    let call = tokio::spawn(async move { witness.send(PassGate(1)).deadline(Duration::from_secs(80)).await });
    eventually(async || !activity("draining").is_empty()).await;
    let stopping = tokio::spawn(async move { handle.stop_actor("draining").await });
    eventually(async || is_stopping(cluster.node(caller), "draining").await).await;

    cluster.shutdown(leader).await;
    cluster.wait_for_leader().await.unwrap();
    eventually(async || is_stopping(cluster.node(caller), "draining").await).await;
    assert!(!stopping.is_finished());
    GATES[1].add_permits(1);
    assert_eq!((call.await.unwrap(), stopping.await.unwrap()), (Ok(()), Ok(())));
    cluster.node(caller).spawn::<Witness>("draining", ()).await.unwrap();
}
