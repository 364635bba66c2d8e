//! Clients and workers with tickets: what a viewer may do, and what revocations and rotations do to jobs.

#![allow(missing_docs, clippy::unwrap_used)]

use std::time::Duration;

use starling_actors::{
    AccessError, Cluster, ConnectOptions, DataDir, Node, NodeConfig, NodeRole, RotateOptions, Stopped,
};
use starling_core::protocol::{ClientMessage, ClientReply};
use starling_core::wire::{FromClient, KeptName, ToClient};
use starling_link::{Hello, LinkRefusal, MessageReceiver, Welcome, encode_one, frame_with};
use starling_macros::task;
use starling_runtime::mesh::parse_addr;
use starling_runtime::secret::{ClusterSecret, Ticket, TicketRole};

#[task(crate = starling_runtime)]
fn double(x: u64) -> u64 {
    2 * x
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(50), work).await.expect("the operation timed out")
}

fn config(role: NodeRole) -> NodeConfig {
    NodeConfig { listen: vec![parse_addr("127.0.0.1:0").unwrap()], nthreads: 1, ..NodeConfig::new(role) }
}

async fn start_first_node(secret: &ClusterSecret) -> Node {
    Node::start(NodeConfig { secret: Some(secret.clone()), ..config(NodeRole::Auto) }).await.unwrap()
}

fn ticket(node: &Node, role: TicketRole) -> Ticket {
    node.access_control().issue_ticket(role, Duration::from_hours(1)).unwrap()
}

async fn connect(ticket: &Ticket) -> Cluster {
    Cluster::connect(&ticket.to_text()).await.unwrap()
}

