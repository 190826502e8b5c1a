//! Replaces variables in values: `$V`, `${V}`, `${V:-default}`, `${V-default}`, `${V:?message}`, `${V?message}`,
//! `${V:+other}` and `${V+other}`. `$$` is a literal dollar sign.

use std::collections::BTreeMap;

use crate::report::Report;
use crate::tree::{Node, Value};

/// Maximum number of nested defaults.
const NESTING_MAX: usize = 16;

/// Maximum length of a string that an error message quotes completely, in characters.
const EXCERPT_MAX: usize = 100;

/// Replaces the variables in all values of a tree. Keys do not change.
pub fn node(node: &mut Node, path: &str, env: &BTreeMap<String, String>, report: &mut Report<'_>) {
    let place = node.place;
    match &mut node.value {
        Value::Text(text) if text.contains('$') => {
            let mut unset = Vec::new();
            let dollars = if report.is_compose { Dollars::Project } else { Dollars::Stack };
            let expanded = expand(text, dollars, &|name| report.budget.copy(env.get(name)), &mut unset);
            if !report.check_budget(place) {
                node.value = Value::Broken;
                return;
            }
            match expanded {
                Ok(expanded) => *text = expanded,
                Err(message) => {
                    report.error(place, format!("{path}: {message}"));
                    node.value = Value::Broken;
                }
            }
            for name in &unset {
                report.warn(format!("The \"{name}\" variable is not set. Defaulting to a blank string."));
            }
            report.lacks(place, unset);
        }
        Value::List(items) => items.iter_mut().for_each(|item| self::node(item, path, env, report)),
        Value::Map(entries) => {
            for entry in entries {
                self::node(&mut entry.value, &format!("{path}.{}", entry.key), env, report);
                // An error in this value may be reported at the position of its key, so remember the unset variables
                // there too.
                report.lacks_too(entry.place, entry.value.place);
            }
        }
        Value::Instead(value) => {
            let mut inner = Node { place, value: std::mem::replace(&mut **value, Value::Null) };
            self::node(&mut inner, path, env, report);
            **value = inner.value;
        }
        _ => {}
    }
}

/// The meaning of a dollar sign that does not start a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dollars {
    /// An error, as in `docker stack deploy`. In the word after an operator, only `${…}` is replaced, and other dollar
    /// signs stay. Existing files rely on this, for example with `${HASH:-$2y$05$…}`.
    Stack,
    /// Like `Stack`, but a literal dollar sign in place of the error, as in `docker compose`.
    Project,
    /// A literal dollar sign, as in the `.env` files of `docker compose`.
    EnvFile,
}

type Lookup<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// Replaces the variables in a string. Adds the names of variables that are not set to `unset`.
///
/// # Errors
/// Returns an error if a variable is malformed, or if a required one is not set.
pub fn expand(text: &str, dollars: Dollars, lookup: &Lookup<'_>, unset: &mut Vec<String>) -> Result<String, String> {
    let expansion = Expansion { text, dollars, lookup, ends: ends(text) };
    let mut out = String::new();
    expansion.run(0, text.len(), 0, &mut out, unset).map_err(|error| match error {
        Failure::Format { at } => {
            format!(
                "invalid interpolation format: \"{}\"; write $$ for a dollar sign, or ${{NAME}} for a variable",
                excerpt(text, at)
            )
        }
        Failure::Nesting { at } => {
            format!("\"{}\" has defaults nested more than {NESTING_MAX} levels deep", excerpt(text, at))
        }
        Failure::Missing { name, message } if message.is_empty() => {
            format!("required variable {name} is missing a value")
        }
        Failure::Missing { name, message } => format!("required variable {name} is missing a value: {message}"),
    })?;
    Ok(out)
}

/// Returns what an error message quotes: the whole string, or only the part after the error if the string is long.
fn excerpt(text: &str, at: usize) -> String {
    if text.chars().nth(EXCERPT_MAX).is_none() && !text.contains('\n') {
        return text.into();
    }
    let line = text[at..].lines().next().unwrap_or_default();
    format!("…{}…", line.chars().take(EXCERPT_MAX / 2).collect::<String>())
}

