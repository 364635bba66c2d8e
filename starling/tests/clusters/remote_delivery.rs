//! What senders and watchers learn about their messages and actors: flushes, losses, ends, groups, metrics and spans.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use serde::{Deserialize, Serialize};
use starling::actix::fut::wrap_future;
use starling::actix::{
    Actor, ActorContext, ActorResponse, Addr, Arbiter, AsyncContext, AtomicResponse, Context, Handler, Message,
    Response, ResponseActFuture, ResponseFuture,
};
use starling::{EndReason, Node, NodeRole, RemoteAddr, RemoteError, RemoteMessage, RemoteRecipient};
use starling_core::ids::TaskId;
use starling_runtime::mesh::{BlockStore, MemberInfo, Mesh, MeshConfig, MeshLimits, Role, parse_addr};
use starling_runtime::value::Encoded;
use starling_testing::has_own_process;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::common::{eventually, node, with_timeout};

/// Counts the handlers that have ended. Asynchronous ones first take a permit of the gate.
#[derive(Clone)]
struct Worker {
    gate: Arc<Semaphore>,
    done: Arc<AtomicU64>,
}

impl Actor for Worker {
    type Context = Context<Worker>;
}

impl Worker {
    /// Starts an actor on an arbiter of its own, and returns it with a handle to its state.
    fn launch() -> (Addr<Worker>, Worker) {
        let worker = Worker { gate: Arc::new(Semaphore::new(0)), done: Arc::default() };
        let actor = worker.clone();
        (Worker::start_in_arbiter(&Arbiter::new().handle(), |_| actor), worker)
    }

    async fn pass_gate(self) {
        self.gate.acquire().await.unwrap().forget();
        self.done.fetch_add(1, SeqCst);
    }

    fn done(&self) -> u64 {
        self.done.load(SeqCst)
    }
}

/// Defines a message without fields or an answer, and its handler.
macro_rules! handler {
    ($message:ident -> $response:ty, $handle:expr) => {
        #[derive(Clone, Serialize, Deserialize, Message, RemoteMessage)]
        #[rtype(result = "()")]
        #[remote(Worker)]
        struct $message;

        impl Handler<$message> for Worker {
            type Result = $response;

            fn handle(&mut self, _: $message, context: &mut Context<Worker>) -> $response {
                let handle: fn(Worker, &mut Context<Worker>) -> $response = $handle;
                handle(self.clone(), context)
            }
        }
    };
}

handler!(Count -> (), |worker, _| {
    worker.done.fetch_add(1, SeqCst);
});
handler!(Stop -> (), |_, context| context.stop());
handler!(Panic -> (), |_, _| panic!("on purpose"));
handler!(PanicInTimer -> (), |_, context| {
    context.run_later(Duration::ZERO, |_, _| panic!("on purpose"));
});
handler!(Block -> (), |worker, context| context.wait(wrap_future(worker.pass_gate())));
handler!(InFuture -> ResponseFuture<()>, |worker, _| Box::pin(worker.pass_gate()));
handler!(InActFuture -> ResponseActFuture<Worker, ()>, |worker, _| Box::pin(wrap_future(worker.pass_gate())));
handler!(InResponse -> Response<()>, |worker, _| Response::fut(worker.pass_gate()));
handler!(InAtomic -> AtomicResponse<Worker, ()>, |worker, _| {
    AtomicResponse::new(Box::pin(wrap_future(worker.pass_gate())))
});
handler!(InActorResponse -> ActorResponse<Worker, ()>, |worker, _| {
    ActorResponse::r#async(wrap_future(worker.pass_gate()))
});

pub(crate) async fn two_nodes() -> (Node, Node) {
    let host = node(NodeRole::Service, "host", &[]).await;
    let peer = node(NodeRole::Service, "peer", &host.listen_addrs()).await;
    until(|| host.mesh().members().len() == 2 && peer.mesh().members().len() == 2).await;
    (host, peer)
}

async fn until(condition: impl Fn() -> bool) {
    eventually(|| std::future::ready(condition().then_some(()))).await;
}

