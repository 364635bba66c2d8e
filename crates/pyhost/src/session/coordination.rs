//! Requests for distributed events, queues and variables, from Python's `shared.py`.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use starling_client::Cluster;
use starling_client::coordination::CoordinationError;

/// A request. Values are opaque strings. A blocking request returns `null` after `wait_ms` milliseconds, and waits
/// forever if that is unset.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum SharedRequest {
    SetEvent { name: String },
    ClearEvent { name: String },
    AwaitEvent { name: String, wait_ms: Option<u64> },
    GetVariable { name: String, wait_ms: Option<u64> },
    Put { name: String, value: String, maxsize: u64, wait_ms: Option<u64> },
    Get { name: String, wait_ms: Option<u64> },
    Length { name: String },
    AwaitShutdown,
}

impl SharedRequest {
    /// Executes the request, and returns its response.
    pub(super) async fn answer(self, cluster: &Cluster) -> Result<Value, CoordinationError> {
        let queue = |name: String| cluster.queue::<String>(name, 0);
        Ok(match self {
            SharedRequest::SetEvent { name } => cluster.event(name).set().await?.into(),
            SharedRequest::ClearEvent { name } => cluster.event(name).clear().await?.into(),
            SharedRequest::AwaitEvent { name, wait_ms: None } => {
                cluster.event(name).wait().await?;
                true.into()
            }
            SharedRequest::AwaitEvent { name, wait_ms: Some(wait_ms) } => {
                true_or_null(cluster.event(name).wait_timeout(Duration::from_millis(wait_ms)).await?)
            }
            SharedRequest::GetVariable { name, wait_ms: None } => cluster.variable::<String>(name).get().await?.into(),
            SharedRequest::GetVariable { name, wait_ms: Some(wait_ms) } => {
                cluster.variable::<String>(name).get_timeout(Duration::from_millis(wait_ms)).await?.into()
            }
            SharedRequest::Put { name, value, maxsize, wait_ms: None } => {
                cluster.queue(name, maxsize).put(&value).await?;
                true.into()
            }
            SharedRequest::Put { name, value, maxsize, wait_ms: Some(wait_ms) } => {
                true_or_null(cluster.queue(name, maxsize).put_timeout(&value, Duration::from_millis(wait_ms)).await?)
            }
            SharedRequest::Get { name, wait_ms: None } => queue(name).get().await?.into(),
            SharedRequest::Get { name, wait_ms: Some(wait_ms) } => {
                queue(name).get_timeout(Duration::from_millis(wait_ms)).await?.into()
            }
            SharedRequest::Length { name } => queue(name).len().await?.into(),
            SharedRequest::AwaitShutdown => {
                crate::cluster_shutdown::wait_for_request(cluster).await;
                true.into()
            }
        })
    }
}

/// The response to a request that either succeeded or timed out.
fn true_or_null(is_done: bool) -> Value {
    if is_done { true.into() } else { Value::Null }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn answers(requests: &[&str]) -> Vec<Value> {
        let cluster = Cluster::local(1).await.unwrap();
        let mut answers = Vec::new();
        for request in requests {
            let request: SharedRequest = serde_json::from_str(request).unwrap();
            answers.push(request.answer(&cluster).await.unwrap());
        }
        cluster.shutdown().await;
        answers
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_queue_gives_what_was_put() {
        let put = r#"{"put": {"name": "a", "value": "x", "maxsize": 1, "wait_ms": null}}"#;
        assert_eq!(answers(&[put, r#"{"get": {"name": "a", "wait_ms": 0}}"#]).await[1], "x");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_event_that_is_not_set_gives_nothing() {
        assert_eq!(answers(&[r#"{"await_event": {"name": "a", "wait_ms": 0}}"#]).await, [Value::Null]);
    }
}
