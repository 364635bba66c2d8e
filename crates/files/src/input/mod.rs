//! Input files of bags: lists them by path, pattern or URL, opens them and decompresses them.
//!
//! A reader fails if the file has changed since it was found. Local files are compared by size and time, objects in
//! stores by size, time and ETag. All functions block, so only tasks call them.

mod compression;
#[doc(hidden)]
mod decompress;
mod error;
#[doc(hidden)]
mod file;
#[doc(hidden)]
mod items;
#[doc(hidden)]
mod lines;
#[cfg(feature = "object-store")]
#[doc(hidden)]
pub mod remote;
#[cfg(feature = "object-store")]
#[doc(hidden)]
mod stores;
#[doc(hidden)]
mod write;

pub use compression::Compression;
#[doc(hidden)]
pub use compression::Packer;
#[doc(hidden)]
pub use decompress::unpacked;
pub use error::ReadError;
#[doc(hidden)]
pub use file::InputFile;
#[doc(hidden)]
pub use items::{ItemEnd, ItemScan};
#[doc(hidden)]
pub use lines::{LineRead, LineReader};
#[cfg(all(feature = "testing", feature = "object-store"))]
#[doc(hidden)]
pub use stores::set_environment;
#[doc(hidden)]
pub use write::write_new;
