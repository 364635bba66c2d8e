//! Finds the Python environment in which this program is installed.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{env, iter};

/// Linux follows no more symlinks in one path.
const SYMLINKS_MAX: usize = 40;

/// The interpreter in the same directory as this program, if a wheel has installed both, or if the program was started
/// through a symlink in a virtual environment, as `./demo` makes one.
pub fn beside_program() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    python_beside(&program).or_else(|| {
        let command = env::args_os().next()?;
        python_of_command(&command, &env::var_os("PATH").unwrap_or_default(), &program)
    })
}

fn python_beside(program: &Path) -> Option<PathBuf> {
    let python = program.with_file_name("python3");
    (program.file_stem()? == "starling" && python.exists()).then_some(python)
}

/// Follows the symlinks from `command` to `program`. Only one in a virtual environment counts: a symlink in
/// `/usr/local/bin` says nothing about the packages of the interpreter there.
fn python_of_command(command: &OsStr, search_path: &OsStr, program: &Path) -> Option<PathBuf> {
    let follow = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    iter::successors(locate_command(command, search_path, program), follow)
        .take(SYMLINKS_MAX)
        .filter(|link| link.with_file_name("../pyvenv.cfg").exists())
        .find_map(|link| python_beside(&link))
}

/// The absolute path of `command` as a shell finds it, if that leads to `program`.
fn locate_command(command: &OsStr, search_path: &OsStr, program: &Path) -> Option<PathBuf> {
    let candidates = if command.as_encoded_bytes().contains(&b'/') {
        vec![PathBuf::from(command)]
    } else {
        env::split_paths(search_path).map(|directory| directory.join(command)).collect()
    };
    let program = program.canonicalize().ok()?;
    let found = candidates.into_iter().find(|path| path.canonicalize().is_ok_and(|target| target == program))?;
    std::path::absolute(found).ok()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    /// `system/bin/starling` links to `venv/bin/starling`, and that to `program`. Both directories have a Python.
    fn installation() -> TempDir {
        let root = TempDir::new().unwrap();
        for file in ["program", "other", "system/bin/python3", "venv/bin/python3", "venv/pyvenv.cfg"] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        symlink("../../program", root.path().join("venv/bin/starling")).unwrap();
        symlink(root.path().join("venv/bin/starling"), root.path().join("system/bin/starling")).unwrap();
        root
    }

    #[test]
    fn a_symlink_in_a_virtual_environment_names_its_python() {
        let root = installation();
        let path = |name: &str| root.path().join(name);
        let search_path = env::join_paths([path("missing"), path("venv/bin")]).unwrap();
        for command in [PathBuf::from("starling"), path("venv/bin/starling"), path("system/bin/starling")] {
            let python = python_of_command(command.as_os_str(), &search_path, &path("program"));
            assert_eq!(python, Some(path("venv/bin/python3")));
        }
    }

    #[test]
    fn a_command_that_leads_to_another_program_is_ignored() {
        let root = installation();
        let command = root.path().join("venv/bin/starling");
        assert_eq!(python_of_command(command.as_os_str(), OsStr::new(""), &root.path().join("other")), None);
    }
}
