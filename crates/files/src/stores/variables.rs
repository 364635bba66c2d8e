//! The environment variables from which stores take their credentials and endpoints.

use std::str::FromStr;

use super::factory::CreateStoreError;

/// The variables of the environment that stores need.
pub fn environment() -> Vec<(String, String)> {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    let is_needed = |name: &str| {
        ["AWS_", "AZURE_", "GOOGLE_"].iter().any(|prefix| name.starts_with(prefix))
            || matches!(name, "HOME" | "IDENTITY_ENDPOINT" | "STORAGE_EMULATOR_HOST")
    };
    std::env::vars_os().filter_map(text).filter(|(name, _)| is_needed(name)).collect()
}

/// Variables by name. An empty one counts as not set. There is no `Debug`, since the values are secret.
pub(super) struct Variables(Vec<(String, String)>);

impl Variables {
    pub(super) fn new(environment: &[(String, String)]) -> Variables {
        Variables(environment.iter().filter(|(_, value)| !value.is_empty()).cloned().collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Accepts the same spellings as `object_store`.
    pub(super) fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| matches!(&*value.to_ascii_lowercase(), "1" | "true" | "on" | "yes" | "y"))
    }

    /// The name and the value of the first of these variables that is set.
    pub(super) fn first_of(&self, names: &[&'static str]) -> Option<(&'static str, &str)> {
        names.iter().find_map(|name| Some((*name, self.get(name)?)))
    }

    /// Sets a variable, or removes it.
    pub(super) fn set(&mut self, name: &str, value: Option<&str>) {
        self.0.retain(|(other, _)| other != name);
        self.0.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }

    /// The variables with this prefix that are settings of `object_store`. The others belong to other tools.
    pub(super) fn settings<Key: FromStr>(&self, prefix: &str) -> impl Iterator<Item = (Key, &str)> {
        let named = self.0.iter().filter(move |(name, _)| name.starts_with(prefix));
        named.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value.as_str())))
    }

    /// Fails unless the value of the setting `name` is the URL of a server. One without TLS needs the variable
    /// `allow_http`.
    pub(super) fn check_endpoint(&self, name: &str, endpoint: &str, allow_http: &str) -> Result<(), CreateStoreError> {
        let problem = if endpoint.starts_with("http://") && !self.is_true(allow_http) {
            format!("{name} is {endpoint}, which has no TLS: use https://, or set {allow_http}=true")
        } else if url::Url::parse(endpoint).ok().is_none_or(|url| !url.has_host()) {
            format!("{name} is {endpoint:?}, which is not a URL: set it to one such as https://HOST:PORT")
        } else {
            return Ok(());
        };
        Err(CreateStoreError::Environment(problem))
    }
}
