//! Compares the item types of a client's closures with those of a worker.
//!
//! Blocks of items carry no layout. Instead, the client sends the layouts of its own types with each task, and the
//! worker refuses the task if it would read or write those items differently.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_codec::Schema;
use starling_core::failure::FailureCause;
use starling_core::ids::KindId;
use starling_core::protocol::other_item_type;

use super::ItemType;
use crate::task::Tasks;
use crate::value::{Data, with_in_band_buffers};

/// A type of items that a closure takes from other tasks, or gives to them.
#[derive(Clone, Copy)]
pub struct ExchangedType {
    /// The id of the closure.
    pub closure: KindId,
    /// The type in this binary.
    pub items: ItemType,
}

/// The layouts that a list of [`ExchangedType`]s has in the client's binary. A layout that is too large is `None`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ItemLayouts(Vec<Option<Bytes>>);

impl ItemLayouts {
    /// The layouts of these types in this binary.
    pub fn of(types: &[ExchangedType]) -> ItemLayouts {
        ItemLayouts(types.iter().map(|exchanged| (exchanged.items.layout)().map(Bytes::from_static)).collect())
    }

    /// Fails if one of these types differs from the client's type at the same position. The scheduler then tries a
    /// worker of another build.
    pub fn check(&self, types: &[ExchangedType]) -> Result<(), FailureCause> {
        for (layout, exchanged) in self.0.iter().zip(types) {
            if let Some(conflict) = layout.as_deref().and_then(exchanged.items.find_conflict) {
                let closure = Tasks::linked().get(exchanged.closure).map_or("", |task| task.def.name);
                return Err(other_item_type(closure, (exchanged.items.name)(), &conflict));
            }
        }
        Ok(())
    }
}

/// The layout of a list of items. In a list, unlike in a single value, a field too many is a conflict just as a field
/// too few is. So one comparison covers both the items that a worker reads and those that it writes.
pub(super) fn list_layout<A: Data>() -> Option<&'static [u8]> {
    with_in_band_buffers(|| Schema::of::<Vec<A>>().full_layout())
}

/// Describes how `A` differs from the type of items whose [`list_layout`] is given, if it does.
pub(super) fn find_conflict<A: Data>(layout: &[u8]) -> Option<String> {
    with_in_band_buffers(|| Schema::of::<Vec<A>>().find_conflict(layout))
}

/// The bytes that follow the encoding of a `Vec<A>` as its layout, if the type needs one.
pub fn value_layout<A: Data>() -> Option<Bytes> {
    with_in_band_buffers(|| Schema::of::<Vec<A>>().layout()).map(Bytes::from_static)
}

/// Appends a [`value_layout`] to the encoding of a list.
pub fn append_value_layout(head: &mut Vec<u8>, layout: &[u8]) {
    let trailer = starling_codec::layout_trailer(layout, head.len());
    head.reserve_exact(trailer.len());
    head.extend(trailer);
}

#[cfg(test)]
mod tests {
    use starling_core::protocol::lacks_inner_function;

    use super::*;

    #[derive(Clone, Serialize, Deserialize)]
    struct Transfer {
        from: u32,
        to: u32,
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Reordered {
        to: u32,
        from: u32,
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Extended {
        from: u32,
        to: u32,
        cents: u64,
    }

    fn check<Client: Data, Worker: Data>() -> Result<(), FailureCause> {
        let exchanged = |items| [ExchangedType { closure: KindId(1), items }];
        ItemLayouts::of(&exchanged(ItemType::of::<Client>())).check(&exchanged(ItemType::of::<Worker>()))
    }

    #[test]
    fn equal_types_pass() {
        assert_eq!((check::<Transfer, Transfer>(), check::<String, String>()), (Ok(()), Ok(())));
    }

    #[test]
    fn reordered_fields_are_refused_by_the_name_of_their_type() {
        let cause = check::<Transfer, Reordered>().unwrap_err();
        assert!(cause.to_string().contains("Reordered") && lacks_inner_function(&cause), "{cause}");
    }

    #[test]
    fn an_added_field_is_refused_in_both_directions() {
        assert!(check::<Transfer, Extended>().is_err() && check::<Extended, Transfer>().is_err());
    }

    #[test]
    fn another_type_of_number_is_refused() {
        assert!(check::<i32, u32>().is_err() && check::<f64, f32>().is_err());
    }
}
