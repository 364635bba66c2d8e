//! What operators do among the faults, and what must hold afterwards.

use std::error::Error;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use parking_lot::Mutex;
use starling_core::ids::Term;
use starling_core::protocol::LedgerEntry;
use starling_entities::{Entities, Entity};
use starling_quorum::backup::{BackupPart, BackupReader, BackupWriter};
use starling_quorum::{BackupOrigin, TableStorage, View, found_anew};

use super::history::{Backup, History};
use super::probes::{Mine, Trigger, delete_note};
use super::run::EntityRun;
use super::workload::{Journal, KEYS, Read};

const NODES_MAX: usize = 7;
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

impl EntityRun {
    /// Tries the operation that `choice`, below 100, selects on a node, and returns its name unless it was not possible.
    pub(super) async fn operate(&mut self, number: usize, choice: u64) -> Result<Option<&'static str>, String> {
        let node = &self.cluster.nodes[number];
        let Some(running) = &node.running else { return Ok(None) };
        let (entities, history) = (running.service.entities().clone(), Arc::clone(&self.history));
        let key = self.rng.bits().to_string();
        Ok(Some(match (choice, self.view_of(number).filter(|view| view.has_table)) {
            (0..15, _) => {
                running.process.spawn(delete_note(entities, node.is_upgraded, key, history).map(drop).boxed());
                "delete"
            }
            (15..30, _) => {
                let trigger = [Trigger::Call, Trigger::Post, Trigger::Reminder][self.rng.below(3) as usize];
                running.process.spawn(async move { drop(entities.entity::<Mine>(key).send(trigger).await) }.boxed());
                "mine"
            }
            (30..45, _) => {
                running.process.spawn(back_up(entities, history).map(drop).boxed());
                "backup"
            }
            (45..60, _) => return self.change_program(number).await,
            (60..75, Some(_)) if self.cluster.nodes.len() < NODES_MAX => self.replace(number).await?,
            (75..85, Some(view)) if self.may_wipe(&view) => self.wipe(number).await?,
            (85..90, Some(view)) => self.recover(number, &view).await?,
            (90..100, _) => return self.restore().await,
            _ => return Ok(None),
        }))
    }

    /// The view of a running node that belongs to the cluster.
    pub(super) fn view_of(&self, number: usize) -> Option<View> {
        let view = self.cluster.nodes[number].running.as_ref()?.quorum.as_ref()?.view().borrow().clone();
        (view.founded == self.cluster.connections.founded() && !view.is_halted).then_some(view)
    }

    /// Upgrades a node, or rolls it back while another is sure to have the old program.
    async fn change_program(&mut self, number: usize) -> Result<Option<&'static str>, String> {
        let is_rollback = self.cluster.nodes[number].is_upgraded;
        if is_rollback && self.history.lock().old_host.is_none() {
            return Ok(None);
        }
        self.history.lock().old_host.take_if(|host| *host == self.cluster.nodes[number].id);
        self.cluster.crash(number).await;
        self.cluster.nodes[number].is_upgraded = !is_rollback;
        self.start(number).await?;
        Ok(Some(if is_rollback { "rollback" } else { "upgrade" }))
    }

    /// Starts a new node, and stops an old one. That loses its disk only if it has handed its vote over.
    async fn replace(&mut self, number: usize) -> Result<&'static str, String> {
        self.history.lock().old_host = None;
        let successor = self.cluster.add_node(true);
        self.start(successor).await?;
        self.cluster.notify_membership();
        self.advance(Duration::from_secs(1)).await?;
        let Some(running) = &self.cluster.nodes[number].running else { return Ok("join") };
        running.service.leave().await;
        let quorum = running.quorum.as_ref().ok_or("it has no quorum")?;
        let is_handed_over = quorum.hand_over(HANDOVER_TIMEOUT).await;
        self.cluster.crash(number).await;
        if !is_handed_over {
            return Ok("join");
        }
        self.cluster.remove_node(number).await;
        Ok("replace")
    }

    /// Returns whether the cluster survives the loss of any disk.
    fn may_wipe(&self, view: &View) -> bool {
        let candidates = Vec::from_iter(self.cluster.nodes.iter().filter(|node| node.may_vote).map(|node| node.id));
        let is_complete = candidates.len() == 3 && candidates.iter().all(|node| view.voters.contains(node));
        is_complete && view.voters.len() == 3 && view.voters == view.settled_voters
    }

    /// A voter loses its disk, and founds a second cluster, which it must give up.
    async fn wipe(&mut self, number: usize) -> Result<&'static str, String> {
        self.history.lock().old_host = None;
        self.cluster.remove_node(number).await;
        let founder = self.cluster.add_node(true);
        self.cluster.isolate(founder, || true);
        self.start(founder).await?;
        self.found(founder, Term(self.cluster.connections.founded().0 + Term::before_founding(1, 0).0)).await?;
        Ok("wipe")
    }

    pub(super) async fn found(&mut self, number: usize, term: Term) -> Result<(), String> {
        let quorum = self.cluster.nodes[number].running.as_ref().and_then(|node| node.quorum.clone());
        let quorum = quorum.ok_or("the founder is down")?;
        quorum.bootstrap().await.map_err(|error| error.to_string())?;
        quorum.propose(LedgerEntry::Founded(term)).await.map(drop).map_err(|error| error.to_string())
    }

    /// All other voters are lost. Only a leader is sure to have all changes.
    async fn recover(&mut self, number: usize, view: &View) -> Result<&'static str, String> {
        let node = &self.cluster.nodes[number];
        let has_lease = node.running.iter().flat_map(|it| &it.quorum).any(|it| it.has_leader_lease().is_some());
        let lengths = (has_lease && view.leader == Some(node.id)).then(|| self.history.lock().lengths());
        let number = self.lose_all_but(number).await;
        let node = &self.cluster.nodes[number];
        let recovered = found_anew(node.id, Box::new(node.disk.mount()), Some(Arc::new(node.table.open())), None, 0);
        recovered.map_err(|error| format!("the recovery has failed: {error}"))?;
        self.continue_from(number, lengths).await.map(|()| "recover")
    }

    async fn restore(&mut self) -> Result<Option<&'static str>, String> {
        let Some(Backup { file, lengths }) = self.history.lock().backup.take() else { return Ok(None) };
        let number = self.cluster.add_node(true);
        let number = self.lose_all_but(number).await;
        let node = &self.cluster.nodes[number];
        let (disk, table) = (Box::new(node.disk.mount()), Arc::new(node.table.open()));
        let now = self.cluster.connections.founded().0 / Term::before_founding(1, 0).0 + 1;
        let origin = restore_rows(&file, &*table).map_err(|error| error.to_string())?;
        found_anew(node.id, disk, Some(table), Some(origin), now).map_err(|error| error.to_string())?;
        self.continue_from(number, Some(lengths)).await.map(|()| Some("restore"))
    }

    /// Kills all nodes, and replaces the other voters by two new ones. Returns the survivor's new number.
    async fn lose_all_but(&mut self, number: usize) -> usize {
        let survivor = self.cluster.nodes[number].id;
        self.history.lock().is_open = false;
        self.cluster.nodes.iter().flat_map(|node| &node.running).for_each(|running| running.process.kill());
        for number in (0..self.cluster.nodes.len()).rev() {
            self.cluster.crash(number).await;
            self.cluster.nodes[number].table.heal();
            if self.cluster.nodes[number].may_vote && self.cluster.nodes[number].id != survivor {
                self.cluster.remove_node(number).await;
            }
        }
        (0..2).for_each(|_| _ = self.cluster.add_node(true));
        self.cluster.nodes.iter().position(|node| node.id == survivor).unwrap_or_default()
    }

    /// Starts the new cluster, whose journals must have these lengths, and continues the history from them.
    async fn continue_from(&mut self, number: usize, lengths: Option<[usize; KEYS]>) -> Result<(), String> {
        self.cluster.net.heal();
        let running = self.cluster.start(number, &self.history).await?;
        let (entities, quorum) = (running.service.entities().clone(), running.quorum.clone());
        let mut view = quorum.ok_or("it has no quorum")?.view();
        let founded = view.wait_for(|view| view.leader.is_some()).await.map_err(|error| error.to_string())?.founded;
        self.cluster.connections.set_founded(founded);
        for key in 0..KEYS {
            let journal = entities.entity::<Journal>(key.to_string()).send(Read).await;
            let journal = journal.map_err(|error| format!("in a new cluster: {error}"))?;
            self.history.lock().rewind(key, &journal.numbers, lengths.map(|lengths| lengths[key]));
        }
        self.history.lock().reopen();
        self.start_callers(number);
        self.heal().await
    }
}

