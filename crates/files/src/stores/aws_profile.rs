//! Reads a profile from `~/.aws/config` and `~/.aws/credentials`.

use std::collections::HashMap;
use std::{fs, io};

use super::variables::Variables;

/// The variables that name a profile.
pub(super) const PROFILE: &[&str] = &["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];

/// The settings of a profile. There is no `Debug`, since some are secret.
pub(super) struct Profile {
    pub(super) name: String,
    settings: HashMap<String, String>,
    /// Such keys take precedence over `credential_process`, and those in the other file do not.
    pub(super) has_keys_in_credentials_file: bool,
}

/// The reason why a profile cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProfileError {
    #[error("neither {config} nor {credentials} has this profile: correct the name, or copy the files to every node")]
    Missing { config: String, credentials: String },
    #[error("{path} cannot be read: {source}")]
    Unreadable { path: String, source: io::Error },
}

impl Profile {
    /// The profile that a variable names, which must exist, or else the default one, if there is any.
    pub(super) fn selected(variables: &Variables) -> Result<Option<Profile>, String> {
        let Some((variable, name)) = variables.first_of(PROFILE) else {
            return Ok(Profile::read("default", variables).ok());
        };
        Profile::read(name, variables).map(Some).map_err(|error| format!("{variable} is {name}, but {error}"))
    }

    pub(super) fn read(name: &str, variables: &Variables) -> Result<Profile, ProfileError> {
        let path = |variable: &str, default: &str| {
            let path = variables.get(variable).unwrap_or(default);
            let in_home = variables.get("HOME").zip(path.strip_prefix("~/"));
            in_home.map_or_else(|| path.to_owned(), |(home, rest)| format!("{home}/{rest}"))
        };
        let config = path("AWS_CONFIG_FILE", "~/.aws/config");
        let credentials = path("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials");
        let config_text = read_optional(&config)?;
        // Later sections override earlier ones.
        let sections = [
            parse_section(&config_text, name).filter(|_| name == "default"),
            parse_section(&config_text, &format!("profile {name}")),
            parse_section(&read_optional(&credentials)?, name),
        ];
        if sections.iter().all(Option::is_none) {
            return Err(ProfileError::Missing { config, credentials });
        }
        let has_keys_in_credentials_file = sections[2].as_ref().is_some_and(|it| it.contains_key("aws_access_key_id"));
        let mut settings: HashMap<_, _> = sections.into_iter().flatten().flatten().collect();
        let services = settings.get("services").and_then(|it| parse_section(&config_text, &format!("services {it}")));
        settings.extend(services.unwrap_or_default());
        Ok(Profile { name: name.to_owned(), settings, has_keys_in_credentials_file })
    }

    pub(super) fn get(&self, setting: &str) -> Option<&str> {
        self.settings.get(setting).map(String::as_str)
    }

    /// The endpoint of a service, such as `s3`.
    pub(super) fn endpoint(&self, service: &str) -> Option<&str> {
        self.get(&format!("{service}.endpoint_url")).or(self.get("endpoint_url"))
    }
}

/// The text of a file, which is empty if there is no such file.
fn read_optional(path: &str) -> Result<String, ProfileError> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(|source| ProfileError::Unreadable { path: path.to_owned(), source }),
    }
}

/// The settings of a section of an INI file. Those that are indented below `s3 =` get names like `s3.endpoint_url`.
pub(super) fn parse_section(text: &str, title: &str) -> Option<HashMap<String, String>> {
    let mut section: Option<HashMap<String, String>> = None;
    let mut is_inside = false;
    // The name and the indentation of the setting that has others below it.
    let mut parent: Option<(String, usize)> = None;
    for line in text.trim_start_matches('\u{feff}').lines() {
        let content = line.trim_start();
        let indentation = line.len() - content.len();
        if let Some((found, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = found.replace(['"', '\''], "").split_whitespace().eq(title.split_whitespace());
            parent = None;
        }
        if !is_inside || content.starts_with(['#', ';', '[']) {
            continue;
        }
        let Some((name, value)) = content.split_once('=') else { continue };
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        parent = parent.filter(|(_, outer)| indentation > *outer);
        if value.is_empty() {
            parent.get_or_insert((name, indentation));
        } else {
            let name = parent.as_ref().map(|(parent, _)| format!("{parent}.{name}")).unwrap_or(name);
            section.get_or_insert_default().insert(name, value.to_owned());
        }
    }
    section
}
