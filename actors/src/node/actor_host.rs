//! Hosts a node's actors: an actix system for the node, and an arbiter for each actor.
//!
//! The node brings its own `System` thread, so that it can be embedded in any tokio service. Each [`NodeActor`] has an
//! arbiter to itself, so that no actor waits for another. If an actor panics, the node ends.
//!
//! **In place.** A wake-up across threads costs more than most inputs do. So the thread that adds to the inbox of an
//! idle actor runs the actor at once, and the arbiter is not woken. Inputs that are added while a thread runs the actor
//! are taken by that thread. After [`ROUNDS_IN_PLACE`] rounds it hands the actor over to the arbiter, and returns to
//! its own work. Two threads never run one actor at the same time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use actix::{Actor, Addr, Arbiter, ArbiterHandle, AsyncContext, Context, Handler, Message, System};
use futures::FutureExt;
use parking_lot::Mutex;
use starling_runtime::inbox::Inbox;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::limits;

/// The largest number of rounds in which a thread runs an actor in place.
const ROUNDS_IN_PLACE: u32 = 16;

/// The time between two ticks of an actor that has not [needed](NodeActor::needs_ticks) any for as long.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// An actor of a node, without its actix side, which this module hides. The actor takes its inputs one after the other,
/// and then performs the effects of all of them together. It must not block, and must not depend on the thread that
/// runs it.
pub(crate) trait NodeActor: Send + 'static {
    /// The type of the actor's inputs.
    type Input: Send + 'static;
    /// The time between two ticks; `None` for an actor without ticks.
    const TICK: Option<Duration> = None;
    /// True if the actor may run on the threads that add to its inbox.
    const IN_PLACE: bool = true;

    /// Takes one input.
    fn input(&mut self, input: Self::Input);

    /// Performs the effects. Called after the last of the gathered inputs, and after a tick.
    fn perform(&mut self) {}

    fn tick(&mut self) {}

    /// False while a tick in [`IDLE_TICK`] is enough. Many idle nodes on one machine would otherwise fill its cores
    /// with wake-ups.
    fn needs_ticks(&self) -> bool {
        true
    }
}

/// Tells an arbiter to run its actor.
#[derive(Message)]
#[rtype(result = "()")]
struct RunActor;

/// A node's actix system, on a thread of its own.
pub(crate) struct ActorHost {
    system: System,
    thread: Option<JoinHandle<()>>,
    /// The name of the actor that has panicked, if one has.
    fault: watch::Sender<Option<&'static str>>,
}

impl ActorHost {
    pub(crate) fn start() -> std::io::Result<ActorHost> {
        let (ready, started) = std::sync::mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name("actix-system".into()).spawn(move || {
            let runner = System::new();
            if ready.send(System::current()).is_ok() {
                // The system ends when the node stops it, and then its exit code is 0.
                let _ = runner.run();
            }
        })?;
        let system = started.recv().map_err(|_| std::io::Error::other("the actix system's thread ended at once"))?;
        Ok(ActorHost { system, thread: Some(thread), fault: watch::Sender::new(None) })
    }

    /// Starts an actor with an arbiter of its own. The actor runs whenever its inbox has inputs. The inbox is full at
    /// `full` inputs.
    pub(crate) fn spawn<A: NodeActor>(
        &self,
        name: &'static str,
        full: usize,
        make: impl FnOnce(Inbox<A::Input>) -> A,
    ) -> std::io::Result<Inbox<A::Input>> {
        let arbiter = self.new_arbiter()?;
        let fault = self.fault.clone();
        let runner = Arc::new_cyclic(|runner: &Weak<ActorRunner<A>>| {
            let inbox = Inbox::new(full, {
                let runner = runner.clone();
                move || {
                    if let Some(runner) = runner.upgrade() {
                        runner.wake();
                    }
                }
            });
            let running = ActorRun { actor: Some(make(inbox.clone())), inputs: Vec::new() };
            ActorRunner {
                // The actor must not run before its arbiter exists.
                state: AtomicU8::new(RUNNING),
                is_tick_due: AtomicBool::new(false),
                ticks_needed: Notify::new(),
                running: Mutex::new(running),
                inbox,
                arbiter: OnceLock::new(),
                name,
                fault,
            }
        });
        let address = OnArbiter::begin(runner.clone(), &arbiter);
        // This is the only place that sets it.
        let _ = runner.arbiter.set(address);
        runner.run(ROUNDS_IN_PLACE);
        Ok(runner.inbox.clone())
    }

