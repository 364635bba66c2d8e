//! Fuzz target for the stored plugin list.

use starling_testing::fuzzing::{decoder, encode, round_trip};

use super::Plugin;
use super::registry::{CHUNKS_MAX, Registry, total_bytes};

/// A list of two entries, each with this size and this number of chunks.
fn list_with(number: usize) -> Vec<u8> {
    let entries = vec![(Plugin::default(), number, number); 2];
    let list = encode(&(&entries, &entries));
    assert!(round_trip::<Registry>(&list).is_some(), "the sample is a list");
    list
}

decoder!(plugin_list, "python", [0, 3, usize::MAX].map(list_with));

fn plugin_list(bytes: &[u8]) {
    let Some(registry) = round_trip::<Registry>(bytes) else { return };
    assert!(total_bytes(registry.entries.iter(), 2) >= 2);
    assert!(registry.entries.iter().all(|entry| entry.chunk_names().len() <= CHUNKS_MAX));
}
