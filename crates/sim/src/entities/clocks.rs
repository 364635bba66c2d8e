//! Jumps of wall clocks, and alarms that check their reminders against the true time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entities, Entity, Handler, entity};
use tokio::time::Instant;

use super::history::History;
use super::run::EntityRun;

const ALARMS: usize = 6;
const DELAY: Duration = Duration::from_secs(12);
/// The skew that all clocks may have, and the delay of a message after which its session ends.
const TOLERANCE: Duration = Duration::from_secs(5);
const JUMP_MAX_MS: u64 = 86_400_000;

/// The time that a correct wall clock shows.
#[derive(Clone, Copy)]
pub(super) struct TrueClock(pub(super) Instant);

impl TrueClock {
    pub(super) fn now(self) -> Duration {
        Duration::from_millis(2 * JUMP_MAX_MS) + self.0.elapsed()
    }
}

/// Has a periodic reminder, and one that it sets again each time.
#[derive(Default, Serialize, Deserialize)]
struct Alarm {
    /// The true time for which the latter was set.
    due: Duration,
}

impl Entity for Alarm {
    const NAME: &str = "alarm";
}

impl Alarm {
    fn set(&mut self, context: &mut Context<Alarm>) {
        self.due = true_time(context) + DELAY;
        context.remind_after("once", DELAY).expect("there are two reminders");
    }
}

impl Durable for Alarm {
    async fn remind(&mut self, name: &str, context: &mut Context<Alarm>) {
        if name == "once" {
            let history = context.resource::<Arc<Mutex<History>>>().expect("each node has it");
            let early = self.due.saturating_sub(true_time(context));
            history.lock().check(early <= TOLERANCE, || format!("alarm {}: it was {early:?} early", context.key()));
            history.lock().count("alarm");
            self.set(context);
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Start;

impl Handler<Start> for Alarm {
    type Reply = ();

    async fn handle(&mut self, _: Start, context: &mut Context<Alarm>) {
        if self.due.is_zero() {
            context.remind_every("periodic", DELAY).expect("there are two reminders");
            self.set(context);
        }
    }
}

entity!(durable Alarm: Start);

fn true_time(context: &Context<Alarm>) -> Duration {
    context.resource::<TrueClock>().expect("each node has it").now()
}

impl EntityRun {
    /// Makes the clock of one process wrong, and corrects all others. A majority of the voters must stay right.
    pub(super) fn jump_clock(&mut self, number: usize) -> &'static str {
        let is_outvoted = self.view_of(number).is_some_and(|view| view.settled_voters.len() >= 3);
        let node = &self.cluster.nodes[number];
        let Some(jumping) = node.running.as_ref().filter(|_| is_outvoted || !node.may_vote) else { return "nothing" };
        for running in self.cluster.nodes.iter().flat_map(|node| &node.running) {
            running.process.clock_jump_ms.store(0, Ordering::Relaxed);
        }
        let jump_ms = self.rng.below(2 * JUMP_MAX_MS).cast_signed() - JUMP_MAX_MS.cast_signed();
        jumping.process.clock_jump_ms.store(jump_ms, Ordering::Relaxed);
        for key in 0..ALARMS {
            let start = jumping.service.entities().entity::<Alarm>(key.to_string()).send(Start);
            jumping.process.spawn(start.map(drop).boxed());
        }
        "clock-jump"
    }

    /// Checks that no reminder is overdue or too far away, once nothing fails.
    pub(super) async fn check_alarms(&self, entities: &Entities) -> Result<(), String> {
        for key in 0..ALARMS {
            let stored =
                entities.admin().show(Alarm::NAME, &key.to_string()).await.map_err(|error| error.to_string())?;
            let now = SystemTime::UNIX_EPOCH + self.cluster.connections.clock.now();
            for (name, due) in stored.into_iter().flat_map(|stored| stored.reminders) {
                if due < now - DELAY || due > now + DELAY + TOLERANCE {
                    return Err(format!("alarm {key}: at {now:?}, its reminder {name:?} is due at {due:?}"));
                }
            }
        }
        Ok(())
    }
}