    /// Creates an arbiter. An arbiter belongs to the system of the thread that makes it, so the system's own thread
    /// does.
    pub(crate) fn new_arbiter(&self) -> std::io::Result<ArbiterHandle> {
        let (ready, made) = std::sync::mpsc::sync_channel(1);
        self.system.arbiter().spawn_fn(move || {
            let _ = ready.send(Arbiter::try_new().map(|arbiter| arbiter.handle()));
        });
        made.recv().unwrap_or_else(|_| Err(std::io::Error::other("the actix system has ended")))
    }

    /// A handle that makes arbiters for as long as the system runs.
    pub(crate) fn arbiters(&self) -> Arbiters {
        Arbiters(self.system.clone())
    }

    /// Changes when an actor has panicked.
    pub(crate) fn fault(&self) -> watch::Receiver<Option<&'static str>> {
        self.fault.subscribe()
    }
}

/// Makes arbiters, without keeping the system alive.
pub(crate) struct Arbiters(System);

impl Arbiters {
    /// Creates an arbiter. The error names the system's limit that was reached, if one was.
    pub(crate) async fn make(&self) -> Result<ArbiterHandle, String> {
        let (ready, made) = tokio::sync::oneshot::channel();
        self.0.arbiter().spawn_fn(move || {
            let arbiter =
                limits::has_files_left().and_then(|()| Arbiter::try_new().map_err(|error| limits::explain(&error)));
            let _ = ready.send(arbiter.map(|arbiter| arbiter.handle()));
        });
        made.await.unwrap_or_else(|_| Err("the node is shutting down".to_owned()))
    }
}

impl Drop for ActorHost {
    fn drop(&mut self) {
        self.system.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// No thread runs the actor.
const IDLE: u8 = 0;
/// A thread runs the actor, or the arbiter is about to.
const RUNNING: u8 = 1;
/// A thread runs the actor, and more inputs have come.
const PENDING: u8 = 2;

/// An actor with the state that says which thread may run it.
struct ActorRunner<A: NodeActor> {
    state: AtomicU8,
    is_tick_due: AtomicBool,
    /// Notified after each round in which the actor needs ticks.
    ticks_needed: Notify,
    /// Locked only by the thread that has set `state` to running, so that nobody waits for the lock.
    running: Mutex<ActorRun<A>>,
    inbox: Inbox<A::Input>,
    /// Set before the actor runs for the first time.
    arbiter: OnceLock<Addr<OnArbiter>>,
    name: &'static str,
    fault: watch::Sender<Option<&'static str>>,
}

struct ActorRun<A: NodeActor> {
    /// `None` once the actor has panicked.
    actor: Option<A>,
    /// Reused in each round.
    inputs: Vec<A::Input>,
}

impl<A: NodeActor> ActorRunner<A> {
    /// Called when there is an input or a tick. Runs the actor here, unless another thread runs it already.
    fn wake(&self) {
        let took = self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, |state| {
            Some(if state == IDLE { RUNNING } else { PENDING })
        });
        if took == Ok(IDLE) {
            if A::IN_PLACE { self.run(ROUNDS_IN_PLACE) } else { self.hand_over() }
        }
    }

    /// Has the arbiter run the actor. Only for the thread that would otherwise have to.
    fn hand_over(&self) {
        if let Some(arbiter) = self.arbiter.get() {
            arbiter.do_send(RunActor);
        }
    }

    /// Runs the actor until it has nothing to do, for at most `rounds` rounds. The caller has set the state to running.
    fn run(&self, rounds: u32) {
        for _ in 0..rounds {
            // A panic is a fault of Starling's: the actor ends, and the node is told.
            if catch_unwind(AssertUnwindSafe(|| self.round())).is_err() {
                self.end();
                self.fault.send_replace(Some(self.name));
                return;
            }
            if self.state.compare_exchange(RUNNING, IDLE, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                return;
            }
            // More inputs have come.
            self.state.store(RUNNING, Ordering::Release);
        }
        self.hand_over();
    }

    fn round(&self) {
        let mut running = self.running.lock();
        let ActorRun { actor: Some(actor), inputs } = &mut *running else { return };
        if self.is_tick_due.swap(false, Ordering::AcqRel) {
            actor.tick();
        }
        self.inbox.take(inputs);
        for input in inputs.drain(..) {
            actor.input(input);
        }
        actor.perform();
        if actor.needs_ticks() {
            self.ticks_needed.notify_one();
        }
    }

    /// Drops the actor and closes its inbox, so that nobody waits for it.
    fn end(&self) {
        self.inbox.close();
        let gone = self.running.lock().actor.take();
        if catch_unwind(AssertUnwindSafe(|| drop(gone))).is_err() {
            tracing::error!(actor = self.name, "an actor panicked while it was dropped");
        }
    }
}

/// An [`ActorRunner`] of any actor, so that actix's code is compiled for one type only.
trait AnyRunner: Send + Sync {
    /// The time between two ticks.
    fn pause(&self) -> Option<Duration>;

