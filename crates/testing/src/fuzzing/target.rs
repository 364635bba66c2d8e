//! The body of a fuzz target. The first byte of an input chooses one of the target's decoders, which gets the rest.

use std::path::PathBuf;
use std::sync::OnceLock;

use super::Decoder;

static DECODERS: OnceLock<Vec<&Decoder>> = OnceLock::new();

/// Defines the fuzz target of this name, with its global allocator. The calling crate depends on `libfuzzer-sys`.
#[macro_export]
macro_rules! fuzz_target {
    ($target:literal) => {
        #[global_allocator]
        static ALLOCATOR: $crate::fuzzing::WatchedAllocator = $crate::fuzzing::WatchedAllocator;

        libfuzzer_sys::fuzz_target!(init: $crate::fuzzing::target::init($target), |input| $crate::fuzzing::target::run(input));
    };
}

/// Chooses the decoders of this target, and writes their samples into the corpus that the command line names.
pub fn init(target: &str) {
    let mut decoders: Vec<_> = inventory::iter::<Decoder>().filter(|decoder| decoder.target == target).collect();
    assert!(!decoders.is_empty(), "no decoder belongs to the target {target}");
    decoders.sort_by_key(|decoder| decoder.name);
    let corpus = std::env::args_os().skip(1).map(PathBuf::from).find(|path| path.is_dir());
    for (selector, decoder) in (0..).zip(DECODERS.get_or_init(|| decoders)) {
        eprintln!("first byte {selector}: {}", decoder.name);
        let Some(corpus) = &corpus else { continue };
        for (number, sample) in (decoder.samples)().into_iter().enumerate() {
            let written =
                std::fs::write(corpus.join(format!("sample-{selector}-{number}")), [vec![selector], sample].concat());
            written.expect("the corpus can be written");
        }
    }
}

/// Runs one input.
pub fn run(input: &[u8]) {
    let decoders = DECODERS.get().expect("the target has called `init`");
    if let Some((selector, rest)) = input.split_first() {
        decoders[usize::from(*selector) % decoders.len()].run(rest);
    }
}
