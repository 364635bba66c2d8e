//! Renders a page of `node top`.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Row, Sparkline, Table};

use super::pages::{PageContent, content};
use super::view::{Page, View};
use super::{MetricsSnapshot, line};
use crate::text::table_format::sanitize;

/// The number of problems that are shown.
const PROBLEMS_MAX: usize = 3;
/// The height of the sparkline of finished tasks.
const SPARKLINE_HEIGHT: u16 = 3;
const KEYS: &str = "q quit   arrows pages and rows   s sort by the next column   r reverse";

/// The colour scheme, which `NO_COLOR` disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Colours {
    is_enabled: bool,
}

impl Colours {
    #[cfg(test)]
    pub(super) const NONE: Colours = Colours { is_enabled: false };

    pub(super) fn of_environment() -> Colours {
        Colours { is_enabled: std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()) }
    }

    /// A style with this colour if `is_marked` and colours are enabled, or else the default style.
    pub(super) fn of(self, colour: Color, is_marked: bool) -> Style {
        if self.is_enabled && is_marked { Style::new().fg(colour) } else { Style::new() }
    }

    /// The style of a function, the same on all pages.
    pub(super) fn of_function(self, function: u32) -> Style {
        const ALL: [Color; 6] =
            [Color::Cyan, Color::Green, Color::Magenta, Color::Yellow, Color::Blue, Color::LightRed];
        self.of(ALL[function as usize % ALL.len()], true)
    }
}

/// Draws the page that the user has chosen.
pub(super) fn draw(frame: &mut Frame<'_>, view: &mut View, snapshot: &MetricsSnapshot, colours: Colours) {
    let PageContent { columns, sorted_by, rows, notes } = content(view.page, view.sorting(), snapshot, colours);
    let cluster = &snapshot.overview.cluster;
    let problems: Vec<Line<'_>> = cluster
        .problems
        .iter()
        .chain(&cluster.losses)
        .take(PROBLEMS_MAX)
        .map(|problem| Line::styled(sanitize(problem), colours.of(Color::Yellow, true)))
        .collect();
    let sparkline_height = if view.page == Page::Overview { SPARKLINE_HEIGHT } else { 0 };
    let layout = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(1),
        Constraint::Length(problems.len() as u16),
        Constraint::Length(sparkline_height),
        Constraint::Min(2),
        Constraint::Length(notes.len() as u16),
        Constraint::Length(1),
    ]);
    let [tabs, summary, problems_area, sparkline_area, table, notes_area, keys] = layout.areas(frame.area());
    frame.render_widget(Paragraph::new(titles(view.page)), tabs);
    frame.render_widget(Paragraph::new(sanitize(&line(&snapshot.overview))), summary);
    frame.render_widget(Paragraph::new(problems), problems_area);
    let history = &snapshot.overview.history;
    let newest = history.len().saturating_sub(usize::from(sparkline_area.width));
    let rates: Vec<u64> = history[newest..].iter().map(|sample| sample.rate as u64).collect();
    frame.render_widget(Sparkline::default().data(rates).style(colours.of(Color::Green, true)), sparkline_area);

    view.clamp_scroll(rows.len(), usize::from(table.height.saturating_sub(1)));
    let header = columns.iter().enumerate().map(|(number, (name, _))| {
        let modifier = if number == sorted_by { Modifier::BOLD | Modifier::UNDERLINED } else { Modifier::BOLD };
        Line::styled(*name, Style::new().add_modifier(modifier))
    });
    let widths: Vec<Constraint> = columns.iter().map(|(_, width)| *width).collect();
    let visible_rows = rows.into_iter().skip(view.scroll).take(usize::from(table.height)).map(Row::new);
    frame.render_widget(Table::new(visible_rows, widths).header(Row::new(header)).column_spacing(2), table);
    frame.render_widget(Paragraph::new(notes), notes_area);
    frame.render_widget(Paragraph::new(KEYS), keys);
}

/// The tab bar, with the selected page highlighted.
fn titles(selected: Page) -> Line<'static> {
    let title = |page: Page| {
        let modifier = if page == selected { Modifier::REVERSED } else { Modifier::empty() };
        [Span::styled(format!(" {} ", page.title()), Style::new().add_modifier(modifier)), Span::raw(" ")]
    };
    Line::from(Page::ALL.into_iter().flat_map(title).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ratatui::crossterm::event::{KeyCode, KeyEvent};

    use super::super::tests::snapshot;
    use super::*;

    /// The lines of a page on a terminal of this size.
    fn render_lines(page: char, snapshot: &MetricsSnapshot, width: u16, height: u16) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        let mut view = View::default();
        view.handle_key(KeyEvent::from(KeyCode::Char(page)));
        terminal.draw(|frame| draw(frame, &mut view, snapshot, Colours::NONE)).unwrap();
        let cells = terminal.backend().buffer().content();
        let line = |cells: &[ratatui::buffer::Cell]| cells.iter().map(|cell| cell.symbol()).collect::<String>();
        cells.chunks(usize::from(width)).map(|cells| line(cells).trim_end().to_owned()).collect()
    }

    fn has_line(lines: &[String], words: &[&str]) -> bool {
        lines.iter().any(|line| line.split_whitespace().eq(words.iter().copied()))
    }

    #[test]
    fn the_first_page_shows_the_progress_of_jobs() {
        let lines = render_lines('1', &snapshot(), 100, 20);
        let bar = "█".repeat(5) + &"░".repeat(5);
        assert!(has_line(&lines, &["nightly", "(7)", &bar, "50/100", "5", "5", "7", "3"]), "{lines:#?}");
    }

    #[test]
    fn the_second_page_shows_the_load_of_workers() {
        let lines = render_lines('2', &snapshot(), 100, 20);
        assert!(has_line(&lines, &["beta", "1/4", "0", "0", "us", &"·".repeat(30)]), "{lines:#?}");
    }

    #[test]
    fn the_third_page_shows_the_largest_outputs() {
        let lines = render_lines('3', &snapshot(), 100, 20);
        assert!(lines.contains(&"4.0 GiB in 60 outputs of my::count".to_owned()), "{lines:#?}");
    }

    #[test]
    fn problems_are_on_every_page() {
        let mut snapshot = snapshot();
        snapshot.overview.cluster.problems.push("no quorum".to_owned());
        assert!(render_lines('3', &snapshot, 100, 20).contains(&"no quorum".to_owned()));
    }

    #[test]
    fn a_tiny_terminal_does_not_panic() {
        assert_eq!(render_lines('1', &snapshot(), 3, 2).len(), 2);
    }

    #[test]
    fn no_color_disables_all_colours() {
        assert_eq!(Colours::NONE.of_function(1), Style::new());
    }
}
