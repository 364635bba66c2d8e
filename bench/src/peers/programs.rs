//! Peer drivers written in Rust. They are built from `bench/peers/NAME`, each with its own lock file, into `.bench/`
//! in the repository, and use the same protocol as the scripts.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::{PeerSystem, eprint_line, run_quietly};

/// Builds the peer's program if it is missing or outdated, and returns its path.
pub(super) fn build(peer: PeerSystem) -> anyhow::Result<PathBuf> {
    let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = bench.join("../.bench/programs");
    let program = target.join("release").join(format!("bench-peer-{peer}"));
    if !program.exists() {
        eprint_line(format_args!("building {} in {}: this takes minutes", peer.packages().join(" "), target.display()));
    }
    // Cargo knows whether anything has changed. The program uses the Cargo that built it, if that is known.
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo")));
    command.args(["build", "--release", "--locked", "--quiet", "--manifest-path"]);
    command.arg(bench.join("peers").join(peer.name()).join("Cargo.toml")).arg("--target-dir").arg(&target);
    run_quietly(&mut command).with_context(|| format!("{peer} cannot be built"))?;
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_versions_match_the_built_versions() {
        let manifests = [
            (PeerSystem::Kameo, include_str!("../../peers/kameo/Cargo.toml")),
            (PeerSystem::Ractor, include_str!("../../peers/ractor/Cargo.toml")),
        ];
        for (peer, manifest) in manifests {
            assert!(manifest.contains(&format!("name = \"bench-peer-{peer}\"")));
            for package in peer.packages() {
                let (name, version) = package.split_once("==").unwrap();
                let line = manifest.lines().find(|line| line.starts_with(&format!("{name} ="))).unwrap();
                assert!(line.contains(&format!("\"={version}\"")), "{line}");
            }
        }
    }
}
