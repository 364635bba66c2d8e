//! A full `node` that also contains the tests' tasks, like a user's own program.

/// The allocator that `node` uses, too.
#[global_allocator]
static ALLOCATOR: starling::MiMalloc = starling::MiMalloc;

fn main() -> std::process::ExitCode {
    starling_integration_tests::link();
    starling::main()
}
