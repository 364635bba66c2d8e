//! The threads that a node's light actors share. They start with the first such actor, and end with the node.
//!
//! A thread is no ordinary arbiter, which any actor could end with `Arbiter::current().stop()`. It has a
//! system of its own, whose arbiter is merely one of its tasks.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use actix_rt::System;
use parking_lot::Mutex;
use slab::Slab;
use starling_remote::share_thread;
use starling_runtime::inbox::Inbox;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::AbortHandle;

use super::lasting_runtime::lasting_runtime;
use super::{ActorThreads, CreateActor, StopRequest, Threads, node_has_stopped};

#[derive(Default)]
pub(super) struct Pool(Mutex<PoolState>);

#[derive(Default)]
struct PoolState {
    threads: Vec<PoolThread>,
    /// The number of jobs without a key so far. The threads get them in turn.
    jobs: u64,
    is_closed: bool,
}

struct PoolThread {
    /// Each job stands for an actor, so the program's actors bound this queue.
    jobs: Inbox<Job>,
    /// Dropping this ends the thread.
    _running: oneshot::Sender<()>,
}

enum Job {
    /// An actor that stops when the node shuts down.
    Actor(CreateActor),
    Function(Box<dyn FnOnce() + Send>),
}

impl Pool {
    pub(super) fn start_actor(&self, node: &ActorThreads, threads: Threads, create: CreateActor) -> io::Result<()> {
        self.submit(node, threads, Job::Actor(create))
    }

    pub(super) fn run(
        &self,
        node: &ActorThreads,
        threads: Threads,
        function: Box<dyn FnOnce() + Send>,
    ) -> io::Result<()> {
        self.submit(node, threads, Job::Function(function))
    }

    fn submit(&self, node: &ActorThreads, threads: Threads, job: Job) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.is_closed {
            return Err(node_has_stopped());
        }
        if state.threads.is_empty() {
            let count = std::thread::available_parallelism().map_or(1, usize::from);
            state.threads = (0..count).map(|number| PoolThread::start(node, number)).collect::<io::Result<_>>()?;
        }
        let key = if let Threads::SharedByKey(key) = threads {
            key
        } else {
            state.jobs += 1;
            state.jobs
        };
        let index = key % state.threads.len() as u64;
        state.threads[index as usize].jobs.push(job);
        Ok(())
    }

    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let threads = std::mem::take(&mut state.threads);
        // Jobs that have not run are dropped with these, and may be the program's code.
        drop(state);
        drop(threads);
    }
}

impl PoolThread {
    fn start(node: &ActorThreads, number: usize) -> io::Result<PoolThread> {
        let has_jobs = Arc::new(Notify::new());
        let jobs = Inbox::new(usize::MAX, {
            let has_jobs = has_jobs.clone();
            move || has_jobs.notify_one()
        });
        let (running, closed) = oneshot::channel();
        let work = ThreadWork { jobs: jobs.clone(), has_jobs, stop: node.stop.subscribe(), closed };
        let (runtime, system) = (lasting_runtime()?, node.program_system.systems()?.program);
        std::thread::Builder::new().name(format!("actors-{number}")).spawn(move || work.run(runtime, system))?;
        Ok(PoolThread { jobs, _running: running })
    }
}

/// What a thread of the pool waits for.
struct ThreadWork {
    jobs: Inbox<Job>,
    has_jobs: Arc<Notify>,
    stop: watch::Receiver<Option<StopRequest>>,
    closed: oneshot::Receiver<()>,
}

impl ThreadWork {
    fn run(self, runtime: &'static Runtime, program_system: System) {
        let ThreadWork { jobs, has_jobs, stop, closed } = self;
        // Actors are dropped with the runner, and their `stopped` may use the runtime.
        let _entered = runtime.enter();
        let runner = System::with_tokio_rt(|| runtime);
        // All actors of a node find the same system services.
        System::set_current(program_system.clone());
        let actors = Rc::new(RunningActors::default());
        runner.block_on(async {
            // Until it returns, `block_on` makes the runner's own system the current one.
            System::set_current(program_system);
            // Tasks of their own, since this future is polled after each round of the others.
            actix::spawn(run_jobs(jobs.clone(), has_jobs, actors.clone()));
            actix::spawn(stop_on_request(jobs, stop, actors));
            tokio::select! {
                biased;
                never = share_thread() => match never {},
                _ = closed => {}
            }
        });
    }
}

/// The actors of a thread.
#[derive(Default)]
struct RunningActors {
    tasks: RefCell<Slab<AbortHandle>>,
    has_ended: Notify,
}

/// Removes an actor from its thread's list, once its `stopped` has run.
struct RunningGuard {
    actors: Rc<RunningActors>,
    key: usize,
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let task = self.actors.tasks.borrow_mut().try_remove(self.key);
        drop(task);
        self.actors.has_ended.notify_one();
    }
}

async fn run_jobs(jobs: Inbox<Job>, has_jobs: Arc<Notify>, actors: Rc<RunningActors>) {
    loop {
        has_jobs.notified().await;
        start_jobs(&jobs, &actors);
    }
}

fn start_jobs(jobs: &Inbox<Job>, actors: &Rc<RunningActors>) {
    let mut batch = Vec::new();
    jobs.take(&mut batch);
    for job in batch {
        match job {
            Job::Function(function) => function(),
            Job::Actor(create) => {
                let guard = RunningGuard { actors: actors.clone(), key: actors.tasks.borrow().vacant_key() };
                let task = actix::spawn(run_actor(create, guard));
                actors.tasks.borrow_mut().insert(task.abort_handle());
            }
        }
    }
}

async fn run_actor(create: CreateActor, _guard: RunningGuard) {
    create().await;
}

/// The node waits until `stop` is dropped.
async fn stop_on_request(jobs: Inbox<Job>, mut stop: watch::Receiver<Option<StopRequest>>, actors: Rc<RunningActors>) {
    let Some(request) = stop.wait_for(Option::is_some).await.ok().and_then(|request| *request) else { return };
    start_jobs(&jobs, &actors);
    // Tasks run in their order. So each actor has been created once this one has run.
    let _ = actix::spawn(async {}).await;
    let mut spared = 0;
    for (_, task) in actors.tasks.borrow().iter() {
        if request.caller_task == Some(task.id()) {
            spared += 1;
        } else {
            // Dropping an actor calls `stopping` and `stopped`.
            task.abort();
        }
    }
    while actors.tasks.borrow().len() > spared {
        actors.has_ended.notified().await;
    }
}
