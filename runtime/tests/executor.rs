//! The executor's task order, slots, cancellation and abandonment. Tasks block at gates that the tests open, so that
//! nothing depends on the machine's speed.

#![allow(missing_docs, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use starling_core::failure::FailureCause;
use starling_core::ids::{Attempt, JobId, TaskId};
use starling_core::worker::{Event, Execution, Outcome};
use starling_macros::task;
use starling_runtime::executor::{
    Cancellation, EXTRA_THREADS_MAX, Executor, TaskPipeline, block_on, current_task, forward_next_task, is_cancelled,
    preparing, run_command,
};
use starling_runtime::store::Store;
use starling_runtime::task::items::ItemBlock;
use starling_runtime::task::{Call, TaskArgs, batches};
use starling_runtime::value::Data;
use tokio::sync::watch;

const DEADLINE: Duration = Duration::from_secs(20);

fn gate(number: u64) -> watch::Sender<bool> {
    static GATES: Mutex<BTreeMap<u64, watch::Sender<bool>>> = Mutex::new(BTreeMap::new());
    GATES.lock().unwrap().entry(number).or_insert_with(|| watch::Sender::new(false)).clone()
}

/// A gate that no other test uses.
fn new_gate() -> u64 {
    static LAST: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    LAST.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
}

fn open(number: u64) {
    gate(number).send_replace(true);
}

/// Blocks at the gate with `block_on`, which releases the slot.
fn wait_at(number: u64) {
    let mut opened = gate(number).subscribe();
    block_on(async move { opened.wait_for(|is_open| *is_open).await.map(|_| ()).unwrap() });
}

