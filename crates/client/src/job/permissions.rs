//! Permission checks for clients with a viewer ticket. The scheduler disconnects a viewer that exceeds its permissions,
//! so forbidden calls fail early, on the client.

use starling_core::ids::JobId;
use starling_core::protocol::ClientMessage;
use starling_link::forbidden_to_viewers;
use starling_runtime::task::ClientError;

use super::JobClient;

/// The placeholder job id of a viewer, which has no job.
pub(crate) const NO_JOB: JobId = JobId(u32::MAX);

impl JobClient {
    /// Fails for a viewer. `name` is the call that it has tried.
    pub(super) fn check_not_viewer(&self, name: &'static str) -> Result<(), ClientError> {
        if !self.is_viewer {
            return Ok(());
        }
        let problem = "a viewer ticket only shows the cluster's state: use a client ticket".to_owned();
        Err(ClientError::BadOptions { name, problem })
    }

    /// Fails if this client may not send the message.
    pub(super) fn check_allowed(&self, message: &ClientMessage) -> Result<(), ClientError> {
        forbidden_to_viewers(message).map_or(Ok(()), |name| self.check_not_viewer(name))
    }
}
