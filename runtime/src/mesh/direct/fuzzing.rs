//! A fuzz target for encrypted frames that were modified in transit.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use futures::{AsyncReadExt, AsyncWriteExt};
use starling_testing::fuzzing::{decoder, socket_with};

use super::cipher::{CipherKeys, CipherStream};
use crate::fuzzing::block_on;

const PLAIN: &[u8] = b"three frames of a text, which arrives as it was sent or not at all";

/// Uses a Unix socket instead of TCP, since a fuzzer would exhaust the ports.
fn encrypted(socket: UnixStream) -> io::Result<CipherStream> {
    socket.set_nonblocking(true)?;
    let socket = tokio::net::TcpStream::from_std(OwnedFd::from(socket).into())?;
    Ok(CipherStream::new(socket, &CipherKeys { sending: [1; 32], receiving: [1; 32] }))
}

decoder!(encrypted_frames, "mesh", block_on(sent_frames()));

fn encrypted_frames(bytes: &[u8]) {
    block_on(async {
        let mut stream = encrypted(socket_with(bytes)).expect("a socket can be registered");
        // The buffer holds the last frame, and not the others.
        let (mut plain, mut buffer) = (Vec::new(), [0; 20]);
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            plain.extend_from_slice(&buffer[..count]);
        }
        assert!(PLAIN.starts_with(&plain));
    });
}

async fn sent_frames() -> io::Result<Vec<u8>> {
    let (local, mut remote) = UnixStream::pair()?;
    let (mut stream, mut bytes) = (encrypted(local)?, Vec::new());
    for frame in PLAIN.chunks(25) {
        stream.write_all(frame).await?;
    }
    stream.close().await?;
    remote.read_to_end(&mut bytes)?;
    Ok(bytes)
}
