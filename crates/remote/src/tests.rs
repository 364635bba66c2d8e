//! Links between programs of different versions, and links whose peer breaks the protocol.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message, MessageResult};
use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_core::ids::TaskId;
use starling_runtime::mesh::{BlockStore, Link, MemberInfo, Mesh, MeshConfig, MeshEvent, MeshLimits, Role};
use starling_runtime::value::Encoded;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate as starling_remote;
use crate::RemoteMessage;
use crate::actors::Actors;
use crate::addr::RemoteAddr;
use crate::error::RemoteError;
use crate::flow::tells::LostTells;
use crate::links::peer::RemotePeer;
use crate::protocol::message::MessageDef;
use crate::protocol::message_type::MessageType;
use crate::protocol::wire::{NoReply, TARGETS_MAX, ToHost, WINDOW};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Echo, version = 2, crate = starling_remote)]
struct Ping(u64);

pub(crate) struct Echo;

impl Actor for Echo {
    type Context = Context<Echo>;
}

impl Handler<Ping> for Echo {
    type Result = u64;

    fn handle(&mut self, Ping(number): Ping, _: &mut Context<Echo>) -> u64 {
        number
    }
}

/// Is answered with itself.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Block")]
#[remote(Recorder, crate = starling_remote)]
struct Block {
    data: Bytes,
    number: usize,
}

/// Keeps the blocks that it gets.
struct Recorder(Arc<Mutex<Vec<Block>>>);

impl Actor for Recorder {
    type Context = Context<Recorder>;
}

impl Handler<Block> for Recorder {
    type Result = MessageResult<Block>;

    fn handle(&mut self, block: Block, _: &mut Context<Recorder>) -> MessageResult<Block> {
        self.0.lock().push(block.clone());
        MessageResult(block)
    }
}

struct NoBlocks;

impl BlockStore for NoBlocks {
    fn get(&self, _: TaskId) -> Option<Encoded> {
        None
    }

    fn put(&self, _: TaskId, _: Encoded) -> Result<(), String> {
        Err("holds nothing".to_owned())
    }
}

async fn start_mesh() -> (Mesh, mpsc::Receiver<MeshEvent>) {
    let config = MeshConfig {
        keypair: None,
        listen: vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()],
        secret: None,
        member: MemberInfo { name: "node".to_owned(), role: Role::Service, room: 0, keeps: false },
        limits: MeshLimits::default(),
    };
    Mesh::start(config, Arc::new(NoBlocks)).await.unwrap()
}

pub(crate) async fn wait_until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(3 * TEST_TIMEOUT, polling).await.unwrap();
}

async fn next_link(events: &mut mpsc::Receiver<MeshEvent>) -> Link {
    loop {
        if let MeshEvent::Link { link, .. } = timeout(TEST_TIMEOUT, events.recv()).await.unwrap().unwrap() {
            return link;
        }
    }
}

/// Starts a node that only hosts actors.
pub(crate) async fn node(join: Option<&Mesh>) -> (Mesh, Actors) {
    let (mesh, mut events) = start_mesh().await;
    let actors = Actors::new(mesh.clone(), Bytes::from_static(b"actors"));
    tokio::spawn({
        let actors = actors.clone();
        async move {
            while let Some(event) = events.recv().await {
                if let MeshEvent::Link { link, .. } = event {
                    let actors = actors.clone();
                    tokio::spawn(async move { actors.serve(link).await });
                }
            }
        }
    });
    if let Some(other) = join {
        mesh.join(&other.listen_addrs()[0]).await.unwrap();
    }
    (mesh, actors)
}

