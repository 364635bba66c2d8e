//! Clock faults. A clock runs ahead of true time by the sum of its forward jumps, which are minutes long. Occasionally
//! a single reading is minutes behind.

use starling_core::ids::Time;

use crate::rng::Rng;

/// The longest jump, in microseconds.
const JUMP_US_MAX: u64 = 300_000_000;

/// The clock of one machine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    ahead_us: u64,
}

impl Clock {
    /// Moves the clock ahead by minutes.
    pub(crate) fn jump(&mut self, rng: &mut Rng) {
        self.ahead_us += rng.between(JUMP_US_MAX / 5, JUMP_US_MAX);
    }

    /// The reading at this true time.
    pub(crate) fn time(self, now: u64) -> Time {
        Time(now + self.ahead_us)
    }

    /// A reading that has regressed by up to 5 minutes.
    pub(crate) fn time_with_regression(self, now: u64, rng: &mut Rng) -> Time {
        Time((now + self.ahead_us).saturating_sub(rng.between(1, JUMP_US_MAX)))
    }
}
