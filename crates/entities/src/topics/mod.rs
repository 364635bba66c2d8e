//! Publish and subscribe. Each node announces a bit filter of its topics, which the coordinator gives to all nodes. A
//! publisher sends once to each node whose filter matches, and that node decodes the message once for its
//! subscribers.

mod ring;

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::ids::NodeId;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::WaitForCancellationFutureOwned;

use self::ring::{AnyRing, Reader, Ring};
use crate::codec;
use crate::entity_ref::DEADLINE_DEFAULT;
use crate::error::EntityError;
use crate::ids::{KEY_BYTES_MAX, check_length, hash};
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::router;
use crate::wire::{ToCoordinator, ToHost};

/// The size of a filter.
pub(crate) const FILTER_BYTES: usize = 1024;
/// The backlog of a link at which a publisher waits, and how long it waits before it drops the message for that node.
const BACKLOG_BYTES_MAX: usize = 16 * 1024 * 1024;
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A topic with messages of type `M`. Subscribers get each message at most once, in the order of its publisher's node.
/// Messages are not stored.
#[doc(alias("PubSub", "OutputPort"))]
pub struct Topic<M> {
    node: Arc<EntityNode>,
    name: Arc<str>,
    message: PhantomData<fn(M) -> M>,
}

impl<M: Serialize + DeserializeOwned> Topic<M> {
    pub(crate) fn new(node: Arc<EntityNode>, name: Arc<str>) -> Topic<M> {
        Topic { node, name, message: PhantomData }
    }

    /// Sends a message to all current subscribers, on all nodes. It does not wait for them.
    ///
    /// # Errors
    /// If the message is too large, or the node has had no leader for 30 seconds.
    pub fn publish(&self, message: &M) -> impl Future<Output = Result<(), EntityError>> + Send + use<M> {
        let (node, name, payload) = (Arc::clone(&self.node), Arc::clone(&self.name), codec::encode_bounded(message));
        async move { publish(&node, &name, payload.map_err(EntityError::Message)?).await }
    }

    /// Subscribes. The subscription gets the messages that any node publishes after this returns. A node decodes each
    /// message once, and gives its subscribers clones.
    ///
    /// # Errors
    /// If the node has had no leader for 30 seconds.
    pub async fn subscribe(&self) -> Result<Subscription<M>, EntityError>
    where
        M: Clone + Send + Sync + 'static,
    {
        check_length("the name of the topic", &self.name, KEY_BYTES_MAX)?;
        let (reader, serial) = self.node.topics.add(&self.name);
        // A child token has a lock of its own, for which the subscribers do not compete.
        let closed = Box::pin(self.node.closed.child_token().cancelled_owned());
        let subscription = Subscription { reader, registration: Registration(self.clone()), closed };
        let mut confirmed = self.node.topics.confirmed.subscribe();
        with_leader(&self.node, async { drop(confirmed.wait_for(|confirmed| *confirmed >= serial).await) }).await?;
        Ok(subscription)
    }
}

impl<M> Clone for Topic<M> {
    fn clone(&self) -> Topic<M> {
        Topic { node: Arc::clone(&self.node), name: Arc::clone(&self.name), message: PhantomData }
    }
}

impl<M> fmt::Debug for Topic<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Topic").field(&self.name).finish()
    }
}

/// Receives the messages of a [`Topic`] until it is dropped.
///
/// It is also a [`Stream`] of the outcomes of [`recv`](Subscription::recv), which ends when the node stops.
pub struct Subscription<M> {
    reader: Reader<M>,
    /// Is dropped after the reader, so that it finds the ring unused.
    registration: Registration<M>,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

/// Counts a subscriber in its node's filter until it is dropped.
struct Registration<M>(Topic<M>);

impl<M: DeserializeOwned + Clone> Subscription<M> {
    /// The next message. Cancel safe.
    ///
    /// # Errors
    /// [`EntityError::Lagged`] if messages were dropped because this subscriber was too slow, and
    /// [`EntityError::Message`] for one of another type. Later messages can still be received.
    /// [`EntityError::Closed`] once the node has stopped.
    pub async fn recv(&mut self) -> Result<M, EntityError> {
        self.next().await.unwrap_or(Err(EntityError::Closed))
    }
}

impl<M: DeserializeOwned + Clone> Stream for Subscription<M> {
    type Item = Result<M, EntityError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.reader.poll_next(context) {
            Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
            Poll::Pending => self.closed.as_mut().poll(context).map(|()| None),
        }
    }
}

impl<M> Drop for Registration<M> {
    fn drop(&mut self) {
        self.0.node.topics.remove(&self.0.name);
    }
}

impl<M> fmt::Debug for Subscription<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscription").field(&self.registration.0.name).finish()
    }
}

/// The subscribers of a node, and the filters of all nodes.
#[derive(Default)]
pub(crate) struct Topics {
    local: Mutex<LocalSubscribers>,
    /// Counts the changes of this node's filter.
    serial: watch::Sender<u64>,
    /// The last such change that all nodes have.
    confirmed: watch::Sender<u64>,
    filters: Mutex<BTreeMap<NodeId, NodeFilter>>,
}

#[derive(Default)]
struct LocalSubscribers {
    /// The rings of each topic, one for each type that it is read as.
    rings: HashMap<Arc<str>, Vec<Arc<dyn AnyRing>>>,
    /// For each set bit of the filter, its number of subscribers and the change that has set it.
    bits: HashMap<usize, (usize, u64)>,
}

struct NodeFilter {
    bits: Bytes,
    /// True if a publisher has waited in vain for the link to this node. Others then do not wait.
    is_stalled: bool,
}

