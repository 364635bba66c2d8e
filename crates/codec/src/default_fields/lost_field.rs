//! The receiver's pass: finds a field that its type ignores, although the field does not have its default.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;

use super::DefaultFields;
use crate::field_model::{Event, Message, Role};

/// The name of a field of the message that `T` would lose.
#[inline]
pub(crate) fn find_lost_field<T: DeserializeOwned>(bytes: &[u8], defaults: &DefaultFields) -> Option<&'static str> {
    find_in(Message::of::<T>(bytes), defaults)
}

fn find_in(message: Message<'_>, defaults: &DefaultFields) -> Option<&'static str> {
    // The first occurrence of each ignored field, by the id of its node.
    let mut suspects = BTreeMap::new();
    // A walk that ends early has still found the fields before that point.
    let _ = message.walk(defaults.cursor(), &mut |event| {
        if let Event::Field { node, offset, defaults, .. } = event
            && node.role == Role::Ignored
            && !defaults.may_be_ignored()
        {
            suspects.entry(node.id).or_insert((node, offset));
        }
        Ok(())
    });
    for (node, offset) in suspects.into_values() {
        // The model has learned from another message. A refusal rests on this one.
        if message.witness(offset).is_ok_and(|witness| witness.field_role() == Role::Ignored) {
            return node.label.name().map(String::as_str);
        }
    }
    None
}
