//! A faster postcard encoder for small, frequent messages.
//!
//! Postcard emits each varint as a slice of a few bytes, and its own writers call `memcpy` for each. This writer
//! produces the same bytes without that call.

use postcard::ser_flavors::Flavor;
use serde::Serialize;

/// The initial buffer capacity in bytes.
const INITIAL_CAPACITY: usize = 16;
/// The maximum length of a 64-bit varint, in bytes.
const VARINT_BYTES_MAX: usize = 10;

/// Appends the encoding of `message` to `bytes`. After an error, a part of it may be there.
pub fn append<T: Serialize + ?Sized>(message: &T, bytes: &mut Vec<u8>) -> postcard::Result<()> {
    postcard::serialize_with_flavor(message, AppendFlavor(bytes))
}

/// The encoding of `message`.
pub(crate) fn to_vec<T: Serialize + ?Sized>(message: &T) -> postcard::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    append(message, &mut bytes).map(|()| bytes)
}

/// A postcard flavor that appends to an existing vector.
pub(crate) struct AppendFlavor<'a>(pub(crate) &'a mut Vec<u8>);

impl Flavor for AppendFlavor<'_> {
    type Output = ();

    #[inline(always)]
    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        if data.len() <= VARINT_BYTES_MAX {
            data.iter().for_each(|byte| self.0.push(*byte));
        } else {
            self.0.extend_from_slice(data);
        }
        Ok(())
    }

    #[inline(always)]
    fn try_push(&mut self, data: u8) -> postcard::Result<()> {
        self.0.push(data);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_matches_postcard() {
        let numbers: Vec<u64> = (0..64).map(|bits| (1 << bits) + bits).collect();
        let message = (numbers, ["", "short", "longer than any number"], Some(true));
        assert_eq!(to_vec(&message), postcard::to_stdvec(&message));
    }
}