#[track_caller]
fn assert_refused<T>(outcome: Result<T, impl ToString>) {
    let error = outcome.err().expect("a viewer may not do this").to_string();
    assert!(error.contains("a viewer ticket"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_viewer_reads_the_state_and_its_other_calls_fail_at_once() {
    let node = start_first_node(&ClusterSecret::generate()).await;
    let owner = connect(&ticket(&node, TicketRole::Client)).await;
    let job = owner.submit_detached(double::task(21_u64)).await.unwrap().job();
    let viewer_ticket = ticket(&node, TicketRole::Viewer);
    let viewer = connect(&viewer_ticket).await;
    with_timeout(async {
        assert_refused(viewer.submit(double::task(1_u64)).result().await);
        assert_refused(viewer.submit_detached(double::task(1_u64)).await);
        assert_refused(viewer.scatter(1_u64).await);
        assert_refused(viewer.detached::<u64>(job).await);
        assert_refused(viewer.cancel_job(job).await);
        assert_refused(viewer.forget(job).await);
        assert_refused(viewer.retire_workers([node.id().hex()]).await);
        assert_refused(viewer.actors_list().await);
        assert_refused(viewer.metadata().get::<u64>(["key"]).await);
        assert_refused(viewer.access_control().revoke_ticket(viewer_ticket.id()).await);
        assert!(viewer.jobs().await.unwrap().iter().any(|listed| listed.job == job));
        assert_eq!(viewer.settled_workers().await.unwrap().len(), 1);
    })
    .await;
    let status = Cluster::status_of(&viewer_ticket.to_text(), ConnectOptions::default()).await.unwrap();
    assert_eq!(status.leader, Some(node.id()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_closes_the_link_of_a_viewer_that_sends_more_than_questions() {
    let node = start_first_node(&ClusterSecret::generate()).await;
    let owner = connect(&ticket(&node, TicketRole::Client)).await;
    let job = owner.submit_detached(double::task(21_u64)).await.unwrap().job();
    let futures = owner.detached::<u64>(job).await.unwrap();
    assert_eq!(futures[0].result().await.unwrap(), 42);
    let viewer = connect(&ticket(&node, TicketRole::Viewer)).await;

    let is_answered = async |message: ClientMessage| {
        let mut link = Hello::Client { name: "viewer".into() }.open(viewer.mesh(), node.id()).await.unwrap();
        let welcome: Welcome = postcard::from_bytes(&link.rx.recv().await.unwrap()).unwrap();
        let term = welcome.term().unwrap();
        for message in [message, FromClient::Jobs { token: 2 }.into()] {
            // The link may be closed already.
            let _ = link.tx.send(frame_with(term, &message).unwrap()).await;
        }
        let mut answers = MessageReceiver::<ClientReply>::new(link.rx, term);
        while let Some(answers) = answers.recv(node.id()).await.unwrap() {
            if answers.iter().any(|answer| !matches!(answer, ClientReply::Base(ToClient::Worker { .. }))) {
                return true;
            }
        }
        false
    };
    assert!(with_timeout(is_answered(FromClient::Explain { token: 1, task: futures[0].task() }.into())).await);
    for message in [
        FromClient::OpenJob { name: "mine".into(), token: 1 },
        FromClient::Resume { token: 1, job: owner.job(), name: "mine".into() },
        FromClient::Watch { tasks: vec![futures[0].task()] },
        FromClient::Forget { token: 1, name: KeptName::Job(job) },
    ]
    .map(ClientMessage::from)
    .into_iter()
    .chain([
        ClientMessage::CancelAnyJob { token: 1, job },
        ClientMessage::Shrink { nodes: vec![node.id()] },
        ClientMessage::FireAndForget { tasks: vec![futures[0].task()] },
    ]) {
        assert!(!with_timeout(is_answered(message.clone())).await, "{message:?}");
    }
    for hello in [Hello::Directory, Hello::Actors, Hello::Python, Hello::Registry, Hello::Quorum] {
        let mut link = viewer.mesh().open_link(node.id(), encode_one(&hello).unwrap()).await.unwrap();
        let welcome: Welcome = postcard::from_bytes(&with_timeout(link.rx.recv()).await.unwrap()).unwrap();
        assert!(matches!(welcome, Welcome::Refused(LinkRefusal::NotAllowed(_))), "{hello:?}");
    }
    assert!(owner.detached::<u64>(job).await.is_ok());
    assert_eq!(owner.submit(double::task(2_u64)).result().await.unwrap(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_viewer_follows_the_next_leader() {
    let secret = ClusterSecret::generate();
    let leader = start_first_node(&secret).await;
    let follower_config = NodeConfig { secret: Some(secret), join: leader.listen_addrs(), ..config(NodeRole::Auto) };
    let followers = [Node::start(follower_config.clone()).await.unwrap(), Node::start(follower_config).await.unwrap()];
    let has_voters = |node: &Node| node.status().quorum.is_some_and(|quorum| quorum.voters.len() == 3);
    with_timeout(async {
        while !followers.iter().chain([&leader]).all(has_voters) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let viewer = connect(&ticket(&leader, TicketRole::Viewer)).await;
    let old_leader = leader.id();
    drop(leader);

    with_timeout(viewer.jobs()).await.unwrap();
    assert_ne!(viewer.leader(), Some(old_leader));
    with_timeout(viewer.wait_for_workers(2)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_outlasts_a_rotation_and_ends_with_its_ticket() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (old, _) = ClusterSecret::create(&temp_dir.path().join("secret")).unwrap();
    let scheduler = Node::start(NodeConfig { secret: Some(old), ..config(NodeRole::Scheduler) }).await.unwrap();
    let [worker_ticket, client_ticket] = [TicketRole::Worker, TicketRole::Client].map(|role| ticket(&scheduler, role));
    let worker = Node::start(config(NodeRole::Worker).with_ticket(&worker_ticket)).await.unwrap();
    let client = connect(&client_ticket).await;
    let before = client.submit(double::task(3_u64));
    let access = scheduler.access_control();

    let rotation = access.rotate_secret(RotateOptions::default()).await.unwrap();
    assert_eq!((rotation.confirmation.confirmed, rotation.is_in_place), (2, true));
    assert_eq!(rotation.confirmation.not_saved.iter().map(|problem| problem.node).collect::<Vec<_>>(), [worker.id()]);
    assert_eq!(client.submit(double::task(&before)).result().await.unwrap(), 12);
    let unchanged = RotateOptions::default().new_secret_file(&rotation.file);
    assert!(matches!(access.rotate_secret(unchanged).await, Err(AccessError::Mesh(_))));

    assert!(access.revoke_ticket(worker_ticket.id()).await.unwrap().unconfirmed.is_empty());
    assert!(matches!(with_timeout(worker.stopped()).await, Stopped::Refused(_)));
    let pending = client.submit(double::task(4_u64));
    access.revoke_ticket(client_ticket.id()).await.unwrap();
    let error = with_timeout(pending.result()).await.unwrap_err().to_string();
    assert!(error.contains("the ticket was revoked"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_stops_if_its_ticket_was_revoked_while_it_was_cut_off() {
    let temp_dir = tempfile::tempdir().unwrap();
    let in_memory = NodeConfig { secret: Some(ClusterSecret::generate()), ..config(NodeRole::Scheduler) };
    let persistent = NodeConfig { data_dir: Some(DataDir::At(temp_dir.path().to_owned())), ..in_memory.clone() };
    let scheduler = Node::start(in_memory).await.unwrap();
    let (listen, worker_ticket) = (scheduler.listen_addrs(), ticket(&scheduler, TicketRole::Worker));
    let service = Node::start(config(NodeRole::Service).with_ticket(&worker_ticket)).await.unwrap();
    scheduler.shutdown().await;

    // The service does not know the address of this scheduler.
    let elsewhere = Node::start(persistent.clone()).await.unwrap();
    elsewhere.access_control().revoke_ticket(worker_ticket.id()).await.unwrap();
    elsewhere.shutdown().await;
    let _scheduler = Node::start(NodeConfig { listen, ..persistent }).await.unwrap();

    let stopped = with_timeout(service.stopped()).await.to_string();
    assert!(stopped.contains("the ticket was revoked"), "{stopped}");
}

#[task(crate = starling_runtime)]
fn copy_once_there(from: std::path::PathBuf, to: std::path::PathBuf) -> u64 {
    loop {
        match std::fs::copy(&from, &to) {
            Ok(nbytes) => return nbytes,
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fired_task_outlives_a_program_that_ends_at_once() {
    let (node, temp_dir) = (start_first_node(&ClusterSecret::generate()).await, tempfile::tempdir().unwrap());
    for name in ["shutdown", "drop"] {
        let (from, to) = (temp_dir.path().join(name), temp_dir.path().join(format!("{name}-copy")));
        let (ticket, call) = (ticket(&node, TicketRole::Client), copy_once_there::task(from.clone(), to.clone()));
        let program = async move {
            let cluster = connect(&ticket).await;
            cluster.fire_and_forget(cluster.submit(call)).unwrap();
            if name == "shutdown" {
                cluster.shutdown().await;
            }
        };
        let running = std::thread::spawn(move || tokio::runtime::Runtime::new().unwrap().block_on(program));
        tokio::task::spawn_blocking(move || running.join().unwrap()).await.unwrap();
        let observer = connect(&self::ticket(&node, TicketRole::Client)).await;
        let is_abandoned = async || observer.jobs().await.unwrap().iter().any(|job| !job.has_client);
        for expected in [true, false] {
            with_timeout(async {
                while is_abandoned().await != expected {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            })
            .await;
            std::fs::write(&from, name).unwrap();
        }
        assert!(to.exists(), "{name}");
    }
}
