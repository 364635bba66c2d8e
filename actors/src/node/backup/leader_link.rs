//! Both ends of the link on which the leader sends the table and the ledger. After the welcome, each frame is a part of
//! the backup, or the reason why the leader cannot continue.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::V16;
use starling_link::{Hello, Welcome, encode_one, member_may_lead, no_leader_reason, question};
use starling_quorum::Quorum;
use starling_quorum::backup::{BackupPart, final_parts, lineage_row};
use starling_runtime::mesh::{Link, LinkSender, Mesh};
use tokio::time::{Instant, sleep, timeout};

use super::BackupError;

/// The longest wait for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait for a frame. The leader may itself wait for its coordinator of entities.
const FRAME_TIMEOUT: Duration = Duration::from_secs(60);

type Frame = Result<BackupPart, String>;

/// Sends the table and the ledger, as the leader of `term`.
pub(in crate::node) async fn serve(
    link: Link,
    term: Term,
    quorum: Quorum,
    #[cfg(feature = "entities")] entities: Option<starling_entities::EntityAdmin>,
) -> Option<()> {
    let Link { tx, mut rx, .. } = link;
    tx.send(encode_one(&Welcome::Session { term }).ok()?).await.ok()?;
    let ledger = quorum.ledger();
    if ledger.has_table() {
        #[cfg(feature = "entities")]
        forward_entities(&tx, entities?).await?;
    } else {
        send(&tx, &Ok(BackupPart::Rows(vec![lineage_row(quorum.lineage()?)]))).await?;
        for part in final_parts(&ledger) {
            send(&tx, &Ok(part)).await?;
        }
    }
    // The other side closes the link once it has read everything.
    timeout(FRAME_TIMEOUT, rx.recv()).await.ok().map(drop)
}

/// Forwards the parts from the coordinator of entities, which alone can read the table as of one moment.
#[cfg(feature = "entities")]
async fn forward_entities(tx: &LinkSender, entities: starling_entities::EntityAdmin) -> Option<()> {
    let mut parts = entities.backup_stream().await.ok()?;
    loop {
        match parts.next_part().await {
            Ok(BackupPart::End) => return send(tx, &Ok(BackupPart::End)).await,
            Ok(part) => send(tx, &Ok(part)).await?,
            Err(starling_entities::AdminError::Refused(reason)) => return send(tx, &Err(reason)).await,
            Err(_) => return None,
        }
    }
}

async fn send(tx: &LinkSender, frame: &Frame) -> Option<()> {
    tx.send(encode_one(frame).ok()?).await.ok()
}

/// The parts of a backup that come from the leader.
pub(super) enum LeaderParts {
    Link(Box<Link>),
    /// A leader of protocol 15 sends them only through its coordinator of entities.
    #[cfg(feature = "entities")]
    Entities(starling_entities::embed::BackupStream),
}

impl LeaderParts {
    /// Asks the leader for the parts, and waits for an election if necessary.
    pub(super) async fn open(mesh: &Mesh) -> Result<LeaderParts, BackupError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let leader = wait_for_leader(mesh, deadline).await?;
            if question::protocol_of(mesh, leader).await.is_ok_and(|protocol| protocol < V16) {
                return LeaderParts::open_on_earlier_leader(mesh).await;
            }
            if let Some(link) = open_link(mesh, leader).await {
                return Ok(LeaderParts::Link(Box::new(link)));
            }
            if Instant::now() >= deadline {
                return Err(BackupError::Interrupted);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    #[cfg(feature = "entities")]
    async fn open_on_earlier_leader(mesh: &Mesh) -> Result<LeaderParts, BackupError> {
        let stream = crate::node::entities::admin_on(mesh).backup_stream().await;
        stream.map(LeaderParts::Entities).map_err(entities_error)
    }

    #[cfg(not(feature = "entities"))]
    fn open_on_earlier_leader(_: &Mesh) -> impl Future<Output = Result<LeaderParts, BackupError>> + use<> {
        let problem = "the leader runs an earlier release, which only a binary with the feature `entities` can back \
                       up: upgrade the voters first";
        std::future::ready(Err(BackupError::Unavailable(problem.to_owned())))
    }

    /// The next part. The last one is [`BackupPart::End`].
    pub(super) async fn next_part(&mut self) -> Result<BackupPart, BackupError> {
        match self {
            LeaderParts::Link(link) => {
                let frame: Frame = receive(link).await.ok_or(BackupError::Interrupted)?;
                frame.map_err(BackupError::Incomplete)
            }
            #[cfg(feature = "entities")]
            LeaderParts::Entities(stream) => stream.next_part().await.map_err(entities_error),
        }
    }
}

#[cfg(feature = "entities")]
fn entities_error(error: starling_entities::AdminError) -> BackupError {
    match error {
        starling_entities::AdminError::Interrupted => BackupError::Interrupted,
        starling_entities::AdminError::Refused(reason) => BackupError::Incomplete(reason),
        error => BackupError::Unavailable(error.to_string()),
    }
}

/// `None` if the node has ceased to lead.
async fn open_link(mesh: &Mesh, leader: NodeId) -> Option<Link> {
    let mut link = Hello::Backup.open(mesh, leader).await.ok()?;
    let welcome: Welcome = receive(&mut link).await?;
    matches!(welcome, Welcome::Session { .. }).then_some(link)
}

async fn receive<T: serde::de::DeserializeOwned>(link: &mut Link) -> Option<T> {
    postcard::from_bytes(&timeout(FRAME_TIMEOUT, link.rx.recv()).await.ok()??).ok()
}

/// The node that leads now. Waits for an election if necessary.
pub(super) async fn current_leader(mesh: &Mesh) -> Result<NodeId, BackupError> {
    wait_for_leader(mesh, Instant::now() + LEADER_TIMEOUT).await
}

async fn wait_for_leader(mesh: &Mesh, deadline: Instant) -> Result<NodeId, BackupError> {
    loop {
        let mut answers = FuturesUnordered::new();
        for member in mesh.members() {
            if member_may_lead(mesh, member.node) {
                answers.push(
                    async move { (member.node, question::ask::<bool>(mesh, member.node, &Hello::Commits).await) },
                );
            }
        }
        while let Some((node, answer)) = answers.next().await {
            if matches!(answer, Ok(true)) {
                return Ok(node);
            }
        }
        if Instant::now() >= deadline {
            let reason = no_leader_reason(mesh).await;
            let reason = reason.unwrap_or_else(|| "no leader answers, or it cannot commit".to_owned());
            return Err(BackupError::Unavailable(reason));
        }
        sleep(RETRY_INTERVAL).await;
    }
}
