//! Unpacks compressed files piece by piece, from a reader or from a stream.

use std::io::{self, BufRead, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use parking_lot::{Mutex, MutexGuard};

use super::compression::Compression;
use super::error::ReadError;
use crate::csv_parse::CsvError;

impl Compression {
    /// Unpacks `input`. If `input` returns [`io::ErrorKind::WouldBlock`], so does the result, and reading can go on
    /// later.
    #[doc(hidden)]
    pub fn unpack<'a>(self, input: impl BufRead + Send + 'a) -> Result<Box<dyn Read + Send + 'a>, ReadError> {
        Ok(match self {
            Compression::ByName | Compression::None => Box::new(input),
            Compression::Gzip => Box::new(Members::new(input)),
            #[cfg(feature = "compression")]
            Compression::Zstd => {
                Box::new(LazyZstdDecoder::Waiting { input: Some(Box::new(input)), window_log_max: window_log_max() })
            }
            #[cfg(feature = "compression")]
            Compression::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(input)),
            #[cfg(feature = "compression")]
            Compression::Xz => Box::new(liblzma::bufread::XzDecoder::new_multi_decoder(input)),
            #[cfg(not(feature = "compression"))]
            other => return Err(other.no_feature()),
        })
    }

    /// Converts an error of reading the file at `path`, which has this compression. Errors of stores keep their own
    /// text.
    #[doc(hidden)]
    pub fn io_error(self, path: &str, source: io::Error) -> ReadError {
        let path = path.to_owned();
        let source = match source.downcast::<ReadError>() {
            Ok(own) => return own,
            Err(other) => other,
        };
        match self {
            Compression::None | Compression::ByName => CsvError::Io { path, source }.into(),
            #[cfg(feature = "compression")]
            _ if source.get_ref().is_some_and(|source| source.is::<LongWindow>()) => {
                ReadError::Format { path, format: self.name(), message: source.to_string() }
            }
            packed => ReadError::Unpack { path, compression: packed.name(), source },
        }
    }
}

/// Unpacks the members of a gzip file one after the other. Ignores zeros after the last one, which tapes and disks add
/// as padding.
struct Members<R> {
    decoder: flate2::bufread::GzDecoder<MemberInput<R>>,
    is_between: bool,
}

/// An input that can be taken out of one member's decoder for the next one.
struct MemberInput<R>(Option<R>);

impl<R: BufRead> Read for MemberInput<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.as_mut().map_or(Ok(0), |input| input.read(buffer))
    }
}

impl<R: BufRead> BufRead for MemberInput<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.0.as_mut().map_or(Ok(&[]), BufRead::fill_buf)
    }

    fn consume(&mut self, nbytes: usize) {
        if let Some(input) = &mut self.0 {
            input.consume(nbytes);
        }
    }
}

impl<R: BufRead> Members<R> {
    fn new(input: R) -> Members<R> {
        Members { decoder: flate2::bufread::GzDecoder::new(MemberInput(Some(input))), is_between: false }
    }

    /// Moves to the next member. Returns false if there is none.
    fn next_member(&mut self) -> io::Result<bool> {
        let input = self.decoder.get_mut();
        loop {
            let bytes = input.fill_buf()?;
            if bytes.is_empty() {
                return Ok(false);
            }
            match bytes.iter().take_while(|byte| **byte == 0).count() {
                0 => break,
                zeros => input.consume(zeros),
            }
        }
        let input = MemberInput(input.0.take());
        self.decoder.reset(input);
        self.is_between = false;
        Ok(true)
    }
}

impl<R: BufRead> Read for Members<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            if self.is_between && !self.next_member()? {
                return Ok(0);
            }
            match self.decoder.read(buffer)? {
                0 => self.is_between = true,
                nread => return Ok(nread),
            }
        }
        Ok(0)
    }
}

/// A decoder of zstd that starts with the first read, since starting it may fail.
#[cfg(feature = "compression")]
enum LazyZstdDecoder<'a> {
    Waiting { input: Option<Box<dyn BufRead + Send + 'a>>, window_log_max: u32 },
    Started { decoder: zstd::Decoder<'a, Box<dyn BufRead + Send + 'a>>, window_log_max: u32 },
}

/// The error for a valid file whose compression window is too long for this node.
#[cfg(feature = "compression")]
#[derive(Debug, thiserror::Error)]
#[error(
    "its compression window is longer than this node allows, which is {} MiB, a quarter of its memory limit; set \
     --memory-limit higher, or compress the file again with `zstd --long={window_log_max}` or less",
    (1_u64 << window_log_max) >> 20
)]
struct LongWindow {
    window_log_max: u32,
}

/// The binary logarithm of the longest window that is unpacked, since the window is held in memory: a quarter of the
/// memory limit, and at least what `zstd` itself accepts by default.
#[cfg(feature = "compression")]
fn window_log_max() -> u32 {
    let limit = starling_client::CurrentNode::get().map(|node| node.memory().limit);
    let memory = limit.filter(|limit| *limit > 0).unwrap_or_else(starling_runtime::memory::of_machine);
    (memory / 4).checked_ilog2().unwrap_or(0).clamp(27, 31)
}

