//! Snapshots of spawned actors across restarts of nodes, and the errors about state that cannot be loaded.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message};
use starling::mesh::{Multiaddr, parse_addr};
use starling::{
    ActorEnv, ActorState, ActorsError, BoxError, DataDir, MeshOptions, Node, NodeConfig, NodeRole, Placement,
    RemoteActor, RemoteError, RemoteMessage, Restart, Snapshot,
};
use starling_remote::{SNAPSHOT_BYTES_MAX, SNAPSHOTS_BYTES_MAX, Version};
use tokio::sync::Notify;

use crate::common::{eventually, node, with_timeout};

/// A value that is encoded, but not decoded.
const UNDECODABLE: u64 = 13;

#[derive(Serialize, Deserialize)]
#[serde(try_from = "u64")]
struct Stored(u64);

impl TryFrom<u64> for Stored {
    type Error = &'static str;

    fn try_from(value: u64) -> Result<Stored, &'static str> {
        if value == UNDECODABLE { Err("on purpose") } else { Ok(Stored(value)) }
    }
}

/// Sets the value, if one is given, and returns it.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Hourly, Frequent)]
struct Set(Option<u64>);

/// Defines an actor that has a value, and takes snapshots at this interval.
macro_rules! register {
    ($actor:ident, $every:expr) => {
        struct $actor(u64);

        impl Actor for $actor {
            type Context = Context<$actor>;
        }

        #[starling::actor(snapshot)]
        impl RemoteActor for $actor {
            type Args = ();

            fn create((): (), _: &ActorEnv) -> Result<$actor, BoxError> {
                Ok($actor(0))
            }
        }

        impl Snapshot for $actor {
            type State = Stored;
            const EVERY: Duration = $every;

            fn snapshot(&self) -> Stored {
                Stored(self.0)
            }

            fn restore((): (), Stored(value): Stored, _: &ActorEnv) -> Result<$actor, BoxError> {
                Ok($actor(value))
            }
        }

        impl Handler<Set> for $actor {
            type Result = u64;

            fn handle(&mut self, Set(value): Set, _: &mut Context<$actor>) -> u64 {
                self.0 = value.unwrap_or(self.0);
                self.0
            }
        }
    };
}

register!(Hourly, Duration::from_secs(3_600));
register!(Frequent, Duration::from_millis(20));

/// Keeps the actor from ending for a while.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Hourly)]
struct Block;

static HAS_BLOCKED: Notify = Notify::const_new();

impl Handler<Block> for Hourly {
    type Result = ();

    fn handle(&mut self, _: Block, _: &mut Context<Hourly>) {
        HAS_BLOCKED.notify_one();
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// The address and the data directory of a voter, which outlive its node.
struct Machine {
    name: &'static str,
    role: NodeRole,
    addr: Multiaddr,
    data: tempfile::TempDir,
}

impl Machine {
    fn new(name: &'static str, role: NodeRole) -> Machine {
        let addr = parse_addr(&format!("/ip4/127.0.0.1/tcp/{}", starling_testing::reserve_port())).unwrap();
        Machine { name, role, addr, data: tempfile::tempdir().unwrap() }
    }

    async fn start(&self, join: &[Multiaddr]) -> Node {
        // A node that was dropped releases its port and its files in the background.
        let config = || NodeConfig {
            name: self.name.to_owned(),
            listen: vec![self.addr.clone()],
            join: join.to_vec(),
            nthreads: 1,
            data_dir: Some(DataDir::At(self.data.path().to_owned())),
            ..NodeConfig::new(self.role)
        };
        eventually(async || {
            Node::start_with(config(), MeshOptions::default().insecure())
                .await
                .inspect_err(|error| eprintln!("{error}"))
                .ok()
        })
        .await
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.data.path().join("snapshots")).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).filter(|path| path.extension().is_none()).collect()
    }

    fn files_with(&self, value: u8) -> Vec<PathBuf> {
        self.files().into_iter().filter(|path| fs::read(path).is_ok_and(|file| has_state(&file, value))).collect()
    }

    fn file_with(&self, value: u8) -> Option<PathBuf> {
        self.files_with(value).pop()
    }
}

/// Returns whether a file's state is this value, which is below 128. The state follows its length, begins with the value,
/// and ends at the checksum.
fn has_state(file: &[u8], value: u8) -> bool {
    let record = &file[..file.len() - 4];
    (1..128_u8).any(|length| {
        let before_state = record.len().checked_sub(usize::from(length) + 2);
        before_state.is_some_and(|start| record[start..].starts_with(&[1, length, value]))
    })
}

async fn spawn_with(node: &Node, name: &str, value: u64) {
    // No failure is allowed, so that any that is counted gives the actor up.
    let restart = Restart::OnFailure { max: 0, within: Duration::from_secs(600) };
    let spawn = node.spawn::<Hourly>(name, ()).placement(Placement::Near(node.id())).restart(restart);
    assert_eq!(with_timeout(with_timeout(spawn).await.unwrap().send(Set(Some(value)))).await, Ok(value));
}

