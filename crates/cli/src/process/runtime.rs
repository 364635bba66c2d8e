//! The async runtime of a command.

use std::pin::Pin;

use crate::error::CliError;

/// The number of threads that read and write the mesh's streams: one for every 4 cores, from 1 to 8. One thread
/// encrypts about 0.6 GB/s. More threads would take cores from the tasks, and be woken for single messages.
pub(crate) fn io_threads() -> usize {
    const CORES_PER_THREAD: usize = 4;
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (cores / CORES_PER_THREAD).clamp(1, 8)
}

pub(crate) fn start_runtime(threads: usize) -> Result<tokio::runtime::Runtime, CliError> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(threads).enable_all().build().map_err(CliError::Runtime)
}

/// Runs a command to completion on a new runtime.
pub(crate) fn block_on<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = start_runtime(io_threads())?;
    // Boxed, so that tokio's code is compiled once for each type of result, and not for each command.
    let command: Pin<Box<dyn Future<Output = _> + '_>> = Box::pin(command);
    let outcome = runtime.block_on(command);
    // Tasks of user code may still run. The command does not wait for them.
    runtime.shutdown_background();
    outcome
}