/// Keeps its slot until the gate is open.
fn hold_at(number: u64) {
    let opened = gate(number).subscribe();
    while !*opened.borrow() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[task(crate = starling_runtime)]
fn number(value: u64) -> u64 {
    value
}

#[task(crate = starling_runtime)]
fn waits(number: u64) -> u64 {
    wait_at(number);
    number
}

#[task(crate = starling_runtime)]
async fn waits_async(number: u64) -> u64 {
    gate(number).subscribe().wait_for(|is_open| *is_open).await.map(|_| ()).unwrap();
    number
}

#[task(crate = starling_runtime)]
fn holds(number: u64) -> u64 {
    hold_at(number);
    number
}

/// Opens the gate once it has begun, and runs until it or another thread sees that it was cancelled.
#[task(crate = starling_runtime)]
fn computes_until_cancelled(number: u64, elsewhere: bool) -> u64 {
    open(number);
    let cancellation = Cancellation::current();
    let poll_until_cancelled = move || {
        while !cancellation.is_cancelled() {
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    if elsewhere {
        std::thread::spawn(poll_until_cancelled).join().unwrap();
    } else {
        poll_until_cancelled();
        assert!(is_cancelled());
    }
    number
}

#[task(crate = starling_runtime)]
fn makes_items_without_end(number: u64) -> u64 {
    open(number);
    ItemBlock::of(std::iter::repeat(())).unwrap().count()
}

#[task(crate = starling_runtime)]
fn has_no_way_to_return(number: u64) -> u64 {
    open(number);
    loop {
        Cancellation::current().stop_if_cancelled();
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Opens the gate, and runs a shell whose own command never ends.
#[task(crate = starling_runtime)]
fn runs_a_command_without_end(number: u64) -> u64 {
    open(number);
    run_command(Command::new("sh").args(["-c", "sleep 600; true"])).unwrap();
    number
}

#[task(crate = starling_runtime)]
fn waits_and_holds(waited: u64, held: u64) -> u64 {
    wait_at(waited);
    hold_at(held);
    held
}

#[task(crate = starling_runtime)]
fn prepares_and_holds(prepared: u64, held: u64) -> u64 {
    preparing(|| hold_at(prepared));
    hold_at(held);
    held
}

#[task(crate = starling_runtime)]
fn panics_after(number: u64) -> u64 {
    let mut opened = gate(number).subscribe();
    block_on(async move {
        opened.wait_for(|is_open| *is_open).await.map(|_| ()).unwrap();
        panic!("after all")
    })
}

#[task(crate = starling_runtime)]
fn says_what_it_is() -> String {
    let context = current_task().unwrap();
    let node = context.extension.unwrap().downcast::<String>().unwrap();
    format!("{}#{} {} on {node}", context.task, context.attempt.0, context.user_priority)
}

#[task(crate = starling_runtime)]
fn thread_name() -> String {
    std::thread::current().name().unwrap().to_owned()
}

/// Accepts pipelined tasks, but never starts them.
#[derive(Default)]
struct IdleProcess(Mutex<Vec<(TaskId, Attempt)>>);

impl TaskPipeline for IdleProcess {
    fn take(&self, task: TaskId, attempt: Attempt, _: &mut TaskArgs) -> bool {
        self.0.lock().unwrap().push((task, attempt));
        true
    }

    fn recall_unstarted(&self) -> Vec<(TaskId, Attempt)> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

/// Forwards the next task, and then keeps its slot until the gate is open.
#[task(crate = starling_runtime)]
fn passes_on(gate: u64) -> u64 {
    let process: Arc<dyn TaskPipeline> = Arc::new(IdleProcess::default());
    while !forward_next_task(number::task(0_u64).into_parts().unwrap().def, &process) {
        std::thread::sleep(Duration::from_millis(1));
    }
    hold_at(gate);
    gate
}

fn task(index: u32) -> TaskId {
    TaskId::new(JobId(0), index)
}

fn execution<R>(index: u32, call: Call<R>) -> Execution {
    let parts = call.into_parts().unwrap();
    Execution {
        task: task(index),
        attempt: Attempt(1),
        kind: parts.def.kind(),
        payload: parts.payload.into(),
        inputs: Default::default(),
        part: None,
        inline_result: false,
        user_priority: 3,
    }
}

/// An executor, and the events that its threads report.
struct ExecutorFixture {
    executor: Executor,
    store: Arc<Store>,
    events: Receiver<Event>,
    _runtime: tokio::runtime::Runtime,
}

impl ExecutorFixture {
    fn start(nthreads: u32) -> ExecutorFixture {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let store = Store::unlimited();
        let (sender, events) = sync_channel(10_000);
        let extension = Arc::new("here".to_owned());
        let executor =
            Executor::start(nthreads, store.clone(), runtime.handle().clone(), Some(extension), move |event| {
                sender.send(event).unwrap();
            });
        ExecutorFixture { executor: executor.unwrap(), store, events, _runtime: runtime }
    }

    fn run<R>(&self, index: u32, call: Call<R>) {
        self.executor.execute(execution(index, call)).unwrap();
    }

    /// The next event, as a short text.
    fn next(&self) -> String {
        match self.events.recv_timeout(DEADLINE).expect("an event is reported") {
            Event::Suspended { task, attempt } => format!("suspended {}#{}", task.index, attempt.0),
            Event::Resumed { task, attempt } => format!("resumed {}#{}", task.index, attempt.0),
            Event::Executed { task, attempt, outcome, .. } => {
                let outcome = match outcome {
                    Outcome::Stored { .. } => "stored".to_owned(),
                    Outcome::Failed { cause: FailureCause::Panicked { message, .. }, .. } => {
                        format!("panic: {message}")
                    }
                    Outcome::Failed { cause, .. } => cause.to_string(),
                };
                format!("executed {}#{}: {outcome}", task.index, attempt.0)
            }
            other => panic!("unexpected event: {other:?}"),
        }
    }

    fn expect(&self, lines: &[&str]) {
        for line in lines {
            assert_eq!(&self.next(), line);
        }
    }

    fn expect_no_event(&self) {
        assert!(self.events.try_recv().is_err());
    }

    fn output<T: Data + Clone>(&self, index: u32) -> T {
        T::clone(&self.store.get(task(index)).unwrap().unwrap().get::<T>().unwrap())
    }
}

fn eventually(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn current_task_is_set_only_on_task_threads() {
    let fixture = ExecutorFixture::start(1);
    fixture.run(7, says_what_it_is::task());
    fixture.expect(&["executed 7#1: stored"]);
    assert_eq!(fixture.output::<String>(7), "0.7#1 3 on here");
    assert!(current_task().is_none());
}

#[test]
fn a_blocked_task_releases_its_slot_until_it_resumes() {
    for asynchronous in [false, true] {
        let fixture = ExecutorFixture::start(1);
        let gate = new_gate();
        if asynchronous {
            fixture.run(0, waits_async::task(gate));
        } else {
            fixture.run(0, waits::task(gate));
        }
        fixture.expect(&["suspended 0#1"]);
        fixture.run(1, number::task(1_u64));
        fixture.expect(&["executed 1#1: stored"]);
        open(gate);
        fixture.expect(&["resumed 0#1", "executed 0#1: stored"]);
    }
}

#[test]
fn a_preparation_is_reported_while_it_runs_and_once_after_its_end() {
    let fixture = ExecutorFixture::start(1);
    let (prepared, held) = (new_gate(), new_gate());
    fixture.run(0, prepares_and_holds::task(prepared, held));
    eventually("it prepares", || gate(prepared).receiver_count() == 1);
    let during = [(); 2].map(|()| fixture.executor.take_preparing().len());
    open(prepared);
    eventually("it is prepared", || gate(held).receiver_count() == 1);
    let after = [(); 2].map(|()| fixture.executor.take_preparing().len());
    open(held);
    assert_eq!((during, after), ([1, 1], [1, 0]));
}

#[test]
fn a_short_wait_keeps_the_slot() {
    let fixture = ExecutorFixture::start(1);
    let gate = new_gate();
    open(gate);
    fixture.run(0, waits::task(gate));
    fixture.expect(&["executed 0#1: stored"]);
    assert_eq!(fixture.executor.threads_len(), 1);
}

#[test]
fn a_task_that_panics_after_a_wait_has_reacquired_its_slot() {
    let fixture = ExecutorFixture::start(1);
    let gate = new_gate();
    fixture.run(0, panics_after::task(gate));
    fixture.expect(&["suspended 0#1"]);
    open(gate);
    fixture.expect(&["resumed 0#1", "executed 0#1: panic: after all"]);
}

#[test]
fn no_task_starts_while_resumed_tasks_hold_all_slots() {
    let fixture = ExecutorFixture::start(1);
    let (waited, first, second) = (new_gate(), new_gate(), new_gate());
    fixture.run(0, waits_and_holds::task(waited, first));
    fixture.run(1, holds::task(second));
    fixture.expect(&["suspended 0#1"]);
    eventually("the second task has started", || gate(second).receiver_count() > 0);
    open(waited);
    fixture.expect(&["resumed 0#1"]);
    fixture.run(2, number::task(2_u64));
    open(second);
    fixture.expect(&["executed 1#1: stored"]);
    // The first task still has the only slot.
    let recalled = fixture.executor.take_back(task(2), Attempt(1)).expect("it has not started");
    fixture.executor.execute(recalled).unwrap();
    open(first);
    fixture.expect(&["executed 0#1: stored", "executed 2#1: stored"]);
}

#[test]
fn an_abandoned_task_frees_its_slot_and_its_output_is_dropped() {
    let fixture = ExecutorFixture::start(1);
    let gate = new_gate();
    fixture.run(0, holds::task(gate));
    fixture.run(1, number::task(1_u64));
    eventually("the first task has started", || self::gate(gate).receiver_count() > 0);
    assert!(fixture.executor.abandon(task(0), Attempt(1)));
    assert!(!fixture.executor.abandon(task(0), Attempt(1)));
    fixture.expect(&["executed 1#1: stored"]);
    assert_eq!(fixture.executor.abandoned(), 1);
    // The same task may run again meanwhile, and the second output counts.
    let retry = Execution { attempt: Attempt(2), ..execution(0, number::task(42_u64)) };
    fixture.executor.execute(retry).unwrap();
    fixture.expect(&["executed 0#2: stored"]);
    open(gate);
    eventually("the abandoned task ended", || fixture.executor.abandoned() == 0);
    eventually("the extra thread ended", || fixture.executor.threads_len() == 1);
    fixture.run(2, number::task(2_u64));
    fixture.expect(&["executed 2#1: stored"]);
    fixture.expect_no_event();
    assert_eq!(fixture.output::<u64>(0), 42);
}

#[test]
fn a_cancelled_task_keeps_its_slot_until_it_returns_and_its_output_is_dropped() {
    let fixture = ExecutorFixture::start(1);
    let gates = [new_gate(), new_gate(), new_gate(), new_gate()];
    fixture.run(0, computes_until_cancelled::task(gates[0], false));
    fixture.run(1, computes_until_cancelled::task(gates[1], true));
    fixture.run(2, has_no_way_to_return::task(gates[2]));
    fixture.run(3, makes_items_without_end::task(gates[3]));
    for (index, started) in gates.into_iter().enumerate() {
        eventually("the task has started", || *gate(started).borrow());
        fixture.expect_no_event();
        assert!(fixture.executor.cancel(task(index as u32), Attempt(1)).is_none());
        fixture.expect(&[&format!("executed {index}#1: {}", FailureCause::Cancelled)]);
        assert!(fixture.store.get(task(index as u32)).unwrap().is_none());
    }
    assert_eq!(fixture.executor.threads_len(), 1);
    // The next task on the same thread is not cancelled.
    fixture.run(4, says_what_it_is::task());
    fixture.expect(&["executed 4#1: stored"]);
}

#[test]
fn cancelling_a_task_kills_its_subprocess() {
    let fixture = ExecutorFixture::start(1);
    let started = new_gate();
    fixture.run(0, runs_a_command_without_end::task(started));
    eventually("the task has started", || *gate(started).borrow());
    fixture.executor.cancel(task(0), Attempt(1));
    fixture.expect(&[&format!("executed 0#1: {}", FailureCause::Cancelled)]);
}

#[test]
fn a_cancelled_batch_starts_no_further_call() {
    let fixture = ExecutorFixture::start(1);
    let gates = [new_gate(), new_gate()];
    let (mut batch, _) = batches(gates.map(|gate| computes_until_cancelled::task(gate, false)), 2).unwrap();
    fixture.run(0, batch.remove(0));
    eventually("the first call has started", || *gate(gates[0]).borrow());
    assert!(fixture.executor.cancel(task(0), Attempt(1)).is_none());
    fixture.expect(&[&format!("executed 0#1: {}", FailureCause::Cancelled)]);
    assert!(!*gate(gates[1]).borrow());
}

#[test]
fn cancellation_interrupts_a_blocked_task() {
    for asynchronous in [false, true] {
        let fixture = ExecutorFixture::start(1);
        let never = new_gate();
        if asynchronous {
            fixture.run(0, waits_async::task(never));
        } else {
            fixture.run(0, waits::task(never));
        }
        fixture.expect(&["suspended 0#1"]);
        fixture.executor.cancel(task(0), Attempt(1));
        fixture.expect(&["resumed 0#1", &format!("executed 0#1: {}", FailureCause::Cancelled)]);
        fixture.run(1, number::task(1_u64));
        fixture.expect(&["executed 1#1: stored"]);
        // A blocked task that is abandoned exits too, without an event.
        fixture.run(2, waits::task(never));
        fixture.expect(&["suspended 2#1"]);
        assert!(fixture.executor.abandon(task(2), Attempt(1)));
        eventually("the abandoned thread has exited", || fixture.executor.abandoned() == 0);
        fixture.expect_no_event();
    }
}

#[test]
fn a_task_that_ignores_cancellation_can_be_abandoned() {
    let fixture = ExecutorFixture::start(1);
    let gate = new_gate();
    fixture.run(0, holds::task(gate));
    eventually("the task has started", || self::gate(gate).receiver_count() > 0);
    assert!(fixture.executor.cancel(task(0), Attempt(1)).is_none());
    fixture.run(1, number::task(1_u64));
    assert!(fixture.executor.cancel(task(1), Attempt(1)).is_some(), "it has not started");
    fixture.run(2, number::task(2_u64));
    assert!(fixture.executor.abandon(task(0), Attempt(1)));
    fixture.expect(&["executed 2#1: stored"]);
    open(gate);
    eventually("the abandoned task ended", || fixture.executor.abandoned() == 0);
    fixture.expect_no_event();
}

#[test]
fn an_abandoned_blocked_task_reports_no_more_events() {
    let fixture = ExecutorFixture::start(1);
    let gate = new_gate();
    fixture.run(0, waits::task(gate));
    fixture.expect(&["suspended 0#1"]);
    assert!(fixture.executor.abandon(task(0), Attempt(1)));
    open(gate);
    eventually("the abandoned task ended", || fixture.executor.abandoned() == 0);
    fixture.run(1, number::task(1_u64));
    fixture.expect(&["executed 1#1: stored"]);
    fixture.expect_no_event();
    assert!(fixture.store.get(task(0)).unwrap().is_none());
}

#[test]
fn a_queued_task_that_is_recalled_or_abandoned_never_runs() {
    let fixture = ExecutorFixture::start(1);
    let gate = new_gate();
    fixture.run(0, holds::task(gate));
    fixture.run(1, number::task(1_u64));
    fixture.run(2, number::task(2_u64));
    fixture.run(3, number::task(3_u64));
    eventually("the first task has started", || self::gate(gate).receiver_count() > 0);
    assert!(fixture.executor.take_back(task(0), Attempt(1)).is_none());
    assert!(fixture.executor.take_back(task(1), Attempt(2)).is_none());
    assert_eq!(fixture.executor.take_back(task(1), Attempt(1)).unwrap(), execution(1, number::task(1_u64)));
    assert!(fixture.executor.abandon(task(2), Attempt(1)));
    assert_eq!(fixture.executor.abandoned(), 0);
    open(gate);
    fixture.expect(&["executed 0#1: stored", "executed 3#1: stored"]);
    assert!(!fixture.executor.abandon(task(3), Attempt(1)));
    fixture.expect_no_event();
}

/// A thread whose task has forwarded the next one, and keeps its slot until the returned gate is open.
fn with_forwarded_task() -> (ExecutorFixture, u64) {
    let (fixture, gate) = (ExecutorFixture::start(1), new_gate());
    fixture.run(0, passes_on::task(gate));
    fixture.run(1, number::task(1_u64));
    eventually("the second task is forwarded", || self::gate(gate).receiver_count() > 0);
    (fixture, gate)
}

#[test]
fn a_forwarded_task_can_be_recalled_before_it_starts() {
    let (fixture, gate) = with_forwarded_task();
    let taken_back = fixture.executor.take_back(task(1), Attempt(1));
    open(gate);
    assert_eq!(taken_back, Some(execution(1, number::task(1_u64))));
}

#[test]
fn a_thread_runs_the_task_that_it_forwarded() {
    let (fixture, gate) = with_forwarded_task();
    open(gate);
    fixture.expect(&["executed 0#1: stored", "executed 1#1: stored"]);
}

#[test]
fn the_done_callback_can_submit_the_next_task() {
    const LINKS: u32 = 1_000;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let store = Store::unlimited();
    let slot: Arc<OnceLock<Executor>> = Arc::default();
    let (sender, events) = sync_channel(1);
    let executor = Executor::start(2, store.clone(), runtime.handle().clone(), None, {
        let slot = slot.clone();
        move |event| {
            let Event::Executed { task, outcome: Outcome::Stored { .. }, .. } = event else { panic!("{event:?}") };
            if task.index + 1 < LINKS {
                slot.wait().execute(execution(task.index + 1, thread_name::task())).unwrap();
            } else {
                sender.send(()).unwrap();
            }
        }
    });
    assert!(slot.set(executor.unwrap()).is_ok());
    slot.wait().execute(execution(0, thread_name::task())).unwrap();
    events.recv_timeout(DEADLINE).unwrap();
    assert_eq!(store.len() as u32, LINKS);
}

#[test]
fn a_full_queue_rejects_tasks() {
    let fixture = ExecutorFixture::start(1);
    let gate = new_gate();
    fixture.run(0, holds::task(gate));
    eventually("the first task has started", || self::gate(gate).receiver_count() > 0);
    for index in 1..=256 {
        fixture.run(index, number::task(1_u64));
    }
    let refused = execution(257, number::task(1_u64));
    assert_eq!(fixture.executor.execute(refused.clone()), Err(refused));
    open(gate);
    for index in 0..=256 {
        fixture.expect(&[&format!("executed {index}#1: stored")]);
    }
}

#[test]
fn at_the_thread_limit_a_blocked_task_keeps_its_slot() {
    const SLOTS: u32 = 64;
    let fixture = ExecutorFixture::start(SLOTS);
    let gate = new_gate();
    let waiting = EXTRA_THREADS_MAX as u32 + SLOTS;
    for index in 0..waiting {
        fixture.run(index, waits::task(gate));
    }
    for _ in 0..EXTRA_THREADS_MAX {
        assert!(fixture.next().starts_with("suspended"));
    }
    eventually("all tasks have started", || self::gate(gate).receiver_count() as u32 == waiting);
    fixture.run(waiting, number::task(1_u64));
    assert!(fixture.executor.take_back(task(waiting), Attempt(1)).is_some());
    assert_eq!(fixture.executor.threads_len() as u32, waiting);
    fixture.expect_no_event();
    open(gate);
    let mut finished = 0;
    while finished < waiting {
        finished += u32::from(fixture.next().starts_with("executed"));
    }
}

#[test]
fn the_handles_of_a_task_can_cross_catch_unwind() {
    fn is_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    is_unwind_safe::<starling_runtime::executor::Cancellation>();
    is_unwind_safe::<starling_runtime::executor::TaskChild>();
}
