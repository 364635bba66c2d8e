//! The metrics of an actor that only forwards calls, as the proxy of a Python actor does.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::actors::Actors;
use crate::hosting::hosted::HostedActor;
use crate::mailbox::metrics::HandlerStats;

/// The type and the handling times of the object behind a proxy. The proxy's own times would include the object's queue.
#[derive(Default)]
pub struct ProxyMetrics {
    type_name: OnceLock<String>,
    stats: HandlerStats,
}

impl ProxyMetrics {
    /// Sets the name of the object's type. Later calls are ignored.
    pub fn set_type_name(&self, type_name: String) {
        self.type_name.get_or_init(|| type_name);
    }

    /// Counts a call that has ended. Only one thread may call this.
    pub fn record(&self, handling_time: Duration) {
        self.stats.record(Some((handling_time, 1)));
    }
}

impl Actors {
    /// Reports these metrics for the local holder of a name, in place of its own.
    #[doc(hidden)]
    pub fn report_as_proxy(&self, name: &str, metrics: Arc<ProxyMetrics>) {
        if let Some(hosted) = self.table().holder(name) {
            hosted.proxy_metrics.get_or_init(|| metrics);
        }
    }
}

impl HostedActor {
    pub(crate) fn reported_type_name(&self) -> &str {
        self.proxy_metrics.get().and_then(|proxy| proxy.type_name.get()).map_or(self.type_name, String::as_str)
    }

    pub(crate) fn reported_stats(&self) -> &HandlerStats {
        self.proxy_metrics.get().map_or(&self.status.stats, |proxy| &proxy.stats)
    }
}
