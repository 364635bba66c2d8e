//! The terminal progress bar for waiting on futures.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

const TEMPLATE: &str = "[{bar:40}] {pos} of {len}{msg}, {elapsed}";
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// A progress bar. Its last state stays on the screen when it is dropped.
pub(super) struct WaitProgress {
    bar: ProgressBar,
    failed: usize,
}

impl WaitProgress {
    /// A bar of `total` futures on stderr, if that is a terminal.
    pub(super) fn on_terminal(total: usize) -> Option<WaitProgress> {
        let bar = ProgressBar::new(total as u64);
        (!bar.is_hidden()).then(|| WaitProgress::new(bar))
    }

    fn new(bar: ProgressBar) -> WaitProgress {
        bar.set_style(ProgressStyle::with_template(TEMPLATE).expect("the template is valid").progress_chars("#."));
        bar.enable_steady_tick(REDRAW_INTERVAL);
        WaitProgress { bar, failed: 0 }
    }

    /// Counts a future that has ended.
    pub(super) fn count(&mut self, is_failed: bool) {
        self.bar.inc(1);
        if is_failed {
            self.failed += 1;
            self.bar.set_message(format!(", {} failed", self.failed));
        }
    }
}

impl Drop for WaitProgress {
    fn drop(&mut self) {
        // `finish` would fill the bar, also after a timeout.
        self.bar.abandon();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_that_ends_early_keeps_its_counts() {
        let shown = ProgressBar::hidden();
        shown.set_length(4);
        let mut bar = WaitProgress::new(shown.clone());
        bar.count(false);
        bar.count(true);
        drop(bar);
        assert_eq!((shown.position(), shown.message().as_str(), shown.is_finished()), (2, ", 1 failed", true));
    }
}
