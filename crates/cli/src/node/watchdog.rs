//! `--attached`: standard input as a keep-alive channel. A node exits when the input closes or falls silent, so the
//! nodes of `node ssh` stop with their connection, even if it drops without notice.

use std::io::{ErrorKind, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

/// The keep-alive timeout.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for a graceful shutdown after the input closes or times out.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// A watchdog on a node's standard input.
pub(crate) struct StdinWatchdog {
    /// Receives a message for each read. `None` if the watchdog is disabled.
    keep_alives: Option<mpsc::Receiver<()>>,
    /// Dropped when the node has left.
    node_alive: Arc<()>,
}

impl StdinWatchdog {
    /// Watches standard input if `is_enabled`. The process then exits after the input closes, by force if necessary: a
    /// node can block on writing its log if no one reads it any more.
    pub(crate) fn new(is_enabled: bool) -> StdinWatchdog {
        if !is_enabled {
            return StdinWatchdog { keep_alives: None, node_alive: Arc::default() };
        }
        let (sender, keep_alive_rx) = sync_channel(1);
        let watchdog = StdinWatchdog::read(std::io::stdin(), sender);
        let node_alive = Arc::downgrade(&watchdog.node_alive);
        std::thread::spawn(move || {
            if is_stuck(&keep_alive_rx, &node_alive, KEEP_ALIVE_TIMEOUT, SHUTDOWN_TIMEOUT) {
                std::process::exit(1);
            }
        });
        watchdog
    }

    /// Reads the input until EOF on a dedicated thread, which may stay blocked until the process exits.
    fn read(mut input: impl Read + Send + 'static, sender: SyncSender<()>) -> StdinWatchdog {
        let (keep_alives, received) = mpsc::channel(1);
        std::thread::spawn(move || {
            let mut bytes = [0; 64];
            loop {
                match input.read(&mut bytes) {
                    Ok(0) => return,
                    // If a keep-alive is already pending, this one can be dropped.
                    Ok(_) => {
                        let _ = keep_alives.try_send(());
                        let _ = sender.try_send(());
                    }
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(_) => return,
                }
            }
        });
        StdinWatchdog { keep_alives: Some(received), node_alive: Arc::default() }
    }

    /// Waits until the input closes or times out.
    pub(crate) async fn expired(&mut self) {
        match &mut self.keep_alives {
            Some(keep_alives) => while let Ok(Some(())) = timeout(KEEP_ALIVE_TIMEOUT, keep_alives.recv()).await {},
            None => std::future::pending().await,
        }
    }
}

/// Waits until the input closes or times out, and then for the shutdown timeout. Returns true if the node is still
/// running.
fn is_stuck(
    receiver: &Receiver<()>,
    node_alive: &Weak<()>,
    keep_alive_timeout: Duration,
    shutdown_timeout: Duration,
) -> bool {
    while receiver.recv_timeout(keep_alive_timeout).is_ok() {}
    std::thread::sleep(shutdown_timeout);
    node_alive.strong_count() > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watchdog(input: impl Read + Send + 'static) -> StdinWatchdog {
        StdinWatchdog::read(input, sync_channel(1).0)
    }

    #[tokio::test]
    async fn the_watchdog_fires_when_the_input_closes() {
        let mut watchdog = watchdog(&b"\n\n"[..]);
        let result = timeout(KEEP_ALIVE_TIMEOUT / 2, watchdog.expired()).await;
        assert!(result.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_watchdog_fires_after_the_keep_alive_timeout() {
        let (input, _open) = std::io::pipe().unwrap();
        let mut watchdog = watchdog(input);
        let result = timeout(KEEP_ALIVE_TIMEOUT * 2, watchdog.expired()).await;
        assert!(result.is_ok());
    }

    #[test]
    fn a_node_still_running_after_the_shutdown_timeout_is_stuck() {
        let (node_alive, receiver) = (Arc::new(()), sync_channel(1).1);
        assert!(is_stuck(&receiver, &Arc::downgrade(&node_alive), KEEP_ALIVE_TIMEOUT, Duration::ZERO));
    }

    #[test]
    fn a_node_that_has_left_is_not_stuck() {
        let receiver = sync_channel(1).1;
        assert!(!is_stuck(&receiver, &Weak::new(), KEEP_ALIVE_TIMEOUT, Duration::ZERO));
    }
}
