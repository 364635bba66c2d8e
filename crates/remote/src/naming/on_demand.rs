//! Looks a name up, or else claims it and starts its actor.
//!
//! The claim is made for an empty mailbox. Its actor is created only once the claim has won.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Actor;
use tokio::time::{Instant, sleep};

use crate::actors::Actors;
use crate::addr::RemoteAddr;
use crate::error::{RegisterError, RemoteError};
use crate::mailbox::kinds::{HostedContext, ReceiverOf};
use crate::mailbox::pausing::ActorLease;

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
        may_start: impl Fn() -> bool,
        start: impl FnOnce(ReceiverOf<A>, ActorLease) -> io::Result<()>,
    ) -> Result<RemoteAddr<A>, StartError> {
        let deadline = Instant::now() + CONTENTION_TIMEOUT;
        let mut has_lost = false;
        loop {
            match self.lookup_running::<A>(name.clone()).await {
                Ok(addr) if self.has_ended_here(&addr) => {}
                // The holder's node seems to be lost. A claim waits for the end of its lease.
                Ok(addr) if !has_lost && !self.is_member(addr.location().0) => {}
                Err(RemoteError::NotHeld { .. }) => {}
                found => return Ok(found?.on_demand()),
            }
            if !may_start() {
                return Err(RemoteError::Closed.into());
            }
            if std::mem::replace(&mut has_lost, true) {
                sleep(RETRY_INTERVAL).await;
            }
            let (sender, mailbox) = A::Context::new_mailbox();
            match self.register_mailbox(name.clone(), sender).await {
                // Nothing is awaited from here on, so a cancelled call leaves no name without an actor.
                Ok(addr) => {
                    // The name may be lost already.
                    let Some(hosted) = self.hosted(addr.location().1) else { continue };
                    hosted.status.is_on_demand.store(true, Ordering::Release);
                    let lease = ActorLease { status: Some(hosted.status.clone()) };
                    return start(mailbox, lease).map(|()| addr.on_demand()).map_err(StartError::Thread);
                }
                Err(RegisterError::NameTaken { .. }) if Instant::now() < deadline => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns whether the directory has named an actor of this node whose end it has not heard of yet.
    fn has_ended_here<A: Actor>(&self, addr: &RemoteAddr<A>) -> bool {
        let (node, actor) = addr.location();
        node == self.node() && self.hosted(actor).is_none_or(|hosted| !hosted.is_connected())
    }
}
