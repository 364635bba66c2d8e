//! Fault injection: the ways in which an authenticated member misbehaves. Each continues until the member's process is
//! killed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use starling_core::ids::{JobId, NodeId, TaskId, Term};
use starling_core::protocol::ClientMessage;
use starling_core::wire::FromClient;
use starling_link::{Hello, Welcome, encode_one, frame_with};
use starling_runtime::mesh::{Link, Mesh, Multiaddr};
use tokio::time::sleep;

pub(crate) const BANNED: Option<&str> = Some("is banned");

/// A fault, which is also the name of its member, and the text of the log line about that member. `None`
/// if only a fast machine lets the member exceed its rate.
pub(crate) const FAULTS: [(&str, Option<&str>); 16] = [
    ("garbage-gossip", BANNED),
    ("garbage-hellos", BANNED),
    ("garbage-messages", BANNED),
    ("garbage-requests", BANNED),
    ("oversized-frames", BANNED),
    ("oversized-blocks", BANNED),
    ("half-frames", Some("stalled in the middle of a message")),
    ("slow-bytes", Some("stalled in the middle of a message")),
    ("half-blocks", Some("has too many transfers")),
    ("many-streams", Some("opens too many streams")),
    ("many-connections", Some("has too many connections")),
    ("repeated-syncs", Some("sends too much gossip")),
    ("repeated-questions", Some("sends too many requests")),
    ("repeated-messages", Some("sends too many requests")),
    ("repeated-status", None),
    ("repeated-clients", None),
];

const GARBAGE: Bytes = Bytes::from_static(&[0xff; 32]);

static ZEROS: [u8; 1 << 16] = [0; 1 << 16];

/// The pause before a fault that has ended begins again.
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct FaultyMember {
    pub(crate) mesh: Mesh,
    pub(crate) leader: NodeId,
    pub(crate) addr: Multiaddr,
    pub(crate) streams_opened: AtomicU64,
}

impl FaultyMember {
    pub(crate) async fn misbehave(&self, fault: &str) -> ! {
        loop {
            if !self.mesh.peers().contains(&self.leader) {
                drop(self.mesh.join(&self.addr).await);
            }
            self.inject_once(fault).await;
            sleep(PAUSE).await;
        }
    }

    async fn inject_once(&self, fault: &str) -> Option<()> {
        let (mesh, leader) = (&self.mesh, self.leader);
        match fault {
            "garbage-gossip" => mesh.send_raw_gossip(leader, GARBAGE).await.ok(),
            "garbage-hellos" => mesh.open_link(leader, GARBAGE).await.ok()?.rx.recv().await.map(drop),
            "garbage-messages" => {
                let (mut link, _) = self.register().await?;
                link.tx.send(GARBAGE).await.ok()?;
                while link.rx.recv().await.is_some() {}
                None
            }
            "garbage-requests" => self.write(false, &framed(&GARBAGE), 0).await,
            "oversized-frames" => self.write(true, &u32::MAX.to_le_bytes(), 0).await,
            "oversized-blocks" => self.write(false, &put_request(u64::MAX), 0).await,
            // Together these would take 12 GiB.
            "half-frames" => {
                run_concurrently(200, async || self.write(true, &(64_u32 << 20).to_le_bytes(), 63 << 20).await).await
            }
            "slow-bytes" => run_concurrently(200, async || self.write_slowly().await).await,
            "half-blocks" => {
                run_concurrently(200, async || self.write(false, &put_request(16 << 30), 2 << 20).await).await
            }
            "many-streams" => {
                // With more at once, this member's own multiplexer would end the connection.
                let open_streams = async || {
                    while mesh.peers().contains(&leader) {
                        self.write(true, &[], 0).await;
                    }
                    Some(())
                };
                run_concurrently(440, open_streams).await
            }
            "many-connections" => run_concurrently(12, async || mesh.join(&self.addr).await.ok()).await,
            "repeated-syncs" => loop {
                // Gossip that asks for all members.
                mesh.send_raw_gossip(leader, encode_one(&(0_u8, 3_u8, vec![0_u64; 64])).ok()?).await.ok()?;
            },
            "repeated-status" => {
                let send_requests = async || loop {
                    let hello = if rand::random() { Hello::Status } else { Hello::Profile { ms: 1 } };
                    hello.open(mesh, leader).await.ok()?.rx.recv().await?;
                };
                run_concurrently::<()>(32, send_requests).await
            }
            "repeated-clients" => {
                run_concurrently::<()>(8, async || {
                    loop {
                        self.register().await?;
                    }
                })
                .await
            }
            "repeated-questions" => self.repeat(|token| FromClient::Jobs { token }).await,
            "repeated-messages" => {
                self.repeat(|_| FromClient::Release { tasks: vec![TaskId::new(JobId(1), 0); 500] }).await
            }
            _ => panic!("there is no fault {fault}"),
        }
    }

    async fn open(&self, is_link: bool) -> Option<impl futures::AsyncRead + AsyncWrite + Unpin> {
        let stream = self.mesh.open_raw(self.leader, is_link).await.ok()?;
        self.streams_opened.fetch_add(1, Ordering::Relaxed);
        Some(stream)
    }

    /// Writes bytes and then zeros on a new stream, and holds it until the leader closes it.
    async fn write(&self, is_link: bool, bytes: &[u8], zeros: usize) -> Option<()> {
        let mut stream = self.open(is_link).await?;
        stream.write_all(bytes).await.ok()?;
        for _ in 0..zeros / ZEROS.len() {
            stream.write_all(&ZEROS).await.ok()?;
        }
        stream.flush().await.ok()?;
        stream.read_to_end(&mut Vec::new()).await.ok().map(drop)
    }

    /// Writes a frame with one byte a second.
    async fn write_slowly(&self) -> Option<()> {
        let mut stream = self.open(true).await?;
        for byte in framed(&ZEROS[..1000]) {
            stream.write_all(&[byte]).await.ok()?;
            stream.flush().await.ok()?;
            sleep(Duration::from_secs(1)).await;
        }
        None
    }

    /// Registers as a client of the scheduler.
    async fn register(&self) -> Option<(Link, Term)> {
        let mut link = Hello::Client { name: "faulty".to_owned() }.open(&self.mesh, self.leader).await.ok()?;
        let term = postcard::from_bytes::<Welcome>(&link.rx.recv().await?).ok()?.term()?;
        Some((link, term))
    }

    /// Sends messages to the scheduler as fast as it takes them, and reads no answer.
    async fn repeat(&self, message: impl Fn(u64) -> FromClient) -> Option<()> {
        let (link, term) = self.register().await?;
        for number in 0.. {
            link.tx.send(frame_with(term, &ClientMessage::Base(message(number))).ok()?).await.ok()?;
        }
        None
    }
}

/// Does something this many times at once.
async fn run_concurrently<T>(count: usize, action: impl AsyncFn() -> Option<T>) -> Option<()> {
    join_all((0..count).map(|_| action())).await;
    None
}

fn framed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes(), bytes].concat()
}

/// The request to store a block of this size.
fn put_request(nbytes: u64) -> Vec<u8> {
    framed(&encode_one(&(1_u8, TaskId::new(JobId(1), 0), nbytes, Vec::<u64>::new())).unwrap())
}
