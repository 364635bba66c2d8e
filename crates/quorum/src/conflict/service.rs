//! Records for how long a cluster has served without an outage.
//!
//! Members pass the span on, so it outlasts elections and rolling restarts. It is never stored, so it ends when all
//! members stop. It needs no wall clock.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The time since the last outage.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ServiceSpan {
    pub(super) length: Duration,
    /// The time since a quorum was last seen.
    silence: Duration,
}

pub(crate) struct ServiceRecord {
    /// The silence that ends a span.
    outage: Duration,
    /// The span as it was at an instant.
    last: Mutex<Option<(ServiceSpan, Instant)>>,
}

impl ServiceRecord {
    pub(crate) fn new(outage: Duration) -> ServiceRecord {
        ServiceRecord { outage, last: Mutex::default() }
    }

    /// `None` during an outage, and until this node has heard from its cluster.
    pub(crate) fn span(&self) -> Option<ServiceSpan> {
        self.advance(*self.last.lock(), Instant::now())
    }

    /// Records that the cluster has a quorum now.
    pub(crate) fn confirm(&self) {
        self.merge(ServiceSpan::default());
    }

    /// Adds what another member knows.
    pub(crate) fn merge(&self, theirs: ServiceSpan) {
        let mut last = self.last.lock();
        let now = Instant::now();
        let own = self.advance(*last, now).unwrap_or(theirs);
        *last = Some((
            ServiceSpan { length: own.length.max(theirs.length), silence: own.silence.min(theirs.silence) },
            now,
        ));
    }

    fn advance(&self, last: Option<(ServiceSpan, Instant)>, now: Instant) -> Option<ServiceSpan> {
        let (span, at) = last?;
        let silence = span.silence.saturating_add(now - at);
        (silence < self.outage).then(|| ServiceSpan { length: span.length.saturating_add(now - at), silence })
    }
}
