//! The simulated program: its entities, and the callers on each node.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entities, Entity, Epoch, Handler, entity};
use tokio::time::{sleep, timeout};

use super::history::History;
use super::probes::touch;
use crate::rng::Rng;

/// The number of entities of each type.
pub(super) const KEYS: usize = 8;

/// A list of unique numbers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) numbers: Vec<u64>,
    /// The numbers of the reminders that have fired.
    pub(super) reminded: Vec<u64>,
    /// The numbers that journals have posted to this one.
    pub(super) copies: Vec<u64>,
}

impl Entity for Journal {
    const NAME: &str = "journal";
    /// Short, so that messages race with passivation.
    const IDLE_TIMEOUT: Duration = Duration::from_millis(200);
}

impl Durable for Journal {
    async fn remind(&mut self, name: &str, _: &mut Context<Journal>) {
        self.reminded.extend(name.parse::<u64>());
    }
}

/// Appends a number, and answers with its position. Declines a multiple of 5 while the length is odd.
#[derive(Serialize, Deserialize)]
struct Append(u64);

/// Returns whether the handler of this number sets a reminder.
pub(super) fn sets_reminder(number: u64) -> bool {
    number.is_multiple_of(16)
}

/// The journal to which the handler of this number posts it.
pub(super) fn copy_target(number: u64) -> Option<usize> {
    number.is_multiple_of(3).then_some((number / 3) as usize % KEYS)
}

impl Handler<Append> for Journal {
    type Reply = Option<usize>;

    async fn handle(&mut self, Append(number): Append, context: &mut Context<Journal>) -> Option<usize> {
        // If handlers interleaved, two numbers would get one position.
        let position = self.numbers.len();
        if number.is_multiple_of(5) && position % 2 == 1 {
            return None;
        }
        sleep(Duration::from_millis(number % 3 * 10)).await;
        self.numbers.push(number);
        if sets_reminder(number) {
            context.remind_after(&number.to_string(), Duration::from_secs(number % 5)).expect("few are pending");
        }
        if let Some(target) = copy_target(number) {
            context.post(&context.entity::<Journal>(target.to_string()), Copy(number)).expect("few are pending");
        }
        if number.is_multiple_of(7) {
            context.commit(self).await.expect("the state is small");
            let history = context.resource::<Arc<Mutex<History>>>().expect("each node has it");
            history.lock().end_effect(context.key().parse().expect("keys are numbers"), position, number);
            sleep(Duration::from_millis(number % 2 * 50)).await;
        }
        Some(position)
    }
}

#[derive(Serialize, Deserialize)]
struct Copy(u64);

impl Handler<Copy> for Journal {
    type Reply = ();

    async fn handle(&mut self, Copy(number): Copy, _: &mut Context<Journal>) {
        self.copies.push(number);
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Read;

impl Handler<Read> for Journal {
    type Reply = Journal;

    async fn handle(&mut self, _: Read, _: &mut Context<Journal>) -> Journal {
        self.clone()
    }
}

entity!(durable Journal: Append, Copy, Read);

/// Counts its visits, without stored state.
#[derive(Default)]
struct Room(u64);

impl Entity for Room {
    const NAME: &str = "room";
}

#[derive(Serialize, Deserialize)]
struct Visit;

impl Handler<Visit> for Room {
    type Reply = (Epoch, u64);

    async fn handle(&mut self, _: Visit, context: &mut Context<Room>) -> (Epoch, u64) {
        self.0 += 1;
        (context.epoch(), self.0)
    }
}

entity!(volatile Room: Visit);

/// Calls entities until the history is closed. `sender` identifies this incarnation of the node.
pub(super) async fn call_entities(
    entities: Entities,
    is_upgraded: bool,
    sender: u64,
    history: Arc<Mutex<History>>,
    mut rng: Rng,
) {
    while history.lock().is_open {
        let key = rng.below(KEYS as u64) as usize;
        let deadline = Duration::from_secs(*rng.pick(&[1, 20]).unwrap_or(&1));
        let journal = entities.entity::<Journal>(key.to_string()).deadline(deadline);
        let before = history.lock().observed(key);
        match rng.below(11) {
            0 => {
                let number = history.lock().begin_append(key, sender);
                if journal.tell(Append(number)).await.is_ok()
                    && journal.flush().await.is_ok()
                    && !number.is_multiple_of(5)
                {
                    history.lock().end_flush(key, number);
                }
            }
            1..6 => {
                let append = async |_| {
                    let number = history.lock().begin_append(key, sender);
                    let outcome = journal.send(Append(number)).await;
                    history.lock().end_append(key, number, before, outcome);
                };
                join_all((0..rng.between(1, 3)).map(append)).await;
            }
            6..8 => {
                let outcome = journal.send(Read).await;
                history.lock().end_read(key, before, outcome);
            }
            8 => drop(timeout(deadline, touch(&entities, is_upgraded, &key.to_string(), &history)).await),
            _ => {
                let outcome = entities.entity::<Room>(key.to_string()).deadline(deadline).send(Visit).await;
                history.lock().end_visit(key, before, outcome);
            }
        }
        sleep(Duration::from_millis(rng.below(800))).await;
    }
}