/// Registers a new actor on `host`, and looks it up on `sender`.
async fn register(host: &Node, sender: &Node, name: &str) -> (RemoteAddr<Worker>, Worker) {
    let (addr, worker) = Worker::launch();
    host.register(name, addr).await.unwrap();
    (sender.lookup(name).await.unwrap(), worker)
}

async fn assert_flush_waits<M: RemoteMessage>(recipient: RemoteRecipient<M>, message: M, worker: &Worker) {
    let before = worker.done();
    recipient.tell(message).await.unwrap();
    assert!(timeout(Duration::from_millis(40), recipient.flush()).await.is_err(), "{recipient:?}");
    // The second flush also covers the message before the first.
    let flush = tokio::spawn(async move { recipient.flush().await });
    sleep(Duration::from_millis(20)).await;
    assert!(!flush.is_finished());
    worker.gate.add_permits(1);
    with_timeout(flush).await.unwrap().unwrap();
    assert_eq!(worker.done(), before + 1);
}

#[starling::actix::test]
async fn flush_the_window_and_metrics_cover_asynchronous_handlers() {
    let (host, peer) = two_nodes().await;
    for (sender, name) in [(&host, "local"), (&peer, "remote")] {
        let (addr, worker) = register(&host, sender, name).await;
        let metrics = || host.actors().metrics().into_iter().find(|metrics| metrics.name == name).unwrap();
        assert_flush_waits(addr.recipient(), InFuture, &worker).await;
        assert_flush_waits(addr.recipient(), InActFuture, &worker).await;
        assert_flush_waits(addr.recipient(), InResponse, &worker).await;
        assert_flush_waits(addr.recipient(), InAtomic, &worker).await;
        assert_flush_waits(addr.recipient(), InActorResponse, &worker).await;
        assert_flush_waits(addr.recipient(), Block, &worker).await;
        addr.send(Count).await.unwrap();
        let idle = metrics();
        assert_eq!((idle.mailbox_depth, idle.handled, idle.handling_times.count()), (0, 7, 7));
        assert!(idle.type_name.ends_with("::Worker") && !idle.is_group_member);

        let mut sent = 0;
        while addr.do_send(InFuture).is_ok() {
            sent += 1;
        }
        assert!((4096 - 64..=4096).contains(&sent), "{sent}");
        until(|| metrics().mailbox_depth == sent).await;
        sleep(Duration::from_millis(100)).await;
        assert!(matches!(addr.do_send(InFuture).unwrap_err().error, RemoteError::Full { .. }));
        worker.gate.add_permits(sent as usize);
        with_timeout(addr.flush()).await.unwrap();
        let busy = metrics();
        assert_eq!((worker.done(), busy.handled, busy.mailbox_depth), (sent + 7, sent + 7, 0));
        assert!(busy.handling_times.count().abs_diff(busy.handled) < 400, "{busy:?}");
        assert!(busy.handling_times.sum >= Duration::from_millis(50), "{busy:?}");
    }
}

/// A message whose handler tells its own actor `Count`, and flushes.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Worker)]
struct TellSelf(RemoteAddr<Worker>);

/// As `TellSelf`, in the actor's context.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Worker)]
struct TellSelfInContext(RemoteAddr<Worker>);

async fn tell_and_flush(addr: RemoteAddr<Worker>) {
    addr.tell(Count).await.unwrap();
    addr.flush().await.unwrap();
}

impl Handler<TellSelf> for Worker {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, TellSelf(addr): TellSelf, _: &mut Context<Worker>) -> Self::Result {
        Box::pin(tell_and_flush(addr))
    }
}

impl Handler<TellSelfInContext> for Worker {
    type Result = ActorResponse<Worker, ()>;

    fn handle(&mut self, TellSelfInContext(addr): TellSelfInContext, _: &mut Context<Worker>) -> Self::Result {
        ActorResponse::r#async(wrap_future(tell_and_flush(addr)))
    }
}

