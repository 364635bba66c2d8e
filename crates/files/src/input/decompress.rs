//! Streaming decompression, from a reader or from an async stream.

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
    /// Decompresses `input`. [`io::ErrorKind::WouldBlock`] is passed through, and reading can resume after it.
    #[doc(hidden)]
    pub fn unpack<'a>(self, input: impl BufRead + Send + 'a) -> Result<Box<dyn Read + Send + 'a>, ReadError> {
        Ok(match self {
            Compression::ByName | Compression::None => Box::new(input),
            Compression::Gzip => Box::new(MultiGzDecoder::new(input)),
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
            Ok(read_error) => return read_error,
            Err(other) => other,
        };
        match self {
            Compression::None | Compression::ByName => CsvError::Io { path, source }.into(),
            #[cfg(feature = "compression")]
            _ if source.get_ref().is_some_and(|source| source.is::<WindowTooLarge>()) => {
                ReadError::Format { path, format: self.name(), message: source.to_string() }
            }
            compressed => ReadError::Unpack { path, compression: compressed.name(), source },
        }
    }
}

/// A multi-member gzip decoder. Ignores trailing zeros, which tapes and disks add as padding.
struct MultiGzDecoder<R> {
    decoder: flate2::bufread::GzDecoder<MemberInput<R>>,
    is_between_members: bool,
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

impl<R: BufRead> MultiGzDecoder<R> {
    fn new(input: R) -> MultiGzDecoder<R> {
        MultiGzDecoder { decoder: flate2::bufread::GzDecoder::new(MemberInput(Some(input))), is_between_members: false }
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
        self.is_between_members = false;
        Ok(true)
    }
}

impl<R: BufRead> Read for MultiGzDecoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            if self.is_between_members && !self.next_member()? {
                return Ok(0);
            }
            match self.decoder.read(buffer)? {
                0 => self.is_between_members = true,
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
struct WindowTooLarge {
    window_log_max: u32,
}

/// The base-2 logarithm of the largest accepted window, which is held in memory: a quarter of the memory limit, and at
/// least the default of `zstd`.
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
                let is_window_too_large = error.to_string().contains("too much memory");
                if is_window_too_large {
                    io::Error::other(WindowTooLarge { window_log_max: *window_log_max })
                } else {
                    error
                }
            }),
            LazyZstdDecoder::Waiting { .. } => Err(io::Error::other("the decoder could not be started")),
        }
    }
}

/// Decompresses a stream as its chunks arrive, without blocking the thread.
pub fn unpacked<E: From<io::Error> + Send + 'static>(
    compression: Compression,
    compressed: BoxStream<'static, Result<Bytes, E>>,
) -> Result<BoxStream<'static, Result<Bytes, E>>, ReadError> {
    /// The size of the output buffer.
    const OUTPUT_BYTES: usize = 256 << 10;
    let next_chunk = ChunkSlot::default();
    let decoder = compression.unpack(ChunkReader { next_chunk: next_chunk.clone(), chunk: Bytes::new() })?;
    let decompressed = stream::try_unfold((compressed, decoder), move |(mut compressed, mut decoder)| {
        let next_chunk = next_chunk.clone();
        async move {
            let mut buffer = BytesMut::zeroed(OUTPUT_BYTES);
            loop {
                match decoder.read(&mut buffer) {
                    Ok(0) => return Ok(None),
                    Ok(nread) => {
                        buffer.truncate(nread);
                        return Ok(Some((buffer.freeze(), (compressed, decoder))));
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        next_chunk.set(compressed.next().await.transpose()?);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }
    });
    Ok(decompressed.boxed())
}

/// The next chunk for the decoder: `None` until one arrives, and an empty chunk at the end of the stream.
#[derive(Clone, Default)]
struct ChunkSlot(Arc<Mutex<Option<Bytes>>>);

impl ChunkSlot {
    fn lock(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.0.lock()
    }

    fn set(&self, chunk: Option<Bytes>) {
        // An empty chunk within the stream would signal its end, so it is dropped.
        *self.lock() = match chunk {
            Some(chunk) if chunk.is_empty() => None,
            chunk => Some(chunk.unwrap_or_default()),
        };
    }
}

/// The decoder's input, which consumes the chunks of a [`ChunkSlot`].
struct ChunkReader {
    next_chunk: ChunkSlot,
    chunk: Bytes,
}

impl BufRead for ChunkReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.chunk.is_empty() {
            let mut next_chunk = self.next_chunk.lock();
            match next_chunk.take() {
                Some(chunk) if chunk.is_empty() => *next_chunk = Some(chunk),
                Some(chunk) => self.chunk = chunk,
                None => return Err(io::ErrorKind::WouldBlock.into()),
            }
        }
        Ok(&self.chunk)
    }

    fn consume(&mut self, nbytes: usize) {
        self.chunk.advance(nbytes.min(self.chunk.len()));
    }
}

impl Read for ChunkReader {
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
    fn gzip_ignores_only_trailing_zeros() {
        let member = |text: &[u8]| {
            let mut compressor = Compression::Gzip.pack().unwrap();
            compressor.write_all(text).unwrap();
            compressor.finish().unwrap()
        };
        let unpack = |compressed: &[u8]| {
            let mut text = Vec::new();
            // With one byte at a time each part of a member comes at the end of the buffer.
            let input = io::BufReader::with_capacity(1, compressed);
            Compression::Gzip.unpack(input).unwrap().read_to_end(&mut text).map(|_| text)
        };
        let zeros = vec![0; 1000];
        let compressed = [member(b"one "), member(b""), zeros.clone(), member(b"two"), zeros].concat();
        assert_eq!(unpack(&compressed).unwrap(), b"one two");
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
    fn zstd_window_is_bounded_by_memory() {
        let unpack = |compressed: &[u8], window_log_max| {
            let mut text = String::new();
            LazyZstdDecoder::Waiting { input: Some(Box::new(compressed)), window_log_max }
                .read_to_string(&mut text)
                .map(|_| text)
        };
        let compressed = [frame(28, b"one "), frame(12, b"two")].concat();
        assert_eq!(unpack(&compressed, 28).unwrap(), "one two");
        let error = unpack(&compressed, 27).unwrap_err().to_string();
        assert!(error.contains("128 MiB") && error.contains("--long=27"), "{error}");
    }
}
