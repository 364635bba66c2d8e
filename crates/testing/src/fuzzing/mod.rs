//! Fuzzing and property tests for decoders of untrusted input.
//!
//! [`decoder!`] takes a function that reads any bytes, and valid samples for it. It defines a property test, which
//! mutates the samples, and adds the function to a fuzz target, whose corpus begins with the samples. Both fail if the
//! function panics or makes an allocation of more than [`ALLOCATION_BYTES_MAX`]. For that, each crate with decoders calls
//! [`watch_allocations!`] once.

mod allocator;
mod messages;
mod mutation;
pub mod target;
#[cfg(test)]
mod tests;

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::panic::catch_unwind;
use std::path::Path;

#[doc(hidden)]
pub use inventory;

pub use self::allocator::{ALLOCATION_BYTES_MAX, WatchedAllocator};
pub use self::messages::{encode, encode_all, generate_encoded, generate_values, round_trip, sequence, sessions};
use self::mutation::{Rng, mutate};
pub use crate::{decoder, watch_allocations};

/// The number of mutated inputs in each property test.
const CASES: usize = 1_000;

/// Defines the property test of a function `fn(&[u8])`, and adds the function to a fuzz target:
/// `decoder!(function, "target", samples)`. The samples are an iterable of byte strings.
#[macro_export]
macro_rules! decoder {
    ($decode:ident, $target:literal, $samples:expr) => {
        mod $decode {
            use super::*;

            const DECODER: $crate::fuzzing::Decoder = $crate::fuzzing::Decoder {
                name: module_path!(),
                target: $target,
                decode: super::$decode,
                samples: || $samples.into_iter().map(|sample| AsRef::<[u8]>::as_ref(&sample).to_vec()).collect(),
            };

            $crate::fuzzing::inventory::submit!(DECODER);

            #[test]
            fn damaged_input_does_no_harm() {
                DECODER.check_target();
                DECODER.check_mutations();
            }
        }
    };
}

/// A function that reads untrusted bytes.
pub struct Decoder {
    /// The path of the function.
    pub name: &'static str,
    /// The name of its fuzz target.
    pub target: &'static str,
    /// Reads the bytes, and asserts what must hold for the result.
    pub decode: fn(&[u8]),
    /// Generates the valid seed inputs.
    pub samples: fn() -> Vec<Vec<u8>>,
}

inventory::collect!(Decoder);

impl Decoder {
    /// Runs the samples and seeded mutations of them.
    ///
    /// # Panics
    /// With the first input that fails, or if allocations are not watched.
    pub fn check_mutations(&self) {
        assert!(allocator::is_installed(), "call `watch_allocations!()` once in the crate of {}", self.name);
        let (samples, mut rng) = ((self.samples)(), Rng::default());
        assert!(!samples.is_empty(), "{} has no samples", self.name);
        let mutated = (0..CASES).map(|_| mutate(&samples, &mut rng));
        for input in samples.iter().cloned().chain(mutated) {
            assert!(catch_unwind(|| self.run(&input)).is_ok(), "{} fails on b\"{}\"", self.name, input.escape_ascii());
        }
    }

    /// Checks the fuzz target, which CI does not build.
    ///
    /// # Panics
    /// If the target does not exist, or does not link the decoder's crate.
    pub fn check_target(&self) {
        let path = format!("fuzz/fuzz_targets/{}.rs", self.target);
        let source = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(&path));
        let import = format!("use {} as _;", self.name.split("::").next().unwrap_or_default());
        assert!(source.is_ok_and(|source| source.contains(&import)), "{path} must have the line `{import}`");
    }

    fn run(&self, input: &[u8]) {
        allocator::take_oversized();
        (self.decode)(input);
        if let Some(nbytes) = allocator::take_oversized() {
            panic!("{} allocates {nbytes} bytes at once for an input of {}", self.name, input.len());
        }
    }
}

/// A socket that yields the first 64 KiB of `bytes`, followed by EOF.
pub fn socket_with(bytes: &[u8]) -> UnixStream {
    let (mut writer, reader) = UnixStream::pair().expect("there are file descriptors");
    writer.write_all(&bytes[..bytes.len().min(64 << 10)]).expect("the socket's buffer has room");
    reader
}
