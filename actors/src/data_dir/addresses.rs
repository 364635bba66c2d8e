//! The file with a node's own ports and the addresses at which it has joined. A restarted voter listens where its peers
//! remember it, and recognizes its cluster by `--join` before any node answers.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use starling_link::socket_addr;
use starling_runtime::mesh::{Multiaddr, Protocol};
use starling_runtime::whole_file;

const ADDRESSES_FILE: &str = "addresses";
/// The largest number of join addresses in the file. The latest ones are kept.
const JOINED_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RecordedAddresses {
    ipv4_port: Option<u16>,
    ipv6_port: Option<u16>,
    /// The join addresses as they were given. They may be host names, or floating addresses.
    pub(super) joined: Vec<String>,
    /// The name of the default directory in whose place this one was last used.
    pub(super) default_name: Option<String>,
}

impl RecordedAddresses {
    /// Empty if the file is damaged or missing, as in directories of earlier releases.
    pub(crate) fn read(directory: &Path) -> RecordedAddresses {
        std::fs::read(directory.join(ADDRESSES_FILE)).ok().and_then(|bytes| decode(&bytes)).unwrap_or_default()
    }

    /// Writes the file into a locked directory, if its content has changed.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        if *self == RecordedAddresses::read(directory) {
            return Ok(());
        }
        whole_file::write_private(&directory.join(ADDRESSES_FILE), &serde_json::to_vec_pretty(self)?)
    }

    pub(crate) fn set_ports(&mut self, listening: &[Multiaddr]) {
        let port_of = |is_ipv4: bool| {
            let found = listening.iter().filter_map(socket_addr).find(|addr| addr.is_ipv4() == is_ipv4);
            found.map(|addr| addr.port())
        };
        (self.ipv4_port, self.ipv6_port) = (port_of(true), port_of(false));
    }

    pub(crate) fn add_joined(&mut self, addrs: &[Multiaddr]) {
        let added: Vec<String> = addrs.iter().map(ToString::to_string).collect();
        self.joined.retain(|addr| !added.contains(addr));
        self.joined.extend(added);
        self.joined.drain(..self.joined.len().saturating_sub(JOINED_MAX));
    }

    /// The listen addresses, with the recorded port in place of a port 0.
    pub(crate) fn restore_ports(&self, listen: &[Multiaddr]) -> Vec<Multiaddr> {
        let restore = |addr: &Multiaddr| {
            let socket_addr = socket_addr(addr).filter(|addr| addr.port() == 0)?;
            let port = if socket_addr.is_ipv4() { self.ipv4_port } else { self.ipv6_port }?;
            Some(Multiaddr::from(socket_addr.ip()).with(Protocol::Tcp(port)))
        };
        listen.iter().map(|addr| restore(addr).unwrap_or_else(|| addr.clone())).collect()
    }
}

pub(super) fn decode(bytes: &[u8]) -> Option<RecordedAddresses> {
    serde_json::from_slice(bytes).ok()
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::parse_addr;

    use super::*;

    fn addrs(texts: &[&str]) -> Vec<Multiaddr> {
        texts.iter().map(|text| parse_addr(text).unwrap()).collect()
    }

    #[test]
    fn only_a_free_choice_of_port_is_restored() {
        let (directory, mut recorded) = (tempfile::tempdir().unwrap(), RecordedAddresses::default());
        recorded.set_ports(&addrs(&["[::1]:6", "10.0.0.7:4"]));
        recorded.write(directory.path()).unwrap();
        let restored = RecordedAddresses::read(directory.path()).restore_ports(&addrs(&["0.0.0.0:0", "[::]:0", "a:9"]));
        assert_eq!(restored, addrs(&["0.0.0.0:4", "[::]:6", "a:9"]));
    }

    #[test]
    fn the_latest_join_addresses_are_kept() {
        let mut recorded = RecordedAddresses::default();
        for port in (1..100).chain([99]) {
            recorded.add_joined(&addrs(&[&format!("head:{port}")]));
        }
        assert_eq!((recorded.joined.len(), recorded.joined[0].as_str()), (JOINED_MAX, "/dns4/head/tcp/84"));
    }
}
