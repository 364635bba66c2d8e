//! The Python interpreter of a node: its version, and the command and environment of its processes.

use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use starling_core::spec::{Amount, Requirements, Resources};

use crate::companion::dup_inherited_fd;
use crate::error::HostError;
use crate::frame::PROTOCOL;
use crate::threads::ThreadHost;

/// The startup timeout of an interpreter.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The prefix of a Python worker's capability, which is followed by the major and minor version.
const CAPABILITY: &str = "python";

/// The bootstrap script. Unlike `python -m`, it puts the working directory after the standard library in `sys.path`, so
/// that a local `random.py` cannot break the process. A local cluster passes the directories of its own packages
/// instead.
const BOOTSTRAP_SCRIPT: &str = "import os,sys;p=sys.path;p[:]=filter(None,p);\
    i=next((i for i,d in enumerate(p) if d.endswith('-packages')),len(p));\
    p[i:i]=os.environ.pop('STARLING_PACKAGES','').split('\\n');\
    import starling.worker;starling.worker.main()";

/// Dask's default environment: a fixed hash seed, and single-threaded libraries, since each core has a process.
const ENVIRONMENT: [(&str, &str); 5] = [
    ("PYTHONHASHSEED", "6640"),
    ("OMP_NUM_THREADS", "1"),
    ("MKL_NUM_THREADS", "1"),
    ("OPENBLAS_NUM_THREADS", "1"),
    ("NUMBA_NUM_THREADS", "1"),
];

/// An interpreter that has the package `starling`.
#[derive(Clone, Debug)]
pub struct Interpreter {
    pub(crate) path: PathBuf,
    /// Its version, such as `3.11.7`.
    pub(crate) version: String,
    /// The scripts and modules that each process runs at its start.
    preload: Vec<String>,
    /// Further environment variables of each process.
    pub(crate) environment: Vec<(String, String)>,
    /// The program whose threads run the tasks instead of processes.
    pub(crate) threads: Option<Arc<ThreadHost>>,
}

impl Interpreter {
    /// An interpreter of which the version is known, such as `3.11.7`.
    pub fn of_version(path: PathBuf, version: String) -> Interpreter {
        Interpreter { path, version, preload: Vec::new(), environment: Vec::new(), threads: None }
    }

    /// Starts the interpreter once, and asks the package for the versions.
    ///
    /// # Errors
    /// The interpreter cannot run tasks of this node.
    pub fn probe(path: PathBuf) -> Result<Interpreter, HostError> {
        let interpreter = Interpreter::of_version(path, String::new());
        let mut command = interpreter.command();
        let spawned = command.arg("--describe").stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|source| HostError::Start { python: interpreter.path.clone(), source })?;
        let (mut output, (sender, receiver)) = (child.stdout.take(), mpsc::sync_channel(1));
        std::thread::Builder::new().name("python-probe".to_owned()).spawn(move || {
            let mut text = String::new();
            // Unreadable output is rejected below.
            let _ = output.as_mut().map(|output| output.read_to_string(&mut text));
            sender.send(text)
        })?;
        let text = receiver.recv_timeout(START_TIMEOUT).inspect_err(|_| drop(child.kill())).unwrap_or_default();
        let status = child.wait()?;
        // Startup hooks of the environment may print other lines.
        let handshake_version =
            text.lines().rev().find_map(|line| parse_handshake_version(line.as_bytes()).transpose());
        let version =
            handshake_version.ok_or_else(|| HostError::NotReady { python: interpreter.path.clone(), status })??;
        Ok(Interpreter { version, ..interpreter })
    }

    /// Sets the scripts or modules that each process runs at startup.
    #[must_use]
    pub fn with_preload(self, preload: Vec<String>) -> Interpreter {
        Interpreter { preload, ..self }
    }

    /// Sets environment variables for each process. They replace the defaults.
    #[must_use]
    pub fn with_environment(self, environment: Vec<(String, String)>) -> Interpreter {
        Interpreter { environment, ..self }
    }

    /// Runs tasks in threads of the parent program, which listens on the socket with this file descriptor.
    ///
    /// # Errors
    /// The file descriptor is not open.
    pub fn in_threads(self, descriptor: u16) -> io::Result<Interpreter> {
        Ok(Interpreter { threads: Some(Arc::new(ThreadHost::new(dup_inherited_fd(descriptor)?.into()))), ..self })
    }

    pub(crate) fn has_preload(&self) -> bool {
        !self.preload.is_empty()
    }

    /// Adds this interpreter to the resources of a worker, so that the worker gets the tasks of its version.
    pub fn add_to(&self, resources: &mut Resources) {
        resources.insert(capability_of(&self.version), Amount(0));
    }

    /// The command of a process, without its arguments.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.args(["-u", "-c", BOOTSTRAP_SCRIPT]);
        if self.has_preload() {
            command.env("STARLING_PRELOAD", serde_json::json!({"scripts": self.preload}).to_string());
        }
        command.envs(
            ENVIRONMENT.into_iter().filter(|(name, _)| std::env::var_os(name).is_none_or(|value| value.is_empty())),
        );
        command.envs(self.environment.iter().cloned());
        starling_runtime::os::output::connect_child(&mut command);
        command
    }
}

