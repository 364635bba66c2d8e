//! The entities of the tests.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entity, EntityError, Handler};

/// The number of registered types.
pub(crate) const TYPES: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) entries: Vec<u64>,
    pub(crate) note: String,
    pub(crate) reminded: Vec<String>,
    trap: Trap,
}

impl Entity for Account {
    const NAME: &str = "account";
}

static IS_TRAP_SET: AtomicBool = AtomicBool::new(false);

/// A field whose loading crashes in a process that has set the trap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "bool")]
struct Trap(bool);

impl From<bool> for Trap {
    fn from(_: bool) -> Trap {
        Trap(IS_TRAP_SET.load(Ordering::SeqCst) && overflow(0) > 0)
    }
}

impl Durable for Account {
    async fn remind(&mut self, name: &str, context: &mut Context<Account>) {
        if name == "slow" {
            return tokio::time::sleep(Duration::from_millis(1_500)).await;
        }
        if name == "overflow" {
            overflow(0);
        }
        self.reminded.push(name.to_owned());
        if self.reminded.iter().filter(|other| *other == name).count() == 3 {
            context.cancel_reminder(name);
        }
    }
}

fn overflow(depth: u64) -> u64 {
    if black_box(true) { black_box(overflow(depth + 1)) + 1 } else { depth }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Read,
    Push(u64),
    Note(String),
    PushAndPanic,
    /// Pushes the number, commits, and then waits for so long. After a short wait it calls another entity.
    Commit(u64, Duration),
    Hang,
    /// Posts `Hang` to the account with this key.
    PostHang(String),
    Overflow,
    KillProcess,
    SetTrap,
    Delete,
    Remind {
        name: String,
        after: Duration,
        is_periodic: bool,
    },
}

impl Handler<Command> for Account {
    type Reply = Account;

    async fn handle(&mut self, command: Command, context: &mut Context<Account>) -> Account {
        match command {
            Command::Read => {}
            Command::Push(number) => {
                let mut entries = std::mem::take(&mut self.entries);
                tokio::task::yield_now().await;
                entries.push(number);
                self.entries = entries;
            }
            Command::Commit(number, pause) => {
                self.entries.push(number);
                context.commit(self).await.unwrap();
                tokio::time::sleep(pause).await;
                if pause < Duration::from_secs(1) {
                    context.entity::<Visits>(number.to_string()).send(Visit).await.unwrap();
                }
            }
            Command::Note(note) => self.note = note,
            Command::PushAndPanic => {
                self.entries.push(0);
                panic!("for the test");
            }
            Command::Hang => std::future::pending().await,
            Command::PostHang(key) => context.post(&context.entity::<Account>(key), Command::Hang).unwrap(),
            Command::Overflow => self.entries.push(overflow(0)),
            Command::SetTrap => {
                IS_TRAP_SET.store(true, Ordering::SeqCst);
                panic!("so that the state is loaded again");
            }
            Command::KillProcess => {
                std::process::Command::new("sh").args(["-c", "kill -9 $PPID"]).status().unwrap();
                std::future::pending().await
            }
            Command::Delete => context.delete(),
            Command::Remind { name, after, is_periodic: true } => context.remind_every(&name, after).unwrap(),
            Command::Remind { name, after, .. } => context.remind_after(&name, after).unwrap(),
        }
        self.clone()
    }
}

/// Waits, and then calls each of these accounts from the handler of the one before.
#[derive(Serialize, Deserialize)]
pub(crate) struct Relay(pub(crate) Duration, pub(crate) Vec<String>);

impl Handler<Relay> for Account {
    type Reply = Result<(), EntityError>;

    async fn handle(&mut self, Relay(delay, keys): Relay, context: &mut Context<Account>) -> Self::Reply {
        tokio::time::sleep(delay).await;
        let Some((next, rest)) = keys.split_first() else { return Ok(()) };
        context.entity::<Account>(next).send(Relay(delay, rest.to_vec())).await?
    }
}

starling::entity!(durable Account: Command, Relay);

/// Counts its messages, without stored state.
#[derive(Default)]
pub(crate) struct Visits(u64);

impl Entity for Visits {
    const NAME: &str = "visits";
    const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Visit;

impl Handler<Visit> for Visits {
    type Reply = u64;

    async fn handle(&mut self, _: Visit, _: &mut Context<Visits>) -> u64 {
        self.0 += 1;
        self.0
    }
}

starling::entity!(volatile Visits: Visit);
