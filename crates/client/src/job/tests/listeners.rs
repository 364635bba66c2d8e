//! Tests of task completion listeners.

use super::*;
use crate::job::{CompletionListener, TaskCompletion};

/// Records each notification: the token, and whether the task failed.
#[derive(Default)]
struct RecordingListener(Mutex<Vec<(u64, bool)>>);

impl CompletionListener for RecordingListener {
    fn on_task_finished(&self, token: u64, end: TaskCompletion) {
        self.0.lock().unwrap().push((token, end.at_hand().is_err()));
    }
}

fn listen(client: &JobClient, future: &Future<u64>) -> Arc<RecordingListener> {
    let listener = Arc::new(RecordingListener::default());
    client.listen(future.task(), Arc::<RecordingListener>::clone(&listener), 9);
    listener
}

fn fail(client: &JobClient, task: TaskId) {
    let failure = TaskFailure { task, name: String::new(), node: None, cause: FailureCause::Cancelled };
    client.handle(vec![ToClient::Failed { task, failure }]);
}

#[tokio::test]
async fn a_listener_is_notified_once() {
    let client = client().await;
    let future = submit(&client, call());
    let listener = listen(&client, &future);
    fail(&client, future.task());
    fail(&client, future.task());
    assert_eq!(*listener.0.lock().unwrap(), [(9, true)]);
}

#[tokio::test]
async fn a_listener_is_notified_of_an_already_finished_task() {
    let client = client().await;
    let future = submit(&client, call());
    fail(&client, future.task());
    assert_eq!(*listen(&client, &future).0.lock().unwrap(), [(9, true)]);
}

#[tokio::test]
async fn a_listener_is_notified_when_the_scheduler_is_lost() {
    let client = client().await;
    let future = submit(&client, call());
    let listener = listen(&client, &future);
    client.fail_all("gone");
    assert_eq!(*listener.0.lock().unwrap(), [(9, true)]);
}

#[tokio::test]
async fn a_released_task_keeps_no_listener() {
    let client = client().await;
    let listener = listen(&client, &submit(&client, call()));
    assert_eq!(Arc::strong_count(&listener), 1);
}
