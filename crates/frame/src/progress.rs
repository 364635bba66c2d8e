//! The progress of a query.

/// The progress of the session's current query. Empty before the first query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryProgress {
    /// All stages of the query, also those that have not started.
    pub stages: Vec<StageProgress>,
}

/// The progress of one stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StageProgress {
    /// The stage's number, as `EXPLAIN` shows it.
    pub stage: usize,
    /// The number of tasks.
    pub tasks: usize,
    /// The number of finished tasks.
    pub done: usize,
}

impl StageProgress {
    /// True if all tasks are finished.
    pub fn is_done(&self) -> bool {
        self.done >= self.tasks
    }
}

impl QueryProgress {
    /// The number of finished stages.
    pub fn stages_done(&self) -> usize {
        self.stages.iter().filter(|stage| stage.is_done()).count()
    }

    /// The number of finished tasks, and of all tasks.
    pub fn tasks(&self) -> (usize, usize) {
        self.stages.iter().fold((0, 0), |(done, all), stage| (done + stage.done, all + stage.tasks))
    }
}
