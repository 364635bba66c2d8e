//! The setup that the examples of `Node` and `NodeHandle` share.

/// The hidden lines that define the inline actor `Counter`, the ordinary actor `Room` and the message `Add`.
macro_rules! counter_example {
    () => {
        r#"# use actix::{Actor, Handler, Message};
# use starling_actors::{ActorEnv, BoxError, Node, NodeHandle, RemoteActor, Threads};
# use starling_remote::{InlineContext, RemoteMessage};
# #[derive(serde::Serialize, serde::Deserialize, Message, RemoteMessage)]
# #[rtype(result = "u64")]
# #[remote(Counter, crate = starling_remote)]
# struct Add(u64);
# struct Counter(u64);
# impl Actor for Counter { type Context = InlineContext<Counter>; }
# impl Handler<Add> for Counter {
#     type Result = u64;
#     fn handle(&mut self, Add(n): Add, _: &mut Self::Context) -> u64 { self.0 += n; self.0 }
# }
# impl RemoteActor for Counter {
#     type Args = u64;
#     fn create(from: u64, _: &ActorEnv) -> Result<Counter, BoxError> { Ok(Counter(from)) }
# }
# struct Room;
# impl Actor for Room { type Context = actix::Context<Room>; }
# fn main() {}"#
    };
}
pub(super) use counter_example;

/// The hidden lines that define the entity `Cart` and the message `Add`.
#[cfg(feature = "entities")]
macro_rules! cart_example {
    () => {
        r#"# use starling_actors::{Node, NodeHandle};
# use starling_entities::{Context, Durable, Entity, Handler};
# #[derive(Default, serde::Serialize, serde::Deserialize)]
# struct Cart { items: Vec<String> }
# impl Entity for Cart { const NAME: &str = "cart"; }
# impl Durable for Cart {}
# #[derive(serde::Serialize, serde::Deserialize)]
# struct Add(String);
# impl Handler<Add> for Cart {
#     type Reply = usize;
#     async fn handle(&mut self, Add(item): Add, _: &mut Context<Cart>) -> usize {
#         self.items.push(item);
#         self.items.len()
#     }
# }
# starling_entities::entity!(durable Cart: Add);
# fn main() {}"#
    };
}
#[cfg(feature = "entities")]
pub(super) use cart_example;
