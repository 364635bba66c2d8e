//! A value that postcard alone would misread arrives as it was sent, wherever it is encoded, or is refused by name.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message, MessageResult};
use starling::prelude::task;
use starling::{ActorEnv, Bag, BoxError, Buffer, Node, NodeRole, Placement, RemoteActor, RemoteMessage, Snapshot};

use crate::common::{connect, node, with_timeout};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Status {
    Open,
    #[serde(skip)]
    #[expect(dead_code, reason = "it only takes a position")]
    Draft,
    Paid,
    Refunded,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Invoice {
    status: Status,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    details: Option<serde_json::Value>,
    scan: Buffer,
}

fn invoice(scan_bytes: usize) -> Invoice {
    Invoice {
        status: Status::Paid,
        details: Some(serde_json::json!({ "cents": 1999 })),
        scan: vec![7; scan_bytes].into(),
    }
}

#[starling::task]
fn echo(invoice: Invoice) -> Invoice {
    invoice
}

#[starling::task]
fn status_of(number: u32) -> Status {
    if number < 3 { Status::Open } else { Status::Paid }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Transfer {
    from: u32,
    to: u32,
}

/// The same type in another build.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Swapped {
    to: u32,
    from: u32,
}

#[starling::task]
fn reverse(transfer: Transfer) -> Transfer {
    Transfer { from: transfer.to, to: transfer.from }
}

struct Archive(Vec<Invoice>);

impl Actor for Archive {
    type Context = Context<Archive>;
}

#[starling::actor(snapshot)]
impl RemoteActor for Archive {
    type Args = Invoice;

    fn create(first: Invoice, _: &ActorEnv) -> Result<Archive, BoxError> {
        Ok(Archive(vec![first]))
    }
}

impl Snapshot for Archive {
    type State = Vec<Invoice>;
    const EVERY: Duration = Duration::from_secs(60);

    fn snapshot(&self) -> Vec<Invoice> {
        self.0.clone()
    }

    fn restore(_: Invoice, invoices: Vec<Invoice>, _: &ActorEnv) -> Result<Archive, BoxError> {
        Ok(Archive(invoices))
    }
}

/// Adds invoices, and returns all.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Vec<Invoice>")]
#[remote(Archive)]
struct File(Vec<Invoice>);

impl Handler<File> for Archive {
    type Result = MessageResult<File>;

    fn handle(&mut self, File(invoices): File, _: &mut Context<Archive>) -> Self::Result {
        self.0.extend(invoices);
        MessageResult(self.0.clone())
    }
}

async fn leader() -> Node {
    node(NodeRole::Auto, "leader", &[]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn arguments_and_results_of_tasks_arrive() {
    let leader = leader().await;
    let _worker = node(NodeRole::Worker, "worker", &leader.listen_addrs()).await;
    let cluster = connect(&leader).await;
    // A small result comes with the report of its task, and a large one is fetched.
    for scan_bytes in [1, 1 << 20] {
        let first = cluster.submit(echo::task(invoice(scan_bytes)).workers(["worker"]));
        let second = cluster.submit(echo::task(&first).workers(["leader"]));
        assert_eq!(with_timeout(second.result()).await.unwrap(), invoice(scan_bytes));
    }
    let scattered = with_timeout(cluster.scatter(invoice(9))).await.unwrap();
    assert_eq!(with_timeout(cluster.submit(echo::task(&scattered)).result()).await.unwrap(), invoice(9));

    let batches = with_timeout(cluster.gather(&cluster.map_batched((0..4).map(status_of::task), 2))).await.unwrap();
    assert_eq!(batches, [[Status::Open, Status::Open], [Status::Open, Status::Paid]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_queues_and_data_sets_arrive() {
    let leader = leader().await;
    let (writer, reader) = (connect(&leader).await, connect(&leader).await);
    writer.variable("last").set(&invoice(1)).await.unwrap();
    assert_eq!(with_timeout(reader.variable::<Invoice>("last").get()).await.unwrap(), invoice(1));
    writer.queue("open", 0).put(&invoice(2)).await.unwrap();
    assert_eq!(with_timeout(reader.queue::<Invoice>("open", 0).get()).await.unwrap(), invoice(2));
    with_timeout(writer.publish("all", [&writer.submit(echo::task(invoice(3)))])).await.unwrap();
    let published = with_timeout(reader.data_set::<Invoice>("all")).await.unwrap();
    assert_eq!(with_timeout(reader.gather(&published)).await.unwrap(), [invoice(3)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_answers_arguments_and_snapshots_of_actors_arrive() {
    let leader = leader().await;
    let host = node(NodeRole::Service, "host", &leader.listen_addrs()).await;
    let spawning = leader.spawn::<Archive>("archive", invoice(1)).placement(Placement::Near(host.id()));
    let archive = with_timeout(spawning).await.unwrap();
    assert_eq!(archive.node(), host.id());
    archive.tell(File(vec![invoice(2)])).await.unwrap();
    assert_eq!(with_timeout(archive.send(File(vec![invoice(3)]))).await.unwrap(), [1, 2, 3].map(invoice));
    host.shutdown().await;
    assert_eq!(with_timeout(archive.send(File(Vec::new()))).await.unwrap(), [1, 2, 3].map(invoice));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bag_refuses_an_item_by_the_name_of_its_type() {
    let leader = leader().await;
    let cluster = connect(&leader).await;
    let error = Bag::from_sequence(&cluster, vec![Status::Paid], 1).err().unwrap().to_string();
    assert!(error.contains("values::Status") && error.contains("a variant's `skip`"), "{error}");

    let numbers = |count: u32| Bag::from_sequence(&cluster, Vec::from_iter(0..count), 1).unwrap();
    let statuses = async |count| with_timeout(numbers(count).map(task!(|n: u32| status_of(n))).collect()).await;
    assert_eq!(statuses(2).await.unwrap(), [Status::Open, Status::Open]);
    let lists = numbers(4).flat_map(task!(|n: u32| vec![status_of(n)]));
    for error in [statuses(4).await.unwrap_err(), with_timeout(lists.collect()).await.unwrap_err()] {
        assert!(error.to_string().contains("values::Status"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_type_whose_fields_have_moved_refuses_a_value_and_leaves_it_stored() {
    let leader = leader().await;
    let (cluster, transfer) = (connect(&leader).await, Transfer { from: 1, to: 2 });
    let assert_refused = |error: String, type_name: &str| {
        assert!(error.contains(type_name) && error.contains("in another order"), "{error}");
    };
    cluster.variable("next").set(&transfer).await.unwrap();
    assert_refused(cluster.variable::<Swapped>("next").get().await.unwrap_err().to_string(), "Swapped");
    assert_eq!(cluster.variable::<Transfer>("next").get().await.unwrap(), transfer);

    with_timeout(cluster.publish("results", [&cluster.submit(reverse::task(&transfer))])).await.unwrap();
    let results = with_timeout(cluster.data_set::<Swapped>("results")).await.unwrap();
    assert_refused(with_timeout(results[0].result()).await.unwrap_err().to_string(), "Swapped");

    let call =
        starling::Call::<Transfer>::new(reverse::task(&transfer).def()).arg::<Swapped>(Swapped { to: 2, from: 1 });
    assert_refused(with_timeout(cluster.submit(call).result()).await.unwrap_err().to_string(), "Transfer");
}
