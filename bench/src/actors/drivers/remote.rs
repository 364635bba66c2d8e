//! The remote patterns on Starling's two kinds of actor. The host is also the leader.

use std::marker::PhantomData;

use actix::{Actor, Context, Handler, Message};
use anyhow::Context as _;
use bytes::Bytes;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use starling::{Accepts, InlineContext, Node, NodeHandle, RemoteAddr, RemoteMessage, Threads};

use crate::actors::patterns::remote::{self, Address, Connection, Load, Sink};
use crate::actors::patterns::{actor_name, serve_as_host};

/// The number of an actor that a lookup starts on the callers' node. No actor of the host has it, so the answer is wrong.
const STRAY_NUMBER: usize = u32::MAX as usize;

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(InlineSink, OrdinarySink)]
pub(super) struct AskPayload(Bytes);

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(InlineSink, OrdinarySink)]
pub(super) struct TellPayload(Bytes);

macro_rules! actor {
    ($actor:ident, $context:ident) => {
        pub(super) struct $actor(Sink);

        impl Actor for $actor {
            type Context = $context<$actor>;
        }

        impl Handler<AskPayload> for $actor {
            type Result = u64;

            fn handle(&mut self, AskPayload(payload): AskPayload, _: &mut Self::Context) -> u64 {
                self.0.answer(&payload)
            }
        }

        impl Handler<TellPayload> for $actor {
            type Result = ();

            fn handle(&mut self, TellPayload(payload): TellPayload, _: &mut Self::Context) {
                self.0.receive(&payload);
            }
        }
    };
}

actor!(InlineSink, InlineContext);
actor!(OrdinarySink, Context);

/// One of the two kinds of actor.
pub(super) trait SinkActor: Accepts<AskPayload> + Accepts<TellPayload> {
    fn find_or_start(
        node: &NodeHandle,
        name: &str,
        sink: Sink,
    ) -> impl Future<Output = anyhow::Result<RemoteAddr<Self>>> + Send;
}

impl SinkActor for InlineSink {
    async fn find_or_start(node: &NodeHandle, name: &str, sink: Sink) -> anyhow::Result<RemoteAddr<InlineSink>> {
        Ok(node.lookup_or_start_inline(name, |_| InlineSink(sink)).await?)
    }
}

impl SinkActor for OrdinarySink {
    async fn find_or_start(node: &NodeHandle, name: &str, sink: Sink) -> anyhow::Result<RemoteAddr<OrdinarySink>> {
        Ok(node.lookup_or_start(name, Threads::Shared, |_| OrdinarySink(sink)).await?)
    }
}

pub(super) async fn host<A: SinkActor>(node: Node, actors: usize) -> anyhow::Result<()> {
    let handle = node.handle();
    let start = async |number| A::find_or_start(&handle, &actor_name(number), Sink::new(number)).await;
    try_join_all((0..actors).map(start)).await?;
    serve_as_host(node.listen_addrs().first().context("the node has no listen address")?.to_string())
}

pub(super) async fn call<A: SinkActor>(node: Node, load: Load) -> anyhow::Result<()> {
    remote::serve(CallingNode::<A>(node.handle(), PhantomData), load).await
}

struct CallingNode<A>(NodeHandle, PhantomData<fn() -> A>);

impl<A: SinkActor> Connection for CallingNode<A> {
    type Address = RemoteAddr<A>;

    async fn find(&self, name: &str) -> anyhow::Result<RemoteAddr<A>> {
        A::find_or_start(&self.0, name, Sink::new(STRAY_NUMBER)).await
    }
}

impl<A: SinkActor> Address for RemoteAddr<A> {
    async fn ask(&self, payload: Vec<u8>) -> anyhow::Result<u64> {
        Ok(self.send(AskPayload(payload.into())).await?)
    }

    async fn tell(&self, payload: Vec<u8>) -> anyhow::Result<()> {
        Ok(RemoteAddr::tell(self, TellPayload(payload.into())).await?)
    }
}
