//! Spawns the tasks that run in the background.

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// As [`spawn_on`], on the current runtime.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), future)
}

/// Runs a future on `runtime`. The future is boxed, so that tokio's code for spawned futures is compiled only once.
pub fn spawn_on(runtime: &Handle, future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let future: BoxFuture<'static, ()> = Box::pin(future);
    runtime.spawn(future)
}
