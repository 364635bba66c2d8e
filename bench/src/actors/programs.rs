//! The program that has a system's driver. A peer with crates of its own is a package in `bench/peers/`, with its own lock
//! file, and is built into `.bench/` in the repository.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::systems::System;
use crate::peers::run_quietly;
use crate::processes::current_program;
use crate::report::eprint_line;

/// The peers are optimized if this program is.
const IS_OPTIMIZED: bool = !cfg!(debug_assertions);

/// The package's folder in `bench/peers/`, and its features. `None` if this program has the driver.
fn package(system: System) -> Option<(&'static str, &'static str)> {
    match system {
        System::Starling | System::StarlingOrdinary | System::Actix | System::Tokio => None,
        System::Kameo => Some(("kameo", "")),
        System::KameoRemote => Some(("kameo", "remote")),
        System::Ractor => Some(("ractor", "")),
        System::RactorCluster => Some(("ractor-cluster", "")),
        System::Etcd => Some(("etcd", "")),
    }
}

fn target_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../.bench/programs")
}

/// Builds the programs of these peers that are missing or outdated, so that no measurement includes that time.
pub(crate) fn build_peers(peers: &[System]) -> anyhow::Result<()> {
    for &peer in peers {
        let Some((folder, features)) = package(peer) else { continue };
        eprint_line(format_args!("building the driver of {peer} in {}", target_directory().display()));
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers").join(folder).join("Cargo.toml");
        // The program uses the Cargo that runs it, if there is one.
        let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo")));
        command.args(["build", "--locked", "--quiet", "--bin", &format!("bench-peer-{peer}"), "--features", features]);
        command.args(IS_OPTIMIZED.then_some("--release"));
        command.arg("--manifest-path").arg(manifest).arg("--target-dir").arg(target_directory());
        run_quietly(&mut command).with_context(|| format!("the driver of {peer} cannot be built"))?;
    }
    Ok(())
}

/// The command that starts a driver, without its assignment.
pub(super) fn driver_command(system: System) -> anyhow::Result<Command> {
    if package(system).is_some() {
        let profile = if IS_OPTIMIZED { "release" } else { "debug" };
        return Ok(Command::new(target_directory().join(profile).join(format!("bench-peer-{system}"))));
    }
    let mut command = Command::new(current_program()?);
    command.args(["actor-driver", system.name()]);
    Ok(command)
}
