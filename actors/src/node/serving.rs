//! Serves the links to the actors of the leader.

use std::time::{Duration, Instant};

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::ids::Term;
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Budget, Link};

use starling_link::{MessageReceiver, Outbox, Welcome, encode_one, next_messages};

/// The rate-limit cost of a new link to an actor, in requests.
const REGISTRATION_COST: usize = 20;
/// The time for one frame after which the other tasks of the thread get a turn.
const YIELD_AFTER: Duration = Duration::from_micros(500);

/// Waits until the peer's rate limit allows another registration.
pub(super) async fn throttle_registration(link: &Link) {
    link.rx.account().spend(Budget::Requests, REGISTRATION_COST).await;
}

/// Answers the first message of a link with `welcome`, and then serves both directions until the link is closed. It
/// sends the messages of `outbox`, and puts received messages into `inbox` as `to_input` wraps them. The caller has to
/// report that the link is closed. Messages for which `is_rate_limited` is true are rate-limited.
pub(super) async fn serve<Sent, Received, I>(
    link: Link,
    term: Term,
    welcome: Welcome,
    outbox: &Outbox<Sent>,
    inbox: &Inbox<I>,
    is_rate_limited: impl Fn(&Received) -> bool,
    to_input: impl Fn(Vec<Received>) -> I,
) where
    Sent: Serialize + Send + 'static,
    Received: DeserializeOwned,
{
    serve_while_allowed(link, term, welcome, outbox, inbox, is_rate_limited, |messages| Some(to_input(messages))).await;
}

/// As [`serve`], but closes the link when `to_input` refuses messages.
pub(super) async fn serve_while_allowed<Sent, Received, I>(
    link: Link,
    term: Term,
    welcome: Welcome,
    outbox: &Outbox<Sent>,
    inbox: &Inbox<I>,
    is_rate_limited: impl Fn(&Received) -> bool,
    to_input: impl Fn(Vec<Received>) -> Option<I>,
) where
    Sent: Serialize + Send + 'static,
    Received: DeserializeOwned,
{
    let Ok(frame) = encode_one(&welcome) else { return };
    // The message may name all tasks, and the link may last long.
    drop(welcome);
    if link.tx.send(frame).await.is_ok() {
        outbox.start(link.tx, term);
        let account = link.rx.account().clone();
        let mut messages = MessageReceiver::new(link.rx, term);
        while let Some(messages) = next_messages(&mut messages, link.peer).await {
            let limited_count = messages.iter().filter(|message| is_rate_limited(message)).count();
            if limited_count > 0 {
                account.spend(Budget::Requests, limited_count).await;
            }
            let Some(input) = to_input(messages) else { return };
            let started = Instant::now();
            inbox.extend_when_free([input]).await;
            // The actor may have run on this thread. Tokio's budget counts frames, and not the time that each takes.
            if started.elapsed() > YIELD_AFTER {
                tokio::task::yield_now().await;
            }
        }
    }
}
