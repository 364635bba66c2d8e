//! A per-node pool of bulk streams, with limits on idle and concurrent streams.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::admission::Plane;
use super::bulk_io::{Blocks, BulkIo};
use super::net::Conn;
use super::relay::{self, StreamService};
#[cfg(target_os = "linux")]
use super::same_host;
use super::shared::MeshShared;
use super::{MeshError, bulk, direct, node_of};

/// The largest number of unused streams to one node.
const IDLE_MAX: usize = 4;

/// The time after which an unused stream is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of side channels, inbound and outbound together. Each needs a file descriptor, and a TCP one up
/// to 512 KiB of buffers. Beyond the limit, blocks use mesh streams.
const SIDE_CHANNELS_MAX: usize = 256;

/// The retry interval after a side channel to a node could not be negotiated.
const NEGOTIATION_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The time at which dialing a node last failed, if it did. Locked while the node is being dialed.
pub(crate) type DialGate = Arc<tokio::sync::Mutex<Option<Instant>>>;

/// The unused streams to each node.
pub(crate) struct StreamPool {
    nodes: Mutex<HashMap<NodeId, NodePool>>,
    streams_max: usize,
    /// Permits for side channels.
    side_channels: Arc<Semaphore>,
}

struct NodePool {
    idle: Vec<IdleStream>,
    permits: Arc<Semaphore>,
    control_gate: DialGate,
    bulk_gate: DialGate,
    /// No Unix socket is requested before this time, because the last request failed.
    #[cfg(target_os = "linux")]
    no_socket_until: Option<Instant>,
    /// No dedicated connection is proposed before this time, because the last proposal failed.
    no_direct_until: Option<Instant>,
}

struct IdleStream {
    stream: OpenStream,
    since: Instant,
}

struct OpenStream {
    blocks: Blocks,
    /// The connection of the mesh stream: `blocks` itself, or the stream that negotiated it.
    conn: Conn,
    /// `None` if `blocks` is a mesh stream.
    negotiated_by: Option<NegotiatingStream>,
}

/// The mesh stream that negotiated a side channel. Closing it closes the side channel.
struct NegotiatingStream {
    _mesh_stream: Blocks,
    _permit: OwnedSemaphorePermit,
}

/// A stream leased from the pool. It is returned only after a complete request and response.
pub(crate) struct LeasedStream {
    stream: OpenStream,
    /// True if the stream was used before, and so may have died unnoticed.
    pub(crate) is_reused: bool,
    _permit: OwnedSemaphorePermit,
}

impl LeasedStream {
    pub(crate) fn blocks(&mut self) -> &mut Blocks {
        &mut self.stream.blocks
    }

    pub(crate) fn conn(&self) -> &Conn {
        &self.stream.conn
    }

    /// True for a side channel.
    pub(crate) fn is_side_channel(&self) -> bool {
        self.stream.negotiated_by.is_some()
    }
}

impl StreamPool {
    pub(crate) fn new(streams_max: usize, has_side_channels: bool) -> StreamPool {
        let side_channels = Arc::new(Semaphore::new(if has_side_channels { SIDE_CHANNELS_MAX } else { 0 }));
        StreamPool { nodes: Mutex::default(), streams_max, side_channels }
    }

    pub(crate) fn gate(&self, node: NodeId, plane: Plane) -> DialGate {
        self.with(node, |pool| match plane {
            Plane::Control => pool.control_gate.clone(),
            Plane::Bulk => pool.bulk_gate.clone(),
        })
    }

