//! The configuration file, which holds the command's options in TOML.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use serde::Deserialize;
use starling_core::spec::Resources;
use starling_runtime::secret::{Exposure, Ticket, exposure};

use crate::config::dask_settings::DaskSettings;
use crate::config::parse::{MemoryLimit, parse_memory_limit, parse_record_limit, parse_resources, parse_size};
use crate::error::config::ConfigError;

/// The content of a configuration file. Each field has the meaning of the option of the same name.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub(crate) struct ConfigFile {
    pub(crate) role: Option<RoleOption>,
    pub(crate) join: Vec<String>,
    pub(crate) scheduler_file: Option<PathBuf>,
    pub(crate) listen: Vec<String>,
    pub(crate) no_listen: bool,
    pub(crate) peers_max: Option<NonZeroUsize>,
    pub(crate) secret_file: Option<PathBuf>,
    /// The secret itself. If it is set, the file must be readable only by its owner.
    pub(crate) secret: Option<String>,
    pub(crate) insecure: bool,
    pub(crate) threads: Option<u32>,
    pub(crate) memory_limit: Option<String>,
    pub(crate) memory_target: Option<f64>,
    pub(crate) memory_spill: Option<f64>,
    pub(crate) memory_pause: Option<f64>,
    pub(crate) memory_refuse: Option<f64>,
    pub(crate) spill_directory: Option<PathBuf>,
    pub(crate) spill_limit: Option<String>,
    pub(crate) resources: Option<String>,
    pub(crate) devices: Option<String>,
    pub(crate) python: Option<PathBuf>,
    pub(crate) preload: Vec<String>,
    pub(crate) allowed_failures: Option<u32>,
    pub(crate) saturation_ms: Option<u64>,
    pub(crate) tasks_max: Option<u64>,
    pub(crate) record: Option<PathBuf>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) voters: Option<usize>,
    pub(crate) bootstrap_together: bool,
    pub(crate) record_limit: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) dashboard_address: Option<String>,
    pub(crate) no_dashboard: bool,
    pub(crate) otlp_endpoint: Option<String>,
    /// Not part of the file: the defaults below it, which a node loads when it starts.
    #[serde(skip)]
    pub(crate) dask: DaskSettings,
}

impl ConfigFile {
    /// Reads the specified file, or else the user's default file. If there is neither, the configuration is empty.
    pub(crate) fn load(explicit_path: Option<&Path>) -> Result<ConfigFile, ConfigError> {
        ConfigFile::load_or(explicit_path, default_path(), None)
    }

    /// Like [`load`](ConfigFile::load), but falls back to the system-wide file, which specifies the default cluster for
    /// this machine's users. For commands that need a cluster and were not given one.
    pub(crate) fn load_or_system(explicit_path: Option<&Path>) -> Result<ConfigFile, ConfigError> {
        ConfigFile::load_or(explicit_path, default_path(), Some(Path::new(SYSTEM_CONFIG_DIR)))
    }

    fn load_or(
        explicit_path: Option<&Path>,
        user_path: Option<PathBuf>,
        system_dir: Option<&Path>,
    ) -> Result<ConfigFile, ConfigError> {
        match (explicit_path.map(Path::to_owned).or(user_path.filter(|path| path.exists())), system_dir) {
            (Some(path), _) => ConfigFile::read(path),
            (None, Some(dir)) => ConfigFile::read_system_config(dir),
            (None, None) => Ok(ConfigFile::default()),
        }
    }

    /// Reads the system-wide configuration in this directory, if there is one. Unless it specifies another secret, the
    /// secret file next to it is used, even for users who have their own.
    fn read_system_config(dir: &Path) -> Result<ConfigFile, ConfigError> {
        let (path, secret) = (dir.join("node.toml"), dir.join("secret"));
        if !path.exists() {
            return Ok(ConfigFile::default());
        }
        let mut file = ConfigFile::read(path)?;
        if file.secret.is_none() && file.secret_file.is_none() && std::fs::File::open(&secret).is_ok() {
            file.secret_file = Some(secret);
        }
        Ok(file)
    }

