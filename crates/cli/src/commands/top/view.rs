//! The UI state of `node top`: selected page, sort order and scroll position.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

/// The number of rows that a page key moves.
const PAGE_ROWS: usize = 20;

/// The pages (tabs) of `node top`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Page {
    /// Cluster health and job progress.
    #[default]
    Overview,
    /// The work of each worker.
    Workers,
    /// The use of memory.
    Memory,
}

impl Page {
    pub(super) const ALL: [Page; 3] = [Page::Overview, Page::Workers, Page::Memory];

    pub(super) fn title(self) -> &'static str {
        match self {
            Page::Overview => "1 Overview",
            Page::Workers => "2 Workers",
            Page::Memory => "3 Memory",
        }
    }
}

/// The order of a page's rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sorting {
    /// The column index, modulo the number of columns.
    pub(super) column: usize,
    pub(super) is_reversed: bool,
}

/// The selected page and its scroll position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) page: Page,
    sortings: [Sorting; 3],
    /// The scroll offset, in rows. It may exceed the number of rows.
    pub(super) scroll: usize,
}

impl View {
    pub(super) fn sorting(&self) -> Sorting {
        self.sortings[self.page as usize]
    }

    /// Handles a key press. Returns false if the user quits.
    pub(super) fn handle_key(&mut self, key: KeyEvent) -> bool {
        let number = self.page as usize;
        let sorting = &mut self.sortings[number];
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return false,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return false,
            KeyCode::Char(digit @ '1'..='3') => self.select_page(digit as usize - '1' as usize),
            KeyCode::Right | KeyCode::Tab => self.select_page(number + 1),
            KeyCode::Left | KeyCode::BackTab => self.select_page(number + Page::ALL.len() - 1),
            KeyCode::Down => self.scroll += 1,
            KeyCode::Up => self.scroll = self.scroll.saturating_sub(1),
            KeyCode::PageDown => self.scroll += PAGE_ROWS,
            KeyCode::PageUp => self.scroll = self.scroll.saturating_sub(PAGE_ROWS),
            KeyCode::Home => self.scroll = 0,
            KeyCode::Char('s') => *sorting = Sorting { column: sorting.column + 1, is_reversed: false },
            KeyCode::Char('r') => sorting.is_reversed = !sorting.is_reversed,
            _ => {}
        }
        true
    }

    fn select_page(&mut self, number: usize) {
        self.page = Page::ALL[number % Page::ALL.len()];
        self.scroll = 0;
    }

    /// Clamps the scroll offset, given `rows` rows of which `visible` fit on the screen.
    pub(super) fn clamp_scroll(&mut self, rows: usize, visible: usize) {
        self.scroll = self.scroll.min(rows.saturating_sub(visible));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(keys: &[KeyCode]) -> View {
        let mut view = View::default();
        for key in keys {
            assert!(view.handle_key(KeyEvent::from(*key)), "{key:?} ends the view");
        }
        view
    }

    #[test]
    fn arrow_keys_cycle_through_the_pages() {
        assert_eq!(after(&[KeyCode::Left]).page, Page::Memory);
    }

    #[test]
    fn a_digit_selects_its_page() {
        assert_eq!(after(&[KeyCode::Char('2')]).page, Page::Workers);
    }

    #[test]
    fn each_page_has_its_own_order() {
        let view = after(&[KeyCode::Char('s'), KeyCode::Right]);
        assert_eq!(view.sorting(), Sorting::default());
    }

    #[test]
    fn q_quits() {
        assert!(!View::default().handle_key(KeyEvent::from(KeyCode::Char('q'))));
    }

    #[test]
    fn scrolling_stops_at_the_last_row() {
        let mut view = after(&[KeyCode::PageDown]);
        view.clamp_scroll(12, 10);
        assert_eq!(view.scroll, 2);
    }
}
