//! Copies the released Rust program to where `released_program.rs` includes it.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

const PROGRAM: &str = "compat/releases/77dde4c/program.rs";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PROGRAM}");
    // `include!` accepts no inner doc comments. Lines and columns stay, since the ids of closure tasks depend on them.
    let source = fs::read_to_string(PROGRAM)?.replace("//!", "// ");
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("program.rs"), source)?;
    Ok(())
}
