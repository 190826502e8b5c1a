//! Reads `/etc/rswarm/config.toml`, which contains the daemon's permanent settings. docs/reference/daemon.md describes
//! them.

use std::path::{Path, PathBuf};

use rswarm_types::parse::nearest;

use crate::DaemonOptions;

/// Maximum size of the file in bytes.
const BYTES_MAX: u64 = 1 << 20;

/// The file is not valid.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("the configuration file {} cannot be read", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the configuration file {} has {length} bytes; at most {BYTES_MAX} are allowed", path.display())]
    Length { path: PathBuf, length: u64 },
    #[error("{}:{line}: {reason}", path.display())]
    Line { path: PathBuf, line: usize, reason: String },
}

/// The settings of Docker's daemon, converted for rswarm.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Converted {
    /// Lines for `config.toml`.
    pub lines: Vec<String>,
    /// Settings that are not copied, each with the reason.
    pub left_out: Vec<String>,
}

impl DaemonOptions {
    /// Reads a configuration file.
    ///
    /// # Errors
    ///
    /// Describes the problem and the line.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let read_error = |source| FileError::Read { path: path.to_owned(), source };
        let length = std::fs::metadata(path).map_err(read_error)?.len();
        if length > BYTES_MAX {
            return Err(FileError::Length { path: path.to_owned(), length });
        }
        let text = std::fs::read_to_string(path).map_err(read_error)?;
        Self::parse(&text).map_err(|(line, reason)| FileError::Line { path: path.to_owned(), line, reason })
    }

    /// Parses the content of the file. On an error, returns the number of the line, starting with 1, and the reason.
    pub fn parse(text: &str) -> Result<Self, (usize, String)> {
        toml::from_str(text).map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let number = before.matches('\n').count();
            let line = text.lines().nth(number).unwrap_or_default();
            let is_below_table = before.lines().any(|line| line.trim_start().starts_with('['));
            let reason = wrong_line(error.message(), line, is_below_table).unwrap_or_else(|| explain(error.message()));
            (number + 1, reason)
        })
    }
}

/// Returns a value in quotes, as it must be written in the file.
fn quoted(text: &str) -> String {
    let plain = text.trim_matches(|c: char| c.is_whitespace() || "\"'“”„‘’".contains(c));
    format!("\"{plain}\"")
}

/// Converts a value to a list of strings.
fn list(value: &str) -> String {
    let inner = value.trim_start_matches('[').trim_end_matches(']');
    format!("[{}]", inner.split(',').map(quoted).collect::<Vec<_>>().join(", "))
}

/// Suggests the correct form of a line with a wrong or missing value.
fn wrong_line(message: &str, line: &str, is_below_table: bool) -> Option<String> {
    if message.starts_with("unknown field ") {
        return None;
    }
    let Some((key, value)) = line.split_once('=').map(|(key, value)| (key.trim(), value.trim())) else {
        return Some(match message.contains("must be quoted") {
            // The line is an entry of a list that spans several lines.
            true if !line.contains(':') => format!("put it in quotes: {}", quoted(line.trim().trim_end_matches(','))),
            _ => "no \"=\": must be KEY = VALUE, e.g. log-level = \"info\"".into(),
        });
    };
    if let Some((found, expected)) =
        message.strip_prefix("invalid type: ").and_then(|rest| rest.split_once(", expected "))
    {
        return Some(match expected {
            "a string" if found == "sequence" && is_below_table => {
                format!("{key} is no option of a table: put the line before the first [TABLE]")
            }
            "a sequence" if found == "map" => format!("{key} is a list: {key} = [\"KEY=VALUE\"]"),
            "a sequence" => format!("{key} is a list: {key} = {}", list(value)),
            "a string" => format!("{key} is a text: put it in quotes: {key} = {}", quoted(value)),
            "a boolean" => format!("{key} is true or false, without quotes"),
            "a map" => format!("{key} is a table: a line with [{key}], and below it lines of KEY = \"VALUE\""),
            _ => format!("{key} is a number, without quotes"),
        });
    }
    let is_open = |quote: char| value.starts_with(quote) && value.matches(quote).count() == 1;
    match value.chars().next() {
        _ if message.starts_with("duplicate key") => Some(format!("{key} is set twice")),
        None | Some('#') => Some(format!("{key} has no value")),
        Some('"' | '\'') if is_open('"') || is_open('\'') => Some(format!("the quote after {key} is not closed")),
        Some('[') if value.ends_with(']') => {
            Some(format!("put each text in quotes, and a comma between two: {key} = {}", list(value)))
        }
        Some('"' | '\'' | '[' | '{') => None,
        Some(_) => Some(format!("put it in quotes: {key} = {}", quoted(value))),
    }
}

