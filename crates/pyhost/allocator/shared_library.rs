//! Compiles a crate a second time, as the shared library that it embeds. Cargo has no stable way to depend on one.
//! The build scripts of the allocator and of the block kernels both use this module.

use std::env::var;
use std::error::Error;
use std::path::Path;
use std::process::Command;

/// Writes `library.so` to `OUT_DIR`. The file is empty for a target that is not supported.
pub(crate) fn build(options: &[&str]) -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rustc-check-cfg=cfg(is_shared_library, is_supported)");
    let library = Path::new(&var("OUT_DIR")?).join("library.so");
    let is_supported = var("CARGO_CFG_TARGET_OS")? == "linux"
        && matches!(&*var("CARGO_CFG_TARGET_ARCH")?, "x86_64" | "aarch64")
        && var("CARGO_CFG_TARGET_POINTER_WIDTH")? == "64";
    if !is_supported {
        return Ok(std::fs::write(library, [])?);
    }
    println!("cargo::rustc-cfg=is_supported");
    let name = var("CARGO_PKG_NAME")?;
    let status = Command::new(var("RUSTC")?)
        .args(["src/lib.rs", "--crate-name", &name.replace('-', "_"), "--crate-type=cdylib", "--edition=2024"])
        .args(["--cfg=is_shared_library", "--cfg=is_supported"])
        .args(["-Clto", "-Cstrip=symbols", "-Ctarget-feature=-crt-static"])
        .args(options)
        .args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(linker_options(&var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default()))
        .args(["--target", &var("TARGET")?, "-o"])
        .arg(library)
        .status()?;
    if !status.success() {
        let advice = "when cross-compiling, name the linker in CARGO_TARGET_<TRIPLE>_LINKER";
        return Err(format!("{name} cannot be built as a shared library; {advice}").into());
    }
    Ok(())
}

/// The options of `RUSTFLAGS` that select the linker and its target. Others do not apply: code with sanitizers or
/// coverage could not be loaded into Python.
fn linker_options(encoded_flags: &str) -> impl Iterator<Item = String> {
    const PREFIXES: [&str; 5] =
        ["linker=", "linker-flavor=", "link-arg=--target", "link-arg=--sysroot", "link-arg=-fuse-ld="];
    let options = encoded_flags.split('\x1f').map(|flag| flag.strip_prefix("-C").unwrap_or(flag));
    options
        .filter(|option| PREFIXES.iter().any(|prefix| option.starts_with(prefix)))
        .map(|option| format!("-C{option}"))
}
