//! The program that `cargo build`, `./demo` and `./test` build: Python tasks and the dashboard, and nothing that is slow
//! to compile.

use std::io::Write;
use std::process::ExitCode;

/// Suppresses the note. Child processes inherit it, so that a node with several workers prints the note once.
const NO_NOTE: &str = "STARLING_NO_BUILD_NOTE";

const OPTIMIZATION: &str = if cfg!(debug_assertions) { "is not optimized. It " } else { "" };

const LIMITS: &str = "has no SQL, so DataFrames run as Python tasks. It also lacks traces, and Rust's arrays, file \
                      formats and object stores. For the full build, run `pip install \"./python[dask,sql]\"` or \
                      `cargo build --release -p node` in the clone.";

fn main() -> ExitCode {
    if is_note_due() {
        // A closed standard error is no reason to stop.
        let _ = writeln!(std::io::stderr(), "note: this minimal build of Starling {OPTIMIZATION}{LIMITS}");
        // SAFETY: the process has no other thread yet.
        #[allow(unsafe_code)]
        unsafe {
            std::env::set_var(NO_NOTE, "1");
        }
    }
    starling::main()
}

/// True for a node, for the companion of a Python client, and for the missing subcommand `sql`.
fn is_note_due() -> bool {
    let first = std::env::args_os().nth(1).unwrap_or_default();
    let first = first.to_string_lossy();
    let starts_a_node = first.starts_with('-') || ["", "client"].contains(&&*first);
    first == "sql" || (starts_a_node && std::env::var_os(NO_NOTE).is_none())
}
