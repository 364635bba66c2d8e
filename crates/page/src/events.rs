//! The events that the page lists, with their levels and messages.
//!
//! The dashboard compares two states of the cluster. A report has only the workers' vitals, in which
//! [`RecordedVitals`](crate::vitals::RecordedVitals) finds the events.

use starling_core::ids::TaskId;

use crate::api::{EventView, Level, NodeView, Overview};

/// The events that describe the difference between two states, timestamped with the later one.
pub fn between(old: &Overview, new: &Overview) -> Vec<EventView> {
    let mut events = EventList { at_ms: new.at_ms, views: Vec::new() };
    let (old_cluster, new_cluster) = (&old.cluster, &new.cluster);
    if old_cluster.leader != new_cluster.leader {
        match &new_cluster.leader {
            Some(leader) => events.add(Level::Info, format!("{leader} leads, in term {}", new_cluster.term)),
            None => events.add(Level::Error, "nobody leads: tasks wait until the voters elect a leader".to_owned()),
        }
    }
    for problem in new_cluster.problems.iter().filter(|problem| !old_cluster.problems.contains(problem)) {
        events.add(Level::Warning, problem.clone());
    }
    let is_up_in =
        |nodes: &[NodeView], node: &NodeView| nodes.iter().any(|other| other.node == node.node && other.is_up);
    for node in new_cluster.nodes.iter().filter(|node| node.is_up && !is_up_in(&old_cluster.nodes, node)) {
        events.add(Level::Info, format!("node {} is up", node.name));
    }
    for node in old_cluster.nodes.iter().filter(|node| node.is_up && !is_up_in(&new_cluster.nodes, node)) {
        events.add(Level::Warning, format!("node {} is down or has left", node.name));
    }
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
    EventView { at_ms, level: Level::Error, text: message, task: task.map(|task| task.to_string()) }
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
        EventView { at_ms, level, text: format!("worker {name} {description}"), task: None }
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
        self.views.push(EventView { at_ms: self.at_ms, level, text, task: None });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{ClusterView, WorkerView};

    fn led_by(leader: Option<&str>) -> Overview {
        let cluster = ClusterView { leader: leader.map(str::to_owned), term: 7, ..ClusterView::default() };
        Overview { cluster, ..Overview::default() }
    }

    fn texts(old: &Overview, new: &Overview) -> Vec<String> {
        between(old, new).into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn a_new_leader_is_reported() {
        assert_eq!(texts(&led_by(Some("alpha")), &led_by(Some("beta"))), ["beta leads, in term 7"]);
    }

    #[test]
    fn a_cluster_without_a_leader_is_an_error() {
        assert_eq!(between(&led_by(Some("alpha")), &led_by(None))[0].level, Level::Error);
    }

    #[test]
    fn a_paused_worker_is_reported() {
        let with = |is_paused| {
            let worker = WorkerView { name: "beta".to_owned(), is_paused, ..WorkerView::default() };
            Overview { workers: [(1, worker)].into(), ..Overview::default() }
        };
        assert_eq!(texts(&with(false), &with(true)), ["worker beta pauses, because its memory is low"]);
    }

    #[test]
    fn an_unchanged_state_has_no_events() {
        assert_eq!(between(&led_by(Some("alpha")), &led_by(Some("alpha"))), []);
    }
}
