//! Actors on shared threads and on a lasting runtime: their cost, their neighbours, their sockets and their names.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::ThreadId;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use starling::actix::{
    self, Actor, ActorContext, Arbiter, AsyncContext, Context, Handler, Message, ResponseFuture, Supervised, Supervisor,
};
use starling::{
    ActorEnv, BoxError, EndReason, Node, NodeRole, RemoteActor, RemoteAddr, RemoteError, RemoteMessage, StartError,
    Threads,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::common::{eventually, node, with_timeout};

#[derive(Default)]
struct Room {
    /// Counts the calls of `stopped`.
    stops: Arc<AtomicU64>,
    panics_in_stopped: bool,
}

impl Actor for Room {
    type Context = Context<Room>;

    fn stopped(&mut self, _: &mut Context<Room>) {
        self.stops.fetch_add(1, Ordering::SeqCst);
        assert!(!self.panics_in_stopped, "a second panic, on purpose");
    }
}

impl Supervised for Room {}

#[derive(Clone, Copy, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Room)]
enum Order {
    Nothing,
    Stop,
    PanicInTimer,
    StopArbiter,
}

impl Handler<Order> for Room {
    type Result = ();

    fn handle(&mut self, order: Order, context: &mut Context<Room>) {
        match order {
            Order::Nothing => {}
            Order::Stop => context.stop(),
            Order::PanicInTimer => drop(context.run_later(Duration::ZERO, |_, _| panic!("in a timer"))),
            Order::StopArbiter => drop(Arbiter::current().stop()),
        }
    }
}

/// Sends itself to this address, so that the mailbox is never empty.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Room)]
struct Flood(RemoteAddr<Room>);

impl Handler<Flood> for Room {
    type Result = ();

    fn handle(&mut self, Flood(own): Flood, _: &mut Context<Room>) {
        // This fails once the node has stopped.
        drop(own.do_send(Flood(own.clone())));
    }
}

/// Runs a function on the actor's thread.
#[derive(Message)]
#[rtype(result = "()")]
struct Run(Box<dyn FnOnce() + Send>);

impl Handler<Run> for Room {
    type Result = ();

    fn handle(&mut self, Run(function): Run, _: &mut Context<Room>) {
        function();
    }
}

fn core_count() -> usize {
    std::thread::available_parallelism().unwrap().get()
}

/// Registers two rooms for each shared thread.
async fn start_neighbours(node: &Node) -> Vec<RemoteAddr<Room>> {
    let start =
        async |number| node.lookup_or_start(format!("neighbour-{number}"), Threads::Shared, |_| Room::default()).await;
    stream::iter(0..2 * core_count()).then(start).map(Result::unwrap).collect().await
}

async fn assert_all_answer(rooms: &[RemoteAddr<Room>]) {
    for room in rooms {
        with_timeout(room.send(Order::Nothing)).await.unwrap();
    }
}

async fn thread_of(node: &Node, threads: Threads) -> (actix::Addr<Room>, ThreadId) {
    let (created, thread) = oneshot::channel();
    let create = |_: &mut Context<Room>| {
        created.send(std::thread::current().id()).unwrap();
        Room::default()
    };
    (node.start_actor_on(threads, create).unwrap(), with_timeout(thread).await.unwrap())
}

#[tokio::test]
async fn shared_actors_have_a_thread_for_each_core_and_others_one_each() {
    let node = node(NodeRole::Service, "service", &[]).await;
    for (threads, actors, expected) in [(Threads::Shared, 10 * core_count(), core_count()), (Threads::Own, 5, 5)] {
        let started = join_all((0..actors).map(|_| thread_of(&node, threads))).await;
        assert_eq!(started.iter().map(|(_, thread)| *thread).collect::<HashSet<_>>().len(), expected, "{threads:?}");
    }
}

#[tokio::test]
async fn actors_with_the_same_key_share_a_thread_and_other_keys_use_all_threads() {
    let node = node(NodeRole::Service, "service", &[]).await;
    let count_threads = async |choices: Vec<Threads>| {
        let started = join_all(choices.into_iter().map(|threads| thread_of(&node, threads))).await;
        started.iter().map(|(_, thread)| *thread).collect::<HashSet<_>>().len()
    };
    let tables = (0..10).map(|_| Threads::shared_by("table/7"));
    assert_eq!(count_threads(tables.collect()).await, 1);
    let numbered = (0..core_count() as u64).map(Threads::SharedByKey);
    assert_eq!(count_threads(numbered.collect()).await, core_count());
}

#[tokio::test]
async fn a_connection_works_while_its_actor_blocks_and_after_its_node_has_ended() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = server.accept().await {
            tokio::spawn(async move {
                let (mut reader, mut writer) = connection.split();
                tokio::io::copy(&mut reader, &mut writer).await
            });
        }
    });
    let echo = async |connection: &mut TcpStream| {
        connection.write_u8(7).await.unwrap();
        assert_eq!(with_timeout(connection.read_u8()).await.unwrap(), 7);
    };
    for threads in [Threads::Shared, Threads::Own] {
        let node = node(NodeRole::Service, "service", &[]).await;
        let room = node.start_actor_on(threads, |_| Room::default()).unwrap();
        let (opened, connection) = oneshot::channel();
        let connect = async move { opened.send(TcpStream::connect(address).await.unwrap()).unwrap() };
        room.do_send(Run(Box::new(|| drop(actix::spawn(connect)))));
        let mut connection = with_timeout(connection).await.unwrap();

        let ((blocking, is_blocked), (release, released)) =
            (oneshot::channel(), std::sync::mpsc::sync_channel::<()>(0));
        room.do_send(Run(Box::new(move || {
            blocking.send(()).unwrap();
            released.recv().unwrap_err();
        })));
        with_timeout(is_blocked).await.unwrap();
        echo(&mut connection).await;
        drop(release);
        with_timeout(node.shutdown()).await;
        echo(&mut connection).await;
    }
}

