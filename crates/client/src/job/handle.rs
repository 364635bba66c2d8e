//! A type-erased handle on a client.

use std::ops::Deref;
use std::sync::Arc;

use super::{JobClient, disconnect};

/// A reference-counted, type-erased handle on a client, so that the client's drop glue is compiled only in this crate.
/// With `Arc<JobClient>`, every program that drops a `Cluster` would compile it again.
#[derive(Clone)]
pub(crate) struct ClientHandle(Arc<dyn AnyClient>);

/// A client behind a trait object.
trait AnyClient: Send + Sync {
    fn client(&self) -> &JobClient;

    fn shared(&self) -> Arc<JobClient>;
}

/// The client shared by a handle and its clones. The program may exit once the last of them is dropped.
struct SharedClient(Arc<JobClient>);

impl AnyClient for SharedClient {
    fn client(&self) -> &JobClient {
        &self.0
    }

    fn shared(&self) -> Arc<JobClient> {
        Arc::clone(&self.0)
    }
}

impl Drop for SharedClient {
    fn drop(&mut self) {
        disconnect::hand_over(&self.0);
    }
}

impl ClientHandle {
    /// Returns the concrete client.
    pub(crate) fn shared(&self) -> Arc<JobClient> {
        self.0.shared()
    }
}

impl From<Arc<JobClient>> for ClientHandle {
    fn from(client: Arc<JobClient>) -> ClientHandle {
        ClientHandle(Arc::new(SharedClient(client)))
    }
}

impl Deref for ClientHandle {
    type Target = JobClient;

    fn deref(&self) -> &JobClient {
        self.0.client()
    }
}
