//! A failure costs a spawned actor the message that has caused it, and nothing that is stored.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message};
use starling::mesh::parse_addr;
use starling::{
    ActorEnv, ActorsError, BoxError, DataDir, MeshOptions, Node, NodeConfig, NodeRole, Placement, RemoteActor, RemoteAddr,
    RemoteError, RemoteMessage, Restart,
};

use super::till::{Command, Probe, Till, leader, register_till, service, spawn_till, total, until};
use crate::common::{eventually, with_timeout};

const NO_FAILURE: Restart = Restart::OnFailure { max: 0, within: Duration::from_secs(60) };

async fn wait_until_stored(node: &Node, name: &str, total: u64) {
    let is_stored = |snapshot: &starling_remote::Snapshot| snapshot.state == postcard::to_stdvec(&total).unwrap();
    eventually(async || node.actors().latest_snapshot_of(name).await.filter(is_stored)).await;
}

async fn wait_until_given_up(node: &Node, name: &str) {
    let is_listed = async || node.actors_list().await.unwrap().iter().any(|status| status.name == name);
    eventually(async || (!is_listed().await).then_some(())).await;
    let found = node.lookup::<Till>(name).await;
    assert!(matches!(&found, Err(RemoteError::GivenUp { problem, .. }) if problem.contains("panicked")), "{found:?}");
}

/// Spawns a till with this total, and makes the cluster give it up.
async fn give_up(node: &Node, name: &str, amount: u64) -> RemoteAddr<Till> {
    let till = with_timeout(node.spawn::<Till>(name, ()).restart(NO_FAILURE)).await.unwrap();
    assert_eq!(till.send(Command::Pay(amount)).await, Ok(amount), "a new actor starts afresh");
    wait_until_stored(node, name, amount).await;
    till.send(Command::Panic).await.unwrap_err();
    wait_until_given_up(node, name).await;
    till
}

async fn restore(node: &Node, name: &str) -> Result<(), ActorsError> {
    with_timeout(async { node.cluster().await.unwrap().restore_actor(name).await }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_behind_a_panic_go_to_the_successor() {
    let leader = leader().await;
    let host = service(&leader).await;
    for (sender, name) in [(&host, "near-panic"), (&leader, "far-panic")] {
        let (till, probe) = (spawn_till(sender, &host, name).await, Probe::of(name));
        let calls = [Command::Block, Command::Panic, Command::Pay(1), Command::Pay(1)];
        let answers = tokio::spawn(join_all(calls.map(|call| till.send(call).into_future())));
        until(|| host.actors().metrics().iter().any(|metrics| metrics.mailbox_depth == 4)).await;
        probe.gate.add_permits(1);
        let answers = with_timeout(answers).await.unwrap();
        assert!(matches!(answers[..], [Ok(0), Err(RemoteError::Stopped { .. }), Ok(_), Ok(_)]), "{answers:?}");
        assert_eq!((total(&till).await, probe.creations.load(SeqCst)), (2, 2), "the panic is not repeated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_was_given_up_can_be_restored_until_it_is_stopped() {
    let leader = leader().await;
    let till = give_up(&leader, "parked", 70).await;
    register_till(&leader, "parked").await;
    assert!(matches!(restore(&leader, "parked").await, Err(ActorsError::Refused(why)) if why.contains("registered")));
    leader.actors().unregister("parked");

    // Neither a second failure nor a running actor of the name costs any of them its state.
    give_up(&leader, "parked", 5).await;
    with_timeout(leader.spawn::<Till>("parked", ())).await.unwrap().send(Command::Pay(1)).await.unwrap();
    wait_until_stored(&leader, "parked", 1).await;
    for expected in [5, 70, 1, 5] {
        restore(&leader, "parked").await.unwrap();
        eventually(async || (till.send(Command::Pay(0)).await == Ok(expected)).then_some(())).await;
    }

    till.send(Command::Panic).await.unwrap_err();
    wait_until_given_up(&leader, "parked").await;
    with_timeout(leader.stop_actor("parked")).await.unwrap();
    assert!(matches!(restore(&leader, "parked").await, Err(ActorsError::Refused(_))));
    eventually(async || leader.actors().latest_snapshot_of("parked").await.is_none().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_stays_given_up_across_a_restart_and_keeps_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let start = async || {
        let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
        let data_dir = Some(DataDir::At(directory.path().join("data")));
        with_timeout(Node::start_with(NodeConfig { listen, data_dir, nthreads: 1, ..NodeConfig::new(NodeRole::Auto) }, MeshOptions::default().insecure())).await
    };
    let node = start().await.unwrap();
    give_up(&node, "stored", 70).await;
    with_timeout(node.shutdown()).await;

    let node = start().await.unwrap();
    wait_until_given_up(&node, "stored").await;
    assert_eq!(Probe::of("stored").creations.load(SeqCst), 1);
    restore(&node, "stored").await.unwrap();
    assert_eq!(total(&node.lookup("stored").await.unwrap()).await, 70);
}

/// An actor without snapshots.
struct Importer;

impl Actor for Importer {
    type Context = Context<Importer>;
}

#[starling::actor]
impl RemoteActor for Importer {
    type Args = ();

    fn create((): (), env: &ActorEnv) -> Result<Importer, BoxError> {
        let probe = Probe::of(env.name());
        let is_broken = probe.is_broken.load(SeqCst);
        probe.creations.fetch_add(1, SeqCst);
        if is_broken { Err("its database is down".into()) } else { Ok(Importer) }
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Importer)]
struct Import;

impl Handler<Import> for Importer {
    type Result = ();

    fn handle(&mut self, _: Import, _: &mut Context<Importer>) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_start_after_a_move_does_not_count_as_a_failure() {
    let leader = leader().await;
    let (host, probe) = (service(&leader).await, Probe::of("importer"));
    let spawning = leader.spawn::<Importer>("importer", ()).placement(Placement::Near(host.id())).restart(NO_FAILURE);
    let importer = with_timeout(spawning).await.unwrap();
    probe.is_broken.store(true, SeqCst);
    with_timeout(host.shutdown()).await;
    until(|| probe.creations.load(SeqCst) >= 2).await;
    probe.is_broken.store(false, SeqCst);
    assert_eq!(with_timeout(importer.send(Import)).await, Ok(()));
}
