//! The thread of a program's own actor, which exits when nothing runs on it any more.
//!
//! An arbiter cannot tell whether it has tasks. So the actor runs in a nested `LocalSet`, which also gets the actors and
//! futures that it starts, and completes with the last of them.

use std::time::Duration;

use actix::{Arbiter, ArbiterHandle};
use futures::future::LocalBoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::LocalSet;
use tokio::time::sleep;

use super::{CreateActor, StopRequest};

/// The bounds of the interval between two checks whether an arbiter is still in use, after its actor has ended.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Starts an actor on a new arbiter, to which the caller keeps no handle. If that `has_own_runtime`, the thread also
/// stays for the tasks of `tokio::spawn`.
pub(super) fn start(
    arbiter: ArbiterHandle,
    has_own_runtime: bool,
    create: CreateActor,
    stop: watch::Receiver<Option<StopRequest>>,
) {
    let start_actor = Box::new(move || drop(actix::spawn(run_until_stopped(create(), stop))));
    let (release, handle_released) = oneshot::channel::<()>();
    arbiter.spawn_fn(move || {
        actix::spawn(async move {
            // The sender sends nothing.
            let _ = handle_released.await;
            run_until_unused(start_actor, has_own_runtime).await;
        });
    });
    drop(arbiter);
    drop(release);
}

/// The request is awaited outside of the actor's context, where it would keep an actor without addresses alive.
async fn run_until_stopped(mut actor: LocalBoxFuture<'static, ()>, mut stop: watch::Receiver<Option<StopRequest>>) {
    let request = tokio::select! {
        biased;
        () = &mut actor => return,
        request = stop.wait_for(Option::is_some) => request.ok().and_then(|request| *request),
    };
    if request.is_some_and(|request| request.caller_thread != Some(std::thread::current().id())) {
        // This calls `stopping` and `stopped`.
        drop(actor);
    } else {
        drop(stop);
        actor.await;
    }
}

async fn run_until_unused(start_actor: Box<dyn FnOnce() + Send>, has_own_runtime: bool) {
    let arbiter = Arbiter::current();
    let unused = describe_unused(&arbiter).await;
    let tasks = LocalSet::new();
    tasks.spawn_local(async move { start_actor() });
    tasks.await;
    let Some(unused) = unused else { return };
    let mut interval = CHECK_INTERVAL_MIN;
    loop {
        sleep(interval).await;
        let has_tasks = has_own_runtime && Handle::current().metrics().num_alive_tasks() > 0;
        if !has_tasks && format!("{arbiter:?}") == unused {
            arbiter.stop();
            return;
        }
        interval = (2 * interval).min(CHECK_INTERVAL_MAX);
    }
}

/// The debug output of a handle that nobody else has used.
///
/// Tasks that come through an `ArbiterHandle` run outside the nested set. Only this output shows the number of the
/// handle's clones and of its commands so far. That is no promise of actix or tokio, so it is checked: with `None`, the
/// output misses either, and the thread must stay.
async fn describe_unused(arbiter: &ArbiterHandle) -> Option<String> {
    let before_command = format!("{arbiter:?}");
    let (command, executed) = oneshot::channel::<()>();
    arbiter.spawn_fn(move || drop(command));
    // The sender sends nothing.
    let _ = executed.await;
    let with_clone = format!("{:?}", arbiter.clone());
    let unused = format!("{arbiter:?}");
    (unused != before_command && unused != with_clone).then_some(unused)
}
