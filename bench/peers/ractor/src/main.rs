//! The driver of `bench actors` for ractor within one process.

#[expect(dead_code, reason = "each driver runs only some of the patterns")]
#[path = "../../../src/actors/patterns/mod.rs"]
mod patterns;

use anyhow::{anyhow, bail};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};

use patterns::Assignment;
use patterns::local::{self, Address, AsyncRequest, Library, Notice, Request, State};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    patterns::run_driver(&std::env::args().nth(1).unwrap_or_default(), async |assignment| match assignment {
        Assignment::Local(load) => local::serve(Ractor, load).await,
        _ => bail!("this program has no driver for {assignment:?}"),
    })
}

enum LocalMessage {
    Ask(Request, RpcReplyPort<u64>),
    AskAsync(AsyncRequest, RpcReplyPort<u64>),
    Tell(Notice),
}

struct LocalActor;

impl Actor for LocalActor {
    type Msg = LocalMessage;
    type State = State<ActorRef<LocalMessage>>;
    type Arguments = Self::State;

    async fn pre_start(
        &self,
        _: ActorRef<LocalMessage>,
        state: Self::State,
    ) -> Result<Self::State, ActorProcessingErr> {
        Ok(state)
    }

    async fn handle(
        &self,
        _: ActorRef<LocalMessage>,
        message: LocalMessage,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            LocalMessage::Ask(request, reply) => reply.send(state.answer(request))?,
            LocalMessage::AskAsync(request, reply) => reply.send(state.answer_async(request).await)?,
            LocalMessage::Tell(notice) => {
                if let Some((next, notice)) = state.receive(notice) {
                    next.cast(LocalMessage::Tell(notice))?;
                }
            }
        }
        Ok(())
    }
}

impl Address for ActorRef<LocalMessage> {
    async fn ask(&self, request: Request) -> anyhow::Result<u64> {
        let outcome = self.call(|reply| LocalMessage::Ask(request, reply), None).await?;
        outcome.success_or_else(|| anyhow!("the actor has not answered"))
    }

    async fn ask_async(&self, request: AsyncRequest) -> anyhow::Result<u64> {
        let outcome = self.call(|reply| LocalMessage::AskAsync(request, reply), None).await?;
        outcome.success_or_else(|| anyhow!("the actor has not answered"))
    }

    async fn tell(&self, notice: Notice) -> anyhow::Result<()> {
        Ok(self.cast(LocalMessage::Tell(notice))?)
    }
}

struct Ractor;

impl Library for Ractor {
    type Address = ActorRef<LocalMessage>;

    async fn find_or_start(&self, name: &str, state: State<Self::Address>) -> anyhow::Result<Self::Address> {
        match ActorRef::where_is(name) {
            Some(actor) => Ok(actor),
            // The box keeps this large future out of the lookups that find their actor.
            None => Ok(Box::pin(Actor::spawn(Some(name.to_owned()), LocalActor, state)).await?.0),
        }
    }
}