    fn ticks_needed(&self) -> &Notify;

    fn tick(&self);

    /// Runs the actor until it has nothing to do.
    fn run_on(&self);

    fn close(&self);
}

impl<A: NodeActor> AnyRunner for ActorRunner<A> {
    fn pause(&self) -> Option<Duration> {
        A::TICK
    }

    fn ticks_needed(&self) -> &Notify {
        &self.ticks_needed
    }

    fn tick(&self) {
        self.is_tick_due.store(true, Ordering::Release);
        self.wake();
    }

    fn run_on(&self) {
        self.run(u32::MAX);
    }

    fn close(&self) {
        self.inbox.close();
    }
}

/// The actix actor that runs a [`NodeActor`] on its arbiter.
struct OnArbiter {
    runner: Arc<dyn AnyRunner>,
}

impl OnArbiter {
    fn begin(runner: Arc<dyn AnyRunner>, arbiter: &ArbiterHandle) -> Addr<OnArbiter> {
        OnArbiter::start_in_arbiter(arbiter, move |_| OnArbiter { runner })
    }
}

impl Actor for OnArbiter {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        if let Some(pause) = self.runner.pause() {
            context.spawn(actix::fut::wrap_future(keep_ticking(self.runner.clone(), pause)));
        }
    }
}

async fn keep_ticking(runner: Arc<dyn AnyRunner>, pause: Duration) {
    let mut needed_at = Instant::now();
    loop {
        // Nothing waits for the notification until the actor is idle, so that a task's round trip wakes no thread.
        let (is_idle, needed) = (needed_at.elapsed() >= IDLE_TICK, runner.ticks_needed().notified());
        let is_needed =
            if is_idle { timeout(IDLE_TICK, needed).await.is_ok() } else { needed.now_or_never().is_some() };
        if is_needed {
            needed_at = Instant::now();
        }
        if is_needed || !is_idle {
            sleep(pause).await;
        }
        runner.tick();
    }
}

impl Handler<RunActor> for OnArbiter {
    type Result = ();

    fn handle(&mut self, _: RunActor, _: &mut Context<Self>) {
        self.runner.run_on();
    }
}

