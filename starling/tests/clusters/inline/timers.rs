//! The timers of inline actors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use starling::EndReason;

use super::tally::{Step, ring};
use super::till::until;
use crate::common::with_timeout;

const DELAY: Duration = Duration::from_millis(20);

#[tokio::test]
async fn a_timer_fires_after_its_delay() {
    let (_node, [tally], shared) = ring().await;
    tally.send(Step::CountAfter(Duration::MAX)).await.unwrap();
    let started = Instant::now();
    tally.send(Step::CountAfter(DELAY)).await.unwrap();
    until(|| shared.count() == 1).await;
    assert!(started.elapsed() >= DELAY);
}

#[tokio::test]
async fn an_interval_repeats_and_does_not_keep_its_actor_alive() {
    let (_node, [tally], shared) = ring().await;
    tally.send(Step::CountEvery(Duration::from_millis(1))).await.unwrap();
    until(|| shared.count() >= 3).await;
    let last_count = tally.send(Step::Stop).await.unwrap();
    until(|| Arc::strong_count(&shared) == 1).await;
    assert_eq!(shared.count(), last_count);
}

#[tokio::test]
async fn a_panic_in_a_timer_ends_the_actor() {
    let (_node, [tally], _) = ring().await;
    tally.send(Step::PanicAfter(DELAY)).await.unwrap();
    let reason = with_timeout(tally.end_reason()).await;
    assert!(matches!(reason, Ok(EndReason::Panicked { .. })), "{reason:?}");
}
