//! Copies the released Rust programs to where `released_*.rs` include them.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    for release in ["77dde4c", "c9d0f61", "03682169", "69cb59c6", "d2c66ee2"] {
        let program = format!("compat/releases/{release}/program.rs");
        println!("cargo::rerun-if-changed={program}");
        // `include!` accepts no inner doc comments. Lines and columns stay, since the ids of closure tasks depend on
        // them.
        let source = fs::read_to_string(program)?.replace("//!", "// ");
        fs::write(PathBuf::from(env::var("OUT_DIR")?).join(format!("{release}.rs")), source)?;
    }
    Ok(())
}
