//! Finds the caller's span for work that has left this process as ids and has come back, as a task does.
//!
//! Only the ids of spans are kept, so none stays open. A later sender may take an earlier one's slot, which costs that
//! one its link, but not its trace id.

use parking_lot::Mutex;
use starling_core::protocol::W3cContext;
use tracing::Id;

const SLOTS: usize = 4096;

static RECENT: [Mutex<Option<Sender>>; SLOTS] = [const { Mutex::new(None) }; SLOTS];

struct Sender {
    /// The id that was sent.
    span_id: [u8; 8],
    caller: Id,
}

pub(crate) fn remember(context: &W3cContext, caller: Id) {
    *slot_of(context).lock() = Some(Sender { span_id: context.span_id, caller });
}

/// The span in which this context was sent. It may be closed.
pub(crate) fn find(context: &W3cContext) -> Option<Id> {
    let slot = slot_of(context).lock();
    slot.as_ref().filter(|sender| sender.span_id == context.span_id).map(|sender| sender.caller.clone())
}

fn slot_of(context: &W3cContext) -> &'static Mutex<Option<Sender>> {
    &RECENT[(u64::from_be_bytes(context.span_id) % SLOTS as u64) as usize]
}
