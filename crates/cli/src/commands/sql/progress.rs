//! The progress line of a query on a terminal.

use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use starling_frame::{Frames, QueryProgress};
use tokio::task::JoinHandle;

use crate::output::progress::ActiveBar;

const INTERVAL: Duration = Duration::from_millis(100);

/// A progress line, which is updated while a query runs and erased when the value is dropped.
pub(super) struct ProgressLine(Option<(ActiveBar, JoinHandle<()>)>);

impl ProgressLine {
    /// Shows the progress of the next query, if `is_enabled` and standard error is a terminal.
    pub(super) fn start(frames: &Frames, is_enabled: bool) -> ProgressLine {
        let bar = ProgressBar::no_length();
        if !is_enabled || bar.is_hidden() {
            return ProgressLine(None);
        }
        let active = ActiveBar::new(bar.clone(), "{msg}");
        let (mut progress, started) = (frames.progress(), Instant::now());
        let task = tokio::spawn(async move {
            // The initial value belongs to the previous query.
            if progress.changed().await.is_err() {
                return;
            }
            loop {
                bar.set_message(line(&progress.borrow_and_update(), started.elapsed()));
                tokio::time::sleep(INTERVAL).await;
            }
        });
        ProgressLine(Some((active, task)))
    }

    /// Erases the line. Rows follow.
    pub(super) fn end(&mut self) {
        if let Some((_active, task)) = self.0.take() {
            task.abort();
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.end();
    }
}

fn line(progress: &QueryProgress, elapsed: Duration) -> String {
    let (done, total) = progress.tasks();
    let (stages_done, stages) = (progress.stages_done(), progress.stages.len());
    format!("stages {stages_done}/{stages}  tasks {done}/{total}  {:.1} s", elapsed.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use starling_frame::StageProgress;

    use super::*;

    #[test]
    fn the_line_counts_stages_and_tasks() {
        let stages = vec![
            StageProgress { stage: 0, tasks: 40, done: 40 },
            StageProgress { stage: 1, tasks: 56, done: 1 },
            StageProgress { stage: 2, tasks: 1, done: 0 },
        ];
        let line = line(&QueryProgress { stages }, Duration::from_millis(1_234));
        assert_eq!(line, "stages 1/3  tasks 41/97  1.2 s");
    }
}
