//! Parses files with variables for `${…}`: `.env` and the files of `--env-file`. The format is that of `docker
//! compose`.
//!
//! A line contains `KEY=VALUE`, optionally after `export`. Values can be in quotes, and then have several lines. ` #`
//! starts a comment. `$NAME` and `${NAME}` are replaced, except in single quotes.

use std::collections::BTreeMap;

use crate::budget::Budget;
use crate::interpolate::{Dollars, expand};

/// Maximum number of errors to report for one file. More would be useless if the file has another format.
const FAULTS_MAX: usize = 20;

/// Maximum number of bytes that variables may add to the values of one file. Each line `A=$A$A` doubles a value.
const COPIED_BYTES_MAX: usize = 4 << 20;

/// An error in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Line number, starting with 1.
    pub line: usize,
    /// Column in characters, starting with 1.
    pub column: usize,
    pub problem: String,
    /// The variable has a value, but it may not be the intended one.
    pub is_warning: bool,
}

/// Adds the variables in `text` to `variables`, which contains those of earlier files. If a value refers to another
/// variable, `outer` takes precedence over `variables`.
pub fn parse(text: &str, outer: &BTreeMap<String, String>, variables: &mut BTreeMap<String, String>) -> Vec<Fault> {
    Reading::new(text, outer, variables).all()
}

/// Returns the variables in a secret that is a file of variables. A `$` in a value stays as it is.
///
/// # Errors
/// Names the first invalid line, without quoting it.
pub fn secret_variables(text: &str, is_raw: bool) -> Result<BTreeMap<String, String>, String> {
    let (text, mut variables) = (text.trim_start_matches('\u{feff}'), BTreeMap::new());
    let invalid = |line: usize| format!("line {line} is not KEY=VALUE");
    if is_raw {
        let lines = rswarm_types::parse::parse_env_file(text, &|_| None).map_err(|error| invalid(error.line))?;
        variables.extend(
            lines.iter().filter_map(|line| line.split_once('=')).map(|(key, value)| (key.into(), value.into())),
        );
        return Ok(variables);
    }
    let faults = Reading { is_literal: true, ..Reading::new(text, &BTreeMap::new(), &mut variables) }.all();
    faults.first().map_or(Ok(variables), |fault| Err(invalid(fault.line)))
}

/// Returns the name of each variable that the text sets, with the bytes of its statement.
pub fn statements(text: &str) -> Vec<(String, std::ops::Range<usize>)> {
    let (outer, variables) = (&BTreeMap::new(), &mut BTreeMap::new());
    let mut reading = Reading::new(text, outer, variables);
    let (mut all, mut at) = (Vec::new(), 0);
    while at < text.len() {
        let range = at..reading.statement(at) - 1;
        let start =
            text[range.clone()].split_once(['=', ':']).map(|(start, _)| start).filter(|start| !start.contains('#'));
        at = range.end + 1;
        all.extend(start.and_then(|start| start.split_whitespace().last()).map(|name| (name.to_owned(), range)));
    }
    all
}

struct Reading<'a> {
    text: &'a str,
    outer: &'a BTreeMap<String, String>,
    variables: &'a mut BTreeMap<String, String>,
    faults: Vec<Fault>,
    budget: Budget,
    /// Values contain no variables.
    is_literal: bool,
}

impl<'a> Reading<'a> {
    fn new(text: &'a str, outer: &'a BTreeMap<String, String>, variables: &'a mut BTreeMap<String, String>) -> Self {
        Self { text, outer, variables, faults: Vec::new(), budget: Budget::new(COPIED_BYTES_MAX), is_literal: false }
    }

    fn all(mut self) -> Vec<Fault> {
        let mut at = 0;
        while at < self.text.len() {
            at = self.statement(at);
        }
        self.faults
    }

    fn fault(&mut self, at: usize, problem: impl Into<String>) {
        self.note(at, problem.into(), false);
    }

    fn note(&mut self, at: usize, problem: String, is_warning: bool) {
        if self.faults.iter().filter(|fault| fault.is_warning == is_warning).count() < FAULTS_MAX {
            let before = &self.text[..at];
            let line = before.matches('\n').count() + 1;
            let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
            self.faults.push(Fault { line, column, problem, is_warning });
        }
    }