pub(super) async fn back_up(entities: Entities, history: Arc<Mutex<History>>) -> Option<()> {
    let lengths = history.lock().lengths();
    let mut stream = entities.admin().backup_stream().await.ok()?;
    let mut writer = BackupWriter::new(Cursor::new(Vec::new())).ok()?;
    let ledger = loop {
        let part = stream.next_part().await.ok()?;
        if let Some(ledger) = writer.add(&part).ok()? {
            break ledger;
        }
    };
    let file = writer.finish(&ledger).ok()?.into_inner();
    history.lock().backup = Some(Backup { file, lengths });
    Some(())
}

/// Writes the rows of a backup to an empty table.
fn restore_rows(file: &[u8], table: &dyn TableStorage) -> Result<BackupOrigin, Box<dyn Error>> {
    let mut reader = BackupReader::new(file)?;
    while let Some(BackupPart::Rows(rows)) = reader.next_part()? {
        table.write(0, &rows)?;
    }
    Ok(reader.into_origin(false)?)
}

/// Retries the posts and reminders of journals, which are set aside if faults have hit all their attempts.
pub(super) async fn retry_dead_letters(entities: &Entities, history: &Mutex<History>) -> Result<(), String> {
    let admin = entities.admin();
    for letter in admin.dead_letters().try_collect::<Vec<_>>().await.map_err(|error| error.to_string())? {
        history.lock().count("dead-letter");
        // The caller of any other message has got an error.
        if letter.type_name == Journal::NAME && (letter.name == "Copy" || letter.message.is_none()) {
            history.lock().has_retried = true;
            admin.retry(&letter.id).await.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}
