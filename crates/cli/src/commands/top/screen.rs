//! The terminal event loop of `node top`: rendering and key input.

use std::sync::Arc;

use ratatui::crossterm::event::{self, Event};
use tokio::sync::{mpsc, watch};

use super::MetricsSnapshot;
use super::draw::{Colours, draw};
use super::view::View;
use crate::error::CliError;
use crate::process::signals::StopSignals;

/// The capacity of the key event channel. The reader thread blocks when it is full.
const KEY_QUEUE_CAPACITY: usize = 64;

/// Restores the terminal on drop.
struct TerminalGuard;

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Shows the metrics until the user quits.
pub(super) async fn show(mut snapshot: watch::Receiver<Arc<MetricsSnapshot>>) -> Result<(), CliError> {
    let mut stop_signals = StopSignals::listen()?;
    let colours = Colours::of_environment();
    let mut terminal = ratatui::try_init().map_err(CliError::Print)?;
    let _guard = TerminalGuard;
    let mut events = events();
    let mut view = View::default();
    loop {
        let current = Arc::clone(&snapshot.borrow_and_update());
        terminal.draw(|frame| draw(frame, &mut view, &current, colours)).map_err(CliError::Print)?;
        tokio::select! {
            event = events.recv() => match event {
                Some(Event::Key(key)) if !view.handle_key(key) => return Ok(()),
                // A resize needs a redraw.
                Some(_) => {}
                None => return Ok(()),
            },
            changed = snapshot.changed() => if changed.is_err() { return Ok(()) },
            () = stop_signals.next() => return Ok(()),
        }
    }
}

/// Reads terminal events on a dedicated thread, which may stay blocked until the process exits.
fn events() -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(KEY_QUEUE_CAPACITY);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    events
}
