//! Progress display on standard error: a live line on a terminal, and periodic plain lines otherwise. It uses no
//! colours.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use starling_files::CopyProgress;
use starling_runtime::task::Future;
use starling_runtime::value::Value;
use tokio::task::JoinSet;

use super::active_bar::{ACTIVE_BAR, active_bar};
use crate::output::print::eprint_line;
use crate::text::units;

/// The redraw interval.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The templates for a spinner (unknown total) and a bar (known total).
const TEMPLATES: [&str; 2] = ["{spinner} {msg}, {elapsed}", "{bar:30} {msg}, {elapsed}"];

/// A progress bar that is shown until it is dropped.
pub(crate) struct ActiveBar {
    bar: ProgressBar,
    /// The thread that writes lines ends when this is dropped; `None` on a terminal.
    _lines: Option<SyncSender<()>>,
}

impl ActiveBar {
    pub(crate) fn new(bar: ProgressBar, template: &str) -> ActiveBar {
        set_template(&bar, template);
        let lines = bar.is_hidden().then(|| write_lines(bar.clone()));
        if lines.is_none() {
            bar.enable_steady_tick(REDRAW_INTERVAL);
        }
        *ACTIVE_BAR.lock() = Some(bar.clone());
        ActiveBar { bar, _lines: lines }
    }
}

impl Drop for ActiveBar {
    fn drop(&mut self) {
        *ACTIVE_BAR.lock() = None;
        self.bar.finish_and_clear();
    }
}

fn set_template(bar: &ProgressBar, template: &str) {
    // If the template is invalid, keep the default style.
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
}

/// Writes the progress as plain lines until the returned value is dropped.
fn write_lines(bar: ProgressBar) -> SyncSender<()> {
    let (lines, stop_rx) = sync_channel(1);
    let writer_thread = std::thread::Builder::new().name("progress".to_owned()).spawn(move || {
        while stop_rx.recv_timeout(LINE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            eprint_line(format_args!("{}", line(&bar)));
        }
    });
    // The command works without these lines, too.
    drop(writer_thread);
    lines
}

/// The progress as a plain line.
fn line(bar: &ProgressBar) -> String {
    format!("{}, {:#}", bar.message(), HumanDuration(bar.elapsed()))
}

/// Runs a command while showing `message` and the elapsed time.
pub(crate) fn with_spinner<T>(message: &'static str, command: impl FnOnce() -> T) -> T {
    let _bar = ActiveBar::new(ProgressBar::new_spinner().with_message(message), TEMPLATES[0]);
    command()
}

/// Awaits a file copy, and shows its progress in the active bar.
pub(crate) async fn track_copy<T>(progress: &CopyProgress, copy: impl std::future::Future<Output = T>) -> T {
    let mut copy = Box::pin(copy);
    let Some(bar) = active_bar() else { return copy.await };
    let mut redraws = tokio::time::interval(REDRAW_INTERVAL);
    loop {
        tokio::select! {
            copied = &mut copy => return copied,
            _ = redraws.tick() => show_bytes(&bar, progress.copied(), progress.size()),
        }
    }
}

/// Shows the number of bytes copied. The size is 0 until the copy has started.
fn show_bytes(bar: &ProgressBar, copied: u64, size: u64) {
    if size == 0 {
        return;
    }
    if bar.length().is_none() {
        set_template(bar, TEMPLATES[1]);
    }
    bar.set_length(size);
    bar.set_position(copied);
    bar.set_message(format!("{} of {} copied", units::bytes(copied), units::bytes(size)));
}

/// Shows the number of finished results, until all have finished or one has failed.
pub(crate) async fn track_results(futures: &[Future<Value>]) {
    let active = ActiveBar::new(ProgressBar::new(futures.len() as u64), TEMPLATES[1]);
    count_results(futures, &active.bar).await;
}

/// Counts results until all have finished or one has failed.
async fn count_results(futures: &[Future<Value>], bar: &ProgressBar) {
    let show = || bar.set_message(format!("{} of {} results", bar.position(), futures.len()));
    show();
    let mut waiting = JoinSet::new();
    for future in futures {
        let future = future.clone();
        waiting.spawn(async move { future.wait().await.is_ok() });
    }
    while let Some(Ok(true)) = waiting.join_next().await {
        bar.inc(1);
        show();
    }
}

#[cfg(test)]
mod tests {
    use starling_actors::Cluster;
    use starling_runtime::task::Call;

    use super::*;

    #[starling_macros::task(crate = starling_runtime)]
    fn counted(is_good: bool) -> Result<(), String> {
        if is_good { Ok(()) } else { Err("the task failed".to_owned()) }
    }

    #[test]
    fn the_templates_are_valid() {
        assert!(TEMPLATES.iter().all(|template| ProgressStyle::with_template(template).is_ok()));
    }

    #[test]
    fn a_copy_shows_its_bytes_and_its_time() {
        let bar = ProgressBar::hidden().with_elapsed(Duration::from_secs(12));
        show_bytes(&bar, 3 << 20, 12 << 20);
        assert_eq!(line(&bar), "3.0 MiB of 12.0 MiB copied, 12s");
    }

    #[test]
    fn a_copy_that_has_not_begun_keeps_the_message() {
        let bar = ProgressBar::hidden().with_message("copying");
        show_bytes(&bar, 0, 0);
        assert_eq!(bar.message(), "copying");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn results_are_counted_one_by_one() {
        let cluster = Cluster::local(1).await.unwrap();
        let futures = [0; 3].map(|_| cluster.submit(Call::from_json("counted", "[true]").unwrap()));
        let bar = ProgressBar::hidden();
        count_results(&futures, &bar).await;
        cluster.shutdown().await;
        assert_eq!(bar.position(), 3);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_failure_ends_the_wait() {
        let cluster = Cluster::local(1).await.unwrap();
        let bar = ProgressBar::hidden();
        count_results(&[cluster.submit(Call::from_json("counted", "[false]").unwrap())], &bar).await;
        cluster.shutdown().await;
        assert_eq!(bar.position(), 0);
    }
}
