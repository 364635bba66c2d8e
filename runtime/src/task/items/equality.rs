//! Compares encoded keys by their type's `Eq`, for types whose equal values may have several encodings, as paths do.
//!
//! A generic function cannot be looked up in another process. So each closure offers the [`KeyEquality`] of the types
//! that it takes and returns, and a task names the closure.

use std::any::{Any, TypeId, type_name};
use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};

use starling_core::failure::FailureCause;

use super::block::decode;
use super::lend::BorrowedRefShape;
use super::shape::{Shape, capability};
use super::table::{KeyTable, bucket_of};
use super::{ItemType, Key};
use crate::value::Data;

/// The crates in whose types equal values have equal encodings: numbers, strings, and containers with an order.
const CANONICAL_CRATES: &[&str] = &["alloc", "bytes", "core"];

/// The `Eq` and `Hash` of a key's type, for code that does not know the type.
#[derive(Clone, Copy)]
pub struct KeyEquality {
    id: TypeId,
    name: &'static str,
    items: ItemType,
    /// `None` for a key that postcard cannot read, such as a `serde_json::Value`. It is compared by its encoding.
    decode: fn(&[u8]) -> Option<Box<dyn DecodedKey>>,
}

impl KeyEquality {
    /// The equality of `K`.
    pub fn of<K: Data + Eq + Hash>() -> KeyEquality {
        KeyEquality {
            id: TypeId::of::<K>(),
            name: type_name::<K>(),
            items: ItemType::of::<K>(),
            decode: |encoded| Some(Box::new(decode::<K>(encoded).ok()?)),
        }
    }

    /// The name of the Rust type.
    pub fn type_name(&self) -> &'static str {
        self.name
    }

    /// The type of the keys.
    pub fn items(&self) -> ItemType {
        self.items
    }

    /// Returns whether both compare the same type.
    pub fn has_same_type(&self, other: &KeyEquality) -> bool {
        self.id == other.id
    }

    /// Returns false if comparing the encodings gives the same result.
    pub fn needs_decoding(&self) -> bool {
        let is_separator = |character: char| !(character.is_alphanumeric() || matches!(character, '_' | ':'));
        let mut crates = self.name.split(is_separator).filter_map(|path| Some(path.split_once("::")?.0));
        !crates.all(|name| CANONICAL_CRATES.contains(&name))
    }

    /// The bucket of an encoded key, out of `count`. Equal keys have the same bucket.
    pub fn bucket_of(&self, encoded: &[u8], count: u32) -> usize {
        let Some(key) = (self.decode)(encoded) else { return bucket_of(encoded, count) };
        let mut hashed = HashedBytes(Vec::with_capacity(encoded.len()));
        key.hash_into(&mut hashed);
        bucket_of(&hashed.0, count)
    }
}

/// Collects the bytes that a key's `Hash` writes, since the hashers of `std` may differ between builds.
struct HashedBytes(Vec<u8>);

impl Hasher for HashedBytes {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        super::key_hash(&self.0)
    }
}

trait DecodedKey: Any {
    fn equals(&self, other: &dyn Any) -> bool;
    fn hash_into(&self, hasher: &mut dyn Hasher);
}

impl<K: Data + Eq + Hash> DecodedKey for K {
    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref::<K>() == Some(self)
    }

    fn hash_into(&self, mut hasher: &mut dyn Hasher) {
        self.hash(&mut hasher);
    }
}

impl PartialEq for dyn DecodedKey {
    fn eq(&self, other: &dyn DecodedKey) -> bool {
        self.equals(other)
    }
}

impl Eq for dyn DecodedKey {}

impl Hash for dyn DecodedKey {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.hash_into(hasher);
    }
}

/// Gives all equal keys the encoding of the first of them. It decodes each encoding once.
pub struct KeyUnifier {
    equality: KeyEquality,
    /// For each encoding, the index of its replacement in `first_encodings`.
    by_encoding: KeyTable<usize>,
    by_value: HashMap<Box<dyn DecodedKey>, usize>,
    first_encodings: Vec<Box<[u8]>>,
}

