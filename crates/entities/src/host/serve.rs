//! Serves the connection of another node's router.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use starling_context::Trace;
use tokio::time::{Instant, timeout};

use super::ReplyTo;
use crate::codec::MESSAGE_BYTES_MAX;
use crate::environment::Connection;
use crate::ids::KEY_BYTES_MAX;
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::router::cycles;
use crate::wire::{self, Request, RequestId, ToHost};

/// The longest time that a request waits for this node to learn of its epoch.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(node: Arc<EntityNode>, connection: Connection) {
    let outbox = Arc::new(Outbox::default());
    outbox.serve(connection.sink, receive(&node, &outbox, connection.stream)).await;
}

/// Returns when the connection is closed or malformed.
async fn receive(node: &Arc<EntityNode>, outbox: &Arc<Outbox>, mut stream: BoxStream<'static, Bytes>) -> Option<()> {
    let mut routes_version = node.host.routes_version.subscribe();
    let mut next_trace = None;
    loop {
        let frame = stream.next().await?;
        let (mut rest, now) = (&frame[..], Instant::now());
        while !rest.is_empty() {
            match wire::take_item(&mut rest)? {
                ToHost::Trace(context) => next_trace = Some(Trace::received(context)),
                ToHost::Request(request) => {
                    let trace = next_trace.take();
                    if request.key.len() > KEY_BYTES_MAX || request.payload.len() > MESSAGE_BYTES_MAX {
                        return None;
                    }
                    // The router may have got its routes first. Skipping a request would break the order.
                    if *routes_version.borrow() < request.epoch {
                        let caught_up = routes_version.wait_for(|version| *version >= request.epoch);
                        timeout(ROUTES_TIMEOUT, caught_up).await.ok()?.ok()?;
                    }
                    let Some(type_index) = node.find_type(request.type_name) else { continue };
                    let Request { type_name, key, epoch, id, .. } = request;
                    let reply_to = || ReplyTo::Remote(Arc::clone(outbox));
                    if let Err(error) = super::deliver(node, type_index, request, trace, reply_to(), now) {
                        reply_to().reject(node, RequestId { type_name, key, sequence: id.sequence, epoch }, error);
                    }
                }
                ToHost::Probe(probe) => cycles::on_probe(node, probe),
                ToHost::BreakCycle { call, cycle } => super::break_cycle(node, call, &cycle),
                ToHost::Publish { topic, payload } => node.topics.deliver(topic, &payload),
            }
        }
    }
}