#[tokio::test]
async fn a_panic_even_with_a_second_in_stopped_ends_only_its_actor() {
    let node = node(NodeRole::Service, "service", &[]).await;
    let neighbours = start_neighbours(&node).await;
    let create = |_: &mut _| Room { panics_in_stopped: true, ..Room::default() };
    let room = node.lookup_or_start("room", Threads::Shared, create).await.unwrap();

    room.tell(Order::PanicInTimer).await.unwrap();
    let reason = with_timeout(room.end_reason()).await.unwrap();
    assert_eq!(reason, EndReason::Panicked { message: Some("in a timer".to_owned()) });
    assert_all_answer(&neighbours).await;
}

#[tokio::test]
async fn stopping_the_current_arbiter_stops_no_neighbour() {
    let node = node(NodeRole::Service, "service", &[]).await;
    let neighbours = start_neighbours(&node).await;
    for room in &neighbours {
        with_timeout(room.send(Order::StopArbiter)).await.unwrap();
    }
    assert_all_answer(&neighbours).await;
    with_timeout(thread_of(&node, Threads::Shared)).await;
}

#[tokio::test]
async fn a_flood_without_end_leaves_the_neighbours_their_turns() {
    let node = node(NodeRole::Service, "service", &[]).await;
    let rooms = start_neighbours(&node).await;
    for flooded in &rooms[..core_count()] {
        flooded.tell(Flood(flooded.clone())).await.unwrap();
    }
    for _ in 0..20 {
        assert_all_answer(&rooms).await;
    }
}

#[tokio::test]
async fn a_shutdown_waits_for_stopped_and_then_no_actor_starts() {
    let node = node(NodeRole::Service, "service", &[]).await;
    let (handle, stops) = (node.handle(), Arc::<AtomicU64>::default());
    let start = |threads| {
        let stops = stops.clone();
        handle.start_actor_on(threads, |_| Room { stops, ..Room::default() })
    };
    let _rooms =
        [Threads::Shared, Threads::Shared, Threads::Shared, Threads::Own].map(|threads| start(threads).unwrap());

    with_timeout(handle.shutdown()).await;
    assert_eq!(stops.load(Ordering::SeqCst), 4);
    assert!(start(Threads::Shared).is_err() && start(Threads::Own).is_err());
}

