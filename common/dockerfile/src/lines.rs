//! Splits a Dockerfile into directives and logical lines, each with its heredocs.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::BTreeMap;

use crate::command::is_keyword;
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
    /// Whether a space follows `<<`.
    is_spaced: bool,
    /// The lines as written, each with its line break.
    pub(crate) body: String,
}

/// Converts a file whose first line ends with a carriage return alone to line feeds. In other files, a carriage return
/// within a line is a character of its command.
pub fn with_line_feeds(text: &str) -> Cow<'_, str> {
    let after_first_line = text.find(['\r', '\n']).map_or("", |at| &text[at..]);
    if after_first_line.is_empty() || after_first_line.trim_start_matches('\r').starts_with('\n') {
        return text.into();
    }
    text.replace("\r\n", "\n").replace('\r', "\n").into()
}

/// Splits `text` into logical lines.
pub(crate) fn split(text: &str) -> Result<Document, Error> {
    if text.len() > limits::FILE_BYTES {
        let message = format!("the Dockerfile is too large: at most {} KiB", limits::FILE_BYTES >> 10);
        return Err(Lines::default().error(message));
    }
    let text = with_line_feeds(text);
    let mut rest = (1..).zip(text.split_inclusive('\n')).peekable();
    // The number of the last line with each content that could end a heredoc.
    let last_numbers: LazyCell<BTreeMap<&str, u32>, _> =
        LazyCell::new(|| text.split('\n').map(|raw| without_break(raw).trim_start_matches('\t')).zip(1..).collect());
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
            return Err(lines.error(format!("invalid escape token \"{value}\": must be \\ or `")));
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
        let (is_run, mut heredocs) = announced_heredocs(&line.text);
        // `<< NAME` is a shift, as in `$(( 1 << n ))`, if no line ends it and the file makes sense without it.
        let is_shift = |heredoc: &Heredoc| {
            is_run && heredoc.is_spaced && last_numbers.get(&*heredoc.name).is_none_or(|at| *at <= line.lines.last)
        };
        if heredocs.iter().any(is_shift) {
            let next = rest.clone().map(|(_, raw)| raw.trim()).find(|next| !next.is_empty() && !next.starts_with('#'));
            let ends_here = next.is_none_or(|next| is_keyword(words::first(next).0.trim_end_matches(escape)));
            if ends_here || !heredocs.iter().all(is_shift) {
                heredocs.retain(|heredoc| !is_shift(heredoc));
            }
        }
        // A shell takes the carriage return of a Windows line end for a part of the line's last word.
        let strips_returns = is_run && raw.ends_with("\r\n");
        for mut heredoc in heredocs {
            loop {
                let Some((number, raw)) = rest.next() else {
                    return Err(line.lines.error(format!("unterminated heredoc: no line is \"{}\"", heredoc.name)));
                };
                line.lines.last = number;
                let end = if heredoc.strips_tabs { raw.trim_start_matches('\t') } else { raw };
                if without_break(end) == heredoc.name {
                    break;
                }
                match raw.strip_suffix("\r\n").filter(|_| strips_returns) {
                    Some(content) => heredoc.body.extend([content, "\n"]),
                    None => heredoc.body.push_str(raw),
                }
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
        let (is_spaced, written) = (written.starts_with(char::is_whitespace), written.trim_start());
        let [name] = <[String; 1]>::try_from(words::unquoted(written)?).ok()?;
        let quotes = |text: &str| text.matches(['"', '\'']).count();
        let is_quoted = quotes(&name) != quotes(written);
        let heredoc = Self { name, is_quoted, strips_tabs, is_spaced, body: String::new() };
        (!written.contains('<') && !heredoc.name.is_empty()).then_some(heredoc)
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

/// Returns whether an instruction is `RUN`, and its heredocs without their bodies.
fn announced_heredocs(text: &str) -> (bool, Vec<Heredoc>) {
    let (mut keyword, mut rest) = words::first(text);
    if keyword.eq_ignore_ascii_case("ONBUILD") {
        (keyword, rest) = words::first(rest);
    }
    let is_run = keyword.eq_ignore_ascii_case("RUN");
    let allows_them = is_run || ["COPY", "ADD"].iter().any(|name| keyword.eq_ignore_ascii_case(name));
    if !allows_them || !rest.contains("<<") || matches!(words::json(words::flags(rest, '\\').1), Ok(Some(_))) {
        return (is_run, Vec::new());
    }
    let words = words::join_heredoc_names(words::split(rest, '\\').unwrap_or_default());
    (is_run, words.iter().filter_map(|word| Heredoc::announced_by(word)).collect())
}
