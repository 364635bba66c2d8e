//! Unix timestamps. Times before the epoch saturate to zero.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The Unix time of `time`.
pub fn of(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The current Unix time.
pub fn now() -> Duration {
    of(SystemTime::now())
}

/// The current Unix time in milliseconds.
pub fn now_ms() -> u64 {
    now().as_millis() as u64
}

/// The current Unix time in microseconds.
pub fn now_us() -> u64 {
    now().as_micros() as u64
}
