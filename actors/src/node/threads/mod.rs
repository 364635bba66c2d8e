//! The threads of a program's own actors.
//!
//! | started by | thread | tokio runtime |
//! |---|---|---|
//! | `start_actor`, or a spawned type that chooses nothing | `dedicated` | one of its own, which ends with the thread |
//! | [`Threads::Own`] | `dedicated` | `lasting_runtime` |
//! | [`Threads::Shared`], [`Threads::SharedByKey`] | one of the node's `pool` | `lasting_runtime` |
//!
//! An inline actor has no thread. It only shares the request to stop.

mod dedicated;
mod lasting_runtime;
mod pool;
mod program_system;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::thread::ThreadId;

use actix::dev::channel::AddressReceiver;
use actix::fut::{ActorFutureExt, wrap_future};
use actix::{Actor, ActorContext, Arbiter, ArbiterHandle, AsyncContext, Context, System};
use futures::future::LocalBoxFuture;
use starling_remote::{ActorLease, contain_panic};
use tokio::runtime::Runtime;
use tokio::sync::{oneshot, watch};
use tokio::task::LocalSet;
use tokio::time::{Instant, timeout_at};

use self::lasting_runtime::lasting_runtime;
use self::pool::Pool;
use self::program_system::{ProgramSystem, Systems};
use super::limits;

/// Where an actor runs.
///
/// With each choice, its sockets, timers and `tokio::spawn` belong to a runtime that lasts as long as the process. So a
/// connection that it opens for a shared pool keeps working while the actor is busy, and after it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Threads {
    /// On one of the node's shared threads, of which there is one for each core. Such an actor costs a few kilobytes. Its
    /// handlers must not block, since its neighbours would wait.
    Shared,
    /// On a thread of its own, where it may block.
    Own,
    /// As [`Shared`](Threads::Shared), and on the same thread as the node's other actors with this key. Messages between
    /// them wake no other thread, but they share one core. Consecutive keys are spread evenly over the threads.
    SharedByKey(u64),
}

impl Threads {
    /// [`SharedByKey`](Threads::SharedByKey) for a key of any type, such as the name of another actor.
    pub fn shared_by(key: impl Hash) -> Threads {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        Threads::SharedByKey(hasher.finish())
    }

    fn is_shared(self) -> bool {
        self != Threads::Own
    }
}

/// Creates an actor on its thread, and returns the future of its context.
type CreateActor = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

/// Starts and stops the actors of a node's program.
pub(crate) struct ActorThreads {
    /// The system of the node's internal actors, on whose thread arbiters are created.
    node_system: System,
    program_system: ProgramSystem,
    pool: Pool,
    /// Each dedicated actor has a receiver until it has stopped, and each thread of the pool until all of its actors have.
    stop: watch::Sender<Option<StopRequest>>,
}

/// Stops all actors, except the one that waits for that.
#[derive(Clone, Copy, Default)]
pub(crate) struct StopRequest {
    caller_thread: Option<ThreadId>,
    caller_task: Option<tokio::task::Id>,
}

impl StopRequest {
    /// A request that spares the actor in which this is called, if there is one.
    pub(crate) fn sparing_caller() -> StopRequest {
        StopRequest { caller_thread: Some(std::thread::current().id()), caller_task: tokio::task::try_id() }
    }
}

/// Dropping this ends all futures of a spawned actor, with its running handlers.
pub(crate) enum SpawnedGuard {
    Dedicated(ArbiterHandle),
    Shared { _running: oneshot::Sender<()> },
}

impl Drop for SpawnedGuard {
    fn drop(&mut self) {
        if let SpawnedGuard::Dedicated(arbiter) = self {
            arbiter.stop();
        }
    }
}

impl ActorThreads {
    pub(crate) fn new(node_system: System) -> Arc<ActorThreads> {
        let (program_system, pool, stop) = Default::default();
        Arc::new(ActorThreads { node_system, program_system, pool, stop })
    }

    /// Starts an actor on this mailbox. Without `threads` it gets a runtime of its own. With a lease, it runs only
    /// while that is valid.
    pub(crate) fn start<A: Actor<Context = Context<A>>>(
        &self,
        threads: Option<Threads>,
        mailbox: AddressReceiver<A>,
        lease: Option<ActorLease>,
        create_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> io::Result<()> {
        let create = move || -> LocalBoxFuture<'static, ()> {
            let mut context = Context::with_receiver(mailbox);
            if let Some(lease) = &lease {
                let forced_end = wrap_future::<_, A>(lease.clone().wait_for_forced_end());
                context.spawn(forced_end.map(|(), _, context: &mut Context<A>| context.stop()));
            }
            let actor = create_actor(&mut context);
            let running = context.into_future(actor);
            match (threads, lease) {
                (_, Some(lease)) => Box::pin(contain_panic(lease.pause_while_expired(running))),
                (Some(_), None) => Box::pin(contain_panic(running)),
                (None, None) => Box::pin(running),
            }
        };
        self.start_boxed(threads, Box::new(create))
    }