#[actix::test]
async fn a_message_of_another_version_or_shape_is_refused_by_name() {
    let (mesh, host_actors) = node(None).await;
    let (other, sender_actors) = node(Some(&mesh)).await;
    let addr = host_actors.register("echo", Echo.start()).await.unwrap();
    let hosted = host_actors.named("echo").unwrap();
    // A link defines a Rust type only once, so each definition gets a link of its own.
    let target = || RemotePeer::open(other.clone(), addr.node(), Bytes::new()).target(hosted.id).unwrap();
    // As in protocol 14, no second hash follows the layout.
    let defined_as = |def| MessageType { def, layout: || &[0], ..MessageType::of::<Ping>() };
    let ask_with = async |def, payload: &[u8]| {
        let target = target();
        target.ask(&defined_as(def), &mut Vec::from(payload), None).unwrap().await.unwrap()
    };
    let ask = async |def: MessageDef| ask_with(def, &[5]).await;
    assert_eq!(ask(Ping::DEF).await, Ok(Bytes::from_static(&[5])));
    let known = NoReply::UnknownMessage { known: vec![2] };
    assert_eq!(ask(MessageDef { version: 1, ..Ping::DEF }).await, Err(known.clone()));
    assert_eq!(ask(MessageDef { schema: 1, ..Ping::DEF }).await, Err(known));
    let unknown = NoReply::UnknownMessage { known: Vec::new() };
    assert_eq!(ask(MessageDef { name: "no::Such", ..Ping::DEF }).await, Err(unknown.clone()));
    // A message with malformed bytes is refused.
    let malformed = ask_with(Ping::DEF, &[0xff; 12]).await;
    assert!(matches!(malformed, Err(NoReply::Decode(_))), "{malformed:?}");
    // A tell of an unknown type is reported as lost.
    let (target, lost) = (target(), Arc::<LostTells>::default());
    target.report_losses_to(&lost);
    target.window.try_acquire().unwrap().forget();
    target.tell(&defined_as(MessageDef { name: "no::Such", ..Ping::DEF }), &mut vec![5], None).unwrap();
    target.flush(sender_actors.waits()).await;
    assert_eq!(lost.take(), Some((1, unknown)));
}

#[actix::test]
async fn a_peer_that_exceeds_the_window_or_sends_malformed_frames_is_disconnected() {
    let (mesh, host_actors) = node(None).await;
    let (other, _sender_actors) = node(Some(&mesh)).await;
    let addr = host_actors.register("echo", Echo.start()).await.unwrap();
    let hosted = host_actors.named("echo").unwrap();
    let item = |item: &ToHost<'_>| postcard::to_stdvec(item).unwrap();
    let preamble = [
        item(&ToHost::Define { name: Ping::DEF.name, version: 2, schema: Ping::DEF.schema }),
        item(&ToHost::Bind { actor: hosted.id }),
    ]
    .concat();
    let tell = item(&ToHost::Tell { target: 0, message: 0, payload: &[1] });
    let bad = [
        b"\xff\xff\xff".to_vec(),
        item(&ToHost::Tell { target: 9, message: 0, payload: &[1] }),
        item(&ToHost::Tell { target: 0, message: 9, payload: &[1] }),
        item(&ToHost::Watch { target: 4_000_000_000 }),
        [item(&ToHost::Unbind { target: 0 }), tell.clone()].concat(),
        item(&ToHost::Layout { layout: &vec![0; crate::protocol::layout::LAYOUT_BYTES_MAX + 1] }),
        item(&ToHost::Group { ask: 0, name: &"x".repeat(1000) }),
        // All of these arrive before the actor handles the first one, since it runs on the same thread.
        tell.repeat(WINDOW as usize + 2),
    ];
    for bad in bad {
        let mut link = other.open_link(addr.node(), Bytes::from_static(b"actors")).await.unwrap();
        link.tx.send([preamble.clone(), bad].concat().into()).await.unwrap();
        let closed = async { while link.rx.recv().await.is_some() {} };
        timeout(TEST_TIMEOUT, closed).await.expect("the link is closed");
    }
    assert_eq!(addr.send(Ping(7)).await, Ok(7));
}

