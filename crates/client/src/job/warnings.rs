//! Delivers warnings to the user, through a listener or the log.

use std::io::Write;

use tracing::subscriber::NoSubscriber;

use super::JobClient;

/// Shows a warning to the user. It must not block, and returns false if the user cannot be reached any more.
pub(super) type WarningListener = Box<dyn Fn(&str) -> bool + Send + Sync>;

impl JobClient {
    /// Sets the listener for warnings, unless there is one.
    pub(crate) fn listen_for_warnings(&self, listener: WarningListener) {
        self.warning_listener.get_or_init(|| listener);
    }

    /// Gives a warning to the listener, or else logs it. The state must not be locked.
    pub(super) fn warn(&self, text: &str) {
        if !self.warning_listener.get().is_some_and(|listener| listener(text)) {
            tracing::warn!(warning = text);
            print_unless_logged(text);
        }
    }
}

/// Writes a line to stderr if the program logs nothing.
pub(super) fn print_unless_logged(text: &str) {
    if tracing::dispatcher::get_default(|subscriber| subscriber.is::<NoSubscriber>()) {
        // There is nowhere to report a failure to write to stderr.
        let _ = writeln!(std::io::stderr(), "{text}");
    }
}
