//! A handle on a client that hides its type.

use std::ops::Deref;
use std::sync::Arc;

use super::{JobClient, leaving};

/// A reference-counted handle on a client. Only this crate compiles the code that drops a client. With an `Arc` of the
/// client, every program that drops a `Cluster` would compile it.
#[derive(Clone)]
pub(crate) struct ClientHandle(Arc<dyn AnyClient>);

/// A client behind a trait object.
trait AnyClient: Send + Sync {
    fn client(&self) -> &JobClient;

    fn shared(&self) -> Arc<JobClient>;
}

/// The client of a handle and its clones. The program may end when the last of them is dropped.
struct HeldClient(Arc<JobClient>);

impl AnyClient for HeldClient {
    fn client(&self) -> &JobClient {
        &self.0
    }

    fn shared(&self) -> Arc<JobClient> {
        Arc::clone(&self.0)
    }
}

impl Drop for HeldClient {
    fn drop(&mut self) {
        leaving::hand_over(&self.0);
    }
}

impl ClientHandle {
    /// The client with its type.
    pub(crate) fn shared(&self) -> Arc<JobClient> {
        self.0.shared()
    }
}

impl From<Arc<JobClient>> for ClientHandle {
    fn from(client: Arc<JobClient>) -> ClientHandle {
        ClientHandle(Arc::new(HeldClient(client)))
    }
}

impl Deref for ClientHandle {
    type Target = JobClient;

    fn deref(&self) -> &JobClient {
        self.0.client()
    }
}
