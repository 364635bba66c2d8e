//! The estimate of how many threads a job uses.
//!
//! The scheduler does not see tasks begin, and hears of a run time only at the end. So usage has two parts. An assigned
//! task *claims* its expected run time, up to [`WINDOW_US`]. A finished task adds to the *recent* run time, which decays
//! exponentially with the same time constant. Together they come to `WINDOW_US` for each thread that the job keeps
//! busy: by claims if its tasks are long, and by run time if they are short.

use crate::ids::Time;
use crate::share::Weight;

use super::record::ProcessingPhase;

/// The time between two steps of the decay, in microseconds.
const STEP_US: u64 = 1 << 16;

/// Each step takes away one in this many parts.
const WINDOW_STEPS: u64 = 32;

/// The usage of one busy thread, and the time over which usage is averaged: about two seconds.
pub(super) const WINDOW_US: u64 = STEP_US * WINDOW_STEPS;

/// The claim of a task with this mean run time. A function that never ran may take hours, so it claims a whole thread.
pub(super) fn claim_us(phase: ProcessingPhase, measured_us: Option<u64>) -> u32 {
    if phase == ProcessingPhase::Suspended {
        return 0;
    }
    measured_us.map_or(WINDOW_US, |run_us| run_us.clamp(1, WINDOW_US)) as u32
}

/// The claim of a task that will first wait at its worker. It claims only for the part of its stay in which it runs.
/// Otherwise a job whose tasks wait behind long ones would seem to have its share.
#[inline]
pub(super) fn waiting_claim_us(measured_us: Option<u64>, wait_us: impl FnOnce() -> u64) -> u32 {
    let claim_us = claim_us(ProcessingPhase::Sent, measured_us);
    match measured_us {
        // The claims of shorter tasks hardly count.
        Some(run_us) if run_us > STEP_US => (u64::from(claim_us) * run_us).div_ceil(run_us + wait_us()) as u32,
        _ => claim_us,
    }
}

/// A job's weight and its use of threads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) weight: Weight,
    /// The sum of the claims of all and only the tasks in state processing.
    pub(super) claimed_us: u64,
    /// The run time of all finished tasks.
    pub(super) run_us: u64,
    /// The time when a task was last assigned; before that, when the first one was queued.
    pub(super) served_at: Option<Time>,
    recent_us: u64,
    /// The step up to which `recent_us` has decayed.
    step: u64,
}

impl Usage {
    /// Counts a finished task, as far as the claim for this mean run time has not counted it.
    pub(super) fn add_run(&mut self, now: Time, run_us: u64, measured_us: Option<u64>) {
        let claim_us = claim_us(ProcessingPhase::Begun, measured_us);
        self.decay(now);
        self.run_us = self.run_us.saturating_add(run_us);
        let unclaimed_us = run_us.saturating_mul(WINDOW_US - u64::from(claim_us)).div_ceil(WINDOW_US);
        self.recent_us = self.recent_us.saturating_add(unclaimed_us);
    }

    /// The usage at this time.
    pub(super) fn total_us(&mut self, now: Time) -> u64 {
        self.decay(now);
        self.recent_us.saturating_add(self.claimed_us)
    }

    fn decay(&mut self, now: Time) {
        let step = now.0 / STEP_US;
        while self.step < step && self.recent_us > 0 {
            self.recent_us -= self.recent_us.div_ceil(WINDOW_STEPS);
            self.step += 1;
        }
        self.step = step;
    }
}
