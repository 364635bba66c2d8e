//! Serves the links to the actors of the leader.

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::ids::Term;
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Budget, Link};

use starling_link::{Decoding, Encoding, MessageReceiver, Outbox, Welcome, encode_one, next_messages};

/// The number of requests that a new link to an actor costs.
const REGISTRATION_UNITS: usize = 20;

/// Waits until the node that has opened a link may register once more.
pub(super) async fn pace_registration(link: &Link) {
    link.rx.account().spend(Budget::Requests, REGISTRATION_UNITS).await;
}

/// Answers the first message of a link with `welcome`, and then serves both directions until the link is closed. It
/// sends the messages of `outbox`, and puts received messages into `inbox` as `input` wraps them. The caller has to
/// report that the link is closed. Messages for which `is_question` is true are taken at a limited rate.
pub(super) async fn serve<Said, Heard, I>(
    link: Link,
    term: Term,
    welcome: Welcome,
    outbox: &Outbox<Said>,
    inbox: &Inbox<I>,
    is_question: impl Fn(&Heard) -> bool,
    input: impl Fn(Vec<Heard>) -> I,
) where
    Said: Serialize + Send + 'static,
    Heard: DeserializeOwned,
{
    let codec = (Encoding::plain(), Decoding::plain());
    serve_while_allowed(link, codec, term, welcome, outbox, inbox, is_question, |messages| Some(input(messages))).await;
}

/// As [`serve`], in this encoding, and closes the link when `input` refuses messages.
pub(super) async fn serve_while_allowed<Said, Heard, I>(
    link: Link,
    (encoding, decoding): (Encoding<Said>, Decoding<Heard>),
    term: Term,
    welcome: Welcome,
    outbox: &Outbox<Said>,
    inbox: &Inbox<I>,
    is_question: impl Fn(&Heard) -> bool,
    input: impl Fn(Vec<Heard>) -> Option<I>,
) where
    Said: Serialize + Send + 'static,
    Heard: DeserializeOwned,
{
    let Ok(frame) = encode_one(&welcome) else { return };
    // The message may name all tasks, and the link may last long.
    drop(welcome);
    if link.tx.send(frame).await.is_ok() {
        outbox.start_in(encoding, link.tx, term);
        let account = link.rx.account().clone();
        let mut messages = MessageReceiver::new_in(decoding, link.rx, term);
        while let Some(messages) = next_messages(&mut messages, link.peer).await {
            let questions = messages.iter().filter(|message| is_question(message)).count();
            if questions > 0 {
                account.spend(Budget::Requests, questions).await;
            }
            let Some(input) = input(messages) else { return };
            inbox.extend_when_free([input]).await;
        }
    }
}
