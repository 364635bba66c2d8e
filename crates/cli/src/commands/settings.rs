//! `node config`, which shows the value of each option of a node, and where it comes from.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use serde::Serialize;
use starling_actors::{NodeConfig, NodeRole};
use starling_runtime::memory::SystemLimits;
use starling_runtime::mesh::MeshLimits;
use starling_runtime::secret::{ClusterSecret, in_environment};

use crate::cluster::connection::ConnectionOptions;
use crate::cluster::ticket_text::redact_tickets;
use crate::config::environment::env_override;
use crate::config::file::ConfigFile;
use crate::error::CliError;
use crate::node::memory::MemoryOptions;
use crate::node::serve::NodeOptions;
use crate::output::print::print_text;
use crate::text::table_format::{Align, ListFormat, table};
use crate::text::units;

/// The options of `node config`: those of a node, which it does not start.
#[derive(Debug, Args)]
pub(crate) struct SettingsOptions {
    /// Print a table, or one JSON object per line.
    #[arg(long, value_enum, default_value_t)]
    output: ListFormat,

    // Read by name from clap's matches.
    #[command(flatten)]
    _node: NodeOptions,
}

/// Pairs of options in which one on the command line overrides the other in the configuration file.
const OVERRIDDEN_OPTIONS: [(&str, &str); 9] = [
    ("join", "scheduler_file"),
    ("scheduler-file", "join"),
    ("listen", "no_listen"),
    ("no-listen", "listen"),
    ("data-dir", "no_data_dir"),
    ("dashboard-address", "no_dashboard"),
    ("no-dashboard", "dashboard_address"),
    ("secret-file", "insecure"),
    ("insecure", "secret_file"),
];

const DEFAULT_SOURCE: &str = "default";
const ENVIRONMENT: &str = "environment";

/// An option's value, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Setting {
    option: String,
    from: String,
    value: String,
}

/// Prints the settings that a node started with these arguments would have.
pub(crate) fn settings(options: &SettingsOptions, arg_matches: &ArgMatches) -> Result<(), CliError> {
    let explicit_path = arg_matches.get_one::<PathBuf>("config").cloned();
    let file = ConfigFile::load(explicit_path.as_deref())?;
    let path = explicit_path.or_else(user_config_path).filter(|path| path.exists());
    // The file was just validated. It is read again for the text of its values.
    let text = path.as_ref().and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
    let in_file = FileSettings {
        values: toml::from_str(&text).unwrap_or_default(),
        name: path.map(|path| path.display().to_string()).unwrap_or_default(),
    };
    let mut settings = node_settings(arg_matches, &file, &in_file)?;
    settings.push(secret(arg_matches, &file));
    settings.extend(["STARLING_LOG", "STARLING_LOG_FORMAT", "OTEL_SDK_DISABLED"].into_iter().filter_map(|name| {
        let value = std::env::var(name).ok()?;
        Some(Setting { option: name.to_owned(), from: ENVIRONMENT.to_owned(), value })
    }));
    print_text(&format_settings(&settings, options.output)?)
}

fn format_settings(settings: &[Setting], output: ListFormat) -> Result<String, CliError> {
    if output == ListFormat::Json {
        let lines = settings.iter().map(|setting| serde_json::to_string(setting).map(|line| line + "\n"));
        return lines.collect::<Result<String, _>>().map_err(|error| CliError::Print(error.into()));
    }
    let row = |setting: &Setting| [setting.option.clone(), setting.from.clone(), setting.value.clone()];
    let rows: Vec<[String; 3]> = settings.iter().map(row).collect();
    Ok(table([("OPTION", Align::Left), ("FROM", Align::Left), ("VALUE", Align::Left)], &rows))
}

/// The configuration file that a node reads unless `--config` names another.
fn user_config_path() -> Option<PathBuf> {
    let dir = std::env::var_os("XDG_CONFIG_HOME").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let dir = dir.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".config")))?;
    Some(dir.join("starling/node.toml"))
}

/// The values in a configuration file, and the file's name.
struct FileSettings {
    values: toml::Table,
    name: String,
}

/// The settings that have an option.
fn node_settings(
    arg_matches: &ArgMatches,
    file: &ConfigFile,
    in_file: &FileSettings,
) -> Result<Vec<Setting>, CliError> {
    let command = NodeOptions::augment_args(Command::new("node"));
    let is_given = |id: &str| arg_matches.value_source(id) == Some(ValueSource::CommandLine);
    let mut settings = Vec::new();
    for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
        let (id, Some(name)) = (arg.get_id().as_str(), arg.get_long()) else { continue };
        let is_replaced = OVERRIDDEN_OPTIONS.iter().any(|(replaced, by)| *replaced == name && is_given(by));
        let file_value = in_file.values.get(name).filter(|_| !is_replaced);
        let (from, value) = if is_given(id) {
            let values = arg_matches.get_raw(id).into_iter().flatten().map(|value| value.to_string_lossy());
            ("command line", values.collect::<Vec<_>>().join(", "))
        } else if let Some((_, value)) = env_override(name) {
            (ENVIRONMENT, value)
        } else if let Some(value) = file_value {
            (in_file.name.as_str(), format_value(value))
        } else {
            (DEFAULT_SOURCE, default_value(arg, arg_matches, file)?)
        };
        settings.push(Setting {
            option: name.to_owned(),
            from: from.to_owned(),
            value: redact_tickets(&without_password(value)),
        });
    }
    Ok(settings)
}

/// Strips the user and password that a collector URL may contain.
fn without_password(value: String) -> String {
    match value.split_once("://") {
        Some((scheme, rest)) if rest.contains('@') => {
            let host = rest.rsplit('@').next().unwrap_or_default();
            format!("{scheme}://(not shown)@{host}")
        }
        _ => value,
    }
}