    /// Drops the streams to a node that is down.
    pub(crate) fn forget(&self, node: NodeId) {
        self.lock().remove(&node);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<NodeId, NodePool>> {
        self.nodes.lock()
    }

    fn with<T>(&self, node: NodeId, f: impl FnOnce(&mut NodePool) -> T) -> T {
        let mut nodes = self.lock();
        let pool = nodes.entry(node).or_insert_with(|| NodePool {
            idle: Vec::new(),
            permits: Arc::new(Semaphore::new(self.streams_max)),
            control_gate: DialGate::default(),
            bulk_gate: DialGate::default(),
            #[cfg(target_os = "linux")]
            no_socket_until: None,
            no_direct_until: None,
        });
        f(pool)
    }

    /// Leases an idle stream to a node, or opens one. Waits while the per-node limit is reached.
    pub(crate) async fn lease(&self, shared: &MeshShared, node: NodeId) -> Result<LeasedStream, MeshError> {
        let permits = self.with(node, |pool| pool.permits.clone());
        let permit = permits.acquire_owned().await.map_err(|_| MeshError::Closed)?;
        let idle = self.with(node, |pool| {
            pool.idle.retain(|idle| idle.stream.conn.is_open());
            pool.idle.pop().map(|idle| idle.stream)
        });
        let is_reused = idle.is_some();
        let stream = match idle {
            Some(stream) => stream,
            None => self.open(shared, node).await?,
        };
        Ok(LeasedStream { stream, is_reused, _permit: permit })
    }

    /// Opens a stream to a node, and upgrades it to a side channel if possible.
    async fn open(&self, shared: &MeshShared, node: NodeId) -> Result<OpenStream, MeshError> {
        shared.keyring().credentials().access().require(bulk::TERMS.opener, bulk::TERMS.what)?;
        let relay::OpenedStream { stream, conn, peer } = relay::open(shared, node, StreamService::Bulk).await?;
        bulk::TERMS.check(node, peer)?;
        let mut mesh_stream = Blocks::over(BulkIo::Mesh(stream), shared.limits.stall_timeout);
        let Some(permit) = self.reserve_side_channel() else {
            return Ok(OpenStream { blocks: mesh_stream, conn, negotiated_by: None });
        };
        let side_channels = self.negotiate_side_channel(shared, node, &conn, &mut mesh_stream).await;
        Ok(match side_channels.map_err(|source| MeshError::Broken { node, source })? {
            Some(blocks) => OpenStream {
                blocks,
                conn,
                negotiated_by: Some(NegotiatingStream { _mesh_stream: mesh_stream, _permit: permit }),
            },
            None => OpenStream { blocks: mesh_stream, conn, negotiated_by: None },
        })
    }

    /// A permit for another side channel. `None` at the limit.
    pub(crate) fn reserve_side_channel(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.side_channels).try_acquire_owned().ok()
    }

    async fn negotiate_side_channel(
        &self,
        shared: &MeshShared,
        node: NodeId,
        conn: &Conn,
        mesh_stream: &mut Blocks,
    ) -> io::Result<Option<Blocks>> {
        let now = Instant::now();
        let is_backing_off = |until: Option<Instant>| until.is_some_and(|until| now < until);
        #[cfg(target_os = "linux")]
        if shared.limits.shared_bytes_min < u64::MAX && !self.with(node, |pool| is_backing_off(pool.no_socket_until)) {
            let blocks = same_host::open(mesh_stream, shared.limits.stall_timeout).await?;
            self.with(node, |pool| pool.no_socket_until = blocks.is_none().then(|| now + NEGOTIATION_RETRY_INTERVAL));
            if blocks.is_some() {
                return Ok(blocks);
            }
        }
        // A relay could read the keys of a connection negotiated through it.
        let is_relayed = node_of(&conn.peer) != Some(node);
        if is_relayed || self.with(node, |pool| is_backing_off(pool.no_direct_until)) {
            return Ok(None);
        }
        let blocks = direct::open(shared, node, conn, mesh_stream).await?;
        self.with(node, |pool| pool.no_direct_until = blocks.is_none().then(|| now + NEGOTIATION_RETRY_INTERVAL));
        Ok(blocks)
    }

    /// True if the last idle stream to a node is a dedicated TCP connection.
    #[cfg(test)]
    pub(crate) fn is_direct(&self, node: NodeId) -> bool {
        self.with(node, |pool| {
            pool.idle.last_mut().is_some_and(|idle| matches!(idle.stream.blocks.io_mut(), BulkIo::Direct(_)))
        })
    }

    /// Closes the idle side channels to a node, and negotiates no new ones for a while.
    pub(crate) fn suspend_side_channels(&self, node: NodeId) {
        let until = Some(Instant::now() + NEGOTIATION_RETRY_INTERVAL);
        self.with(node, |pool| {
            pool.idle.retain(|idle| idle.stream.negotiated_by.is_none());
            pool.no_direct_until = until;
            #[cfg(target_os = "linux")]
            {
                pool.no_socket_until = until;
            }
        });
    }

    /// Periodically closes idle streams, for as long as the future is polled.
    pub(crate) async fn reap_idle_streams(&self) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            self.close_idle(IDLE_TIMEOUT);
        }
    }

    /// Closes the streams that have been idle for `idle_timeout`.
    pub(super) fn close_idle(&self, idle_timeout: Duration) {
        for pool in self.lock().values_mut() {
            pool.idle.retain(|idle| idle.since.elapsed() < idle_timeout);
        }
    }

    pub(crate) fn release(&self, node: NodeId, lease: LeasedStream) {
        self.with(node, |pool| {
            if pool.idle.len() < IDLE_MAX {
                pool.idle.push(IdleStream { stream: lease.stream, since: Instant::now() });
            }
        });
    }
}