/// Positions of the closing braces, by the positions of the variables' opening braces. There are two ways to match
/// them.
struct Ends {
    /// Matches all braces, so that a default can contain pairs of them, as in `${LIMITS:-{"a":1}}`.
    paired: BTreeMap<usize, usize>,
    /// Matches only the braces of variables, so that a default can contain a single brace.
    plain: BTreeMap<usize, usize>,
}

fn ends(text: &str) -> Ends {
    let mut ends = Ends { paired: BTreeMap::new(), plain: BTreeMap::new() };
    let (mut all, mut variables) = (Vec::new(), Vec::new());
    let mut previous = 0;
    for (at, byte) in text.bytes().enumerate() {
        let is_variable = byte == b'{' && previous == b'$';
        match byte {
            b'{' => {
                all.push((at, is_variable));
                if is_variable {
                    variables.push(at);
                }
            }
            b'}' => {
                if let Some((open, true)) = all.pop() {
                    ends.paired.insert(open, at);
                }
                ends.plain.extend(variables.pop().map(|open| (open, at)));
            }
            _ => {}
        }
        previous = byte;
    }
    ends
}

struct Expansion<'a> {
    text: &'a str,
    dollars: Dollars,
    lookup: &'a Lookup<'a>,
    ends: Ends,
}

enum Failure {
    Format { at: usize },
    Nesting { at: usize },
    Missing { name: String, message: String },
}

impl Expansion<'_> {
    /// Replaces variables between `at` and `end`. `level` is the nesting depth.
    fn run(
        &self,
        mut at: usize,
        end: usize,
        level: usize,
        out: &mut String,
        unset: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let is_literal = self.dollars == Dollars::EnvFile;
        while let Some(found) = self.text[at..end].find('$') {
            out.push_str(&self.text[at..at + found]);
            let after = at + found + 1;
            let rest = &self.text[after..end];
            at = after;
            if rest.starts_with('{') {
                at = self.braces(after, end, level, out, unset)?;
            } else if level > 0 && !is_literal {
                out.push('$');
            } else if rest.starts_with('$') {
                out.push('$');
                at += 1;
            } else if let Some((name, _)) = split_name(rest) {
                self.put(name, out, unset);
                at += name.len();
            } else if self.dollars != Dollars::Stack {
                out.push('$');
            } else {
                return Err(Failure::Format { at: after - 1 });
            }
        }
        out.push_str(&self.text[at..end]);
        Ok(())
    }

    fn put(&self, name: &str, out: &mut String, unset: &mut Vec<String>) {
        match (self.lookup)(name) {
            Some(value) => out.push_str(&value),
            None => unset.push(name.into()),
        }
    }

    /// Replaces `{NAME}` or `{NAME OPERATOR WORD}`. Returns the position after it.
    fn braces(
        &self,
        open: usize,
        end: usize,
        level: usize,
        out: &mut String,
        unset: &mut Vec<String>,
    ) -> Result<usize, Failure> {
        let at = open - 1;
        if level >= NESTING_MAX {
            return Err(Failure::Nesting { at });
        }
        let within = |ends: &BTreeMap<usize, usize>| ends.get(&open).copied().filter(|close| *close < end);
        let close = within(&self.ends.paired).or_else(|| within(&self.ends.plain)).ok_or(Failure::Format { at })?;
        let (name, rest) = split_name(&self.text[open + 1..close]).ok_or(Failure::Format { at })?;
        if rest.is_empty() {
            self.put(name, out, unset);
            return Ok(close + 1);
        }
        // With a colon, an empty value counts as not set.
        let (value, rest) = match rest.strip_prefix(':') {
            Some(rest) => ((self.lookup)(name).filter(|value| !value.is_empty()), rest),
            None => ((self.lookup)(name), rest),
        };
        let word = close - rest.len() + 1;
        match (rest.chars().next(), value) {
            (Some('-' | '?'), Some(value)) => out.push_str(&value),
            (Some('-'), None) | (Some('+'), Some(_)) => self.run(word, close, level + 1, out, unset)?,
            (Some('+'), None) => {}
            (Some('?'), None) => {
                let mut message = String::new();
                self.run(word, close, level + 1, &mut message, unset)?;
                return Err(Failure::Missing { name: name.into(), message });
            }
            _ => return Err(Failure::Format { at }),
        }
        Ok(close + 1)
    }
}

