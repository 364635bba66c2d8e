//! Finds files by path, pattern or URL, opens them and unpacks them, for bags.
//!
//! A reader fails if the file has changed since it was found. Local files are compared by size and time, objects in
//! stores by size, time and ETag. All functions block, so only tasks call them.

mod compression;
mod error;
mod file;
mod items;
mod lines;
#[cfg(feature = "object-store")]
pub(crate) mod remote;
#[cfg(feature = "object-store")]
mod stores;
mod unpack;
mod write;

pub use compression::Compression;
pub(crate) use compression::Packer;
pub use error::ReadError;
pub(crate) use file::InputFile;
pub(crate) use items::{ItemEnd, ItemScan};
pub(crate) use lines::{LineRead, LineReader};
#[cfg(all(feature = "testing", feature = "object-store"))]
pub(crate) use stores::set_environment;
pub(crate) use unpack::unpacked;
pub(crate) use write::write_new;
