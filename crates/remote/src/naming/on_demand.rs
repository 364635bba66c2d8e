//! Looks a name up, or else claims it and starts its actor.
//!
//! The claim is made for an empty mailbox. Its actor is created only once the claim has won.
//!
//! A holder on another node is [cached](crate::links::route_cache). It may have ended, so its address can
//! [repeat the call](crate::routing::pending_start).

use std::any::type_name;
use std::io;
use std::marker::PhantomData;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Actor;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_core::directory::Holder;
use tokio::time::{Instant, sleep};

use crate::actors::Actors;
use crate::addr::RemoteAddr;
use crate::error::{RegisterError, RemoteError};
use crate::mailbox::kinds::{HostedContext, ReceiverOf};
use crate::mailbox::pausing::ActorLease;
use crate::routing::pending_start::{PendingStart, RepeatStart};
use crate::routing::route::Route;

/// The longest time for which a name may be taken, and yet have no holder that a lookup finds.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The reason why `lookup_or_start` has no address. No actor was created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The name has a holder that cannot be used, or this node has stopped or is shutting down.
    #[error(transparent)]
    Lookup(#[from] RemoteError),
    /// The name could not be claimed.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// The name was won, but the actor got no thread. The name is free again.
    #[error("the actor cannot be started: {0}")]
    Thread(#[source] io::Error),
}

impl Actors {
    /// The implementation of `NodeHandle::lookup_or_start`. `start` gets the mailbox and the lease, and `may_start` is
    /// false on a node that is leaving.
    #[doc(hidden)]
    pub async fn lookup_or_start<A: Actor<Context: HostedContext<A>>>(
        &self,
        name: String,
        may_start: impl Fn() -> bool + Send + Sync + 'static,
        start: impl FnOnce(ReceiverOf<A>, ActorLease) -> io::Result<()> + Send + 'static,
    ) -> Result<RemoteAddr<A>, StartError> {
        self.check_open()?;
        if let Some(hosted) = self.named(&name).filter(|hosted| hosted.type_name == type_name::<A>()) {
            let addr = RemoteAddr::new(self, Some(name), self.node(), hosted.id);
            return Ok(addr.on_demand(Some(Route::Local(hosted)), None));
        }
        let call = Box::new(StartCall { may_start, start: Mutex::new(Some(start)), actor: PhantomData });
        let called_at = Instant::now();
        let cached = self.routes().get(&name, type_name::<A>(), called_at);
        if let Some(target) = cached.filter(|target| self.may_be_up(target.location().0)) {
            let (node, actor) = target.location();
            let addr = RemoteAddr::new(self, Some(name), node, actor);
            return Ok(addr.on_demand(Some(Route::Remote(target)), Some(PendingStart::slot(call, called_at))));
        }
        let addr = call.find_or_start(self, &name).await?;
        let is_remote = addr.node() != self.node();
        Ok(addr.on_demand(None, is_remote.then(|| PendingStart::slot(call, called_at))))
    }

    /// Brings the cache up to date with a lookup that began at `found_at`.
    fn cache_holder<A: Actor>(&self, name: &str, found: Option<&RemoteAddr<A>>, found_at: Instant) {
        let location = found.map(RemoteAddr::location).filter(|(node, _)| *node != self.node());
        match location.and_then(|(node, actor)| self.target(node, actor).ok()) {
            Some(target) => self.routes().insert(name, type_name::<A>(), target, found_at),
            None => self.routes().remove(name),
        }
    }

    /// Returns whether the directory has named an actor of this node whose end it has not heard of yet.
    fn has_ended_here<A: Actor>(&self, addr: &RemoteAddr<A>) -> bool {
        let (node, actor) = addr.location();
        node == self.node() && self.hosted(actor).is_none_or(|hosted| !hosted.is_connected())
    }
}

/// The arguments of one call of `lookup_or_start`.
struct StartCall<A, MayStart, Start> {
    may_start: MayStart,
    /// `None` once the call has started its actor.
    start: Mutex<Option<Start>>,
    actor: PhantomData<fn() -> A>,
}

impl<A, MayStart, Start> StartCall<A, MayStart, Start>
where
    A: Actor<Context: HostedContext<A>>,
    MayStart: Fn() -> bool + Send + Sync,
    Start: FnOnce(ReceiverOf<A>, ActorLease) -> io::Result<()> + Send,
{
    /// Does not read the cache. The box keeps the future of a call small that needs no lookup.
    fn find_or_start<'a>(
        &'a self,
        actors: &'a Actors,
        name: &'a str,
    ) -> BoxFuture<'a, Result<RemoteAddr<A>, StartError>> {
        Box::pin(async move {
            let deadline = Instant::now() + CONTENTION_TIMEOUT;
            let mut has_lost = false;
            loop {
                let asked_at = Instant::now();
                let found = actors.lookup_running::<A>(name.to_owned()).await;
                actors.cache_holder(name, found.as_ref().ok(), asked_at);
                match found {
                    Ok(addr) if actors.has_ended_here(&addr) => {}
                    // The holder's node seems to be lost. A claim waits for the end of its lease.
                    Ok(addr) if !has_lost && !actors.is_member(addr.location().0) => {}
                    Err(RemoteError::NotHeld { .. }) => {}
                    found => return Ok(found?),
                }
                if !(self.may_start)() {
                    return Err(RemoteError::Closed.into());
                }
                if std::mem::replace(&mut has_lost, true) {
                    sleep(RETRY_INTERVAL).await;
                }
                match self.claim_and_start(actors, name).await {
                    Ok(Some(addr)) => return Ok(addr),
                    Ok(None) => {}
                    Err(StartError::Register(RegisterError::NameTaken { .. })) if Instant::now() < deadline => {}
                    Err(error) => return Err(error),
                }
            }
        })
    }

    /// `None` if the name was won, and is lost already.
    async fn claim_and_start(&self, actors: &Actors, name: &str) -> Result<Option<RemoteAddr<A>>, StartError> {
        let (sender, mailbox) = A::Context::new_mailbox();
        let addr = actors.register_mailbox(name.to_owned(), sender).await?;
        // Nothing is awaited from here on, so a cancelled call leaves no name without an actor.
        let Some(hosted) = actors.hosted(addr.location().1) else { return Ok(None) };
        hosted.status.is_on_demand.store(true, Ordering::Release);
        actors.routes().remove(name);
        // A concurrent repetition may have started the actor, which has ended since.
        let start = self.start.lock().take();
        let start = start.ok_or_else(|| RemoteError::NotHeld { name: name.to_owned(), problem: None })?;
        start(mailbox, ActorLease { status: Some(hosted.status.clone()) }).map_err(StartError::Thread)?;
        Ok(Some(addr))
    }
}

impl<A, MayStart, Start> RepeatStart for StartCall<A, MayStart, Start>
where
    A: Actor<Context: HostedContext<A>>,
    MayStart: Fn() -> bool + Send + Sync,
    Start: FnOnce(ReceiverOf<A>, ActorLease) -> io::Result<()> + Send,
{
    fn repeat<'a>(&'a self, actors: &'a Actors, name: &'a str) -> BoxFuture<'a, Result<Holder, RemoteError>> {
        Box::pin(async move {
            match self.find_or_start(actors, name).await.map(|addr| addr.location()) {
                Ok((node, actor)) => Ok(Holder { node, actor, type_name: type_name::<A>().to_owned() }),
                Err(StartError::Lookup(error)) => Err(error),
                Err(error) => Err(RemoteError::NotHeld { name: name.to_owned(), problem: Some(error.to_string()) }),
            }
        })
    }
}
