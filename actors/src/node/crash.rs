//! Stops a node as the end of its process would, for tests.

use super::Node;

impl Node {
    /// Drops the node, and closes the files that its remaining handles would keep locked.
    pub(crate) async fn crash(self) {
        let quorum = self.parts().quorum_member.as_ref().map(|member| member.quorum.clone());
        #[cfg(feature = "entities")]
        self.parts().entities.service.close();
        drop(self);
        if let Some(quorum) = quorum {
            quorum.shutdown().await;
        }
    }
}
