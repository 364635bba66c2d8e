//! The errors of this crate. Callers add the table's format and location.

/// The reason why a table cannot be read. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum LakeError {
    /// The program has no readers.
    #[error("this program cannot read its log: build it with the feature `lake` of `starling`")]
    NotBuilt,
    /// The table uses this feature of its format.
    #[error("{0} is not supported: export the rows to Parquet with the engine that wrote them")]
    Unsupported(String),
    /// The options do not select one snapshot.
    #[error("{0}")]
    NoSnapshot(String),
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
