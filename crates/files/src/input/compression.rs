//! Compression codecs, and a streaming compressor.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use super::error::ReadError;

/// The compression of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compression {
    /// Inferred from the file extension: `.gz`, `.zst`, `.bz2`, `.xz`, or none.
    #[default]
    ByName,
    /// No compression.
    None,
    /// gzip, in one or several members.
    Gzip,
    /// Zstandard, in one or several frames. Needs the feature `compression`.
    Zstd,
    /// bzip2, in one or several streams. Needs the feature `compression`.
    Bzip2,
    /// xz, in one or several streams. Needs the feature `compression`.
    Xz,
}

impl Compression {
    /// The compression of the file at `path`, which is never [`ByName`](Compression::ByName).
    pub fn of(self, path: &str) -> Compression {
        if self != Compression::ByName {
            return self;
        }
        let extension = path.rsplit_once('.').map_or("", |(_, extension)| extension).to_ascii_lowercase();
        match extension.as_str() {
            "gz" | "gzip" => Compression::Gzip,
            "zst" | "zstd" => Compression::Zstd,
            "bz2" => Compression::Bzip2,
            "xz" => Compression::Xz,
            _ => Compression::None,
        }
    }

    /// The name of the compression, for errors.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            Compression::ByName | Compression::None => "plain",
            Compression::Gzip => "gzip",
            Compression::Zstd => "zstd",
            Compression::Bzip2 => "bzip2",
            Compression::Xz => "xz",
        }
    }

    /// The file extension, including the dot.
    #[doc(hidden)]
    pub fn extension(self) -> &'static str {
        match self {
            Compression::ByName | Compression::None => "",
            Compression::Gzip => ".gz",
            Compression::Zstd => ".zst",
            Compression::Bzip2 => ".bz2",
            Compression::Xz => ".xz",
        }
    }

    /// Strips a compression extension from `name`.
    #[doc(hidden)]
    pub fn without_extension(name: &str) -> &str {
        let suffix = |compression: Compression| Some(compression.extension()).filter(|suffix| !suffix.is_empty());
        let codecs = [Compression::Gzip, Compression::Zstd, Compression::Bzip2, Compression::Xz];
        codecs.into_iter().filter_map(suffix).find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
    }

    /// Creates a compressor that writes to memory.
    #[doc(hidden)]
    pub fn pack(self) -> Result<Packer, ReadError> {
        let bytes = Vec::new();
        Ok(match self {
            Compression::ByName | Compression::None => Packer::Plain(bytes),
            Compression::Gzip => Packer::Gzip(flate2::write::GzEncoder::new(bytes, flate2::Compression::default())),
            #[cfg(feature = "compression")]
            Compression::Zstd => Packer::Zstd(zstd::Encoder::new(bytes, 0).map_err(|source| ReadError::Unpack {
                path: "a new file".into(),
                compression: "zstd",
                source,
            })?),
            #[cfg(feature = "compression")]
            Compression::Bzip2 => Packer::Bzip2(bzip2::write::BzEncoder::new(bytes, bzip2::Compression::default())),
            #[cfg(feature = "compression")]
            Compression::Xz => Packer::Xz(liblzma::write::XzEncoder::new(bytes, 6)),
            #[cfg(not(feature = "compression"))]
            other => return Err(other.no_feature()),
        })
    }

    #[cfg(not(feature = "compression"))]
    pub(super) fn no_feature(self) -> ReadError {
        ReadError::NoFeature { what: format!("compression by {}", self.name()), feature: "compression" }
    }
}

/// Compresses everything that is written to it.
#[doc(hidden)]
pub enum Packer {
    Plain(Vec<u8>),
    Gzip(flate2::write::GzEncoder<Vec<u8>>),
    #[cfg(feature = "compression")]
    Zstd(zstd::Encoder<'static, Vec<u8>>),
    #[cfg(feature = "compression")]
    Bzip2(bzip2::write::BzEncoder<Vec<u8>>),
    #[cfg(feature = "compression")]
    Xz(liblzma::write::XzEncoder<Vec<u8>>),
}

impl Packer {
    fn inner(&mut self) -> &mut dyn Write {
        match self {
            Packer::Plain(inner) => inner,
            Packer::Gzip(inner) => inner,
            #[cfg(feature = "compression")]
            Packer::Zstd(inner) => inner,
            #[cfg(feature = "compression")]
            Packer::Bzip2(inner) => inner,
            #[cfg(feature = "compression")]
            Packer::Xz(inner) => inner,
        }
    }

    /// Ends the compression and returns the output.
    pub fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Packer::Plain(inner) => Ok(inner),
            Packer::Gzip(inner) => inner.finish(),
            #[cfg(feature = "compression")]
            Packer::Zstd(inner) => inner.finish(),
            #[cfg(feature = "compression")]
            Packer::Bzip2(inner) => inner.finish(),
            #[cfg(feature = "compression")]
            Packer::Xz(inner) => inner.finish(),
        }
    }
}

impl Write for Packer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner().flush()
    }
}
