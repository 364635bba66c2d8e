//! Tests with files that change or disappear between planning and the end of a query.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionContext;
use tempfile::TempDir;

use super::stores::session;
use crate::files::check::{Checked, check};
use crate::files::error::StoreError;
use starling_files::stores::server::Server;

/// A table with one local file, and a plan that reads it.
struct PlannedScan {
    temp_dir: TempDir,
    context: SessionContext,
    plan: Arc<dyn ExecutionPlan>,
}

impl PlannedScan {
    async fn of(text: &str) -> PlannedScan {
        let temp_dir = tempfile::tempdir().unwrap();
        fs::write(temp_dir.path().join("t.csv"), text).unwrap();
        let context = session(&[]);
        let path = temp_dir.path().join("t.csv");
        let frame = context.read_csv(path.to_str().unwrap(), Default::default()).await.unwrap();
        let plan = frame.create_physical_plan().await.unwrap();
        PlannedScan { temp_dir, context, plan }
    }

    fn write(&self, text: &str) {
        fs::write(self.temp_dir.path().join("t.csv"), text).unwrap();
    }

    fn set_time(&self, time: SystemTime) {
        File::options().write(true).open(self.temp_dir.path().join("t.csv")).unwrap().set_modified(time).unwrap();
    }

    fn time(&self) -> SystemTime {
        fs::metadata(self.temp_dir.path().join("t.csv")).unwrap().modified().unwrap()
    }

    fn check(&self) -> Result<Checked> {
        check(&self.plan, &self.runtime())
    }

    fn runtime(&self) -> Arc<RuntimeEnv> {
        self.context.runtime_env()
    }
}

fn store_error(outcome: Result<impl Sized>) -> StoreError {
    match outcome.map(drop) {
        Err(DataFusionError::External(error)) => *error.downcast::<StoreError>().unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn an_unchanged_file_passes_both_checks() {
    let scan = PlannedScan::of("n\n1\n2\n").await;
    scan.check().unwrap().again().await.unwrap();
}

#[tokio::test]
async fn a_file_that_grows_before_the_plan_runs_is_named_with_its_sizes() {
    let scan = PlannedScan::of("n\n1\n2\n").await;
    scan.write("n\n1\n2\n3\n");
    let text = store_error(scan.check()).to_string();
    assert!(text.contains("/t.csv has changed on this machine") && text.contains("run the query again"), "{text}");
    assert!(text.contains("it had 6 bytes, and has 8"), "{text}");
}

#[tokio::test]
async fn a_file_of_the_same_size_that_was_written_to_later_has_changed() {
    let scan = PlannedScan::of("n\n1\n2\n").await;
    let time = scan.time();
    scan.write("n\n1\n3\n");
    scan.set_time(time + Duration::from_millis(1_500));
    assert!(matches!(store_error(scan.check()), StoreError::Changed { .. }));
}

#[tokio::test]
async fn a_copy_that_is_older_than_the_newest_one_is_fine_as_long_as_it_stays() {
    let scan = PlannedScan::of("n\n1\n2\n").await;
    let time = scan.time();
    scan.set_time(time - Duration::from_millis(86_400_500));
    let checked = scan.check().unwrap();
    checked.again().await.unwrap();
    // The time is older than the planned one, but differs from the time at the first check.
    scan.set_time(time - Duration::from_millis(3_500));
    assert!(matches!(store_error(checked.again().await), StoreError::Changed { .. }));
}

#[tokio::test]
async fn a_deleted_file_is_reported_before_and_after_the_run() {
    let scan = PlannedScan::of("n\n1\n2\n").await;
    let checked = scan.check().unwrap();
    fs::remove_file(scan.temp_dir.path().join("t.csv")).unwrap();
    for error in [store_error(checked.again().await), store_error(scan.check())] {
        let text = error.to_string();
        assert!(
            matches!(error, StoreError::Gone { .. }) && text.contains("/t.csv is no longer on this machine"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_file_that_is_replaced_while_the_plan_runs_has_changed_although_it_looks_alike() {
    let scan = PlannedScan::of("n\n1\n2\n").await;
    let (checked, time) = (scan.check().unwrap(), scan.time());
    let other = scan.temp_dir.path().join("other");
    fs::write(&other, "n\n1\n9\n").unwrap();
    fs::rename(&other, scan.temp_dir.path().join("t.csv")).unwrap();
    scan.set_time(time);
    assert!(matches!(store_error(checked.again().await), StoreError::Changed { .. }));
}

#[tokio::test]
async fn remote_files_are_compared_after_the_plan_has_run() {
    let server = Server::http();
    server.put("/t.csv", "n\n1\n2\n");
    let context = session(&[]);
    let frame = context.read_csv(format!("{}/t.csv", server.url), Default::default()).await.unwrap();
    let plan = frame.create_physical_plan().await.unwrap();
    let checked = check(&plan, &context.runtime_env()).unwrap();
    checked.again().await.unwrap();
    server.put_newer("/t.csv", "n\n1\n3\n");
    let text = store_error(checked.again().await).to_string();
    assert!(text.contains("t.csv of") && text.contains("written to or replaced"), "{text}");
    server.remove("/t.csv");
    assert!(matches!(store_error(checked.again().await), StoreError::Gone { .. }));
}
