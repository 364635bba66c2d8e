//! The stub that replaces `traces` when that feature is disabled.

use clap::Args;

use super::CliError;
use super::config::ConfigFile;

#[derive(Debug, Args)]
pub(super) struct TraceOptions {}

pub(super) struct TracePlan;

pub(super) struct TraceExport;

impl TraceOptions {
    pub(super) fn plan(&self, file: &ConfigFile) -> Result<TracePlan, CliError> {
        // Accepted and ignored, so that one configuration file works for builds with and without traces.
        let _ = &file.otlp_endpoint;
        Ok(TracePlan)
    }
}

impl TracePlan {
    pub(super) fn start(self, _: &str) -> TraceExport {
        TraceExport
    }
}

impl TraceExport {
    pub(super) async fn finish(self) {}
}
