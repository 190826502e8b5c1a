//! The progress of builds for a terminal: a list of steps, drawn over itself.

use std::io;
use std::time::Instant;

use super::progress::{State, Step};
use crate::human::ellipsis;

/// Number of lines of output that are shown below a running step.
const OUTPUT_LINES: usize = 6;
/// Columns and rows if stderr is not a terminal.
const DEFAULT_SIZE: (usize, usize) = (80, 24);
const BLUE: &str = "\x1b[34m";
const RED: &str = "\x1b[31m";
const FAINT: &str = "\x1b[2m";

pub struct Screen {
    began: Instant,
    /// Number of lines that the next drawing replaces.
    lines: usize,
}

struct Row {
    text: String,
    seconds: Option<f64>,
    colour: &'static str,
    is_finished: bool,
}

impl Screen {
    pub fn new() -> Self {
        Self { began: Instant::now(), lines: 0 }
    }

    /// Returns the text that removes the previous drawing.
    pub fn clear(&mut self) -> String {
        match std::mem::take(&mut self.lines) {
            0 => String::new(),
            lines => format!("\x1b[{lines}A\r\x1b[J"),
        }
    }

    /// Returns the text that replaces the previous drawing. `outcome` is set for the last one, and true for success.
    pub fn draw(&mut self, steps: &[Step], outcome: Option<bool>) -> String {
        let (width, height) = match rustix::termios::tcgetwinsize(io::stderr()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
            _ => DEFAULT_SIZE,
        };
        let mut rows: Vec<Row> = steps.iter().flat_map(|step| rows(step, outcome.is_some())).collect();
        if outcome.is_none() {
            // Lines that have scrolled off the screen cannot be replaced.
            fit(&mut rows, height.saturating_sub(2));
        }
        let finished = steps.iter().filter(|step| step.state != State::Running).count();
        let end = outcome.map_or("", |is_success| if is_success { " FINISHED" } else { " ERROR" });
        let up = if self.lines == 0 { String::new() } else { format!("\x1b[{}A", self.lines) };
        // Turn wrapping off, because wide characters could make a line longer than its number of characters suggests.
        let mut out = format!("{up}\r\x1b[J\x1b[?7l");
        out += &format!("[+] Building {:.1}s ({finished}/{}){end}\n", self.began.elapsed().as_secs_f64(), steps.len());
        let has_colours = std::env::var_os("NO_COLOR").is_none_or(|set| set.is_empty());
        for row in &rows {
            let time = row.seconds.map_or(String::new(), |seconds| format!(" {seconds:.1}s"));
            let room = width.saturating_sub(time.len() + 1).max(10);
            let (colour, reset) =
                if has_colours && !row.colour.is_empty() { (row.colour, "\x1b[0m") } else { ("", "") };
            out += &format!("{colour}{:room$}{time}{reset}\n", ellipsis(&row.text, room));
        }
        self.lines = rows.len() + 1;
        out + "\x1b[?7h"
    }
}

fn rows(step: &Step, is_last: bool) -> Vec<Row> {
    let (word, colour) = match step.state {
        State::Running if is_last => ("CANCELED ", ""),
        State::Cancelled => ("CANCELED ", ""),
        State::Running => ("", ""),
        State::Done => ("", BLUE),
        State::Cached => ("CACHED ", BLUE),
        State::Failed => ("ERROR ", RED),
    };
    let is_finished = step.state != State::Running;
    let row = |text, seconds, colour| Row { text, seconds, colour, is_finished };
    let seconds = step.seconds.unwrap_or_else(|| step.seen_at.elapsed().as_secs_f64());
    let mut rows = vec![row(format!(" => {word}{}", step.title), Some(seconds), colour)];
    rows.extend(
        step.transfers.iter().map(|transfer| row(format!(" => => {}", transfer.text), transfer.seconds, colour)),
    );
    if !is_finished && !is_last {
        let shown = step.lines.iter().skip(step.lines.len().saturating_sub(OUTPUT_LINES));
        rows.extend(shown.map(|(_, line)| row(format!(" => => # {line}"), None, FAINT)));
    }
    rows
}

/// Removes rows until at most `height` remain: first the oldest finished ones, then output, then the last ones.
fn fit(rows: &mut Vec<Row>, height: usize) {
    for may_go in [|row: &Row| row.is_finished, |row: &Row| row.seconds.is_none()] {
        let mut surplus = rows.len().saturating_sub(height);
        rows.retain(|row| {
            let goes = surplus > 0 && may_go(row);
            surplus -= usize::from(goes);
            !goes
        });
    }
    rows.truncate(height);
}
