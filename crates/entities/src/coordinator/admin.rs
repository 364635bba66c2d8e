//! Serves the [requests of operators](crate::admin). Those that need the table are jobs of the writer, which runs them
//! between two rounds, so they see all committed changes and none in part.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use starling_core::protocol::{EntityHost, EntityOverview, EntityTypeOverview};
use starling_quorum::backup::{BackupPart, final_parts, lineage_row};
use starling_quorum::{Row, TableError, TableWrite};
use tokio::sync::oneshot;

use super::Coordinator;
use super::writer::Writer;
use crate::admin::wire::{AdminRequest, AdminResponse, Refusal};
use crate::environment::Connection;
use crate::error::EntityError;
use crate::ids::{EntityId, KEY_BYTES_MAX, MessageId, NAME_BYTES_MAX, shard_of};
use crate::mail::{Content, DEAD_LETTERS, MailChange, StoredDeadLetter, dead_letter_key, encode_row, id_in};
use crate::record::{DAMAGED_RECORD, DUE_PREFIX, Record, due_bound, due_key, parse_due_key, record_key, type_end};
use crate::session::SILENCE_TIMEOUT;

/// The size of the rows that one job reads.
const PAGE_BYTES: usize = 1024 * 1024;
/// The size of the changes by which a backup may fall behind.
const BACKLOG_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The type and key that send retried dead letters, which thereby keep their order. No type has this name.
const OPERATOR: (&str, &str) = ("", "");

type Answer = Result<AdminResponse, Refusal>;

/// A request that waits for the writer.
pub(super) struct AdminJob {
    request: AdminRequest,
    backup: Arc<Mutex<BackupProgress>>,
    answer: oneshot::Sender<Answer>,
}

/// A backup copies the table page by page, and again each row that changes after its page. It ends when no row is left,
/// so it has the table of that moment.
#[derive(Default)]
pub(super) struct BackupProgress {
    /// The last key that was copied. `None` before the first page.
    copied: Option<Bytes>,
    has_all_pages: bool,
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// The size of `changes`. Above the limit it stays, and nothing is recorded any more.
    backlog_bytes: usize,
    ledger: Option<Arc<starling_core::protocol::LedgerState>>,
}

fn size_of_write(key: &Bytes, value: Option<&Bytes>) -> usize {
    key.len() + value.map_or(0, Bytes::len)
}

impl BackupProgress {
    /// Notes committed writes.
    pub(super) fn record(&mut self, writes: &[TableWrite]) {
        for (key, value) in writes {
            if self.backlog_bytes <= BACKLOG_BYTES_MAX && (self.has_all_pages || Some(key) <= self.copied.as_ref()) {
                self.backlog_bytes += size_of_write(key, value.as_ref());
                let replaced = self.changes.insert(key.clone(), value.clone());
                self.backlog_bytes -= replaced.map_or(0, |value| size_of_write(key, value.as_ref()));
            }
        }
    }

