//! The peers file, which lets a restarted node find its cluster even if it has no join address.
//!
//! Peers stay in the file after they go down, because they are needed after a restart of the whole cluster.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_runtime::mesh::{Member, MemberInfo, node_of, parse_addr, peer_of};
use starling_runtime::whole_file;
use tokio::sync::watch;
use tokio::time::{Duration, sleep};

/// The name of the file.
const PEERS_FILE: &str = "peers";
/// The version of the file's format. Files of other versions are ignored.
const FORMAT: u32 = 1;
/// The largest number of peers in the file.
pub(crate) const PEERS_MAX: usize = 32;
/// The time until a failed write is tried again.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct PeersFile {
    format: u32,
    peers: Vec<SavedPeer>,
}

#[derive(Serialize, Deserialize)]
struct SavedPeer {
    /// The peer's id as in its addresses.
    id: String,
    addrs: Vec<String>,
    info: MemberInfo,
}

impl SavedPeer {
    fn from_member(member: &Member) -> Option<SavedPeer> {
        Some(SavedPeer {
            id: peer_of(&member.node)?.to_string(),
            addrs: member.addrs.iter().map(ToString::to_string).collect(),
            info: member.info.clone(),
        })
    }

    fn into_member(self) -> Option<Member> {
        let node: NodeId = node_of(&self.id.parse().ok()?)?;
        let addrs = self.addrs.iter().map(|addr| parse_addr(addr)).collect::<Result<_, _>>().ok()?;
        Some(Member { node, info: self.info, addrs, incarnation: 0 })
    }
}

/// Reads the peers from a data directory. Returns none if there is no file, as in directories of earlier releases.
pub(crate) fn read(directory: &Path) -> Vec<Member> {
    let path = directory.join(PEERS_FILE);
    let content = match std::fs::read(&path) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "could not read the peers file");
            return Vec::new();
        }
    };
    decode(&content).unwrap_or_else(|| {
        tracing::warn!(path = %path.display(), "the peers file is corrupt or has an unsupported version");
        Vec::new()
    })
}

/// Removes the peers of a cluster that the directory has left.
pub(crate) fn forget(directory: &Path) -> io::Result<()> {
    write(directory, &[])
}

pub(super) fn decode(bytes: &[u8]) -> Option<Vec<Member>> {
    let content = serde_json::from_slice::<PeersFile>(bytes).ok().filter(|content| content.format == FORMAT)?;
    Some(content.peers.into_iter().filter_map(SavedPeer::into_member).take(PEERS_MAX).collect())
}

/// Writes the file whenever the peers change, until the sender is dropped.
pub(crate) async fn persist_changes(directory: PathBuf, mut peers: watch::Receiver<Vec<Member>>) {
    while peers.changed().await.is_ok() {
        loop {
            let latest = peers.borrow_and_update().clone();
            let (directory, path) = (directory.clone(), directory.join(PEERS_FILE));
            let written = tokio::task::spawn_blocking(move || write(&directory, &latest)).await;
            let Ok(Err(error)) = written else { break };
            tracing::warn!(path = %path.display(), %error, "could not write the peers file; retrying");
            sleep(WRITE_RETRY_INTERVAL).await;
        }
    }
}

fn write(directory: &Path, peers: &[Member]) -> io::Result<()> {
    whole_file::write_private(&directory.join(PEERS_FILE), &encode(peers)?)
}

pub(super) fn encode(peers: &[Member]) -> io::Result<Vec<u8>> {
    let content = PeersFile { format: FORMAT, peers: peers.iter().filter_map(SavedPeer::from_member).collect() };
    serde_json::to_vec_pretty(&content).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::Role;
    use starling_runtime::mesh::identity::Keypair;

    use super::*;

    fn member(name: &str) -> Member {
        let node = node_of(&Keypair::generate_ed25519().public().to_peer_id()).unwrap();
        let info = MemberInfo { name: name.to_owned(), role: Role::Auto, room: 7, keeps: true };
        let addrs = ["/ip4/10.12.0.10/tcp/8786", "/ip6/::1/tcp/9"].map(|addr| parse_addr(addr).unwrap());
        Member { node, info, addrs: addrs.to_vec(), incarnation: 0 }
    }

    #[tokio::test]
    async fn the_latest_peers_are_written_and_read_back() {
        let temp_dir = tempfile::tempdir().unwrap();
        assert!(read(temp_dir.path()).is_empty());
        let (sender, receiver) = watch::channel(Vec::new());
        let writer = tokio::spawn(persist_changes(temp_dir.path().to_owned(), receiver));
        let peers = vec![member("one"), member("\"two\"\n")];
        sender.send_replace(vec![member("other")]);
        sender.send_replace(peers.clone());
        drop(sender);
        writer.await.unwrap();
        assert_eq!(read(temp_dir.path()), peers);
        let names: Vec<_> = std::fs::read_dir(temp_dir.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        assert_eq!(names, [PEERS_FILE], "a temporary file was left behind");
    }

    #[test]
    fn a_corrupt_or_newer_file_yields_no_peers() {
        let temp_dir = tempfile::tempdir().unwrap();
        write(temp_dir.path(), &[member("one")]).unwrap();
        let path = temp_dir.path().join(PEERS_FILE);
        let text = std::fs::read_to_string(&path).unwrap();
        for bad in [&text[..text.len() / 2], "", "{}", &text.replace("\"format\": 1", "\"format\": 2")] {
            assert_ne!(bad, text);
            std::fs::write(&path, bad).unwrap();
            assert!(read(temp_dir.path()).is_empty(), "{bad}");
        }
    }
}
