//! A request is one trace through an actor, an entity and a task, on one node and across nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::actix::{self, Actor, Message, ResponseFuture};
use starling::entities::{Context, Entity, Handler};
use starling::mesh::parse_addr;
use starling::{MeshOptions, Node, NodeConfig, NodeHandle, NodeRole, RemoteAddr, RemoteMessage, Threads};
use starling_testing::has_own_process;
use tracing::field::Field;
use tracing::span::{Attributes, Id};
use tracing::{Instrument, Subscriber, info_span};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{self, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

struct RecordedSpan {
    name: &'static str,
    fields: BTreeMap<&'static str, String>,
    /// The index of its parent, or of the span that it follows from.
    cause: Option<usize>,
}

static SPANS: Mutex<Vec<RecordedSpan>> = Mutex::new(Vec::new());
static OPEN_SPANS: AtomicUsize = AtomicUsize::new(0);
static OPEN_SPANS_MAX: AtomicUsize = AtomicUsize::new(0);

struct Index(usize);

struct Recorder;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Recorder {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: layer::Context<'_, S>) {
        let span = context.span(id).unwrap();
        if span.name() != "request" && span.metadata().target() != "starling_remote::spans" {
            return;
        }
        let mut fields = BTreeMap::new();
        attributes
            .record(&mut |field: &Field, value: &dyn Debug| drop(fields.insert(field.name(), format!("{value:?}"))));
        let cause = span.parent().and_then(|parent| parent.extensions().get::<Index>().map(|index| index.0));
        let mut spans = SPANS.lock().unwrap();
        span.extensions_mut().insert(Index(spans.len()));
        spans.push(RecordedSpan { name: span.name(), fields, cause });
        OPEN_SPANS_MAX.fetch_max(OPEN_SPANS.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
    }

    fn on_follows_from(&self, id: &Id, follows: &Id, context: layer::Context<'_, S>) {
        let index_of = |id| context.span(id)?.extensions().get::<Index>().map(|index| index.0);
        if let Some(index) = index_of(id) {
            let cause = index_of(follows);
            SPANS.lock().unwrap()[index].cause = cause;
        }
    }

    fn on_close(&self, id: Id, context: layer::Context<'_, S>) {
        if context.span(&id).unwrap().extensions().get::<Index>().is_some() {
            OPEN_SPANS.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

#[starling::task]
fn double(number: u64) -> u64 {
    2 * number
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Front)]
struct Double(u64);

#[derive(Default)]
struct Back;

impl Entity for Back {
    const NAME: &str = "traced-back";
}

impl Handler<Double> for Back {
    type Reply = u64;

    async fn handle(&mut self, Double(number): Double, context: &mut Context<Back>) -> u64 {
        let cluster = context.resource::<NodeHandle>().unwrap().cluster().await.unwrap();
        cluster.submit(double::task(number)).result().await.unwrap()
    }
}

starling::entity!(volatile Back: Double);

struct Front(NodeHandle);

impl Actor for Front {
    type Context = actix::Context<Front>;
}

impl actix::Handler<Double> for Front {
    type Result = ResponseFuture<u64>;

    fn handle(&mut self, message: Double, _: &mut Self::Context) -> Self::Result {
        let answer = self.0.entity::<Back>("key").send(message);
        Box::pin(async { answer.await.unwrap() })
    }
}

/// Goes on to the same actor this many times.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Front)]
struct Chain(RemoteAddr<Front>, u32);

impl actix::Handler<Chain> for Front {
    type Result = ();

    fn handle(&mut self, Chain(front, left): Chain, _: &mut Self::Context) {
        if left > 0 {
            front.do_send(Chain(front.clone(), left - 1)).unwrap();
        }
    }
}

async fn start(role: NodeRole, join: Option<&Node>, options: MeshOptions) -> Node {
    let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
    let join = join.map(Node::listen_addrs).unwrap_or_default();
    Node::start_with(NodeConfig { listen, join, nthreads: 1, ..NodeConfig::new(role) }, options.insecure())
        .await
        .unwrap()
}

async fn start_front(node: &Node) -> RemoteAddr<Front> {
    let handle = node.handle();
    node.lookup_or_start("front", Threads::Shared, |_| Front(handle)).await.unwrap()
}

/// Sends requests inside and outside of a span, and checks the spans.
async fn assert_one_trace(front: &RemoteAddr<Front>) {
    SPANS.lock().unwrap().clear();
    assert_eq!(front.send(Double(1)).into_future().instrument(info_span!("request")).await, Ok(2));
    assert_eq!(front.send(Double(2)).await, Ok(4));

    let spans = SPANS.lock().unwrap();
    let names: Vec<_> = spans.iter().map(|span| span.name).collect();
    assert_eq!(names, ["request", "send", "handle", "send", "handle", "submit", "run"]);
    assert_eq!(spans[1..].iter().map(|span| &span.fields["trace_id"]).collect::<BTreeSet<_>>().len(), 1);
    for index in 2..spans.len() {
        assert_eq!(spans[index].fields["parent_id"], spans[index - 1].fields["span_id"], "span {index}");
        assert!(spans[index].cause.is_some_and(|cause| cause + 2 >= index), "span {index} is not linked to its caller");
    }
    assert_eq!((&*spans[4].fields["entity"], &*spans[4].fields["key"]), (r#""traced-back""#, r#""key""#));
    assert!(spans[6].fields["function"].contains("double"));
    let kinds: Vec<_> = spans[1..].iter().map(|span| span.fields["otel.kind"].trim_matches('"')).collect();
    assert_eq!(kinds, ["producer", "consumer"].repeat(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_one_trace_on_one_node_and_across_nodes() {
    if !has_own_process("traces::a_request_is_one_trace_on_one_node_and_across_nodes") {
        return;
    }
    tracing_subscriber::registry().with(LevelFilter::INFO).with(Recorder).init();
    let alone = start(NodeRole::Auto, None, MeshOptions::default()).await;
    assert_one_trace(&start_front(&alone).await).await;

    let no_host = || MeshOptions::default().host_entities(false);
    let worker = start(NodeRole::Auto, None, no_host()).await;
    let _entity_host = start(NodeRole::Service, Some(&worker), MeshOptions::default()).await;
    let actor_host = start(NodeRole::Service, Some(&worker), no_host()).await;
    start_front(&actor_host).await;
    assert_one_trace(&worker.lookup("front").await.unwrap()).await;
}

#[tokio::test]
async fn a_chain_of_messages_keeps_few_spans_open() {
    const LINKS: u32 = 1_000;
    if !has_own_process("traces::a_chain_of_messages_keeps_few_spans_open") {
        return;
    }
    tracing_subscriber::registry().with(LevelFilter::INFO).with(Recorder).init();
    let node = start(NodeRole::Service, None, MeshOptions::default()).await;
    let front = start_front(&node).await;

    info_span!("request").in_scope(|| front.do_send(Chain(front.clone(), LINKS - 1))).unwrap();
    while SPANS.lock().unwrap().len() < 2 * LINKS as usize + 1 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(OPEN_SPANS_MAX.load(Ordering::SeqCst) <= 5, "{OPEN_SPANS_MAX:?}");
}
