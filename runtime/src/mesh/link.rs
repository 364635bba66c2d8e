//! Links: long-lived, ordered, bidirectional streams of length-prefixed frames between two nodes.
//!
//! A frame is a 4-byte little-endian length and an opaque payload. Reading and writing run in separate tasks, so two
//! nodes that both write cannot deadlock. Queued frames are coalesced into one write and delivered as one batch. Both
//! directions are bounded, in frames and in bytes.
//!
//! A large frame is read only after memory is reserved for it, both from the link's quota (one frame of the maximum
//! size) and from the peer's. The reservation lasts until the receiver takes the frame.
//!
//! There is no half-close: when either side drops its receiver or all its senders, both ends flush their queued frames
//! and stop sending.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::io::{ReadHalf, WriteHalf};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use starling_core::ids::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::access::{Access, Admitted};
use super::accounts::{Offence, PeerAccount, frame_permits};
use crate::secret::TicketId;

/// A stream that can carry a link or blocks.
pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// The size in bytes up to which frames share a write.
const COALESCE_BYTES_MAX: usize = 64 * 1024;

/// The number of frames that are taken from the queue at a time.
const FRAMES_PER_WRITE: usize = 512;

/// The number of bytes that are read at a time while no large frame is awaited.
const READ_BYTES: usize = 64 * 1024;

/// The size in bytes above which a frame is large. Such a frame is also read in pieces of this size.
const LARGE_BYTES: usize = 128 * 1024;

/// The stall timeout is counted in this many steps, so that a local pause of any length consumes only one.
const STALL_STEPS: u32 = 8;

/// The largest number of batches that wait for the receiver. A batch has the frames of one read, or one large frame.
const QUEUED_BATCHES_MAX: usize = 16;

/// The time that a link has to write its queued frames while it is being closed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A control stream to another node.
#[derive(Debug)]
pub struct Link {
    /// The node at the other end.
    pub peer: NodeId,
    /// Sends frames to that node.
    pub tx: LinkSender,
    /// Receives frames from that node.
    pub rx: LinkReceiver,
}

impl Link {
    /// What the node at the other end may do.
    pub fn access(&self) -> Access {
        self.rx.peer.access()
    }

    /// The ticket with which the peer authenticated. `None` if it used the secret.
    pub fn ticket(&self) -> Option<TicketId> {
        self.rx.peer.grant.map(|grant| grant.id)
    }

    /// True if the link's relay has only a ticket. The [ticket](Link::ticket) that it reports may be forged.
    pub fn is_relayed_by_ticket(&self) -> bool {
        self.rx.peer.is_unverified
    }

    /// The protocol that both ends speak. Neither may send a message of a later one.
    pub fn protocol(&self) -> u32 {
        self.rx.peer.protocol
    }

    /// True if the peer has opened this link with an earlier protocol than the cluster's stored data needs.
    pub fn is_outdated(&self) -> bool {
        self.rx.is_outdated
    }
}

/// The reason why a frame was not queued. It was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The link is closed; open another one.
    #[error("the link is closed")]
    Closed,
    /// Too many frames wait already. Only [`LinkSender::try_send`] gives this error.
    #[error("the link's queue is full")]
    Full,
    /// The frame is larger than the limit.
    #[error("a frame of {size} bytes is larger than the limit of {max}: send it in parts")]
    TooLarge {
        /// The frame's size in bytes.
        size: usize,
        /// The limit in bytes.
        max: usize,
    },
}

/// The limits of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkLimits {
    pub(crate) frame_bytes_max: usize,
    pub(crate) queue_frames: usize,
    pub(crate) queue_bytes: usize,
    /// The timeout for each chunk of a large frame.
    pub(crate) stall_timeout: Duration,
    /// True if large frames are charged to the peer's account.
    pub(crate) shares_memory: bool,
}

/// A frame whose payload is `head` followed by `tail`.
#[derive(Debug)]
struct QueuedFrame {
    head: Bytes,
    tail: Bytes,
    _permit: OwnedSemaphorePermit,
}

