//! Groups of actors that get the same messages: [`Group`].

use std::fmt;
use std::marker::PhantomData;

use actix::Actor;

use crate::actors::Actors;
use crate::addr::RemoteAddr;
use crate::error::RemoteError;
use crate::message::{Accepts, RemoteMessage};

/// The actors of type `A`, on all nodes, that have joined a group.
pub struct Group<A> {
    actors: Actors,
    name: String,
    actor: PhantomData<fn() -> A>,
}

impl<A> Clone for Group<A> {
    fn clone(&self) -> Group<A> {
        Group { actors: self.actors.clone(), name: self.name.clone(), actor: PhantomData }
    }
}

impl<A: Actor> Group<A> {
    pub(crate) fn new(actors: Actors, name: String) -> Group<A> {
        Group { actors, name, actor: PhantomData }
    }

    /// The current members. The call asks every node, so keep the result while it is recent enough. Members of other
    /// types are left out.
    pub async fn members(&self) -> Vec<RemoteAddr<A>> {
        let members = self.actors.members(&self.name).await;
        let of_type = members.into_iter().filter(|member| member.type_name == std::any::type_name::<A>());
        of_type.map(|member| RemoteAddr::new(&self.actors, None, member.node, member.actor)).collect()
    }

    /// Queues the message for each current member, as [`RemoteAddr::tell`] does.
    pub async fn broadcast<M: RemoteMessage + Clone>(&self, message: M) -> Broadcast<A>
    where
        A: Accepts<M>,
    {
        let mut broadcast = Broadcast { reached: Vec::new(), failed: Vec::new() };
        for member in self.members().await {
            match member.tell(message.clone()).await {
                Ok(()) => broadcast.reached.push(member),
                Err(error) => broadcast.failed.push((member, error)),
            }
        }
        broadcast
    }
}

impl<A> fmt::Debug for Group<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({})", self.name)
    }
}

/// The outcome of a message to a group.
#[derive(Debug)]
#[allow(clippy::exhaustive_structs)]
pub struct Broadcast<A: Actor> {
    /// The members that the message is queued for.
    pub reached: Vec<RemoteAddr<A>>,
    /// The members that could not get the message, with the reasons.
    pub failed: Vec<(RemoteAddr<A>, RemoteError)>,
}
