//! Makes control characters visible. Names, labels and errors can come from others, who could otherwise forge lines and
//! columns, or change what the terminal shows.

use std::borrow::Cow;

/// Returns a value for a single line. Line breaks, tabs and other control characters are escaped as in Go.
pub fn visible(text: &str) -> Cow<'_, str> {
    escape(text, is_control, go_escape)
}

/// Like [`visible`], for a text with several lines.
pub fn visible_lines(text: &str) -> Cow<'_, str> {
    escape(text, |c| c != '\n' && is_control(c), go_escape)
}

/// Like [`visible`], but joins the lines of a message with spaces.
pub fn one_line(message: &str) -> String {
    visible(&message.split_whitespace().collect::<Vec<_>>().join(" ")).into_owned()
}

/// Escapes control characters in JSON that serializers leave as they are. The values stay the same.
pub fn visible_json(json: &str) -> Cow<'_, str> {
    escape(json, |c| !c.is_ascii_control() && is_control(c) || c == '\x7f', |c| format!("\\u{:04x}", u32::from(c)))
}

/// Puts a text in double quotes, like Go's `strconv.Quote`.
pub fn quoted(text: &str) -> String {
    format!("\"{}\"", escape(text, |c| is_control(c) || matches!(c, '"' | '\\'), go_escape))
}

/// Returns whether a character is invisible and affects the text around it.
fn is_control(c: char) -> bool {
    // `char::is_control` does not include the following line separators and marks that change the direction of text.
    c.is_control() || matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn go_escape(c: char) -> String {
    match c {
        '"' | '\\' => format!("\\{c}"),
        '\n' => "\\n".into(),
        '\r' => "\\r".into(),
        '\t' => "\\t".into(),
        '\x07' => "\\a".into(),
        '\x08' => "\\b".into(),
        '\x0b' => "\\v".into(),
        '\x0c' => "\\f".into(),
        c if c.is_ascii() => format!("\\x{:02x}", u32::from(c)),
        c => format!("\\u{:04x}", u32::from(c)),
    }
}

fn escape(text: &str, is_escaped: impl Fn(char) -> bool, escaped: impl Fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return text.into();
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match is_escaped(c) {
            true => out.push_str(&escaped(c)),
            false => out.push(c),
        }
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        for (text, line, lines) in [
            ("plain ü \\ \"x\"", "plain ü \\ \"x\"", "plain ü \\ \"x\""),
            ("a\nb\tc\r", "a\\nb\\tc\\r", "a\nb\\tc\\r"),
            ("\x1b[31mred\x07", "\\x1b[31mred\\a", "\\x1b[31mred\\a"),
            ("\u{9b}2J\x7f\u{202e}", "\\u009b2J\\x7f\\u202e", "\\u009b2J\\x7f\\u202e"),
        ] {
            assert_eq!((visible(text).as_ref(), visible_lines(text).as_ref()), (line, lines), "{text:?}");
        }
    }

    #[test]
    fn a_message_of_several_lines_becomes_one() {
        assert_eq!(one_line("no such image\n       log in first\x1b[2J\n"), "no such image log in first\\x1b[2J");
    }

    #[test]
    fn commands_are_quoted_as_docker_quotes_them() {
        assert_eq!(quoted("sh -c 'echo \"a\"\n\techo \\b'"), r#""sh -c 'echo \"a\"\n\techo \\b'""#);
    }

    #[test]
    fn json_keeps_its_values() {
        let json = serde_json::to_string(&["\u{9b}2J\x1b\x7f\u{202e}ü"]).unwrap();
        let shown = visible_json(&json);
        assert_eq!(shown, r#"["\u009b2J\u001b\u007f\u202eü"]"#);
        assert_eq!(serde_json::from_str::<Vec<String>>(&shown).unwrap(), ["\u{9b}2J\x1b\x7f\u{202e}ü"]);
        assert_eq!(visible_json("{\n    \"a\": 1\n}"), "{\n    \"a\": 1\n}");
    }
}
