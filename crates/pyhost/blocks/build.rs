//! Builds the shared library that this crate embeds. It is optimized in every profile.

// A symlink to the allocator's file, which `cargo package` copies.
mod shared_library;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    shared_library::build(&["-Copt-level=3", "-Ccodegen-units=1"])
}
