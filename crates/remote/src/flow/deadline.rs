//! Deadlines from the time limits that programs give.

use std::time::Duration;

use tokio::time::Instant;

/// Stands for longer time limits, which would overflow an `Instant`.
const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

pub(crate) fn deadline_after(time_limit: Duration) -> Instant {
    Instant::now() + time_limit.min(TIMEOUT_MAX)
}
