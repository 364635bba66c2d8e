//! A failure costs a spawned actor the message that has caused it, and nothing that is stored.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Handler, Message};
use starling::mesh::parse_addr;
use starling::{
    ActorEnv, ActorsError, BoxError, DataDir, MeshOptions, Node, NodeConfig, NodeRole, Placement, RemoteActor,
    RemoteAddr, RemoteError, RemoteMessage, Restart, SpawnError,
};

use super::kind::Context;
use super::till::{Command, Probe, Till, leader, register_till, service, spawn_till, total, until};
use crate::common::{eventually, with_timeout};

const NO_FAILURE: Restart = Restart::OnFailure { max: 0, within: Duration::from_secs(60) };

async fn wait_until_given_up(node: &Node, name: &str) {
    let is_listed = async || node.actors_list().await.unwrap().iter().any(|status| status.name == name);
    eventually(async || (!is_listed().await).then_some(())).await;
    let till = with_timeout(node.lookup::<Till>(name)).await.unwrap();
    let error = with_timeout(till.send(Command::Pay(0))).await.unwrap_err();
    let names_all = ["panicked", "restore_actor", "stop_actor"].iter().all(|word| error.to_string().contains(word));
    assert!(matches!(error, RemoteError::GivenUp { .. }) && names_all, "{error}");
}

/// Spawns a till with this total, and makes the cluster give it up.
async fn give_up(node: &Node, name: &str, amount: u64) -> RemoteAddr<Till> {
    let till = with_timeout(node.spawn::<Till>(name, ()).restart(NO_FAILURE)).await.unwrap();
    assert_eq!(till.send(Command::Pay(amount)).await, Ok(amount), "a new actor starts afresh");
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

    // A service that spawns the actor at each start gets an address, which works once the actor is restored.
    let replica = service(&leader).await;
    let refusal = with_timeout(replica.spawn::<Till>("parked", ())).await.unwrap_err();
    assert!(matches!(refusal, SpawnError::NameTaken { .. }) && refusal.to_string().contains("restore_actor"));
    let found = with_timeout(replica.lookup::<Till>("parked")).await.unwrap();
    assert!(matches!(with_timeout(found.tell(Command::Pay(1))).await, Err(RemoteError::GivenUp { .. })));
    restore(&leader, "parked").await.unwrap();
    assert_eq!((total(&found).await, total(&till).await), (70, 70));
    with_timeout(replica.shutdown()).await;

    till.send(Command::Panic).await.unwrap_err();
    wait_until_given_up(&leader, "parked").await;
    with_timeout(leader.stop_actor("parked")).await.unwrap();
    assert!(matches!(restore(&leader, "parked").await, Err(ActorsError::Refused(_))));
    eventually(async || leader.actors().latest_snapshot_of("parked").await.is_none().then_some(())).await;
    assert_eq!(total(&with_timeout(leader.spawn::<Till>("parked", ())).await.unwrap()).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_without_snapshots_frees_its_name_and_its_restore_costs_no_state() {
    let leader = leader().await;
    let importer = with_timeout(leader.spawn::<Importer>("reused", ()).restart(NO_FAILURE)).await.unwrap();
    with_timeout(importer.send(Import { panics: true })).await.unwrap_err();
    let is_free = async || matches!(leader.lookup::<Importer>("reused").await, Err(RemoteError::GivenUp { .. }));
    eventually(async || is_free().await.then_some(())).await;
    let till = with_timeout(leader.spawn::<Till>("reused", ())).await.unwrap();
    assert_eq!(with_timeout(till.send(Command::Pay(5))).await, Ok(5));

    restore(&leader, "reused").await.unwrap();
    eventually(async || importer.send(Import { panics: false }).await.ok()).await;
    restore(&leader, "reused").await.unwrap();
    assert_eq!(eventually(async || till.send(Command::Pay(0)).await.ok()).await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_stays_given_up_across_a_restart_and_keeps_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let start = async || {
        let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
        let data_dir = Some(DataDir::At(directory.path().join("data")));
        with_timeout(Node::start_with(
            NodeConfig { listen, data_dir, nthreads: 1, ..NodeConfig::new(NodeRole::Auto) },
            MeshOptions::default().insecure(),
        ))
        .await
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
struct Import {
    panics: bool,
}

impl Handler<Import> for Importer {
    type Result = ();

    fn handle(&mut self, Import { panics }: Import, _: &mut Context<Importer>) {
        assert!(!panics, "on purpose");
    }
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
    assert_eq!(with_timeout(importer.send(Import { panics: false })).await, Ok(()));
}