/// A variable in the compose files, as `config --variables` lists it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsedVariable {
    /// The word after `:-` or `-`.
    pub default: String,
    /// The word after `:+` or `+`.
    pub alternate: String,
    pub is_required: bool,
}

/// Adds the variables in a string, also those in defaults.
pub fn add_used(text: &str, all: &mut BTreeMap<String, UsedVariable>) {
    let (ends, mut at) = (ends(text), 0);
    while let Some(found) = text[at..].find('$') {
        at += found + 1;
        if text[at..].starts_with('$') {
            at += 1;
            continue;
        }
        let close = ends.paired.get(&at).or_else(|| ends.plain.get(&at));
        let Some((name, rest)) = split_name(close.map_or(&text[at..], |close| &text[at + 1..*close])) else { continue };
        let used = all.entry(name.to_owned()).or_default();
        match close.and_then(|_| rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1)) {
            Some(("-", word)) => word.clone_into(&mut used.default),
            Some(("+", word)) => word.clone_into(&mut used.alternate),
            Some(("?", _)) => used.is_required = true,
            _ => {}
        }
    }
}

/// Splits off a name that consists of letters, digits and `_` and does not start with a digit.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    (!name.is_empty() && !name.starts_with(|c: char| c.is_ascii_digit())).then_some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(text: &str, unset: &mut Vec<String>) -> Result<String, String> {
        let lookup = |name: &str| {
            let known = [("SET", "value"), ("EMPTY", ""), ("N", "3"), ("_x1", "y")];
            known.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        super::expand(text, Dollars::Stack, &lookup, unset)
    }

    #[test]
    fn every_operator_works_for_set_empty_and_unset() {
        for (text, expanded, unset) in [
            ("plain", "plain", ""),
            ("$SET", "value", ""),
            ("${SET}", "value", ""),
            ("a$SET-b", "avalue-b", ""),
            ("a${SET}b${N}", "avalueb3", ""),
            ("${_x1}", "y", ""),
            ("$NOPE", "", "NOPE"),
            ("a${NOPE}b", "ab", "NOPE"),
            ("$EMPTY", "", ""),
            ("${SET:-d}", "value", ""),
            ("${EMPTY:-d}", "d", ""),
            ("${NOPE:-d}", "d", ""),
            ("${NOPE:-}", "", ""),
            ("${SET-d}", "value", ""),
            ("${EMPTY-d}", "", ""),
            ("${NOPE-d}", "d", ""),
            ("${SET:?e}", "value", ""),
            ("${SET?e}", "value", ""),
            ("${EMPTY?e}", "", ""),
            ("${SET:+a}", "a", ""),
            ("${EMPTY:+a}", "", ""),
            ("${NOPE:+a}", "", ""),
            ("${SET+a}", "a", ""),
            ("${EMPTY+a}", "a", ""),
            ("${NOPE+a}", "", ""),
            ("$$SET", "$SET", ""),
            ("$${SET}", "${SET}", ""),
            ("$$$SET", "$value", ""),
            ("${NOPE:-${SET}}", "value", ""),
            ("${NOPE:-${ALSO:-a${N}b}}c", "a3bc", ""),
            ("${NOPE:-$SET/$$x}", "$SET/$$x", ""),
            ("${NOPE:-$2y$05$abc}", "$2y$05$abc", ""),
            ("${NOPE:-${ALSO}}", "", "ALSO"),
            ("${SET:-${ALSO}}", "value", ""),
            ("${SET:-${ALSO:?e}}x", "valuex", ""),
            ("${NOPE:+${ALSO:?e}}x", "x", ""),
            ("${NOPE:-http://a:80/?b=c&d}", "http://a:80/?b=c&d", ""),
            ("${NOPE:-{a}", "{a", ""),
            (r#"${NOPE:-{"a":1}}"#, r#"{"a":1}"#, ""),
            (r#"${SET:-{"a":{"b":[{}]}}}!"#, "value!", ""),
            (r#"${NOPE:-{"a":"${SET}","b":{}}} {${N}}"#, r#"{"a":"value","b":{}} {3}"#, ""),
            ("${NOPE:-http://h/{id}/x}", "http://h/{id}/x", ""),
            ("${SET:+{{.Name}}}", "{{.Name}}", ""),
            ("${NOPE-{}}/${NOPE:-}}", "{}/}", ""),
            ("{${NOPE:-{}${N}", "{{3", ""),
            ("${NOPE:-${ALSO:-{}}", "{", ""),
        ] {
            let mut names = Vec::new();
            assert_eq!(expand(text, &mut names).as_deref(), Ok(expanded), "{text}");
            assert_eq!(names.join(","), unset, "{text}");
        }
    }

    #[test]
    fn a_missing_required_variable_says_its_message() {
        for (text, message) in [
            ("${NOPE:?tell me}", "required variable NOPE is missing a value: tell me"),
            ("${EMPTY:?tell me}", "required variable EMPTY is missing a value: tell me"),
            ("${NOPE?need ${SET}}", "required variable NOPE is missing a value: need value"),
            ("${NOPE:?}", "required variable NOPE is missing a value"),
            ("${NOPE:-${ALSO:?inner}}", "required variable ALSO is missing a value: inner"),
        ] {
            assert_eq!(expand(text, &mut Vec::new()), Err(message.into()), "{text}");
        }
    }

    #[test]
    fn malformed_variables_are_refused() {
        for text in [
            "$",
            "a$ b",
            "${",
            "${}",
            "${SET",
            "${1A}",
            "$1",
            "${SET!x}",
            "${SET:x}",
            "${SET:-a",
            "${ SET}",
            "${SET:-${N}",
            "$-",
            "${A:}",
        ] {
            let error = expand(text, &mut Vec::new()).expect_err(text);
            assert!(error.starts_with(&format!("invalid interpolation format: \"{text}\"")), "{error}");
        }
        let deep = format!("{}x{}", "${A:-".repeat(20), "}".repeat(20));
        assert!(expand(&deep, &mut Vec::new()).unwrap_err().contains("nested more than 16"));
    }
    #[test]
    fn env_files_keep_dollar_signs_that_begin_no_variable() {
        let lookup = |name: &str| (name == "SET").then(|| "value".to_owned());
        for (text, expanded) in [("a$1b$", "a$1b$"), ("$SET$$x", "value$x"), ("${NOPE:-$SET-$$}", "value-$")] {
            let found = super::expand(text, Dollars::EnvFile, &lookup, &mut Vec::new());
            assert_eq!(found.as_deref(), Ok(expanded), "{text}");
        }
        assert!(super::expand("${A", Dollars::EnvFile, &lookup, &mut Vec::new()).is_err());
    }

    #[test]
    fn an_error_in_a_long_text_quotes_only_the_invalid_part() {
        let error = expand(&format!("{}\necho $(date) now\n", "x".repeat(300_000)), &mut Vec::new()).unwrap_err();
        assert!(error.starts_with("invalid interpolation format: \"…$(date) now…\"; write $$"), "{error}");
    }

    #[test]
    fn many_braces_are_parsed_quickly() {
        let text = "${A:-{}".repeat(200_000);
        assert_eq!(expand(&text, &mut Vec::new()).map(|out| out.len()), Ok(200_000));
    }
}
