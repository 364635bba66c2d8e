//! The functions of [`Actors`] that give addresses: by name, and in groups.

use std::any::type_name;

use actix::{Actor, Addr, Context};
use starling_core::directory::{Holder, KEEPS_NAME};

use crate::actors::Actors;
use crate::addr::RemoteAddr;
use crate::error::{RegisterError, RemoteError};
use crate::group::Group;

impl Actors {
    /// The address of the actor that holds a name. A permanently failed actor with a snapshot still holds its name, and
    /// calls to it fail with [`RemoteError::GivenUp`] until it is restored.
    ///
    /// # Errors
    /// [`RemoteError::NotHeld`] if no actor holds the name; [`RemoteError::WrongActor`] if the holder has another type.
    pub async fn lookup<A: Actor>(&self, name: impl Into<String>) -> Result<RemoteAddr<A>, RemoteError> {
        match self.lookup_running(name.into()).await {
            // The address leads to no actor, so each call looks the name up again.
            Err(RemoteError::GivenUp { name, problem }) if problem.ends_with(KEEPS_NAME) => {
                Ok(RemoteAddr::new(self, Some(name), self.node(), 0))
            }
            found => found,
        }
    }

    /// As [`lookup`](Actors::lookup), but fails for every actor that was given up.
    pub(crate) async fn lookup_running<A: Actor>(&self, name: String) -> Result<RemoteAddr<A>, RemoteError> {
        let holder = self.find(&name).await?;
        let expected = type_name::<A>();
        if holder.type_name != expected {
            return Err(RemoteError::WrongActor { name, held: holder.type_name, wanted: expected.to_owned() });
        }
        Ok(self.address(name, &holder))
    }

    /// The address of the holder of a name.
    pub fn address<A: Actor>(&self, name: String, holder: &Holder) -> RemoteAddr<A> {
        RemoteAddr::new(self, Some(name), holder.node, holder.actor)
    }

    /// Adds an actor to a group, which may have many members on all nodes. The membership ends with the actor or its
    /// node.
    ///
    /// # Errors
    /// The group's name is too long or empty, the actor has stopped, or it accepts no messages from other nodes.
    pub fn join_group<A: Actor<Context = Context<A>>>(
        &self,
        group: impl Into<String>,
        addr: Addr<A>,
    ) -> Result<RemoteAddr<A>, RegisterError> {
        let hosted = self.table().join(&group.into(), addr)?;
        Ok(RemoteAddr::new(self, None, self.node(), hosted.id))
    }

    /// The group of actors of type `A` with this name. It may be empty.
    pub fn group<A: Actor>(&self, name: impl Into<String>) -> Group<A> {
        Group::new(self.clone(), name.into())
    }
}
