//! Spawned actors: placement, restarts and snapshots.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, ActorContext, Addr, Arbiter, Context, Handler, Message, ResponseFuture};
use starling::inspect::NodeId;
use starling::{
    ActorEnv, ActorState, ActorStatus, ActorsError, BoxError, Cluster, EndReason, Ended, Node, NodeRole, Placement,
    RegisterError, RemoteActor, RemoteError, RemoteMessage, Restart, Snapshot, SpawnError,
};

use crate::common::{connect, eventually, node, with_timeout};

/// An actor that counts, and loses its total when it restarts.
struct Counter {
    total: u64,
    env: ActorEnv,
}

impl Actor for Counter {
    type Context = Context<Counter>;
}

#[starling::actor]
impl RemoteActor for Counter {
    type Args = u64;

    fn create(from: u64, env: &ActorEnv) -> Result<Counter, BoxError> {
        match from {
            13 => Err("an unlucky number".into()),
            14 => panic!("on purpose"),
            from => Ok(Counter { total: from, env: env.clone() }),
        }
    }
}

#[derive(Clone, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Counter, SnapshotCounter, LocalCounter)]
struct Add(u64);

impl Handler<Add> for Counter {
    type Result = u64;

    fn handle(&mut self, Add(number): Add, _: &mut Context<Counter>) -> u64 {
        self.total += number;
        self.total
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Counter)]
enum End {
    Panic,
    Stop,
}

impl Handler<End> for Counter {
    type Result = ();

    fn handle(&mut self, action: End, context: &mut Context<Counter>) {
        match action {
            End::Panic => panic!("on purpose"),
            End::Stop => context.stop(),
        }
    }
}

/// Requests the id and name of the actor's node, and the name of the actor.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "(NodeId, String, String)")]
#[remote(Counter, SnapshotCounter)]
struct GetLocation;

fn location_of(env: &ActorEnv) -> (NodeId, String, String) {
    (env.node(), env.node_name().to_owned(), env.name().to_owned())
}

impl Handler<GetLocation> for Counter {
    type Result = starling::actix::MessageResult<GetLocation>;

    fn handle(&mut self, _: GetLocation, _: &mut Context<Counter>) -> Self::Result {
        starling::actix::MessageResult(location_of(&self.env))
    }
}

#[starling::task]
fn square(number: u64) -> u64 {
    number * number
}

/// Requests a sum of squares, which the actor computes by submitting tasks.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Result<u64, String>")]
#[remote(Counter)]
struct SquareAll(Vec<u64>);

impl Handler<SquareAll> for Counter {
    type Result = ResponseFuture<Result<u64, String>>;

    fn handle(&mut self, SquareAll(numbers): SquareAll, _: &mut Context<Counter>) -> Self::Result {
        let env = self.env.clone();
        Box::pin(async move {
            let cluster = env.cluster().await.map_err(|error| error.to_string())?;
            let squares = cluster.map(numbers.into_iter().map(square::task));
            let squares = cluster.gather(&squares).await.map_err(|error| error.to_string())?;
            Ok(squares.into_iter().sum())
        })
    }
}

/// An actor that counts and keeps its total in snapshots.
struct SnapshotCounter {
    total: u64,
    env: ActorEnv,
}

impl Actor for SnapshotCounter {
    type Context = Context<SnapshotCounter>;
}

#[starling::actor(snapshot)]
impl RemoteActor for SnapshotCounter {
    type Args = u64;

    fn create(from: u64, env: &ActorEnv) -> Result<SnapshotCounter, BoxError> {
        Ok(SnapshotCounter { total: from, env: env.clone() })
    }
}

impl Snapshot for SnapshotCounter {
    type State = u64;

    const EVERY: Duration = Duration::from_millis(20);

    fn snapshot(&self) -> u64 {
        self.total
    }

    fn restore(_: u64, total: u64, env: &ActorEnv) -> Result<SnapshotCounter, BoxError> {
        Ok(SnapshotCounter { total, env: env.clone() })
    }
}

impl Handler<Add> for SnapshotCounter {
    type Result = u64;

