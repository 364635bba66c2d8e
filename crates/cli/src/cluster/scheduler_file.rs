//! The scheduler file: cluster discovery through a shared disk. A scheduler writes its addresses to the file, and nodes
//! and commands read them. The file may be stale, so it is reread until one of its addresses answers.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use starling_actors::{Cluster, ConnectOptions};
use starling_core::ids::NodeId;
use starling_pyhost::companion::JoinFailure;
use starling_runtime::mesh::{Mesh, Multiaddr};
use starling_runtime::whole_file;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::join_failure;
use crate::error::CliError;
use crate::output::print::eprint_line;

/// The longest time that nodes and commands wait for the file.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for the file's addresses to answer, before the file is reread. It grows with the total wait, since
/// abandoned requests only add load to a scheduler that many nodes are joining.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between polls of the file.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The largest file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 16 << 10;

#[derive(Debug, Deserialize, Serialize)]
struct FileContent {
    /// For scripts that read Dask's file. Nodes ignore it.
    address: Option<String>,
    addresses: Vec<String>,
    /// The id of the scheduler. Earlier releases and clients write none.
    node: Option<String>,
}

/// The file of a running scheduler. It is removed on drop, unless another scheduler has replaced it.
#[derive(Debug)]
pub(crate) struct SchedulerFileGuard {
    path: PathBuf,
    text: String,
}

impl SchedulerFileGuard {
    /// Writes the addresses of a scheduler, where they replace those of an earlier one.
    pub(crate) fn write<'a>(
        path: &Path,
        node: NodeId,
        addrs: impl IntoIterator<Item = &'a Multiaddr>,
    ) -> Result<SchedulerFileGuard, CliError> {
        let addrs: Vec<&Multiaddr> = addrs.into_iter().collect();
        let addresses = addrs.iter().map(ToString::to_string).collect();
        let content = FileContent { address: dask_address(addrs), addresses, node: Some(node.hex()) };
        let write_error = |source| CliError::WriteSchedulerFile { path: path.to_owned(), source };
        let text = serde_json::to_string(&content).map_err(|error| write_error(error.into()))? + "\n";
        whole_file::write(path, text.as_bytes()).map_err(write_error)?;
        Ok(SchedulerFileGuard { path: path.to_owned(), text })
    }
}

