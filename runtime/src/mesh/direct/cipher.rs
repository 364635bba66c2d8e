//! An AES-256-GCM record layer over TCP, with large frames.
//!
//! Each direction has its own key, and the nonce is a frame counter, so the reader detects modified, dropped, replayed
//! and reflected frames. After [`FRAMES_PER_KEY`] frames, both sides derive the next key from the current one.
//!
//! ```text
//! frame:  number of encrypted bytes, u32, authenticated | tag, 16 bytes | encrypted bytes
//! ```
//!
//! The tag comes first, so that the ciphertext can be received into its final buffer and decrypted in place.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead, AsyncWrite};
use hmac::Mac;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, Nonce, Tag, UnboundKey};
use tokio::io::ReadBuf;
use tokio::net::TcpStream;

use crate::secret::hmac;

/// The largest number of bytes in a frame. A frame stays in the cache of a core while it is encrypted and copied.
const PLAIN_BYTES_MAX: usize = 256 * 1024;

/// The number of frames with one key: at most 16 GiB, where RFC 8446 (section 5.5) allows about 360 GiB.
const FRAMES_PER_KEY: u64 = 1 << 16;

const LENGTH_BYTES: usize = 4;

const HEADER_BYTES: usize = LENGTH_BYTES + MAX_TAG_LEN;

/// The keys of the two directions, as one side sees them.
pub(super) struct CipherKeys {
    pub(super) sending: [u8; 32],
    pub(super) receiving: [u8; 32],
}

/// One direction's present key, and the number of frames so far.
struct FrameCipher {
    key: LessSafeKey,
    key_bytes: [u8; 32],
    frames: u64,
}

impl FrameCipher {
    fn new(key_bytes: [u8; 32], frames: u64) -> FrameCipher {
        let key = UnboundKey::new(&AES_256_GCM, &key_bytes).expect("AES-256 takes 32 bytes");
        FrameCipher { key: LessSafeKey::new(key), key_bytes, frames }
    }

    /// The nonce of the next frame. Rekeys first if that is due.
    fn next_frame(&mut self) -> Nonce {
        if self.frames > 0 && self.frames.is_multiple_of(FRAMES_PER_KEY) {
            let next = hmac(&self.key_bytes).chain_update(b"starling blocks, next key");
            *self = FrameCipher::new(next.finalize().into_bytes().into(), self.frames);
        }
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&self.frames.to_le_bytes());
        // The counter lasts for centuries at any network speed.
        self.frames += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// The receiving direction.
struct FrameReader {
    cipher: FrameCipher,
    /// The header of the frame that is being received.
    header: [u8; HEADER_BYTES],
    /// The number of bytes of that frame received so far, including the header.
    received: usize,
}

impl FrameReader {
    /// Receives the rest of a frame's header, and returns the payload length. `None` at EOF.
    fn poll_header(&mut self, socket: &mut TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<Option<usize>>> {
        while self.received < HEADER_BYTES {
            let count = ready!(poll_some(socket, cx, &mut self.header[self.received..]))?;
            if count == 0 {
                let is_between_frames = self.received == 0;
                let eof = if is_between_frames { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
                return Poll::Ready(eof);
            }
            self.received += count;
        }
        let length = self.header.first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize);
        let is_valid = (1..=PLAIN_BYTES_MAX).contains(&length);
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "a frame has an impossible length");
        Poll::Ready(is_valid.then_some(Some(length)).ok_or_else(invalid))
    }

