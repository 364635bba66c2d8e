//! Reads a profile from `~/.aws/config` and `~/.aws/credentials`. It starts no program and sends no request, so
//! profiles that need one for their keys are errors.

use std::collections::HashMap;
use std::{fs, io};

use super::variables::Variables;

/// The settings of a profile. There is no `Debug`, since some are secret.
pub(super) struct Profile(HashMap<String, String>);

/// The reason why a profile cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProfileError {
    #[error("neither {config} nor {credentials} has this profile: correct the name, or copy the files to every node")]
    Missing { config: String, credentials: String },
    #[error("{path} cannot be read: {source}")]
    Unreadable { path: String, source: io::Error },
    #[error(
        "the profile has {0}, which is not supported: set the variables that `aws configure export-credentials \
         --format env` prints"
    )]
    Unsupported(&'static str),
    #[error(
        "the profile lacks aws_access_key_id or aws_secret_access_key: add them, or unset the variable to use the \
         machine's role"
    )]
    NoKeys,
}

impl Profile {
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
        let mut profile = Profile(sections.into_iter().flatten().flatten().collect());
        let services =
            profile.get("services").and_then(|name| parse_section(&config_text, &format!("services {name}")));
        let endpoint = services.and_then(|mut services| services.remove("s3.endpoint_url"));
        if let Some(endpoint) = endpoint.or_else(|| profile.0.remove("s3.endpoint_url")) {
            profile.0.insert("endpoint_url".to_owned(), endpoint);
        }
        Ok(profile)
    }

    pub(super) fn get(&self, setting: &str) -> Option<&str> {
        self.0.get(setting).map(String::as_str)
    }

    /// The environment variables that are equivalent to the profile's credentials; empty if it has none.
    pub(super) fn credentials(&self) -> Result<Vec<(&'static str, Option<&str>)>, ProfileError> {
        let has = |setting: &str| self.get(setting).is_some();
        if has("role_arn") && has("web_identity_token_file") {
            return Ok(vec![
                ("AWS_ROLE_ARN", self.get("role_arn")),
                ("AWS_WEB_IDENTITY_TOKEN_FILE", self.get("web_identity_token_file")),
                ("AWS_ROLE_SESSION_NAME", self.get("role_session_name")),
            ]);
        }
        // Keys beside these settings would be those of another identity.
        let unsupported = ["role_arn", "sso_session", "sso_start_url", "login_session", "credential_process"];
        if let Some(setting) = unsupported.into_iter().find(|setting| has(setting)) {
            return Err(ProfileError::Unsupported(setting));
        }
        match (self.get("aws_access_key_id"), self.get("aws_secret_access_key")) {
            (None, None) => Ok(Vec::new()),
            (id @ Some(_), secret @ Some(_)) => Ok(vec![
                ("AWS_ACCESS_KEY_ID", id),
                ("AWS_SECRET_ACCESS_KEY", secret),
                ("AWS_SESSION_TOKEN", self.get("aws_session_token")),
            ]),
            _ => Err(ProfileError::NoKeys),
        }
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
