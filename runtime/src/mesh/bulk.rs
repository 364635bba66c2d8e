//! Data transfer between workers (the bulk plane): blocks move from store to store over dedicated, pooled streams.
//!
//! A stream carries one request at a time, and is then reused. Encoding can be slow, so blocks are loaded from the
//! store on blocking threads, one batch ahead of the batch being written.
//!
//! A multiplexed libp2p stream is slow, so it mostly serves to negotiate a faster side channel: a Unix socket within
//! one host ([`same_host`](super::same_host)), or a dedicated TCP connection ([`direct`]).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use starling_core::ids::{Attempt, NodeId, TaskId};

use super::access::{Access, Admitted, LinkTerms};
use super::block::{BlockHeader, BlockShape, ReceivedBlock, invalid_data};
use super::bulk_io::{Blocks, BulkIo};
use super::direct::{self, Proposal};
use super::net::Conn;
#[cfg(target_os = "linux")]
use super::same_host;
use super::shared::MeshShared;
use super::usage::CountedStream;
use super::{BlockStore, MeshError, Offence, PeerAccount};
use crate::value::Encoded;

/// The largest number of tasks in one request; a longer list is split.
const REQUEST_TASKS_MAX: usize = 4096;

/// The access that both ends of a transfer need.
pub(super) const TERMS: LinkTerms = LinkTerms::new("transferring values", Access::Client, Access::Client);

/// The target size in bytes of a batch of blocks loaded from the store.
const BATCH_BYTES: u64 = 1024 * 1024;

#[derive(Serialize, Deserialize)]
pub(crate) enum BlockRequest {
    /// Requests blocks. The response has a [`BlockHeader`] for each task, followed by its block if present.
    Get(Vec<TaskId>),
    /// Stores the block that follows. The response is a `Result<(), String>`.
    Put { task: TaskId, shape: BlockShape },
    /// Requests the output of one attempt. The response is as for a [`Get`](BlockRequest::Get) of one task; the block
    /// is absent if the node has the output of another attempt.
    GetTry { task: TaskId, attempt: Attempt },
    /// Requests a Unix socket, if the receiver's host fingerprint equals `mark`. The response is an optional
    /// invitation.
    SameHost { mark: [u8; 32] },
    /// Proposes a dedicated TCP connection. The response is the receiver's half of the key material, if it accepts.
    Direct(Proposal),
}

/// Fetches blocks: see [`Mesh::fetch`](super::Mesh::fetch).
pub(crate) async fn fetch(
    shared: &Arc<MeshShared>,
    node: NodeId,
    tasks: &[TaskId],
    on_block: &mut (dyn FnMut(TaskId, Option<Encoded>) + Send),
) -> Result<(), MeshError> {
    if node == shared.node {
        return fetch_local(shared, tasks, on_block).await;
    }
    let mut remaining = tasks;
    let mut retries = ExchangeRetries::default();
    while !remaining.is_empty() {
        let mut lease = shared.pool.lease(shared, node).await?;
        let (batch, rest) = remaining.split_at(remaining.len().min(REQUEST_TASKS_MAX));
        let mut reported = 0;
        let mut count_and_forward = |task, block| {
            reported += 1;
            on_block(task, block);
        };
        match exchange(shared, node, lease.blocks(), &BlockRequest::Get(batch.to_vec()), batch, &mut count_and_forward)
            .await
        {
            Ok(()) => {
                shared.pool.release(node, lease);
                remaining = rest;
            }
            Err(error)
                if retries
                    .allow(shared, node, lease.is_side_channel(), lease.is_reused, lease.conn(), &error)
                    .await =>
            {
                tracing::debug!(%node, %error, "a pooled stream or its connection had died");
                remaining = &remaining[reported..];
            }
            Err(error) => return Err(broken_connection(node, error)),
        }
    }
    Ok(())
}

/// Fetches the output of one attempt: see [`Mesh::fetch_try`](super::Mesh::fetch_try).
pub(crate) async fn fetch_try(
    shared: &Arc<MeshShared>,
    node: NodeId,
    task: TaskId,
    attempt: Attempt,
) -> Result<Option<Encoded>, MeshError> {
    if node == shared.node {
        return Ok(load_attempt(shared.store.clone(), task, attempt).await);
    }
    let mut retries = ExchangeRetries::default();
    loop {
        let mut lease = shared.pool.lease(shared, node).await?;
        let mut found = None;
        let request = BlockRequest::GetTry { task, attempt };
        let mut on_block = |_, block| found = block;
        match exchange(shared, node, lease.blocks(), &request, &[task], &mut on_block).await {
            Ok(()) => {
                shared.pool.release(node, lease);
                return Ok(found);
            }
            Err(error)
                if retries
                    .allow(shared, node, lease.is_side_channel(), lease.is_reused, lease.conn(), &error)
                    .await => {}
            Err(error) => return Err(broken_connection(node, error)),
        }
    }
}

