//! Serves the [requests of operators](crate::admin). Most are jobs of the writer, which runs them between two rounds, so
//! they see all committed changes and none in part. Scans and the batches of feeds are read beside it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use starling_core::protocol::{EntityHost, EntityOverview, EntityTypeOverview};
use starling_quorum::backup::{BackupPart, final_parts};
use starling_quorum::{Row, TableWrite};
use tokio::sync::oneshot;

use super::Coordinator;
use super::backups::BackupProgress;
use super::writer::{Writer, create_table};
use crate::admin::Backlog;
use crate::admin::wire::{AdminRequest, AdminResponse, Refusal};
use crate::environment::Connection;
use crate::gate::Feature;
use crate::ids::{EntityId, KEY_BYTES_MAX, NAME_BYTES_MAX, shard_of};
use crate::mail::encode_row;
use crate::record::{DUE_PREFIX, Record, due_bound, due_key, parse_due_key, record_key, type_end};
use crate::session::SILENCE_TIMEOUT;

/// The size of the rows that one job reads.
pub(super) const PAGE_BYTES: usize = 1024 * 1024;

pub(super) type Answer = Result<AdminResponse, Refusal>;

/// A request that waits for the writer.
pub(super) struct AdminJob {
    request: AdminRequest,
    backup: Arc<Mutex<BackupProgress>>,
    answer: oneshot::Sender<Answer>,
}

impl Coordinator {
    /// Answers the one request of a connection.
    pub(crate) async fn serve_admin(self: Arc<Coordinator>, mut connection: Connection) {
        let serve = async {
            let frame = tokio::time::timeout(4 * SILENCE_TIMEOUT, connection.stream.next()).await.ok()??;
            let (request, backup): (AdminRequest, _) = (postcard::from_bytes(&frame).ok()?, Arc::default());
            let mut send = async |answer: &Answer| connection.sink.send(encode_row(answer)?).await.ok();
            self.is_serving.cancelled().await;
            loop {
                let answer = self.answer(&request, &backup).await?;
                send(&answer).await?;
                let ledger = backup.lock().ledger.take();
                if let Some(ledger) = ledger {
                    drop(backup);
                    for part in final_parts(&ledger) {
                        send(&Ok(AdminResponse::Backup(part))).await?;
                    }
                    break;
                } else if !matches!(answer, Ok(AdminResponse::Backup(_))) {
                    break;
                }
            }
            // The other side closes the connection once it has read everything.
            tokio::time::timeout(4 * SILENCE_TIMEOUT, connection.stream.next()).await.ok()?
        };
        self.ended.run_until_cancelled(serve).await;
    }

    /// `None` if this node no longer leads.
    async fn answer(&self, request: &AdminRequest, backup: &Arc<Mutex<BackupProgress>>) -> Option<Answer> {
        let answer = match request {
            AdminRequest::Backlog => Ok(AdminResponse::Backlog(self.backlog().unwrap_or_default())),
            AdminRequest::Scan { type_name, .. } if type_name.is_empty() || type_name.len() > NAME_BYTES_MAX => {
                Err(Refusal(format!("a type's name has 1 to {NAME_BYTES_MAX} bytes")))
            }
            AdminRequest::Scan { type_name, range, has_records } => {
                self.scan(type_name, range, *has_records).await.map(AdminResponse::Scanned).map_err(Refusal::from)
            }
            AdminRequest::Feeds => self.count_pending().await.map(AdminResponse::Feeds).map_err(Refusal::from),
            AdminRequest::ReadFeed(name, consumer) => {
                self.read_feed(name, *consumer).await.map(AdminResponse::FeedRead)
            }
            AdminRequest::OpenFeed(_) => match self.require(Feature::ChangeFeeds).await {
                Ok(()) => return self.run_job(request, backup).await,
                Err(reason) => Err(Refusal(reason)),
            },
            _ => return self.run_job(request, backup).await,
        };
        self.wait_for_lease().await;
        Some(answer)
    }

    async fn run_job(&self, request: &AdminRequest, backup: &Arc<Mutex<BackupProgress>>) -> Option<Answer> {
        let (answer, answered) = oneshot::channel();
        self.admin_jobs.send(AdminJob { request: request.clone(), backup: Arc::clone(backup), answer }).await.ok()?;
        answered.await.ok()
    }

