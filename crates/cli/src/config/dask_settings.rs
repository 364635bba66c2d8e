//! Dask's settings, as the Python package translates them in `_settings/nodes.py`. They replace a node's defaults, so
//! the command line and the configuration file override them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use starling_actors::{MeshOptions, NodeConfig};
use starling_runtime::store::MemoryConfig;

use crate::config::parse::parse_resources;
use crate::error::config::ConfigError;
use crate::process::python::python_command;

/// The environment variable in which Python passes the settings, as JSON.
const VARIABLE: &str = "STARLING_DASK_SETTINGS";

/// Prints the settings. A package of an earlier release prints nothing.
const PRINT_SCRIPT: &str = "\
try: from starling._settings.nodes import print_settings
except ImportError: sys.exit()
print_settings()";

/// The settings that the user has changed.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DaskSettings {
    memory: Option<MemoryFractions>,
    spill_directory: Option<PathBuf>,
    spill_limit: Option<u64>,
    resources: Option<String>,
    allowed_failures: Option<u32>,
    saturation_ms: Option<u64>,
    work_stealing: Option<bool>,
    /// Only for `node scheduler`.
    idle_timeout_ms: Option<u64>,
    /// Only for the workers of a local cluster. Others get it as options.
    pub(crate) lifetime: Option<Lifetime>,
    /// The variables of Python processes, unless Python has started this node with them.
    pub(crate) environment: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct MemoryFractions {
    target: f64,
    spill: f64,
    pause: f64,
    /// `None` if the worker may exceed its limit.
    terminate: Option<f64>,
}

/// The lifetime of a worker.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Lifetime {
    pub(crate) duration_ms: u64,
    pub(crate) stagger_ms: u64,
    pub(crate) restart: bool,
}

impl DaskSettings {
    /// The settings from the Python program that started this process, or else from the interpreter, if there is one.
    pub(crate) fn load(python: Option<&Path>) -> Result<DaskSettings, ConfigError> {
        let text =
            std::env::var(VARIABLE).ok().or_else(|| python.filter(|python| may_be_configured(python)).and_then(query));
        text.map_or_else(|| Ok(DaskSettings::default()), |text| DaskSettings::parse(&text))
    }

    fn parse(text: &str) -> Result<DaskSettings, ConfigError> {
        let settings: DaskSettings =
            serde_json::from_str(text).map_err(|error| ConfigError::DaskSettings(error.to_string()))?;
        settings.resources.as_deref().map(parse_resources).transpose().map_err(ConfigError::DaskSettings)?;
        Ok(settings)
    }

    /// This configuration with the settings in place of its values.
    pub(crate) fn node_config(&self, config: NodeConfig) -> NodeConfig {
        NodeConfig {
            memory: self.memory_config(config.memory),
            resources: self
                .resources
                .as_deref()
                .and_then(|text| parse_resources(text).ok())
                .unwrap_or(config.resources),
            allowed_failures: self.allowed_failures.unwrap_or(config.allowed_failures),
            saturation: self.saturation_ms.map_or(config.saturation, Duration::from_millis),
            ..config
        }
    }

    /// Like [`node_config`](Self::node_config), for memory alone.
    pub(crate) fn memory_config(&self, mut config: MemoryConfig) -> MemoryConfig {
        if let Some(MemoryFractions { target, spill, pause, terminate }) = self.memory {
            config = MemoryConfig { target, spill, pause, refuse: terminate.unwrap_or(f64::INFINITY), ..config };
        }
        config.spill_directory = self.spill_directory.clone().or(config.spill_directory);
        config.spill_limit = self.spill_limit.or(config.spill_limit);
        config
    }

    pub(crate) fn mesh_options(&self) -> MeshOptions {
        MeshOptions::default().work_stealing(self.work_stealing.unwrap_or(true))
    }

    pub(crate) fn idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout_ms.map(Duration::from_millis)
    }
}

/// False if Dask has neither a variable nor a directory for settings, which saves a start of Python.
fn may_be_configured(python: &Path) -> bool {
    let home = PathBuf::from(std::env::var_os("HOME").unwrap_or_default());
    let prefix = python.ancestors().nth(2).filter(|prefix| !prefix.as_os_str().is_empty());
    std::env::vars_os().any(|(name, _)| name.as_encoded_bytes().starts_with(b"DASK_"))
        || prefix.is_none_or(|prefix| prefix.join("etc/dask").exists())
        || [home.join(".config/dask"), "/etc/dask".into()].iter().any(|directory| directory.exists())
}

/// Asks the interpreter. It prints its own errors, and one that cannot start is reported when the node probes it.
fn query(python: &Path) -> Option<String> {
    let output = python_command(python, PRINT_SCRIPT).stdin(Stdio::null()).stderr(Stdio::inherit()).output().ok()?;
    // Startup hooks of the environment may print other lines.
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().find_map(|line| line.strip_prefix(VARIABLE)?.strip_prefix('=')).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use starling_actors::NodeRole;

    use super::*;

    #[test]
    fn only_the_settings_that_are_present_replace_values() {
        let text = r#"{"memory": {"target": 0, "spill": 0.5, "pause": 0.6, "terminate": null}, "allowed_failures": 0}"#;
        let before = NodeConfig { memory: MemoryConfig::limited(1000), ..NodeConfig::new(NodeRole::Auto) };
        let after = DaskSettings::parse(text).unwrap().node_config(before.clone());
        let memory = MemoryConfig { target: 0.0, spill: 0.5, pause: 0.6, refuse: f64::INFINITY, ..before.memory };
        assert_eq!((after.memory, after.allowed_failures, after.saturation), (memory, 0, before.saturation));
    }

    #[test]
    fn invalid_resources_are_an_error() {
        let error = DaskSettings::parse(r#"{"resources": "GPU=many"}"#).unwrap_err();
        assert!(error.to_string().contains("not an amount of GPU"), "{error}");
    }
}
