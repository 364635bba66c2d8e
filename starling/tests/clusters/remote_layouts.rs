//! Two programs whose messages have the same text, and whose nested types may differ.

#![allow(dead_code, reason = "most fields only have to be sent")]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Context, Handler, Message, MessageResult};
use starling::{Node, RemoteAddr, RemoteError, RemoteMessage};
use starling_remote::MessageDef;

use crate::remote_delivery::two_nodes;

/// A message that has the same definition whatever is nested in it, as in two builds of a program.
#[derive(Serialize, Deserialize)]
struct Put<T, R = ()>(T, std::marker::PhantomData<R>);

impl<T, R: 'static> Message for Put<T, R> {
    type Result = Option<R>;
}

trait Nested: Serialize + DeserializeOwned + Send + 'static {}

impl<T: Serialize + DeserializeOwned + Send + 'static> Nested for T {}

impl<T: Nested, R: Nested> RemoteMessage for Put<T, R> {
    const DEF: MessageDef = MessageDef { name: "program::Put", version: 0, schema: 1 };
}

/// Sends a `$sent` to an actor of another node that expects an `$expected`, and returns whether it was accepted.
macro_rules! is_accepted {
    ($nodes:expr, $sent:ty => $expected:ty, $value:expr) => {{
        is_accepted!(@actor Sent, $sent);
        is_accepted!(@actor Expected, $expected);
        let (host, peer): &(Node, Node) = $nodes;
        let addr = host.actors().join_group("stores", Expected.start()).unwrap();
        let addr: RemoteAddr<Sent> = peer.actors().decode(&postcard::to_stdvec(&addr).unwrap()).unwrap();
        let message: $sent = Put($value, std::marker::PhantomData);
        match addr.send(message).await {
            Ok(_) => true,
            Err(RemoteError::UnknownMessage { message: "program::Put", .. }) => false,
            Err(error) => panic!("{error}"),
        }
    }};
    (@actor $actor:ident, $message:ty) => {
        struct $actor;

        impl Actor for $actor {
            type Context = Context<$actor>;
        }

        impl Handler<$message> for $actor {
            type Result = MessageResult<$message>;

            fn handle(&mut self, _: $message, _: &mut Context<$actor>) -> Self::Result {
                MessageResult(None)
            }
        }

        starling::accept!($actor: $message);
    };
}

/// A type that refuses most strings.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Email(String);

impl TryFrom<String> for Email {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Email, &'static str> {
        if text.contains('@') { Ok(Email(text)) } else { Err("not an address") }
    }
}

/// A type that panics on most strings.
#[derive(Serialize, Deserialize)]
#[serde(from = "String")]
struct Host(String);

impl From<String> for Host {
    fn from(text: String) -> Host {
        Host(text.split_once('.').unwrap().0.to_owned())
    }
}

/// Defines the types of one build. They differ only in the order of the fields of `Point`.
macro_rules! build {
    ($module:ident, $first:ident, $second:ident) => {
        mod $module {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Point {
                $first: u32,
                $second: u32,
            }

            #[derive(Serialize, Deserialize)]
            pub(super) struct Account {
                email: Email,
                places: BTreeMap<Email, (NonZeroU32, Tree)>,
            }

            #[derive(Serialize, Deserialize)]
            pub(super) enum Tree {
                Branch(Box<Tree>, Box<Tree>),
                Many { children: Vec<Tree>, owner: Option<Box<Account>> },
                Leaf(u8, Point),
                Empty,
            }

            #[derive(Serialize, Deserialize)]
            #[serde(transparent)]
            pub(super) struct Nest(Vec<Nest>);

            #[derive(Serialize, Deserialize)]
            pub(super) struct Unusual {
                pair: (Host, u8),
                nest: Nest,
                reply_to: starling::RemoteRecipient<Put<u8>>,
                times: (Duration, IpAddr, [u8; 32]),
                json: serde_json::Value,
                account: Account,
            }
        }
    };
}

build!(old, x, y);
build!(same, x, y);
build!(swapped, y, x);

#[derive(Serialize, Deserialize)]
struct UserId(u64);

#[derive(Serialize, Deserialize)]
struct OrderId(u64);

#[derive(Serialize, Deserialize)]
enum Colour {
    Red,
    Green,
}

#[derive(Serialize, Deserialize)]
enum Appended {
    Red,
    Green,
    Blue,
}

#[derive(Serialize, Deserialize)]
enum Inserted {
    Blue,
    Red,
    Green,
}