#[starling::actix::test]
async fn an_actor_with_a_full_window_can_tell_and_flush_itself() {
    let host = node(NodeRole::Service, "host", &[]).await;
    let (addr, worker) = register(&host, &host, "worker").await;
    addr.do_send(Block).unwrap();
    addr.do_send(TellSelfInContext(addr.clone())).unwrap();
    let mut sent = 1;
    while addr.do_send(TellSelf(addr.clone())).is_ok() {
        sent += 1;
    }
    worker.gate.add_permits(1);
    with_timeout(addr.flush()).await.unwrap();
    assert_eq!(worker.done(), sent + 1);
    // The window has not grown.
    let capacity = std::iter::from_fn(|| addr.do_send(InFuture).ok()).count();
    assert!((4096 - 64..=4096 + 64).contains(&capacity), "{capacity}");
}

#[starling::actix::test]
async fn local_requests_that_wait_for_a_later_message_do_not_fill_the_window() {
    let host = node(NodeRole::Service, "host", &[]).await;
    let (addr, worker) = register(&host, &host, "worker").await;
    let requests: Vec<_> = (0..4200).map(|_| tokio::spawn(addr.send(InFuture).into_future())).collect();
    until(|| host.actors().metrics()[0].mailbox_depth == 4200).await;
    addr.send(Count).await.unwrap();
    worker.gate.add_permits(4200);
    for request in requests {
        request.await.unwrap().unwrap();
    }
    assert_eq!(host.actors().metrics()[0].mailbox_depth, 0);
}

#[starling::actix::test]
async fn a_subscriber_can_send_its_events_to_an_actor() {
    use tracing_subscriber::layer::{self, SubscriberExt};

    struct Forward(RemoteAddr<Worker>);

    impl<S: tracing::Subscriber> layer::Layer<S> for Forward {
        fn on_event(&self, _: &tracing::Event<'_>, context: layer::Context<'_, S>) {
            if context.current_span().metadata().is_some_and(|span| ["request", "send"].contains(&span.name())) {
                self.0.do_send(Count).unwrap();
            }
        }
    }

    if !has_own_process("remote_delivery::a_subscriber_can_send_its_events_to_an_actor") {
        return;
    }
    let host = node(NodeRole::Service, "host", &[]).await;
    let (addr, worker) = register(&host, &host, "worker").await;
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Forward(addr.clone()))).unwrap();
    tracing::info_span!("request").in_scope(|| tracing::info!("an event"));
    with_timeout(addr.flush()).await.unwrap();
    assert_eq!(worker.done(), 2, "the event, and that of its message");
}

#[starling::actix::test]
async fn tells_that_die_with_an_actor_are_reported_to_their_address() {
    let (host, peer) = two_nodes().await;
    for (sender, name) in [(&host, "local"), (&peer, "remote")] {
        let (addr, worker) = register(&host, sender, name).await;
        let bystander = sender.lookup::<Worker>(name).await.unwrap();
        addr.do_send(Block).unwrap();
        addr.do_send(Stop).unwrap();
        (0..10).for_each(|_| addr.do_send(Count).unwrap());
        worker.gate.add_permits(1);
        with_timeout(addr.ended()).await.unwrap();
        let (_, next) = register(&host, sender, name).await;

        assert_eq!(bystander.send(Count).await, Ok(()));
        let error = addr.send(Count).await.unwrap_err();
        assert!(matches!(error, RemoteError::Undelivered { messages: 10, .. }), "{error}");
        assert_eq!((addr.send(Count).await, addr.flush().await, next.done()), (Ok(()), Ok(()), 2));
    }
}

#[starling::actix::test]
async fn tells_arrive_although_their_address_is_dropped() {
    let (host, peer) = two_nodes().await;
    let (_, worker) = register(&host, &host, "worker").await;
    for _ in 0..20 {
        peer.lookup::<Worker>("worker").await.unwrap().tell(Count).await.unwrap();
    }
    until(|| worker.done() == 20).await;
}

#[starling::actix::test]
#[allow(clippy::mutable_key_type, reason = "the hash of an address never changes")]
async fn do_send_follows_a_name_and_the_address_stays_the_same_key() {
    let (host, peer) = two_nodes().await;
    let (addr, _) = register(&host, &peer, "worker").await;
    let (other, _) = register(&host, &peer, "other").await;
    let (addrs, recipients) = (HashSet::from([addr.clone()]), HashSet::from([addr.recipient::<Count>()]));
    for next_host in [&host, &peer, &peer, &host] {
        addr.send(Stop).await.unwrap();
        with_timeout(addr.ended()).await.unwrap();
        let (found, next) = register(next_host, &peer, "worker").await;
        assert_ne!(addr, found, "they lead to different holders");
        until(|| addr.do_send(Count).is_ok()).await;
        assert_eq!((addr.flush().await, next.done(), addr.node()), (Ok(()), 1, next_host.id()));
        assert!(addrs.contains(&addr) && addrs.contains(&found) && !addrs.contains(&other));
        assert!(recipients.contains(&found.recipient()) && !recipients.contains(&other.recipient()));
    }
}