impl Drop for OnArbiter {
    /// Runs when the actix system ends.
    fn drop(&mut self) {
        self.runner.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct CountsTicks {
        ticks: std::sync::atomic::AtomicU32,
        needed: Notify,
    }

    impl AnyRunner for CountsTicks {
        fn pause(&self) -> Option<Duration> {
            None
        }

        fn ticks_needed(&self) -> &Notify {
            &self.needed
        }

        fn tick(&self) {
            self.ticks.fetch_add(1, Ordering::Relaxed);
        }

        fn run_on(&self) {}

        fn close(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_actor_gets_few_ticks_and_all_as_soon_as_it_needs_them() {
        let runner = Arc::<CountsTicks>::default();
        tokio::spawn(keep_ticking(runner.clone(), Duration::from_millis(20)));
        let ticks_in = async |ms| {
            sleep(Duration::from_millis(ms)).await;
            runner.ticks.swap(0, Ordering::Relaxed)
        };
        assert_eq!(ticks_in(1_500).await, 50);
        assert_eq!(ticks_in(10_000).await, 10);
        runner.needed.notify_one();
        assert_eq!(ticks_in(110).await, 5);
    }

    struct Panics;

    impl NodeActor for Panics {
        type Input = ();

        fn input(&mut self, (): ()) {
            panic!("on purpose");
        }
    }

    #[tokio::test]
    async fn an_actor_that_panics_is_noticed_and_nobody_waits_for_its_inbox() {
        let host = ActorHost::start().unwrap();
        let mut fault = host.fault();
        let inbox = host.spawn("panicking", 1, |_| Panics).unwrap();
        inbox.push(());
        let name = *tokio::time::timeout(Duration::from_secs(20), fault.wait_for(Option::is_some))
            .await
            .expect("the fault is told")
            .unwrap();
        assert_eq!(name, Some("panicking"));
        // The inbox is full, and yet these calls end.
        inbox.extend_when_free([(), ()]).await;
        inbox.extend_when_free([()]).await;
    }

    /// Adds up its inputs, and fails if two threads run it at the same time.
    struct Adds {
        is_running: Arc<AtomicBool>,
        sum: u64,
        total: watch::Sender<u64>,
    }

    impl NodeActor for Adds {
        type Input = u64;

        fn input(&mut self, input: u64) {
            assert!(!self.is_running.swap(true, Ordering::SeqCst), "two threads run one actor");
            self.sum += input;
            assert!(self.is_running.swap(false, Ordering::SeqCst));
        }

        fn perform(&mut self) {
            self.total.send_replace(self.sum);
        }
    }

    #[tokio::test]
    async fn what_many_threads_add_is_taken_once_each_and_by_one_thread_at_a_time() {
        let host = ActorHost::start().unwrap();
        let (total, mut told) = watch::channel(0);
        let inbox = host.spawn("adding", 1, |_| Adds { is_running: Arc::default(), sum: 0, total }).unwrap();
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let inbox = inbox.clone();
                std::thread::spawn(move || (0..10_000).for_each(|_| inbox.push(1)))
            })
            .collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let all = tokio::time::timeout(Duration::from_secs(20), told.wait_for(|total| *total == 40_000)).await;
        assert!(all.is_ok_and(|all| all.is_ok()), "something was lost");
        assert_eq!(*host.fault().borrow(), None);
    }

    /// Reports the thread on which it runs.
    struct Where(watch::Sender<Option<std::thread::ThreadId>>);

    impl NodeActor for Where {
        type Input = ();

        fn input(&mut self, (): ()) {
            self.0.send_replace(Some(std::thread::current().id()));
        }
    }

    #[tokio::test]
    async fn an_idle_actor_runs_on_the_thread_of_the_one_who_has_something_for_it() {
        let host = ActorHost::start().unwrap();
        let (place, told) = watch::channel(None);
        let inbox = host.spawn("placed", 1, |_| Where(place)).unwrap();
        inbox.push(());
        assert_eq!(*told.borrow(), Some(std::thread::current().id()));
    }
}
