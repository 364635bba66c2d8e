//! Detects that this program was suspended, as when a laptop sleeps. The cluster then considers the client lost.

use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

/// The interval between polls of the clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest gap that counts. The cluster drops a job after 15 s of silence.
const GAP_MIN: Duration = Duration::from_secs(10);
/// The time for which a suspension is the likely cause of a loss.
const BLAME_PERIOD: Duration = Duration::from_secs(600);

static CLOCK: Mutex<Clock> = Mutex::new(Clock { polled_at: None, suspension: None });

struct Clock {
    /// The time of the last poll; `None` if the clock is not monitored.
    polled_at: Option<SystemTime>,
    /// The end and the length of the last gap between two polls.
    suspension: Option<(Instant, Duration)>,
}

/// Polls the clock forever.
pub(crate) async fn watch_for_suspensions() {
    CLOCK.lock().polled_at = Some(SystemTime::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        last_suspension();
    }
}

/// The length of a recent suspension.
pub(super) fn last_suspension() -> Option<Duration> {
    let Clock { polled_at, suspension } = &mut *CLOCK.lock();
    // The monotonic clock stands still while the machine sleeps.
    let now = SystemTime::now();
    let gap = now.duration_since(std::mem::replace(polled_at.as_mut()?, now)).unwrap_or_default();
    if gap >= GAP_MIN {
        *suspension = Some((Instant::now(), gap));
    }
    suspension.filter(|(end, _)| end.elapsed() < BLAME_PERIOD).map(|(_, length)| length)
}
