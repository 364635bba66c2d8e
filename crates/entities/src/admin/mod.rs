//! What an operator does with the entities of a running cluster: [`EntityAdmin`]. It needs none of their types.
//!
//! - `wire`: its messages to the leader. `backup`: the rows of a backup. `scan`, `feeds`: reading many states.

pub(crate) mod backup;
pub(crate) mod feeds;
pub(crate) mod scan;
pub(crate) mod wire;

use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{SinkExt, StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_core::protocol::EntityOverview;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};

use self::feeds::FeedInfo;
use self::wire::{AdminRequest, AdminResponse, Refusal};
use crate::clock::system_time;
use crate::envelope::Envelope;
use crate::environment::{ConnectError, Connection};
use crate::ids::{EntityId, MessageId};
use crate::mail::{Content, StoredDeadLetter, encode_row};
use crate::record::Record;
use crate::{codec, gate};

/// The longest wait for a leader, and for each of its responses.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Items, and the cursor of the next request.
type Page<T, Cursor> = (Vec<T>, Option<Cursor>);
type Connect = dyn Fn() -> BoxFuture<'static, Result<Connection, ConnectError>> + Send + Sync;
type BackUp = dyn Fn(PathBuf) -> BoxFuture<'static, Result<u64, AdminError>> + Send + Sync;

/// Inspects, repairs and backs up the entities of a cluster. It needs the cluster's secret.
#[derive(Clone)]
pub struct EntityAdmin {
    connect: Arc<Connect>,
    back_up: Arc<BackUp>,
}

/// The reason why an operation of an operator has failed.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "each variant describes its fields")]
#[non_exhaustive]
pub enum AdminError {
    /// No leader can be reached, or it does not support the request. Nothing was changed.
    #[error("{0}")]
    Unavailable(String),
    /// The leader has refused the request. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The leader was lost, or has not answered in time. A change may have been made; retry.
    #[error("the leader was lost before it had answered: try again")]
    Interrupted,
    /// A file cannot be read or written.
    #[error("{}: {source}", .path.display())]
    File { path: PathBuf, source: std::io::Error },
    /// The file is not a whole backup. Nothing was changed.
    #[error("{} cannot be restored: {what}", .path.display())]
    BadBackup { path: PathBuf, what: &'static str },
    /// A data directory cannot be used.
    #[error(transparent)]
    DataDir(Box<dyn Error + Send + Sync>),
    /// A scan or a feed has met a state that this program cannot decode.
    #[error("the state of {type_name} {key:?} cannot be read: {reason}")]
    State { type_name: String, key: String, reason: String },
    /// Another consumer has opened the feed since this one did.
    #[error("another consumer has opened the feed {name:?}: a feed has one consumer at a time")]
    FeedTakenOver { name: String },
}

/// The work that waits in a cluster, as of the last few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backlog {
    /// The age of the oldest undelivered post. It is zero if there is none.
    pub oldest_post: Duration,
    /// The size of all idempotency keys, with their answers.
    pub idempotency_key_bytes: u64,
    /// The change feeds.
    pub feeds: Vec<FeedInfo>,
}

/// What is stored about an entity.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoredEntity {
    /// The [version](crate::Durable::VERSION) of the state, and the state. `None` if the entity has only reminders.
    pub state: Option<(u32, Encoded)>,
    /// The name and the due time of each reminder.
    pub reminders: Vec<(String, SystemTime)>,
}

/// A message or a reminder that was set aside: it has crashed its process, or it is a post whose retries have ended.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Identifies it in [`EntityAdmin::retry`] and [`EntityAdmin::discard`].
    pub id: String,
    /// The [name](crate::Entity::NAME) of its entity's type.
    pub type_name: String,
    /// The key of its entity.
    pub key: String,
    /// The name of the message or of the reminder.
    pub name: String,
    /// The message, unless it cannot be retried. A reminder has none.
    pub message: Option<Encoded>,
    /// The error of its handler.
    pub reason: String,
    /// The time at which it was set aside.
    pub time: SystemTime,
}

/// The outcome of [`EntityAdmin::retry_all`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetriedLetters {
    /// The number of dead letters that are posts again.
    pub retried: u64,
    /// The number of those that stay, since they have crashed a process, are applied in part, or were reported as failed.
    pub skipped: u64,
}

/// A state or a message as CBOR.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded(Bytes);

impl Encoded {
    /// The version and the state of a record, with the fields that its writer has not known.
    fn state_of(record: &Record) -> Option<(u32, Encoded)> {
        record.state.as_ref().map(|(version, bytes)| (*version, Encoded(record.unknown_fields.merge_into(bytes))))
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes it as a type with the same fields, or as a general one such as `serde_json::Value`.
    ///
    /// # Errors
    /// If the names or types of the fields do not match.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, Box<dyn Error + Send + Sync>> {
        Ok(codec::decode(&self.0)?)
    }
}

