//! Restores a spawned actor whose latest snapshot is lost.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use starling_core::directory::STATE_UNAVAILABLE;
use starling_link::{Hello, question};
use starling_runtime::mesh::Role;

use super::spawn::ActorsError;
use crate::cluster::Cluster;

/// The number of nodes that are asked concurrently.
const CONCURRENT_REQUESTS_MAX: usize = 32;

impl Cluster {
    /// Lets a spawned actor whose state cannot be loaded start from the latest snapshot that is left. Changes after
    /// that snapshot are lost for good, even if a node with a later one returns.
    ///
    /// # Errors
    /// [`ActorsError::Refused`] if the actor does not wait for its state, or no node has a readable snapshot of it.
    /// [`ActorsError::NotKnown`] if there is no scheduler, or no answer.
    pub async fn restore_actor(&self, name: impl Into<String>) -> Result<(), ActorsError> {
        self.restore_actor_boxed(name.into()).await
    }

    #[inline(never)]
    fn restore_actor_boxed(&self, name: String) -> BoxFuture<'_, Result<(), ActorsError>> {
        Box::pin(self.accept_snapshots(name))
    }

    async fn accept_snapshots(&self, name: String) -> Result<(), ActorsError> {
        let problem = self.actors_list().await?.into_iter().find(|actor| actor.name == name).and_then(|it| it.problem);
        if !problem.is_some_and(|problem| problem.starts_with(STATE_UNAVAILABLE)) {
            return Err(ActorsError::Refused(format!("no actor of the name {name} waits for its state")));
        }
        let (mesh, hello) = (self.mesh(), Hello::AcceptSnapshot { name: name.clone() });
        let keepers = mesh.members().into_iter().filter(|it| matches!(it.info.role, Role::Scheduler | Role::Auto));
        let requests: Vec<_> = keepers.map(|it| question::ask::<bool>(mesh, it.node, &hello).boxed()).collect();
        let answers: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect().await;
        if answers.iter().any(|answer| matches!(answer, Ok(true))) {
            return Ok(());
        }
        Err(match answers.into_iter().find_map(Result::err) {
            Some(error) => ActorsError::NotKnown(error.to_string()),
            None => ActorsError::Refused(format!(
                "no node has a readable snapshot of {name}: to discard its state, call `stop_actor` and spawn it again"
            )),
        })
    }
}