#[cfg(feature = "compression")]
impl Read for LazyZstdDecoder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let LazyZstdDecoder::Waiting { input, window_log_max } = self
            && let Some(input) = input.take()
        {
            let window_log_max = *window_log_max;
            let mut decoder = zstd::Decoder::with_buffer(input)?;
            decoder.window_log_max(window_log_max)?;
            *self = LazyZstdDecoder::Started { decoder, window_log_max };
        }
        match self {
            LazyZstdDecoder::Started { decoder, window_log_max } => decoder.read(buffer).map_err(|error| {
                let is_long = error.to_string().contains("too much memory");
                if is_long { io::Error::other(LongWindow { window_log_max: *window_log_max }) } else { error }
            }),
            LazyZstdDecoder::Waiting { .. } => Err(io::Error::other("the decoder could not be started")),
        }
    }
}

/// Unpacks a stream as its pieces arrive, without blocking the thread.
pub fn unpacked<E: From<io::Error> + Send + 'static>(
    compression: Compression,
    packed: BoxStream<'static, Result<Bytes, E>>,
) -> Result<BoxStream<'static, Result<Bytes, E>>, ReadError> {
    /// The number of bytes that are unpacked at once.
    const UNPACKED_BYTES: usize = 256 << 10;
    let next_piece = PackedPiece::default();
    let decoder = compression.unpack(PackedInput { next_piece: next_piece.clone(), piece: Bytes::new() })?;
    let unpacked = stream::try_unfold((packed, decoder), move |(mut packed, mut decoder)| {
        let next_piece = next_piece.clone();
        async move {
            let mut buffer = BytesMut::zeroed(UNPACKED_BYTES);
            loop {
                match decoder.read(&mut buffer) {
                    Ok(0) => return Ok(None),
                    Ok(nread) => {
                        buffer.truncate(nread);
                        return Ok(Some((buffer.freeze(), (packed, decoder))));
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        next_piece.set(packed.next().await.transpose()?);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }
    });
    Ok(unpacked.boxed())
}

/// The next piece for the decoder: `None` until there is one, and an empty piece at the end of the stream.
#[derive(Clone, Default)]
struct PackedPiece(Arc<Mutex<Option<Bytes>>>);

impl PackedPiece {
    fn lock(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.0.lock()
    }

    fn set(&self, piece: Option<Bytes>) {
        // An empty piece within the stream is not its end, so it is dropped.
        *self.lock() = match piece {
            Some(piece) if piece.is_empty() => None,
            piece => Some(piece.unwrap_or_default()),
        };
    }
}

/// The decoder's input, which takes the pieces of a [`PackedPiece`].
struct PackedInput {
    next_piece: PackedPiece,
    piece: Bytes,
}

impl BufRead for PackedInput {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.piece.is_empty() {
            let mut next_piece = self.next_piece.lock();
            match next_piece.take() {
                Some(piece) if piece.is_empty() => *next_piece = Some(piece),
                Some(piece) => self.piece = piece,
                None => return Err(io::ErrorKind::WouldBlock.into()),
            }
        }
        Ok(&self.piece)
    }

    fn consume(&mut self, nbytes: usize) {
        self.piece.advance(nbytes.min(self.piece.len()));
    }
}

impl Read for PackedInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let nread = self.fill_buf()?.read(buffer)?;
        self.consume(nread);
        Ok(nread)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn zeros_behind_members_of_gzip_are_passed_over_and_nothing_else_is() {
        let member = |text: &[u8]| {
            let mut packer = Compression::Gzip.pack().unwrap();
            packer.write_all(text).unwrap();
            packer.finish().unwrap()
        };
        let unpack = |packed: &[u8]| {
            let mut text = Vec::new();
            // With one byte at a time each part of a member comes at the end of the buffer.
            let input = io::BufReader::with_capacity(1, packed);
            Compression::Gzip.unpack(input).unwrap().read_to_end(&mut text).map(|_| text)
        };
        let zeros = vec![0; 1000];
        let packed = [member(b"one "), member(b""), zeros.clone(), member(b"two"), zeros].concat();
        assert_eq!(unpack(&packed).unwrap(), b"one two");
        assert_eq!(unpack(&member(b"")).unwrap(), b"");
        assert!(unpack(&[member(b"one"), b"other".to_vec()].concat()).is_err());
        assert!(unpack(b"").is_err());
    }

    /// A frame of zstd that holds `text` uncompressed, and asks for a window of `2^window_log` bytes.
    #[cfg(feature = "compression")]
    fn frame(window_log: u8, text: &[u8]) -> Vec<u8> {
        let block = ((text.len() as u32) << 3 | 1).to_le_bytes();
        [&[0x28, 0xb5, 0x2f, 0xfd, 0, (window_log - 10) << 3], &block[..3], text].concat()
    }

    #[cfg(feature = "compression")]
    #[test]
    fn windows_of_zstd_are_as_long_as_memory_allows() {
        let unpack = |packed: &[u8], window_log_max| {
            let mut text = String::new();
            LazyZstdDecoder::Waiting { input: Some(Box::new(packed)), window_log_max }
                .read_to_string(&mut text)
                .map(|_| text)
        };
        let packed = [frame(28, b"one "), frame(12, b"two")].concat();
        assert_eq!(unpack(&packed, 28).unwrap(), "one two");
        let error = unpack(&packed, 27).unwrap_err().to_string();
        assert!(error.contains("128 MiB") && error.contains("--long=27"), "{error}");
    }
}
