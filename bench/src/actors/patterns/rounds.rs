//! Runs concurrent callers for the time of a round, and counts their calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::{Reply, Round};

/// Identifies one call of one caller.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) caller: usize,
    /// The number of this caller's earlier calls, in all rounds.
    pub(super) number: u64,
}

impl Call {
    /// A number below `count` that looks random, and is the same for every system.
    pub(super) fn pick(self, count: usize) -> usize {
        let seed = self.number + ((self.caller as u64) << 32);
        (seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) as usize % count
    }
}

/// Answers requests for rounds until standard input closes.
///
/// Each caller is a tokio task, like the request handler of a web server, and makes one call after the other. After each
/// round, and outside its time, `check` gets the number of all calls so far.
pub(super) async fn serve<F: Future<Output = anyhow::Result<()>> + Send>(
    callers: usize,
    operations_per_call: usize,
    call: impl Fn(Call) -> F + Copy + Send + 'static,
    check: impl AsyncFn(u64) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut calls_made = vec![0; callers];
    Reply::Ready.print();
    for line in std::io::stdin().lines() {
        let round: Round = serde_json::from_str(&line?)?;
        measure_calls(&mut calls_made, round.warm_up, call).await?;
        let calls_per_second = measure_calls(&mut calls_made, round.duration, call).await?;
        check(calls_made.iter().sum()).await?;
        Reply::Rate(calls_per_second * operations_per_call as f64).print();
    }
    Ok(())
}

/// Runs a caller for each element of `calls_made`, and returns the calls per second. The time lasts until the last call
/// has ended.
async fn measure_calls<F: Future<Output = anyhow::Result<()>> + Send>(
    calls_made: &mut [u64],
    duration: Duration,
    call: impl Fn(Call) -> F + Copy + Send + 'static,
) -> anyhow::Result<f64> {
    let is_over = Arc::new(AtomicBool::new(false));
    let started = Instant::now();
    let mut tasks = Vec::new();
    for (caller, mut number) in calls_made.iter().copied().enumerate() {
        let is_over = Arc::clone(&is_over);
        tasks.push(tokio::spawn(async move {
            loop {
                call(Call { caller, number }).await?;
                number += 1;
                if is_over.load(Ordering::Relaxed) {
                    return anyhow::Ok(number);
                }
                // A call that never waits must not keep the other callers from running.
                tokio::task::coop::consume_budget().await;
            }
        }));
    }
    // The runtime's timers would depend on its busy workers.
    std::thread::sleep(duration);
    is_over.store(true, Ordering::Relaxed);
    let calls_before: u64 = calls_made.iter().sum();
    for (task, calls) in tasks.into_iter().zip(&mut *calls_made) {
        *calls = task.await??;
    }
    let calls = calls_made.iter().sum::<u64>() - calls_before;
    Ok(calls as f64 / started.elapsed().as_secs_f64())
}

/// Lets one caller wait until its one-way messages have arrived. The alignment gives each its own cache lines.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Arrivals {
    missing: AtomicUsize,
    complete: Notify,
}

impl Arrivals {
    /// Runs `send`, and waits for this number of calls of [`record`](Arrivals::record).
    pub(super) async fn wait_for(
        &self,
        count: usize,
        send: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        self.missing.store(count, Ordering::Release);
        send.await?;
        self.complete.notified().await;
        Ok(())
    }

    pub(super) fn record(&self) {
        if self.missing.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.complete.notify_one();
        }
    }
}
