//! The tokio runtime of light actors. It belongs to the process, since their sockets may outlive them and their node.

use std::io;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

/// Starts the runtime at the first call. Its workers drive I/O and timers, so those never wait for a handler.
pub(super) fn lasting_runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    static STARTING: Mutex<()> = Mutex::new(());

    let _starting = STARTING.lock();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime);
    }
    let runtime = Builder::new_multi_thread().thread_name("actors-io").enable_all().build()?;
    Ok(RUNTIME.get_or_init(|| runtime))
}
