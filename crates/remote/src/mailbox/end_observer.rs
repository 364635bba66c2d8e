//! How a node learns that one of its actors has ended, and why.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::Id as TaskId;

use crate::mailbox::status::HostedStatus;
use crate::protocol::end_reason::EndReason;
use crate::protocol::wire::ActorId;

/// Has the reason once the actor has ended.
pub(crate) type EndWatch = watch::Receiver<Option<EndReason>>;

pub(crate) async fn wait_for_end(mut end: EndWatch) -> EndReason {
    end.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()).unwrap_or(EndReason::Unknown)
}

/// What the observers of a node's actors have reported.
#[derive(Default)]
pub(crate) struct Observations {
    /// The actors whose observers were dropped. Each has one at a time, which bounds this list.
    unobserved: Mutex<Vec<ActorId>>,
    has_unobserved: Notify,
    /// The task of each observed actor's context.
    tasks: Mutex<BTreeSet<(TaskId, ActorId)>>,
}

impl Observations {
    pub(crate) fn take_unobserved(&self) -> Vec<ActorId> {
        std::mem::take(&mut self.unobserved.lock())
    }

    pub(crate) async fn wait_for_unobserved(&self) {
        self.has_unobserved.notified().await;
    }

    /// The ids under which the actor of this task is hosted.
    pub(crate) fn actors_of(&self, task: TaskId) -> Vec<ActorId> {
        self.tasks.lock().range((task, 0)..=(task, ActorId::MAX)).map(|(_, actor)| *actor).collect()
    }
}

/// A value in the actor's context, which is dropped with it. actix reports neither an end nor a panic, but drops the
/// context while the thread unwinds.
pub(crate) struct EndObserver {
    status: Arc<HostedStatus>,
    observations: Arc<Observations>,
}

impl EndObserver {
    pub(crate) fn new(status: Arc<HostedStatus>, observations: Arc<Observations>) -> EndObserver {
        status.is_observed.store(true, Ordering::Release);
        EndObserver { status, observations }
    }

    pub(crate) fn status(&self) -> &HostedStatus {
        &self.status
    }

    /// Lets the actor be found by its task, once that is noted in its status.
    pub(crate) fn index_task(&self) {
        if let Some(task) = self.status.actor_task.id() {
            self.observations.tasks.lock().insert((task, self.status.id));
        }
    }

    /// Waits until the actor is no longer hosted, and returns whether it must stop then. A future in its context would
    /// keep it alive beyond that.
    pub(crate) fn run(self) -> impl Future<Output = bool> {
        let mut registered: Option<Waker> = None;
        poll_fn(move |task| {
            let status = self.status();
            // actix polls this after each message, so the usual case only reads.
            if !registered.as_ref().is_some_and(|waker| waker.will_wake(task.waker())) {
                status.observer_waker.register(registered.insert(task.waker().clone()));
            }
            if status.is_unhosted.load(Ordering::Acquire) {
                return Poll::Ready(status.is_on_demand.load(Ordering::Acquire));
            }
            Poll::Pending
        })
    }
}

impl Drop for EndObserver {
    fn drop(&mut self) {
        if let Some(reason) = PANIC_REASON.try_with(|reason| reason.borrow().clone()).ok().flatten() {
            self.status.set_end_reason(reason);
        } else if std::thread::panicking() {
            self.status.set_end_reason(EndReason::Panicked { message: None });
        }
        if let Some(task) = self.status.actor_task.id() {
            self.observations.tasks.lock().remove(&(task, self.status.id));
        }
        // Addresses may keep the status, and a waker would keep the memory of the actor's task.
        self.status.observer_waker.take();
        self.status.is_observed.store(false, Ordering::Release);
        self.observations.unobserved.lock().push(self.status.id);
        self.observations.has_unobserved.notify_one();
    }
}

thread_local! {
    /// Set while an actor is dropped after its panic was caught.
    static PANIC_REASON: RefCell<Option<EndReason>> = const { RefCell::new(None) };
}

/// Runs the future of an actor's context. After a panic, actix calls `stopping` and `stopped` when that is dropped. Here
/// the thread has finished unwinding by then, so that a second panic does not abort the process.
pub fn contain_panic(actor: impl Future<Output = ()> + Unpin) -> impl Future<Output = ()> {
    let mut actor = Some(actor);
    poll_fn(move |task| {
        let Some(running) = &mut actor else { return Poll::Ready(()) };
        catch_unwind(AssertUnwindSafe(|| running.poll_unpin(task))).unwrap_or_else(|panic| {
            PANIC_REASON.set(Some(EndReason::from_panic(&*panic)));
            // The panic hook has reported a second panic.
            drop(catch_unwind(AssertUnwindSafe(|| drop(actor.take()))));
            PANIC_REASON.set(None);
            Poll::Ready(())
        })
    })
}
