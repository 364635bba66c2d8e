//! Bags, data frames and files under one name. The code is in the crates that this one re-exports.

pub use starling_bag as bag;
pub use starling_bag::{Bag, BagError, csv_files as csv, stackexchange};
pub use starling_files as files;
pub use starling_files::input;
#[cfg(feature = "frame")]
pub use starling_frame as frame;
#[cfg(feature = "frame")]
pub use starling_frame::{functions, row};
