//! Encodes the snapshots of one actor on its thread, and hands them to the replicator.

use std::any::{Any, type_name};

use bytes::Bytes;
use starling_client::Snapshot;
use starling_remote::SNAPSHOT_BYTES_MAX;
use tokio::sync::watch;

use super::state_codec::StateCodec;
use crate::node::snapshots::{ActorSnapshot, Progress};

pub(super) struct SnapshotWriter {
    pub(super) codec: StateCodec,
    pub(super) latest: watch::Sender<ActorSnapshot>,
    pub(super) flush_requests: watch::Receiver<u64>,
}

impl SnapshotWriter {
    /// Takes a snapshot of an actor of type `A`, which covers the outcomes of its handlers up to the number `answers`.
    /// Returns its size in bytes, or the reason why it cannot be stored.
    pub(super) fn take<A: Snapshot>(&mut self, actor: &dyn Any, answers: u64) -> Result<usize, String> {
        let actor =
            actor.downcast_ref::<A>().ok_or_else(|| format!("the actor is not of type {}", type_name::<A>()))?;
        let flush = *self.flush_requests.borrow();
        let encoded = self.codec.encode(&actor.snapshot());
        let state = encoded.map_err(|error| format!("{} cannot be encoded: {error}", type_name::<A::State>()))?;
        self.publish(state, answers, flush)
    }

    fn publish(&self, state: Bytes, answers: u64, flush: u64) -> Result<usize, String> {
        let bytes = state.len();
        if bytes > SNAPSHOT_BYTES_MAX {
            return Err(format!("it is too large, with {bytes} bytes and a limit of {SNAPSHOT_BYTES_MAX}"));
        }
        let has_changed = self.latest.borrow().state.as_ref() != Some(&state);
        self.latest.send_if_modified(|latest| {
            if has_changed {
                latest.state = Some(state);
            }
            let progress = Progress { changes: latest.progress.changes + u64::from(has_changed), answers, flush };
            std::mem::replace(&mut latest.progress, progress) != progress
        });
        Ok(bytes)
    }
}
