//! The `node` command.

fn main() -> std::process::ExitCode {
    node::main()
}
