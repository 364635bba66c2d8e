//! Authorization of viewer tickets. A viewer has no job, and may send only read-only requests to the scheduler.

use starling_core::protocol::ClientMessage;
use starling_core::wire::FromClient;

/// Describes the action of a message that viewers may not send, for errors. `None` if the message is allowed, because
/// it changes no task and reveals no result.
pub fn forbidden_to_viewers(message: &ClientMessage) -> Option<&'static str> {
    match message {
        ClientMessage::Base(message) => base_action(message),
        ClientMessage::Shares { .. } | ClientMessage::Demand { .. } | ClientMessage::Exchanges { .. } => None,
        ClientMessage::Versions { .. } => Some("result"),
        ClientMessage::Shrink { .. } => Some("retire"),
        ClientMessage::CancelAnyJob { .. }
        | ClientMessage::LetCallsFinish { .. }
        | ClientMessage::LetWritesFinish { .. }
        | ClientMessage::StopCalls { .. }
        | ClientMessage::FinishingWorkers { .. } => Some("cancel"),
        ClientMessage::SetWeight { .. }
        | ClientMessage::OfferResend { .. }
        | ClientMessage::DeclareFunctions { .. }
        | ClientMessage::DeclareBuild { .. }
        | ClientMessage::Trace { .. }
        | ClientMessage::FireAndForget { .. } => Some("submit"),
    }
}

fn base_action(message: &FromClient) -> Option<&'static str> {
    match message {
        FromClient::WhoHas { .. }
        | FromClient::Query { .. }
        | FromClient::Explain { .. }
        | FromClient::Jobs { .. }
        | FromClient::Kept { .. }
        | FromClient::TaskStream { .. }
        | FromClient::EndTaskStream => None,
        FromClient::OpenJob { .. }
        | FromClient::Resume { .. }
        | FromClient::Restore { .. }
        | FromClient::Submit { .. }
        | FromClient::Scattered { .. }
        | FromClient::Labels { .. }
        | FromClient::ForTasks => Some("submit"),
        // The answers to both may contain a result.
        FromClient::Watch { .. } | FromClient::Unreachable { .. } => Some("result"),
        FromClient::Cancel { .. } | FromClient::CancelJob { .. } => Some("cancel"),
        FromClient::Replicate { .. } => Some("replicate"),
        FromClient::Release { .. } => Some("release"),
        FromClient::Retry { .. } => Some("retry"),
        FromClient::Rebalance { .. } => Some("rebalance"),
        FromClient::Retire { .. } => Some("retire"),
        FromClient::Keep { .. } => Some("keep"),
        FromClient::Forget { .. } => Some("forget"),
    }
}
