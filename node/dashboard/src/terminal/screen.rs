//! Interprets a program's output, and returns the rows that have changed. Pure.

use std::collections::VecDeque;

use avt::ansi::{EdScope, Function};
use avt::{Cell, Observation, Observer, Parser, Row, ScreenKind, Terminal};
use serde::Serialize;

use crate::limits::{SCROLLBACK_CELLS_MAX, SCROLLBACK_ROWS, TERMINAL_COLUMNS_MAX, TERMINAL_ROWS_MAX};
use crate::styled::{self, Span};

pub struct Screen {
    terminal: Terminal,
    parser: Parser,
    /// The start of a character whose other bytes have not arrived.
    partial: Vec<u8>,
    /// The last four bytes of the output.
    recent: u32,
    /// The rows that the browser has.
    sent: Vec<Row>,
    scrolled: Scrolled,
}

/// The changes since the last frame.
#[derive(Debug, Serialize)]
pub struct Frame {
    /// Whether the browser must forget its scrollback before it adds `scrolled`.
    clears: bool,
    scrolled: Vec<Line>,
    changed: Vec<(usize, Line)>,
    rows: usize,
    /// Column and row, counted from 0.
    cursor: (usize, usize),
    has_cursor: bool,
    has_application_keys: bool,
    is_alternate: bool,
}

#[derive(Debug, Serialize)]
struct Line {
    spans: Vec<Span>,
    /// Whether the next row continues this one.
    wraps: bool,
}

/// Rows that have left the screen since the last frame. Only the browser keeps them for longer.
#[derive(Default)]
struct Scrolled {
    rows: VecDeque<(Vec<Cell>, bool)>,
    cells: usize,
    clears: bool,
}

impl Screen {
    /// Returns `None` if the emulator refuses the size.
    pub fn new(columns: usize, rows: usize) -> Option<Self> {
        let (columns, rows) = limited(columns, rows);
        Some(Self {
            terminal: Terminal::new(columns, rows).ok()?,
            parser: Parser::new(),
            partial: Vec::new(),
            recent: 0,
            sent: Vec::new(),
            scrolled: Scrolled::default(),
        })
    }

    /// Returns the numbers of columns and rows.
    pub fn size(&self) -> (usize, usize) {
        self.terminal.size()
    }

    pub fn resize(&mut self, columns: usize, rows: usize) {
        let (columns, rows) = limited(columns, rows);
        self.terminal.resize_with(columns, rows, &mut self.scrolled);
    }

    /// Interprets output. Returns the answers to the program's questions, which are input for it.
    pub fn feed(&mut self, output: &[u8]) -> String {
        let text = self.decode(output);
        let columns = self.size().0;
        let mut answers = String::new();
        // The emulator ignores questions. Each one ends a piece, so that its answer describes that moment.
        for piece in text.split_inclusive(['n', 'c']) {
            for function in self.parser.feed(piece) {
                let function = match function {
                    // Without this limit, eight bytes could print 65,535 characters.
                    Function::Rep(count) => Function::Rep(count.min(columns as u16)),
                    Function::Ris | Function::Ed(EdScope::SavedLines) => {
                        self.scrolled = Scrolled { clears: true, ..Scrolled::default() };
                        function
                    }
                    other => other,
                };
                self.terminal.execute_with(function, &mut self.scrolled);
            }
            self.recent = piece.bytes().fold(self.recent, |recent, byte| (recent << 8) | u32::from(byte));
            match &self.recent.to_be_bytes() {
                b"\x1b[6n" => {
                    let (column, row) = self.cursor();
                    answers += &format!("\x1b[{};{}R", row + 1, column + 1);
                }
                b"\x1b[5n" => answers += "\x1b[0n",
                b"\x1b[0c" | [_, 0x1b, b'[', b'c'] => answers += "\x1b[?1;2c",
                _ => {}
            }
        }
        answers
    }

