//! Encrypted connections over loopback, and frames that were tampered with.

use futures::{AsyncReadExt, AsyncWriteExt};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

const KEYS: [[u8; 32]; 2] = [[1; 32], [2; 32]];

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let initiator = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (initiator, listener.accept().await.unwrap().0)
}

fn initiator(socket: TcpStream) -> CipherStream {
    CipherStream::new(socket, &CipherKeys { sending: KEYS[0], receiving: KEYS[1] })
}

fn responder(socket: TcpStream) -> CipherStream {
    CipherStream::new(socket, &CipherKeys { sending: KEYS[1], receiving: KEYS[0] })
}

/// The bytes that an encrypted connection sends for each text, one frame after the other.
async fn frames(texts: &[&[u8]]) -> Vec<u8> {
    let (socket, mut wire) = sockets().await;
    let mut stream = initiator(socket);
    for text in texts {
        AsyncWriteExt::write_all(&mut stream, text).await.unwrap();
    }
    AsyncWriteExt::close(&mut stream).await.unwrap();
    let mut bytes = Vec::new();
    wire.read_to_end(&mut bytes).await.unwrap();
    bytes
}

/// The outcome of reading a frame from these bytes as they come from the wire.
async fn read(bytes: &[u8]) -> io::Result<usize> {
    let (mut wire, socket) = sockets().await;
    wire.write_all(bytes).await.unwrap();
    drop(wire);
    AsyncReadExt::read(&mut responder(socket), &mut [0; 100]).await
}

/// Sends bytes in writes of several sizes, and returns those that arrive in buffers of this size.
async fn round_trip(sent: &[u8], buffer_nbytes: usize) -> Vec<u8> {
    let (socket, other) = sockets().await;
    let (mut initiator, mut responder) = (initiator(socket), responder(other));
    let writing = async {
        for chunk in [&sent[..1], &sent[1..1000], &sent[1000..]] {
            AsyncWriteExt::write_all(&mut initiator, chunk).await.unwrap();
        }
        AsyncWriteExt::close(&mut initiator).await.unwrap();
    };
    let mut read = vec![0; sent.len()];
    let reading = async {
        for buffer in read.chunks_mut(buffer_nbytes) {
            AsyncReadExt::read_exact(&mut responder, buffer).await.unwrap();
        }
    };
    tokio::join!(reading, writing);
    read
}

#[tokio::test]
async fn bytes_arrive_in_order_whatever_the_sizes_of_the_writes_and_buffers() {
    let sent: Vec<u8> = (0..3 * PLAIN_BYTES_MAX + 5).map(|index| (index / 251) as u8).collect();
    for buffer_nbytes in [10_000, PLAIN_BYTES_MAX, sent.len()] {
        assert!(round_trip(&sent, buffer_nbytes).await == sent, "buffers of {buffer_nbytes} bytes");
    }
}

#[tokio::test]
async fn eof_between_frames_is_not_an_error() {
    assert_eq!(read(&[]).await.unwrap(), 0);
}

#[tokio::test]
async fn the_wire_contains_no_plaintext() {
    let wire = frames(&[b"a secret"]).await;
    assert!(!wire.windows(6).any(|bytes| bytes == b"secret"));
}

#[tokio::test]
async fn a_changed_byte_is_an_error_wherever_it_is() {
    let wire = frames(&[b"text"]).await;
    for index in 0..wire.len() {
        let mut changed = wire.clone();
        changed[index] ^= 1;
        assert!(read(&changed).await.is_err(), "byte {index}");
    }
}

#[tokio::test]
async fn reordered_frames_are_an_error() {
    let wire = frames(&[b"one", b"two"]).await;
    let (one, two) = wire.split_at(wire.len() / 2);
    assert!(read(&[two, one].concat()).await.is_err());
}

#[tokio::test]
async fn a_truncated_frame_is_an_error() {
    let wire = frames(&[b"text"]).await;
    assert_eq!(read(&wire[..wire.len() - 1]).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn a_reflected_frame_is_an_error() {
    let wire = frames(&[b"text"]).await;
    let (mut other, socket) = sockets().await;
    other.write_all(&wire).await.unwrap();
    assert!(AsyncReadExt::read(&mut initiator(socket), &mut [0; 4]).await.is_err());
}

#[tokio::test]
async fn both_sides_change_the_key_at_the_same_frame() {
    let (socket, other) = sockets().await;
    let (mut initiator, mut responder) = (initiator(socket), responder(other));
    (initiator.send_cipher.frames, responder.incoming.cipher.frames) = (FRAMES_PER_KEY - 2, FRAMES_PER_KEY - 2);
    let mut keys = Vec::new();
    for byte in 0..4 {
        AsyncWriteExt::write_all(&mut initiator, &[byte]).await.unwrap();
        let mut read = [0];
        AsyncReadExt::read_exact(&mut responder, &mut read).await.unwrap();
        assert_eq!(read, [byte]);
        keys.push(initiator.send_cipher.key_bytes);
    }
    assert_eq!(keys, [KEYS[0], KEYS[0], keys[3], keys[3]]);
    assert_ne!(keys[3], KEYS[0]);
}
