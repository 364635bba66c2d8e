//! The program of the Python package: `node` under the name `starling`, since Node.js has the other one.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    starling::main()
}