    /// Returns the input for pasted text. Without control characters, the text cannot end the brackets early.
    pub fn paste(&self, text: &str) -> String {
        let mut text = text.replace("\r\n", "\r").replace('\n', "\r");
        text.retain(|c| !c.is_control() || matches!(c, '\r' | '\t'));
        if self.terminal.bracketed_paste_mode() { format!("\x1b[200~{text}\x1b[201~") } else { text }
    }

    pub fn frame(&mut self) -> Frame {
        let Scrolled { rows: scrolled, clears, .. } = std::mem::take(&mut self.scrolled);
        let rows: Vec<Row> = self.terminal.screen().visible_rows().cloned().collect();
        let changed = rows.iter().enumerate().filter(|(index, row)| self.sent.get(*index) != Some(*row));
        let changed = changed.map(|(index, row)| (index, Line::of(used(row), row.wraps_to_next()))).collect();
        self.sent = rows;
        Frame {
            clears,
            scrolled: scrolled.iter().map(|(cells, wraps)| Line::of(cells, *wraps)).collect(),
            changed,
            rows: self.sent.len(),
            cursor: self.cursor(),
            has_cursor: self.terminal.cursor().visible,
            has_application_keys: self.terminal.cursor_key_app_mode(),
            is_alternate: self.terminal.active_screen_kind() == ScreenKind::Alternate,
        }
    }

    fn cursor(&self) -> (usize, usize) {
        let cursor = self.terminal.cursor();
        // After a character in the last column, the emulator's cursor is beyond the screen.
        (cursor.col.min(self.size().0 - 1), cursor.row)
    }

    fn decode(&mut self, output: &[u8]) -> String {
        let mut bytes = std::mem::take(&mut self.partial);
        bytes.extend_from_slice(output);
        let last = bytes.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        if std::str::from_utf8(last).is_err_and(|error| error.error_len().is_none()) {
            self.partial = last.to_vec();
        }
        String::from_utf8_lossy(&bytes[..bytes.len() - self.partial.len()]).into_owned()
    }
}

impl Frame {
    /// Returns the number of rows that the browser must draw.
    pub fn cost(&self) -> usize {
        self.scrolled.len() + self.changed.len()
    }
}

impl Line {
    fn of(cells: &[Cell], wraps: bool) -> Self {
        Self { spans: styled::of_cells(cells), wraps }
    }
}

impl Observer for Scrolled {
    type Output = ();

    fn evicted(&mut self, _: &mut Observation<'_>, row: &Row) {
        let cells = used(row).to_vec();
        self.cells += cells.len();
        self.rows.push_back((cells, row.wraps_to_next()));
        while (self.rows.len() > SCROLLBACK_ROWS || self.cells > SCROLLBACK_CELLS_MAX)
            && let Some((oldest, _)) = self.rows.pop_front()
        {
            // The browser's older rows must go too, or its scrollback would have a gap.
            (self.cells, self.clears) = (self.cells - oldest.len(), true);
        }
    }

