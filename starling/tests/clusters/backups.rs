//! Backups of clusters without entities: the snapshots of actors, and the tickets that a restored cluster admits.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message};
use starling::backup::{self, BackupError};
use starling::mesh::parse_addr;
use starling::{
    ActorEnv, BoxError, Cluster, ClusterSecret, ConnectOptions, DataDir, Node, NodeConfig, NodeRole, RemoteActor,
    RemoteMessage, Snapshot, Ticket, TicketRole,
};

use crate::common::{eventually, node, with_timeout};

const HOUR: Duration = Duration::from_hours(1);

struct Tally(u64);

impl Actor for Tally {
    type Context = Context<Tally>;
}

#[starling::actor(snapshot)]
impl RemoteActor for Tally {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<Tally, BoxError> {
        Ok(Tally(0))
    }
}

impl Snapshot for Tally {
    type State = u64;

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore((): (), total: u64, _: &ActorEnv) -> Result<Tally, BoxError> {
        Ok(Tally(total))
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Tally)]
struct Add(u64);

impl Handler<Add> for Tally {
    type Result = u64;

    fn handle(&mut self, Add(amount): Add, _: &mut Context<Tally>) -> u64 {
        self.0 += amount;
        self.0
    }
}

/// The files and the secret that all clusters of one user share.
struct User {
    home: tempfile::TempDir,
    secret: ClusterSecret,
}