    fn start_boxed(&self, threads: Option<Threads>, create: CreateActor) -> io::Result<()> {
        if threads.is_some() && self.is_stopping() {
            return Err(node_has_stopped());
        }
        if let Some(threads) = threads.filter(|threads| threads.is_shared()) {
            return self.pool.start_actor(self, threads, create);
        }
        let (ready, created) = std::sync::mpsc::sync_channel(1);
        let systems = self.program_system.systems()?;
        self.node_system.arbiter().spawn_fn(move || drop(ready.send(new_arbiter(systems, threads))));
        let arbiter = created.recv().unwrap_or_else(|_| Err(node_has_stopped()))?;
        dedicated::start(arbiter, threads.is_none(), create, self.stop.subscribe());
        Ok(())
    }

    /// Runs the future of a spawned actor, which [`stop_actors`](ActorThreads::stop_actors) leaves alone. The error names
    /// the system's limit that was reached, if one was.
    pub(crate) async fn start_spawned(
        &self,
        threads: Option<Threads>,
        create: CreateActor,
    ) -> Result<SpawnedGuard, String> {
        if let Some(threads) = threads.filter(|threads| threads.is_shared()) {
            let (running, dropped) = oneshot::channel();
            let run = move || drop(actix::spawn(run_nested(create, dropped)));
            self.pool.run(self, threads, Box::new(run)).map_err(|error| limits::explain(&error))?;
            return Ok(SpawnedGuard::Shared { _running: running });
        }
        let (ready, created) = oneshot::channel();
        let systems = self.program_system.systems().map_err(|error| limits::explain(&error))?;
        self.node_system.arbiter().spawn_fn(move || {
            let checked = if threads.is_none() { limits::check_spare_descriptors() } else { Ok(()) };
            let arbiter = checked.and_then(|()| new_arbiter(systems, threads).map_err(|error| limits::explain(&error)));
            drop(ready.send(arbiter));
        });
        let arbiter = created.await.unwrap_or_else(|_| Err("the node is shutting down".to_owned()))?;
        arbiter.spawn_fn(move || drop(actix::spawn(create())));
        Ok(SpawnedGuard::Dedicated(arbiter))
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.borrow().is_some()
    }

    /// Completes when the node stops its actors. [`stop_actors`](ActorThreads::stop_actors) waits until the output is dropped.
    pub(crate) fn wait_for_stop_request(&self) -> impl Future<Output: Send + 'static> + Send + use<> {
        let mut stop = self.stop.subscribe();
        async move {
            // An error means that the node is gone.
            let _ = stop.wait_for(Option::is_some).await;
            stop
        }
    }

    /// Waits until one of the program's actors stops its actix system, and returns the exit code.
    pub(crate) async fn wait_for_system_stop(&self) -> i32 {
        self.program_system.wait_for_exit().await
    }

    /// Stops the actors, and waits for their `stopped`.
    pub(crate) async fn stop_actors(&self, request: StopRequest, deadline: Instant) {
        self.stop.send_replace(Some(request));
        if timeout_at(deadline, self.stop.closed()).await.is_err() {
            tracing::warn!(threads = self.stop.receiver_count(), "actors have not stopped in time");
        }
    }

    /// Ends all threads.
    pub(crate) fn close(&self) {
        self.pool.close();
        self.program_system.close();
    }
}

fn new_arbiter(systems: Systems, threads: Option<Threads>) -> io::Result<ArbiterHandle> {
    systems.start_arbiter(|| match threads {
        Some(_) => Arbiter::try_with_tokio_rt(enter_lasting_runtime),
        None => Arbiter::try_new(),
    })
}

/// Enters the runtime for the rest of this thread's life. An arbiter drops its futures after it has left its `block_on`,
/// and a pooled connection may call `tokio::spawn` when it is dropped.
fn enter_lasting_runtime() -> io::Result<&'static Runtime> {
    let runtime = lasting_runtime()?;
    std::mem::forget(runtime.enter());
    Ok(runtime)
}

/// Runs an actor in a set of its own, which also gets the futures that it starts, and drops them all at the end.
async fn run_nested(create: CreateActor, end: oneshot::Receiver<()>) {
    let tasks = LocalSet::new();
    tasks.spawn_local(async move { create().await });
    // The sender sends nothing.
    let _ = tasks.run_until(end).await;
}

fn node_has_stopped() -> io::Error {
    io::Error::other("the node has stopped, or is shutting down")
}
