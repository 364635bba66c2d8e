//! Hosts a node's actors: an actix system for the node, and an arbiter for each actor.
//!
//! The node brings its own `System` thread, so that it can be embedded in any tokio service. Each [`NodeActor`] has an
//! arbiter to itself, so that no actor waits for another. If an actor panics, the node stops.
//!
//! **Inline execution.** A cross-thread wake-up costs more than handling most inputs. So a thread that pushes to an
//! idle actor's inbox runs the actor itself, without waking the arbiter, and also handles inputs that arrive meanwhile.
//! After [`INLINE_ROUNDS_MAX`] rounds it hands the actor over to the arbiter. Only one thread runs an actor at a time.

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

use super::threads::ActorThreads;

/// The maximum number of rounds for which a thread runs an actor inline.
const INLINE_ROUNDS_MAX: u32 = 16;

/// The tick interval of an actor that has not [needed ticks](NodeActor::needs_ticks) for this long.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// An internal actor, independent of actix. It handles a batch of inputs in order, and then performs the effects of the
/// whole batch. It must not block, and must not depend on which thread runs it.
pub(crate) trait NodeActor: Send + 'static {
    /// The type of the actor's inputs.
    type Input: Send + 'static;
    /// The time between two ticks; `None` for an actor without ticks.
    const TICK: Option<Duration> = None;
    /// True if the actor may run on the threads that add to its inbox.
    const RUNS_INLINE: bool = true;

    /// Handles one input.
    fn input(&mut self, input: Self::Input);

    /// Performs the effects. Called after each batch of inputs, and after a tick.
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

/// The actix system of a node's internal actors, on a thread of its own. The program's actors never see it.
pub(crate) struct ActorHost {
    system: System,
    /// The threads of the program's own actors.
    pub(super) threads: Arc<ActorThreads>,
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
                // The system runs until the node stops it, with exit code 0.
                let _ = runner.run();
            }
        })?;
        let system = started.recv().map_err(|_| std::io::Error::other("the actix system's thread ended at once"))?;
        let threads = ActorThreads::new(system.clone());
        Ok(ActorHost { system, threads, thread: Some(thread), fault: watch::Sender::new(None) })
    }

    /// Starts an actor with an arbiter of its own. The actor runs whenever its inbox has inputs. The inbox is full at
    /// `capacity` inputs.
    pub(crate) fn spawn<A: NodeActor>(
        &self,
        name: &'static str,
        capacity: usize,
        create_actor: impl FnOnce(Inbox<A::Input>) -> A,
    ) -> std::io::Result<Inbox<A::Input>> {
        let arbiter = self.new_arbiter()?;
        let fault = self.fault.clone();
        let runner = Arc::new_cyclic(|runner: &Weak<ActorRunner<A>>| {
            let inbox = Inbox::new(capacity, {
                let runner = runner.clone();
                move || {
                    if let Some(runner) = runner.upgrade() {
                        runner.wake();
                    }
                }
            });
            let running = ActorRun { actor: Some(create_actor(inbox.clone())), inputs: Vec::new() };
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
        let address = ArbiterActor::start_on(runner.clone(), &arbiter);
        // This is the only place that sets it.
        let _ = runner.arbiter.set(address);
        runner.run(INLINE_ROUNDS_MAX);
        Ok(runner.inbox.clone())
    }

    /// Creates an arbiter. This runs on the system's thread, because an arbiter joins the system of its creating
    /// thread.
    fn new_arbiter(&self) -> std::io::Result<ArbiterHandle> {
        let (ready, created) = std::sync::mpsc::sync_channel(1);
        self.system.arbiter().spawn_fn(move || {
            let _ = ready.send(Arbiter::try_new().map(|arbiter| arbiter.handle()));
        });
        created.recv().unwrap_or_else(|_| Err(std::io::Error::other("the actix system has ended")))
    }

    /// Changes when an actor has panicked.
    pub(crate) fn fault(&self) -> watch::Receiver<Option<&'static str>> {
        self.fault.subscribe()
    }
}

