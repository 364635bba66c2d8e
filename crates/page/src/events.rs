//! The events that the page lists, with their levels and messages.
//!
//! The dashboard compares two states of the cluster. A report has only the workers' vitals, in which
//! [`RecordedVitals`](crate::vitals::RecordedVitals) finds the events.

use std::collections::BTreeSet;

use starling_core::ids::TaskId;

use crate::api::{ClusterView, EventView, Level, Overview};

/// The events that describe the changes of a cluster's nodes and leader.
pub fn between_clusters(old: &ClusterView, new: &ClusterView, at_ms: u64) -> Vec<EventView> {
    let mut events = EventList { at_ms, views: Vec::new() };
    if old.leader != new.leader {
        match &new.leader {
            Some(leader) => events.add(Level::Info, format!("{leader} leads, in term {}", new.term)),
            None => {
                events.add(Level::Error, "there is no leader: tasks wait until the voters elect a leader".to_owned())
            }
        }
    }
    for problem in new.problems.iter().filter(|problem| !old.problems.contains(problem)) {
        events.add(Level::Warning, problem.clone());
    }
    let (were_up, are_up) = (nodes_up(old), nodes_up(new));
    for (name, _) in were_up.difference(&are_up) {
        events.add(Level::Warning, format!("node {name} is down or has left"));
    }
    for (name, _) in are_up.difference(&were_up) {
        events.add(Level::Info, format!("node {name} is up"));
    }
    events.views
}

/// The name and the id of each node that is up.
fn nodes_up(cluster: &ClusterView) -> BTreeSet<(&str, &str)> {
    cluster.nodes.iter().filter(|node| node.is_up).map(|node| (node.name.as_str(), node.node.as_str())).collect()
}

/// The events that describe the changes of workers and jobs, timestamped with the later state.
pub fn between(old: &Overview, new: &Overview) -> Vec<EventView> {
    let mut events = EventList { at_ms: new.at_ms, views: Vec::new() };
    for (id, worker) in &new.workers {
        let was_paused = old.workers.get(id).is_some_and(|worker| worker.is_paused);
        match (was_paused, worker.is_paused) {
            (false, true) => events.views.push(WorkerEvent::Paused.view(new.at_ms, &worker.name)),
            (true, false) => events.views.push(WorkerEvent::Resumed.view(new.at_ms, &worker.name)),
            _ => {}
        }
    }
    for (id, job) in new.jobs.iter().filter(|(id, _)| !old.jobs.contains_key(id)) {
        events.add(Level::Info, format!("job {id} has begun: {}", name_or_placeholder(&job.name)));
    }
    for (id, job) in old.jobs.iter().filter(|(id, _)| !new.jobs.contains_key(id)) {
        events.add(Level::Info, format!("job {id} is closed: {}", name_or_placeholder(&job.name)));
    }
    events.views
}

/// A task failure event. It includes the task's id, so that the page can request details.
pub fn task_failure(at_ms: u64, message: String, task: Option<TaskId>) -> EventView {
    EventView { at_ms, level: Level::Error, text: message, task: task.map(|task| task.to_string()), traceback: None }
}

/// A change in a worker's state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WorkerEvent {
    Joined,
    Unresponsive,
    Responsive,
    FirstSpill,
    Paused,
    Resumed,
}

impl WorkerEvent {
    /// This event as the page shows it, for the worker with this name.
    pub(crate) fn view(self, at_ms: u64, name: &str) -> EventView {
        let (level, description) = match self {
            WorkerEvent::Joined => (Level::Info, "is up"),
            WorkerEvent::Unresponsive => (Level::Warning, "has left or does not answer"),
            WorkerEvent::Responsive => (Level::Info, "answers again"),
            WorkerEvent::FirstSpill => (Level::Info, "begins to spill outputs to disk"),
            WorkerEvent::Paused => (Level::Warning, "pauses, because its memory is low"),
            WorkerEvent::Resumed => (Level::Info, "resumes"),
        };
        EventView { at_ms, level, text: format!("worker {name} {description}"), task: None, traceback: None }
    }
}

fn name_or_placeholder(name: &str) -> &str {
    if name.is_empty() { "it has no name" } else { name }
}

struct EventList {
    at_ms: u64,
    views: Vec<EventView>,
}

impl EventList {
    fn add(&mut self, level: Level, text: String) {
        self.views.push(EventView { at_ms: self.at_ms, level, text, task: None, traceback: None });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::WorkerView;

    fn led_by(leader: Option<&str>) -> ClusterView {
        ClusterView { leader: leader.map(str::to_owned), term: 7, ..ClusterView::default() }
    }

    fn texts(events: Vec<EventView>) -> Vec<String> {
        events.into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn a_new_leader_is_reported() {
        assert_eq!(
            texts(between_clusters(&led_by(Some("alpha")), &led_by(Some("beta")), 0)),
            ["beta leads, in term 7"]
        );
    }

    #[test]
    fn a_cluster_without_a_leader_is_an_error() {
        assert_eq!(between_clusters(&led_by(Some("alpha")), &led_by(None), 0)[0].level, Level::Error);
    }

    #[test]
    fn a_paused_worker_is_reported() {
        let with = |is_paused| {
            let worker = WorkerView { name: "beta".to_owned(), is_paused, ..WorkerView::default() };
            Overview { workers: [(1, worker)].into(), ..Overview::default() }
        };
        assert_eq!(texts(between(&with(false), &with(true))), ["worker beta pauses, because its memory is low"]);
    }

    #[test]
    fn an_unchanged_state_has_no_events() {
        assert_eq!(between_clusters(&led_by(Some("alpha")), &led_by(Some("alpha")), 0), []);
    }
}
