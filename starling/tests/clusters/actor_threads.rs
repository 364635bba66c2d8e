//! The lifetime of the thread that `start_actor` creates.

use std::cell::RefCell;
use std::time::Duration;

use starling::NodeRole;
use starling::actix::{self, Actor, ActorContext, Arbiter, Context};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::common::{node, with_timeout};

thread_local! {
    /// Dropped when its thread exits.
    static EXIT_GUARD: RefCell<Option<oneshot::Sender<()>>> = const { RefCell::new(None) };
}

/// An actor that calls a function when it starts, and then stops.
struct OneShot(Option<Box<dyn FnOnce() + Send>>);

impl Actor for OneShot {
    type Context = Context<OneShot>;

    fn started(&mut self, context: &mut Context<OneShot>) {
        self.0.take().unwrap()();
        context.stop();
    }
}

/// Reports to `done` long after its parent has ended.
async fn outlive_parent(done: oneshot::Sender<()>) {
    sleep(Duration::from_millis(300)).await;
    done.send(()).unwrap();
}

#[tokio::test]
async fn a_thread_exits_after_its_actor_and_all_that_the_actor_has_started() {
    type StartChild = fn(oneshot::Sender<()>);
    let cases: [StartChild; 6] = [
        |done| done.send(()).unwrap(),
        |done| {
            done.send(()).unwrap();
            panic!("on purpose");
        },
        |done| drop(actix::spawn(outlive_parent(done))),
        |done| drop(tokio::spawn(outlive_parent(done))),
        |done| drop(OneShot(Some(Box::new(|| drop(actix::spawn(outlive_parent(done)))))).start()),
        |done| {
            Arbiter::current().spawn(async {
                outlive_parent(done).await;
                Arbiter::current().stop();
            });
        },
    ];
    let node = node(NodeRole::Service, "service", &[]).await;
    for (number, start_child) in cases.into_iter().enumerate() {
        let ((done, child_done), (guard, thread_exited)) = (oneshot::channel(), oneshot::channel());
        let run = move || {
            EXIT_GUARD.set(Some(guard));
            start_child(done);
        };
        let _addr = node.start_actor(|_| OneShot(Some(Box::new(run)))).unwrap();
        assert!(with_timeout(child_done).await.is_ok(), "case {number} was cancelled");
        with_timeout(thread_exited).await.unwrap_err();
    }
}
