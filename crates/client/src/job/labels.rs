//! Task labels. Each label is sent to the scheduler once per link, before the first task that uses it.

use starling_core::fixed::FixedMap;
use starling_core::ids::KindId;
use starling_core::label::{LABELS_MAX, Label};
use starling_core::spec::TaskSpec;
use starling_core::wire::FromClient;

/// The labels of a client's tasks.
#[derive(Default)]
pub(super) struct TaskLabels {
    /// All registered labels.
    by_id: FixedMap<KindId, Label>,
    /// The labels that are not sent yet over this link.
    unsent: Vec<Label>,
}

impl TaskLabels {
    /// Returns a task's kind id: its label's id, or its function's id if it has no label or the label limit is reached.
    pub(super) fn kind_of(&mut self, function: KindId, text: Option<&str>) -> KindId {
        let Some(text) = text else { return function };
        let kind = Label::kind_of(function, text);
        if self.by_id.contains_key(&kind) { kind } else { self.add(Label { function, text: text.to_owned() }) }
    }

    /// Registers the labels of a graph. Tasks whose label exceeds the limit fall back to their function's id.
    pub(super) fn add_to(&mut self, tasks: &mut [TaskSpec], labels: Vec<Label>) {
        let ids = labels.into_iter().map(|label| (label.kind(), self.add(label)));
        let refused: FixedMap<KindId, KindId> = ids.filter(|(kind, id)| kind != id).collect();
        if refused.is_empty() {
            return;
        }
        for spec in tasks {
            spec.kind = refused.get(&spec.kind).copied().unwrap_or(spec.kind);
        }
    }

    /// Returns the label's id, or that of its function if the label is refused.
    fn add(&mut self, label: Label) -> KindId {
        let kind = label.kind();
        if !self.by_id.contains_key(&kind) {
            if self.by_id.len() >= LABELS_MAX || !label.is_valid() {
                return label.function;
            }
            self.unsent.push(label.clone());
            self.by_id.insert(kind, label);
        }
        kind
    }

    /// `None` if this is the id of a function.
    pub(super) fn text_of(&self, kind: KindId) -> Option<&str> {
        self.by_id.get(&kind).map(|label| label.text.as_str())
    }

    /// The message that must precede further tasks; `None` if the scheduler knows all labels.
    pub(super) fn take_unsent(&mut self) -> Option<FromClient> {
        let labels = std::mem::take(&mut self.unsent);
        (!labels.is_empty()).then_some(FromClient::Labels { labels })
    }

    /// The message that must precede all tasks after a reconnect; `None` if there are no labels.
    pub(super) fn take_all(&mut self) -> Option<FromClient> {
        self.unsent = self.by_id.values().cloned().collect();
        self.take_unsent()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use smallvec::SmallVec;
    use starling_core::ids::{JobId, TaskId};
    use starling_core::spec::TaskOptions;

    use super::*;

    const FUNCTION: KindId = KindId(3);

    fn texts(message: Option<FromClient>) -> Vec<String> {
        let Some(FromClient::Labels { labels }) = message else { return Vec::new() };
        labels.into_iter().map(|label| label.text).collect()
    }

    fn labels_at_limit() -> TaskLabels {
        let mut labels = TaskLabels::default();
        for number in 0..LABELS_MAX {
            labels.kind_of(FUNCTION, Some(&number.to_string()));
        }
        labels
    }

    #[test]
    fn a_task_without_a_label_names_its_function() {
        assert_eq!(TaskLabels::default().kind_of(FUNCTION, None), FUNCTION);
    }

    #[test]
    fn a_label_is_sent_once() {
        let mut labels = TaskLabels::default();
        labels.kind_of(FUNCTION, Some("load"));
        labels.take_unsent();
        labels.kind_of(FUNCTION, Some("load"));
        assert_eq!(texts(labels.take_unsent()), [""; 0]);
    }

    #[test]
    fn over_a_new_link_all_labels_are_sent_again() {
        let mut labels = TaskLabels::default();
        labels.kind_of(FUNCTION, Some("load"));
        labels.take_unsent();
        assert_eq!(texts(labels.take_all()), ["load"]);
    }

    #[test]
    fn beyond_the_limit_tasks_name_their_function() {
        assert_eq!(labels_at_limit().kind_of(FUNCTION, Some("one more")), FUNCTION);
    }

    #[test]
    fn beyond_the_limit_known_labels_stay() {
        assert_ne!(labels_at_limit().kind_of(FUNCTION, Some("7")), FUNCTION);
    }

    #[test]
    fn beyond_the_limit_the_tasks_of_a_graph_name_their_function() {
        let label = Label { function: FUNCTION, text: "one more".to_owned() };
        let mut tasks = [TaskSpec {
            task: TaskId::new(JobId(0), 0),
            kind: label.kind(),
            payload: Bytes::new(),
            inputs: SmallVec::new(),
            options: TaskOptions::default(),
        }];
        labels_at_limit().add_to(&mut tasks, vec![label]);
        assert_eq!(tasks[0].kind, FUNCTION);
    }
}