    fn read(path: PathBuf) -> Result<ConfigFile, ConfigError> {
        let text = std::fs::read_to_string(&path).map_err(|source| ConfigError::Read { path: path.clone(), source })?;
        let file = ConfigFile::parse(&text, &path)?;
        let is_exposed = |metadata| matches!(exposure(&path, &metadata), Exposure::Open { .. });
        let is_confidential = file.secret.is_some() || file.join.iter().any(|text| Ticket::is_meant(text));
        if is_confidential && std::fs::metadata(&path).is_ok_and(is_exposed) {
            return Err(ConfigError::Exposed { path });
        }
        Ok(file)
    }

    /// Parses the text of the file at `path`.
    pub(crate) fn parse(text: &str, path: &Path) -> Result<ConfigFile, ConfigError> {
        toml::from_str(text).map_err(|error| {
            let prefix = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = prefix.matches('\n').count() + 1;
            ConfigError::Parse { path: path.to_owned(), line, message: error.message().replace('\n', " ") }
        })
    }

    pub(crate) fn memory_limit_bytes(&self) -> Result<Option<u64>, ConfigError> {
        Ok(parse_field("memory-limit", self.memory_limit.as_deref(), parse_memory_limit)?.and_then(MemoryLimit::bytes))
    }

    pub(crate) fn spill_limit_bytes(&self) -> Result<Option<u64>, ConfigError> {
        parse_field("spill-limit", self.spill_limit.as_deref(), parse_size)
    }

    pub(crate) fn resources(&self) -> Result<Option<Resources>, ConfigError> {
        parse_field("resources", self.resources.as_deref(), parse_resources)
    }

    pub(crate) fn record_limit_bytes(&self) -> Result<Option<u64>, ConfigError> {
        parse_field("record-limit", self.record_limit.as_deref(), parse_record_limit)
    }
}

fn parse_field<T>(
    option: &'static str,
    text: Option<&str>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, ConfigError> {
    text.map(parse).transpose().map_err(|problem| ConfigError::Value { option, problem })
}

/// The directory of the system-wide configuration and secret.
const SYSTEM_CONFIG_DIR: &str = "/etc/starling";

/// The path of `starling/node.toml` in the user's configuration directory.
fn default_path() -> Option<PathBuf> {
    let dir = std::env::var_os("XDG_CONFIG_HOME")
        .filter(|dir| !dir.is_empty())
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".config")))?;
    Some(dir.join("starling").join("node.toml"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RoleOption {
    Scheduler,
    Auto,
    Worker,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder with the configurations `own/node.toml` and `machine/node.toml`. Each has its own address.
    fn dir() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["own", "machine"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            std::fs::write(dir.path().join(name).join("node.toml"), format!("join = ['{name}']")).unwrap();
        }
        dir
    }

    #[test]
    fn the_system_configuration_is_the_fallback() {
        let dir = dir();
        let file = ConfigFile::load_or(None, Some(dir.path().join("none")), Some(&dir.path().join("machine")));
        assert_eq!(file.unwrap().join, ["machine"]);
    }

    #[test]
    fn the_user_configuration_overrides_the_system_one() {
        let dir = dir();
        let user_path = dir.path().join("own/node.toml");
        let file = ConfigFile::load_or(None, Some(user_path), Some(&dir.path().join("machine")));
        assert_eq!(file.unwrap().join, ["own"]);
    }

    #[test]
    fn the_system_configuration_uses_the_secret_next_to_it() {
        let dir = dir();
        let secret = dir.path().join("machine/secret");
        std::fs::write(&secret, "").unwrap();
        let file = ConfigFile::read_system_config(&dir.path().join("machine")).unwrap();
        assert_eq!(file.secret_file, Some(secret));
    }
}
