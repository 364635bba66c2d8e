//! The full program: `starling::main` with this crate's features and mimalloc. The `node` command and the Python
//! package's `starling` command both call it.

#[global_allocator]
static ALLOCATOR: starling::MiMalloc = starling::MiMalloc;

pub use starling::main;