impl Topics {
    /// Adds a subscriber, and returns its reader and the change of the filter that it needs.
    fn add<M: Send + Sync + 'static>(&self, name: &Arc<str>) -> (Reader<M>, u64) {
        let mut local = self.local.lock();
        let rings = local.rings.entry(Arc::clone(name)).or_default();
        let of_type = |ring: &Arc<dyn AnyRing>| (Arc::clone(ring) as Arc<dyn Any + Send + Sync>).downcast().ok();
        let ring = rings.iter().find_map(of_type).unwrap_or_else(|| {
            let ring = Ring::<M>::new();
            rings.push(ring.clone());
            ring
        });
        let (count, serial) = local.bits.entry(bit_of(name)).or_insert_with(|| (0, self.next_serial()));
        *count += 1;
        (ring.add_reader(), *serial)
    }

    /// Removes a subscriber whose reader was dropped.
    fn remove(&self, name: &str) {
        let mut local = self.local.lock();
        if let Some(rings) = local.rings.get_mut(name) {
            rings.retain(|ring| ring.has_readers());
            if rings.is_empty() {
                local.rings.remove(name);
            }
        }
        let bit = bit_of(name);
        match local.bits.get_mut(&bit) {
            Some((count, _)) if *count > 1 => *count -= 1,
            _ => {
                local.bits.remove(&bit);
                self.next_serial();
            }
        }
    }

    fn next_serial(&self) -> u64 {
        self.serial.send_modify(|serial| *serial += 1);
        *self.serial.borrow()
    }

    /// Gives a message to this node's subscribers.
    pub(crate) fn deliver(&self, name: &str, payload: &Bytes) {
        self.local.lock().rings.get(name).into_iter().flatten().for_each(|ring| ring.push(payload.clone()));
    }

    /// Sends this node's filter to the coordinator whenever it changes. Never returns.
    pub(crate) async fn announce(&self, outbox: &Outbox, subscribed: &Notify) {
        let (mut changes, mut announced) = (self.serial.subscribe(), 0);
        while changes.wait_for(|serial| *serial > announced).await.is_ok() {
            let mut filter = vec![0; FILTER_BYTES];
            {
                let local = self.local.lock();
                local.bits.keys().for_each(|bit| filter[bit / 8] |= 1 << (bit % 8));
                announced = *self.serial.borrow();
            }
            outbox.push(&ToCoordinator::Subscribe(filter.into()));
            subscribed.notified().await;
            self.confirmed.send_replace(announced);
        }
    }

    /// If the update is complete, nodes that it lacks have no subscribers.
    pub(crate) fn set_filters(&self, update: Vec<(NodeId, Bytes)>, is_complete: bool) {
        let mut filters = self.filters.lock();
        if is_complete {
            filters.clear();
        }
        filters.extend(update.into_iter().map(|(node, bits)| (node, NodeFilter { bits, is_stalled: false })));
        filters.retain(|_, filter| !filter.bits.is_empty());
    }

    /// The nodes that may have subscribers of a topic, and whether each is stalled.
    fn targets(&self, name: &str) -> Vec<(NodeId, bool)> {
        let (bit, filters) = (bit_of(name), self.filters.lock());
        let matches = |filter: &NodeFilter| filter.bits.get(bit / 8).is_some_and(|byte| byte >> (bit % 8) & 1 == 1);
        filters.iter().filter(|(_, filter)| matches(filter)).map(|(node, filter)| (*node, filter.is_stalled)).collect()
    }

    fn set_stalled(&self, node: NodeId, is_stalled: bool) {
        if let Some(filter) = self.filters.lock().get_mut(&node) {
            filter.is_stalled = is_stalled;
        }
    }
}

fn bit_of(name: &str) -> usize {
    (hash(name) >> 16) as usize % (FILTER_BYTES * 8)
}

async fn publish(node: &Arc<EntityNode>, topic: &str, payload: Bytes) -> Result<(), EntityError> {
    check_length("the name of the topic", topic, KEY_BYTES_MAX)?;
    // Without a lease, the filters may lack a subscriber.
    if !node.session.has_lease() || node.closed.is_cancelled() {
        with_leader(node, node.session.wait_for_lease()).await?;
    }
    node.topics.deliver(topic, &payload);
    for (target, was_stalled) in node.topics.targets(topic) {
        if target == node.environment.node() {
            continue;
        }
        let link = router::links::link_to(node, target);
        let has_capacity = || link.backlog() < BACKLOG_BYTES_MAX;
        let drained = async {
            while !has_capacity() {
                sleep(BACKLOG_POLL_INTERVAL).await;
            }
        };
        let is_stalled = !has_capacity() && (was_stalled || timeout(BACKLOG_TIMEOUT, drained).await.is_err());
        if is_stalled != was_stalled {
            tracing::warn!(node = %target, is_stalled, "a stalled node misses the messages of topics");
            node.topics.set_stalled(target, is_stalled);
        }
        if !is_stalled {
            link.push(&ToHost::Publish { topic, payload: payload.clone() });
        }
    }
    tokio::task::coop::consume_budget().await;
    Ok(())
}

/// Waits for a step that needs the coordinator.
async fn with_leader(node: &EntityNode, step: impl Future<Output = ()>) -> Result<(), EntityError> {
    let refused = async {
        loop {
            if let Some(reason) = node.session.refusal() {
                return reason;
            }
            sleep(router::TICK).await;
        }
    };
    tokio::select! {
        biased;
        () = node.closed.cancelled() => Err(EntityError::Closed),
        () = step => Ok(()),
        reason = refused => Err(EntityError::Unsupported(reason)),
        () = sleep(DEADLINE_DEFAULT) => {
            Err(EntityError::Unavailable(node.session.problem().unwrap_or_else(|| "the leader does not answer".to_owned())))
        }
    }
}
