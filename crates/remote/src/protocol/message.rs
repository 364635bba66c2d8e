//! The trait of messages that can be sent to other nodes, and the identity of their types.

use actix::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A message that can be sent to an actor on another node: `#[derive(RemoteMessage)]`.
///
/// With `#[remote(Actor, by_name = true)]`, the message and its result are encoded with the names of their fields. Two
/// builds then understand each other although one has added a field with a default.
#[doc(alias("remote_message", "RactorClusterMessage"))]
#[diagnostic::on_unimplemented(
    note = "for a message to an actor on another node, add `#[derive(RemoteMessage)]`",
    note = "for an entity, import `starling::entities::Accepts`: `starling::Accepts` and `RemoteMessage` are for actors"
)]
pub trait RemoteMessage:
    Message<Result: Serialize + DeserializeOwned + Send> + Serialize + DeserializeOwned + Send + 'static
{
    /// The identity of the message type.
    const DEF: MessageDef;
    /// As [`MessageDef::schema`], but the same for any formatting, visibility and spelling of paths.
    #[doc(hidden)]
    const NORMALIZED_SCHEMA: u64 = Self::DEF.schema;
    /// True if the message and its result are encoded by name, once all nodes can read that.
    const IS_BY_NAME: bool = false;
}

/// The identity of a message type. Two nodes understand each other's messages only if the names and versions are equal.
/// Unless the message goes [by name](RemoteMessage::IS_BY_NAME), its fields, its result and the types in them must match too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MessageDef {
    /// The path of the type.
    pub name: &'static str,
    /// The version, which is raised when the meaning changes but the fields do not.
    pub version: u32,
    /// A hash of the fields and the result as the source declares them.
    pub schema: u64,
}
