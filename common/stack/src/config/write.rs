//! Writes a tree as YAML that every YAML parser reads in the same way.

use std::fmt::Write;

use crate::scalar;
use crate::tree::{Node, Value};

/// Number of spaces for each level of indentation.
const STEP: usize = 2;

/// Words that YAML 1.1 parsers read as booleans.
const OLD_BOOLEANS: [&str; 6] = ["y", "yes", "on", "n", "no", "off"];

/// Writes the entries of a mapping, each on its own lines.
pub fn mapping(node: &Node, indent: usize, out: &mut String) {
    for entry in node.entries() {
        pad(indent, out);
        quote(&entry.key, None, out);
        out.push(':');
        value(&entry.value, indent, out);
    }
}

fn pad(indent: usize, out: &mut String) {
    out.extend(std::iter::repeat_n(' ', indent));
}

/// Writes the value after a key, including the final newline.
fn value(node: &Node, indent: usize, out: &mut String) {
    match &node.value {
        Value::Map(entries) if !entries.is_empty() => {
            out.push('\n');
            mapping(node, indent + STEP, out);
        }
        Value::List(items) if !items.is_empty() => {
            out.push('\n');
            for item in items {
                pad(indent + STEP, out);
                out.push('-');
                self::item(item, indent + STEP, out);
            }
        }
        _ => {
            out.push(' ');
            leaf(node, indent + STEP, out);
            out.push('\n');
        }
    }
}

/// Writes the value after the dash of a list item. A mapping starts on the same line.
fn item(node: &Node, indent: usize, out: &mut String) {
    match &node.value {
        Value::Map(entries) if !entries.is_empty() => {
            let mut inner = String::new();
            mapping(node, indent + STEP, &mut inner);
            out.push(' ');
            out.push_str(inner.trim_start_matches(' '));
        }
        _ => value(node, indent, out),
    }
}

fn leaf(node: &Node, indent: usize, out: &mut String) {
    match &node.value {
        Value::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
        Value::Number(text) | Value::Time(text) => out.push_str(text),
        Value::Text(text) => quote(text, Some(indent), out),
        Value::List(_) => out.push_str("[]"),
        Value::Map(_) => out.push_str("{}"),
        Value::Null | Value::Broken | Value::Reset | Value::Instead(_) => out.push_str("null"),
    }
}

/// Writes a string in the simplest form that is not ambiguous: plain, as a block if it has several lines, or in quotes.
/// `block` is the indentation of such a block; `None` forbids blocks.
pub fn quote(text: &str, block: Option<usize>, out: &mut String) {
    if is_plain(text) {
        out.push_str(text);
        return;
    }
    if let Some(indent) = block.filter(|_| is_block(text)) {
        let end = if text.ends_with('\n') { "" } else { "-" };
        let _ = write!(out, "|{end}");
        for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
            out.push('\n');
            if !line.is_empty() {
                pad(indent, out);
                out.push_str(line);
            }
        }
        return;
    }
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            // Escape control characters, and characters that some parsers treat as line breaks or byte order marks.
            _ if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}') => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            _ => out.push(c),
        }
    }
    out.push('"');
}

fn is_plain(text: &str) -> bool {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "_-./$@=+%(),:".contains(c);
    text.starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '/' | '_' | '$'))
        && text.chars().all(is_safe)
        && !text.ends_with(':')
        && !OLD_BOOLEANS.contains(&text.to_ascii_lowercase().as_str())
        && matches!(scalar::resolve(text), Value::Text(_))
}

/// Returns whether a string has several lines that a YAML block preserves exactly.
fn is_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    body.contains('\n')
        && !body.starts_with([' ', '\n', '\t'])
        && !body.ends_with('\n')
        && text.chars().all(|c| c == '\n' || !c.is_control() && !matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Entry, Position};
    use crate::yaml;

    fn text(text: &str) -> Node {
        Node::text(Position::default(), text)
    }

    #[test]
    fn every_string_survives_a_round_trip() {
        let texts = [
            "",
            "a",
            "nginx:1.22",
            "a: b",
            "a #b",
            "#a",
            "5",
            "0x1F",
            "yes",
            "No",
            "null",
            "~",
            "2024-01-01",
            "12:30:45",
            "- a",
            "{a}",
            "[a]",
            "*a",
            "&a",
            "!a",
            "%a",
            "@a",
            "`a`",
            "'a'",
            "\"a\\\"",
            "<<",
            "a:",
            " a ",
            "a\nb",
            "a\nb\n",
            "a\n\nb\n\n",
            " a\nb",
            "a\n  b\n",
            "a\r\nb",
            "tab\tin",
            "\u{1}\u{7f}\u{85}\u{2028}\u{feff}x",
            "grün 🐳",
            "---",
            "...",
            "a\n# b\nc: d",
            "$HOME",
            "?",
            "|",
            ">",
            "=",
            "true",
            "1.5",
            ".5",
            "a,b",
        ];
        let items: Vec<Node> = texts.iter().map(|each| text(each)).collect();
        let keys = texts.iter().map(|key| Entry { key: (*key).into(), place: Position::default(), value: text(key) });
        let nested = Value::List(vec![Node { place: Position::default(), value: Value::List(items.clone()) }]);
        let entries = [("list", Value::List(items)), ("nested", nested), ("map", Value::Map(keys.collect()))];
        let entry = |(key, value): (&str, Value)| Entry {
            key: key.into(),
            place: Position::default(),
            value: Node { place: Position::default(), value },
        };
        let tree = Node { place: Position::default(), value: Value::Map(entries.map(entry).into()) };
        let mut out = String::new();
        mapping(&tree, 0, &mut out);
        let read = yaml::parse(0, &out).unwrap_or_else(|error| panic!("{error:?}\n{out}"));
        let all = |node: &Node| node.items().iter().map(|item| item.scalar().unwrap().to_owned()).collect::<Vec<_>>();
        assert_eq!(all(read.get("list").unwrap()), texts, "{out}");
        assert_eq!(all(&read.get("nested").unwrap().items()[0]), texts, "{out}");
        for (entry, expected) in read.get("map").unwrap().entries().iter().zip(texts) {
            assert_eq!((entry.key.as_str(), entry.value.scalar()), (expected, Some(expected)), "{out}");
        }
    }
}