/// Parses the Python version from a process's handshake. `None` if the bytes are not a handshake.
///
/// # Errors
/// The process speaks another protocol.
pub(crate) fn parse_handshake_version(bytes: &[u8]) -> Result<Option<String>, HostError> {
    let handshake: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
    match (&handshake["protocol"], handshake["python"].as_str()) {
        (_, None) => Ok(None),
        (protocol, Some(version)) if protocol == PROTOCOL => Ok(Some(version.to_owned())),
        (protocol, _) => Err(HostError::Protocol(format!(
            "version {protocol} of the protocol, and this node speaks {PROTOCOL}: install the same release for both"
        ))),
    }
}

fn capability_of(version: &str) -> String {
    format!("{CAPABILITY}{}", version.split('.').take(2).collect::<Vec<_>>().join("."))
}

/// The worker requirements for a client with this Python version. Pickled code needs the same minor version.
pub(crate) fn requirements_of(version: &str) -> Arc<Requirements> {
    Arc::new(Requirements { resources: [(capability_of(version), Amount(0))].into(), ..Requirements::default() })
}

/// The version of Python, such as `3.11`, if this resource of a worker is that capability.
pub(crate) fn version_of<'a>((name, amount): (&'a String, &Amount)) -> Option<&'a str> {
    name.strip_prefix(CAPABILITY).filter(|version| amount.0 == 0 && version.starts_with(|c: char| c.is_ascii_digit()))
}

/// The version of Python that a worker with these resources runs, such as `3.11`.
pub fn python_of(resources: &Resources) -> Option<&str> {
    resources.iter().find_map(version_of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_has_what_clients_of_its_minor_version_require() {
        let mut resources = Resources::from([("python_licence".to_owned(), Amount(0))]);
        Interpreter::of_version("python3".into(), "3.11.7".to_owned()).add_to(&mut resources);
        let fits = |version| requirements_of(version).resources.keys().all(|name| resources.contains_key(name));
        assert_eq!((python_of(&resources), ["3.11.2", "3.1.17"].map(fits)), (Some("3.11"), [true, false]));
    }

    #[test]
    fn a_program_that_is_not_python_is_refused() {
        assert!(matches!(Interpreter::probe("true".into()), Err(HostError::NotReady { .. })));
        assert!(matches!(Interpreter::probe("/nowhere/python".into()), Err(HostError::Start { .. })));
    }

    #[test]
    fn a_package_of_another_release_is_named() {
        let error = parse_handshake_version(br#"{"protocol": 3, "python": "3.11.7"}"#).unwrap_err();
        assert!(error.to_string().contains("install the same release"), "{error}");
    }
}
