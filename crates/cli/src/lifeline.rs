//! Standard input as the sign that somebody still wants a node. The nodes of `node ssh` end with their connection this
//! way, and so does a node whose connection was cut without a word.

use std::io::{ErrorKind, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

/// The longest silence on the input.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The longest time that a node may take to leave after that.
const LEAVING_MAX: Duration = Duration::from_secs(30);

/// The input of a running node.
pub(super) struct Lifeline {
    /// Has a message after each input. `None` if the node runs without it.
    signs: Option<mpsc::Receiver<()>>,
    /// Dropped when the node has left.
    node: Arc<()>,
}

impl Lifeline {
    /// Watches standard input if it `is_used`. The process then ends in any case when the input has: a node can be stuck
    /// in writing its log if nobody reads that any more.
    pub(super) fn new(is_used: bool) -> Lifeline {
        if !is_used {
            return Lifeline { signs: None, node: Arc::default() };
        }
        let (heard, guarded) = sync_channel(1);
        let lifeline = Lifeline::read(std::io::stdin(), heard);
        let node = Arc::downgrade(&lifeline.node);
        std::thread::spawn(move || {
            if is_stuck(&guarded, &node, SILENCE_MAX, LEAVING_MAX) {
                std::process::exit(1);
            }
        });
        lifeline
    }

    /// Reads the input to its end on a thread of its own, which a blocked read keeps until the process ends.
    fn read(mut input: impl Read + Send + 'static, heard: SyncSender<()>) -> Lifeline {
        let (signs, received) = mpsc::channel(1);
        std::thread::spawn(move || {
            let mut bytes = [0; 64];
            loop {
                match input.read(&mut bytes) {
                    Ok(0) => return,
                    // A sign that nobody has taken yet is as good as this one.
                    Ok(_) => {
                        let _ = signs.try_send(());
                        let _ = heard.try_send(());
                    }
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(_) => return,
                }
            }
        });
        Lifeline { signs: Some(received), node: Arc::default() }
    }

    /// Waits until the input has ended or is silent for too long.
    pub(super) async fn ends(&mut self) {
        match &mut self.signs {
            Some(signs) => while let Ok(Some(())) = timeout(SILENCE_MAX, signs.recv()).await {},
            None => std::future::pending().await,
        }
    }
}

/// Waits until nothing is heard any more, and then for as long as a node may take to leave. Returns true if the node is
/// still there.
fn is_stuck(heard: &Receiver<()>, node: &Weak<()>, silence_max: Duration, leaving_max: Duration) -> bool {
    while heard.recv_timeout(silence_max).is_ok() {}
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
    async fn a_lifeline_ends_with_its_input() {
        let mut lifeline = lifeline(&b"\n\n"[..]);
        let ended = timeout(SILENCE_MAX / 2, lifeline.ends()).await;
        assert!(ended.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_lifeline_ends_with_a_long_silence() {
        let (input, _open) = std::io::pipe().unwrap();
        let mut lifeline = lifeline(input);
        let ended = timeout(SILENCE_MAX * 2, lifeline.ends()).await;
        assert!(ended.is_ok());
    }

    #[test]
    fn a_node_that_is_there_long_after_its_input_is_stuck() {
        let (node, heard) = (Arc::new(()), sync_channel(1).1);
        assert!(is_stuck(&heard, &Arc::downgrade(&node), SILENCE_MAX, Duration::ZERO));
    }

    #[test]
    fn a_node_that_has_left_is_not_stuck() {
        let heard = sync_channel(1).1;
        assert!(!is_stuck(&heard, &Weak::new(), SILENCE_MAX, Duration::ZERO));
    }
}
