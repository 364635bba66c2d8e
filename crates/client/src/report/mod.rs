//! The performance report, an HTML file that shows what a cluster did during some work.
//!
//! The report is the dashboard page with its data embedded. The data comes from a task stream and from worker metrics,
//! which `sampler` polls. [`starling_page::report`] aggregates it.

mod sampler;

use std::future::Future as StdFuture;
use std::io;
use std::path::{Path, PathBuf};

use starling_page::api::{ExchangeView, Recorded};
use starling_page::report;
use starling_runtime::task::ClientError;
use starling_runtime::unix_time;
use starling_runtime::whole_file;

use self::sampler::VitalsSampler;
use crate::cluster::Cluster;

/// The reasons why there is no report. No file is left of it.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// The scheduler did not give the recorded tasks.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The file could not be written.
    #[error("the report {} could not be written: {source}", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
}

impl Cluster {
    /// Runs `work`, and writes a report of what the cluster did in the meantime. The report is one HTML file that needs
    /// no others. It shows which worker ran which task at what time, the tasks by function, the memory of the workers,
    /// the transfers between them, the exchanges, and the failures. Returns the output of `work`.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, calls: Vec<Call<i64>>) -> Result<(), Box<dyn std::error::Error>> {
    /// let work = async { cluster.gather(&cluster.map(calls)).await };
    /// let results = cluster.performance_report("report.html", work).await??;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The scheduler did not give the recorded tasks, or the file could not be written. The work is done even then, but
    /// its output is lost. Have the work itself save results that matter.
    pub async fn performance_report<F: StdFuture>(
        &self,
        path: impl AsRef<Path>,
        work: F,
    ) -> Result<F::Output, ReportError> {
        let sampler = VitalsSampler::start(self).await;
        let earlier_exchanges = self.exchanges().await.unwrap_or_default();
        let recording = self.record_tasks();
        let output = work.await;
        let ended_ms = unix_time::now_ms();
        let stream = recording.finish().await?;
        let mut recorded = report::build(&stream, &sampler.finish().await, ended_ms);
        let exchanges = self.exchanges().await?.into_iter().filter(|stats| !earlier_exchanges.contains(stats));
        recorded.exchanges = exchanges.map(ExchangeView::from).collect();
        write(path.as_ref(), &recorded)?;
        Ok(output)
    }
}

fn write(path: &Path, recorded: &Recorded) -> Result<(), ReportError> {
    let page = starling_page::with_data(recorded).map_err(io::Error::from);
    let written = page.and_then(|page| whole_file::write(path, page.as_bytes()));
    written.map_err(|source| ReportError::Io { path: path.to_owned(), source })
}
