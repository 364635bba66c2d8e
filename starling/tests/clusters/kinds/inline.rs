//! Inline actors. [`ordinary`](super::ordinary) describes the names.

pub(crate) use starling::InlineContext as Context;
use starling::actix::Actor;
use starling::{InlineActor, InlineFuture, Node, RegisterError, RemoteAddr};

/// The actor's type matters only to the other kind.
pub(crate) type Response<A, T> = <A as Responds<T>>::Response;
pub(crate) type Exclusive<A, T> = Response<A, T>;
pub(crate) type FutureResponse<T> = InlineFuture<T>;

pub(crate) trait Responds<T> {
    type Response;
}

impl<A: Actor, T> Responds<T> for A {
    type Response = InlineFuture<T>;
}

pub(crate) const FUTURES_OUTLIVE_ACTOR: bool = false;
pub(crate) const IS_CHANGE_EXCLUSIVE: bool = false;

pub(crate) fn reply<T: Send + 'static>(answer: T) -> InlineFuture<T> {
    InlineFuture::ready(answer)
}

pub(crate) fn respond_with<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> InlineFuture<T> {
    InlineFuture::new(future)
}

pub(crate) fn after<A: InlineActor, T: Send + 'static>(
    context: &Context<A>,
    future: impl Future<Output = ()> + Send + 'static,
    finish: impl FnOnce((), &mut A, &mut Context<A>) -> T + Send + 'static,
) -> InlineFuture<T> {
    context.after(future, finish)
}

/// An atomic handler of an inline actor cannot change the actor after its wait, so the tests that depend on that are
/// [`ordinary_only`].
pub(crate) use after as after_exclusively;

pub(crate) fn exclusively<A: InlineActor>(
    context: &Context<A>,
    future: impl Future<Output = ()> + Send + 'static,
) -> InlineFuture<()> {
    context.atomic(future)
}

pub(crate) fn block_on(future: impl Future<Output = ()>) {
    tokio::task::block_in_place(|| futures::executor::block_on(future));
}

pub(crate) async fn register<A: InlineActor>(
    node: &Node,
    name: &str,
    actor: A,
) -> Result<RemoteAddr<A>, RegisterError> {
    node.register_inline(name, |_| actor).await
}

macro_rules! with_snapshots {
    ($remote_actor:item) => {
        #[starling::actor(snapshot)]
        $remote_actor
    };
}

macro_rules! ordinary_only {
    ($($item:item)*) => {};
}

pub(crate) use {ordinary_only, with_snapshots};