#[tokio::test]
async fn dropping_a_node_ends_its_shared_actors_although_a_handle_remains() {
    let node = node(NodeRole::Service, "service", &[]).await;
    let (_handle, (room, _)) = (node.handle(), thread_of(&node, Threads::Shared).await);
    drop(node);
    eventually(async || (!room.connected()).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_concurrent_calls_on_several_nodes_only_one_creates_its_actor() {
    for first_role in [NodeRole::Auto, NodeRole::Service] {
        let first = node(first_role, "first", &[]).await;
        let second = node(NodeRole::Service, "second", &first.listen_addrs()).await;
        eventually(async || (first.mesh().members().len() == 2).then_some(())).await;
        let created = Arc::new(AtomicU64::new(0));
        let calls = (0..20).map(|number| {
            let created = created.clone();
            [&first, &second][number % 2].lookup_or_start("room", Threads::Shared, move |_| {
                created.fetch_add(1, Ordering::SeqCst);
                Room::default()
            })
        });
        let rooms: Vec<_> = with_timeout(join_all(calls)).await.into_iter().map(Result::unwrap).collect();
        assert_all_answer(&rooms).await;
        assert!(rooms.iter().all(|room| *room == rooms[0]), "{first_role:?}");
        assert_eq!(created.load(Ordering::SeqCst), 1, "{first_role:?}");
    }
}

#[tokio::test]
async fn after_its_end_a_room_is_not_waited_for_and_the_next_call_starts_another() {
    let host = node(NodeRole::Auto, "host", &[]).await;
    let caller = node(NodeRole::Service, "caller", &host.listen_addrs()).await;
    let room_of = async |node: &Node| node.lookup_or_start("room", Threads::Shared, |_| Room::default()).await.unwrap();
    room_of(&host).await;
    let first = room_of(&caller).await;
    first.send(Order::Stop).await.unwrap();
    with_timeout(first.end_reason()).await.unwrap();

    let error = with_timeout(first.send(Order::Nothing).deadline(Duration::MAX)).await.unwrap_err();
    assert!(matches!(error, RemoteError::NotHeld { .. }) && !error.may_be_handled(), "{error:?}");
    assert_eq!(room_of(&caller).await.node(), caller.id());
}

#[tokio::test]
async fn a_room_with_a_timer_stops_when_it_loses_its_name() {
    let node = node(NodeRole::Auto, "node", &[]).await;
    let stops = Arc::<AtomicU64>::default();
    for _ in 0..20 {
        let counted = stops.clone();
        let create = |context: &mut Context<Room>| {
            context.run_interval(Duration::from_secs(3600), |_, _| {});
            Room { stops: counted, ..Room::default() }
        };
        // This follows the end of the last room at once.
        let room = node.lookup_or_start("room", Threads::Shared, create).await.unwrap();
        room.send(Order::Nothing).await.unwrap();
        assert!(node.actors().unregister("room"));
        with_timeout(room.end_reason()).await.unwrap();
    }
    eventually(async || (stops.load(Ordering::SeqCst) == 20).then_some(())).await;
}

#[tokio::test]
async fn a_cancelled_call_leaves_the_name_free_and_a_wrong_type_is_an_error() {
    let leader = node(NodeRole::Auto, "leader", &[]).await;
    let node = node(NodeRole::Service, "service", &leader.listen_addrs()).await;
    // The call is dropped after more and more polls, until it is complete.
    for polls in 1.. {
        let name = format!("room-{polls}");
        let mut call = Box::pin(node.lookup_or_start(&name, Threads::Shared, |_| Room::default()));
        let mut is_complete = false;
        for _ in 0..polls {
            is_complete = is_complete || (&mut call).now_or_never().is_some();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        drop(call);
        let room = with_timeout(leader.lookup_or_start(&name, Threads::Shared, |_| Room::default())).await.unwrap();
        if is_complete {
            assert_eq!(room.node(), node.id());
            break;
        }
        eventually(async || {
            let room = leader.lookup_or_start(&name, Threads::Shared, |_| Room::default()).await.unwrap();
            room.send(Order::Nothing).await.ok()
        })
        .await;
    }
    node.lookup_or_start("taken", Threads::Shared, |_| Room::default()).await.unwrap();
    let wrong = node.lookup_or_start("taken", Threads::Shared, |_| Waiter).await;
    assert!(matches!(wrong, Err(StartError::Lookup(RemoteError::WrongActor { .. }))), "{wrong:?}");
}

#[actix::test]
async fn a_supervised_actor_keeps_its_name_across_a_restart() {
    let node = node(NodeRole::Service, "service", &[]).await;
    let room = node.register("room", Supervisor::start(|_| Room::default())).await.unwrap();
    room.send(Order::Stop).await.unwrap();
    assert_all_answer(&[node.lookup("room").await.unwrap()]).await;

    // Its final end is still noticed.
    room.tell(Order::PanicInTimer).await.unwrap();
    with_timeout(room.end_reason()).await.unwrap();
}

/// The number of handlers of [`WaitForever`] that run.
static WAITING: AtomicU64 = AtomicU64::new(0);

struct WaitingGuard;

impl Drop for WaitingGuard {
    fn drop(&mut self) {
        // As a pooled connection does, this needs a runtime.
        tokio::spawn(async { WAITING.fetch_sub(1, Ordering::SeqCst) });
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "String")]
#[remote(Waiter, BlockingWaiter)]
enum WaitForever {
    Begin,
    /// Stops the actor, and answers with the name of its thread.
    StopActor,
}

fn wait_forever(message: WaitForever, context: &mut impl ActorContext) -> ResponseFuture<String> {
    if matches!(message, WaitForever::StopActor) {
        context.stop();
        return Box::pin(std::future::ready(std::thread::current().name().unwrap().to_owned()));
    }
    WAITING.fetch_add(1, Ordering::SeqCst);
    let guard = WaitingGuard;
    Box::pin(async move {
        let _guard = guard;
        std::future::pending().await
    })
}

macro_rules! spawned_waiter {
    ($name:ident, $threads:ident) => {
        struct $name;

        impl Actor for $name {
            type Context = Context<$name>;
        }

        #[starling::actor(threads = $threads)]
        impl RemoteActor for $name {
            type Args = ();

            fn create((): (), _: &ActorEnv) -> Result<$name, BoxError> {
                Ok($name)
            }
        }

        impl Handler<WaitForever> for $name {
            type Result = ResponseFuture<String>;

            fn handle(&mut self, message: WaitForever, context: &mut Context<$name>) -> Self::Result {
                wait_forever(message, context)
            }
        }
    };
}

spawned_waiter!(Waiter, Shared);
spawned_waiter!(BlockingWaiter, Own);

#[tokio::test]
async fn the_running_handlers_of_a_spawned_actor_end_with_it() {
    let node = node(NodeRole::Auto, "node", &[]).await;
    let neighbours = start_neighbours(&node).await;
    let shared = node.spawn::<Waiter>("shared", ()).await.unwrap().recipient();
    let own = node.spawn::<BlockingWaiter>("own", ()).await.unwrap().recipient();
    for (waiter, is_shared) in [(shared, true), (own, false)] {
        let waiting = tokio::spawn(waiter.send(WaitForever::Begin).into_future());
        eventually(async || (WAITING.load(Ordering::SeqCst) == 1).then_some(())).await;

        let thread = with_timeout(waiter.send(WaitForever::StopActor)).await.unwrap();
        assert_eq!(thread.starts_with("actors-"), is_shared, "{thread}");
        let error = with_timeout(waiting).await.unwrap().unwrap_err();
        assert!(matches!(error, RemoteError::Stopped { .. }) && error.may_be_handled(), "{error:?}");
        eventually(async || (WAITING.load(Ordering::SeqCst) == 0).then_some(())).await;
    }
    assert_all_answer(&neighbours).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_learns_names_of_several_batches_and_stops_no_actor() {
    const ROOMS: usize = 1_500;
    let first = node(NodeRole::Auto, "first", &[]).await;
    let join = first.listen_addrs();
    let (second, _third) = (node(NodeRole::Auto, "second", &join).await, node(NodeRole::Auto, "third", &join).await);
    let host = node(NodeRole::Service, "host", &join).await;
    eventually(async || first.status().quorum.filter(|quorum| quorum.voters.len() == 3)).await;
    let start = |number| host.lookup_or_start(format!("room-{number}"), Threads::Shared, |_| Room::default());
    assert!(with_timeout(join_all((0..ROOMS).map(start))).await.iter().all(Result::is_ok));

    with_timeout(first.shutdown()).await;
    eventually(async || second.actors_list().await.ok().filter(|actors| actors.len() == ROOMS)).await;
    assert_eq!(host.actors().held_names().len(), ROOMS);
}
