//! A handle on a client that hides its type.

use std::ops::Deref;
use std::sync::Arc;

use super::JobClient;

/// A reference-counted handle on a client. Only this crate compiles the code that drops a client. With an `Arc` of the
/// client, every program that drops a `Cluster` would compile it.
#[derive(Clone)]
pub(crate) struct ClientHandle(Arc<dyn AnyClient>);

/// A client behind a trait object.
trait AnyClient: Send + Sync {
    fn client(&self) -> &JobClient;

    fn shared(self: Arc<Self>) -> Arc<JobClient>;
}

impl AnyClient for JobClient {
    fn client(&self) -> &JobClient {
        self
    }

    fn shared(self: Arc<Self>) -> Arc<JobClient> {
        self
    }
}

impl ClientHandle {
    /// The client with its type.
    pub(crate) fn shared(&self) -> Arc<JobClient> {
        Arc::clone(&self.0).shared()
    }
}

impl From<Arc<JobClient>> for ClientHandle {
    fn from(client: Arc<JobClient>) -> ClientHandle {
        ClientHandle(client)
    }
}

impl Deref for ClientHandle {
    type Target = JobClient;

    fn deref(&self) -> &JobClient {
        self.0.client()
    }
}