impl EntityAdmin {
    /// Uses connections that the leader passes to [`serve_admin`](crate::embed::EntityService::serve_admin).
    #[doc(hidden)]
    pub fn new(
        connect: impl Fn() -> BoxFuture<'static, Result<Connection, ConnectError>> + Send + Sync + 'static,
        back_up: impl Fn(PathBuf) -> BoxFuture<'static, Result<u64, AdminError>> + Send + Sync + 'static,
    ) -> EntityAdmin {
        EntityAdmin { connect: Arc::new(connect), back_up: Arc::new(back_up) }
    }

    /// The types with their versions and hosts, and the cluster's metrics.
    pub async fn overview(&self) -> Result<EntityOverview, AdminError> {
        match self.ask(&AdminRequest::OverviewWithVersions).await? {
            AdminResponse::OverviewWithVersions(mut overview, versions) => {
                for (entity_type, version) in overview.types.iter_mut().zip(versions) {
                    entity_type.stored_version = version;
                }
                Ok(overview)
            }
            AdminResponse::Overview(overview) => Ok(overview),
            _ => Err(AdminError::Interrupted),
        }
    }

    /// The age of the oldest post, the size of the idempotency keys, and the lags of the feeds.
    pub async fn backlog(&self) -> Result<Backlog, AdminError> {
        match self.ask(&AdminRequest::Backlog).await? {
            AdminResponse::Backlog(backlog) => Ok(backlog),
            _ => Err(AdminError::Interrupted),
        }
    }

