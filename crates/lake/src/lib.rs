//! Delta Lake and Iceberg tables: resolves a snapshot to its Parquet files, deleted rows and column mapping.
//!
//! ```text
//!  client:  LakeFormat::detect -> open -> Snapshot::files(filter) -> DataFile, with its DeletedRows
//!  worker:  rename_columns, for the footer of each file;  DeletedRows::selection
//! ```
//!
//! The formats' own libraries read logs and manifests. This crate reads no data file and does not know DataFusion: the
//! scans of `starling-frame` read the rows.

mod deleted;
#[cfg(feature = "readers")]
mod delta;
mod error;
mod filter;
mod format;
#[cfg(all(feature = "readers", any(test, feature = "fuzzing")))]
mod fuzzing;
#[cfg(feature = "readers")]
mod iceberg;
mod mapping;
mod names;
mod snapshot;
#[cfg(feature = "readers")]
mod types;
mod value;

use std::sync::Arc;

pub use deleted::DeletedRows;
pub use error::LakeError;
pub use filter::{Comparison, Filter, Value};
pub use format::LakeFormat;
pub use mapping::{ColumnMapping, Nesting, rebuild_field, rename_columns};
pub use names::is_iceberg_data_name;
pub use snapshot::{AsOf, DataFile, EqualityDeletes, Snapshot, SnapshotFiles, TableFolder};
pub use value::StoredValue;

/// Opens one snapshot of a table.
///
/// # Errors
/// The log cannot be read, has no such snapshot, or needs a feature that is not supported.
#[cfg_attr(not(feature = "readers"), expect(unused_variables))]
pub async fn open(format: LakeFormat, folder: TableFolder, as_of: AsOf) -> Result<Arc<dyn Snapshot>, LakeError> {
    match format {
        #[cfg(feature = "readers")]
        LakeFormat::Delta => Ok(Arc::new(delta::DeltaSnapshot::open(folder, as_of).await?)),
        #[cfg(feature = "readers")]
        LakeFormat::Iceberg => Ok(Arc::new(iceberg::IcebergSnapshot::open(folder, as_of).await?)),
        #[cfg(not(feature = "readers"))]
        LakeFormat::Delta | LakeFormat::Iceberg => Err(LakeError::NotBuilt),
        LakeFormat::Hudi => Err(LakeError::Unsupported("this table format".to_owned())),
    }
}
