//! Remote actors: messages, replies, backpressure and failures.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Addr, Context, Handler, Message, ResponseFuture};
use starling::mesh::parse_addr;
use starling::{
    Cluster, ClusterSecret, Ended, Node, NodeConfig, NodeRole, RegisterError, RemoteAddr, RemoteError, RemoteMessage,
};
use tokio::time::timeout;

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Counter {
    total: u64,
    seen: Vec<u64>,
}

impl Actor for Counter {
    type Context = Context<Counter>;
}

#[derive(Clone, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Counter)]
struct Add(u64);

impl Handler<Add> for Counter {
    type Result = u64;

    fn handle(&mut self, Add(number): Add, _: &mut Context<Counter>) -> u64 {
        self.total += number;
        self.seen.push(number);
        self.total
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Vec<u64>")]
#[remote(Counter)]
struct Seen;

impl Handler<Seen> for Counter {
    type Result = Vec<u64>;

    fn handle(&mut self, _: Seen, _: &mut Context<Counter>) -> Vec<u64> {
        self.seen.clone()
    }
}

/// A message whose reply is asynchronous and comes from another actor.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Result<u64, String>")]
#[remote(Counter)]
struct AddAt {
    other: RemoteAddr<Counter>,
    number: u64,
}

impl Handler<AddAt> for Counter {
    type Result = ResponseFuture<Result<u64, String>>;

    fn handle(&mut self, AddAt { other, number }: AddAt, _: &mut Context<Counter>) -> Self::Result {
        Box::pin(async move { other.send(Add(number)).await.map_err(|error| error.to_string()) })
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Counter)]
enum Control {
    Panic,
    Stop,
    BlockUntil(std::path::PathBuf),
}

impl Handler<Control> for Counter {
    type Result = ();

    fn handle(&mut self, command: Control, context: &mut Context<Counter>) {
        match command {
            Control::Panic => panic!("on purpose"),
            Control::Stop => starling::actix::ActorContext::stop(context),
            Control::BlockUntil(path) => {
                while !path.exists() {
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        }
    }
}

/// A message that never gets a reply.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Result<(), String>")]
#[remote(Counter)]
struct Never;

impl Handler<Never> for Counter {
    type Result = ResponseFuture<Result<(), String>>;

    fn handle(&mut self, _: Never, _: &mut Context<Counter>) -> Self::Result {
        Box::pin(std::future::pending())
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Vec<u8>")]
#[remote(Counter)]
struct Bytes(Vec<u8>, usize);

impl Handler<Bytes> for Counter {
    type Result = Vec<u8>;

    fn handle(&mut self, Bytes(_, size): Bytes, _: &mut Context<Counter>) -> Vec<u8> {
        vec![0; size]
    }
}

/// The message `Add` with the definition of another program.
mod other {
    use super::*;

    pub(super) struct Old;

    impl Actor for Old {
        type Context = Context<Old>;
    }

    #[derive(Serialize, Deserialize, Message, RemoteMessage)]
    #[rtype(result = "u64")]
    #[remote(version = 7, Old)]
    pub(super) struct Put(pub(super) u64);

    impl Handler<Put> for Old {
        type Result = u64;

        fn handle(&mut self, Put(number): Put, _: &mut Context<Old>) -> u64 {
            number
        }
    }
}

struct Nodes {
    /// The node of most actors in these tests.
    host: Node,
    peer: Node,
}

async fn nodes() -> Nodes {
    let secret = Some(ClusterSecret::generate());
    let start = async |name: &str, join: Vec<_>| {
        let config = NodeConfig {
            name: name.to_owned(),
            listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()],
            join,
            secret: secret.clone(),
            ..NodeConfig::new(NodeRole::Service)
        };
        Node::start(config).await.unwrap()
    };
    let host = start("here", Vec::new()).await;
    let peer = start("there", host.listen_addrs()).await;
    wait_until(|| host.mesh().members().len() == 2 && peer.mesh().members().len() == 2).await;
    Nodes { host, peer }
}

async fn wait_until(mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, waiting).await.expect("the condition became true in time");
}

/// Starts an actor on its own arbiter, since a panic may stop the arbiter.
fn start() -> Addr<Counter> {
    Counter::start_in_arbiter(&starling::actix::Arbiter::new().handle(), |_| Counter::default())
}

#[starling::actix::test]
async fn an_actor_is_looked_up_by_name_and_replies_from_another_node() {
    let Nodes { host, peer } = nodes().await;
    let registered = host.register("hits", start()).await.unwrap();
    let counter = peer.lookup::<Counter>("hits").await.unwrap();
    assert_eq!((counter.node(), counter.name()), (host.id(), Some("hits")));
    assert_eq!(counter, registered);

    assert_eq!(counter.send(Add(1)).await, Ok(1));
    assert_eq!(registered.send(Add(2)).await, Ok(3));
    // The reply needs an actor on the sender's node.
    let back = peer.register("back", start()).await.unwrap();
    assert_eq!(counter.send(AddAt { other: back.clone(), number: 40 }).await, Ok(Ok(40)));
    assert_eq!(back.send(Seen).await, Ok(vec![40]));
    host.shutdown().await;
    peer.shutdown().await;
}

#[starling::actix::test]
async fn messages_of_one_sender_are_handled_in_order_across_types() {
    let Nodes { host, peer } = nodes().await;
    host.register("hits", start()).await.unwrap();
    let counter = peer.lookup::<Counter>("hits").await.unwrap();
    for number in 0..20_000 {
        match number % 3 {
            0 => counter.tell(Add(number)).await.unwrap(),
            1 if counter.do_send(Add(number)).is_ok() => {}
            _ => {
                counter.send(Add(number)).await.unwrap();
            }
        }
    }
    counter.flush().await.unwrap();
    assert_eq!(counter.send(Seen).await.unwrap(), (0..20_000).collect::<Vec<_>>());
}

#[starling::actix::test]
async fn backpressure_rejects_or_blocks_a_fast_sender_without_losing_messages() {
    let Nodes { host, peer } = nodes().await;
    host.register("hits", start()).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    for counter in [host.lookup::<Counter>("hits").await.unwrap(), peer.lookup("hits").await.unwrap()] {
        let before = counter.send(Seen).await.unwrap().len();
        let gate_file = directory.path().join(format!("after-{before}"));
        counter.do_send(Control::BlockUntil(gate_file.clone())).unwrap();
        let mut sent = 0;
        let error = loop {
            match counter.do_send(Add(sent)) {
                Ok(()) => sent += 1,
                Err(refused) => {
                    assert_eq!(refused.message.0, sent);
                    break refused.error;
                }
            }
        };
        assert_eq!(error, RemoteError::Full { actor: "hits".to_owned(), window: 4096 });
        // The sender may not have received all acknowledgements yet.
        assert!((4095 - 64..=4095).contains(&sent), "{sent}");
        let waiting = counter.tell(Add(sent));
        tokio::pin!(waiting);
        assert!(timeout(Duration::from_millis(50), &mut waiting).await.is_err());
        std::fs::write(&gate_file, "").unwrap();
        timeout(TEST_TIMEOUT, waiting).await.unwrap().unwrap();
        assert_eq!(counter.send(Seen).await.unwrap()[before..], (0..=sent).collect::<Vec<_>>());
    }
}

#[starling::actix::test]
async fn a_receiver_that_dies_between_send_and_reply_is_an_error() {
    let Nodes { host, peer } = nodes().await;
    host.register("hits", start()).await.unwrap();
    let counter = peer.lookup::<Counter>("hits").await.unwrap();
    let stopped = RemoteError::Stopped { actor: "hits".to_owned() };
    // The actor panics while it handles the message.
    assert_eq!(counter.send(Control::Panic).await, Err(stopped.clone()));
    assert_eq!(timeout(TEST_TIMEOUT, counter.ended()).await.unwrap(), Ok(Ended::Stopped));
    // The address resolves to the next actor of the same name.
    host.register("hits", start()).await.unwrap();
    assert_eq!(counter.send(Add(5)).await, Ok(5));

    // The actor's node shuts down.
    let request = tokio::spawn({
        let counter = counter.clone();
        async move { counter.send(Never).await }
    });
    assert_eq!(counter.send(Add(1)).await, Ok(6));
    let watcher = tokio::spawn({
        let counter = counter.clone();
        async move { counter.ended().await }
    });
    host.shutdown().await;
    let lost = timeout(TEST_TIMEOUT, request).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(lost, RemoteError::NodeLost { .. } | RemoteError::Stopped { .. }), "{lost}");
    let ended = timeout(TEST_TIMEOUT, watcher).await.unwrap().unwrap();
    assert!(matches!(ended, Ok(Ended::NodeLost | Ended::Stopped)), "{ended:?}");
    let refused = counter.do_send(Add(1)).unwrap_err().error;
    assert!(matches!(refused, RemoteError::NodeLost { .. } | RemoteError::Stopped { .. }), "{refused}");
}

#[starling::actix::test]
async fn messages_queued_for_a_stopped_actor_are_reported_lost_once() {
    let Nodes { host, peer } = nodes().await;
    let directory = tempfile::tempdir().unwrap();
    let gate_file = directory.path().join("go");
    let addr = start();
    host.register("hits", addr.clone()).await.unwrap();
    let counter = peer.lookup::<Counter>("hits").await.unwrap();
    counter.do_send(Control::BlockUntil(gate_file.clone())).unwrap();
    counter.do_send(Control::Stop).unwrap();
    for number in 0..10 {
        counter.do_send(Add(number)).unwrap();
    }
    std::fs::write(&gate_file, "").unwrap();
    let error = timeout(TEST_TIMEOUT, counter.flush()).await.unwrap().unwrap_err();
    assert!(matches!(error, RemoteError::Undelivered { messages: 10, .. }), "{error}");
    wait_until(|| !addr.connected()).await;
}

#[starling::actix::test]
async fn send_errors_name_their_cause() {
    let Nodes { host, peer } = nodes().await;
    host.register("hits", start()).await.unwrap();
    let counter = peer.lookup::<Counter>("hits").await.unwrap();
    // Unknown names and names in use.
    let unknown_name = peer.lookup::<Counter>("nobody").await.unwrap_err();
    assert_eq!(unknown_name, RemoteError::NotHeld { name: "nobody".to_owned(), problem: None });
    let wrong_type = peer.lookup::<other::Old>("hits").await.unwrap_err();
    assert!(matches!(&wrong_type, RemoteError::WrongActor { held, .. } if held.ends_with("Counter")), "{wrong_type}");
    let name_taken = peer.register("hits", start()).await.unwrap_err();
    assert_eq!(name_taken, RegisterError::NameTaken { name: "hits".to_owned(), node: host.id() });
    assert_eq!(host.register("", start()).await.unwrap_err(), RegisterError::BadName(0));
    // Oversized messages and replies.
    let large = counter.send(Bytes(vec![0; 17 << 20], 0)).await.unwrap_err();
    assert!(matches!(large, RemoteError::TooLarge { max: 16_777_216, .. }), "{large}");
    let large = counter.send(Bytes(Vec::new(), 17 << 20)).await.unwrap_err();
    assert!(matches!(large, RemoteError::TooLarge { max: 16_777_216, .. }), "{large}");
    assert_eq!(counter.send(Bytes(vec![1; 1 << 20], 10 << 20)).await.unwrap().len(), 10 << 20);
    // An expired deadline.
    let expired = counter.send(Never).deadline(Duration::from_millis(20)).await.unwrap_err();
    assert!(matches!(expired, RemoteError::Deadline { .. }), "{expired}");
    // An address without a node.
    let bytes = postcard::to_stdvec(&counter).unwrap();
    let unbound: RemoteAddr<Counter> = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(unbound.send(Add(1)).await, Err(RemoteError::NotBound));
    let bound = postcard::from_bytes::<RemoteAddr<Counter>>(&bytes).unwrap().bind(peer.actors());
    assert_eq!(bound.send(Add(1)).await, Ok(1));
}

#[starling::actix::test]
async fn an_unregistered_actor_is_dropped_despite_remote_addresses() {
    let Nodes { host, peer } = nodes().await;
    let addr = start();
    let weak = addr.downgrade();
    host.register("hits", addr).await.unwrap();
    let counter = peer.lookup::<Counter>("hits").await.unwrap();
    assert_eq!(counter.send(Add(1)).await, Ok(1));
    assert!(host.actors().unregister("hits"));
    assert!(!host.actors().unregister("hits"));
    wait_until(|| weak.upgrade().is_none_or(|addr| !addr.connected())).await;
    let error = counter.send(Add(1)).deadline(Duration::from_millis(300)).await.unwrap_err();
    assert!(matches!(error, RemoteError::NotHeld { .. } | RemoteError::Deadline { .. }), "{error}");
}

#[starling::actix::test]
async fn a_group_is_reached_on_all_nodes() {
    let Nodes { host, peer } = nodes().await;
    for _ in 0..2 {
        host.actors().join_group("workers", start()).unwrap();
        peer.actors().join_group("workers", start()).unwrap();
    }
    let group = peer.actors().group::<Counter>("workers");
    let broadcast = group.broadcast(Add(3)).await;
    assert_eq!((broadcast.reached.len(), broadcast.failed.len()), (4, 0));
    for member in group.members().await {
        assert_eq!(member.send(Add(1)).await, Ok(4));
    }
    host.shutdown().await;
    wait_until(|| peer.mesh().members().len() == 1).await;
    assert_eq!(group.members().await.len(), 2);
}

#[starling::task]
async fn add_from_a_task(counter: RemoteAddr<Counter>, number: u64) -> Result<u64, RemoteError> {
    counter.send(Add(number)).await
}

#[starling::actix::test]
async fn an_actor_is_an_argument_of_a_task_and_a_client_finds_it() {
    let cluster = Cluster::local(1).await.unwrap();
    let worker = &cluster.nodes()[1];
    worker.register("hits", start()).await.unwrap();
    let counter = cluster.actor::<Counter>("hits").await.unwrap();
    let totals = cluster.map((1..=3).map(|number| add_from_a_task::task(counter.clone(), number)));
    cluster.gather(&totals).await.unwrap();
    assert_eq!(counter.send(Add(0)).await, Ok(6));
    cluster.shutdown().await;
}