#[starling::actix::test]
#[allow(non_local_definitions, reason = "each case has actors of its own")]
async fn a_message_is_refused_if_a_nested_type_has_changed_its_meaning() {
    let nodes = &two_nodes().await;
    assert!(is_accepted!(nodes, Put<old::Point> => Put<same::Point>, old::Point::default()));
    assert!(!is_accepted!(nodes, Put<old::Point> => Put<swapped::Point>, old::Point::default()));
    assert!(!is_accepted!(nodes, Put<u8, old::Point> => Put<u8, swapped::Point>, 1), "in the answer");
    assert!(!is_accepted!(nodes, Put<Vec<u32>> => Put<Vec<i32>>, vec![1]));
    // The change lies behind validating, recursive and panicking types, in a map and in an enum.
    assert!(is_accepted!(nodes, Put<Option<old::Unusual>> => Put<Option<same::Unusual>>, None));
    assert!(!is_accepted!(nodes, Put<Option<old::Unusual>> => Put<Option<swapped::Unusual>>, None));
    // A type may be renamed, and an enum may grow at its end.
    assert!(is_accepted!(nodes, Put<UserId> => Put<OrderId>, UserId(1)));
    assert!(!is_accepted!(nodes, Put<(UserId, OrderId)> => Put<(OrderId, UserId)>, (UserId(1), OrderId(2))));
    assert!(is_accepted!(nodes, Put<Colour> => Put<Appended>, Colour::Green));
    assert!(!is_accepted!(nodes, Put<Colour> => Put<Inserted>, Colour::Green));
}

/// One message in several builds. The derive would give each its own path.
macro_rules! orders {
    ($($name:ident { $($field:ident),* } $schema:literal, $normalized:literal, $is_by_name:literal;)*) => {$(
        #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default)]
        struct $name { $($field: u32),* }

        impl Message for $name {
            type Result = $name;
        }

        impl RemoteMessage for $name {
            const DEF: MessageDef = MessageDef { name: "program::Order", version: 0, schema: $schema };
            const NORMALIZED_SCHEMA: u64 = $normalized;
            const IS_BY_NAME: bool = $is_by_name;
        }
    )*};
}

orders! {
    First { id } 1, 1, false;
    Reformatted { id } 2, 1, false;
    OptedIn { id } 1, 1, true;
    Extended { discount, id } 3, 3, true;
}

/// Sends a message to an actor of another node that has another type for it, and returns its echo.
macro_rules! echo {
    ($nodes:expr, $sent:ident { $($fields:tt)* } => $expected:ident) => {{
        echo!(@actor Sent, $sent);
        echo!(@actor Expected, $expected);
        let (host, peer): &(Node, Node) = $nodes;
        let addr = host.actors().join_group("stores", Expected.start()).unwrap();
        let addr: RemoteAddr<Sent> = peer.actors().decode(&postcard::to_stdvec(&addr).unwrap()).unwrap();
        addr.send($sent { $($fields)* }).await
    }};
    (@actor $actor:ident, $message:ident) => {
        struct $actor;

        impl Actor for $actor {
            type Context = Context<$actor>;
        }

        impl Handler<$message> for $actor {
            type Result = MessageResult<$message>;

            fn handle(&mut self, message: $message, _: &mut Context<$actor>) -> Self::Result {
                MessageResult(message)
            }
        }

        starling::accept!($actor: $message);
    };
}

#[starling::actix::test]
#[allow(non_local_definitions, reason = "each case has actors of its own")]
async fn a_message_may_be_reformatted_opt_in_to_names_and_then_get_a_field() {
    let nodes = &two_nodes().await;
    assert_eq!(echo!(nodes, First { id: 7 } => Reformatted), Ok(First { id: 7 }));
    assert_eq!(echo!(nodes, First { id: 7 } => OptedIn), Ok(First { id: 7 }));
    assert_eq!(echo!(nodes, OptedIn { id: 7 } => First), Ok(OptedIn { id: 7 }));
    assert_eq!(echo!(nodes, OptedIn { id: 7 } => Extended), Ok(OptedIn { id: 7 }));
    assert_eq!(echo!(nodes, Extended { discount: 3, id: 7 } => OptedIn), Ok(Extended { discount: 0, id: 7 }));
    assert!(matches!(echo!(nodes, First { id: 7 } => Extended), Err(RemoteError::UnknownMessage { .. })));
}
