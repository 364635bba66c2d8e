//! Ordinary actix actors.

use starling::actix::fut::{ActorFutureExt, wrap_future};
use starling::actix::{Actor, ResponseFuture};
pub(crate) use starling::actix::{ActorResponse as Response, AtomicResponse as Exclusive, Context};
use starling::{Node, RegisterError, RemoteAddr};

pub(crate) type FutureResponse<T> = ResponseFuture<T>;

/// True if the future of a registered actor's handler goes on after the actor has ended.
pub(crate) const FUTURES_OUTLIVE_ACTOR: bool = true;
/// True if [`after_exclusively`] keeps other messages out.
pub(crate) const IS_CHANGE_EXCLUSIVE: bool = true;

pub(crate) fn reply<A: Actor, T>(answer: T) -> Response<A, T> {
    Response::reply(answer)
}

pub(crate) fn respond_with<T>(future: impl Future<Output = T> + 'static) -> FutureResponse<T> {
    Box::pin(future)
}

pub(crate) fn after<A: Actor<Context = Context<A>>, T>(
    _: &Context<A>,
    future: impl Future<Output = ()> + 'static,
    finish: impl FnOnce((), &mut A, &mut Context<A>) -> T + 'static,
) -> Response<A, T> {
    Response::r#async(wrap_future(future).map(finish))
}

/// As [`after`], and the actor takes no other message meanwhile.
pub(crate) fn after_exclusively<A: Actor<Context = Context<A>>, T>(
    _: &Context<A>,
    future: impl Future<Output = ()> + 'static,
    finish: impl FnOnce((), &mut A, &mut Context<A>) -> T + 'static,
) -> Exclusive<A, T> {
    Exclusive::new(Box::pin(wrap_future(future).map(finish)))
}

/// The actor takes no other message until the future has ended.
pub(crate) fn exclusively<A: Actor<Context = Context<A>>>(
    _: &Context<A>,
    future: impl Future<Output = ()> + 'static,
) -> Exclusive<A, ()> {
    Exclusive::new(Box::pin(wrap_future(future)))
}

/// Blocks a handler until the future has ended.
pub(crate) fn block_on(future: impl Future<Output = ()>) {
    futures::executor::block_on(tokio::task::unconstrained(future));
}

pub(crate) async fn register<A: Actor<Context = Context<A>> + Send>(
    node: &Node,
    name: &str,
    actor: A,
) -> Result<RemoteAddr<A>, RegisterError> {
    node.register(name, node.start_actor(|_| actor).unwrap()).await
}

/// Marks the `impl RemoteActor` of an actor with snapshots whose handlers may be slow.
macro_rules! with_snapshots {
    ($remote_actor:item) => {
        #[starling::actor(snapshot, threads = Own)]
        $remote_actor
    };
}

macro_rules! ordinary_only {
    ($($item:item)*) => { $($item)* };
}

pub(crate) use {ordinary_only, with_snapshots};