#[starling::actix::test]
async fn watchers_learn_why_an_actor_ended() {
    let (host, peer) = two_nodes().await;
    for sender in [&host, &peer] {
        let (addr, _) = register(&host, sender, "worker").await;
        let late = sender.lookup::<Worker>("worker").await.unwrap();
        addr.do_send(Panic).unwrap();
        let panicked = Ok(EndReason::Panicked { message: Some("on purpose".to_owned()) });
        assert_eq!(with_timeout(addr.end_reason()).await, panicked);
        drop(addr);
        assert_eq!(with_timeout(late.end_reason()).await, panicked);

        let (addr, _) = register(&host, sender, "worker").await;
        addr.do_send(PanicInTimer).unwrap();
        assert_eq!(with_timeout(addr.end_reason()).await, Ok(EndReason::Panicked { message: None }));

        let (addr, _) = register(&host, sender, "worker").await;
        addr.do_send(Stop).unwrap();
        assert_eq!(with_timeout(addr.end_reason()).await, Ok(EndReason::Stopped));

        let (addr, _) = register(&host, sender, "worker").await;
        host.actors().unregister("worker");
        assert_eq!(with_timeout(addr.end_reason()).await, Ok(EndReason::Unregistered));
    }
    let (remote, _) = register(&host, &peer, "worker").await;
    let local = host.lookup::<Worker>("worker").await.unwrap();
    host.shutdown().await;
    assert_eq!(with_timeout(local.end_reason()).await, Ok(EndReason::NodeShutdown));
    assert_eq!(with_timeout(remote.end_reason()).await, Ok(EndReason::NodeLost));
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

#[starling::actix::test]
async fn a_broadcast_reports_a_silent_node_and_a_full_member_delays_no_other() {
    let (host, peer) = two_nodes().await;
    let ((full_addr, full), (free_addr, free)) = (Worker::launch(), Worker::launch());
    let member = peer.actors().join_group("workers", full_addr).unwrap();
    host.actors().join_group("workers", free_addr).unwrap();
    while member.do_send(InFuture).is_ok() {}
    // A member of the mesh that serves no links.
    let config = MeshConfig {
        keypair: None,
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()],
        secret: None,
        member: MemberInfo { name: "silent".to_owned(), role: Role::Service, room: 0, keeps: false },
        limits: MeshLimits::default(),
    };
    let (silent, _events) = Mesh::start(config, Arc::new(NoBlocks)).await.unwrap();
    silent.join(&peer.listen_addrs()[0]).await.unwrap();
    until(|| peer.mesh().members().len() == 3).await;

    let group = peer.actors().group::<Worker>("workers");
    let broadcast = tokio::spawn(async move { group.broadcast(Count).await });
    until(|| free.done() == 1).await;
    full.gate.add_permits(4096);
    let broadcast = with_timeout(broadcast).await.unwrap();
    assert_eq!(broadcast.reached.iter().map(RemoteAddr::node).collect::<Vec<_>>(), [peer.id(), host.id()]);
    let [(addr, RemoteError::MembersUnknown { node, .. })] = &broadcast.failed[..] else {
        panic!("{:?}", broadcast.failed)
    };
    assert_eq!((addr.node(), *node), (silent.node(), silent.node()));
}

#[starling::actix::test]
async fn a_broadcast_reaches_more_than_ten_thousand_members_of_a_node() {
    let (host, peer) = two_nodes().await;
    let worker = Worker { gate: Arc::new(Semaphore::new(0)), done: Arc::default() };
    for _ in 0..10_001 {
        host.actors().join_group("workers", worker.clone().start()).unwrap();
    }
    let broadcast = with_timeout(peer.actors().group::<Worker>("workers").broadcast(Count)).await;
    assert_eq!((broadcast.reached.len(), broadcast.failed.len()), (10_001, 0));
    until(|| worker.done() == 10_001).await;
}

