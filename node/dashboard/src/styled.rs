//! Turns a program's output into text with colours, for logs and terminals. `web/styled.js` draws it. Pure.

use avt::ansi::{Function, SgrOp};
use avt::{Cell, Color, Parser, Pen};
use rswarm_client::visible::visible;
use serde::Serialize;

use crate::limits::LOG_LINE_SPANS_MAX;

/// Text with one look. Only `text` comes from the program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Span {
    pub text: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    class: String,
    /// Colours in the syntax of CSS.
    #[serde(skip_serializing_if = "Option::is_none")]
    fg: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bg: Option<String>,
    /// The width in a terminal, for characters that may come from a font with other widths.
    #[serde(skip_serializing_if = "Option::is_none")]
    cells: Option<usize>,
}

/// Like [`Pen`], whose colours only a terminal can set.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Look {
    foreground: Option<Color>,
    background: Option<Color>,
    is_bold: bool,
    is_faint: bool,
    is_italic: bool,
    is_underlined: bool,
    is_struck: bool,
    is_inverse: bool,
}

/// Returns a line of a log with its colours. Drops all other escape sequences and control characters.
pub fn of_line(line: &str) -> Vec<Span> {
    let mut runs: Vec<(Look, String)> = Vec::new();
    let mut look = Look::default();
    let mut parser = Parser::new();
    for function in parser.feed(line.trim_end_matches('\r')) {
        let text = match function {
            Function::Print(text) => visible(&text).into_owned(),
            Function::Ht => "\t".to_owned(),
            // A terminal would overwrite the line, but a log must hide nothing.
            Function::Cr | Function::Lf => " ".to_owned(),
            Function::Sgr(changes) => {
                changes.as_slice().iter().for_each(|change| look.apply(*change));
                continue;
            }
            _ => continue,
        };
        let is_full = runs.len() >= LOG_LINE_SPANS_MAX;
        match runs.last_mut() {
            Some((last, run)) if *last == look || is_full => run.push_str(&text),
            _ => runs.push((look, text)),
        }
    }
    runs.into_iter().map(|(look, text)| look.span(text, None)).collect()
}

/// Returns the cells of a terminal's row.
pub fn of_cells(cells: &[Cell]) -> Vec<Span> {
    // A wide character is followed by a cell without a width, and gets a span of its own.
    let is_same = |a: &Cell, b: &Cell| {
        let are_narrow = a.width() == 1 && b.width() == 1;
        b.width() == 0 || (are_narrow && a.pen() == b.pen() && a.char().is_ascii() == b.char().is_ascii())
    };
    let span = |run: &[Cell]| {
        let text: String = run.iter().filter(|cell| cell.width() > 0).map(Cell::char).collect();
        let width = (!text.is_ascii()).then_some(run.len());
        Look::of(run[0].pen()).span(text, width)
    };
    cells.chunk_by(is_same).map(span).collect()
}

impl Look {
    fn of(pen: &Pen) -> Self {
        Self {
            foreground: pen.foreground(),
            background: pen.background(),
            is_bold: pen.is_bold(),
            is_faint: pen.is_faint(),
            is_italic: pen.is_italic(),
            is_underlined: pen.is_underline(),
            is_struck: pen.is_strikethrough(),
            is_inverse: pen.is_inverse(),
        }
    }

    fn apply(&mut self, change: SgrOp) {
        match change {
            SgrOp::Reset => *self = Self::default(),
            SgrOp::SetBoldIntensity => self.is_bold = true,
            SgrOp::SetFaintIntensity => self.is_faint = true,
            SgrOp::ResetIntensity => (self.is_bold, self.is_faint) = (false, false),
            SgrOp::SetItalic | SgrOp::ResetItalic => self.is_italic = change == SgrOp::SetItalic,
            SgrOp::SetUnderline | SgrOp::ResetUnderline => self.is_underlined = change == SgrOp::SetUnderline,
            SgrOp::SetStrikethrough | SgrOp::ResetStrikethrough => self.is_struck = change == SgrOp::SetStrikethrough,
            SgrOp::SetInverse | SgrOp::ResetInverse => self.is_inverse = change == SgrOp::SetInverse,
            SgrOp::SetForegroundColor(color) => self.foreground = Some(color),
            SgrOp::ResetForegroundColor => self.foreground = None,
            SgrOp::SetBackgroundColor(color) => self.background = Some(color),
            SgrOp::ResetBackgroundColor => self.background = None,
            SgrOp::SetBlink | SgrOp::ResetBlink => {}
        }
    }

    fn span(self, text: String, cells: Option<usize>) -> Span {
        let classes = [
            (self.is_bold, "bold"),
            (self.is_faint, "dim"),
            (self.is_italic, "italic"),
            (self.is_underlined, "underlined"),
            (self.is_struck, "struck"),
            (self.is_inverse, "inverse"),
        ];
        let classes: Vec<&str> = classes.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name).collect();
        Span { text, class: classes.join(" "), fg: self.foreground.map(css), bg: self.background.map(css), cells }
    }
}

/// The first 16 colours depend on the theme. Those up to 231 form a cube of 6 × 6 × 6, and the rest are greys.
fn css(color: Color) -> String {
    let level = |step: u8| if step == 0 { 0 } else { 55 + 40 * step };
    let [red, green, blue] = match color {
        Color::Indexed(index @ 0..=15) => return format!("var(--ansi-{index})"),
        Color::Indexed(index @ 16..=231) => [36, 6, 1].map(|unit: u8| level((index - 16) / unit % 6)),
        Color::Indexed(index) => [8 + 10 * (index - 232); 3],
        Color::RGB(rgb) => [rgb.r, rgb.g, rgb.b],
    };
    format!("#{red:02x}{green:02x}{blue:02x}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn colours_are_kept() {
        let spans = of_line("a\x1b[1;31mb\x1b[0;38;5;208;48;2;1;2;3mc\x1b[0;38;5;255md\x1b[me");
        let expected = json!([
            { "text": "a" },
            { "text": "b", "class": "bold", "fg": "var(--ansi-1)" },
            { "text": "c", "fg": "#ff8700", "bg": "#010203" },
            { "text": "d", "fg": "#eeeeee" },
            { "text": "e" },
        ]);
        assert_eq!(json!(spans), expected);
    }

    #[test]
    fn other_sequences_are_dropped_and_text_stays_text() {
        for (line, expected) in [
            ("\x1b[2J\x1b[5;5Ha\x1b]0;title\x07b\x1b]8;;http://x\x1b\\c\x08\x00\x1b[", "abc"),
            ("10%\r20%\tdone\r", "10% 20%\tdone"),
            ("\x1b[8m<b>\u{202e}", "<b>\\u202e"),
        ] {
            assert_eq!(json!(of_line(line)), json!([{ "text": expected }]), "{line:?}");
        }
    }

    #[test]
    fn a_line_with_too_many_colours_keeps_its_text() {
        let spans = of_line(&"\x1b[31ma\x1b[32mb".repeat(500));
        assert_eq!(spans.len(), LOG_LINE_SPANS_MAX);
        assert_eq!(spans.iter().map(|span| span.text.len()).sum::<usize>(), 1_000);
    }
}
