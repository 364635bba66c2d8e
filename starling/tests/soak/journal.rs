//! The actor under test. Its state lists every change that it has applied, and stays small in a long run.

use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message, MessageResult};
use starling::{ActorEnv, BoxError, RemoteActor, RemoteMessage, Snapshot};

use crate::protocol::{ChangeId, Run};

pub(crate) fn name_of(journal: usize) -> String {
    format!("journal-{journal}")
}

/// A change that is lost, repeated or out of order begins a new run.
pub(crate) struct Journal(Vec<Run>);

impl Actor for Journal {
    type Context = Context<Journal>;
}

#[starling::actor(snapshot)]
impl RemoteActor for Journal {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<Journal, BoxError> {
        Ok(Journal(Vec::new()))
    }
}

impl Snapshot for Journal {
    type State = Vec<Run>;

    fn snapshot(&self) -> Vec<Run> {
        self.0.clone()
    }

    fn restore((): (), runs: Vec<Run>, _: &ActorEnv) -> Result<Journal, BoxError> {
        Ok(Journal(runs))
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Journal)]
pub(crate) struct Apply(pub(crate) ChangeId);

impl Handler<Apply> for Journal {
    type Result = ();

    fn handle(&mut self, Apply(ChangeId { writer, number }): Apply, _: &mut Context<Journal>) {
        match self.0.iter_mut().rfind(|run| run.writer == writer) {
            Some(run) if run.numbers.end == number => run.numbers.end += 1,
            _ => self.0.push(Run { writer, numbers: number..number + 1 }),
        }
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Vec<Run>")]
#[remote(Journal)]
pub(crate) struct Read;

impl Handler<Read> for Journal {
    type Result = MessageResult<Read>;

    fn handle(&mut self, _: Read, _: &mut Context<Journal>) -> MessageResult<Read> {
        MessageResult(self.0.clone())
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Journal)]
pub(crate) struct Panic;

impl Handler<Panic> for Journal {
    type Result = ();

    /// The state is damaged first, so a snapshot of it would lose all changes.
    fn handle(&mut self, _: Panic, _: &mut Context<Journal>) {
        self.0.clear();
        panic!("the test has asked for a panic");
    }
}
