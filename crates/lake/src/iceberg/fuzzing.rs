//! Deletion vectors with any content.

use roaring::RoaringTreemap;
use starling_fuzzing::decoder;

use super::deletes::{VECTOR_MAGIC, decode_vector};

decoder!(deletion_vector, "tables", {
    let mut bitmap = Vec::new();
    RoaringTreemap::from_iter([1, 2, 70_000, 1 << 40]).serialize_into(&mut bitmap).map(|()| bitmap)
});

/// The bytes as a whole blob, and as the bitmap of one with a valid checksum.
fn deletion_vector(bytes: &[u8]) {
    decode_vector(bytes);
    let body = [&VECTOR_MAGIC, bytes].concat();
    decode_vector(&[&(body.len() as u32).to_be_bytes(), &body[..], &crc32fast::hash(&body).to_be_bytes()].concat());
}