#[starling::actix::test]
async fn a_loop_of_tells_yields_long_before_the_window_is_full() {
    let (host, peer) = two_nodes().await;
    for (sender, name) in [(&host, "local"), (&peer, "remote")] {
        let (addr, worker) = register(&host, sender, name).await;
        addr.tell(Count).await.unwrap();
        tokio::task::yield_now().await;
        let completed = (0..1_000).filter_map(|_| addr.tell(Count).now_or_never()).count() as u64;
        assert!((1..1_000).contains(&completed), "{completed}");
        with_timeout(addr.flush()).await.unwrap();
        assert_eq!(worker.done(), 1 + completed);
    }
}

/// Logs the number of the remaining hops, and goes on to the last of them.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Worker, Relay)]
struct Hop(Vec<RemoteRecipient<Hop>>);

impl Hop {
    async fn forward(mut self) {
        tokio::task::yield_now().await;
        tracing::info!("hop {} of the test", self.0.len());
        if let Some(next) = self.0.pop() {
            // A span of the handler's own does not break the trace.
            let span =
                if tracing::Span::current().is_none() { tracing::Span::none() } else { tracing::info_span!("forward") };
            next.send(self).into_future().instrument(span).await.unwrap();
        }
    }
}

impl Handler<Hop> for Worker {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, hop: Hop, _: &mut Context<Worker>) -> Self::Result {
        Box::pin(hop.forward())
    }
}

struct Relay;

impl Actor for Relay {
    type Context = Context<Relay>;
}

impl Handler<Hop> for Relay {
    type Result = ResponseActFuture<Relay, ()>;

    fn handle(&mut self, hop: Hop, _: &mut Context<Relay>) -> Self::Result {
        Box::pin(wrap_future(hop.forward()))
    }
}

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl std::io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[starling::actix::test]
async fn a_trace_follows_a_message_through_recipients_on_several_nodes() {
    use tracing_subscriber::fmt::format::FmtSpan;

    if !has_own_process("remote_delivery::a_trace_follows_a_message_through_recipients_on_several_nodes") {
        return;
    }
    tracing_subscriber::fmt().with_ansi(false).with_span_events(FmtSpan::NEW).with_writer(|| LogWriter).init();
    let (host, peer) = two_nodes().await;
    let (worker, _) = register(&host, &peer, "worker").await;
    let relay = peer.register("relay", Relay.start()).await.unwrap();
    // From the peer to the host, back to the peer, within the peer, and to the host.
    let hop = || Hop(vec![worker.recipient(), relay.recipient(), relay.recipient()]);
    let lines_with = |text: &str| -> Vec<String> {
        let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
        log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    };
    let field = |line: &str, name: &str| -> String {
        line.split_once(name).unwrap().1.chars().take_while(char::is_ascii_hexdigit).collect()
    };

    worker.send(hop()).await.unwrap();
    assert_eq!((lines_with("of the test").len(), lines_with("trace_id").len()), (4, 0), "outside of a span");
    LOG.lock().unwrap().clear();

    async { worker.tell(hop()).await.unwrap() }.instrument(tracing::info_span!("request")).await;
    with_timeout(worker.flush()).await.unwrap();
    let (sends, hops) = (lines_with(":send{"), lines_with("of the test"));
    assert_eq!((sends.len(), hops.len()), (4, 4), "{sends:#?} {hops:#?}");
    assert!(
        sends[0].contains("request:send{") && hops[1].contains(r#"handle{otel.kind="consumer" actor="relay""#),
        "{sends:#?} {hops:#?}"
    );
    let (trace_id, mut parent_id) = (field(&sends[0], "trace_id="), "0".repeat(16));
    for (send, hop) in sends.iter().zip(&hops) {
        for span in [send.split_once(":send{").unwrap().1, hop] {
            assert_eq!((&field(span, "trace_id="), &field(span, "parent_id=")), (&trace_id, &parent_id), "{span}");
            parent_id = field(span, "span_id=");
        }
    }
}
