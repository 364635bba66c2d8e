//! Lowers openraft's log events to the level `DEBUG`.
//!
//! Openraft logs an `ERROR` for each request to a voter that has stopped, and several lines of `INFO` for each election.
//! This crate reports what an operator must know by events of its own, so a program needs no filter for openraft.
//!
//! `tracing` lets only the subscriber change an event. So while openraft's futures are polled, a subscriber of this module
//! stands in front of the program's. It passes on all other events, such as those of the store, and creates no spans.

use std::cell::RefCell;
use std::fmt::{self, Write};
use std::future::poll_fn;
use std::sync::LazyLock;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, dispatcher, span};

/// There is only one, since each new dispatcher makes `tracing` revisit all callsites of the process.
static DEMOTING_DISPATCH: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(DemotingSubscriber));

/// The id of a span that was created although it is not enabled. The program's subscriber does not know it.
const IGNORED_SPAN: u64 = u64::MAX;

thread_local! {
    /// The program's subscriber, while this thread polls a future of openraft.
    static PROGRAM_DISPATCH: RefCell<Option<Dispatch>> = const { RefCell::new(None) };
    /// The events that are logged after that poll, since a subscriber cannot log, each with its text.
    static DEMOTED_EVENTS: RefCell<Vec<(&'static Metadata<'static>, String)>> = const { RefCell::new(Vec::new()) };
}

/// Runs a future of openraft, whose events get at most the level `DEBUG`.
pub(crate) fn demote_events<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    poll_fn(move |context| with_demotion(|| future.as_mut().poll(context)))
}

fn with_demotion<T>(poll: impl FnOnce() -> T) -> T {
    let program = dispatcher::get_default(Dispatch::clone);
    // Without a subscriber, `tracing` may forward to the crate `log`. Setting one would end that for the whole process.
    if program.is::<NoSubscriber>() || program.is::<DemotingSubscriber>() {
        return poll();
    }
    let previous = PROGRAM_DISPATCH.replace(Some(program));
    let output = dispatcher::with_default(&DEMOTING_DISPATCH, poll);
    PROGRAM_DISPATCH.set(previous);
    for (metadata, text) in DEMOTED_EVENTS.take() {
        tracing::debug!(target: "openraft", module = metadata.target(), "{}", text.trim_start());
    }
    output
}

fn is_demoted(metadata: &Metadata<'_>) -> bool {
    *metadata.level() < Level::DEBUG && metadata.target().starts_with("openraft")
}

fn program_dispatch() -> Dispatch {
    PROGRAM_DISPATCH.with_borrow(Option::clone).unwrap_or_else(Dispatch::none)
}

struct DemotingSubscriber;

impl Subscriber for DemotingSubscriber {
    /// `tracing` combines the answers of all subscribers. With this one, the callsites that the program has disabled stay
    /// disabled, and the others call `enabled`.
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::never()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            false
        } else if is_demoted(metadata) {
            LevelFilter::current() >= LevelFilter::DEBUG
        } else {
            program_dispatch().enabled(metadata)
        }
    }

    fn event(&self, event: &Event<'_>) {
        if !is_demoted(event.metadata()) {
            return program_dispatch().event(event);
        }
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a string does not fail.
            let _ = match field.name() {
                "message" => write!(text, " {value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        DEMOTED_EVENTS.with_borrow_mut(|events| events.push((event.metadata(), text)));
    }

    /// The registry of `tracing-subscriber` releases its own spans through the thread's current subscriber.
    fn try_close(&self, id: span::Id) -> bool {
        id.into_u64() != IGNORED_SPAN && program_dispatch().try_close(id)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(IGNORED_SPAN)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Openraft's runtime for tokio, with [`demote_events`] around each task.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DemotingRuntime;

impl AsyncRuntime for DemotingRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(demote_events(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
