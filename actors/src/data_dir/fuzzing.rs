//! Fuzz targets for the files of peers and of addresses.

use starling_runtime::mesh::identity::Keypair;
use starling_runtime::mesh::{Member, MemberInfo, Role, node_of, parse_addr};
use starling_testing::fuzzing::decoder;

use super::addresses::{self, RecordedAddresses};
use super::peers::{PEERS_MAX, decode, encode};

starling_testing::watch_allocations!();

decoder!(peers_file, "nodes", {
    let key = Keypair::ed25519_from_bytes([1; 32]).expect("any 32 bytes are a key");
    let node = node_of(&key.public().to_peer_id()).expect("the key is one of ed25519");
    let info = MemberInfo { name: "head".into(), role: Role::Auto, room: 1, keeps: true };
    let addrs = ["head:1", "[::1]:2", "10.0.0.1"].into_iter().flat_map(parse_addr).collect();
    encode(&[Member { node, info, addrs, incarnation: 0 }])
});

fn peers_file(bytes: &[u8]) {
    let Some(peers) = decode(bytes) else { return };
    assert!(peers.len() <= PEERS_MAX);
    assert_eq!(encode(&peers).ok().and_then(|again| decode(&again)), Some(peers));
}

decoder!(addresses_file, "nodes", {
    let addrs: Vec<_> = ["head:1", "[::1]:2", "10.0.0.1"].into_iter().flat_map(parse_addr).collect();
    let mut recorded = RecordedAddresses::default();
    recorded.set_ports(&addrs);
    recorded.add_joined(&addrs);
    serde_json::to_vec(&recorded)
});

fn addresses_file(bytes: &[u8]) {
    let Some(recorded) = addresses::decode(bytes) else { return };
    let listen: Vec<_> = parse_addr("0.0.0.0:0").into_iter().collect();
    assert_eq!(recorded.restore_ports(&listen).len(), 1);
}