    fn handle(&mut self, Add(number): Add, _: &mut Context<SnapshotCounter>) -> u64 {
        self.total += number;
        self.total
    }
}

impl Handler<GetLocation> for SnapshotCounter {
    type Result = starling::actix::MessageResult<GetLocation>;

    fn handle(&mut self, _: GetLocation, _: &mut Context<SnapshotCounter>) -> Self::Result {
        starling::actix::MessageResult(location_of(&self.env))
    }
}

/// An actor that a node registers directly, rather than spawning it through the cluster.
struct LocalCounter(u64);

impl Actor for LocalCounter {
    type Context = Context<LocalCounter>;
}

impl Handler<Add> for LocalCounter {
    type Result = u64;

    fn handle(&mut self, Add(number): Add, _: &mut Context<LocalCounter>) -> u64 {
        self.0 += number;
        self.0
    }
}

fn start_local_counter() -> Addr<LocalCounter> {
    LocalCounter::start_in_arbiter(&Arbiter::new().handle(), |_| LocalCounter(0))
}

/// Starts a scheduler and service nodes with these names.
async fn services(names: &[&str]) -> Vec<Node> {
    let mut nodes = vec![node(NodeRole::Scheduler, "scheduler", &[]).await];
    let join = nodes[0].listen_addrs();
    for name in names {
        nodes.push(node(NodeRole::Service, name, &join).await);
    }
    nodes
}

async fn status(node: &Node, name: &str) -> Option<ActorStatus> {
    with_timeout(node.actors_list()).await.unwrap().into_iter().find(|status| status.name == name)
}

#[starling::actix::test]
async fn a_spawned_actor_is_placed_on_a_node_and_found_by_name() {
    let cluster = Cluster::local(2).await.unwrap();
    let counter = with_timeout(cluster.spawn::<Counter>("hits", 40)).await.unwrap();
    assert_eq!(with_timeout(counter.send(Add(2))).await, Ok(42));
    let found = with_timeout(cluster.nodes()[0].lookup::<Counter>("hits")).await.unwrap();
    assert_eq!(found, counter);
    let (id, node_name, name) = with_timeout(found.send(GetLocation)).await.unwrap();
    assert!(node_name.starts_with("worker-") && name == "hits" && id == counter.node());
    // The second actor goes to the node with fewer actors.
    let other = with_timeout(cluster.spawn::<Counter>("other", 0)).await.unwrap();
    assert_ne!(other.node(), counter.node());
    let near = cluster.spawn::<Counter>("near", 0).placement(Placement::Near(other.node()));
    assert_eq!(with_timeout(near).await.unwrap().node(), other.node());
    // The actor submits tasks of the same program.
    assert_eq!(with_timeout(counter.send(SquareAll((1..=10).collect()))).await, Ok(Ok(385)));

    let listed = with_timeout(cluster.actors_list()).await.unwrap();
    let names: Vec<&str> = listed.iter().map(|status| status.name.as_str()).collect();
    assert_eq!(names, ["hits", "near", "other"]);
    assert!(listed[0].type_name.ends_with("::Counter"));
    assert_eq!((listed[0].state, listed[0].restarts, &listed[0].node_name), (ActorState::Running, 0, &Some(node_name)));
    with_timeout(cluster.stop_actor("hits")).await.unwrap();
    assert_eq!(with_timeout(counter.ended()).await, Ok(Ended::Stopped));
    assert_eq!(with_timeout(counter.end_reason()).await, Ok(EndReason::Stopped));
    let expired = with_timeout(counter.send(Add(1)).deadline(Duration::from_millis(300))).await.unwrap_err();
    assert!(matches!(expired, RemoteError::NotHeld { .. } | RemoteError::Deadline { .. }), "{expired}");
    let refused = with_timeout(cluster.stop_actor("hits")).await.unwrap_err();
    assert_eq!(refused, ActorsError::Refused("no actor named hits is spawned".to_owned()));
    cluster.shutdown().await;
}