    /// `None` while the hosts are still joining this leader.
    pub(crate) fn backlog(&self) -> Option<Backlog> {
        self.is_serving.is_cancelled().then_some(())?;
        let state = self.state.lock();
        let age_ms =
            state.now_ms().zip(state.mail.oldest_post_ms).map_or(0, |(now, stored)| now.saturating_sub(stored));
        Some(Backlog {
            oldest_post: Duration::from_millis(age_ms),
            idempotency_key_bytes: state.keys.bytes,
            feeds: state.feeds.list(),
        })
    }

    /// The report for operators. `None` while the hosts are still joining this leader.
    pub(crate) fn overview(&self) -> Option<EntityOverview> {
        self.is_serving.is_cancelled().then_some(())?;
        let (state, mut overview) = (self.state.lock(), EntityOverview::default());
        for (name, versions) in state.versions.types() {
            let mut report = EntityTypeOverview::default();
            (report.name, report.version) = (name.clone(), versions.hosted());
            report.stored_version = versions.latest_stored();
            for (node, version) in versions.hosts() {
                let mut host = EntityHost::default();
                let load = state.members.get(&node).filter(|member| !member.peer.outbox.is_closed()).map(|member| {
                    let index = member.peer.type_names.iter().position(|other| other == name);
                    index.and_then(|index| member.loads.get(index).copied()).unwrap_or_default()
                });
                (host.node, host.version, host.load) = (node, version, load);
                report.hosts.push(host);
            }
            overview.types.push(report);
        }
        let counts = state.mail.counts();
        (overview.commits, overview.undelivered_posts, overview.dead_letters) =
            (state.commits, counts.posts, counts.dead_letters);
        drop(state);
        (overview.table_bytes, overview.log_bytes) = self.quorum.disk_bytes();
        overview.lagging = self.quorum.view().borrow().lagging.clone();
        Some(overview)
    }
}

