//! The actor of a room. It runs on the replica that has needed it first, and handles one line at a time.

use std::time::{Duration, Instant};

use actix::{Actor, ActorContext, Handler, Message};
use anyhow::{Result, anyhow};
use serde::{Deserialize, Serialize};
use starling::entities::Topic;
use starling::{InlineContext, InlineFuture, NodeHandle, RemoteMessage};

use crate::authors::{Author, CountLine};
use crate::store::{Line, Store};

/// The time without a line after which a room's actor stops.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The time for one attempt to say a line, and for all of them.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const SAY_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What a replica has, for its web handlers and its rooms.
#[derive(Clone)]
pub struct Chat {
    pub node: NodeHandle,
    pub store: Store,
}

impl Chat {
    /// Stores a line, and announces it. If the room's replica is lost meanwhile, another one takes the room.
    pub async fn say(&self, room: &str, line: Line) -> Result<()> {
        let deadline = Instant::now() + SAY_TIMEOUT;
        loop {
            // The line has an id, so it can be repeated even after an error for which `may_be_handled` is true.
            match self.say_once(room, line.clone()).await {
                Err(error) if Instant::now() < deadline => tracing::debug!(room, %error, "repeating a line"),
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn say_once(&self, room: &str, line: Line) -> Result<()> {
        let (chat, name) = (self.clone(), room.to_owned());
        let create = |_| Room { chat, name, last_line_at: Instant::now() };
        let room = self.node.lookup_or_start_inline(format!("room/{room}"), create).await?;
        room.send(Say(line)).deadline(ATTEMPT_TIMEOUT).await?.map_err(|problem| anyhow!(problem))
    }

    /// Has a message whenever the room has a new line.
    pub fn news(&self, room: &str) -> Topic<()> {
        self.node.entities().topic(format!("room/{room}"))
    }

    async fn add_line(self, room: String, mut line: Line) -> Result<()> {
        line.text = self.node.cluster().await?.submit(moderate::task(line.text)).result().await?;
        let is_new = self.store.append(&room, &line).await?;
        self.news(&room).publish(&()).await?;
        if is_new {
            self.node.entity::<Author>(&line.author).tell(CountLine).await?;
        }
        Ok(())
    }
}

/// Hides links. Work that takes CPU time belongs in a task, since the handlers of an inline actor must not block.
#[starling::task]
fn moderate(text: String) -> String {
    let words: Vec<&str> = text.split(' ').map(|word| if word.contains("://") { "[link]" } else { word }).collect();
    words.join(" ")
}

pub struct Room {
    chat: Chat,
    name: String,
    last_line_at: Instant,
}

impl Actor for Room {
    type Context = InlineContext<Room>;

    fn started(&mut self, context: &mut InlineContext<Room>) {
        context.run_interval(IDLE_TIMEOUT, |room, context| {
            if room.last_line_at.elapsed() >= IDLE_TIMEOUT {
                context.stop();
            }
        });
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Result<(), String>")]
#[remote(Room)]
pub struct Say(pub Line);

impl Handler<Say> for Room {
    type Result = InlineFuture<Result<(), String>>;

    fn handle(&mut self, Say(line): Say, context: &mut InlineContext<Room>) -> Self::Result {
        self.last_line_at = Instant::now();
        let adding = self.chat.clone().add_line(self.name.clone(), line);
        context.atomic(async { adding.await.map_err(|error| error.to_string()) })
    }
}