    /// Takes more changes than a round usually makes.
    fn take_changes(&mut self) -> Vec<TableWrite> {
        let (mut writes, rest_bytes) = (Vec::new(), self.backlog_bytes.saturating_sub(4 * PAGE_BYTES));
        while self.backlog_bytes > rest_bytes
            && let Some((key, value)) = self.changes.pop_first()
        {
            self.backlog_bytes -= size_of_write(&key, value.as_ref());
            writes.push((key, value));
        }
        writes
    }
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
                let (answer, answered) = oneshot::channel();
                self.admin_jobs
                    .send(AdminJob { request: request.clone(), backup: Arc::clone(&backup), answer })
                    .await
                    .ok()?;
                let answer = answered.await.ok()?;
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
        self.wait_for_lease().await;
        let mut writes = Vec::new();
        let answer = self.prepare(job.request, &job.backup, &mut writes).await;
        self.commit(writes).await?;
        self.wait_for_lease().await;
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
            AdminRequest::DeadLetters { after } => {
                let (rows, limit) = self.scan(dead_letter_key(after), Bytes::from_static(DEAD_LETTERS.1)).await?;
                Ok(AdminResponse::DeadLetters(
                    rows.iter().filter_map(decode_dead_letter).collect(),
                    limit.and_then(|key| id_in(&key)),
                ))
            }
            AdminRequest::RemoveDeadLetter { id, must_retry } => {
                self.remove_dead_letter(id, must_retry, writes).await.map(AdminResponse::Done)
            }
            AdminRequest::AcceptVersion { type_name, version } => {
                coordinator.state.lock().versions.accept(&type_name, version).map_err(Refusal)?;
                coordinator.wake.notify_one();
                Ok(AdminResponse::Done(true))
            }
            AdminRequest::Backup => {
                self.continue_backup(backup).await.map(|rows| AdminResponse::Backup(BackupPart::Rows(rows)))
            }
        }
    }

    /// Deletes a state and its reminders, and returns whether there were any. The receipts stay.
    async fn delete(&self, entity: &EntityId, writes: &mut Vec<TableWrite>) -> Result<bool, Refusal> {
        let key = checked_record_key(entity)?;
        let Some(row) = self.get(key.clone()).await? else { return Ok(false) };
        let due_key = |due_ms| due_key(due_ms, &entity.type_name, &entity.key);
        let mut record = Record::default();
        match Record::decode(&row) {
            Ok(stored) if stored.state.is_none() && stored.reminders.is_empty() => return Ok(false),
            Ok(stored) => {
                writes.extend(stored.due_ms().map(|due_ms| (due_key(due_ms), None)));
                record.receipts = stored.receipts;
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

    async fn remove_dead_letter(
        &self,
        id: MessageId,
        must_retry: bool,
        writes: &mut Vec<TableWrite>,
    ) -> Result<bool, Refusal> {
        let Some(row) = self.get(dead_letter_key(id)).await? else { return Ok(false) };
        let state = &mut *self.coordinator.state.lock();
        if must_retry {
            let letter: StoredDeadLetter = postcard::from_bytes(&row).map_err(|error| Refusal(error.to_string()))?;
            if let Content::Discarded { .. } = letter.content {
                return Err(Refusal(
                    "it cannot be retried: it was too large to keep, or is applied in part".to_owned(),
                ));
            }
            writes.push(state.write_mail(OPERATOR, &MailChange::Post(letter.entity, letter.content)));
        }
        writes.push(state.mail.remove_dead_letter(id));
        Ok(true)
    }

    /// Retries the failed posts in a page of dead letters. Those that fail again get ids after `until`.
    async fn retry_dead_letters(
        &self,
        type_name: Option<&str>,
        after: MessageId,
        until: MessageId,
        writes: &mut Vec<TableWrite>,
    ) -> Answer {
        let (rows, limit) = self.scan(dead_letter_key(after), Bytes::from_static(DEAD_LETTERS.1)).await?;
        let state = &mut *self.coordinator.state.lock();
        // A letter has only the text of its error.
        let crash_prefix = EntityError::Crashed(String::new()).to_string();
        let (mut retried, mut skipped) = (0, 0);
        for (id, letter) in rows.iter().filter_map(decode_dead_letter) {
            if id > until || type_name.is_some_and(|name| name != letter.entity.type_name) {
                continue;
            }
            if !matches!(letter.content, Content::Message { .. }) || letter.reason.starts_with(&crash_prefix) {
                skipped += 1;
                continue;
            }
            writes.push(state.write_mail(OPERATOR, &MailChange::Post(letter.entity, letter.content)));
            writes.push(state.mail.remove_dead_letter(id));
            retried += 1;
        }
        let next = limit.and_then(|key| id_in(&key)).filter(|next| *next < until);
        Ok(AdminResponse::Retried { retried, skipped, next, until })
    }

    /// The next rows of a backup. With the last ones, it gets the ledger.
    async fn continue_backup(&mut self, backup: &Arc<Mutex<BackupProgress>>) -> Result<Vec<TableWrite>, Refusal> {
        let (mut rows, next_page) = {
            let mut progress = backup.lock();
            if progress.backlog_bytes > BACKLOG_BYTES_MAX {
                return Err(Refusal(
                    "the entities change faster than the backup is written: use a faster link or disk".to_owned(),
                ));
            }
            if progress.copied.is_none() {
                self.backups.push(Arc::downgrade(backup));
            }
            let copied = progress.copied.get_or_insert_default().clone();
            let rows = progress.take_changes();
            (rows, Some(copied).filter(|_| !progress.has_all_pages && progress.changes.is_empty()))
        };
        if let Some(after) = next_page {
            let (page, limit) = self.scan(after, Bytes::from_static(&[u8::MAX])).await?;
            rows.extend(page.into_iter().map(|(key, value)| (key, Some(value))));
            let mut progress = backup.lock();
            (progress.has_all_pages, progress.copied) = (limit.is_none(), limit.or(Some(Bytes::new())));
        }
        let mut progress = backup.lock();
        if progress.has_all_pages && progress.changes.is_empty() {
            rows.extend(self.coordinator.quorum.lineage().map(lineage_row));
            progress.ledger = Some(self.coordinator.quorum.ledger());
        }
        Ok(rows)
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Refusal> {
        if !self.coordinator.quorum.ledger().has_table() {
            return Ok(None);
        }
        match self.coordinator.quorum.read_table(vec![key], 0).await {
            Ok(mut values) => Ok(values.pop().flatten()),
            // An operator must be able to delete it.
            Err(TableError::Damaged(_)) => Ok(Some(Bytes::from_static(DAMAGED_RECORD))),
            Err(error) => Err(Refusal(error.to_string())),
        }
    }

    async fn scan(&self, after: Bytes, end: Bytes) -> Result<(Vec<Row>, Option<Bytes>), Refusal> {
        if !self.coordinator.quorum.ledger().has_table() {
            return Ok(Default::default());
        }
        self.coordinator.quorum.scan_table(after, end, PAGE_BYTES).await.map_err(|error| Refusal(error.to_string()))
    }
}

fn decode_dead_letter((key, value): &Row) -> Option<(MessageId, StoredDeadLetter)> {
    Some((id_in(key)?, postcard::from_bytes(value).ok()?))
}

fn checked_record_key(entity: &EntityId) -> Result<Bytes, Refusal> {
    if entity.type_name.len() > NAME_BYTES_MAX || entity.key.len() > KEY_BYTES_MAX {
        return Err(Refusal(format!("a type's name has at most {NAME_BYTES_MAX} bytes, and a key {KEY_BYTES_MAX}")));
    }
    Ok(record_key(&entity.type_name, &entity.key))
}
