//! Builds the shared library that this crate embeds. It is optimized in every profile.

#[path = "../allocator/shared_library.rs"]
mod shared_library;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    shared_library::build(&["-Copt-level=3", "-Ccodegen-units=1"])
}
