//! Wildcard patterns. Matching follows all possibilities at once, so it never takes exponential time.

use std::iter::Peekable;
use std::str::Chars;

/// Returns whether a source of `COPY` contains `*`, `?` or `[` that no backslash escapes.
pub fn has_wildcards(text: &str) -> bool {
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '*' | '?' | '[' => return true,
            '\\' => drop(letters.next()),
            _ => {}
        }
    }
    false
}

/// Returns whether a file name matches `pattern`, like Go's `filepath.Match`. An invalid pattern matches nothing.
pub fn matches_name(pattern: &str, name: &str) -> bool {
    Glob::of_path(pattern, false).is_some_and(|glob| {
        let mut progress = glob.start();
        name.chars().for_each(|letter| progress.advance(letter));
        progress.is_complete()
    })
}

#[derive(Clone, Debug)]
pub(crate) struct Glob(Vec<Token>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Letter(char),
    /// `?`
    One {
        crosses_folders: bool,
    },
    /// `*`
    Many {
        crosses_folders: bool,
    },
    /// `[a-z]`
    Class {
        is_negated: bool,
        ranges: Vec<(char, char)>,
    },
    /// The next two tokens may be skipped. They stand for the folders that `**/` matches.
    OptionalFolders,
}

/// The positions in a pattern that the text so far can lead to, in ascending order.
pub(crate) struct Progress<'a> {
    tokens: &'a [Token],
    positions: Vec<usize>,
    previous: Vec<usize>,
}

impl Glob {
    /// Parses a pattern for paths. With `has_double_star`, `**` matches any number of folders.
    pub(crate) fn of_path(pattern: &str, has_double_star: bool) -> Option<Self> {
        const ANYTHING: Token = Token::Many { crosses_folders: true };
        let (mut tokens, mut letters) = (Vec::new(), pattern.chars().peekable());
        while let Some(letter) = letters.next() {
            match letter {
                '*' if has_double_star && letters.next_if_eq(&'*').is_some() => {
                    let has_slash = letters.next_if_eq(&'/').is_some();
                    // Docker compares `**.log` with the end of the path.
                    let is_suffix = tokens.is_empty() && !has_slash && !has_wildcards(&pattern[2..]);
                    if is_suffix || letters.peek().is_none() {
                        tokens.push(ANYTHING);
                    } else {
                        tokens.extend([Token::OptionalFolders, ANYTHING, Token::Letter('/')]);
                    }
                }
                '*' => tokens.push(Token::Many { crosses_folders: false }),
                '?' => tokens.push(Token::One { crosses_folders: false }),
                '[' => tokens.push(class(&mut letters)?),
                '\\' => tokens.push(Token::Letter(letters.next()?)),
                _ => tokens.push(Token::Letter(letter)),
            }
        }
        Some(Self(tokens))
    }

    /// Parses the pattern in `${NAME#PATTERN}`, which knows only `*` and `?`.
    pub(crate) fn of_variable(pattern: &str) -> Self {
        let (mut tokens, mut letters) = (Vec::new(), pattern.chars());
        while let Some(letter) = letters.next() {
            tokens.push(match letter {
                '*' => Token::Many { crosses_folders: true },
                '?' => Token::One { crosses_folders: true },
                '\\' => Token::Letter(letters.next().unwrap_or(letter)),
                _ => Token::Letter(letter),
            });
        }
        tokens.dedup_by(|next, token| next == token && matches!(token, Token::Many { .. }));
        Self(tokens)
    }

    /// Returns the pattern that matches the reversed text. Only for patterns from [`Glob::of_variable`].
    pub(crate) fn reversed(mut self) -> Self {
        self.0.reverse();
        self
    }

    /// Returns the longest text without `/` that every match contains.
    pub(crate) fn required_text(&self) -> String {
        let letter = |token: &Token| if let Token::Letter(letter) = token { *letter } else { '/' };
        let text: String = self.0.iter().map(letter).collect();
        text.split('/').max_by_key(|part| part.len()).unwrap_or_default().to_owned()
    }

    pub(crate) fn start(&self) -> Progress<'_> {
        let mut progress = Progress { tokens: &self.0, positions: Vec::new(), previous: Vec::new() };
        progress.reach(0);
        progress
    }
}

impl Progress<'_> {
    pub(crate) fn advance(&mut self, letter: char) {
        let previous = std::mem::replace(&mut self.positions, std::mem::take(&mut self.previous));
        self.positions.clear();
        for &at in &previous {
            match self.tokens.get(at) {
                Some(Token::Letter(wanted)) if *wanted == letter => self.reach(at + 1),
                Some(Token::One { crosses_folders }) if *crosses_folders || letter != '/' => self.reach(at + 1),
                Some(Token::Many { crosses_folders }) if *crosses_folders || letter != '/' => self.reach(at),
                Some(Token::Class { is_negated, ranges })
                    if ranges.iter().any(|(low, high)| (*low..=*high).contains(&letter)) != *is_negated =>
                {
                    self.reach(at + 1);
                }
                _ => {}
            }
        }
        self.previous = previous;
    }

    /// Returns whether the text so far matches the whole pattern.
    pub(crate) fn is_complete(&self) -> bool {
        self.positions.last() == Some(&self.tokens.len())
    }

    /// Returns whether the text so far is the beginning of a match.
    pub(crate) fn is_possible(&self) -> bool {
        !self.positions.is_empty()
    }

    /// Returns the number of comparisons that the next letter takes.
    pub(crate) fn cost(&self) -> usize {
        self.positions.len()
    }

    /// Adds a position, and the positions after it that need no further letter.
    fn reach(&mut self, mut at: usize) {
        while let Err(index) = self.positions.binary_search(&at) {
            self.positions.insert(index, at);
            match self.tokens.get(at) {
                Some(Token::Many { .. }) => at += 1,
                Some(Token::OptionalFolders) => {
                    self.reach(at + 1);
                    at += 3;
                }
                _ => {}
            }
        }
    }
}

/// Parses what follows a `[`.
fn class(letters: &mut Peekable<Chars<'_>>) -> Option<Token> {
    let member = |letters: &mut Peekable<Chars<'_>>| match letters.next()? {
        '-' | ']' => None,
        '\\' => letters.next(),
        letter => Some(letter),
    };
    let is_negated = letters.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    while ranges.is_empty() || letters.next_if_eq(&']').is_none() {
        let low = member(letters)?;
        ranges.push((low, if letters.next_if_eq(&'-').is_some() { member(letters)? } else { low }));
    }
    Some(Token::Class { is_negated, ranges })
}