/// The retry policy for a failed request.
#[derive(Default)]
struct ExchangeRetries {
    /// True if a dead connection has already been replaced.
    has_reconnected: bool,
    /// True if the transfer has already fallen back from a side channel to a mesh stream.
    has_fallen_back: bool,
}

impl ExchangeRetries {
    /// True if the request may be retried. A pooled stream is retried, since only using it reveals a dead connection. A
    /// failure on a new stream is final, unless the whole connection has died silently or only the side channel has
    /// failed, for example because the process has run out of file descriptors.
    async fn allow(
        &mut self,
        shared: &MeshShared,
        node: NodeId,
        is_side_channel: bool,
        was_used: bool,
        conn: &Conn,
        error: &io::Error,
    ) -> bool {
        let is_invalid = error.kind() == io::ErrorKind::InvalidData;
        let is_timeout = error.kind() == io::ErrorKind::TimedOut;
        let is_dead = is_timeout && shared.close_if_dead(conn).await;
        let only_side_channel_failed = is_side_channel && conn.is_open() && !is_timeout && (is_invalid || !was_used);
        if only_side_channel_failed && !std::mem::replace(&mut self.has_fallen_back, true) {
            tracing::debug!(%node, %error, "falling back to mesh streams for a while");
            shared.pool.suspend_side_channels(node);
            return true;
        }
        !is_invalid && (was_used || is_dead && !std::mem::replace(&mut self.has_reconnected, true))
    }
}

async fn exchange(
    shared: &MeshShared,
    node: NodeId,
    blocks: &mut Blocks,
    request: &BlockRequest,
    tasks: &[TaskId],
    on_block: &mut (dyn FnMut(TaskId, Option<Encoded>) + Send),
) -> io::Result<()> {
    blocks.write_header(request).await?;
    blocks.flush().await?;
    let fetched = shared.traffic.fetched_from(node);
    for &task in tasks {
        let header: BlockHeader = blocks.read_header().await?;
        if header.task != task {
            return Err(invalid_data("it answered for another task"));
        }
        let block = match header.shape {
            None => None,
            Some(shape) => match blocks.read_value(&shape, shared.limits.block_bytes_max).await? {
                ReceivedBlock::Valid(value) => {
                    fetched.fetch_add(value.nbytes(), Ordering::Relaxed);
                    Some(value)
                }
                ReceivedBlock::Corrupt => {
                    tracing::warn!(%node, %task, "received a corrupt block: its checksum does not match");
                    None
                }
            },
        };
        on_block(task, block);
    }
    Ok(())
}

fn broken_connection(node: NodeId, source: io::Error) -> MeshError {
    match source.kind() {
        io::ErrorKind::InvalidData => MeshError::Protocol { node, why: source.to_string() },
        _ => MeshError::Broken { node, source },
    }
}

async fn fetch_local(
    shared: &MeshShared,
    tasks: &[TaskId],
    on_block: &mut (dyn FnMut(TaskId, Option<Encoded>) + Send),
) -> Result<(), MeshError> {
    let tasks: Arc<[TaskId]> = tasks.into();
    let mut start = 0;
    while start < tasks.len() {
        let batch = load_batch(shared.store.clone(), tasks.clone(), start, u64::MAX).await;
        if batch.is_empty() {
            return Err(MeshError::Closed);
        }
        start += batch.len();
        batch.into_iter().for_each(|(task, block)| on_block(task, block));
    }
    Ok(())
}

/// Stores a block on a node: see [`Mesh::put`](super::Mesh::put).
pub(crate) async fn put(shared: &Arc<MeshShared>, node: NodeId, task: TaskId, value: Encoded) -> Result<(), MeshError> {
    let max = shared.limits.block_bytes_max;
    if value.nbytes() > max {
        return Err(MeshError::TooLarge { what: format!("the block of task {task}"), size: value.nbytes(), max });
    }
    let refused = |why| MeshError::PutRefused { node, task, why };
    if node == shared.node {
        return store(shared.store.clone(), task, value).await.map_err(refused);
    }
    let mut retries = ExchangeRetries::default();
    loop {
        let mut lease = shared.pool.lease(shared, node).await?;
        let outcome = async {
            let blocks = lease.blocks();
            blocks.write_header(&BlockRequest::Put { task, shape: BlockShape::of(&value) }).await?;
            blocks.write_value(&value, shared.limits.shared_bytes_min).await?;
            blocks.flush().await?;
            blocks.read_header::<Result<(), String>>().await
        };
        match outcome.await {
            Ok(answer) => {
                shared.pool.release(node, lease);
                return answer.map_err(refused);
            }
            Err(error)
                if retries
                    .allow(shared, node, lease.is_side_channel(), lease.is_reused, lease.conn(), &error)
                    .await => {}
            Err(error) => return Err(broken_connection(node, error)),
        }
    }
}