/// Converts the parser's message to one line. For an unknown key, it suggests the most similar one instead of listing
/// all keys.
fn explain(message: &str) -> String {
    let Some(rest) = message.strip_prefix("unknown field ") else {
        return message.lines().collect::<Vec<_>>().join("; ");
    };
    // The message contains the unknown key and all known ones in backticks.
    let keys: Vec<&str> = rest.split('`').skip(1).step_by(2).collect();
    let (key, known) = keys.split_first().map_or(("", &[][..]), |(key, known)| (*key, known));
    match nearest(key, known) {
        Some(near) => format!("unknown key \"{key}\"; did you mean \"{near}\"?"),
        None => format!("unknown key \"{key}\"\n       allowed: {}", known.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (text, line, reason) in [
            ("run-dir = \"/a\"\ndata_dir = \"/a\"", 2, "unknown key \"data_dir\"; did you mean \"data-dir\"?"),
            ("\n\n[log-opt]\nmax-size = \"1m\"", 3, "unknown key \"log-opt\"; did you mean \"log-opts\"?"),
            ("colour = 1", 1, "unknown key \"colour\"\n       allowed: data-dir, run-dir, "),
            ("validate = true", 1, "unknown key \"validate\""),
            ("config = \"/a\"", 1, "unknown key \"config\""),
            ("labels = \"a=1\"", 1, "labels is a list: labels = [\"a=1\"]"),
            ("labels = {a = \"1\"}", 1, "labels is a list: labels = [\"KEY=VALUE\"]"),
            (
                "labels = [zone=a, b=c]",
                1,
                "put each text in quotes, and a comma between two: labels = [\"zone=a\", \"b=c\"]",
            ),
            ("log-level = info", 1, "put it in quotes: log-level = \"info\""),
            ("data-dir = /srv/a", 1, "put it in quotes: data-dir = \"/srv/a\""),
            ("advertise-addr = 10.0.0.1", 1, "put it in quotes: advertise-addr = \"10.0.0.1\""),
            ("group = “ops”", 1, "put it in quotes: group = \"ops\""),
            ("max-layer-size = 20", 1, "max-layer-size is a text: put it in quotes: max-layer-size = \"20\""),
            ("tlsverify = \"true\"", 1, "tlsverify is true or false, without quotes"),
            ("feature-level = \"1\"", 1, "feature-level is a number, without quotes"),
            ("log-opts = \"a=b\"", 1, "log-opts is a table: a line with [log-opts], and below it"),
            (
                "[log-opts]\ntag = \"a\"\nlabels = [\"a=b\"]",
                3,
                "labels is no option of a table: put the line before the first [TABLE]",
            ),
            ("group: ops", 1, "no \"=\": must be KEY = VALUE"),
            ("group = \"ops", 1, "the quote after group is not closed"),
            ("group =", 1, "group has no value"),
            ("group = \"a\"\ngroup = \"b\"", 2, "group is set twice"),
        ] {
            let (at, why) = DaemonOptions::parse(text).expect_err(text);
            assert!(at == line && why.starts_with(reason), "{text}: {at}: {why}");
        }
    }

    #[test]
    fn the_manual_has_every_key_and_no_other() {
        const PAGE: &str = include_str!("../../../docs/reference/daemon.md");
        let (_, reason) = DaemonOptions::parse("colour = 1").expect_err("no such key");
        let known: BTreeSet<&str> = reason.split_once("allowed: ").expect("a list").1.split(", ").collect();
        let rows = PAGE.lines().filter_map(|line| line.strip_prefix("| `"));
        let shown: BTreeSet<&str> = rows.filter_map(|row| row.split('`').next()).collect();
        assert_eq!(shown, known);
    }

    #[test]
    fn the_file_in_the_manual_and_the_one_in_the_packages_are_read() {
        const PAGE: &str = include_str!("../../../docs/reference/daemon.md");
        const PACKAGED: &str = include_str!("../../../dist/package/config.toml");
        let example = PAGE.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("an example");
        DaemonOptions::parse(example).expect("the manual's");
        let settings = |line: &str| line.strip_prefix('#').filter(|line| !line.starts_with(' ')).map(str::to_owned);
        let packaged: Vec<String> = PACKAGED.lines().filter_map(settings).collect();
        assert!(packaged.len() > 3, "{packaged:?}");
        DaemonOptions::parse(&packaged.join("\n")).expect("the packages'");
    }
}
