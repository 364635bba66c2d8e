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
    stop_tx: oneshot::Sender<()>,
    history: oneshot::Receiver<RecordedVitals>,
}

impl VitalsSampler {
    /// Starts polling, and returns after the first sample, which is the baseline for transfer counts.
    pub(super) async fn start(cluster: &Cluster) -> VitalsSampler {
        let (started_tx, started_rx) = oneshot::channel::<()>();
        let (stop_tx, mut stop_rx) = oneshot::channel::<()>();
        let (sender, history) = oneshot::channel();
        let (route, cluster) = (cluster.route(), cluster.clone());
        let sampler = async move {
            let mut history = RecordedVitals::default();
            poll_vitals(&cluster, &mut history).await;
            drop(started_tx);
            loop {
                let is_last = tokio::select! {
                    () = sleep(Duration::from_millis(history.pause_ms())) => false,
                    _ = &mut stop_rx => true,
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
        let _ = started_rx.await;
        VitalsSampler { stop_tx, history }
    }

    /// Takes a final sample.
    pub(super) async fn finish(self) -> RecordedVitals {
        drop(self.stop_tx);
        self.history.await.unwrap_or_default()
    }
}

async fn poll_vitals(cluster: &Cluster, history: &mut RecordedVitals) {
    // If the client has lost its cluster, the recording of tasks gives the error.
    let Ok(samples) = cluster.vitals().await else { return };
    history.know(cluster.worker_ids());
    history.add(unix_time::now_ms(), samples);
}
