//! A fuzz target for blocks with arbitrary shared memory locations.

use std::io;
use std::sync::Arc;

use futures::AsyncWriteExt;
use starling_testing::fuzzing::{decoder, encode};
use tokio::net::UnixStream;

use super::FileSocket;
use crate::fuzzing::block_on;
use crate::mesh::block::{BlockShape, ReceivedBlock};
use crate::mesh::bulk_io::{Blocks, BulkIo};
use crate::mesh::fuzzing::{BLOCK_BYTES_MAX, STALL};
use crate::value::Encoded;
use crate::value::shared::SharedWriter;

// The number of files, and for each shared buffer its number, file and offset.
decoder!(buffer_locations, "mesh", [encode(&(1_u32, vec![(0_u32, 0_u32, 0_u64), (1, 0, 64)]))]);

fn buffer_locations(bytes: &[u8]) {
    drop(block_on(send_and_read(&bytes[..bytes.len().min(4096)])));
}

/// Reads a block with two buffers from a peer that sends this header, one file, and no other bytes of the block.
async fn send_and_read(header: &[u8]) -> io::Result<ReceivedBlock> {
    let (local, remote) = UnixStream::pair()?;
    let (mut peer, mut writer) = (FileSocket::new(remote), SharedWriter::for_at_least(128)?);
    writer.append_buffer(&[7; 128])?;
    peer.write_all(&[&(header.len() as u32).to_le_bytes(), header].concat()).await?;
    peer.send_next(Arc::new(writer.seal()?));
    // The file's byte, and the checksum of no bytes.
    peer.write_all(&[0; 5]).await?;
    drop(peer);
    let shape = BlockShape::of(&Encoded { buffers: vec![vec![7; 64].into(); 2], ..Encoded::default() });
    Blocks::over(BulkIo::Host(FileSocket::new(local)), STALL).read_value(&shape, BLOCK_BYTES_MAX).await
}
