//! The driver of `bench actors` for kameo within one process.

#[expect(dead_code, reason = "each driver runs only some of the patterns")]
#[path = "../../../src/actors/patterns/mod.rs"]
mod patterns;

use anyhow::{anyhow, bail};
use kameo::prelude::{Actor, ActorRef, Context, Message, Spawn, mailbox};

use patterns::local::{self, Address, AsyncRequest, Library, Notice, Request, State};
use patterns::{Assignment, MAILBOX_CAPACITY, or_exit};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    patterns::run_driver(&std::env::args().nth(1).unwrap_or_default(), async |assignment| match assignment {
        Assignment::Local(load) => local::serve(Kameo, load).await,
        _ => bail!("this program has no driver for {assignment:?}"),
    })
}

#[derive(Actor)]
struct LocalActor(State<ActorRef<LocalActor>>);

impl Message<Request> for LocalActor {
    type Reply = u64;

    async fn handle(&mut self, request: Request, _: &mut Context<Self, u64>) -> u64 {
        self.0.answer(request)
    }
}

impl Message<AsyncRequest> for LocalActor {
    type Reply = u64;

    async fn handle(&mut self, request: AsyncRequest, _: &mut Context<Self, u64>) -> u64 {
        self.0.answer_async(request).await
    }
}

impl Message<Notice> for LocalActor {
    type Reply = ();

    async fn handle(&mut self, notice: Notice, _: &mut Context<Self, ()>) {
        if let Some((next, notice)) = self.0.receive(notice) {
            or_exit(Address::tell(next, notice).await);
        }
    }
}

impl Address for ActorRef<LocalActor> {
    async fn ask(&self, request: Request) -> anyhow::Result<u64> {
        ActorRef::ask(self, request).send().await.map_err(|error| anyhow!("{error}"))
    }

    async fn ask_async(&self, request: AsyncRequest) -> anyhow::Result<u64> {
        ActorRef::ask(self, request).send().await.map_err(|error| anyhow!("{error}"))
    }

    async fn tell(&self, notice: Notice) -> anyhow::Result<()> {
        ActorRef::tell(self, notice).send().await.map_err(|error| anyhow!("{error}"))
    }
}

struct Kameo;

impl Library for Kameo {
    type Address = ActorRef<LocalActor>;

    async fn find_or_start(&self, name: &str, state: State<Self::Address>) -> anyhow::Result<Self::Address> {
        if let Some(actor) = ActorRef::lookup(name)? {
            return Ok(actor);
        }
        let actor = LocalActor::spawn_with_mailbox(LocalActor(state), mailbox::bounded(MAILBOX_CAPACITY));
        actor.register(name.to_owned())?;
        Ok(actor)
    }
}
