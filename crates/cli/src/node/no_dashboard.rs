//! The stub that replaces `dashboard` when that feature is disabled.

use std::convert::Infallible;

use clap::Args;
use starling_actors::{Node, NodeConfig};

use super::CliError;
use super::config::ConfigFile;

#[derive(Debug, Args)]
pub(super) struct DashboardOptions {}

pub(super) struct DashboardPlan;

impl DashboardOptions {
    pub(super) fn at(_: Option<&str>) -> Result<DashboardOptions, CliError> {
        Ok(DashboardOptions {})
    }

    pub(super) fn plan(&self, file: &ConfigFile, _: &NodeConfig) -> Result<DashboardPlan, CliError> {
        // Accepted and ignored, so that one configuration file works for builds with and without the dashboard.
        let _ = (&file.dashboard_address, file.no_dashboard);
        Ok(DashboardPlan)
    }
}

impl DashboardPlan {
    pub(super) async fn start_private(self, _: &Node) -> Option<Infallible> {
        None
    }

    pub(super) async fn start(self, _: &Node) -> Option<Infallible> {
        None
    }
}
