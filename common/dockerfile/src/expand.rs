//! Expands variables and removes quotes.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::str::Chars;

use crate::glob::Glob;
use crate::limits::{self, Budget};
use crate::words::OPEN_QUOTE;

pub(crate) type Variables = BTreeMap<String, String>;

const OPEN_BRACE: &str = "a brace is not closed";

/// Expands the words of one instruction.
pub(crate) struct Expander<'a> {
    variables: &'a Variables,
    escape: char,
    budget: &'a Budget,
    /// Variables that were used but have no value.
    pub(crate) unset: BTreeSet<String>,
}

/// The meaning of quotes, escape characters and unset variables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Word,
    /// Quotes are ordinary characters, and the escape character is always a backslash.
    Heredoc,
    /// Quotes, escape characters and unset variables stay as written.
    Title,
}

struct Scan<'t> {
    letters: Peekable<Chars<'t>>,
    mode: Mode,
    escape: char,
    depth: usize,
}

impl<'a> Expander<'a> {
    pub(crate) fn new(variables: &'a Variables, escape: char, budget: &'a Budget) -> Self {
        Self { variables, escape, budget, unset: BTreeSet::new() }
    }

    pub(crate) fn word(&mut self, text: &str) -> Result<String, String> {
        self.expand(text, Mode::Word)
    }

    pub(crate) fn words(&mut self, texts: &[String]) -> Result<Vec<String>, String> {
        texts.iter().map(|text| self.word(text)).collect()
    }

    pub(crate) fn heredoc(&mut self, text: &str) -> Result<String, String> {
        self.expand(text, Mode::Heredoc)
    }

    /// Returns an instruction for the progress output. A shell command may use syntax that only the shell understands,
    /// and then stays as written.
    pub(crate) fn title(&mut self, text: &str) -> String {
        self.expand(text, Mode::Title).unwrap_or_else(|_| text.to_owned())
    }

    fn expand(&mut self, text: &str, mode: Mode) -> Result<String, String> {
        let escape = if mode == Mode::Heredoc { '\\' } else { self.escape };
        self.until(&mut Scan { letters: text.chars().peekable(), mode, escape, depth: 0 }, None, false)
    }

    /// Expands up to the character `end`, or up to the end of the text.
    fn until(&mut self, scan: &mut Scan<'_>, end: Option<char>, keeps_escapes: bool) -> Result<String, String> {
        let is_title = scan.mode == Mode::Title;
        let (mut out, mut quote) = (String::new(), None);
        loop {
            let Some(letter) = scan.letters.next() else {
                return match (quote, end) {
                    (Some(_), _) => Err(OPEN_QUOTE.into()),
                    (_, Some('/')) => Err("a replacement needs the form ${NAME/PATTERN/TEXT}".into()),
                    (_, Some(_)) => Err(OPEN_BRACE.into()),
                    (None, None) => Ok(out),
                };
            };
            match quote {
                None if Some(letter) == end => return Ok(out),
                None if matches!(letter, '"' | '\'') && scan.mode != Mode::Heredoc => {
                    quote = Some(letter);
                    out.extend(is_title.then_some(letter));
                }
                Some(open) if letter == open => {
                    quote = None;
                    out.extend(is_title.then_some(letter));
                }
                Some('\'') => out.push(letter),
                _ if letter == '$' => {
                    let value = self.variable(scan)?;
                    self.budget.spend(value.len())?;
                    out += &value;
                    if out.len() > limits::VALUE_BYTES {
                        return Err(format!("a value is too long: at most {} KiB", limits::VALUE_BYTES >> 10));
                    }
                }
                _ if letter == scan.escape => {
                    // Inside double quotes, only these characters can be escaped.
                    let escaped = scan.letters.next_if(|c| quote.is_none() || matches!(c, '"' | '$') || *c == letter);
                    let is_literal = escaped.is_none() && quote.is_some();
                    out.extend((keeps_escapes || is_title || is_literal).then_some(letter));
                    out.extend(escaped);
                }
                _ => out.push(letter),
            }
        }
    }