    /// The keys of a type that have a state or a reminder, in the order of their bytes. A key that is created or deleted
    /// meanwhile may be missing.
    pub fn keys(&self, type_name: &str) -> BoxStream<'static, Result<String, AdminError>> {
        let type_name = type_name.to_owned();
        self.pages(
            move |after: String| AdminRequest::Keys(entity_id(&type_name, &after)),
            |response| match response {
                // A page that ends at the empty key would be asked for again.
                AdminResponse::Keys(keys, next) => Some((keys, next.filter(|next| !next.is_empty()))),
                _ => None,
            },
        )
    }

    /// The stored state of an entity, even if it does not load. `None` if it has no state and no reminder.
    pub async fn show(&self, type_name: &str, key: &str) -> Result<Option<StoredEntity>, AdminError> {
        let AdminResponse::Record(row) = self.ask(&AdminRequest::Show(entity_id(type_name, key))).await? else {
            return Err(AdminError::Interrupted);
        };
        let unreadable = |why| AdminError::Refused(format!("the entity's record cannot be read, only deleted: {why}"));
        let record = row.map(|row| Record::decode(&row)).transpose().map_err(unreadable)?.unwrap_or_default();
        let state = Encoded::state_of(&record);
        let reminders: Vec<_> = record.reminders.into_iter().map(|it| (it.name, system_time(it.due_ms))).collect();
        Ok((state.is_some() || !reminders.is_empty()).then_some(StoredEntity { state, reminders }))
    }

    /// Deletes the state and the reminders of an entity, even if it does not load, and returns whether it had any.
    /// Running handlers of its shard are cancelled and run again.
    pub async fn delete(&self, type_name: &str, key: &str) -> Result<bool, AdminError> {
        self.change(&AdminRequest::Delete(entity_id(type_name, key))).await
    }

    /// The dead letters, the oldest first.
    pub fn dead_letters(&self) -> BoxStream<'static, Result<DeadLetter, AdminError>> {
        self.pages(
            |after| AdminRequest::DeadLetters { after },
            |response| match response {
                AdminResponse::DeadLetters(letters, next) => {
                    Some((letters.into_iter().map(dead_letter).collect(), next))
                }
                _ => None,
            },
        )
    }

    /// Delivers a dead letter to its entity again, as a post with the same [id](crate::Context::message_id). Returns false if there is none with this id.
    pub async fn retry(&self, id: &str) -> Result<bool, AdminError> {
        self.remove_dead_letter(id, true).await
    }

    /// Delivers all failed posts among the dead letters again, the oldest first, or only those to one type. A message that
    /// has crashed a process is left for [`retry`](EntityAdmin::retry), since many of them could stop all nodes.
    ///
    /// After an error, some may have been retried. Calling it again repeats none that has succeeded.
    pub async fn retry_all(&self, type_name: Option<&str>) -> Result<RetriedLetters, AdminError> {
        let mut total = RetriedLetters::default();
        let mut cursor = Some(MessageId::default());
        let mut last_id = None;
        while let Some(after) = cursor {
            let request =
                AdminRequest::RetryDeadLetters { type_name: type_name.map(str::to_owned), after, until: last_id };
            let AdminResponse::Retried { retried, skipped, next, until } = self.ask(&request).await? else {
                return Err(AdminError::Interrupted);
            };
            total.retried += retried;
            total.skipped += skipped;
            cursor = next;
            last_id = Some(until);
        }
        Ok(total)
    }

    /// Deletes a dead letter. Returns false if there is none with this id.
    pub async fn discard(&self, id: &str) -> Result<bool, AdminError> {
        self.remove_dead_letter(id, false).await
    }

    /// Lets the nodes with this version of a type host it, although others have an earlier one. Those can then no
    /// longer read its states.
    pub async fn accept_version(&self, type_name: &str, version: u32) -> Result<(), AdminError> {
        self.change(&AdminRequest::AcceptVersion { type_name: type_name.to_owned(), version }).await.map(drop)
    }

    async fn remove_dead_letter(&self, id: &str, must_retry: bool) -> Result<bool, AdminError> {
        let Some(id) = MessageId::parse(id) else { return Ok(false) };
        self.change(&AdminRequest::RemoveDeadLetter { id, must_retry }).await
    }

    async fn change(&self, request: &AdminRequest) -> Result<bool, AdminError> {
        Ok(matches!(self.ask(request).await?, AdminResponse::Done(true)))
    }

    /// The items of all pages.
    fn pages<Cursor: Default + Send + 'static, T: Send + 'static>(
        &self,
        request: impl Fn(Cursor) -> AdminRequest + Send + 'static,
        split: fn(AdminResponse) -> Option<Page<T, Cursor>>,
    ) -> BoxStream<'static, Result<T, AdminError>> {
        let admin = self.clone();
        let pages = stream::try_unfold(Some(Cursor::default()), move |cursor| {
            let (admin, request) = (admin.clone(), cursor.map(&request));
            async move {
                let Some(request) = request else { return Ok(None) };
                split(admin.ask(&request).await?).map(Some).ok_or(AdminError::Interrupted)
            }
        });
        pages.map_ok(|items| stream::iter(items).map(Ok)).try_flatten().boxed()
    }

    async fn ask(&self, request: &AdminRequest) -> Result<AdminResponse, AdminError> {
        receive(&mut self.open(request).await?).await
    }

    /// As [`ask`](EntityAdmin::ask), for a request that can be repeated if its leader is lost.
    async fn ask_until_answered(&self, request: &AdminRequest) -> Result<AdminResponse, AdminError> {
        let mut deadline = None;
        loop {
            match self.ask(request).await {
                Err(AdminError::Interrupted) if Instant::now() < *deadline.get_or_insert(Instant::now() + TIMEOUT) => {
                    sleep(RETRY_INTERVAL).await;
                }
                answer => return answer,
            }
        }
    }

    async fn open(&self, request: &AdminRequest) -> Result<Connection, AdminError> {
        let deadline = Instant::now() + TIMEOUT;
        let mut connection = loop {
            match (self.connect)().await {
                Ok(connection) => break connection,
                Err(ConnectError::Unavailable(_)) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                Err(ConnectError::Unavailable(why) | ConnectError::Unsupported(why)) => {
                    return Err(AdminError::Unavailable(why));
                }
            }
        };
        if let Some(feature) = request.new_feature().filter(|_| connection.protocol < gate::PROTOCOL) {
            return Err(AdminError::Unavailable(gate::old_leader_error(feature)));
        }
        connection.sink.send(encode_row(request).unwrap_or_default()).await.map_err(|()| AdminError::Interrupted)?;
        Ok(connection)
    }
}

impl fmt::Debug for EntityAdmin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntityAdmin").finish_non_exhaustive()
    }
}

async fn receive(connection: &mut Connection) -> Result<AdminResponse, AdminError> {
    let frame = timeout(TIMEOUT, connection.stream.next()).await.ok().flatten();
    let answer: Option<Result<AdminResponse, Refusal>> = frame.and_then(|frame| postcard::from_bytes(&frame).ok());
    answer.ok_or(AdminError::Interrupted)?.map_err(|Refusal(why)| AdminError::Refused(why))
}

fn entity_id(type_name: &str, key: &str) -> EntityId {
    EntityId { type_name: type_name.to_owned().into(), key: key.into() }
}

fn dead_letter((id, letter): (MessageId, StoredDeadLetter)) -> DeadLetter {
    DeadLetter {
        id: id.to_string(),
        type_name: letter.entity.type_name.into_owned(),
        key: letter.entity.key.to_string(),
        name: letter.content.name().to_owned(),
        message: match letter.content {
            Content::Message { payload, .. } => Some(Encoded(payload.slice_ref(Envelope::open(&payload).0))),
            Content::Reminder { .. } | Content::Discarded { .. } => None,
        },
        reason: letter.reason,
        time: system_time(letter.at_ms),
    }
}