impl Drop for ActorHost {
    fn drop(&mut self) {
        self.threads.close();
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

/// An actor, and the atomic state that ensures that only one thread runs it.
struct ActorRunner<A: NodeActor> {
    state: AtomicU8,
    is_tick_due: AtomicBool,
    /// Notified after each round in which the actor needs ticks.
    ticks_needed: Notify,
    /// Locked only by the thread that has set `state` to running, so that nobody waits for the lock.
    running: Mutex<ActorRun<A>>,
    inbox: Inbox<A::Input>,
    /// Set before the actor runs for the first time.
    arbiter: OnceLock<Addr<ArbiterActor>>,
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
        let previous_state = self.state.try_update(Ordering::AcqRel, Ordering::Acquire, |state| {
            Some(if state == IDLE { RUNNING } else { PENDING })
        });
        if previous_state == Ok(IDLE) {
            if A::RUNS_INLINE { self.run(INLINE_ROUNDS_MAX) } else { self.defer_to_arbiter() }
        }
    }

    /// Hands the actor over to its arbiter. Only the thread that has set the state to running may call this.
    fn defer_to_arbiter(&self) {
        if let Some(arbiter) = self.arbiter.get() {
            arbiter.do_send(RunActor);
        }
    }

    /// Runs the actor until it has nothing to do, for at most `rounds` rounds. The caller has set the state to running.
    fn run(&self, rounds: u32) {
        for _ in 0..rounds {
            // A panic is an internal error: drop the actor and notify the node.
            if catch_unwind(AssertUnwindSafe(|| self.run_round())).is_err() {
                self.drop_actor();
                self.fault.send_replace(Some(self.name));
                return;
            }
            if self.state.compare_exchange(RUNNING, IDLE, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                return;
            }
            // More inputs have come.
            self.state.store(RUNNING, Ordering::Release);
        }
        self.defer_to_arbiter();
    }

    fn run_round(&self) {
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
    fn drop_actor(&self) {
        self.inbox.close();
        let dropped = self.running.lock().actor.take();
        if catch_unwind(AssertUnwindSafe(|| drop(dropped))).is_err() {
            tracing::error!(actor = self.name, "an actor panicked while it was dropped");
        }
    }
}

/// A type-erased [`ActorRunner`], so that actix's generics are instantiated only once.
trait AnyRunner: Send + Sync {
    /// The time between two ticks.
    fn tick_interval(&self) -> Option<Duration>;

    fn ticks_needed(&self) -> &Notify;

    fn tick(&self);

    /// Runs the actor until it has nothing to do.
    fn run_until_idle(&self);

    fn close(&self);
}

impl<A: NodeActor> AnyRunner for ActorRunner<A> {
    fn tick_interval(&self) -> Option<Duration> {
        A::TICK
    }

    fn ticks_needed(&self) -> &Notify {
        &self.ticks_needed
    }

    fn tick(&self) {
        self.is_tick_due.store(true, Ordering::Release);
        self.wake();
    }

    fn run_until_idle(&self) {
        self.run(u32::MAX);
    }

    fn close(&self) {
        self.inbox.close();
    }
}

/// The actix actor that runs a [`NodeActor`] on its arbiter.
struct ArbiterActor {
    runner: Arc<dyn AnyRunner>,
}

impl ArbiterActor {
    fn start_on(runner: Arc<dyn AnyRunner>, arbiter: &ArbiterHandle) -> Addr<ArbiterActor> {
        ArbiterActor::start_in_arbiter(arbiter, move |_| ArbiterActor { runner })
    }
}

impl Actor for ArbiterActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        if let Some(tick_interval) = self.runner.tick_interval() {
            context.spawn(actix::fut::wrap_future(run_ticker(self.runner.clone(), tick_interval)));
        }
    }
}

async fn run_ticker(runner: Arc<dyn AnyRunner>, tick_interval: Duration) {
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
            sleep(tick_interval).await;
        }
        runner.tick();
    }
}

