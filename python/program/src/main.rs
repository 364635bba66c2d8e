//! The program of the Python package: `node` under the name `starling`, since Node.js has the other one.
//!
//! It cannot be a second binary of `node` behind a feature, because maturin drops the features of `pyproject.toml` when
//! a user passes `--features`.

fn main() -> std::process::ExitCode {
    node::main()
}
