//! The stub that replaces `traces` when that feature is disabled.

use clap::Args;

use crate::config::file::ConfigFile;
use crate::error::CliError;

#[derive(Debug, Args)]
pub(crate) struct TraceOptions {}

pub(crate) struct TracePlan;

pub(crate) struct TraceExport;

impl TraceOptions {
    pub(crate) fn plan(&self, file: &ConfigFile) -> Result<TracePlan, CliError> {
        // Accepted and ignored, so that one configuration file works for builds with and without traces.
        let _ = &file.otlp_endpoint;
        Ok(TracePlan)
    }
}

impl TracePlan {
    pub(crate) fn start(self, _: &str) -> TraceExport {
        TraceExport
    }
}

impl TraceExport {
    pub(crate) async fn finish(self) {}
}
