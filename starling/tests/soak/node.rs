//! One process of the cluster: a voter with default settings, which hosts journals and writes to all of them.

use std::io::Write;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use starling::mesh::parse_addr;
use starling::{ClusterSecret, DataDir, MeshOptions, Node, NodeConfig, NodeHandle, NodeRole, RemoteAddr};
use starling_runtime::mesh::NetworkSwitch;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::journal::{Apply, Journal, Panic, Read, name_of};
use crate::protocol::{ChangeId, JOURNALS, Order, Outcome, Report, SETUP_VARIABLE, Setup, Status};

const WRITE_INTERVAL: Duration = Duration::from_millis(25);
const CALLS_IN_FLIGHT: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a node and exits, if the test has started this process as one.
pub(crate) fn run_if_asked() {
    let Ok(setup) = std::env::var(SETUP_VARIABLE) else { return };
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(Box::pin(run(serde_json::from_str(&setup).unwrap())));
    std::process::exit(0);
}

async fn run(setup: Setup) {
    let (mut orders, switch) = (read_orders(), NetworkSwitch::default());
    let node = Box::pin(start_node(&setup, switch.clone())).await;
    tokio::spawn(report_status(node.handle()));
    let (stop, is_stopped) = watch::channel(false);
    let writers = (0..JOURNALS).map(|journal| write(&node, journal, setup.writer, is_stopped.clone()));
    let obey = async {
        while let Some(order) = orders.recv().await {
            match order {
                Order::Isolate => switch.isolate(),
                Order::Heal => switch.heal(),
                Order::PanicJournals => panic_journals(&node).await,
                Order::ReadJournals => report_journals(&node).await,
                Order::ShutDown => break,
            }
        }
        stop.send_replace(true);
    };
    tokio::join!(join_all(writers), obey);
    node.shutdown().await;
}

async fn start_node(setup: &Setup, switch: NetworkSwitch) -> Node {
    let address = |port: &u16| parse_addr(&format!("127.0.0.1:{port}")).unwrap();
    let name = format!("node-{}", setup.index);
    let config = NodeConfig {
        listen: vec![address(&setup.ports[setup.index])],
        join: setup.ports.iter().map(address).collect(),
        secret: Some(ClusterSecret::read(&setup.directory.join("secret")).unwrap()),
        data_dir: Some(DataDir::At(setup.directory.join(&name))),
        nthreads: 1,
        name,
        ..NodeConfig::new(NodeRole::Auto)
    };
    let options = MeshOptions::default().bootstrap_together().death_timeout(JOIN_TIMEOUT).network_switch(switch);
    Node::start_with(config, options).await.unwrap()
}

/// The process ends with the test, which has the other end of its input.
fn read_orders() -> mpsc::Receiver<Order> {
    let (sender, orders) = mpsc::channel(16);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            let _ = sender.blocking_send(serde_json::from_str(&line).unwrap());
        }
        std::process::exit(1);
    });
    orders
}

fn report(report: &Report) {
    // The test harness may have left a line unfinished.
    let line = format!("\n{}\n", serde_json::to_string(report).unwrap());
    std::io::stdout().write_all(line.as_bytes()).unwrap();
}

async fn report_status(node: NodeHandle) {
    loop {
        let not_ready = node.check_ready().err().map(|reason| reason.to_string());
        let problem = not_ready.or_else(|| node.check_safe_to_stop().err().map(|reason| reason.to_string()));
        let hosted = node.actors().metrics();
        let is_hosted = |journal: &usize| hosted.iter().any(|actor| actor.name == name_of(*journal));
        let hosted_journals = (0..JOURNALS).filter(is_hosted).collect();
        report(&Report::Status(Status {
            problem,
            is_leader: node.status().leader == Some(node.id()),
            hosted_journals,
        }));
        sleep(POLL_INTERVAL).await;
    }
}

/// Each replica of a service spawns its actors at every start, and finds them if they exist.
async fn find_journal(node: &Node, journal: usize) -> RemoteAddr<Journal> {
    loop {
        if let Ok(address) = node.spawn::<Journal>(name_of(journal), ()).await {
            return address;
        }
        match node.lookup(name_of(journal)).await {
            Ok(address) => return address,
            Err(error) => tracing::info!(journal, %error, "a journal is not found yet"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Sends changes until it is stopped, and waits for their outcomes.
async fn write(node: &Node, journal: usize, writer: u32, is_stopped: watch::Receiver<bool>) {
    let address = Box::pin(find_journal(node, journal)).await;
    let changes = stream::iter((0..).take_while(|_| !*is_stopped.borrow())).then(async |number| {
        sleep(WRITE_INTERVAL).await;
        ChangeId { writer, number }
    });
    let send = async |change: ChangeId| {
        let outcome = match address.send(Apply(change)).await {
            Ok(()) => Outcome::Acknowledged,
            Err(error) if error.may_be_handled() => Outcome::Unknown(error.to_string()),
            Err(error) => Outcome::Refused(error.to_string()),
        };
        report(&Report::Outcome { journal, change, outcome });
    };
    changes.map(send).buffer_unordered(CALLS_IN_FLIGHT).count().await;
}

async fn panic_journals(node: &Node) {
    for journal in 0..JOURNALS {
        let address = Box::pin(find_journal(node, journal)).await;
        address.send(Panic).await.unwrap_err();
    }
}

async fn report_journals(node: &Node) {
    for journal in 0..JOURNALS {
        let address = Box::pin(find_journal(node, journal)).await;
        let runs = address.send(Read).await.unwrap();
        report(&Report::Journal { journal, runs });
    }
}