/// Serves a bulk stream that `peer` opened, until the peer closes it. `conn` is its connection, unless a third node
/// relays the stream.
pub(crate) async fn serve(
    shared: Arc<MeshShared>,
    peer: NodeId,
    admitted: Admitted,
    account: PeerAccount,
    conn: Option<Conn>,
    stream: CountedStream,
) {
    if admitted.access() < TERMS.opener {
        return account.report(Offence::Refused, &format_args!("{} does not allow transfers", admitted.access()));
    }
    let mut blocks = Blocks::over(BulkIo::Mesh(stream), shared.limits.stall_timeout);
    loop {
        let result = serve_request(&shared, &account, &mut blocks).await;
        // Invalid data is certainly the peer's fault only on a mesh stream.
        if let Some(error) = result.as_ref().err().filter(|error| error.kind() == io::ErrorKind::InvalidData) {
            return account.report(Offence::Malformed, error);
        }
        let outcome = match (result, &conn) {
            (Ok(ServeOutcome::Closed), _) => return,
            (Ok(ServeOutcome::Answered), _) => Ok(()),
            #[cfg(target_os = "linux")]
            (Ok(ServeOutcome::SideChannel(BlockRequest::SameHost { mark })), _) => {
                same_host::serve(&shared, &account, &mut blocks, mark).await
            }
            (Ok(ServeOutcome::SideChannel(BlockRequest::Direct(proposal))), Some(conn)) => {
                direct::serve(&shared, peer, conn, &mut blocks, proposal).await
            }
            (Ok(ServeOutcome::SideChannel(request)), _) => answer(&shared, &mut blocks, request).await,
            (Err(error), _) => Err(error),
        };
        if let Err(error) = outcome {
            tracing::debug!(%peer, %error, "a bulk stream broke");
            return;
        }
    }
}

/// Serves a side channel once it is open, until it closes or data arrives on the mesh stream that negotiated it.
pub(crate) async fn serve_side_channel(
    shared: &MeshShared,
    account: &PeerAccount,
    mesh_stream: &mut Blocks,
    opening: impl Future<Output = io::Result<BulkIo>>,
) -> io::Result<()> {
    let serving = async {
        let mut blocks = Blocks::over(opening.await?, shared.limits.stall_timeout);
        loop {
            match serve_request(shared, account, &mut blocks).await? {
                ServeOutcome::Closed => return Ok::<_, io::Error>(()),
                ServeOutcome::Answered => {}
                ServeOutcome::SideChannel(request) => answer(shared, &mut blocks, request).await?,
            }
        }
    };
    tokio::select! {
        result = serving => if let Err(error) = result {
            tracing::debug!(%error, "a side channel failed");
        },
        _ = mesh_stream.wait() => {}
    }
    Ok(())
}

enum ServeOutcome {
    /// The peer has closed the stream.
    Closed,
    Answered,
    /// The request is for a side channel, and has not been answered.
    SideChannel(BlockRequest),
}

/// Waits for the next request. A block request is answered once the peer's transfer quota allows.
async fn serve_request(shared: &MeshShared, account: &PeerAccount, blocks: &mut Blocks) -> io::Result<ServeOutcome> {
    if !blocks.wait().await? {
        return Ok(ServeOutcome::Closed);
    }
    let _permit = account.reserve_transfer().await;
    let result = match blocks.read_header().await {
        Ok(request @ (BlockRequest::SameHost { .. } | BlockRequest::Direct(_))) => {
            Ok(ServeOutcome::SideChannel(request))
        }
        Ok(request) => answer(shared, blocks, request).await.map(|()| ServeOutcome::Answered),
        Err(error) => Err(error),
    };
    if let Some(error) = result.as_ref().err().filter(|error| error.kind() == io::ErrorKind::TimedOut) {
        account.report(Offence::Stalled, error);
    }
    result
}