    fn end_of_line(&self, at: usize) -> usize {
        self.text[at..].find('\n').map_or(self.text.len(), |length| at + length)
    }

    /// Parses the statement that starts in the line at `at`. Returns the start of the next line.
    fn statement(&mut self, at: usize) -> usize {
        let end = self.end_of_line(at);
        let line = self.text[at..end].trim();
        let start = end - self.text[at..end].trim_start().len();
        if line.is_empty() || line.starts_with('#') {
            return end + 1;
        }
        let exported = line.strip_prefix("export").filter(|rest| rest.starts_with(char::is_whitespace));
        let statement = exported.map_or(line, str::trim_start);
        let (name, has_value) = match statement.find(['=', ':']) {
            Some(length) => (&statement[..length], true),
            None => (statement, false),
        };
        let after_name = start + (line.len() - statement.len()) + name.len();
        let name = name.trim_end().to_owned();
        let is_good = |c: char| c.is_alphanumeric() || "_.-[]".contains(c);
        if name.is_empty() {
            self.fault(start, "no variable name; expected KEY=VALUE");
        } else if let Some(bad) = name.chars().find(|c| !is_good(*c)) {
            self.fault(start, format!("a variable name cannot contain \"{bad}\"; expected KEY=VALUE"));
        } else if !has_value {
            let value = self.outer.get(&name).cloned();
            self.variables.extend(value.map(|value| (name, value)));
        } else {
            return self.value(name, after_name + 1, end);
        }
        end + 1
    }

    /// Parses the value after the separator. Returns the start of the next line.
    fn value(&mut self, name: String, from: usize, end: usize) -> usize {
        let written = &self.text[from..end];
        let start = end - written.trim_start().len();
        let quote = written.trim_start().chars().next().filter(|c| matches!(c, '"' | '\''));
        let Some(quote) = quote else {
            let mut marks = written.match_indices('#').map(|(at, _)| at);
            let comment = marks.find(|at| written[..*at].ends_with([' ', '\t']));
            self.set(name, start, written[..comment.unwrap_or(written.len())].trim().to_owned());
            return end + 1;
        };
        let Some((value, length)) = quoted(&self.text[start + 1..], quote, self.is_literal) else {
            self.fault(start, format!("the value of {name} has no closing quote"));
            return end + 1;
        };
        let closed = start + 1 + length;
        let end = self.end_of_line(closed);
        let rest = self.text[closed..end].trim();
        if !rest.is_empty() && !rest.starts_with('#') {
            self.fault(closed, "unexpected text after the closing quote");
        } else if quote == '"' {
            self.set(name, start, value);
        } else {
            self.variables.insert(name, value);
        }
        end + 1
    }

    fn set(&mut self, name: String, at: usize, value: String) {
        if self.is_literal {
            return drop(self.variables.insert(name, value));
        }
        let lookup = |name: &str| self.budget.copy(self.outer.get(name).or_else(|| self.variables.get(name)));
        let mut unset = Vec::new();
        let expanded = expand(&value, Dollars::EnvFile, &lookup, &mut unset);
        // The name of the missing variable may be a part of a password, and warnings reach logs.
        if !unset.is_empty() && expanded.is_ok() && !self.budget.is_exceeded() {
            let advice = "if the $ belongs to the value, put the value in single quotes";
            self.note(at, format!("the value of {name} uses a variable that is not set; {advice}"), true);
        }
        match expanded {
            _ if self.budget.is_exceeded() && value.contains('$') => {
                let limit = COPIED_BYTES_MAX >> 20;
                self.fault(at, format!("variables add more than {limit} MiB to the values of this file"));
            }
            Ok(value) => drop(self.variables.insert(name, value)),
            Err(problem) => self.fault(at, problem),
        }
    }
}

