//! Blocks on a pair of sockets, and between two nodes of one host.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use starling_core::ids::{JobId, TaskId};
use tokio::net::UnixStream;

use super::*;
use crate::mesh::block::BlockStream;
use crate::mesh::{BlockStore, MemberInfo, Mesh, MeshConfig, MeshEvent, MeshLimits, Role};
use crate::value::Buffer;

const STALL: Duration = Duration::from_secs(20);
const LARGE: usize = 100_000;

fn sockets() -> (Blocks, Blocks) {
    let (local, remote) = UnixStream::pair().unwrap();
    let blocks = |socket| BlockStream::new(BulkIo::Host(FileSocket::new(socket)), STALL);
    (blocks(local), blocks(remote))
}

fn bytes(length: usize) -> Bytes {
    (0..length).map(|at| (at * 31 + length) as u8).collect::<Vec<_>>().into()
}

/// Bytes that lie in shared memory.
fn shared_bytes(length: usize) -> Bytes {
    let mut memory = SharedWriter::create().unwrap();
    memory.append(&bytes(length)).unwrap();
    shared::open(memory.seal().unwrap(), u64::MAX).unwrap()
}

fn value(buffers: Vec<Bytes>) -> Encoded {
    Encoded { head: bytes(10), buffers }
}

/// The value as it arrives at the other end of a socket.
async fn round_trip(value: &Encoded) -> Encoded {
    let (mut local, mut remote) = sockets();
    let writing = async {
        write_block(&mut local, value, LARGE as u64).await.unwrap();
        local.flush().await.unwrap();
    };
    let shape = BlockShape::of(value);
    let (received, ()) = tokio::join!(read_block(&mut remote, &shape, u64::MAX), writing);
    match received.unwrap() {
        ReceivedBlock::Valid(value) => value,
        ReceivedBlock::Corrupt => panic!("the block is damaged"),
    }
}

/// The inode of the shared memory region that contains the bytes.
fn region(bytes: &Bytes) -> Option<u64> {
    shared::shared_location(bytes).map(|place| place.file.metadata().unwrap().ino())
}

#[tokio::test]
async fn blocks_of_every_shape_arrive_as_they_were() {
    let small = [vec![], vec![bytes(0)], vec![bytes(3), bytes(LARGE - 1)]];
    let large = [vec![bytes(LARGE)], vec![bytes(7), bytes(LARGE + 1), bytes(0), shared_bytes(LARGE), bytes(LARGE * 2)]];
    for buffers in small.into_iter().chain(large) {
        let value = value(buffers);
        assert!(round_trip(&value).await == value, "{:?}", BlockShape::of(&value));
    }
}

#[tokio::test]
async fn only_large_buffers_arrive_in_shared_memory() {
    let received = round_trip(&value(vec![bytes(LARGE - 1), bytes(LARGE)])).await;
    let is_shared: Vec<_> = received.buffers.iter().map(|buffer| region(buffer).is_some()).collect();
    assert_eq!(is_shared, [false, true]);
}

#[tokio::test]
async fn a_buffer_in_shared_memory_is_passed_on_without_a_copy() {
    let buffer = shared_bytes(LARGE);
    let received = round_trip(&value(vec![buffer.clone()])).await;
    assert_eq!(region(&received.buffers[0]), region(&buffer));
}

#[tokio::test]
async fn a_small_slice_does_not_pin_its_region() {
    let buffer = shared_bytes(LARGE * 3);
    let received = round_trip(&value(vec![buffer.slice(LARGE..2 * LARGE)])).await;
    assert_ne!(region(&received.buffers[0]), region(&buffer));
}

#[tokio::test]
async fn excess_regions_are_copied_into_one() {
    let value = value((0..FILES_MAX + 5).map(|more| shared_bytes(LARGE + more)).collect());
    assert!(round_trip(&value).await == value);
}

#[tokio::test]
async fn an_out_of_bounds_location_is_rejected() {
    let (mut local, mut remote) = sockets();
    let mut region = SharedWriter::create().unwrap();
    region.append(&bytes(100)).unwrap();
    local.write_header(&(1_u32, vec![BufferLocation { buffer: 0, file: 0, offset: 1 }])).await.unwrap();
    local.write_out().await.unwrap();
    socket(&mut local).unwrap().send_next(Arc::new(region.seal().unwrap()));
    local.write_byte(0).await.unwrap();
    let shape = BlockShape::of(&value(vec![bytes(100)]));
    let error = read_block(&mut remote, &shape, u64::MAX).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

/// Has one block for every task.
struct OneBlock(Encoded);

impl BlockStore for OneBlock {
    fn get(&self, _: TaskId) -> Option<Encoded> {
        Some(self.0.clone())
    }

    fn put(&self, _: TaskId, _: Encoded) -> Result<(), String> {
        Ok(())
    }
}

async fn mesh(block: Encoded, shared_bytes_min: u64) -> (Mesh, tokio::sync::mpsc::Receiver<MeshEvent>) {
    let limits = MeshLimits { shared_bytes_min, ..MeshLimits::default() };
    let member = MemberInfo { name: "node".to_owned(), role: Role::Worker, room: 0, keeps: false };
    let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
    let config = MeshConfig { keypair: None, listen, secret: None, member, limits };
    Mesh::start(config, Arc::new(OneBlock(block))).await.unwrap()
}

/// The buffer that one node fetches from another one.
async fn fetch_buffer(buffer: &Buffer, shared_bytes_min: u64) -> Bytes {
    let (remote, _remote_events) = mesh(value(vec![buffer.0.clone()]), shared_bytes_min).await;
    let (local, _local_events) = mesh(Encoded::default(), LARGE as u64).await;
    local.join(&remote.listen_addrs()[0]).await.unwrap();
    let mut found = None;
    let tasks = [TaskId::new(JobId(1), 1)];
    let mut on_block = |_, block| found = block;
    let fetching = local.fetch(remote.node(), &tasks, &mut on_block);
    tokio::time::timeout(STALL, fetching).await.expect("the fetch timed out").unwrap();
    found.unwrap().buffers.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_of_one_host_read_a_written_buffer_in_the_same_memory() {
    let buffer = Buffer::written(|out| out.write_all(&vec![7; 1 << 20])).unwrap();
    assert_eq!(region(&fetch_buffer(&buffer, LARGE as u64).await), region(&buffer.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_shares_nothing_sends_its_blocks_over_the_mesh() {
    let buffer = Buffer::from(vec![7; 1 << 20]);
    let received = fetch_buffer(&buffer, u64::MAX).await;
    assert_eq!((region(&received), received == buffer.0), (None, true));
}