/// Answers a request.
async fn answer(shared: &MeshShared, blocks: &mut Blocks, request: BlockRequest) -> io::Result<()> {
    match request {
        BlockRequest::Get(tasks) if tasks.len() > REQUEST_TASKS_MAX => {
            return Err(invalid_data("too many tasks in a request"));
        }
        BlockRequest::Get(tasks) => serve_blocks(shared, blocks, tasks).await?,
        BlockRequest::GetTry { task, attempt } => {
            let value = load_attempt(shared.store.clone(), task, attempt).await;
            let value = value.filter(|block| block.nbytes() <= shared.limits.block_bytes_max);
            write_answer(shared, blocks, task, value).await?;
        }
        BlockRequest::Put { task, shape } => {
            let answer = match blocks.read_value(&shape, shared.limits.block_bytes_max).await? {
                ReceivedBlock::Valid(value) => store(shared.store.clone(), task, value).await,
                ReceivedBlock::Corrupt => Err("the block is corrupt: its checksum does not match".to_owned()),
            };
            blocks.write_header(&answer).await?;
        }
        // Only mesh streams negotiate side channels.
        BlockRequest::SameHost { .. } | BlockRequest::Direct(_) => blocks.write_header(&None::<()>).await?,
    }
    blocks.flush().await
}

async fn serve_blocks(shared: &MeshShared, blocks: &mut Blocks, tasks: Vec<TaskId>) -> io::Result<()> {
    let max = shared.limits.block_bytes_max;
    let tasks: Arc<[TaskId]> = tasks.into();
    let load = |start| {
        (start < tasks.len()).then(|| tokio::spawn(load_batch(shared.store.clone(), tasks.clone(), start, max)))
    };
    let mut start = 0;
    let mut next = load(start);
    while let Some(loading) = next {
        let batch = loading.await.map_err(io::Error::other)?;
        if batch.is_empty() {
            return Err(io::Error::other("the node is being shut down"));
        }
        start += batch.len();
        // Load the next batch while this one is written.
        next = load(start);
        for (task, value) in batch {
            write_answer(shared, blocks, task, value).await?;
        }
    }
    Ok(())
}

async fn write_answer(
    shared: &MeshShared,
    blocks: &mut Blocks,
    task: TaskId,
    value: Option<Encoded>,
) -> io::Result<()> {
    blocks.write_header(&BlockHeader { task, shape: value.as_ref().map(BlockShape::of) }).await?;
    if let Some(value) = value {
        let _sending = shared.traffic.begin_sending();
        blocks.write_value(&value, shared.limits.shared_bytes_min).await?;
        shared.traffic.add_sent(value.nbytes());
    }
    Ok(())
}

type BlockBatch = Vec<(TaskId, Option<Encoded>)>;

/// Loads blocks starting at index `start`: at least one, and up to [`BATCH_BYTES`] in total. A block larger than `max`
/// bytes is reported as absent.
async fn load_batch(store: Arc<dyn BlockStore>, tasks: Arc<[TaskId]>, start: usize, max: u64) -> BlockBatch {
    let load_task = tokio::task::spawn_blocking(move || {
        let mut bytes = 0;
        let mut batch = Vec::new();
        for &task in &tasks[start..] {
            let block = load_block(task, || store.get(task)).filter(|block| block.nbytes() <= max);
            bytes += block.as_ref().map_or(0, Encoded::nbytes);
            batch.push((task, block));
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        batch
    });
    // This fails only during runtime shutdown, when no response can be sent anyway.
    load_task.await.unwrap_or_default()
}

/// Loads a block from the store. Encoding runs user code; if that panics, the block is reported as absent.
fn load_block(task: TaskId, get: impl FnOnce() -> Option<Encoded>) -> Option<Encoded> {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(get));
    result.unwrap_or_else(|_| {
        tracing::error!(%task, "a block could not be encoded: its Serialize panicked");
        None
    })
}

async fn load_attempt(store: Arc<dyn BlockStore>, task: TaskId, attempt: Attempt) -> Option<Encoded> {
    let load_task = tokio::task::spawn_blocking(move || load_block(task, || store.get_try(task, attempt)));
    load_task.await.unwrap_or_default()
}

async fn store(store: Arc<dyn BlockStore>, task: TaskId, value: Encoded) -> Result<(), String> {
    tokio::task::spawn_blocking(move || store.put(task, value))
        .await
        .unwrap_or_else(|error| Err(format!("the store failed: {error}")))
}

#[cfg(test)]
#[path = "bulk_tests.rs"]
mod tests;