    fn end(&mut self, _: &mut Observation<'_>) {}
}

/// A wide character needs two columns.
fn limited(columns: usize, rows: usize) -> (usize, usize) {
    (columns.clamp(2, TERMINAL_COLUMNS_MAX), rows.clamp(1, TERMINAL_ROWS_MAX))
}

/// Returns a row without the empty cells at the end of its line.
fn used(row: &Row) -> &[Cell] {
    let cells = row.cells();
    let last = cells.iter().rposition(|cell| row.wraps_to_next() || *cell != Cell::default());
    &cells[..last.map_or(0, |last| last + 1)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::example;

    fn text(line: &Line) -> String {
        line.spans.iter().map(|span| span.text.as_str()).collect()
    }

    fn changes(screen: &mut Screen, output: &str) -> Vec<String> {
        screen.feed(output.as_bytes());
        screen.frame().changed.iter().map(|(index, line)| format!("{index}:{}", text(line))).collect()
    }

    #[test]
    fn only_changed_rows_are_sent_and_an_editor_leaves_no_trace() {
        let mut screen = Screen::new(10, 3).unwrap();
        assert_eq!(changes(&mut screen, "a\r\nb"), ["0:a", "1:b", "2:"]);
        assert_eq!(changes(&mut screen, "c"), ["1:bc"]);
        assert_eq!(changes(&mut screen, "\x1b[?1049h\x1b[H1\r\n2\r\n3\r\n4"), ["0:2", "1:3", "2:4"]);
        screen.feed(b"\r\n5\x1b[?1h");
        let frame = screen.frame();
        assert!(frame.is_alternate && frame.has_application_keys && frame.scrolled.is_empty());
        assert_eq!(changes(&mut screen, "\x1b[?1049l"), ["0:a", "1:bc", "2:"]);
    }

    #[test]
    fn a_character_can_arrive_in_pieces_and_a_wide_one_takes_two_cells() {
        let mut screen = Screen::new(10, 1).unwrap();
        for byte in "a日本ü".bytes().chain([0xff, b'z']) {
            screen.feed(&[byte]);
        }
        let frame = screen.frame();
        let expected = json!([
            { "text": "a" },
            { "text": "日", "cells": 2 },
            { "text": "本", "cells": 2 },
            { "text": "ü\u{fffd}", "cells": 2 },
            { "text": "z" },
        ]);
        assert_eq!((json!(frame.changed[0].1.spans), frame.cursor), (expected, (8, 0)));
    }

    #[test]
    fn each_row_scrolls_out_once_and_a_flood_leaves_no_gap() {
        let mut screen = Screen::new(10, 2).unwrap();
        screen.feed(b"1\r\n2\r\n3\r\n");
        let frame = screen.frame();
        assert_eq!(frame.scrolled.iter().map(text).collect::<Vec<_>>(), ["1", "2"]);
        assert!(!frame.clears && screen.frame().scrolled.is_empty());

        screen.feed("y\r\n".repeat(2 * SCROLLBACK_ROWS).as_bytes());
        let frame = screen.frame();
        assert_eq!((frame.clears, frame.scrolled.len()), (true, SCROLLBACK_ROWS));

        screen.feed(b"\x1b[H\x1b[2J\x1b[3J");
        let frame = screen.frame();
        assert_eq!((frame.clears, frame.scrolled.len()), (true, 0));
    }

    #[test]
    fn a_program_learns_where_the_cursor_was_when_it_asked() {
        let mut screen = Screen::new(10, 3).unwrap();
        assert_eq!(screen.feed(b"\x1b[999;999H\x1b["), "");
        assert_eq!(screen.feed(b"6n\x1b[H\x1b[6n[6n\x1b[c"), "\x1b[3;10R\x1b[1;1R\x1b[?1;2c");
    }

    #[test]
    fn pasted_text_cannot_leave_its_brackets() {
        let mut screen = Screen::new(10, 3).unwrap();
        assert_eq!(screen.paste("a\r\nb\n"), "a\rb\r");
        screen.feed(b"\x1b[?2004h");
        assert_eq!(screen.paste("a\x1b[201~\u{9b}\tb"), "\x1b[200~a[201~\tb\x1b[201~");
    }

    #[test]
    fn odd_sizes_and_output_stay_within_the_limits() {
        let mut screen = Screen::new(0, usize::MAX).unwrap();
        assert_eq!(screen.size(), (2, TERMINAL_ROWS_MAX));
        screen.feed(b"x\x1b[65535b");
        assert!(screen.frame().scrolled.is_empty());
        for (columns, rows) in [(usize::MAX, 0), (3, 2), (0, 0), (7, 5), (2, 9)] {
            screen.feed(
                "日本語\x1b7\x1b[2;65535r\x1b[4h本\x1b[65535@\x1b[9;9H語\x1b[65535P\x1b[?1049h\x1b8語".as_bytes(),
            );
            screen.resize(columns, rows);
            let frame = screen.frame();
            assert!(frame.cursor.0 < screen.size().0 && frame.cursor.1 < frame.rows);
        }
    }

    #[test]
    fn the_example_of_a_frame_is_current() {
        let mut screen = Screen::new(8, 2).unwrap();
        screen.feed("one\r\n\x1b[1;32;44m/app $\x1b[m 日本".as_bytes());
        example::write("terminal-frame", "terminal", "Frame", &[screen.frame()]);
    }
}