/// The actor's value, or the error about its state.
async fn outcome(node: &Node, name: &str) -> Result<u64, String> {
    let ask = async || node.lookup::<Hourly>(name).await?.send(Set(None)).await;
    eventually(async || match ask().await {
        Ok(value) => Some(Ok(value)),
        Err(RemoteError::StateUnavailable { problem, .. }) => Some(Err(problem)),
        Err(RemoteError::NotHeld { .. }) => None,
        Err(error) => panic!("{error}"),
    })
    .await
}

async fn value_once_restored(node: &Node, name: &str) -> u64 {
    eventually(async || outcome(node, name).await.ok()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_restores_its_actors_or_says_why_not() {
    let machine = Machine::new("a", NodeRole::Auto);
    let node = machine.start(&[]).await;
    for (name, value) in [("intact", 70), ("damaged", 71), ("lost", 80), ("undecodable", UNDECODABLE)] {
        spawn_with(&node, name, value).await;
    }
    with_timeout(node.shutdown()).await;
    let damaged = machine.file_with(71).unwrap();
    let intact_bytes = fs::read(&damaged).unwrap();
    let mut bytes = intact_bytes.clone();
    bytes[intact_bytes.len() - 5] += 1;
    fs::write(&damaged, bytes).unwrap();
    fs::remove_file(machine.file_with(80).unwrap()).unwrap();

    let node = machine.start(&[]).await;
    assert_eq!(outcome(&node, "intact").await, Ok(70));
    for (name, cause) in [("damaged", "is damaged"), ("lost", "are lost"), ("undecodable", "does not decode")] {
        let problem = outcome(&node, name).await.unwrap_err();
        assert!(problem.contains(cause) && problem.contains("stop_actor"), "{problem}");
        let listed = with_timeout(node.actors_list()).await.unwrap();
        let status = listed.into_iter().find(|status| status.name == name).unwrap();
        assert_eq!((status.state, status.problem), (ActorState::Waiting, Some(problem)));
    }
    let cluster = with_timeout(node.cluster()).await.unwrap();
    for name in ["intact", "lost", "damaged"] {
        let refused = with_timeout(cluster.restore_actor(name)).await;
        assert!(matches!(refused, Err(ActorsError::Refused(_))), "{name}: {refused:?}");
    }
    fs::write(&damaged, intact_bytes).unwrap();
    assert_eq!(value_once_restored(&node, "damaged").await, 71);

    for name in ["intact", "damaged", "lost", "undecodable"] {
        with_timeout(node.stop_actor(name)).await.unwrap();
    }
    eventually(async || machine.files().is_empty().then_some(())).await;
    let fresh = with_timeout(node.spawn::<Hourly>("lost", ())).await.unwrap();
    assert_eq!(with_timeout(fresh.send(Set(None))).await, Ok(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_leaves_first_stores_the_state_of_a_service() {
    let machine = Machine::new("scheduler", NodeRole::Scheduler);
    let scheduler = machine.start(&[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    spawn_with(&service, "register", 70).await;
    with_timeout(scheduler.shutdown()).await;
    with_timeout(service.shutdown()).await;

    let scheduler = machine.start(&[]).await;
    let worker = node(NodeRole::Worker, "worker", &scheduler.listen_addrs()).await;
    assert_eq!(outcome(&worker, "register").await, Ok(70));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_snapshot_survives_the_sudden_loss_of_all_nodes() {
    let machine = Machine::new("scheduler", NodeRole::Scheduler);
    let scheduler = machine.start(&[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    spawn_with(&service, "answered", 5).await;
    with_timeout(service.spawn::<Hourly>("without snapshot", ())).await.unwrap();
    let frequent = with_timeout(service.spawn::<Frequent>("frequent", ())).await.unwrap();
    with_timeout(frequent.tell(Set(Some(70)))).await.unwrap();
    eventually(async || machine.file_with(70)).await;
    drop((scheduler, service));

    let scheduler = machine.start(&[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    let frequent = eventually(async || service.lookup::<Frequent>("frequent").await.ok()).await;
    assert_eq!(with_timeout(frequent.send(Set(None))).await, Ok(70));
    assert_eq!(outcome(&service, "answered").await, Ok(5));
    assert_eq!(outcome(&service, "without snapshot").await, Ok(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_snapshot_is_used_only_on_request_while_a_voter_is_absent() {
    let machines = ["a", "b", "c"].map(|name| Machine::new(name, NodeRole::Auto));
    let a = machines[0].start(&[]).await;
    let (b, c) = (machines[1].start(&a.listen_addrs()).await, machines[2].start(&a.listen_addrs()).await);
    let all_vote = |node: &&Node| node.status().quorum.is_some_and(|quorum| quorum.voters.len() == 3);
    eventually(async || [&a, &b, &c].iter().all(all_vote).then_some(())).await;
    let mut addrs = Vec::new();
    for name in ["awaited", "accepted"] {
        spawn_with(&c, name, 1).await;
        addrs.push(with_timeout(c.lookup::<Hourly>(name)).await.unwrap());
    }
    let all_have = async |value| machines.iter().all(|machine| machine.files_with(value).len() == 2).then_some(());
    eventually(async || all_have(1).await).await;
    let older_files = machines[..2].iter().flat_map(|machine| machine.files_with(1));
    let older_files: Vec<_> = older_files.map(|path| (fs::read(&path).unwrap(), path)).collect();
    for addr in addrs {
        assert_eq!(with_timeout(addr.send(Set(Some(2)))).await, Ok(2));
    }
    for node in [a, b, c] {
        with_timeout(node.shutdown()).await;
    }
    // Only c keeps the later snapshots, as if they had not reached the others.
    machines[..2].iter().flat_map(Machine::files).for_each(|path| fs::remove_file(path).unwrap());
    older_files.into_iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());

    let (a, _b) = tokio::join!(machines[0].start(&[]), machines[1].start(&[]));
    for name in ["awaited", "accepted"] {
        let problem = outcome(&a, name).await.unwrap_err();
        assert!(problem.contains("the nodes [c] do not answer") && problem.contains("--restore"), "{problem}");
    }
    with_timeout(with_timeout(a.cluster()).await.unwrap().restore_actor("accepted")).await.unwrap();
    assert_eq!(value_once_restored(&a, "accepted").await, 1);
    with_timeout(a.stop_actor("accepted")).await.unwrap();

    let _c = machines[2].start(&[]).await;
    assert_eq!(value_once_restored(&a, "awaited").await, 2);
    // The voter that was absent deletes the file of the stopped actor, too.
    eventually(async || machines.iter().all(|machine| machine.files().len() == 1).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_survives_the_sudden_loss_of_the_leader_that_runs_it() {
    let machines = ["a", "b", "c"].map(|name| Machine::new(name, NodeRole::Auto));
    let a = machines[0].start(&[]).await;
    let (b, c) = (machines[1].start(&a.listen_addrs()).await, machines[2].start(&a.listen_addrs()).await);
    let all_vote = |node: &&Node| node.status().quorum.is_some_and(|quorum| quorum.voters.len() == 3);
    eventually(async || [&a, &b, &c].iter().all(all_vote).then_some(())).await;
    let frequent = with_timeout(b.spawn::<Frequent>("frequent", ()).placement(Placement::Near(a.id()))).await.unwrap();
    assert_eq!((frequent.node(), with_timeout(frequent.send(Set(Some(70)))).await), (a.id(), Ok(70)));
    eventually(async || machines[1].file_with(70)).await;
    let lost = a.id();
    drop(a);

    let moved = eventually(async || b.lookup::<Frequent>("frequent").await.ok().filter(|it| it.node() != lost)).await;
    assert_eq!(with_timeout(moved.send(Set(None))).await, Ok(70));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incarnation_that_returns_after_a_later_one_is_stopped() {
    let machine = Machine::new("scheduler", NodeRole::Scheduler);
    let scheduler = machine.start(&[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    let spawn = service.spawn::<Hourly>("register", ()).placement(Placement::Node("service".to_owned()));
    with_timeout(with_timeout(spawn).await.unwrap().send(Set(Some(70)))).await.unwrap();
    with_timeout(service.shutdown()).await;
    let spec = with_timeout(scheduler.actors().latest_snapshot_of("register")).await.unwrap().version.spec;

    // This node was cut off while it ran the actor, and reports it over its next link to a leader.
    let returning = node(NodeRole::Service, "returning", &scheduler.listen_addrs()).await;
    let outdated = returning.start_actor(|_| Hourly(1)).unwrap();
    returning.actors().host("register", outdated, spec, Version::default().incarnation).unwrap();
    with_timeout(scheduler.shutdown()).await;
    let scheduler = machine.start(&returning.listen_addrs()).await;
    eventually(async || returning.actors().held_names().is_empty().then_some(())).await;

    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    assert_eq!(outcome(&service, "register").await, Ok(70));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_waits_for_the_earlier_actor_of_its_name() {
    let node = node(NodeRole::Auto, "a", &[]).await;
    spawn_with(&node, "register", 70).await;
    let addr = with_timeout(node.lookup::<Hourly>("register")).await.unwrap();
    with_timeout(addr.tell(Block)).await.unwrap();
    with_timeout(HAS_BLOCKED.notified()).await;
    with_timeout(node.stop_actor("register")).await.unwrap();
    spawn_with(&node, "register", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_snapshot_is_an_error() {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    spawn_with(&service, "register", 70).await;
    with_timeout(service.shutdown()).await;
    eventually(async || (scheduler.status().members.len() == 1).then_some(())).await;
    for number in 0..SNAPSHOTS_BYTES_MAX / SNAPSHOT_BYTES_MAX {
        let state = vec![0; SNAPSHOT_BYTES_MAX].into();
        scheduler.actors().keep_snapshot(&number.to_string(), Version::default(), state).await;
    }

    let service = node(NodeRole::Service, "service", &scheduler.listen_addrs()).await;
    let problem = outcome(&service, "register").await.unwrap_err();
    assert!(problem.contains("evicted") && problem.contains("data directories"), "{problem}");
}
