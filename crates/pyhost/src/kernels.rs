//! Provides Python processes with the kernels for blocks of arrays.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

use starling_runtime::value::shared::SharedWriter;

/// A descriptor of the shared library, whose memory all processes share. Without it, they run NumPy's functions.
pub(crate) fn library() -> Option<OwnedFd> {
    static LIBRARY: OnceLock<Option<File>> = OnceLock::new();
    let library = LIBRARY.get_or_init(|| {
        write_library().inspect_err(|error| tracing::debug!(%error, "tasks get no kernels for arrays")).ok()
    });
    Some(library.as_ref()?.try_clone().ok()?.into())
}

fn write_library() -> io::Result<File> {
    let mut library = SharedWriter::create()?;
    library.write_all(starling_blocks::SHARED_LIBRARY)?;
    library.seal()
}
