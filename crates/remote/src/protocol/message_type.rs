//! What the two ends of a link know about a message type.

use std::any::TypeId;

use starling_codec::{Form, Naming};

use crate::protocol::layout::layout_of;
use crate::protocol::message::{MessageDef, RemoteMessage};

/// A message type of this program.
#[derive(Clone, Copy)]
pub(crate) struct MessageType {
    pub(crate) id: TypeId,
    pub(crate) def: MessageDef,
    pub(crate) normalized_schema: u64,
    pub(crate) layout: fn() -> &'static [u8],
}

impl MessageType {
    pub(crate) const fn of<M: RemoteMessage>() -> MessageType {
        MessageType {
            id: TypeId::of::<M>(),
            def: M::DEF,
            normalized_schema: M::NORMALIZED_SCHEMA,
            layout: layout_of::<M>,
        }
    }
}

/// A message type as another node has defined it.
pub(crate) struct PeerMessageType {
    pub(crate) name: String,
    pub(crate) version: u32,
    pub(crate) schema: u64,
    /// `None` if the node has sent no layout.
    pub(crate) layout: Option<Vec<u8>>,
}

/// Returns whether the sender of a message wants it, and its answer, to go by name.
pub(crate) fn has_opted_in(payload: &[u8]) -> bool {
    Form::of(payload).naming() == Some(Naming::OptIn)
}