impl Drop for SchedulerFileGuard {
    fn drop(&mut self) {
        if std::fs::read_to_string(&self.path).is_ok_and(|text| text == self.text) {
            // Readers detect a stale file by its addresses not answering.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// One of these addresses as Dask writes it, `tcp://HOST:PORT`.
pub(crate) fn dask_address(addrs: Vec<&Multiaddr>) -> Option<String> {
    starling_pyhost::contact_address(&addrs.into_iter().cloned().collect::<Vec<_>>())
}

/// A file name component that identifies the cluster of this scheduler file, which need not exist yet. All paths to the
/// same file give the same label.
pub(crate) fn cluster_label(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    // Writing replaces the file itself, so only symlinks among its parent directories are resolved.
    let resolved =
        path.ancestors().skip(1).find_map(|dir| Some(dir.canonicalize().ok()?.join(path.strip_prefix(dir).ok()?)));
    let hash = Sha256::digest(resolved.as_ref().unwrap_or(&path).as_os_str().as_encoded_bytes());
    let hash: String = hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let name: String = stem.chars().filter(char::is_ascii_alphanumeric).take(32).collect();
    format!("{name}-{hash}")
}

/// Waits until the file exists, or for this long.
pub(crate) async fn wait_until_written(path: &Path, time_limit: Duration) {
    let deadline = Instant::now() + time_limit;
    while !path.exists() && Instant::now() < deadline {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until a node answers at one of the file's addresses, and returns the addresses with that one first. Prints one
/// message while waiting.
pub(crate) async fn find_cluster(
    path: &Path,
    connect_options: &ConnectOptions,
    time_limit: Duration,
) -> Result<Vec<String>, CliError> {
    let started_at = Instant::now();
    let deadline = started_at + time_limit;
    let mut has_printed = false;
    loop {
        let probe_timeout = started_at.elapsed().min(deadline.saturating_duration_since(Instant::now()));
        let (problem, is_refused) = match read(path) {
            Ok(addrs) => {
                match find_responsive(addrs, connect_options, probe_timeout.clamp(PROBE_TIMEOUT, WAIT_TIMEOUT)).await {
                    Ok(addrs) => return Ok(addrs),
                    Err(problem) => problem,
                }
            }
            Err(problem) => (problem, false),
        };
        if Instant::now() >= deadline {
            return Err(CliError::SchedulerFileTimeout { path: path.to_owned(), problem, is_refused });
        }
        if !has_printed {
            eprint_line(format_args!("waiting for the scheduler that writes {}: {problem}", path.display()));
            has_printed = true;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// True if the file exists and names a connected node as its writer. Membership is not enough, since a killed scheduler
/// remains a member for a while.
pub(crate) fn is_written_by_member(path: &Path, mesh: &Mesh) -> bool {
    let content = read_text(path).ok().and_then(|text| serde_json::from_str::<FileContent>(&text).ok());
    let is_connected = |node: String| mesh.peers().iter().any(|peer| peer.hex() == node);
    content.is_some_and(|content| content.node.is_none_or(is_connected))
}

/// The addresses in the file, at least one, or the reason why there are none.
fn read(path: &Path) -> Result<Vec<String>, String> {
    parse_content(&read_text(path)?)
}

fn read_text(path: &Path) -> Result<String, String> {
    let file = File::open(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => "there is no such file yet".to_owned(),
        _ => format!("it cannot be read: {error}"),
    })?;
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(|error| format!("it cannot be read: {error}"))?;
    Ok(text)
}

/// Like [`read`], for the text of the file.
pub(crate) fn parse_content(text: &str) -> Result<Vec<String>, String> {
    let content: FileContent =
        serde_json::from_str(text).map_err(|error| format!("it is not a scheduler file: {error}"))?;
    if content.addresses.is_empty() { Err("it has no addresses".to_owned()) } else { Ok(content.addresses) }
}

/// Probes all addresses concurrently, and moves the first that answers to the front. Fails with the problem, and
/// whether that is a refusal.
async fn find_responsive(
    mut addrs: Vec<String>,
    connect_options: &ConnectOptions,
    probe_timeout: Duration,
) -> Result<Vec<String>, (String, bool)> {
    let mut probes = JoinSet::new();
    for (index, addr) in addrs.iter().cloned().enumerate() {
        let connect_options = connect_options.clone();
        probes.spawn(async move { Cluster::status_of(&addr, connect_options).await.map(|_| index) });
    }
    let mut problem = ("no node answers at its addresses".to_owned(), false);
    let first = async {
        while let Some(joined) = probes.join_next().await {
            match joined {
                Ok(Ok(index)) => return Some(index),
                Ok(Err(error)) => {
                    problem = (error.to_string(), join_failure::of_cluster(&error) == JoinFailure::Refused)
                }
                // The runtime is shutting down.
                Err(_) => {}
            }
        }
        None
    };
    let first = timeout(probe_timeout, first).await.ok().flatten();
    match first {
        Some(index) => {
            addrs[..=index].rotate_right(1);
            Ok(addrs)
        }
        None => Err(problem),
    }
}

#[cfg(test)]
mod tests {
    use starling_actors::{MeshOptions, Node, NodeConfig, NodeRole};
    use starling_runtime::mesh::parse_addr;

    use super::*;

    fn addr(port: u16) -> Multiaddr {
        parse_addr(&format!("/ip4/127.0.0.1/tcp/{port}")).unwrap()
    }

    async fn scheduler() -> Node {
        let config = NodeConfig { listen: vec![addr(0)], ..NodeConfig::new(NodeRole::Scheduler) };
        Node::start_with(config, MeshOptions::default().insecure()).await.unwrap()
    }

    /// The address of a server that closes each connection, like an unrelated program on a former scheduler's port.
    fn unrelated_server() -> Multiaddr {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || listener.incoming().for_each(drop));
        addr(port)
    }

    fn insecure() -> ConnectOptions {
        ConnectOptions { insecure: true, ..ConnectOptions::default() }
    }

    #[test]
    fn the_file_is_json_with_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scheduler.json");
        let _written = SchedulerFileGuard::write(&path, NodeId::default(), [&addr(8786)]).unwrap();
        let addresses = r#""address":"tcp://127.0.0.1:8786","addresses":["/ip4/127.0.0.1/tcp/8786"]"#;
        let expected = format!("{{{addresses},\"node\":\"{}\"}}\n", "00".repeat(32));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), expected);
    }

    #[test]
    fn the_file_is_removed_with_its_scheduler() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scheduler.json");
        drop(SchedulerFileGuard::write(&path, NodeId::default(), [&addr(8786)]).unwrap());
        assert!(!path.exists());
    }

    #[test]
    fn the_file_of_the_next_scheduler_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scheduler.json");
        let first = SchedulerFileGuard::write(&path, NodeId::default(), [&addr(1)]).unwrap();
        let _second = SchedulerFileGuard::write(&path, NodeId::default(), [&addr(2)]).unwrap();
        drop(first);
        assert_eq!(read(&path), Ok(vec![addr(2).to_string()]));
    }

    #[test]
    fn a_file_without_addresses_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scheduler.json");
        std::fs::write(&path, "{\"addresses\":[]}").unwrap();
        assert_eq!(read(&path), Err("it has no addresses".to_owned()));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_address_that_answers_comes_first() {
        let node = scheduler().await;
        let (unrelated, live) = (unrelated_server().to_string(), node.listen_addrs()[0].to_string());
        let found = find_responsive(vec![unrelated.clone(), live.clone()], &insecure(), PROBE_TIMEOUT).await.unwrap();
        assert_eq!(found, [live, unrelated]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stale_file_is_read_again_until_the_next_scheduler_has_written_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scheduler.json");
        let _stale = SchedulerFileGuard::write(&path, NodeId::default(), [&unrelated_server()]).unwrap();
        let start_scheduler = async {
            let node = scheduler().await;
            let written = SchedulerFileGuard::write(&path, NodeId::default(), &node.listen_addrs()).unwrap();
            (node, written)
        };
        let connect_options = insecure();
        let (found, (node, _written)) =
            tokio::join!(find_cluster(&path, &connect_options, WAIT_TIMEOUT), start_scheduler);
        assert_eq!(found.unwrap(), [node.listen_addrs()[0].to_string()]);
    }

    #[tokio::test]
    async fn the_timeout_error_names_the_missing_file() {
        let path = Path::new("/nonexistent/scheduler.json");
        let error = find_cluster(path, &insecure(), Duration::ZERO).await.unwrap_err();
        assert!(error.to_string().contains("/nonexistent/scheduler.json"), "{error}");
    }
}
