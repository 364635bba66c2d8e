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
pub(super) struct Lifeline {
    /// Receives a message for each read. `None` if the watchdog is disabled.
    keep_alives: Option<mpsc::Receiver<()>>,
    /// Dropped when the node has left.
    node: Arc<()>,
}

impl Lifeline {
    /// Watches standard input if `is_used`. The process then exits after the input closes, by force if necessary: a
    /// node can block on writing its log if no one reads it any more.
    pub(super) fn new(is_used: bool) -> Lifeline {
        if !is_used {
            return Lifeline { keep_alives: None, node: Arc::default() };
        }
        let (sender, guarded) = sync_channel(1);
        let lifeline = Lifeline::read(std::io::stdin(), sender);
        let node = Arc::downgrade(&lifeline.node);
        std::thread::spawn(move || {
            if is_stuck(&guarded, &node, KEEP_ALIVE_TIMEOUT, SHUTDOWN_TIMEOUT) {
                std::process::exit(1);
            }
        });
        lifeline
    }

    /// Reads the input until EOF on a dedicated thread, which may stay blocked until the process exits.
    fn read(mut input: impl Read + Send + 'static, sender: SyncSender<()>) -> Lifeline {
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
        Lifeline { keep_alives: Some(received), node: Arc::default() }
    }

    /// Waits until the input closes or times out.
    pub(super) async fn ends(&mut self) {
        match &mut self.keep_alives {
            Some(keep_alives) => while let Ok(Some(())) = timeout(KEEP_ALIVE_TIMEOUT, keep_alives.recv()).await {},
            None => std::future::pending().await,
        }
    }
}

/// Waits until the input closes or times out, and then for the shutdown timeout. Returns true if the node is still
/// running.
fn is_stuck(receiver: &Receiver<()>, node: &Weak<()>, silence_max: Duration, leaving_max: Duration) -> bool {
    while receiver.recv_timeout(silence_max).is_ok() {}
    std::thread::sleep(leaving_max);
    node.strong_count() > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lifeline(input: impl Read + Send + 'static) -> Lifeline {
        Lifeline::read(input, sync_channel(1).0)
    }

    #[tokio::test]
    async fn the_watchdog_fires_when_the_input_closes() {
        let mut lifeline = lifeline(&b"\n\n"[..]);
        let ended = timeout(KEEP_ALIVE_TIMEOUT / 2, lifeline.ends()).await;
        assert!(ended.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_watchdog_fires_after_the_keep_alive_timeout() {
        let (input, _open) = std::io::pipe().unwrap();
        let mut lifeline = lifeline(input);
        let ended = timeout(KEEP_ALIVE_TIMEOUT * 2, lifeline.ends()).await;
        assert!(ended.is_ok());
    }

    #[test]
    fn a_node_still_running_after_the_shutdown_timeout_is_stuck() {
        let (node, receiver) = (Arc::new(()), sync_channel(1).1);
        assert!(is_stuck(&receiver, &Arc::downgrade(&node), KEEP_ALIVE_TIMEOUT, Duration::ZERO));
    }

    #[test]
    fn a_node_that_has_left_is_not_stuck() {
        let receiver = sync_channel(1).1;
        assert!(!is_stuck(&receiver, &Weak::new(), KEEP_ALIVE_TIMEOUT, Duration::ZERO));
    }
}