#[actix::test]
async fn a_host_forgets_the_targets_of_dropped_addresses_although_their_link_stays() {
    let (mesh, host_actors) = node(None).await;
    let (_other, actors) = node(Some(&mesh)).await;
    for name in ["lobby", "room"] {
        host_actors.register(name, Echo.start()).await.unwrap();
    }
    let lobby = actors.lookup::<Echo>("lobby").await.unwrap();
    lobby.send(Ping(0)).await.unwrap();
    for number in 0..100 {
        let room = actors.lookup::<Echo>("room").await.unwrap();
        // A tell also makes the host watch the actor.
        room.tell(Ping(number)).await.unwrap();
        room.flush().await.unwrap();
        assert_eq!(room.send(Ping(number)).await, Ok(number));
    }
    let bound = host_actors.named("room").unwrap().links().len();
    assert!(bound <= 2, "{bound} targets are bound");
    assert_eq!(lobby.send(Ping(7)).await, Ok(7));
}

#[actix::test]
async fn more_actors_than_a_link_can_bind_at_a_time_use_it_in_turn() {
    let (mesh, host_actors) = node(None).await;
    let (_other, actors) = node(Some(&mesh)).await;
    host_actors.register("echo", Echo.start()).await.unwrap();
    let echo = actors.lookup::<Echo>("echo").await.unwrap();
    echo.send(Ping(0)).await.unwrap();
    let peer = actors.peer(echo.node());
    for actor in 0..=TARGETS_MAX as u64 {
        drop(peer.target(actor).unwrap());
    }
    assert_eq!(echo.send(Ping(7)).await, Ok(7));
    assert!(peer.is_usable());
}

#[actix::test]
async fn a_message_that_is_lost_with_its_link_is_reported_although_the_actor_is_watched() {
    let (host, mut events) = start_mesh().await;
    let (_mesh, actors) = node(Some(&host)).await;
    let addr = RemoteAddr::<Echo>::new(&actors, None, host.node(), 1);
    addr.tell(Ping(1)).await.unwrap();
    let reconnecting = async {
        drop(next_link(&mut events).await);
        next_link(&mut events).await
    };
    let _link = tokio::select! {
        link = reconnecting => link,
        ended = addr.ended() => panic!("only the link has broken: {ended:?}"),
    };
    let outcome = addr.tell(Ping(2)).await;
    assert!(matches!(outcome, Err(RemoteError::Undelivered { messages: 1, .. })), "{outcome:?}");
}

#[actix::test]
async fn a_link_outlives_its_last_address_and_closes_once_it_is_idle() {
    let (mesh, host_actors) = node(None).await;
    let (_other, actors) = node(Some(&mesh)).await;
    host_actors.register("echo", Echo.start()).await.unwrap();
    let echo = actors.lookup::<Echo>("echo").await.unwrap();
    echo.send(Ping(0)).await.unwrap();
    let link = Arc::downgrade(&actors.peer(mesh.node()));

    drop(echo);
    assert!(link.upgrade().is_some_and(|link| Arc::ptr_eq(&link, &actors.peer(mesh.node()))));
    wait_until(|| link.strong_count() == 0 && host_actors.reply_queues().is_empty()).await;
}

#[actix::test]
async fn large_and_small_messages_and_answers_arrive_whole_and_in_order() {
    let (mesh, host_actors) = node(None).await;
    let (_other, actors) = node(Some(&mesh)).await;
    let received = Arc::default();
    host_actors.register("recorder", Recorder(Arc::clone(&received)).start()).await.unwrap();
    let recorder = actors.lookup::<Recorder>("recorder").await.unwrap();
    let sizes = [10, 1_000_000, 0, 65_530, 65_540, 200_000, 200_000, 10];
    let block = |(number, size)| Block { data: (0..size).map(|index| (index % 251) as u8).collect(), number };
    let blocks: Vec<Block> = sizes.into_iter().enumerate().map(block).collect();

    for block in &blocks {
        recorder.tell(block.clone()).await.unwrap();
    }
    let answers = try_join_all(blocks.iter().map(|block| recorder.send(block.clone()).into_future())).await.unwrap();
    assert!(answers == blocks);
    assert!(*received.lock() == [blocks.clone(), blocks].concat());
}