#[starling::actix::test]
async fn spawn_errors_name_their_cause() {
    let nodes = services(&["a"]).await;
    let node = &nodes[1];
    with_timeout(node.spawn::<Counter>("hits", 0)).await.unwrap();
    let name_taken = with_timeout(node.spawn::<Counter>("hits", 0)).await.unwrap_err();
    assert_eq!(name_taken, SpawnError::NameTaken { name: "hits".to_owned(), node: node.id() });
    let name_taken = with_timeout(node.register("hits", start_local_counter())).await.unwrap_err();
    assert_eq!(name_taken, RegisterError::NameTaken { name: "hits".to_owned(), node: node.id() });
    let problem = async |name: &str, from: u64, placement: Placement| {
        let error = with_timeout(node.spawn::<Counter>(name, from).placement(placement)).await.unwrap_err();
        let SpawnError::Refused { problem, .. } = error else { panic!("{error}") };
        problem
    };
    assert_eq!(problem("x", 13, Placement::Any).await, "an unlucky number");
    assert_eq!(problem("x", 14, Placement::Any).await, "it panicked");
    assert_eq!(problem("x", 0, Placement::Node("b".to_owned())).await, "no node that hosts actors is called b");
    assert!(problem("", 0, Placement::Any).await.contains("1 to 256 bytes"));
    let registered = with_timeout(node.register("own", start_local_counter())).await.unwrap();
    let refused = with_timeout(node.stop_actor("own")).await.unwrap_err();
    assert!(
        matches!(&refused, ActorsError::Refused(problem) if problem.contains("registered by its node")),
        "{refused}"
    );
    assert_eq!(with_timeout(registered.send(Add(1))).await, Ok(1));
    // Without a scheduler no actor can be spawned.
    let alone = self::node(NodeRole::Service, "alone", &[]).await;
    let error = with_timeout(alone.spawn::<Counter>("hits", 0)).await.unwrap_err();
    assert!(matches!(&error, SpawnError::NotKnown { problem, .. } if problem.contains("no scheduler")), "{error}");
}

#[starling::actix::test]
async fn a_panicking_actor_is_restarted_up_to_the_restart_limit() {
    let nodes = services(&["a", "b"]).await;
    let restart = Restart::OnFailure { max: 2, within: Duration::from_secs(600) };
    let counter = with_timeout(nodes[1].spawn::<Counter>("hits", 5).restart(restart)).await.unwrap();
    let host_id = counter.node();
    for restarts in 1..=2 {
        assert_eq!(with_timeout(counter.send(Add(1))).await, Ok(6), "a restart resets the state");
        let watched = with_timeout(nodes[2].lookup::<Counter>("hits")).await.unwrap();
        let ended = tokio::spawn(async move { (watched.ended().await, watched.end_reason().await) });
        assert!(matches!(with_timeout(counter.send(End::Panic)).await, Err(RemoteError::Stopped { .. })));
        let ended = with_timeout(ended).await.unwrap();
        assert!(matches!(ended, (Ok(Ended::Stopped), Ok(EndReason::Panicked { message: Some(_) }))), "{ended:?}");
        // The address follows the name to the new actor.
        assert_eq!(with_timeout(counter.send(Add(0))).await, Ok(5));
        assert_eq!(counter.node(), host_id, "it stays on its node");
        let status = status(&nodes[0], "hits").await.unwrap();
        assert_eq!(
            (status.state, status.restarts, status.problem),
            (ActorState::Running, restarts, Some("it panicked".to_owned()))
        );
    }
    assert!(with_timeout(counter.send(End::Panic)).await.is_err());
    let given_up = eventually(async || match counter.send(Add(1)).await {
        Err(RemoteError::GivenUp { problem, .. }) => Some(problem),
        _ => None,
    });
    assert!(given_up.await.contains("failed 3 times"));
    // The name is free again.
    with_timeout(nodes[1].register("hits", start_local_counter())).await.unwrap();
}

#[starling::actix::test]
async fn an_actor_that_stops_itself_is_restarted_only_under_the_always_policy() {
    let nodes = services(&["a"]).await;
    let once = with_timeout(nodes[1].spawn::<Counter>("once", 0)).await.unwrap();
    let always = with_timeout(nodes[1].spawn::<Counter>("always", 7).restart(Restart::Always)).await.unwrap();
    with_timeout(once.send(End::Stop)).await.unwrap();
    with_timeout(always.send(End::Stop)).await.unwrap();
    eventually(async || status(&nodes[1], "once").await.is_none().then_some(())).await;
    assert_eq!(with_timeout(always.send(Add(1))).await, Ok(8));
    with_timeout(nodes[1].stop_actor("always")).await.unwrap();
    assert!(status(&nodes[1], "always").await.is_none());
}

