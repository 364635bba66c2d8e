//! Tells the Python program why its companion has no cluster.

use starling_actors::{ClusterError, NodeError};
use starling_link::LinkRefusal;
use starling_pyhost::companion::{Companion, JoinFailure};
use starling_runtime::mesh::MeshError;
use starling_runtime::secret::SecretError;

use crate::cluster::ticket_text::redact_tickets;
use crate::error::CliError;

/// The program raises the error as an exception, so it is not printed as well.
pub(crate) fn report(companion: &Companion, error: &CliError) {
    companion.refuse(code_of(error), &redact_tickets(&error.to_string()));
}

fn code_of(error: &CliError) -> JoinFailure {
    match error {
        CliError::Address(error) | CliError::Node(NodeError::Mesh(error)) => of_mesh(error),
        CliError::Cluster(error) => of_cluster(error),
        CliError::Secret(error) => of_secret(error),
        CliError::SchedulerFileTimeout { is_refused: true, .. }
        | CliError::Ticket(_)
        | CliError::ConflictingCredentials(_)
        | CliError::NeedsSecret(_)
        | CliError::InsecurePython
        | CliError::Node(NodeError::Refused(LinkRefusal::NotAllowed(_))) => JoinFailure::Refused,
        _ => JoinFailure::Other,
    }
}

/// The code of an error in connecting to a cluster.
pub(crate) fn of_cluster(error: &ClusterError) -> JoinFailure {
    match error {
        ClusterError::Mesh(error) | ClusterError::Node(NodeError::Mesh(error)) => of_mesh(error),
        ClusterError::Secret(error) => of_secret(error),
        ClusterError::Refused(LinkRefusal::NotAllowed(_)) => JoinFailure::Refused,
        _ => JoinFailure::Other,
    }
}

fn of_mesh(error: &MeshError) -> JoinFailure {
    match error {
        MeshError::NobodyListens { .. } => JoinFailure::NobodyListens,
        MeshError::PortInUse { .. } => JoinFailure::PortInUse,
        MeshError::Refused { .. } | MeshError::NotAllowed { .. } | MeshError::ReplacedSecret { .. } => {
            JoinFailure::Refused
        }
        _ => JoinFailure::Other,
    }
}

fn of_secret(error: &SecretError) -> JoinFailure {
    match error {
        SecretError::Missing { .. } | SecretError::NotAllowed { .. } => JoinFailure::NoSecret,
        _ => JoinFailure::Refused,
    }
}
