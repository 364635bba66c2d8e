//! Samples worker metrics while a performance report is being recorded.

use std::time::Duration;

use starling_page::vitals::RecordedVitals;
use starling_runtime::unix_time;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::cluster::Cluster;
use starling_link::background::spawn_on;

/// A background task that polls the workers. Dropping this stops it.
pub(super) struct VitalsSampler {
    goes_on: oneshot::Sender<()>,
    history: oneshot::Receiver<RecordedVitals>,
}

impl VitalsSampler {
    /// Starts polling, and returns after the first sample, which is the baseline for transfer counts.
    pub(super) async fn start(cluster: &Cluster) -> VitalsSampler {
        let (begins, has_begun) = oneshot::channel::<()>();
        let (goes_on, mut ended) = oneshot::channel::<()>();
        let (sender, history) = oneshot::channel();
        let (route, cluster) = (cluster.route(), cluster.clone());
        let sampler = async move {
            let mut history = RecordedVitals::default();
            poll_vitals(&cluster, &mut history).await;
            drop(begins);
            loop {
                let is_last = tokio::select! {
                    () = sleep(Duration::from_millis(history.pause_ms())) => false,
                    _ = &mut ended => true,
                };
                if sender.is_closed() {
                    return;
                }
                poll_vitals(&cluster, &mut history).await;
                if is_last {
                    break;
                }
            }
            // The caller may end the client as soon as it has the answer.
            drop(cluster);
            let _ = sender.send(history);
        };
        // On the client's runtime, the task also runs while the work blocks its thread.
        match route {
            Some(route) => drop(spawn_on(&route.runtime, sampler)),
            None => drop(sampler),
        }
        let _ = has_begun.await;
        VitalsSampler { goes_on, history }
    }

    /// Takes a final sample.
    pub(super) async fn finish(self) -> RecordedVitals {
        drop(self.goes_on);
        self.history.await.unwrap_or_default()
    }
}

async fn poll_vitals(cluster: &Cluster, history: &mut RecordedVitals) {
    // If the client has lost its cluster, the recording of tasks gives the error.
    let Ok(answers) = cluster.vitals().await else { return };
    history.know(cluster.worker_ids());
    history.add(unix_time::now_ms(), answers);
}