    /// Expands what follows a `$`.
    fn variable(&mut self, scan: &mut Scan<'_>) -> Result<String, String> {
        let start = scan.letters.clone();
        let has_brace = scan.letters.next_if_eq(&'{').is_some();
        let name = name(&mut scan.letters);
        if name.is_empty() {
            return if has_brace { Err("bad substitution: \"${\" needs a name".into()) } else { Ok("$".into()) };
        }
        let value = self.variables.get(&name).map(String::as_str);
        if value.is_none() {
            if scan.mode == Mode::Title {
                scan.letters = start;
                return Ok("$".into());
            }
            self.unset.insert(name.clone());
        }
        if !has_brace || scan.letters.next_if_eq(&'}').is_some() {
            return Ok(value.unwrap_or_default().to_owned());
        }
        if scan.depth == limits::NESTING_DEPTH {
            return Err(format!("variables are nested too deeply: at most {} levels", limits::NESTING_DEPTH));
        }
        scan.depth += 1;
        let result = self.modified(scan, &name, value);
        scan.depth -= 1;
        result
    }

    /// Applies the modifier in `${NAME:-…}`, `${NAME#…}` and similar forms.
    fn modified(&mut self, scan: &mut Scan<'_>, name: &str, value: Option<&str>) -> Result<String, String> {
        let has_colon = scan.letters.next_if_eq(&':').is_some();
        let modifier = scan.letters.next().ok_or(OPEN_BRACE)?;
        let set = value.filter(|value| !has_colon || !value.is_empty());
        match modifier {
            '-' => self.until(scan, Some('}'), false).map(|default| set.map_or(default, str::to_owned)),
            '+' => self.until(scan, Some('}'), false).map(|other| set.map(|_| other).unwrap_or_default()),
            '?' => {
                let message = self.until(scan, Some('}'), false)?;
                set.map(str::to_owned).ok_or_else(|| match (message.is_empty(), value) {
                    (true, None) => format!("{name}: is not allowed to be unset"),
                    (true, Some(_)) => format!("{name}: is not allowed to be empty"),
                    (false, _) => format!("{name}: {message}"),
                })
            }
            '#' | '%' | '/' if !has_colon => {
                let is_doubled = scan.letters.next_if_eq(&modifier).is_some();
                let pattern =
                    Glob::of_variable(&self.until(scan, Some(if modifier == '/' { '/' } else { '}' }), true)?);
                let letters: Vec<char> = value.unwrap_or_default().chars().collect();
                self.budget.spend(letters.len())?;
                if modifier == '/' {
                    let replacement = self.until(scan, Some('}'), true)?;
                    return self.replaced(&letters, &pattern, &replacement, is_doubled);
                }
                let kept = if modifier == '#' {
                    &letters[self.matched(&pattern, letters.iter(), is_doubled)?.unwrap_or(0)..]
                } else {
                    let length = self.matched(&pattern.reversed(), letters.iter().rev(), is_doubled)?;
                    &letters[..letters.len() - length.unwrap_or(0)]
                };
                Ok(kept.iter().collect())
            }
            _ => Err(format!("unsupported modifier ({}{modifier}) in ${{{name}…}}", if has_colon { ":" } else { "" })),
        }
    }

    /// Returns the length of the shortest or longest beginning of `letters` that matches.
    fn matched<'l>(
        &self,
        pattern: &Glob,
        letters: impl Iterator<Item = &'l char>,
        wants_longest: bool,
    ) -> Result<Option<usize>, String> {
        let mut progress = pattern.start();
        let mut found = progress.is_complete().then_some(0);
        for (length, letter) in (1..).zip(letters) {
            if !progress.is_possible() || found.is_some() && !wants_longest {
                break;
            }
            self.budget.spend(progress.cost())?;
            progress.advance(*letter);
            found = progress.is_complete().then_some(length).or(found);
        }
        Ok(found)
    }

    fn replaced(&self, letters: &[char], pattern: &Glob, with: &str, replaces_all: bool) -> Result<String, String> {
        let (mut out, mut at, mut is_done) = (String::new(), 0, false);
        while let Some(letter) = letters.get(at) {
            let found = if is_done { None } else { self.matched(pattern, letters[at..].iter(), true)? };
            if let Some(length) = found.filter(|length| *length > 0) {
                self.budget.spend(with.len())?;
                out += with;
                at += length;
                is_done = !replaces_all;
            } else {
                out.push(*letter);
                at += 1;
            }
        }
        Ok(out)
    }
}

/// Reads the name of a variable. As in a shell, a number or a character such as `@` is a name by itself.
fn name(letters: &mut Peekable<Chars<'_>>) -> String {
    if let Some(special) = letters.next_if(|c| "@*#?-$!".contains(*c)) {
        return special.into();
    }
    let is_number = letters.peek().is_some_and(char::is_ascii_digit);
    let belongs = |c: &char| if is_number { c.is_ascii_digit() } else { c.is_alphanumeric() || *c == '_' };
    std::iter::from_fn(|| letters.next_if(belongs)).collect()
}
