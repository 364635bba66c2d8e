//! The errors of this crate. Callers add the table's format and location.

/// The reason why a table cannot be read. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum LakeError {
    /// The crate was built without the feature `readers`.
    #[error("this binary cannot read its log: build it with the feature `lake` of `starling`")]
    NotBuilt,
    /// The table uses an unsupported feature of its format.
    #[error("{0} is not supported: export the rows to Parquet with the engine that wrote them")]
    Unsupported(String),
    /// The options do not select one snapshot.
    #[error("{0}")]
    NoSnapshot(String),
    /// The folder of an Iceberg table does not identify its current metadata file, for this reason.
    #[error(
        "the folder does not identify the current snapshot: {0}; pass the catalog's metadata_location in the option \
         metadata_file"
    )]
    Ambiguous(String),
    /// iceberg-rust cannot parse a metadata file.
    #[error("{file} cannot be parsed: {source}")]
    Metadata {
        /// The name of the file.
        file: String,
        /// The library's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The metadata contradicts itself or the format.
    #[error("the table is damaged: {0}")]
    Damaged(String),
    /// The store or a format's library failed.
    #[error(transparent)]
    Read(Box<dyn std::error::Error + Send + Sync>),
}

impl LakeError {
    pub(crate) fn read(error: impl std::error::Error + Send + Sync + 'static) -> LakeError {
        LakeError::Read(Box::new(error))
    }
}
