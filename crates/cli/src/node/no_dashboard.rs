//! The stub that replaces `dashboard` when that feature is disabled.

use std::convert::Infallible;

use clap::Args;
use starling_actors::{Node, NodeConfig};

use crate::config::file::ConfigFile;
use crate::error::CliError;

#[derive(Debug, Args)]
pub(crate) struct DashboardOptions {}

pub(crate) struct DashboardPlan;

impl DashboardOptions {
    pub(crate) fn at(_: Option<&str>) -> Result<DashboardOptions, CliError> {
        Ok(DashboardOptions {})
    }

    pub(crate) fn plan(&self, file: &ConfigFile, _: &NodeConfig) -> Result<DashboardPlan, CliError> {
        // Accepted and ignored, so that one configuration file works for builds with and without the dashboard.
        let _ = (&file.dashboard_address, file.no_dashboard);
        Ok(DashboardPlan)
    }
}

impl DashboardPlan {
    pub(crate) async fn start_quietly(self, _: &Node) -> Option<Infallible> {
        None
    }

    pub(crate) async fn start(self, _: &Node) -> Option<Infallible> {
        None
    }
}