impl Writer<'_> {
    /// Runs a job. `None` if this node no longer leads.
    pub(super) async fn run_admin_job(&mut self, job: AdminJob) -> Option<()> {
        self.coordinator.wait_for_lease().await;
        let is_feed_change = job.request.new_feature().is_some();
        let mut writes = Vec::new();
        let answer = self.prepare(job.request, &job.backup, &mut writes).await;
        self.commit(writes).await?;
        if is_feed_change {
            self.coordinator.feeds_changed.notify_waiters();
        }
        self.coordinator.wait_for_lease().await;
        // An error means that the operator has gone.
        let _ = job.answer.send(answer);
        Some(())
    }

    /// The answer to a request, once `writes` are committed.
    async fn prepare(
        &mut self,
        request: AdminRequest,
        backup: &Arc<Mutex<BackupProgress>>,
        writes: &mut Vec<TableWrite>,
    ) -> Answer {
        let coordinator = self.coordinator;
        match request {
            AdminRequest::Overview => Ok(AdminResponse::Overview(coordinator.overview().unwrap_or_default())),
            AdminRequest::OverviewWithVersions => {
                let overview = coordinator.overview().unwrap_or_default();
                let versions = overview.types.iter().map(|entity_type| entity_type.stored_version).collect();
                Ok(AdminResponse::OverviewWithVersions(overview, versions))
            }
            AdminRequest::RetryDeadLetters { type_name, after, until } => {
                let until = until.unwrap_or_else(|| coordinator.state.lock().mail.last_id());
                self.retry_dead_letters(type_name.as_deref(), after, until, writes).await
            }
            AdminRequest::Keys(after) => {
                let (start, prefix_len) = (checked_record_key(&after)?, record_key(&after.type_name, "").len());
                let (mut rows, limit) = self.scan(start.clone(), type_end(&after.type_name)).await?;
                // The scan excludes its start, which in the first page is the entity with the empty key.
                if after.key.is_empty() {
                    rows.splice(..0, self.get(start.clone()).await?.map(|value| (start, value)));
                }
                let text = |key: &Bytes| String::from_utf8_lossy(&key[prefix_len..]).into_owned();
                let exists = |record: Record| record.state.is_some() || !record.reminders.is_empty();
                rows.retain(|(_, value)| Record::decode(value).map_or(true, exists));
                Ok(AdminResponse::Keys(rows.iter().map(|(key, _)| text(key)).collect(), limit.as_ref().map(text)))
            }
            AdminRequest::Show(entity) => Ok(AdminResponse::Record(self.get(checked_record_key(&entity)?).await?)),
            AdminRequest::Delete(entity) => self.delete(&entity, writes).await.map(AdminResponse::Done),
            AdminRequest::DeadLetters { after } => self.list_dead_letters(after).await,
            AdminRequest::RemoveDeadLetter { id, must_retry } => {
                self.remove_dead_letter(id, must_retry, writes).await.map(AdminResponse::Done)
            }
            AdminRequest::AcceptVersion { type_name, version } => {
                coordinator.state.lock().versions.accept(&type_name, version).map_err(Refusal)?;
                coordinator.wake.notify_one();
                Ok(AdminResponse::Done(true))
            }
            AdminRequest::OpenFeed(name) => {
                let not_leader = || Err("the leader was lost: try again".to_owned());
                create_table(coordinator).await.unwrap_or_else(not_leader).map_err(Refusal)?;
                coordinator.state.lock().feeds.open(name, writes).map(AdminResponse::FeedOpened)
            }
            AdminRequest::AcknowledgeFeed(receipt) => {
                coordinator.acknowledge(receipt, writes).await.map(AdminResponse::Done)
            }
            AdminRequest::RemoveFeed(name) => {
                Ok(AdminResponse::Done(coordinator.state.lock().feeds.remove(&name, writes)))
            }
            AdminRequest::Backlog | AdminRequest::Scan { .. } | AdminRequest::Feeds | AdminRequest::ReadFeed(..) => {
                unreachable!("`Coordinator::answer` serves reads itself")
            }
            AdminRequest::Backup => {
                self.continue_backup(backup).await.map(|rows| AdminResponse::Backup(BackupPart::Rows(rows)))
            }
        }
    }

    /// Deletes a state and its reminders, and returns whether there were any. What keeps messages from being
    /// applied twice stays.
    async fn delete(&self, entity: &EntityId, writes: &mut Vec<TableWrite>) -> Result<bool, Refusal> {
        let key = checked_record_key(entity)?;
        let Some(row) = self.get(key.clone()).await? else { return Ok(false) };
        let due_key = |due_ms| due_key(due_ms, &entity.type_name, &entity.key);
        let mut record = Record::default();
        match Record::decode(&row) {
            Ok(stored) if stored.state.is_none() && stored.reminders.is_empty() => return Ok(false),
            Ok(stored) => {
                writes.extend(stored.due_ms().map(|due_ms| (due_key(due_ms), None)));
                (record.receipts, record.committed_posts) = (stored.receipts, stored.committed_posts);
            }
            Err(_) => {
                let mut after = Some(Bytes::from_static(DUE_PREFIX));
                while let Some(start) = after {
                    let rows;
                    (rows, after) = self.scan(start, due_bound(u64::MAX)).await?;
                    let own = rows.into_iter().filter(|(key, _)| parse_due_key(key).as_ref() == Some(entity));
                    writes.extend(own.map(|(key, _)| (key, None)));
                }
            }
        }
        writes.extend(record.due_ms().map(|due_ms| (due_key(due_ms), Some(Bytes::new()))));
        writes.push((key, record.encode()));
        // The owner may have the entity in memory. In the next epoch, it loads it after this write.
        let mut state = self.coordinator.state.lock();
        state.placement.revoke(&entity.type_name, shard_of(&entity.key));
        state.publish();
        Ok(true)
    }

    pub(super) async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Refusal> {
        if !self.coordinator.quorum.ledger().has_table() {
            return Ok(None);
        }
        // An operator must be able to delete a damaged record.
        Ok(self.coordinator.read_records(vec![key], 0).await?.pop().flatten())
    }

    pub(super) async fn scan(&self, after: Bytes, end: Bytes) -> Result<(Vec<Row>, Option<Bytes>), Refusal> {
        if !self.coordinator.quorum.ledger().has_table() {
            return Ok(Default::default());
        }
        self.coordinator.quorum.scan_table(after, end, PAGE_BYTES).await.map_err(Refusal::from)
    }
}

fn checked_record_key(entity: &EntityId) -> Result<Bytes, Refusal> {
    if entity.type_name.len() > NAME_BYTES_MAX || entity.key.len() > KEY_BYTES_MAX {
        return Err(Refusal(format!("a type's name has at most {NAME_BYTES_MAX} bytes, and a key {KEY_BYTES_MAX}")));
    }
    Ok(record_key(&entity.type_name, &entity.key))
}
