//! Runs a spawned actor in its kind of context, and stops it with a last snapshot.

use std::future::{poll_fn, ready};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::task::Poll;

use actix::fut::{ActorFutureExt, wrap_future};
use actix::{Actor, ActorContext, AsyncContext, Context};
use futures::FutureExt;
use futures::future::{BoxFuture, LocalBoxFuture};
use starling_remote::{ActorLease, Actors, HostedContext, InlineActor, InlineContext, InlineEnd, SnapshotGate};
use tokio::task::JoinHandle;

use crate::node::threads::Threads;

/// The context of an actor that the cluster can spawn.
pub trait SpawnedContext<A>: HostedContext<A> {
    /// Where the actor is created and watched. `None` if its type may choose that.
    const THREADS: Option<Threads>;

    /// Returns a future that ends with the actor, and panics if that does. The actor's end is reported when it is dropped.
    fn run(mailbox: Self::Receiver, actor: A, supervision: Supervision) -> LocalBoxFuture<'static, ()>;
}

/// What the node controls a spawned actor with.
pub struct Supervision {
    pub(super) lease: ActorLease,
    pub(super) actors: Actors,
    /// `None` if the actor has no snapshots.
    pub(super) gate: Option<Arc<SnapshotGate>>,
    pub(super) stop_requested: BoxFuture<'static, ()>,
}

impl<A: Actor<Context = Context<A>>> SpawnedContext<A> for Context<A> {
    const THREADS: Option<Threads> = None;

    fn run(mailbox: Self::Receiver, actor: A, supervision: Supervision) -> LocalBoxFuture<'static, ()> {
        let Supervision { lease, gate, stop_requested, .. } = supervision;
        let mut context = Context::with_receiver(mailbox);
        let forced_end = lease.clone().wait_for_forced_end();
        let stopped = async move {
            tokio::select! {
                biased;
                () = stop_requested => {}
                () = forced_end => {}
            }
        };
        context.spawn(wrap_future::<_, A>(stopped).map(move |(), actor: &mut A, context: &mut Context<A>| {
            let Some(gate) = gate else { return context.stop() };
            let take_snapshot = move |actor: &A| {
                gate.take_snapshot(actor);
            };
            // After a drain no further handler starts, so the wait for the last one ends.
            stop_after_snapshot(actor, context, take_snapshot, move || lease.is_cut() && lease.is_held());
        }));
        Box::pin(context.into_future(actor))
    }
}

impl<A: InlineActor> SpawnedContext<A> for InlineContext<A> {
    const THREADS: Option<Threads> = Some(Threads::Shared);

    fn run(mailbox: Self::Receiver, actor: A, supervision: Supervision) -> LocalBoxFuture<'static, ()> {
        let Supervision { lease, actors, stop_requested, .. } = supervision;
        let mut running = InlineTask { task: mailbox.start(actor, lease, actors.runtime(), stop_requested), end: None };
        Box::pin(poll_fn(move |task| running.poll_end(task)))
    }
}

/// The task of an inline actor. Dropping this ends the actor.
struct InlineTask {
    task: JoinHandle<InlineEnd>,
    end: Option<InlineEnd>,
}

impl InlineTask {
    fn poll_end(&mut self, task: &mut std::task::Context<'_>) -> Poll<()> {
        let panic = match std::task::ready!(self.task.poll_unpin(task)) {
            Ok(end) => self.end.insert(end).panic.take(),
            // The node's runtime has ended, which must not count as the actor's own stop.
            Err(error) => Some(Box::new(error.to_string()) as _),
        };
        panic.map_or(Poll::Ready(()), |panic| resume_unwind(panic))
    }
}

impl Drop for InlineTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Takes an actor's last snapshot, and stops it.
///
/// actix polls the futures of a context once more after a handler has begun to wait in it. That handler may have made only a
/// part of its change. It gets the time to finish if `may_wait` says so, and otherwise the previous snapshot stays the last.
fn stop_after_snapshot<A: Actor<Context = Context<A>>>(
    actor: &A,
    context: &mut Context<A>,
    take_snapshot: impl FnOnce(&A) + 'static,
    may_wait: impl Fn() -> bool + 'static,
) {
    if !context.waiting() {
        take_snapshot(actor);
    } else if may_wait() {
        context.spawn(wrap_future::<_, A>(ready(())).map(|(), actor: &mut A, context: &mut Context<A>| {
            stop_after_snapshot(actor, context, take_snapshot, may_wait);
        }));
        return;
    }
    context.stop();
}

#[cfg(test)]
mod tests {
    use actix::{Handler, Message};
    use tokio::sync::oneshot;

    use super::*;

    struct Counter(u64);

    impl Actor for Counter {
        type Context = Context<Counter>;
    }

    /// Adds 1 at once, and 1 in a wait.
    struct AddTwice;

    impl Message for AddTwice {
        type Result = ();
    }

    impl Handler<AddTwice> for Counter {
        type Result = ();

        fn handle(&mut self, _: AddTwice, context: &mut Context<Counter>) {
            self.0 += 1;
            context.wait(wrap_future::<_, Counter>(ready(())).map(|(), counter, _| counter.0 += 1));
        }
    }

    #[tokio::test]
    async fn the_last_snapshot_never_has_half_of_a_change() {
        for (may_wait, expected) in [(true, Some(2)), (false, None)] {
            let (snapshot_tx, snapshot_rx) = oneshot::channel();
            let mut context = Context::<Counter>::new();
            let addr = context.address();
            addr.do_send(AddTwice);
            context.spawn(wrap_future::<_, Counter>(ready(())).map(move |(), counter, context| {
                let take_snapshot = |counter: &Counter| snapshot_tx.send(counter.0).unwrap();
                stop_after_snapshot(counter, context, take_snapshot, move || may_wait);
            }));
            context.into_future(Counter(0)).await;
            assert_eq!(snapshot_rx.await.ok(), expected);
        }
    }
}
