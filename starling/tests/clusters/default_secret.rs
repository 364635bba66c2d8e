//! The secret of an embedded node whose program names none. Each test runs in a process with a home directory of its own.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use starling::mesh::{MeshError, Multiaddr, parse_addr};
use starling::{
    Cluster, ClusterError, ClusterSecret, ConnectOptions, MeshOptions, Node, NodeConfig, NodeError, NodeRole,
};

use crate::common::with_timeout;

/// The variable that gives the child process its home directory a second time, and so marks it as the child.
const TEST_HOME: &str = "STARLING_TEST_HOME";

#[starling::task]
fn triple(number: u32) -> u32 {
    3 * number
}

/// Runs the test of this name again in a child process, and there calls `test` with the empty home directory.
fn in_own_home(name: &str, variables: &[(&str, &str)], test: impl AsyncFnOnce(&Path)) {
    if let Some(home) = std::env::var_os(TEST_HOME) {
        return tokio::runtime::Runtime::new().unwrap().block_on(with_timeout(test(Path::new(&home))));
    }
    let home = tempfile::tempdir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &format!("default_secret::{name}")]).env(TEST_HOME, home.path()).env("HOME", home.path());
    command.env_remove("XDG_CONFIG_HOME").env_remove("STARLING_SECRET").envs(variables.iter().copied());
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && text.contains(" 1 passed;"), "{text}");
}

fn on_loopback(role: NodeRole, join: &[Multiaddr]) -> NodeConfig {
    let listen = vec![parse_addr("127.0.0.1:0").unwrap()];
    NodeConfig { listen, join: join.to_vec(), nthreads: 1, ..NodeConfig::new(role) }
}

fn secret_file(home: &Path) -> PathBuf {
    home.join(".config/starling/secret")
}

fn is_empty(home: &Path) -> bool {
    fs::read_dir(home).unwrap().next().is_none()
}

/// Starts a cluster with default settings, which admits a client with default settings and nobody else.
async fn assert_default_cluster_is_closed() -> ClusterSecret {
    let scheduler = Node::start(on_loopback(NodeRole::Scheduler, &[])).await.unwrap();
    let addrs = scheduler.listen_addrs();
    let _worker = Node::start(on_loopback(NodeRole::Worker, &addrs)).await.unwrap();
    let client = Cluster::connect(&addrs[0].to_string()).await.unwrap();
    assert_eq!(client.submit(triple::task(7)).result().await.unwrap(), 21);

    let without_secret = ConnectOptions { insecure: true, ..ConnectOptions::default() };
    let other_user = ConnectOptions { secret: Some(ClusterSecret::generate()), ..ConnectOptions::default() };
    for options in [without_secret, other_user] {
        let error = Cluster::connect_any(&addrs, options).await.err();
        assert!(matches!(error, Some(ClusterError::Mesh(MeshError::Refused { .. }))), "{error:?}");
    }
    scheduler.mesh().secret().unwrap()
}

#[test]
fn loopback_uses_the_users_file() {
    in_own_home("loopback_uses_the_users_file", &[], async |home| {
        let secret = assert_default_cluster_is_closed().await;
        assert_eq!(ClusterSecret::read(&secret_file(home)).unwrap(), secret);
    });
}

#[test]
fn a_node_may_join_before_the_first_one_has_created_the_file() {
    in_own_home("a_node_may_join_before_the_first_one_has_created_the_file", &[], async |home| {
        let addrs = vec![parse_addr(&format!("127.0.0.1:{}", starling_testing::reserve_port())).unwrap()];
        let options = MeshOptions::default().death_timeout(Duration::from_secs(60));
        let worker = Node::start_with(on_loopback(NodeRole::Worker, &addrs), options);
        let scheduler = Node::start(NodeConfig { listen: addrs.clone(), ..on_loopback(NodeRole::Scheduler, &[]) });
        let (worker, scheduler) = tokio::join!(biased; worker, scheduler);
        for node in [worker.unwrap(), scheduler.unwrap()] {
            assert_eq!(node.mesh().secret(), Some(ClusterSecret::read(&secret_file(home)).unwrap()));
        }
    });
}

#[test]
fn the_environment_comes_first() {
    let text = "a-secret-that-only-this-test-has-ever-had";
    in_own_home("the_environment_comes_first", &[("STARLING_SECRET", text)], async |home| {
        assert_eq!(assert_default_cluster_is_closed().await.to_text(), text);
        assert!(is_empty(home));
    });
}

#[test]
fn without_a_home_the_process_shares_a_secret() {
    in_own_home("without_a_home_the_process_shares_a_secret", &[("HOME", "")], async |_| {
        assert_eq!(assert_default_cluster_is_closed().await.file(), None);
    });
}

#[test]
fn with_an_unwritable_home_the_process_shares_a_secret() {
    in_own_home("with_an_unwritable_home_the_process_shares_a_secret", &[], async |home| {
        // Unlike a mode, a file in place of the directory stops root too.
        fs::write(home.join(".config"), "").unwrap();
        assert_eq!(assert_default_cluster_is_closed().await.file(), None);
    });
}

#[test]
fn an_exposed_file_is_an_error() {
    in_own_home("an_exposed_file_is_an_error", &[], async |home| {
        ClusterSecret::create_default().unwrap();
        fs::set_permissions(secret_file(home), fs::Permissions::from_mode(0o644)).unwrap();
        let error = Node::start(on_loopback(NodeRole::Auto, &[])).await.err().unwrap();
        assert!(matches!(error, NodeError::Secret(_)) && error.to_string().contains("chmod 600"), "{error}");
    });
}

#[test]
fn lone_and_insecure_nodes_touch_no_file() {
    in_own_home("lone_and_insecure_nodes_touch_no_file", &[], async |home| {
        let lone = Node::start(NodeConfig { listen: Vec::new(), ..on_loopback(NodeRole::Auto, &[]) }).await.unwrap();
        assert_eq!(lone.cluster().await.unwrap().submit(triple::task(2)).result().await.unwrap(), 6);
        let options = MeshOptions::default().insecure();
        let insecure = Node::start_with(on_loopback(NodeRole::Service, &[]), options).await.unwrap();
        assert!(lone.mesh().secret().is_some() && insecure.mesh().secret().is_none());
        assert!(is_empty(home));
    });
}

#[test]
fn listening_beyond_loopback_needs_a_secret() {
    in_own_home("listening_beyond_loopback_needs_a_secret", &[], async |_| {
        ClusterSecret::create_default().unwrap();
        // No machine has this address, so an attempt to bind it would fail with another error.
        let public = parse_addr("192.0.2.1:0").unwrap();
        let mut config = on_loopback(NodeRole::Auto, &[]);
        config.listen.push(public.clone());
        let error = Node::start(config).await.err().unwrap();
        assert!(matches!(&error, NodeError::NoSecret(addr) if *addr == public), "{error}");
        assert!(error.to_string().contains("MeshOptions::insecure"), "{error}");
    });
}