impl KeyUnifier {
    /// A unifier that has seen no key.
    pub fn new(equality: KeyEquality) -> KeyUnifier {
        KeyUnifier { equality, by_encoding: KeyTable::default(), by_value: HashMap::new(), first_encodings: Vec::new() }
    }

    /// The encoding of the first key that was equal to this one.
    pub fn unify(&mut self, encoded: &[u8]) -> Result<&[u8], FailureCause> {
        let index = *self.by_encoding.get_or_insert_with(encoded, || {
            let next = self.first_encodings.len();
            let index = (self.equality.decode)(encoded).map_or(next, |key| *self.by_value.entry(key).or_insert(next));
            if index == next {
                self.first_encodings.push(encoded.into());
            }
            index
        })?;
        Ok(&self.first_encodings[index])
    }

    /// One encoding of each key so far.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.first_encodings.iter().map(|encoded| &**encoded)
    }
}

/// Wraps a key function, so that it encodes equal keys equally.
pub(super) fn unify_key<A: 'static>(key: Key<A>, equality: KeyEquality) -> Key<A> {
    let unifier = RefCell::new(KeyUnifier::new(equality));
    Box::new(move |item, bytes| {
        let (start, mut unifier) = (bytes.len(), unifier.borrow_mut());
        key(item, bytes)?;
        let unified = unifier.unify(&bytes[start..])?;
        bytes.truncate(start);
        bytes.extend_from_slice(unified);
        Ok(())
    })
}

capability!(
    /// The closure takes a type with `Eq` and `Hash`.
    HasItemEquality, LacksItemEquality, item_equality -> KeyEquality
);
capability!(
    /// The closure returns such a type.
    HasOutputEquality, LacksOutputEquality, output_equality -> KeyEquality
);
capability!(
    /// The closure returns an iterable or a `Result` of such a type.
    HasElementEquality, LacksElementEquality, element_equality -> KeyEquality
);

impl<C, A: Data + Eq + Hash, R, W, M> HasItemEquality for Shape<C, A, R, W, M> {
    fn item_equality(&self) -> Option<KeyEquality> {
        Some(KeyEquality::of::<A>())
    }
}

impl<C, A, R: Data + Eq + Hash, W, M> HasOutputEquality for Shape<C, A, R, W, M> {
    fn output_equality(&self) -> Option<KeyEquality> {
        Some(KeyEquality::of::<R>())
    }
}

impl<C, A, R: IntoIterator<Item: Data + Eq + Hash>, W, M> HasElementEquality for Shape<C, A, R, W, M> {
    fn element_equality(&self) -> Option<KeyEquality> {
        Some(KeyEquality::of::<R::Item>())
    }
}

impl<C, U: ?Sized, V: ToOwned<Owned: Data + Eq + Hash> + ?Sized, F> HasOutputEquality for BorrowedRefShape<C, U, V, F> {
    fn output_equality(&self) -> Option<KeyEquality> {
        Some(KeyEquality::of::<V::Owned>())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn numbers_strings_and_their_containers_are_compared_by_their_encodings() {
        assert!(!KeyEquality::of::<(u64, Option<Vec<String>>, [u8; 4], BTreeSet<char>)>().needs_decoding());
        assert!(KeyEquality::of::<(u64, PathBuf)>().needs_decoding());
    }

    #[test]
    fn equal_keys_get_one_encoding_and_one_bucket() {
        let equality = KeyEquality::of::<PathBuf>();
        let [plain, slashed, other] = ["a/b", "a//b/", "a/c"].map(|path| postcard::to_stdvec(path).unwrap());
        let mut unifier = KeyUnifier::new(equality);
        for (key, expected) in [(&slashed, &slashed), (&other, &other), (&plain, &slashed), (&plain, &slashed)] {
            assert_eq!(unifier.unify(key).unwrap(), expected);
        }
        assert_eq!(unifier.keys().len(), 2);
        assert_eq!(equality.bucket_of(&plain, 1000), equality.bucket_of(&slashed, 1000));
        assert_ne!(equality.bucket_of(&plain, 1000), equality.bucket_of(&other, 1000));
    }
}
