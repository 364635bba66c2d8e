//! Sampling profiles of running tasks. The client queries workers directly, and they need no free thread to answer.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use starling_core::ids::NodeId;
use starling_runtime::profile::{DURATION_MAX, Profile, ProfileTable};
use starling_runtime::task::ClientError;

use super::{Cluster, Scope};
use starling_link::{Hello, question};

/// The time that a worker is allowed for symbolizing stacks after the last sample.
const SYMBOLIZE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that the scheduler is allowed for naming the functions of tasks that could not be sampled.
const LABELS_TIMEOUT: Duration = Duration::from_secs(5);

/// The reasons why there is no profile. No task is affected.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// The worker list is unavailable, or the named worker does not exist.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The duration is out of range.
    #[error("a profile cannot last {0} s: use more than 0 and at most {max} s", max = DURATION_MAX.as_secs())]
    Seconds(f32),
    /// No worker has answered, for this reason.
    #[error("no worker returned a profile: {0}")]
    NoAnswer(String),
}

impl Cluster {
    /// Samples the stacks of running tasks for up to 30 seconds. `node` selects one worker, and `None` all of them.
    /// Tasks of all clients are sampled, including blocked tasks.
    ///
    /// A worker that is already being profiled returns the profile in progress, which may be longer or shorter.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # async fn run(cluster: Cluster) -> Result<(), starling_client::ProfileError> {
    /// for stack in cluster.profile(None, 5.0).await?.stacks {
    ///     println!("{} samples of {}: {}", stack.samples, stack.function, stack.frames.join(" > "));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `node` has no worker, the time is out of its bounds, or no worker answers.
    pub async fn profile(&self, node: Option<NodeId>, seconds: f32) -> Result<Profile, ProfileError> {
        let ms = milliseconds(seconds)?;
        let mut nodes: Vec<NodeId> = self.client.workers().values().map(|info| info.node).collect();
        if let Some(selected) = node {
            nodes.retain(|node| *node == selected);
            if nodes.is_empty() {
                return Err(self.client.no_such_worker(&selected.to_string()).into());
            }
        }
        let (mesh, hello) = (self.client.mesh(), Hello::Profile { ms });
        // Another client may have asked for the longest profile a moment ago.
        let time_limit = DURATION_MAX + SYMBOLIZE_TIMEOUT;
        let requests = nodes.iter().map(|node| question::ask_within::<ProfileTable>(time_limit, mesh, *node, &hello));
        let (mut profile, mut reply_count, mut last_error) = (Profile::default(), 0, None);
        for reply in join_all(requests).await {
            match reply {
                Ok(table) => {
                    reply_count += 1;
                    profile = profile.with(table.into_stacks());
                }
                // A worker may leave in the meantime.
                Err(error) => last_error = Some(error),
            }
        }
        match last_error {
            Some(error) if reply_count == 0 => Err(ProfileError::NoAnswer(error.to_string())),
            _ => Ok(self.name_unsampled_tasks(profile).await),
        }
    }

    /// Replaces the ids of the tasks that could not be sampled by their functions, which only the scheduler knows.
    async fn name_unsampled_tasks(&self, mut profile: Profile) -> Profile {
        if profile.stacks.iter().all(|stack| stack.unsampled_task().is_none()) {
            return profile;
        }
        let processing = tokio::time::timeout(LABELS_TIMEOUT, self.processing(Scope::All)).await;
        let Ok(Ok(by_node)) = processing else { return profile };
        let labels: BTreeMap<String, String> =
            by_node.into_values().flatten().map(|(task, label)| (task.to_string(), label)).collect();
        for stack in &mut profile.stacks {
            if let Some(label) = stack.unsampled_task().and_then(|task| labels.get(task)) {
                *stack = stack.with_label(label);
            }
        }
        Profile::of(profile.stacks)
    }

    /// The node of the worker with this name, or with an id that begins with it.
    ///
    /// # Errors
    /// [`ClientError::NoSuchWorker`] or [`ClientError::AmbiguousWorker`] if the name fits no worker or several.
    pub fn find_worker(&self, name: &str) -> Result<NodeId, ClientError> {
        let found = self.client.find(&[name.to_owned()])?;
        let workers = self.client.workers();
        let info = found.first().and_then(|worker| workers.get(worker));
        info.map(|info| info.node).ok_or_else(|| self.client.no_such_worker(name))
    }
}

fn milliseconds(seconds: f32) -> Result<u32, ProfileError> {
    // NaN fails this check too.
    let is_allowed = seconds > 0.0 && seconds <= DURATION_MAX.as_secs_f32();
    is_allowed.then_some(((seconds * 1000.0) as u32).max(1)).ok_or(ProfileError::Seconds(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_duration_is_converted_to_milliseconds() {
        assert_eq!(milliseconds(2.5).unwrap(), 2500);
    }

    #[test]
    fn a_nan_duration_is_rejected() {
        assert!(milliseconds(f32::NAN).is_err());
    }

    #[test]
    fn a_time_beyond_the_bound_is_refused_with_the_bound() {
        let text = milliseconds(31.0).unwrap_err().to_string();
        assert_eq!(text, "a profile cannot last 31 s: use more than 0 and at most 30 s");
    }
}
