//! Estimates how many threads a job uses, for fair sharing.
//!
//! The scheduler does not see tasks start, and learns a run time only on completion. Usage therefore has two terms. An
//! assigned task *claims* its expected run time, up to [`WINDOW_US`]. A finished task adds to the *recent* run time,
//! which decays exponentially with the same time constant. The sum is `WINDOW_US` per thread that the job keeps busy:
//! mostly claims if its tasks are long, and mostly recent run time if they are short.

use crate::ids::Time;
use crate::share::Weight;

use super::record::ProcessingPhase;

/// The time between two steps of the decay, in microseconds.
const STEP_US: u64 = 1 << 16;

/// Each step removes `1 / WINDOW_STEPS` of the recent run time.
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

/// The claim of a task that will first wait on its worker, scaled by the fraction of that time in which it runs.
/// Otherwise a job whose tasks wait for long ones would appear to have its share.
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
pub(super) struct JobUsage {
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

impl JobUsage {
    /// Adds a finished task's run time, minus the part that its claim already covered.
    pub(super) fn add_run(&mut self, now: Time, run_us: u64, measured_us: Option<u64>) {
        let claim_us = claim_us(ProcessingPhase::Started, measured_us);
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