impl Handler<RunActor> for ArbiterActor {
    type Result = ();

    fn handle(&mut self, _: RunActor, _: &mut Context<Self>) {
        self.runner.run_until_idle();
    }
}

impl Drop for ArbiterActor {
    /// Runs when the actix system stops.
    fn drop(&mut self) {
        self.runner.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct TickCounter {
        ticks: std::sync::atomic::AtomicU32,
        needed: Notify,
    }

    impl AnyRunner for TickCounter {
        fn tick_interval(&self) -> Option<Duration> {
            None
        }

        fn ticks_needed(&self) -> &Notify {
            &self.needed
        }

        fn tick(&self) {
            self.ticks.fetch_add(1, Ordering::Relaxed);
        }

        fn run_until_idle(&self) {}

        fn close(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_actor_ticks_slowly_until_it_needs_ticks() {
        let runner = Arc::<TickCounter>::default();
        tokio::spawn(run_ticker(runner.clone(), Duration::from_millis(20)));
        let ticks_in = async |ms| {
            sleep(Duration::from_millis(ms)).await;
            runner.ticks.swap(0, Ordering::Relaxed)
        };
        assert_eq!(ticks_in(1_500).await, 50);
        assert_eq!(ticks_in(10_000).await, 10);
        runner.needed.notify_one();
        assert_eq!(ticks_in(110).await, 5);
    }

    struct PanickingActor;

    impl NodeActor for PanickingActor {
        type Input = ();

        fn input(&mut self, (): ()) {
            panic!("on purpose");
        }
    }

    #[tokio::test]
    async fn a_panic_is_reported_and_closes_the_inbox() {
        let host = ActorHost::start().unwrap();
        let mut fault = host.fault();
        let inbox = host.spawn("panicking", 1, |_| PanickingActor).unwrap();
        inbox.push(());
        let name = *tokio::time::timeout(Duration::from_secs(20), fault.wait_for(Option::is_some))
            .await
            .expect("the panic is reported")
            .unwrap();
        assert_eq!(name, Some("panicking"));
        // These calls return although the inbox is full.
        inbox.extend_when_free([(), ()]).await;
        inbox.extend_when_free([()]).await;
    }

    /// Adds up its inputs, and fails if two threads run it at the same time.
    struct SumActor {
        is_running: Arc<AtomicBool>,
        sum: u64,
        total: watch::Sender<u64>,
    }

    impl NodeActor for SumActor {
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
    async fn concurrent_inputs_are_handled_once_and_by_one_thread_at_a_time() {
        let host = ActorHost::start().unwrap();
        let (total, mut receiver) = watch::channel(0);
        let inbox = host.spawn("adding", 1, |_| SumActor { is_running: Arc::default(), sum: 0, total }).unwrap();
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let inbox = inbox.clone();
                std::thread::spawn(move || (0..10_000).for_each(|_| inbox.push(1)))
            })
            .collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let all = tokio::time::timeout(Duration::from_secs(20), receiver.wait_for(|total| *total == 40_000)).await;
        assert!(all.is_ok_and(|all| all.is_ok()), "an input was lost");
        assert_eq!(*host.fault().borrow(), None);
    }

    /// Reports the thread on which it runs.
    struct ThreadReporter(watch::Sender<Option<std::thread::ThreadId>>);

    impl NodeActor for ThreadReporter {
        type Input = ();

        fn input(&mut self, (): ()) {
            self.0.send_replace(Some(std::thread::current().id()));
        }
    }

    #[tokio::test]
    async fn an_idle_actor_runs_inline_on_the_sending_thread() {
        let host = ActorHost::start().unwrap();
        let (sender, receiver) = watch::channel(None);
        let inbox = host.spawn("placed", 1, |_| ThreadReporter(sender)).unwrap();
        inbox.push(());
        assert_eq!(*receiver.borrow(), Some(std::thread::current().id()));
    }
}
