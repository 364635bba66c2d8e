//! The local patterns on Starling's two kinds of actor, and on plain actix. All three have the same messages and handlers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use actix::{Actor, Addr, Arbiter, ArbiterHandle, Context, Handler, Message, ResponseFuture};
use anyhow::anyhow;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use starling::{Accepts, InlineContext, InlineFuture, Node, RemoteAddr, RemoteMessage, Threads};

use crate::actors::patterns::local::{Address, AsyncRequest, Library, Notice, Pattern, Request, State};
use crate::actors::patterns::{MAILBOX_CAPACITY, or_exit};

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(InlineActor, OrdinaryActor)]
struct Ask(Request);

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(InlineActor, OrdinaryActor)]
struct AskAsync(AsyncRequest);

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(InlineActor, OrdinaryActor)]
struct Tell(Notice);

/// Defines an actor. Its asynchronous handler returns a `$future`, which `$new_future` creates.
macro_rules! actor {
    ($actor:ident, $address:ident, $context:ident, $future:ident, $new_future:path) => {
        pub(super) struct $actor(State<$address<$actor>>);

        impl Actor for $actor {
            type Context = $context<$actor>;
        }

        impl Handler<Ask> for $actor {
            type Result = u64;

            fn handle(&mut self, Ask(request): Ask, _: &mut Self::Context) -> u64 {
                self.0.answer(request)
            }
        }

        impl Handler<AskAsync> for $actor {
            type Result = $future<u64>;

            fn handle(&mut self, AskAsync(request): AskAsync, _: &mut Self::Context) -> $future<u64> {
                $new_future(self.0.answer_async(request))
            }
        }

        impl Handler<Tell> for $actor {
            type Result = ();

            fn handle(&mut self, Tell(notice): Tell, _: &mut Self::Context) {
                if let Some((next, notice)) = self.0.receive(notice) {
                    next.tell_from_handler(notice);
                }
            }
        }
    };
}

actor!(InlineActor, RemoteAddr, InlineContext, InlineFuture, InlineFuture::new);
actor!(OrdinaryActor, RemoteAddr, Context, ResponseFuture, Box::pin);
actor!(PlainActor, Addr, Context, ResponseFuture, Box::pin);

/// An address to which a synchronous handler can send.
trait TellFromHandler {
    fn tell_from_handler(&self, notice: Notice);
}

impl<A: Accepts<Tell>> TellFromHandler for RemoteAddr<A> {
    fn tell_from_handler(&self, notice: Notice) {
        or_exit(self.do_send(Tell(notice)).map_err(|refused| anyhow!("{refused}")));
    }
}

impl TellFromHandler for Addr<PlainActor> {
    fn tell_from_handler(&self, notice: Notice) {
        self.do_send(Tell(notice));
    }
}

impl<A: Accepts<Ask> + Accepts<AskAsync> + Accepts<Tell>> Address for RemoteAddr<A> {
    async fn ask(&self, request: Request) -> anyhow::Result<u64> {
        Ok(self.send(Ask(request)).await?)
    }

    async fn ask_async(&self, request: AsyncRequest) -> anyhow::Result<u64> {
        Ok(self.send(AskAsync(request)).await?)
    }

    async fn tell(&self, notice: Notice) -> anyhow::Result<()> {
        Ok(RemoteAddr::tell(self, Tell(notice)).await?)
    }
}

impl Address for Addr<PlainActor> {
    async fn ask(&self, request: Request) -> anyhow::Result<u64> {
        Ok(self.send(Ask(request)).await?)
    }

    async fn ask_async(&self, request: AsyncRequest) -> anyhow::Result<u64> {
        Ok(self.send(AskAsync(request)).await?)
    }

    async fn tell(&self, notice: Notice) -> anyhow::Result<()> {
        self.do_send(Tell(notice));
        Ok(())
    }
}

pub(super) struct InlineActors(pub(super) Node);

impl Library for InlineActors {
    type Address = RemoteAddr<InlineActor>;

    async fn find_or_start(&self, name: &str, state: State<Self::Address>) -> anyhow::Result<Self::Address> {
        Ok(self.0.lookup_or_start_inline(name, |_| InlineActor(state)).await?)
    }
}

pub(super) struct OrdinaryActors {
    node: Node,
    threads: Threads,
}

impl OrdinaryActors {
    pub(super) fn new(node: Node, pattern: Pattern) -> OrdinaryActors {
        let threads = if pattern.prefers_one_thread() { Threads::SharedByKey(0) } else { Threads::Shared };
        OrdinaryActors { node, threads }
    }
}

impl Library for OrdinaryActors {
    type Address = RemoteAddr<OrdinaryActor>;

    async fn find_or_start(&self, name: &str, state: State<Self::Address>) -> anyhow::Result<Self::Address> {
        Ok(self.node.lookup_or_start(name, self.threads, |_| OrdinaryActor(state)).await?)
    }
}

/// Plain actix, whose actors go to the arbiters in turn. It has no names, so a map holds them.
pub(super) struct PlainActix {
    arbiters: Vec<ArbiterHandle>,
    started: AtomicUsize,
    names: RwLock<HashMap<String, Addr<PlainActor>>>,
}

impl PlainActix {
    pub(super) fn start(pattern: Pattern) -> anyhow::Result<PlainActix> {
        let threads = if pattern.prefers_one_thread() { 1 } else { std::thread::available_parallelism()?.get() };
        let (arbiters_tx, arbiters_rx) = std::sync::mpsc::sync_channel(1);
        std::thread::spawn(move || {
            let system = actix::System::new();
            let arbiters = system.block_on(async { (0..threads).map(|_| Arbiter::new().handle()).collect() });
            // The receiver waits for this.
            let _ = arbiters_tx.send(arbiters);
            system.run()
        });
        Ok(PlainActix { arbiters: arbiters_rx.recv()?, started: AtomicUsize::new(0), names: RwLock::default() })
    }
}

impl Library for PlainActix {
    type Address = Addr<PlainActor>;

    async fn find_or_start(&self, name: &str, state: State<Self::Address>) -> anyhow::Result<Self::Address> {
        if let Some(actor) = self.names.read().get(name) {
            return Ok(actor.clone());
        }
        let arbiter = &self.arbiters[self.started.fetch_add(1, Ordering::Relaxed) % self.arbiters.len()];
        let create = |context: &mut Context<PlainActor>| {
            context.set_mailbox_capacity(MAILBOX_CAPACITY);
            PlainActor(state)
        };
        let mut names = self.names.write();
        Ok(names.entry(name.to_owned()).or_insert_with(|| PlainActor::start_in_arbiter(arbiter, create)).clone())
    }
}
