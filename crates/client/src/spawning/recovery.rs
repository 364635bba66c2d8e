//! Restores a spawned actor that was given up, or whose latest snapshot is lost.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use starling_core::directory::STATE_UNAVAILABLE;
use starling_core::ids::NodeId;
use starling_link::{Hello, question};
use starling_runtime::mesh::{Member, Role};

use super::spawn::ActorsError;
use crate::cluster::Cluster;

/// The number of nodes that are asked concurrently.
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// It includes the drain of an actor that has taken the name.
const REVIVE_TIMEOUT: Duration = Duration::from_secs(60);

impl Cluster {
    /// Starts a spawned actor that was given up, or whose state cannot be loaded, from the latest snapshot that is left.
    ///
    /// Changes after that snapshot are lost for good, even if a node with a later one returns. If a new actor has been
    /// spawned in place of one that was given up, it is given up in its turn, and keeps its last snapshot.
    ///
    /// # Errors
    /// [`ActorsError::Refused`] if there is no such actor, a registered one has its name, or no node has a readable
    /// snapshot of it.
    /// [`ActorsError::NotKnown`] if there is no scheduler, or no answer.
    pub async fn restore_actor(&self, name: impl Into<String>) -> Result<(), ActorsError> {
        self.restore_actor_boxed(name.into()).await
    }

    #[inline(never)]
    fn restore_actor_boxed(&self, name: String) -> BoxFuture<'_, Result<(), ActorsError>> {
        Box::pin(self.restore(name))
    }

    async fn restore(&self, name: String) -> Result<(), ActorsError> {
        let problem = self.actors_list().await?.into_iter().find(|actor| actor.name == name).and_then(|it| it.problem);
        if problem.is_some_and(|problem| problem.starts_with(STATE_UNAVAILABLE)) {
            self.accept_snapshots(name).await
        } else {
            self.revive(name).await
        }
    }

    fn keepers(&self) -> impl Iterator<Item = NodeId> {
        let may_lead = |member: &Member| matches!(member.info.role, Role::Scheduler | Role::Auto);
        self.mesh().members().into_iter().filter(may_lead).map(|member| member.node)
    }

    /// Restores an actor that was given up.
    async fn revive(&self, name: String) -> Result<(), ActorsError> {
        let (mesh, hello) = (self.mesh(), Hello::RestoreActor { name: name.clone() });
        let ask = |node| question::ask_within::<Option<Result<(), String>>>(REVIVE_TIMEOUT, mesh, node, &hello).boxed();
        let requests: Vec<_> = self.keepers().map(ask).collect();
        let mut answers = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX);
        let mut error = ActorsError::NotKnown("there is no leader".to_owned());
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(outcome)) => return outcome.map_err(ActorsError::Refused),
                Ok(None) => {}
                Err(other) => error = ActorsError::NotKnown(other.to_string()),
            }
        }
        Err(error)
    }

    async fn accept_snapshots(&self, name: String) -> Result<(), ActorsError> {
        let (mesh, hello) = (self.mesh(), Hello::AcceptSnapshot { name: name.clone() });
        let requests: Vec<_> = self.keepers().map(|node| question::ask::<bool>(mesh, node, &hello).boxed()).collect();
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
