//! Entities for single operations: notes have two versions and are deleted, and mines crash their process.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_entities::embed::{EntityService, EntityType, polled_handler};
use starling_entities::{Context, Durable, Entities, Entity, Handler, Registered, StoredState, entity};

use super::environment::Process;
use super::history::History;

/// Counts its touches.
#[derive(Default, Serialize, Deserialize)]
struct Note<const VERSION: u32>(u64);

impl<const VERSION: u32> Entity for Note<VERSION> {
    const NAME: &str = "note";
}

impl<const VERSION: u32> Durable for Note<VERSION> {
    const VERSION: u32 = VERSION;

    fn migrate(state: StoredState<'_>) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Note(state.decode()?))
    }
}

/// Answers with the version of the handler, and the count.
#[derive(Serialize, Deserialize)]
struct Touch;

impl<const VERSION: u32> Handler<Touch> for Note<VERSION> {
    type Reply = (u32, u64);

    async fn handle(&mut self, _: Touch, _: &mut Context<Self>) -> (u32, u64) {
        self.0 += 1;
        (VERSION, self.0)
    }
}

type OldNote = Note<1>;
type NewNote = Note<2>;
entity!(durable OldNote: Touch);
entity!(durable NewNote: Touch);

/// The types of the old program or of the new one.
pub(super) fn program(is_upgraded: bool) -> Vec<&'static EntityType> {
    let other = if is_upgraded { OldNote::definition() } else { NewNote::definition() };
    EntityType::linked().into_iter().filter(|definition| !std::ptr::eq(*definition, other)).collect()
}

/// Touches a note, and returns its count.
pub(super) async fn touch(entities: &Entities, is_upgraded: bool, key: &str, history: &Mutex<History>) -> Option<u64> {
    let outcome = match is_upgraded {
        true => entities.entity::<NewNote>(key).send(Touch).await,
        false => entities.entity::<OldNote>(key).send(Touch).await,
    };
    history.lock().end_touch(outcome)
}

/// Creates a note, and checks that an operator finds and deletes it. A failed call ends the attempt.
pub(super) async fn delete_note(
    entities: Entities,
    is_upgraded: bool,
    key: String,
    history: Arc<Mutex<History>>,
) -> Option<()> {
    let admin = entities.admin();
    touch(&entities, is_upgraded, &key, &history).await?;
    let was_listed = admin.keys(OldNote::NAME).try_collect::<Vec<_>>().await.ok()?.contains(&key);
    let was_found = admin.delete(OldNote::NAME, &key).await.ok()?;
    let is_shown = admin.show(OldNote::NAME, &key).await.ok()?.is_some();
    let count = touch(&entities, is_upgraded, &key, &history).await?;
    let (history, seen) = (&mut *history.lock(), (was_listed, was_found, is_shown, count));
    history.check(seen == (true, true, false, 1), || format!("note {key}: its deletion has shown {seen:?}"));
    history.count("deleted");
    Some(())
}

/// Crashes its process while the history is open.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Mine;

impl Entity for Mine {
    const NAME: &str = "mine";
}

impl Durable for Mine {
    async fn remind(&mut self, _: &str, context: &mut Context<Mine>) {
        explode(context).await;
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Trigger {
    Call,
    Post,
    Reminder,
}

impl Handler<Trigger> for Mine {
    type Reply = ();

    async fn handle(&mut self, trigger: Trigger, context: &mut Context<Mine>) {
        match trigger {
            Trigger::Call => explode(context).await,
            Trigger::Post => drop(context.post(&context.entity::<Mine>(context.key()), Trigger::Call)),
            Trigger::Reminder => drop(context.remind_after("fuse", Duration::from_secs(1))),
        }
    }
}

entity!(durable Mine: Trigger);

/// The resource through which a mine reaches its node.
pub(super) struct MineSite {
    pub(super) process: Arc<Process>,
    /// It is taken when the node dies, since it refers to its resources.
    pub(super) service: Arc<Mutex<Option<EntityService>>>,
}

/// A mine with an even key can still report itself, as after an abort. The others are killed.
async fn explode(context: &mut Context<Mine>) {
    let (Some(site), Some(history)) = (context.resource::<MineSite>(), context.resource::<Arc<Mutex<History>>>())
    else {
        unreachable!("each node has its resources")
    };
    // It waits for its report, so it gets more attempts if that fails.
    let can_report = context.key().ends_with(['0', '2', '4', '6', '8']);
    if !history.lock().explode(context.key(), if can_report { 11 } else { 3 }) {
        return;
    }
    let (handler, process) = (polled_handler(), Arc::clone(&site.process));
    let service = site.service.lock().clone().filter(|_| can_report);
    match service {
        Some(service) => site.process.spawn(Box::pin(async move {
            let _ = tokio::time::timeout(Duration::from_secs(5), service.report_crash(handler, "a mine")).await;
            process.kill();
        })),
        None => process.kill(),
    }
    std::future::pending().await
}
