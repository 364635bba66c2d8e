//! The tables of `node top`, with the notes below them.

use std::cmp::Reverse;

use ratatui::layout::Constraint;
use ratatui::style::Color;
use ratatui::text::{Line, Span};
use starling_observe::api::{Level, Overview, TaskCounts, WorkerView};

use super::MetricsSnapshot;
use super::draw::Colours;
use super::timeline::{CELLS, Cell, timelines};
use super::view::{Page, Sorting};
use crate::text::table_format::sanitize;
use crate::text::units;

/// The width of a memory bar.
const BAR_WIDTH: usize = 20;
/// The width of a progress bar, with which the jobs fit into 80 columns.
const PROGRESS_WIDTH: usize = 10;
/// The maximum number of notes.
const NOTES_MAX: usize = 5;

/// A row's sort key for one column. Numbers sort in descending order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(Reverse<u64>),
    Text(String),
}

fn number(number: u64) -> SortKey {
    SortKey::Number(Reverse(number))
}

fn text(text: &str) -> SortKey {
    SortKey::Text(text.to_lowercase())
}

/// A group of lines that is sorted as one row.
struct TableRow {
    /// The sort key of each column.
    sort_keys: Vec<SortKey>,
    lines: Vec<Vec<Line<'static>>>,
}

/// A page's content.
pub(super) struct PageContent {
    pub(super) columns: Vec<(&'static str, Constraint)>,
    /// The index of the sort column.
    pub(super) sorted_by: usize,
    pub(super) rows: Vec<Vec<Line<'static>>>,
    pub(super) notes: Vec<Line<'static>>,
}

/// The content of a page in this order.
pub(super) fn content(page: Page, sorting: Sorting, snapshot: &MetricsSnapshot, colours: Colours) -> PageContent {
    let (columns, mut entries, mut notes) = match page {
        Page::Overview => jobs(&snapshot.overview, colours),
        Page::Workers => workers(&snapshot.overview, colours),
        Page::Memory => memory(snapshot, colours),
    };
    let sorted_by = sorting.column % columns.len();
    entries.sort_by(|left, right| left.sort_keys[sorted_by].cmp(&right.sort_keys[sorted_by]));
    if sorting.is_reversed {
        entries.reverse();
    }
    notes.truncate(NOTES_MAX);
    PageContent { columns, sorted_by, rows: entries.into_iter().flat_map(|entry| entry.lines).collect(), notes }
}

type PageParts = (Vec<(&'static str, Constraint)>, Vec<TableRow>, Vec<Line<'static>>);

fn jobs(overview: &Overview, colours: Colours) -> PageParts {
    let columns = vec![
        ("JOB", Constraint::Min(14)),
        ("PROGRESS", Constraint::Length(PROGRESS_WIDTH as u16)),
        ("DONE", Constraint::Length(15)),
        ("RUNNING", Constraint::Length(8)),
        ("FAILED", Constraint::Length(7)),
        ("CANCELLED", Constraint::Length(10)),
        ("NEVER RAN", Constraint::Length(10)),
    ];
    let line = |name: String, TaskCounts { states, outcomes }: &TaskCounts| {
        let (done, total) = (outcomes.succeeded, outcomes.total() + states.unfinished());
        let failed = colours.of(Color::Red, outcomes.failed > 0);
        vec![
            Line::from(name),
            Line::from(bar(done, total, PROGRESS_WIDTH)),
            Line::from(format!("{done}/{total}")),
            Line::from(states.processing.to_string()),
            Line::from(Span::styled(outcomes.failed.to_string(), failed)),
            Line::from(outcomes.cancelled.to_string()),
            Line::from(outcomes.never_ran.to_string()),
        ]
    };
    let entries = overview.jobs.iter().map(|(id, job)| {
        let name = if job.name.is_empty() { format!("job {id}") } else { format!("{} ({id})", sanitize(&job.name)) };
        let sort_keys = vec![
            text(&name),
            number(job.counts.states.unfinished()),
            number(job.counts.outcomes.succeeded),
            number(job.counts.states.processing),
            number(job.counts.outcomes.failed),
            number(job.counts.outcomes.cancelled),
            number(job.counts.outcomes.never_ran),
        ];
        let functions = job.functions.iter().map(|(name, counts)| line(format!("  {}", sanitize(name)), counts));
        TableRow { sort_keys, lines: std::iter::once(line(name, &job.counts)).chain(functions).collect() }
    });
    let failures = overview.events.iter().rev().filter(|event| event.level == Level::Error);
    let notes = failures.map(|event| {
        let task = event.task.as_ref().map_or(String::new(), |task| format!("task {task}: "));
        Line::styled(format!("{task}{}", sanitize(&event.text)), colours.of(Color::Red, true))
    });
    (columns, entries.collect(), notes.take(NOTES_MAX).collect())
}

fn workers(overview: &Overview, colours: Colours) -> PageParts {
    let columns = vec![
        ("WORKER", Constraint::Min(12)),
        ("BUSY", Constraint::Length(9)),
        ("TASKS", Constraint::Length(8)),
        ("BACKLOG", Constraint::Length(12)),
        ("LAST MINUTE", Constraint::Length(CELLS as u16)),
    ];
    let timelines = timelines(overview);
    let idle = vec![Cell::default(); CELLS];
    let entries = overview.workers.iter().map(|(id, worker)| {
        let busy = worker.busy * worker.threads as f32;
        let cells = timelines.get(id).unwrap_or(&idle);
        let spans = cells.iter().map(|cell| {
            let style = cell.function().map(|function| colours.of_function(function)).unwrap_or_default();
            Span::styled(cell.symbol(worker.threads).to_string(), style)
        });
        let cells = vec![
            name_of(worker, colours),
            Line::from(format!("{busy:.0}/{}", worker.threads)),
            Line::from((worker.processing + worker.queued).to_string()),
            Line::from(units::duration(worker.backlog_us)),
            Line::from(spans.collect::<Vec<_>>()),
        ];
        let busy = number((worker.busy * 1_000.0) as u64);
        let sort_keys = vec![
            text(&worker.name),
            busy.clone(),
            number(worker.processing + worker.queued),
            number(worker.backlog_us),
            busy,
        ];
        TableRow { sort_keys, lines: vec![cells] }
    });
    let mut functions: Vec<_> = overview.functions.iter().collect();
    functions.sort_by_key(|(_, function)| Reverse(function.run_us));
    let notes = functions.into_iter().take(NOTES_MAX).map(|(id, function)| {
        let mean = units::duration(function.run_us / (function.finished + function.failed).max(1));
        let metrics = format!(" {}: {} finished, {mean} each", sanitize(&function.name), function.finished);
        Line::from(vec![Span::styled("█", colours.of_function(*id)), Span::raw(metrics)])
    });
    (columns, entries.collect(), notes.collect())
}

fn memory(snapshot: &MetricsSnapshot, colours: Colours) -> PageParts {
    let columns = vec![
        ("WORKER", Constraint::Min(12)),
        ("IN MEMORY", Constraint::Length(10)),
        ("OF ITS LIMIT", Constraint::Length(BAR_WIDTH as u16)),
        ("LIMIT", Constraint::Length(10)),
        ("ON DISK", Constraint::Length(10)),
        ("OUTPUTS", Constraint::Length(9)),
    ];
    let entries = snapshot.overview.workers.values().map(|worker| {
        let limit = if worker.memory_limit == 0 { "none".to_owned() } else { units::bytes(worker.memory_limit) };
        let cells = vec![
            name_of(worker, colours),
            Line::from(units::bytes(worker.memory)),
            Line::from(bar(worker.memory, worker.memory_limit, BAR_WIDTH)),
            Line::from(limit),
            Line::from(units::bytes(worker.on_disk)),
            Line::from(worker.outputs.to_string()),
        ];
        let part = worker.memory.saturating_mul(1_000) / worker.memory_limit.max(1);
        let sort_keys = vec![
            text(&worker.name),
            number(worker.memory),
            number(part),
            number(worker.memory_limit),
            number(worker.on_disk),
            number(worker.outputs),
        ];
        TableRow { sort_keys, lines: vec![cells] }
    });
    let notes = snapshot.outputs.iter().take(NOTES_MAX).map(|output| {
        let name = if output.name.is_empty() { "scattered values".to_owned() } else { sanitize(&output.name) };
        Line::from(format!("{} in {} outputs of {name}", units::bytes(output.nbytes), output.outputs))
    });
    (columns, entries.collect(), notes.collect())
}

fn name_of(worker: &WorkerView, colours: Colours) -> Line<'static> {
    let name = sanitize(&worker.name);
    let name = if worker.is_paused { format!("{name} (paused)") } else { name };
    Line::styled(name, colours.of(Color::Yellow, worker.is_paused))
}

/// A bar filled to `part / total`. Empty if `total` is 0.
fn bar(part: u64, total: u64, width: usize) -> String {
    if total == 0 {
        return String::new();
    }
    let filled = (part as f64 / total as f64 * width as f64) as usize;
    let filled = filled.min(width);
    "█".repeat(filled) + &"░".repeat(width - filled)
}

#[cfg(test)]
mod tests {
    use super::super::tests::snapshot;
    use super::*;

    /// The first cells of a page's rows.
    fn names(page: Page, sorting: Sorting) -> Vec<String> {
        let content = content(page, sorting, &snapshot(), Colours::NONE);
        content.rows.iter().map(|row| row[0].to_string()).collect()
    }

    #[test]
    fn workers_are_sorted_by_their_names_at_first() {
        assert_eq!(names(Page::Memory, Sorting::default()), ["alpha", "beta"]);
    }

    #[test]
    fn the_largest_number_comes_first() {
        assert_eq!(names(Page::Memory, Sorting { column: 1, is_reversed: false }), ["beta", "alpha"]);
    }

    #[test]
    fn the_order_can_be_reversed() {
        assert_eq!(names(Page::Workers, Sorting { column: 0, is_reversed: true }), ["beta", "alpha"]);
    }

    #[test]
    fn functions_stay_below_their_job() {
        assert_eq!(names(Page::Overview, Sorting { column: 0, is_reversed: true }), ["nightly (7)", "  my::count"]);
    }

    #[test]
    fn a_bar_is_never_too_long() {
        assert_eq!(bar(9, 3, BAR_WIDTH).chars().count(), BAR_WIDTH);
    }
}
