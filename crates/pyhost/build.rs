//! Compiles `allocator/` into a shared library, which the crate embeds. Cargo has no stable way to depend on one.

use std::env::{var, var_os};
use std::error::Error;
use std::path::Path;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=allocator");
    let library = Path::new(&var("OUT_DIR")?).join("allocator.so");
    let is_supported =
        var("CARGO_CFG_TARGET_OS")? == "linux" && matches!(&*var("CARGO_CFG_TARGET_ARCH")?, "x86_64" | "aarch64");
    if !is_supported || !compile(&library)? {
        std::fs::write(library, [])?;
    }
    Ok(())
}

/// Returns whether the library was built.
fn compile(library: &Path) -> Result<bool, Box<dyn Error>> {
    // The wrapper is Clippy, if that runs.
    let mut rustc = match var_os("RUSTC_WORKSPACE_WRAPPER").filter(|wrapper| !wrapper.is_empty()) {
        Some(wrapper) => {
            let mut wrapper = Command::new(wrapper);
            wrapper.arg(var("RUSTC")?);
            wrapper
        }
        None => Command::new(var("RUSTC")?),
    };
    let output = rustc
        .args(["allocator/lib.rs", "--crate-name=starling_allocator", "--crate-type=cdylib", "--edition=2024"])
        .args(["-Copt-level=2", "-Clto", "-Cpanic=abort", "-Cstrip=symbols", "-Ctarget-feature=-crt-static"])
        .args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(["--target", &var("TARGET")?, "-o"])
        .arg(library)
        .output()?;
    for line in String::from_utf8_lossy(&output.stderr).lines() {
        println!("cargo::warning={line}");
    }
    if !output.status.success() {
        println!("cargo::warning=the allocator for NumPy was not built, so the results of Python tasks will be copied");
    }
    Ok(output.status.success())
}