/// The sending half. Clones send on the same link, which closes once all are dropped.
#[derive(Clone, Debug)]
pub struct LinkSender {
    queue: mpsc::Sender<QueuedFrame>,
    /// A permit for each KiB that may wait.
    capacity: Arc<Semaphore>,
    capacity_max: u32,
    frame_bytes_max: usize,
}

impl LinkSender {
    /// Queues a frame, and waits while the queue is full. `Ok` does not mean that the frame has arrived. Frames of one
    /// sender are sent in order; concurrent sends from several clones are unordered.
    pub async fn send(&self, frame: Bytes) -> Result<(), LinkError> {
        self.send_parts(frame, Bytes::new()).await
    }

    /// As [`send`](LinkSender::send), for one frame that consists of two parts. That spares the copy that would join them.
    pub async fn send_parts(&self, head: Bytes, tail: Bytes) -> Result<(), LinkError> {
        let permits = self.permits(head.len() + tail.len())?;
        let permit = self.capacity.clone().acquire_many_owned(permits).await.map_err(|_| LinkError::Closed)?;
        self.queue.send(QueuedFrame { head, tail, _permit: permit }).await.map_err(|_| LinkError::Closed)
    }

    /// Queues a frame unless the queue is full.
    pub fn try_send(&self, frame: Bytes) -> Result<(), LinkError> {
        self.try_send_parts(frame, Bytes::new())
    }

    /// As [`try_send`](LinkSender::try_send), for one frame that consists of two parts.
    pub fn try_send_parts(&self, head: Bytes, tail: Bytes) -> Result<(), LinkError> {
        let permits = self.permits(head.len() + tail.len())?;
        let permit = self.capacity.clone().try_acquire_many_owned(permits).map_err(|error| match error {
            tokio::sync::TryAcquireError::Closed => LinkError::Closed,
            tokio::sync::TryAcquireError::NoPermits => LinkError::Full,
        })?;
        self.queue.try_send(QueuedFrame { head, tail, _permit: permit }).map_err(|error| match error {
            mpsc::error::TrySendError::Closed(_) => LinkError::Closed,
            mpsc::error::TrySendError::Full(_) => LinkError::Full,
        })
    }

    /// True if nothing can be sent any more.
    pub fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Returns once nothing can be sent any more.
    pub async fn closed(&self) {
        self.queue.closed().await;
    }

    fn permits(&self, size: usize) -> Result<u32, LinkError> {
        let max = self.frame_bytes_max;
        if size > max {
            return Err(LinkError::TooLarge { size, max });
        }
        // A frame larger than the queue's capacity takes all permits.
        Ok(u32::try_from(size / 1024 + 1).unwrap_or(u32::MAX).min(self.capacity_max))
    }
}

/// The frames of one read, or one large frame with the permits for its memory.
#[derive(Debug, Default)]
struct FrameBatch {
    frames: Vec<Bytes>,
    _link_permit: Option<OwnedSemaphorePermit>,
    peer_permit: Option<OwnedSemaphorePermit>,
}

/// A large frame that is charged to its peer's account until it is dropped.
struct CountedFrame {
    frame: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for CountedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

/// The receiving half.
#[derive(Debug)]
pub struct LinkReceiver {
    batches: mpsc::Receiver<FrameBatch>,
    batch: VecDeque<Bytes>,
    peer: Box<Admitted>,
    pub(super) is_outdated: bool,
    account: PeerAccount,
    _counted: Option<Arc<()>>,
}

impl LinkReceiver {
    /// The next frame; `None` once the link is closed and all its frames are taken. Cancel safe.
    pub async fn recv(&mut self) -> Option<Bytes> {
        if self.batch.is_empty() {
            self.batch = self.batches.recv().await?.frames.into();
        }
        self.batch.pop_front()
    }

    /// The next frame if one has arrived.
    pub fn try_recv(&mut self) -> Option<Bytes> {
        if self.batch.is_empty() {
            self.batch = self.batches.try_recv().ok()?.frames.into();
        }
        self.batch.pop_front()
    }

    /// The peer's account, for reporting its offences and charging the work that it causes.
    #[doc(hidden)]
    pub fn account(&self) -> &PeerAccount {
        &self.account
    }

