//! A router's connections to other nodes. They are opened on first use.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use tokio::time::{sleep, timeout};

use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::wire::{self, ToRouter};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed attempt to connect.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The outbox of the current connection to each node.
#[derive(Default)]
pub(super) struct Links(Mutex<HashMap<NodeId, Arc<Outbox>>>);

impl Links {
    pub(super) fn is_sent(&self) -> bool {
        self.0.lock().values().all(|outbox| outbox.backlog() == 0)
    }
}

/// An open outbox to a node. Items wait in it until the connection is made, and are lost if that fails.
pub(crate) fn link_to(node: &Arc<EntityNode>, peer: NodeId) -> Arc<Outbox> {
    let mut links = node.router.links.0.lock();
    if let Some(outbox) = links.get(&peer).filter(|outbox| !outbox.is_closed()) {
        return Arc::clone(outbox);
    }
    links.retain(|_, outbox| !outbox.is_closed());
    let outbox = Arc::new(Outbox::default());
    links.insert(peer, Arc::clone(&outbox));
    node.spawn(run(Arc::clone(node), peer, Arc::clone(&outbox)));
    outbox
}

async fn run(node: Arc<EntityNode>, peer: NodeId, outbox: Arc<Outbox>) {
    let connected = timeout(CONNECT_TIMEOUT, node.environment.connect(peer)).await;
    let mut connection = match connected.unwrap_or_else(|elapsed| Err(elapsed.to_string())) {
        Ok(connection) => connection,
        Err(error) => {
            tracing::debug!(node = %peer, error, "a host of entities cannot be reached");
            sleep(RETRY_INTERVAL).await;
            return outbox.close();
        }
    };
    let receive = async {
        loop {
            let frame = connection.stream.next().await?;
            let mut rest = &frame[..];
            while !rest.is_empty() {
                match wire::take_item(&mut rest)? {
                    ToRouter::Answer(request, outcome) => super::answer(&node, request, outcome),
                    ToRouter::Progress(first) => super::deadlines::extend_tells(&node, first),
                    ToRouter::Rejection(request, error) => super::reject(&node, request, error),
                }
            }
        }
    };
    outbox.serve(connection.sink, receive).await;
}