fn format_value(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Integer(number) => number.to_string(),
        toml::Value::Float(number) => number.to_string(),
        toml::Value::Boolean(is_set) => is_set.to_string(),
        toml::Value::Array(values) => values.iter().map(format_value).collect::<Vec<_>>().join(", "),
        // No option has such a value.
        toml::Value::Datetime(_) | toml::Value::Table(_) => String::new(),
    }
}

/// The default of an option: its value on this machine, or else the description in its help text.
fn default_value(arg: &Arg, arg_matches: &ArgMatches, file: &ConfigFile) -> Result<String, CliError> {
    let nthreads_default = NodeConfig::new(NodeRole::Auto).nthreads;
    match arg.get_long() {
        Some("threads") => return Ok(nthreads_default.to_string()),
        Some("peers-max") => return Ok(MeshLimits::default().peers_max.to_string()),
        Some("memory-limit") => {
            let nthreads = arg_matches.get_one::<u32>("threads").copied().or(file.threads).unwrap_or(nthreads_default);
            // The options were parsed once already, so this fails only on a bug.
            let Ok(memory) = MemoryOptions::from_arg_matches(arg_matches) else { return Ok(String::new()) };
            return Ok(units::bytes(memory.memory(file, nthreads, &SystemLimits::read())?.config.limit));
        }
        _ => {}
    }
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    Ok(match help.split_once("The default is ") {
        Some((_, description)) => description.split(". ").next().unwrap_or_default().trim_end_matches('.').to_owned(),
        None if matches!(arg.get_action(), ArgAction::SetTrue) => "false".to_owned(),
        None => "none".to_owned(),
    })
}

/// The source of the cluster's secret. The secret itself is not shown.
fn secret(arg_matches: &ArgMatches, file: &ConfigFile) -> Setting {
    let setting =
        |from: String, value: &str| Setting { option: "secret".to_owned(), from, value: redact_tickets(value) };
    let redacted = |secret: &ClusterSecret| match secret.ticket() {
        Some(ticket) => format!("{} ticket {} (not shown)", ticket.role(), ticket.id()),
        None => "(not shown)".to_owned(),
    };
    match ConnectionOptions::from_arg_matches(arg_matches).map(|connection| connection.ticket_in_join(file)) {
        Ok(Ok(Some(ticket))) => return setting("join".to_owned(), &redacted(&ticket.to_secret())),
        Ok(Err(error)) => return setting("join".to_owned(), &error.to_string()),
        Ok(Ok(None)) | Err(_) => {}
    }
    let is_in_environment = in_environment().is_some();
    let explicit_path = arg_matches.get_one::<PathBuf>("secret_file");
    if arg_matches.get_flag("insecure") || (file.insecure && explicit_path.is_none() && !is_in_environment) {
        return setting("insecure".to_owned(), "none");
    }
    let in_file = file.secret_file.as_ref().filter(|_| !is_in_environment);
    match ClusterSecret::find(explicit_path.or(in_file).map(PathBuf::as_path), file.secret.as_deref()) {
        Ok((secret, from)) => setting(from.to_string(), &redacted(&secret)),
        Err(error) => setting(DEFAULT_SOURCE.to_owned(), &error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::help::parse_args;

    /// The value of an option and its source, for a node with these options and this configuration file.
    fn setting(args: &[&str], text: &str, option: &str) -> (String, String) {
        let (_, matches) = parse_args(["node", "config"].iter().chain(args)).unwrap();
        let in_file = FileSettings { values: toml::from_str(text).unwrap(), name: "node.toml".to_owned() };
        let file: ConfigFile = toml::from_str(text).unwrap();
        let settings = node_settings(matches.subcommand().unwrap().1, &file, &in_file).unwrap();
        let setting = settings.into_iter().find(|setting| setting.option == option).unwrap();
        (setting.from, setting.value)
    }

    fn expected(from: &str, value: &str) -> (String, String) {
        (from.to_owned(), value.to_owned())
    }

    #[test]
    fn the_command_line_overrides_the_file() {
        assert_eq!(setting(&["--threads", "3"], "threads = 2", "threads"), expected("command line", "3"));
    }

    #[test]
    fn a_value_in_the_file_has_the_files_name() {
        assert_eq!(setting(&[], "join = ['a', 'b']", "join"), expected("node.toml", "a, b"));
    }

    #[test]
    fn an_overridden_value_is_ignored() {
        let join = setting(&["--scheduler-file", "x.json"], "join = ['a']", "join");
        assert_eq!(join, expected("default", "none"));
    }

    #[test]
    fn defaults_come_from_the_help_text() {
        assert_eq!(setting(&[], "", "memory-target"), expected("default", "0.6"));
    }

    #[test]
    fn a_switch_is_true_or_false() {
        assert_eq!(setting(&["--no-listen"], "", "no-listen"), expected("command line", "true"));
    }

    #[test]
    fn a_password_in_an_address_is_not_shown() {
        let shown = without_password("https://me:word@collector:4318".to_owned());
        assert_eq!(shown, "https://(not shown)@collector:4318");
    }

    #[test]
    fn the_secret_is_not_shown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let (created, _) = ClusterSecret::create(&path).unwrap();
        let args = ["node", "config", "--secret-file", path.to_str().unwrap()];
        let (_, matches) = parse_args(args).unwrap();
        let shown = secret(matches.subcommand().unwrap().1, &ConfigFile::default());
        assert!(!format!("{shown:?}").contains(created.to_text()), "{shown:?}");
    }
}