    /// The link's first frame. It passes through further queues, so a large one is charged until it is dropped.
    pub(crate) async fn recv_hello(&mut self) -> Option<Bytes> {
        let batch = self.batches.recv().await?;
        self.batch = batch.frames.into();
        let frame = self.batch.pop_front()?;
        Some(match batch.peer_permit {
            Some(permit) => Bytes::from_owner(CountedFrame { frame, _permit: permit }),
            None => frame,
        })
    }
}

/// Spawns a link's reader and writer. They exit when the stream closes, when the halves are dropped, or on `cancel`,
/// after flushing the queued frames.
pub(crate) fn spawn(
    io: impl Io,
    peer: NodeId,
    admitted: Admitted,
    account: PeerAccount,
    limits: LinkLimits,
    cancel: CancellationToken,
    tasks: &TaskTracker,
) -> Link {
    let (read, write) = io.split();
    let (queue, queued) = mpsc::channel(limits.queue_frames);
    let (batches_tx, batches) = mpsc::channel(QUEUED_BATCHES_MAX);
    let capacity_max = u32::try_from(limits.queue_bytes / 1024).unwrap_or(u32::MAX).max(1);
    let capacity = Arc::new(Semaphore::new(capacity_max as usize));
    // However the reader exits, stop the writer too: one of the two ends no longer receives.
    let stop_writer = cancel.child_token();
    tasks.spawn(write_task(write, queued, capacity.clone(), stop_writer.clone()));
    let rx = LinkReceiver {
        batches,
        batch: VecDeque::new(),
        peer: Box::new(admitted),
        is_outdated: false,
        account: account.clone(),
        _counted: account.count_link(),
    };
    tasks.spawn(async move {
        let reading = read_frames(read, &batches_tx, &account, limits);
        let outcome = tokio::select! {
            outcome = reading => outcome,
            () = cancel.cancelled() => Ok(()),
            () = batches_tx.closed() => Ok(()),
        };
        if let Err(error) = outcome {
            tracing::debug!(%peer, %error, "a link broke");
        }
        stop_writer.cancel();
    });
    let tx = LinkSender { queue, capacity, capacity_max, frame_bytes_max: limits.frame_bytes_max };
    Link { peer, tx, rx }
}

async fn read_frames(
    mut io: ReadHalf<impl Io>,
    batches: &mpsc::Sender<FrameBatch>,
    account: &PeerAccount,
    limits: LinkLimits,
) -> io::Result<()> {
    // Small reads go through a scratch buffer that is zeroed once, which avoids zeroing the frame buffer repeatedly.
    let mut scratch = vec![0; READ_BYTES];
    let mut buffer = BytesMut::new();
    let max = limits.frame_bytes_max;
    let memory = Arc::new(Semaphore::new(frame_permits(max) as usize));
    loop {
        let mut frames = Vec::new();
        let next_length = loop {
            match buffer.first_chunk().map(|length| u32::from_le_bytes(*length) as usize) {
                Some(length) if length <= max.min(LARGE_BYTES) && 4 + length <= buffer.len() => {
                    let mut frame = buffer.split_to(4 + length).freeze();
                    frame.advance(4);
                    frames.push(frame);
                }
                length => break length.unwrap_or(0),
            }
        };
        if !frames.is_empty() && batches.send(FrameBatch { frames, ..FrameBatch::default() }).await.is_err() {
            return Ok(());
        }
        if next_length > max {
            account.report(Offence::Oversized, &format_args!("it has {next_length} bytes, and the limit is {max}"));
            return Err(io::ErrorKind::InvalidData.into());
        }
        if next_length > LARGE_BYTES {
            let link_permit = memory.clone().acquire_many_owned(frame_permits(next_length)).await.ok();
            let peer_permit = if limits.shares_memory { account.reserve_frame(next_length).await } else { None };
            // The buffer holds only part of this frame, and nothing of the next.
            let read = read_large(&mut io, &buffer[4..], next_length, account, limits.stall_timeout);
            let frames = vec![read.await?];
            buffer.clear();
            if batches.send(FrameBatch { frames, _link_permit: link_permit, peer_permit }).await.is_err() {
                return Ok(());
            }
            continue;
        }
        let count = io.read(&mut scratch).await?;
        if count == 0 {
            return if buffer.is_empty() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
        }
        buffer.extend_from_slice(&scratch[..count]);
    }
}

/// Reads the rest of a large frame. It gets a buffer of its own, so that the link does not keep that memory.
async fn read_large(
    io: &mut ReadHalf<impl Io>,
    prefix: &[u8],
    length: usize,
    account: &PeerAccount,
    stall_timeout: Duration,
) -> io::Result<Bytes> {
    let mut frame = Vec::new();
    frame.try_reserve_exact(length)?;
    frame.extend_from_slice(prefix);
    while frame.len() < length {
        let filled = frame.len();
        frame.resize(length.min(filled + LARGE_BYTES), 0);
        let Some(outcome) = unless_stalled(stall_timeout, io.read_exact(&mut frame[filled..])).await else {
            account
                .report(Offence::Stalled, &format_args!("a frame of {length} bytes has stalled: its link is closed"));
            return Err(io::ErrorKind::TimedOut.into());
        };
        outcome?;
    }
    Ok(frame.into())
}

/// The output of a future; `None` if there is none after this node has been running for `timeout`.
pub(crate) async fn unless_stalled<T>(timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
    let mut future = std::pin::pin!(future);
    if let Poll::Ready(output) = futures::poll!(&mut future) {
        return Some(output);
    }
    for _ in 0..STALL_STEPS {
        if let Ok(output) = tokio::time::timeout(timeout / STALL_STEPS, &mut future).await {
            return Some(output);
        }
    }
    None
}

async fn write_task(
    mut io: WriteHalf<impl Io>,
    mut queued: mpsc::Receiver<QueuedFrame>,
    capacity: Arc<Semaphore>,
    cancel: CancellationToken,
) {
    // Queued frames are still written after the cancellation, but a peer that does not read cannot delay the end.
    let drain_deadline = async {
        cancel.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        outcome = write_frames(&mut io, &mut queued, &cancel) => {
            if let Err(error) = outcome {
                tracing::debug!(%error, "a link could not be written");
            }
        }
        () = drain_deadline => {}
    }
    capacity.close();
    queued.close();
    drop(tokio::time::timeout(DRAIN_TIMEOUT, io.close()).await);
}

/// Writes frames until the queue is closed and empty. The cancellation closes it.
async fn write_frames(
    io: &mut WriteHalf<impl Io>,
    queued: &mut mpsc::Receiver<QueuedFrame>,
    cancel: &CancellationToken,
) -> io::Result<()> {
    let mut frames = Vec::with_capacity(FRAMES_PER_WRITE);
    let mut buffer = BytesMut::with_capacity(COALESCE_BYTES_MAX);
    let mut is_busy = false;
    loop {
        let count = tokio::select! {
            count = queued.recv_many(&mut frames, FRAMES_PER_WRITE) => count,
            () = cancel.cancelled(), if !queued.is_closed() => {
                queued.close();
                continue;
            }
        };
        if count == 0 {
            return Ok(());
        }
        // The first sender wakes this task before the other senders have run. On a busy link, letting them add their frames
        // saves system calls and wake-ups on both sides.
        if (is_busy || count > 1) && count < FRAMES_PER_WRITE {
            tokio::task::yield_now().await;
            frames.extend(std::iter::from_fn(|| queued.try_recv().ok()).take(FRAMES_PER_WRITE - count));
        }
        is_busy = frames.len() > 1;
        for QueuedFrame { head, tail, .. } in &frames {
            let length = head.len() + tail.len();
            if buffer.len() + 4 + length > COALESCE_BYTES_MAX && !buffer.is_empty() {
                io.write_all(&buffer).await?;
                buffer.clear();
            }
            buffer.put_u32_le(u32::try_from(length).map_err(io::Error::other)?);
            for part in [head, tail] {
                if buffer.len() + part.len() <= COALESCE_BYTES_MAX {
                    buffer.put_slice(part);
                } else {
                    io.write_all(&buffer).await?;
                    buffer.clear();
                    io.write_all(part).await?;
                }
            }
        }
        if !buffer.is_empty() {
            io.write_all(&buffer).await?;
            buffer.clear();
        }
        frames.clear();
        io.flush().await?;
    }
}
