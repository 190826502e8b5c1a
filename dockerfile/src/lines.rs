//! Splits a Dockerfile into directives and logical lines, each with its heredocs.

use crate::plan::{Error, Lines};
use crate::{limits, words};

/// A Dockerfile without its comments.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) syntax: Option<Directive>,
    pub(crate) check: Option<Directive>,
    pub(crate) escape: char,
    pub(crate) lines: Vec<Line>,
}

/// The value of a comment such as `# syntax=…` at the top of the file.
#[derive(Debug)]
pub(crate) struct Directive {
    pub(crate) value: String,
    pub(crate) lines: Lines,
}

/// One instruction, with its continued lines joined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) text: String,
    pub(crate) heredocs: Vec<Heredoc>,
    pub(crate) lines: Lines,
    pub(crate) has_empty_continuation: bool,
    /// The value of a `# check=` comment before the instruction, which applies only to this instruction.
    pub(crate) check: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Heredoc {
    pub(crate) name: String,
    pub(crate) is_quoted: bool,
    /// `<<-`
    pub(crate) strips_tabs: bool,
    /// The lines as written, each with its line break.
    pub(crate) body: String,
}

/// Splits `text` into logical lines.
pub(crate) fn split(text: &str) -> Result<Document, Error> {
    if text.len() > limits::FILE_BYTES {
        let message = format!("the Dockerfile is too large: at most {} KiB", limits::FILE_BYTES >> 10);
        return Err(Lines::default().error(message));
    }
    let mut rest = (1..).zip(text.strip_prefix('\u{feff}').unwrap_or(text).split_inclusive('\n')).peekable();
    let (mut syntax, mut check, mut escape) = (None, None, None);
    while let Some(&(number, raw)) = rest.peek() {
        let Some((name, value)) = directive(raw) else { break };
        let slot = match name.as_str() {
            "syntax" => &mut syntax,
            "check" => &mut check,
            "escape" => &mut escape,
            _ => break,
        };
        let lines = Lines { first: number, last: number };
        if slot.replace(Directive { value, lines }).is_some() {
            return Err(lines.error(format!("only one {name} parser directive can be used")));
        }
        rest.next();
    }
    let escape = match escape {
        None => '\\',
        Some(Directive { value, .. }) if value == "\\" => '\\',
        Some(Directive { value, .. }) if value == "`" => '`',
        Some(Directive { value, lines }) => {
            return Err(lines.error(format!("invalid escape token \"{value}\": allowed are \\ and `")));
        }
    };

    let (mut all, mut own_check) = (Vec::new(), None);
    while let Some((number, raw)) = rest.next() {
        let first = without_break(raw).trim_start();
        if first.is_empty() || first.starts_with('#') {
            own_check = directive(first).filter(|(name, _)| name == "check").map(|(_, value)| value).or(own_check);
            continue;
        }
        let mut line =
            Line { lines: Lines { first: number, last: number }, check: own_check.take(), ..Line::default() };
        let mut continues = push_part(&mut line.text, first, escape);
        while continues && let Some((number, raw)) = rest.next() {
            line.lines.last = number;
            match raw.trim_start().chars().next() {
                None => line.has_empty_continuation = true,
                Some('#') => {}
                Some(_) => continues = push_part(&mut line.text, without_break(raw), escape),
            }
        }
        line.text = line.text.trim().to_owned();
        for mut heredoc in announced_heredocs(&line.text) {
            loop {
                let Some((number, raw)) = rest.next() else {
                    return Err(line.lines.error(format!("unterminated heredoc: no line is \"{}\"", heredoc.name)));
                };
                line.lines.last = number;
                let end = if heredoc.strips_tabs { raw.trim_start_matches('\t') } else { raw };
                if without_break(end) == heredoc.name {
                    break;
                }
                heredoc.body.push_str(raw);
            }
            line.heredocs.push(heredoc);
        }
        if all.len() == limits::INSTRUCTIONS {
            return Err(line.lines.error(format!("too many instructions: at most {}", limits::INSTRUCTIONS)));
        }
        if !line.text.is_empty() {
            all.push(line);
        }
    }
    Ok(Document { syntax, check, escape, lines: all })
}

impl Line {
    /// Returns the instruction's name as written.
    pub(crate) fn keyword(&self) -> &str {
        words::first(&self.text).0
    }

    /// Returns the heredocs as they follow the instruction in a file, starting with a line break.
    pub(crate) fn written_heredocs(&self) -> String {
        self.heredocs.iter().flat_map(|heredoc| ["\n", &heredoc.body, &heredoc.name]).collect()
    }
}

impl Heredoc {
    /// Parses a word such as `<<EOF`, `<<-'EOF'` or `3<<EOF`. The body stays empty.
    pub(crate) fn announced_by(word: &str) -> Option<Self> {
        let rest = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<")?;
        let (strips_tabs, written) = rest.strip_prefix('-').map_or((false, rest), |rest| (true, rest));
        let written = written.trim_start();
        let [name] = <[String; 1]>::try_from(words::unquoted(written)?).ok()?;
        let quotes = |text: &str| text.matches(['"', '\'']).count();
        let is_quoted = quotes(&name) != quotes(written);
        (!written.contains('<') && !name.is_empty()).then(|| Self { name, is_quoted, strips_tabs, body: String::new() })
    }

    /// Returns the body, without leading tabs if the heredoc asks for that.
    pub(crate) fn content(&self) -> String {
        if !self.strips_tabs {
            return self.body.clone();
        }
        self.body.split_inclusive('\n').map(|line| line.trim_start_matches('\t')).collect()
    }
}

fn without_break(line: &str) -> &str {
    line.trim_end_matches(['\r', '\n'])
}

/// Parses `# NAME = VALUE`, and returns the name in lower case.
fn directive(line: &str) -> Option<(String, String)> {
    let (name, value) = line.trim().strip_prefix('#')?.split_once('=')?;
    (!value.trim().is_empty()).then(|| (name.trim().to_ascii_lowercase(), value.trim().to_owned()))
}

/// Appends a physical line to `text`, and returns whether the instruction continues on the next line.
fn push_part(text: &mut String, part: &str, escape: char) -> bool {
    let continued = part.trim_end_matches([' ', '\t']).strip_suffix(escape).filter(|start| !start.ends_with(escape));
    text.push_str(continued.unwrap_or(part));
    continued.is_some()
}

fn announced_heredocs(text: &str) -> Vec<Heredoc> {
    let (mut keyword, mut rest) = words::first(text);
    if keyword.eq_ignore_ascii_case("ONBUILD") {
        (keyword, rest) = words::first(rest);
    }
    let allows_them = ["RUN", "COPY", "ADD"].iter().any(|name| keyword.eq_ignore_ascii_case(name));
    if !allows_them || !rest.contains("<<") || matches!(words::json(words::flags(rest, '\\').1), Ok(Some(_))) {
        return Vec::new();
    }
    let words = words::join_heredoc_names(words::split(rest, '\\').unwrap_or_default());
    words.iter().filter_map(|word| Heredoc::announced_by(word)).collect()
}
