//! Gives names to inline actors, and starts them. Such an actor has no address but its name, and ends when it loses that.

use std::any::type_name;
use std::sync::atomic::Ordering;

use crate::actors::Actors;
use crate::addr::RemoteAddr;
use crate::error::RegisterError;
use crate::mailbox::inline::{InlineActor, InlineContext, InlineReceiver};
use crate::mailbox::kinds::HostedContext;
use crate::mailbox::pausing::ActorLease;

/// The functions for the node that hosts the actors.
#[doc(hidden)]
impl Actors {
    /// Claims a name for an empty mailbox. The caller must start its actor before it awaits anything.
    pub async fn register_inline<A: InlineActor>(
        &self,
        name: String,
    ) -> Result<(RemoteAddr<A>, InlineReceiver<A>, ActorLease), RegisterError> {
        let (sender, receiver) = InlineContext::<A>::new_mailbox();
        let addr = self.register_mailbox(name.clone(), sender).await?;
        let lease = self.lease_of(addr.location().1);
        if lease.status.is_none() {
            return Err(RegisterError::NotKnown { name, problem: "it was lost again at once".to_owned() });
        }
        Ok((addr, receiver, lease))
    }

    /// As `lookup_or_start`, if an inline actor of this node and of this type holds the name. Otherwise returns the name.
    pub fn find_inline<A: InlineActor>(&self, name: String) -> Result<RemoteAddr<A>, String> {
        match self.table().named_inline(&name).filter(|hosted| hosted.type_name == type_name::<A>()) {
            Some(hosted) => Ok(RemoteAddr::of_inline(self, name, hosted).on_demand(None, None)),
            None => Err(name),
        }
    }

    /// Creates and starts an actor that has won its name. It stops once `stop` has completed, unless it waits for that itself.
    /// The output of `stop` is kept until the actor's `stopped` has run.
    pub fn start_inline<A: InlineActor>(
        &self,
        receiver: InlineReceiver<A>,
        lease: ActorLease,
        create_actor: impl FnOnce(RemoteAddr<A>) -> A,
        stop: impl Future<Output: Send + 'static> + Send + 'static,
    ) {
        let Some(status) = lease.status.clone() else { return };
        let addr = RemoteAddr::new(self, Some(status.name.to_string()), self.node(), status.id);
        let actor =
            create_actor(if status.is_on_demand.load(Ordering::Acquire) { addr.on_demand(None, None) } else { addr });
        let actors = self.clone();
        let stop = async move {
            let output = stop.await;
            if actors.hosted(status.id).is_none_or(|hosted| hosted.drain.exempt.load(Ordering::Acquire) == 0) {
                return Some(output);
            }
            drop((output, actors));
            // The actor loses its name at the end of the shutdown.
            std::future::pending().await
        };
        // The task drops its output, which ends the actor.
        drop(receiver.start(actor, lease, self.runtime(), stop));
    }
}
