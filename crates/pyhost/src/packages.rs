//! The versions of the packages whose pickles go between clients and workers, for `doctor`.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use starling_client::PythonHandler;
use starling_core::ids::NodeId;
use starling_runtime::mesh::Mesh;

use crate::error::HostError;
use crate::interpreter::Interpreter;
use crate::requests::{Answer, Request};

/// The working directory goes to the end of the path, as in workers.
const PROGRAM: &str = "import sys;sys.path.sort(key=lambda d:not d);import json,starling._diagnostics.versions as v;\
                       print();print(json.dumps(v.here()))";

/// The version of each package, or `None` if it is missing.
pub type Versions = BTreeMap<String, Option<String>>;

/// Asks an interpreter, in a process of its own. The call blocks.
///
/// # Errors
/// The interpreter cannot be started, or lacks Starling's package.
pub fn of_interpreter(interpreter: &Interpreter) -> Result<Versions, HostError> {
    let mut command = Command::new(&interpreter.path);
    command.args(["-c", PROGRAM]).envs(interpreter.environment.iter().cloned()).stdin(Stdio::null());
    let output = command.output().map_err(|source| HostError::Start { python: interpreter.path.clone(), source })?;
    // Startup hooks of the environment may print other lines.
    let text = String::from_utf8_lossy(&output.stdout);
    let found: Option<Versions> = text.lines().rev().find_map(|line| serde_json::from_str(line).ok());
    let mut versions =
        found.ok_or_else(|| HostError::NotReady { python: interpreter.path.clone(), status: output.status })?;
    versions.remove("python");
    Ok(versions)
}

/// Asks a worker. `None` if it runs no Python, or does not answer.
pub async fn of_worker(mesh: &Mesh, node: NodeId) -> Option<Versions> {
    let answer = PythonHandler::ask(mesh, node, Request::Packages.encode()).await.ok()??;
    let Answer::Returned { value, .. } = postcard::from_bytes(&answer).ok()? else { return None };
    serde_json::from_slice(value.pieces().first()?).ok()
}
