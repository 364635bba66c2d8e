//! A cluster of the installed etcd on loopback, with its default settings and its data under `TMPDIR`.

use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};

use anyhow::Context;
use tempfile::TempDir;

use crate::peers::run_quietly;
use crate::processes::OwnedProcess;

const MEMBERS: usize = 3;
/// Runs etcd until standard input closes, so that no member outlives a killed `bench`.
const RUN_WITH_PARENT: &str = r#"etcd "$@" & read -r _; kill -9 $!"#;

pub(super) struct EtcdCluster {
    // Fields are dropped in this order, so the members exit before their files are deleted.
    _members: Vec<OwnedProcess>,
    _directory: TempDir,
    client_addresses: Vec<SocketAddr>,
}

impl EtcdCluster {
    /// Starts the members, without waiting for their election.
    pub(super) fn start() -> anyhow::Result<EtcdCluster> {
        run_quietly(Command::new("etcd").arg("--version")).context("etcd is not installed")?;
        let directory = tempfile::Builder::new().prefix("starling-bench-").tempdir()?;
        let mut client_addresses = free_addresses(2 * MEMBERS)?;
        let peer_addresses = client_addresses.split_off(MEMBERS);
        let cluster: Vec<String> =
            (0..MEMBERS).map(|index| format!("{index}=http://{}", peer_addresses[index])).collect();
        let mut members = Vec::new();
        for index in 0..MEMBERS {
            let client_url = format!("http://{}", client_addresses[index]);
            let peer_url = format!("http://{}", peer_addresses[index]);
            let mut command = Command::new("sh");
            command.args(["-c", RUN_WITH_PARENT, "sh"]).stdout(Stdio::null());
            command.args(["--name", &index.to_string(), "--initial-cluster", &cluster.join(",")]);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
            command.arg("--data-dir").arg(directory.path().join(index.to_string()));
            members.push(OwnedProcess::spawn("etcd", command, |_| None)?);
        }
        Ok(EtcdCluster { _members: members, _directory: directory, client_addresses })
    }

    pub(super) fn client_addresses(&self) -> Vec<String> {
        self.client_addresses.iter().map(SocketAddr::to_string).collect()
    }
}

/// Different addresses that were free a moment ago. Each member must know the ports of all members before it starts.
fn free_addresses(count: usize) -> std::io::Result<Vec<SocketAddr>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(TcpListener::local_addr).collect()
}