/// Returns the value up to the closing quote, and its length in the file including that quote. In double quotes, a
/// backslash starts an escape sequence.
fn quoted(text: &str, quote: char, is_literal: bool) -> Option<(String, usize)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, c)) = characters.next() {
        if c == quote {
            return Some((value, at + 1));
        }
        if c != '\\' {
            value.push(c);
            continue;
        }
        let (_, next) = characters.next()?;
        match next {
            _ if next == quote => value.push(quote),
            'n' if quote == '"' => value.push('\n'),
            'r' if quote == '"' => value.push('\r'),
            't' if quote == '"' => value.push('\t'),
            '\\' if quote == '"' => value.push('\\'),
            // `\$` is a literal dollar sign and does not start a variable.
            '$' if quote == '"' => value.push_str(if is_literal { "$" } else { "$$" }),
            _ => value.extend(['\\', next]),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, outer: &BTreeMap<String, String>) -> (BTreeMap<String, String>, Vec<Fault>) {
        let mut variables = BTreeMap::new();
        let faults = super::parse(text, outer, &mut variables);
        (variables, faults)
    }

    #[test]
    fn variables_are_read_as_docker_compose_reads_them() {
        let outer = BTreeMap::from([("HOME".to_owned(), "/root".to_owned()), ("TAG".to_owned(), "shell".to_owned())]);
        for (text, name, value) in [
            ("A=1", "A", "1"),
            ("A=", "A", ""),
            ("A = two words  \r\n", "A", "two words"),
            ("export A=1\n", "A", "1"),
            ("A: 1\n", "A", "1"),
            ("A=x # comment\n", "A", "x"),
            ("A= # comment\n", "A", ""),
            ("A=x#y\n", "A", "x#y"),
            ("A=\"x # y\" # comment\n", "A", "x # y"),
            ("A='$HOME'\n", "A", "$HOME"),
            ("A=\"$HOME\\n\\$B\"\n", "A", "/root\n$B"),
            ("A=pa$$word$1\n", "A", "pa$word$1"),
            ("A='it\\'s'\n", "A", "it's"),
            ("A=\"one\ntwo\"\nB=3\n", "A", "one\ntwo"),
            ("A=\"one\ntwo\"\nB=3\n", "B", "3"),
            ("TAG=file\nA=$TAG-${NO:-x}\n", "A", "shell-x"),
            ("B=1\nA=${B}\n", "A", "1"),
            ("HOME\n", "HOME", "/root"),
            ("# A=1\n\n  A=2", "A", "2"),
            ("A=1\nA=2\n", "A", "2"),
            ("KÖLN.a-b[0]=1\n", "KÖLN.a-b[0]", "1"),
        ] {
            let (variables, faults) = parse(text, &outer);
            assert_eq!((variables.get(name).map(String::as_str), faults), (Some(value), vec![]), "{text}");
        }
        assert_eq!(parse("NOPE\n", &outer), (BTreeMap::new(), vec![]));
    }

    #[test]
    fn errors_name_their_line_and_column_and_parsing_continues() {
        let text = "A=1\n  b c=2\n=3\nB=\"x\" y\nC=${\nD='\nE=5\n";
        let (variables, faults) = parse(text, &BTreeMap::new());
        assert_eq!(variables.into_iter().collect::<Vec<_>>(), [("A".into(), "1".into()), ("E".into(), "5".into())]);
        let places: Vec<_> = faults.iter().map(|fault| (fault.line, fault.column)).collect();
        assert_eq!(places, [(2, 3), (3, 1), (4, 6), (5, 3), (6, 3)], "{faults:#?}");
        assert_eq!(faults[0].problem, "a variable name cannot contain \" \"; expected KEY=VALUE");
        assert_eq!(faults[4].problem, "the value of D has no closing quote");
    }

    #[test]
    fn a_dollar_sign_that_cuts_a_value_gets_a_warning_without_that_value() {
        let (variables, faults) = parse("A='x$secret'\nB=abc$secret.def\nC=\"$secret\"\nD=${NO:-}\n", &BTreeMap::new());
        assert_eq!(variables["B"], "abc.def");
        assert_eq!(Vec::from_iter(faults.iter().map(|fault| (fault.line, fault.is_warning))), [(2, true), (3, true)]);
        assert!(faults[0].problem.starts_with("the value of B uses") && !faults[0].problem.contains("secret"));
    }

    #[test]
    fn a_value_that_doubles_in_each_line_is_cut_short() {
        let (variables, faults) = parse(&format!("A=x\n{}B=plain\n", "A=$A$A\n".repeat(60)), &BTreeMap::new());
        assert_eq!(faults[0].problem, "variables add more than 4 MiB to the values of this file");
        assert!(variables["A"].len() <= COPIED_BYTES_MAX);
        assert_eq!(variables["B"], "plain");
    }
}