    /// Receives the entire payload, and decrypts it in place.
    fn poll_bytes(&mut self, socket: &mut TcpStream, cx: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<()>> {
        while self.received < HEADER_BYTES + bytes.len() {
            let count = ready!(poll_some(socket, cx, &mut bytes[self.received - HEADER_BYTES..]))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            self.received += count;
        }
        self.received = 0;
        let nonce = self.cipher.next_frame();
        let (length, tag) = self.header.split_at(LENGTH_BYTES);
        let key = &self.cipher.key;
        let decrypted = Tag::try_from(tag)
            .and_then(|tag| key.open_in_place_separate_tag(nonce, Aad::from(length), tag, bytes, 0..).map(drop));
        let auth_error = |_| io::Error::new(io::ErrorKind::InvalidData, "a frame failed authentication");
        Poll::Ready(decrypted.map_err(auth_error))
    }
}

/// Reads the available bytes, and returns their count.
fn poll_some(socket: &mut TcpStream, cx: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
    let mut buffer = ReadBuf::new(bytes);
    ready!(tokio::io::AsyncRead::poll_read(Pin::new(socket), cx, &mut buffer))?;
    Poll::Ready(Ok(buffer.filled().len()))
}

/// An encrypted connection.
pub(crate) struct CipherStream {
    socket: TcpStream,
    send_cipher: FrameCipher,
    /// The frame being sent, and the number of its bytes already written.
    outgoing: Vec<u8>,
    sent: usize,
    incoming: FrameReader,
    /// The plaintext of a frame that did not fit in the caller's buffer, and its unread range.
    plaintext: Vec<u8>,
    unread: Range<usize>,
}

impl CipherStream {
    pub(super) fn new(socket: TcpStream, keys: &CipherKeys) -> CipherStream {
        let cipher = FrameCipher::new(keys.receiving, 0);
        CipherStream {
            socket,
            send_cipher: FrameCipher::new(keys.sending, 0),
            outgoing: Vec::with_capacity(HEADER_BYTES + PLAIN_BYTES_MAX),
            sent: 0,
            incoming: FrameReader { cipher, header: [0; HEADER_BYTES], received: 0 },
            plaintext: Vec::new(),
            unread: 0..0,
        }
    }

    /// Makes `bytes` the next frame to send.
    fn seal(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = (bytes.len() as u32).to_le_bytes();
        self.outgoing.extend_from_slice(&length);
        self.outgoing.extend_from_slice(&[0; MAX_TAG_LEN]);
        self.outgoing.extend_from_slice(bytes);
        let nonce = self.send_cipher.next_frame();
        let (header, bytes) = self.outgoing.split_at_mut(HEADER_BYTES);
        let Ok(tag) = self.send_cipher.key.seal_in_place_separate_tag(nonce, Aad::from(length), bytes) else {
            // The buffer may still hold plaintext, which must not be sent.
            self.outgoing.clear();
            return Err(io::Error::other("a frame could not be encrypted"));
        };
        header[LENGTH_BYTES..].copy_from_slice(tag.as_ref());
        Ok(())
    }

    /// Writes the rest of the frame that is being sent.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.outgoing.len() {
            let socket = Pin::new(&mut self.socket);
            let count = ready!(tokio::io::AsyncWrite::poll_write(socket, cx, &self.outgoing[self.sent..]))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += count;
        }
        self.outgoing.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for CipherStream {
    /// Reads at most one frame, and decrypts it in `buf` if it fits. After `Pending`, the next call must therefore pass
    /// the same buffer with its contents intact, as `read_exact` and `BufReader` do. Otherwise authentication fails.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let CipherStream { socket, incoming, plaintext, unread, .. } = self.get_mut();
        if Range::is_empty(unread) {
            let Some(length) = ready!(incoming.poll_header(socket, cx))? else { return Poll::Ready(Ok(0)) };
            if let Some(bytes) = buf.get_mut(..length) {
                return incoming.poll_bytes(socket, cx, bytes).map_ok(|()| length);
            }
            plaintext.resize(length, 0);
            ready!(incoming.poll_bytes(socket, cx, plaintext))?;
            *unread = 0..length;
        }
        let count = unread.len().min(buf.len());
        buf[..count].copy_from_slice(&plaintext[unread.start..unread.start + count]);
        unread.start += count;
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for CipherStream {
    /// Accepts bytes once the previous frame is sent. The last frame needs a flush.
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        if buf.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let count = buf.len().min(PLAIN_BYTES_MAX);
        self.seal(&buf[..count])?;
        match self.poll_send(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(count)),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        tokio::io::AsyncWrite::poll_shutdown(Pin::new(&mut self.socket), cx)
    }
}

#[cfg(test)]
#[path = "cipher_tests.rs"]
mod tests;
