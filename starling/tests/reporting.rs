//! What a node reports to the log and the panic hook of its process. Each test runs in a process of its own.

#![allow(missing_docs, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::io::{self, Write};
use std::process::{Command, Output};
use std::sync::mpsc;
use std::time::Duration;

use starling::mesh::parse_addr;
use starling::testing::TestCluster;
use starling::{Cluster, ConnectOptions, DataDir, FailureCause, Node, NodeConfig, NodeRole};
use tokio::time::sleep;

const TEST_TIMEOUT: Duration = Duration::from_secs(80);
/// Longer than the intervals of heartbeats, probes, leases and sweeps.
const QUIET_PERIOD: Duration = Duration::from_secs(12);
const IS_CHILD: &str = "STARLING_TEST_IS_CHILD";

/// Runs the current test again in a child process, and returns its output. In that process, it runs `test` instead.
fn in_own_process(test: impl Future<Output = ()>) -> Option<String> {
    if std::env::var_os(IS_CHILD).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        // A test may pause tokio's clock.
        std::thread::spawn(|| {
            std::thread::sleep(TEST_TIMEOUT);
            eprintln!("the test timed out");
            std::process::exit(1);
        });
        runtime.block_on(test);
        return None;
    }
    let name = std::thread::current().name().unwrap().to_owned();
    let mut command = Command::new(std::env::current_exe().unwrap());
    let Output { status, stdout, stderr } =
        command.args([&name, "--exact", "--nocapture"]).env(IS_CHILD, "1").output().unwrap();
    let output = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(status.success() && output.contains("1 passed"), "{output}");
    Some(output)
}

#[starling::task]
fn fail() {
    panic!("a bug in a task");
}

async fn assert_task_fails_with_location(client: &Cluster) {
    let error = client.submit(fail::task()).result().await.unwrap_err();
    let starling::ClientError::Failed(failure) = &error else { panic!("{error:?}") };
    assert!(matches!(&failure.cause, FailureCause::Panicked { location: Some(_), .. }), "{failure:?}");
}

#[test]
fn an_embedded_node_passes_the_panic_of_a_task_to_the_previous_hook() {
    let output = in_own_process(async {
        std::panic::set_hook(Box::new(|info| eprintln!("the hook got {:?}", info.payload_as_str())));
        let cluster = TestCluster::start(1).await.unwrap();
        assert_task_fails_with_location(&cluster.node(0).cluster().await.unwrap()).await;
    });
    if let Some(output) = output {
        assert_eq!(output.matches(r#"the hook got Some("a bug in a task")"#).count(), 1, "{output}");
    }
}

#[test]
fn the_command_line_does_not_print_the_panic_of_a_task() {
    let output = in_own_process(async {
        let addr = format!("127.0.0.1:{}", starling_testing::reserve_port());
        let args = ["node", "--role", "auto", "--listen", &addr, "--insecure", "--no-data-dir"].map(Into::into);
        let no_dashboard = cfg!(feature = "dashboard").then(|| "--no-dashboard".into());
        std::thread::spawn(move || starling::cli::run(args.into_iter().chain(no_dashboard)));
        let addrs = [parse_addr(&addr).unwrap()];
        let options = || ConnectOptions { insecure: true, ..ConnectOptions::default() };
        loop {
            match Cluster::connect_any(&addrs, options()).await {
                Ok(client) => return assert_task_fails_with_location(&client).await,
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    });
    if let Some(output) = output {
        assert!(!output.contains("panicked at"), "{output}");
    }
}

/// Installs a subscriber for the level `INFO`. The channel has a signal once a line has been logged.
fn watch_log() -> mpsc::Receiver<()> {
    let (signal, lines) = mpsc::sync_channel(1);
    let log = tracing_subscriber::fmt().with_max_level(tracing::Level::INFO);
    log.with_writer(move || LogSignal(signal.clone())).init();
    lines
}

/// Prints each line of the log, and signals that there was one.
struct LogSignal(mpsc::SyncSender<()>);

impl Write for LogSignal {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A full channel has a signal already.
        let _ = self.0.try_send(());
        io::stderr().write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(feature = "entities")]
mod entity {
    use serde::{Deserialize, Serialize};
    use starling::entities::{Context, Durable, Entity, Handler};

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Visits(u64);

    impl Entity for Visits {
        const NAME: &str = "visits";
    }

    impl Durable for Visits {}

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Visit;

    impl Handler<Visit> for Visits {
        type Reply = ();

        async fn handle(&mut self, _: Visit, _: &mut Context<Visits>) {
            self.0 += 1;
        }
    }

    starling::entity!(durable Visits: Visit);
}

#[test]
fn idle_nodes_log_nothing_at_info() {
    in_own_process(async {
        let lines = watch_log();
        let _alone = TestCluster::start(1).await.unwrap();
        // Three voters, a learner and a service.
        let started = TestCluster::start_with(5, |index, mut setup| {
            setup.config.role = if index < 4 { NodeRole::Auto } else { NodeRole::Service };
            setup
        });
        let cluster = started.await.unwrap();
        cluster.node(4).cluster().await.unwrap();
        #[cfg(feature = "entities")]
        cluster.node(4).entity::<entity::Visits>("home").send(entity::Visit).await.unwrap();
        assert!(lines.try_recv().is_ok(), "starting nodes log");
        // The start may still be logged, and so may an election on an overloaded machine.
        loop {
            sleep(QUIET_PERIOD).await;
            if lines.try_recv().is_err() {
                return;
            }
        }
    });
}

#[test]
fn an_idle_leader_logs_nothing_at_info_for_ten_paused_minutes() {
    in_own_process(async {
        let lines = watch_log();
        let directory = tempfile::tempdir().unwrap();
        let data_dir = Some(DataDir::At(directory.path().to_owned()));
        let _node = Node::start(NodeConfig { data_dir, ..NodeConfig::new(NodeRole::Auto) }).await.unwrap();
        tokio::time::pause();
        sleep(QUIET_PERIOD).await;
        assert!(lines.try_recv().is_ok(), "a starting node logs");
        sleep(Duration::from_secs(600)).await;
        assert!(lines.try_recv().is_err());
    });
}
