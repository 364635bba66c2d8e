//! Writes a value as postcard while it follows the reader's schema, and stops where the reader would go wrong.
//!
//! It acts only on proven harm. A name that the reader does not list may come from a split `rename`, which postcard
//! carries. Types that need no check go straight to postcard.

mod serializer;

use postcard::ser_flavors::Flavor;
use serde::Serialize;

use self::serializer::{Checker, Cursor};
use crate::schema::Schema;

/// The error with which a check stops. Postcard's own serializer never returns it.
pub(crate) const MISMATCH: postcard::Error = postcard::Error::WontImplement;
/// The deepest nesting that CBOR's decoder reads.
pub(crate) const DEPTH_MAX: u32 = 256;

/// Where the bytes of a value will stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Nothing follows them, so fields at their end that the reader skips do no harm.
    Alone,
    /// They are an element of a list.
    InList,
    /// They are an item of a bag, which may be joined with others, or never be decoded. Fields at the end of a struct
    /// that the reader skips are left out.
    Item,
    /// The value is only checked. Its elements become items of a bag, with all their fields.
    ListOfItems,
}

impl Place {
    fn is_in_bag(self) -> bool {
        matches!(self, Place::Item | Place::ListOfItems)
    }
}

/// A variant whose name the reader does not list, or whose enum is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WrittenVariant {
    enum_name: &'static str,
    index: u32,
    name: &'static str,
}

/// One pass over a value.
pub struct Check {
    schema: &'static Schema,
    place: Place,
    depth_left: u32,
    /// Only a round trip tells whether these arrive as themselves.
    pub(crate) doubtful_variants: Vec<WrittenVariant>,
    /// Set if not even an encoding by name can carry the value.
    refusal: Option<&'static str>,
}

impl Check {
    #[inline]
    pub(crate) fn new(schema: &'static Schema, place: Place, depth_max: u32) -> Check {
        Check { schema, place, depth_left: depth_max, doubtful_variants: Vec::new(), refusal: None }
    }

    /// Writes the postcard of a value to `flavor`.
    #[inline]
    pub fn write<V: Serialize + ?Sized, F: Flavor>(&mut self, value: &V, flavor: F) -> postcard::Result<F::Output> {
        self.run::<V, F, false>(value, flavor)
    }

    /// Fails, with the reason, if CBOR would change the value.
    #[inline]
    pub(crate) fn vet_for_cbor<V: Serialize + ?Sized>(mut self, value: &V) -> Result<(), &'static str> {
        // The encoding itself reports the other errors, with their texts.
        let _ = self.run::<_, _, true>(value, postcard::ser_flavors::Size::default());
        self.refusal.map_or(Ok(()), Err)
    }

    #[inline]
    fn run<V: Serialize + ?Sized, F: Flavor, const BY_NAME: bool>(
        &mut self,
        value: &V,
        flavor: F,
    ) -> postcard::Result<F::Output> {
        let (node, is_last) = (self.schema.nodes.first(), self.place == Place::Alone);
        let is_built_in = node.is_none();
        let mut checker = Checker::<F, BY_NAME> { check: self, output: postcard::Serializer { output: flavor } };
        if is_built_in && !BY_NAME {
            value.serialize(&mut checker.output)?;
        } else {
            Cursor { checker: &mut checker, node, is_last, is_in_some: false }.write(value)?;
        }
        checker.output.output.finalize()
    }

    fn refuse<T>(&mut self, reason: &'static str) -> postcard::Result<T> {
        self.refusal = Some(reason);
        Err(MISMATCH)
    }
}
