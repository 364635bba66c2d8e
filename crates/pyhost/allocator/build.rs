//! Builds the shared library that this crate embeds.

mod shared_library;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    shared_library::build(&["-Copt-level=2", "-Cpanic=abort"])
}