#[starling::actix::test]
async fn an_actor_is_restored_on_another_node_after_node_loss() {
    let mut nodes = services(&["a", "b", "c"]).await;
    let host_id = nodes[2].id();
    let near = Placement::Near(host_id);
    with_timeout(nodes[1].spawn::<SnapshotCounter>("saved", 100).placement(near.clone())).await.unwrap();
    with_timeout(nodes[1].spawn::<Counter>("counter", 100).placement(near)).await.unwrap();
    let saved = with_timeout(nodes[1].lookup::<SnapshotCounter>("saved")).await.unwrap();
    let counter = with_timeout(nodes[1].lookup::<Counter>("counter")).await.unwrap();
    assert_eq!((saved.node(), counter.node()), (host_id, host_id));
    assert_eq!(with_timeout(saved.send(Add(11))).await, Ok(111));
    assert_eq!(with_timeout(counter.send(Add(11))).await, Ok(111));
    // A node that leaves hands over a last snapshot of its actors.
    with_timeout(nodes.remove(2).shutdown()).await;
    // A message can still take the link to the node that has left, and then fails with `NodeLost`.
    assert_eq!(eventually(async || saved.send(Add(0)).await.ok()).await, 111);
    assert_eq!(eventually(async || counter.send(Add(0)).await.ok()).await, 100, "recreated from its arguments");
    assert_ne!(saved.node(), host_id);
    // After a sudden loss the actor restarts from its latest snapshot.
    let host_id = saved.node();
    assert_eq!(with_timeout(saved.send(Add(1))).await, Ok(112));
    let index = nodes.iter().position(|node| node.id() == host_id).unwrap();
    drop(nodes.remove(index));
    let found = eventually(async || {
        let found = nodes[1].lookup::<SnapshotCounter>("saved").await.ok();
        found.filter(|found| found.node() != host_id)
    })
    .await;
    assert_eq!(with_timeout(found.send(Add(0))).await, Ok(112));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_on_the_leader_survives_failover() {
    let first = node(NodeRole::Auto, "a", &[]).await;
    let join = first.listen_addrs();
    let mut nodes = vec![first, node(NodeRole::Auto, "b", &join).await, node(NodeRole::Auto, "c", &join).await];
    eventually(async || {
        let all_vote = |node: &Node| node.status().quorum.is_some_and(|quorum| quorum.voters.len() == 3);
        nodes.iter().all(all_vote).then_some(())
    })
    .await;
    let leader = eventually(async || nodes[0].status().leader).await;
    nodes.sort_by_key(|node| node.id() != leader);
    let cluster = connect(&nodes[1]).await;
    let saved =
        with_timeout(cluster.spawn::<SnapshotCounter>("saved", 1).placement(Placement::Near(leader))).await.unwrap();
    assert_eq!(saved.node(), leader);
    assert_eq!(with_timeout(saved.send(Add(1))).await, Ok(2));
    with_timeout(nodes.remove(0).shutdown()).await;
    let found = eventually(async || {
        cluster.actor::<SnapshotCounter>("saved").await.ok().filter(|found| found.node() != leader)
    })
    .await;
    assert_eq!(with_timeout(found.send(Add(1))).await, Ok(3));
    // The next leader knows the spawned actors.
    let listed = with_timeout(cluster.actors_list()).await.unwrap();
    assert_eq!((listed.len(), listed[0].state), (1, ActorState::Running));
    with_timeout(cluster.stop_actor("saved")).await.unwrap();
    with_timeout(cluster.shutdown()).await;
}

#[starling::actix::test]
async fn a_pinned_actor_waits_for_its_node() {
    let mut nodes = services(&["a", "b"]).await;
    let placement = Placement::Node("b".to_owned());
    let counter = with_timeout(nodes[1].spawn::<Counter>("hits", 3).placement(placement)).await.unwrap();
    assert_eq!(counter.node(), nodes[2].id());
    with_timeout(nodes.remove(2).shutdown()).await;
    let waiting =
        eventually(async || status(&nodes[1], "hits").await.filter(|status| status.state == ActorState::Waiting)).await;
    let problem = eventually(async || {
        let problem = status(&nodes[1], "hits").await?.problem?;
        problem.contains("no node that hosts actors is called b").then_some(problem)
    });
    drop((waiting, problem.await));
    let restarted = node(NodeRole::Service, "b", &nodes[0].listen_addrs()).await;
    assert_eq!(with_timeout(counter.send(Add(1))).await, Ok(4));
    assert_eq!(counter.node(), restarted.id());
}

#[starling::actix::test]
async fn concurrent_registrations_of_a_name_have_one_winner() {
    let nodes = services(&["a", "b", "c"]).await;
    for round in 0..10 {
        let name = format!("name-{round}");
        let claims = nodes.iter().map(|node| node.register(name.as_str(), start_local_counter()));
        let claimed = with_timeout(futures::future::join_all(claims)).await;
        assert_eq!(claimed.iter().filter(|claimed| claimed.is_ok()).count(), 1, "{claimed:?}");
        let winner = claimed.iter().position(Result::is_ok).unwrap();
        for node in &nodes {
            let found = with_timeout(node.lookup::<LocalCounter>(name.as_str())).await.unwrap();
            assert_eq!(found.node(), nodes[winner].id());
        }
        assert!(nodes[winner].actors().unregister(&name));
        eventually(async || nodes[0].register(name.as_str(), start_local_counter()).await.ok()).await;
    }
}

#[starling::actix::test]
async fn an_actor_does_not_reply_while_its_node_cannot_reach_a_leader() {
    let nodes = services(&["a", "b"]).await;
    let counter = with_timeout(nodes[1].register("hits", start_local_counter())).await.unwrap();
    let remote_addr = with_timeout(nodes[2].lookup::<LocalCounter>("hits")).await.unwrap();
    assert_eq!(with_timeout(remote_addr.send(Add(1))).await, Ok(1));
    nodes[1].actors().suspend(true);
    for addr in [&counter, &remote_addr] {
        let refused = with_timeout(addr.send(Add(1)).deadline(Duration::from_millis(300))).await.unwrap_err();
        assert!(!matches!(refused, RemoteError::Undelivered { .. }), "{refused}");
    }
    let waiting = tokio::spawn(async move { remote_addr.send(Add(1)).await });
    nodes[1].actors().suspend(false);
    assert_eq!(with_timeout(waiting).await.unwrap(), Ok(2), "the message was handled only after the node resumed");
    assert_eq!(with_timeout(counter.send(Add(1))).await, Ok(3));
}

#[starling::actix::test]
async fn spawning_beyond_the_actor_limit_of_a_node_is_an_error() {
    const ACTORS_MAX: u64 = 1024;
    let nodes = services(&["a"]).await;
    let spawn = |number: u64| nodes[1].spawn::<Counter>(format!("counter-{number}"), 1_000 + number).into_future();
    let start_time = std::time::Instant::now();
    let counters: Vec<_> =
        futures::stream::iter(0..ACTORS_MAX).map(spawn).buffer_unordered(32).try_collect().await.unwrap();
    eprintln!("{ACTORS_MAX} actors were spawned in {:?}", start_time.elapsed());
    assert!(counters.iter().all(|counter| counter.node() == nodes[1].id()));
    let totals = futures::future::join_all(counters.iter().map(|counter| counter.send(Add(1)).into_future()));
    let mut totals: Vec<u64> = with_timeout(totals).await.into_iter().map(Result::unwrap).collect();
    totals.sort_unstable();
    assert_eq!(totals, (1_001..=1_000 + ACTORS_MAX).collect::<Vec<_>>());
    let error = with_timeout(spawn(ACTORS_MAX)).await.unwrap_err();
    assert!(error.to_string().contains("has reached the limit of 1024 spawned actors"), "{error}");
}
