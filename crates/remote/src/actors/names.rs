//! Finds the holder of a name: on this node, in the directory, or by asking all nodes.

use futures::StreamExt;
use futures::future::BoxFuture;
use starling_core::directory::{Answer, Ask, Holder};
use starling_core::ids::NodeId;

use crate::actors::{Actors, CONCURRENT_QUERIES};
use crate::error::RemoteError;
use crate::protocol::wire::{ActorInfo, NAME_BYTES_MAX, ToHost};

impl Actors {
    /// Finds the holder of a name.
    #[inline(never)]
    pub(crate) fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Holder, RemoteError>> {
        Box::pin(self.find_holder(name))
    }

    async fn find_holder(&self, name: &str) -> Result<Holder, RemoteError> {
        self.check_open()?;
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(RemoteError::NotHeld {
                name: name.to_owned(),
                problem: Some("a name has 1 to 256 bytes".into()),
            });
        }
        if let Some(hosted) = self.shared.table.named(name) {
            return Ok(self.holder(hosted.info(), self.node()));
        }
        let Some(directory) = self.directory() else { return self.ask_nodes_for(name).await };
        match directory.ask(self, Ask::Find(name.to_owned())).await {
            Ok(Answer::Held(Some(holder))) => Ok(holder),
            Ok(Answer::Held(None)) => Err(RemoteError::NotHeld { name: name.to_owned(), problem: None }),
            Ok(Answer::GivenUp(problem)) if problem.starts_with(starling_core::directory::STATE_UNAVAILABLE) => {
                Err(RemoteError::StateUnavailable { name: name.to_owned(), problem })
            }
            Ok(Answer::GivenUp(problem)) => Err(RemoteError::GivenUp { name: name.to_owned(), problem }),
            // The holders of names stay reachable while nobody leads.
            answer => {
                tracing::debug!(name, ?answer, "asking all nodes for the name, since the leader did not answer");
                self.ask_nodes_for(name).await
            }
        }
    }

    fn holder(&self, info: ActorInfo, node: NodeId) -> Holder {
        Holder { node, actor: info.actor, type_name: info.type_name }
    }

    /// Asks all nodes for the holder of a name, and takes the first that claims it.
    async fn ask_nodes_for(&self, name: &str) -> Result<Holder, RemoteError> {
        let ask = |node| self.ask_node::<Option<ActorInfo>>(node, move |ask| ToHost::WhoIs { ask, name });
        let mut problem = None;
        let mut answers = futures::stream::iter(self.remote_hosts()).map(ask).buffer_unordered(CONCURRENT_QUERIES);
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(Some(info)) => return Ok(self.holder(info, node)),
                Ok(None) => {}
                Err(error) => problem = Some(format!("node {node} could not be asked: {error}")),
            }
        }
        Err(RemoteError::NotHeld { name: name.to_owned(), problem })
    }
}
