//! What a query reports beside its rows: warnings, and the files and rows that it has skipped.
//!
//! Every note is logged in the client. Within a [`NoteScope`] it is also collected, so that it can travel with the
//! result. A scope follows a future, and not the Tokio tasks that this spawns, so a plan node keeps the scope in which
//! it was made.

mod skipped;

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::physical_plan::ExecutionPlan;
use parking_lot::Mutex;
use serde::Serialize;

pub use self::skipped::{Skipped, SkippedFile, SkippedRow};
use crate::read::skipped_rows::SkippedRows;

/// The largest number of warnings that a scope keeps.
const WARNINGS_MAX: usize = 100;

/// The largest number of skipped files that [`Skipped`] lists.
const LISTED_FILES_MAX: usize = 1_000;

/// The largest number of files about which a scan warns one by one.
pub(crate) const WARNED_FILES_MAX: usize = 8;

tokio::task_local! {
    static CURRENT: NoteScope;
}

/// Runs queries, and also returns the files and rows that the options `on_bad_file` and `on_bad_row` have left out.
///
/// `work` must both start the queries and consume their rows, as `collect` and `write_parquet` do. Queries on Tokio
/// tasks that it spawns are not tracked. Within `work`, `persist` waits for a frame that skips rows.
///
/// ```no_run
/// # use starling_frame::{FrameError, Frames, TableSource, track_skipped};
/// # async fn run(frames: Frames) -> Result<(), FrameError> {
/// let orders = TableSource::new("orders/").option("on_bad_file", "skip").option("on_bad_row", "skip");
/// let (batches, skipped) = track_skipped(frames.read(orders).await?.collect()).await?;
/// for file in &skipped.files {
///     eprintln!("{}: {}", file.file, file.reason);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// The error of `work`.
pub fn track_skipped<T, E>(work: impl Future<Output = Result<T, E>>) -> impl Future<Output = Result<(T, Skipped), E>> {
    let work = Box::pin(work);
    async move {
        let scope = NoteScope::collecting();
        let output = scope.clone().run(work).await?;
        Ok((output, scope.finish().skipped))
    }
}

/// Reports something that the user of the current query should know.
pub(crate) fn warn(message: String) {
    NoteScope::current().warn(message);
}

/// The notes of a query, as the Python package reads them.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Notes {
    /// All different. They include those about `skipped`.
    pub(crate) warnings: Vec<String>,
    pub(crate) skipped: Skipped,
}

/// The collector of a query's notes. The default only logs them.
#[derive(Clone, Debug, Default)]
pub(crate) struct NoteScope(Option<Arc<Mutex<CollectedNotes>>>);

#[derive(Debug, Default)]
struct CollectedNotes {
    warnings: Vec<String>,
    /// The reason for each skipped file, by its path. A file that several scans skip is counted once.
    files: BTreeMap<String, String>,
    rows: SkippedRows,
    /// The plans that skip rows and run in the client, whose metrics are read at the end.
    client_plans: Vec<Arc<dyn ExecutionPlan>>,
}

impl NoteScope {
    pub(crate) fn collecting() -> NoteScope {
        NoteScope(Some(Arc::default()))
    }

    /// The scope within which the caller runs.
    pub(crate) fn current() -> NoteScope {
        CURRENT.try_with(NoteScope::clone).unwrap_or_default()
    }

    pub(crate) fn is_collecting(&self) -> bool {
        self.0.is_some()
    }

    /// Polls a future within this scope.
    pub(crate) fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    fn warn(&self, message: String) {
        tracing::warn!("{message}");
        let Some(collected) = &self.0 else { return };
        let warnings = &mut collected.lock().warnings;
        if warnings.len() >= WARNINGS_MAX || warnings.contains(&message) {
            return;
        }
        let is_last = warnings.len() + 1 == WARNINGS_MAX;
        warnings.push(if is_last { "the query has more warnings than are shown".to_owned() } else { message });
    }

    /// Reports the files that a scan leaves out.
    pub(crate) fn skip_files(&self, files: &[SkippedFile]) {
        for SkippedFile { file, reason } in files.iter().take(WARNED_FILES_MAX) {
            self.warn(format!("the file {file} is left out: {reason}"));
        }
        if files.len() > WARNED_FILES_MAX {
            self.warn(format!("more bad files are left out: {}", files.len() - WARNED_FILES_MAX));
        }
        if let Some(collected) = &self.0 {
            collected.lock().files.extend(files.iter().map(|file| (file.file.clone(), file.reason.clone())));
        }
    }

    /// Reports the rows that one run of a plan has left out. Repeating the run changes no count.
    pub(crate) fn skip_rows(&self, rows: SkippedRows) {
        for message in rows.messages() {
            self.warn(message);
        }
        if let Some(collected) = &self.0 {
            collected.lock().rows.merge(rows);
        }
    }

    /// Makes [`NoteScope::finish`] report the rows that this plan has skipped in the client.
    pub(crate) fn watch_client_plan(&self, plan: &Arc<dyn ExecutionPlan>) {
        if let Some(collected) = &self.0 {
            collected.lock().client_plans.push(Arc::clone(plan));
        }
    }

    /// Takes all notes, once the scope's queries have ended.
    pub(crate) fn finish(&self) -> Notes {
        let Some(collected) = &self.0 else { return Notes::default() };
        let client_plans = std::mem::take(&mut collected.lock().client_plans);
        for plan in &client_plans {
            self.skip_rows(SkippedRows::of_client_plan(plan));
        }
        let CollectedNotes { warnings, files, rows, .. } = std::mem::take(&mut *collected.lock());
        let skipped = Skipped {
            file_count: files.len() as u64,
            row_count: rows.count(),
            files: files
                .into_iter()
                .take(LISTED_FILES_MAX)
                .map(|(file, reason)| SkippedFile { file, reason })
                .collect(),
            rows: rows.into_sample(),
        };
        Notes { warnings, skipped }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_notes_count_once_and_lists_are_bounded() {
        let scope = NoteScope::collecting();
        let file = |number: usize| SkippedFile { file: format!("{number:04}.gz"), reason: "it is cut".to_owned() };
        let files: Vec<SkippedFile> = (0..1_500).map(file).collect();
        scope.skip_files(&files);
        scope.skip_files(&files);
        let Notes { warnings, skipped } = scope.finish();
        assert_eq!((skipped.file_count, &skipped.files[..]), (1_500, &files[..LISTED_FILES_MAX]));
        assert_eq!(warnings.len(), WARNED_FILES_MAX + 1);

        (0..2 * WARNINGS_MAX).for_each(|number| scope.warn(number.to_string()));
        let warnings = scope.finish().warnings;
        assert_eq!(warnings[WARNINGS_MAX - 1..], ["the query has more warnings than are shown"]);
    }
}
