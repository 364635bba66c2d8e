//! Tests of results whose source changes.

use starling_core::protocol::{ClientMessage, ClientReply, OutputVersion, VersionReport, VersionUpdate};
use starling_core::wire::ResultAt;
use starling_runtime::task::FutureStatus;
use starling_runtime::value::Encoded;

use super::*;

const CUT: TaskId = TaskId::new(JOB, 100);

fn finish(client: &JobClient, future: &Future<u64>, value: u64) {
    let result = ResultAt::Inline(postcard::to_stdvec(&Encoded::of(&value).unwrap()).unwrap().into());
    client.handle(vec![ToClient::Finished { task: future.task(), nbytes: 8, result }]);
}

/// Two finished dependents of [`CUT`].
fn finished_joins(client: &Arc<JobClient>) -> [Future<u64>; 2] {
    let joins = [submit(client, call()), submit(client, call())];
    client.handle(vec![ClientReply::Version(VersionUpdate::Recorded { task: CUT, version: OutputVersion::default() })]);
    joins.iter().for_each(|join| finish(client, join, 1));
    joins
}

fn repeat_joins(client: &JobClient) {
    let cause = FailureCause::Error { message: "changed".into(), sources: Vec::new() };
    let failure = Box::new(TaskFailure { task: CUT, name: "cut".into(), node: None, cause });
    client.handle(vec![ClientReply::Version(VersionUpdate::Repeating { failure, dependents: vec![0, 1] })]);
}

#[tokio::test]
async fn results_that_the_program_has_not_received_are_replaced() {
    let client = client().await;
    let [join, _] = &finished_joins(&client);
    repeat_joins(&client);
    assert_eq!(join.status(), FutureStatus::Pending);
    finish(&client, join, 2);
    assert_eq!(join.result().await, Ok(2));
}

#[tokio::test]
async fn a_repetition_that_crosses_a_receipt_fails_the_other_results() {
    let client = client().await;
    let [first, second] = finished_joins(&client);
    assert_eq!(first.result().await, Ok(1));
    drop(first);
    repeat_joins(&client);
    finish(&client, &second, 2);
    assert!(matches!(second.result().await, Err(ClientError::Failed(failure)) if failure.task == CUT));
    let queue = std::mem::take(&mut client.lock().queue);
    let reports = queue.into_iter().filter_map(|queued| match queued {
        Queued::Message(ClientMessage::Versions { report, .. }) => Some(report),
        _ => None,
    });
    let expected = [VersionReport::Known(vec![]), VersionReport::Received(vec![0]), VersionReport::Conflict(100)];
    assert_eq!(reports.collect::<Vec<_>>(), expected);
}