impl User {
    fn new() -> User {
        User { home: tempfile::tempdir().unwrap(), secret: ClusterSecret::generate() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    async fn start(&self, role: NodeRole, directory: &str, join: Option<&Node>) -> Node {
        let config = NodeConfig {
            listen: vec![parse_addr("127.0.0.1:0").unwrap()],
            join: join.map(Node::listen_addrs).unwrap_or_default(),
            secret: Some(self.secret.clone()),
            data_dir: Some(DataDir::At(self.path(directory))),
            nthreads: 1,
            ..NodeConfig::new(role)
        };
        with_timeout(Node::start(config)).await.unwrap()
    }
}

async fn spawn_tally(node: &Node, name: &str, total: u64) {
    let tally = with_timeout(node.spawn::<Tally>(name, ())).await.unwrap();
    assert_eq!(with_timeout(tally.send(Add(total))).await, Ok(total));
}

async fn total_of(node: &Node, name: &str) -> u64 {
    eventually(async || node.lookup::<Tally>(name).await.ok()?.send(Add(0)).await.ok()).await
}

async fn connect(node: &Node, credential: ClusterSecret) -> Result<Cluster, String> {
    let options = ConnectOptions { secret: Some(credential), ..ConnectOptions::default() };
    with_timeout(Cluster::connect_any(&node.listen_addrs(), options)).await.map_err(|error| error.to_string())
}

async fn refusal(node: &Node, ticket: &Ticket) -> Option<String> {
    connect(node, ticket.to_secret()).await.err()
}

fn mode_of(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_the_answered_changes_of_actors_even_if_a_voter_is_down() {
    let user = User::new();
    let first = user.start(NodeRole::Auto, "first", None).await;
    let second = user.start(NodeRole::Auto, "second", Some(&first)).await;
    let third = user.start(NodeRole::Auto, "third", Some(&first)).await;
    eventually(async || (first.status().quorum?.voters.len() == 3).then_some(())).await;
    third.shutdown().await;
    for (name, total) in [("north", 20), ("south", 30), ("stopped", 40)] {
        spawn_tally(&first, name, total).await;
    }
    with_timeout(first.stop_actor("stopped")).await.unwrap();

    let client = connect(&second, user.secret.clone()).await.unwrap();
    let size = with_timeout(backup::create(&client, user.path("backup"))).await.unwrap();
    assert_eq!((size, mode_of(&user.path("backup"))), (fs::metadata(user.path("backup")).unwrap().len(), 0o600));
    drop((client, first, second));

    backup::restore(user.path("backup"), user.path("restored")).unwrap();
    assert_eq!(mode_of(&user.path("restored/snapshots")), 0o700);
    let restored = user.start(NodeRole::Auto, "restored", None).await;
    assert_eq!([total_of(&restored, "north").await, total_of(&restored, "south").await], [20, 30]);
    assert!(with_timeout(restored.lookup::<Tally>("stopped")).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_actor_of_an_in_memory_cluster_is_backed_up() {
    let user = User::new();
    let original = node(NodeRole::Auto, "in-memory", &[]).await;
    let tally = with_timeout(original.spawn::<Tally>("busy", ())).await.unwrap();
    let answered = Cell::new(0);
    let add = async || loop {
        let total = tally.send(Add(1)).await.unwrap();
        answered.set(total.max(answered.get()));
    };
    let back_up = async {
        let mut answered_before = 0;
        for _ in 0..20 {
            answered_before = answered.get();
            with_timeout(original.backup(user.path("backup"))).await.unwrap();
        }
        answered_before
    };
    let answered_before = tokio::select! {
        answered_before = back_up => answered_before,
        _ = join_all((0..16).map(|_| add())) => unreachable!("the callers never stop"),
    };
    original.shutdown().await;

    backup::restore(user.path("backup"), user.path("restored")).unwrap();
    let restored = user.start(NodeRole::Auto, "restored", None).await;
    assert!(answered_before > 0 && total_of(&restored, "busy").await >= answered_before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_fails_and_keeps_the_earlier_file_if_a_snapshot_is_damaged() {
    let user = User::new();
    let node = user.start(NodeRole::Auto, "data", None).await;
    spawn_tally(&node, "north", 20).await;
    with_timeout(node.backup(user.path("backup"))).await.unwrap();
    let earlier = fs::read(user.path("backup")).unwrap();
    node.shutdown().await;
    for entry in fs::read_dir(user.path("data/snapshots")).unwrap() {
        fs::write(entry.unwrap().path(), "damaged").unwrap();
    }

    let node = user.start(NodeRole::Scheduler, "data", None).await;
    let error = with_timeout(node.backup(user.path("backup"))).await.unwrap_err();
    assert!(matches!(error, BackupError::Incomplete(_)) && error.to_string().contains("\"north\""), "{error}");
    assert_eq!(fs::read(user.path("backup")).unwrap(), earlier);

    fs::write(user.path("truncated"), &earlier[..earlier.len() - 1]).unwrap();
    let outcome = backup::restore(user.path("truncated"), user.path("restored"));
    assert!(matches!(outcome, Err(BackupError::BadBackup { .. })));
    assert!(!user.path("restored/snapshots").exists() && !user.path("restored/quorum").exists());
    backup::restore(user.path("backup"), user.path("restored")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_opens_its_cluster_and_the_descendants_unless_it_is_revoked() {
    let user = User::new();
    let original = user.start(NodeRole::Auto, "original", None).await;
    let access = original.access_control();
    let [bound, revoked] = [(); 2].map(|()| access.issue_ticket(TicketRole::Client, HOUR).unwrap());
    let offline = Ticket::issue(&user.secret, TicketRole::Client, HOUR, &original.listen_addrs()).unwrap();
    with_timeout(access.revoke_ticket(revoked.id())).await.unwrap();

    let other = user.start(NodeRole::Auto, "other", None).await;
    let other_worker = user.start(NodeRole::Worker, "other-worker", Some(&other)).await;
    for node in [&other, &other_worker] {
        assert!(refusal(node, &bound).await.unwrap().contains("issued by another cluster"));
        assert_eq!(refusal(node, &offline).await, None);
    }

    let guest = connect(&original, bound.to_secret()).await.unwrap();
    assert!(matches!(backup::create(&guest, user.path("backup")).await, Err(BackupError::Unavailable(_))));
    guest.shutdown().await;
    with_timeout(original.backup(user.path("backup"))).await.unwrap();
    original.shutdown().await;

    backup::restore(user.path("backup"), user.path("restored")).unwrap();
    backup::recover(user.path("original")).unwrap();
    for directory in ["restored", "original"] {
        let node = user.start(NodeRole::Auto, directory, None).await;
        assert_eq!(refusal(&node, &bound).await, None, "{directory}");
        assert!(refusal(&node, &revoked).await.unwrap().contains("the ticket was revoked"), "{directory}");
        node.shutdown().await;
    }
}
