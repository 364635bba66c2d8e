//! Block streams over an in-memory pipe: round trips, size limits and corruption.

use futures::FutureExt;
use futures::io::Cursor;
use starling_core::ids::JobId;
use tokio_util::compat::TokioAsyncReadCompatExt;

use super::*;

const STALL: Duration = Duration::from_secs(20);

fn task(index: u32) -> TaskId {
    TaskId::new(JobId(1), index)
}

fn value(head: usize, buffers: &[usize]) -> Encoded {
    let fill =
        |length: usize| Bytes::from((0..length).map(|position| (position * 31 + length) as u8).collect::<Vec<_>>());
    Encoded { head: fill(head), buffers: buffers.iter().map(|&length| fill(length)).collect() }
}

#[tokio::test]
async fn blocks_of_every_shape_arrive_as_they_were() {
    let (sender, receiver) = tokio::io::duplex(10_000);
    let mut sender = BlockStream::new(sender.compat(), STALL);
    let mut receiver = BlockStream::new(receiver.compat(), STALL);
    let values = vec![
        value(0, &[]),
        value(1, &[0]),
        value(100, &[3, 0, SMALL_BYTES, SMALL_BYTES + 1]),
        value(CHUNK_BYTES * 2 + 5, &[CHUNK_BYTES, 1]),
        value(7, &[1; 5000]),
    ];
    let sent = values.clone();
    let sending = tokio::spawn(async move {
        for (index, value) in sent.iter().enumerate() {
            let header = BlockHeader { task: task(index as u32), shape: Some(BlockShape::of(value)) };
            sender.write_header(&header).await.unwrap();
            sender.write_block(value).await.unwrap();
        }
        sender.flush().await.unwrap();
    });
    for (index, expected) in values.iter().enumerate() {
        assert!(receiver.wait().await.unwrap());
        let header: BlockHeader = receiver.read_header().await.unwrap();
        assert_eq!(header.task, task(index as u32));
        let ReceivedBlock::Valid(value) = receiver.read_block(&header.shape.unwrap(), u64::MAX).await.unwrap() else {
            panic!("block {index} is damaged");
        };
        assert_eq!(value, *expected);
    }
    sending.await.unwrap();
    assert!(!receiver.wait().await.unwrap());
}

#[tokio::test]
async fn a_corrupt_block_is_detected_and_the_next_is_readable() {
    let (sender, receiver) = tokio::io::duplex(1 << 20);
    let mut receiver = BlockStream::new(receiver.compat(), STALL);
    let (bad, good) = (value(10, &[20]), value(5, &[]));
    let shapes = [BlockShape::of(&bad), BlockShape::of(&good)];
    let mut wire = BlockStream::new(Cursor::new(Vec::new()), STALL);
    wire.write_block(&bad).await.unwrap();
    wire.write_block(&good).await.unwrap();
    wire.flush().await.unwrap();
    let mut bytes = wire.io.into_inner().into_inner();
    bytes[15] ^= 1;
    let mut sender = sender.compat();
    sender.write_all(&bytes).await.unwrap();
    assert!(matches!(receiver.read_block(&shapes[0], 1000).await.unwrap(), ReceivedBlock::Corrupt));
    assert!(
        matches!(receiver.read_block(&shapes[1], 1000).await.unwrap(), ReceivedBlock::Valid(value) if value == good)
    );
}

#[tokio::test]
async fn lengths_beyond_the_limits_are_refused_before_anything_is_read() {
    let (sender, receiver) = tokio::io::duplex(64);
    let mut receiver = BlockStream::new(receiver.compat(), STALL);
    let mut sender = sender.compat();
    sender.write_all(&u32::MAX.to_le_bytes()).await.unwrap();
    assert!(receiver.read_header::<BlockHeader>().await.is_err());
    let shape = BlockShape { head: u64::MAX, buffers: vec![2] };
    assert!(receiver.read_block(&shape, u64::MAX).await.is_err());
    assert!(receiver.read_block(&BlockShape { head: 11, buffers: Vec::new() }, 10).await.is_err());
}

#[tokio::test]
async fn writing_a_large_block_yields_to_other_tasks() {
    let mut stream = BlockStream::new(Cursor::new(Vec::new()), STALL);
    assert!(stream.write_block(&value(0, &[YIELD_BYTES])).now_or_never().is_none());
}

#[tokio::test]
async fn reading_a_large_block_yields_to_other_tasks() {
    let mut stream = BlockStream::new(Cursor::new(vec![0; YIELD_BYTES + 4]), STALL);
    let shape = BlockShape { head: 0, buffers: vec![YIELD_BYTES as u64] };
    assert!(stream.read_block(&shape, u64::MAX).now_or_never().is_none());
}

#[tokio::test]
async fn a_block_for_which_there_is_no_memory_is_an_error() {
    let mut stream = BlockStream::new(Cursor::new(Vec::new()), STALL);
    let shape = BlockShape { head: isize::MAX as u64, buffers: Vec::new() };
    let outcome = stream.read_block(&shape, u64::MAX).await;
    assert_eq!(outcome.err().map(|error| error.kind()), Some(io::ErrorKind::OutOfMemory));
}

#[tokio::test]
async fn no_checksum_follows_a_block_on_a_stream_that_needs_none() {
    let mut wire = BlockStream::new(Cursor::new(Vec::new()), STALL).without_checksums();
    wire.write_block(&value(10, &[])).await.unwrap();
    wire.flush().await.unwrap();
    assert!(wire.io.into_inner().into_inner().ends_with(&[0; 4]));
}
