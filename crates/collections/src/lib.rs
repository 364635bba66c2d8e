//! Re-exports bags, files and data frames, for programs that depend on this crate. No crate of Starling does.
//!
//! ```
//! use starling_collections::{Bag, BagError, bag, csv, files, input, stackexchange};
//! #[cfg(feature = "frame")]
//! use starling_collections::{frame, functions, row};
//! ```

pub use starling_bag as bag;
pub use starling_bag::{Bag, BagError, csv_files as csv, stackexchange};
pub use starling_files as files;
pub use starling_files::input;
#[cfg(feature = "frame")]
pub use starling_frame as frame;
#[cfg(feature = "frame")]
pub use starling_frame::{functions, row};
