//! The options that environment variables can give.

/// The options that an environment variable can give, too.
const ENV_OVERRIDES: [(&str, &str); 1] = [("otlp-endpoint", "OTEL_EXPORTER_OTLP_ENDPOINT")];

/// The environment variable for an option and its value, if it is set.
pub(crate) fn env_override(option: &str) -> Option<(&'static str, String)> {
    let (_, name) = ENV_OVERRIDES.into_iter().find(|(with_variable, _)| *with_variable == option)?;
    std::env::var(name).ok().filter(|value| !value.is_empty()).map(|value| (name, value))
}
