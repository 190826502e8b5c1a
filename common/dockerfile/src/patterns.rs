//! The patterns of `.dockerignore` and `--exclude`.

use crate::glob::Glob;
use crate::plan::{Error, Lines};
use crate::{limits, names};

/// A list of patterns that exclude files. The last matching pattern wins, and one that starts with `!` includes files.
#[derive(Clone, Debug, Default)]
pub struct Patterns(Vec<Pattern>);

#[derive(Clone, Debug)]
struct Pattern {
    glob: Glob,
    /// Text that every matching path contains. Searching for it rules out most paths quickly.
    required_text: String,
    is_exception: bool,
}

impl Patterns {
    /// Returns the patterns of an ignore file, without comments and without `/` at their beginning and end.
    pub fn lines(file_text: &str) -> Vec<String> {
        // A carriage return ends a line too, except in `Icon[\r]`, the usual pattern for a file of macOS.
        let mut previous = ' ';
        let is_break = |letter: char| {
            let is_in_class = std::mem::replace(&mut previous, letter) == '[';
            letter == '\n' || letter == '\r' && !is_in_class
        };
        let lines = file_text.split(is_break);
        let cleaned = |line: &str| {
            let (mark, path) = line.strip_prefix('!').map_or(("", line), |path| ("!", path.trim()));
            let path = if path.is_empty() { String::new() } else { names::clean(path) };
            format!("{mark}{}", path.strip_prefix('/').filter(|rest| !rest.is_empty()).unwrap_or(&path))
        };
        lines
            .filter(|line| !line.starts_with('#'))
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .map(cleaned)
            .collect()
    }

    /// Parses patterns.
    ///
    /// # Errors
    ///
    /// If a pattern is not valid or too long, or if there are too many.
    pub fn new(patterns: &[String]) -> Result<Self, Error> {
        let error = |message: String| Lines::default().error(message);
        if patterns.len() > limits::PATTERNS {
            return Err(error(format!("too many exclude patterns: at most {}", limits::PATTERNS)));
        }
        let parse = |text: &str| {
            if text.len() > limits::PATTERN_BYTES {
                return Err(error(format!("an exclude pattern is too long: at most {} bytes", limits::PATTERN_BYTES)));
            }
            let (is_exception, path) = text.strip_prefix('!').map_or((false, text), |path| (true, path));
            let glob = Glob::of_path(&names::clean(path), true).filter(|_| !path.is_empty());
            let glob = glob.ok_or_else(|| error(format!("invalid exclude pattern \"{text}\"")))?;
            Ok(Pattern { required_text: glob.required_text(), glob, is_exception })
        };
        let texts = patterns.iter().map(|text| text.trim()).filter(|text| !text.is_empty());
        texts.map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether a path such as `src/main.rs` is excluded, by itself or through one of its folders.
    pub fn excludes(&self, relative_path: &str) -> bool {
        self.0.iter().rfind(|pattern| pattern.covers(relative_path)).is_some_and(|pattern| !pattern.is_exception)
    }

    /// Returns whether a `!` pattern could include something below an excluded folder.
    pub fn may_include_below(&self, folder: &str) -> bool {
        let deciding = self.0.iter().rev().take_while(|pattern| pattern.is_exception || !pattern.covers(folder));
        deciding.filter(|pattern| pattern.is_exception).any(|pattern| {
            let mut progress = pattern.glob.start();
            folder.chars().chain(['/']).for_each(|letter| progress.advance(letter));
            progress.is_possible() || pattern.covers(folder)
        })
    }
}

impl Pattern {
    /// Returns whether the pattern matches `path` or one of its folders.
    fn covers(&self, path: &str) -> bool {
        if !path.contains(&self.required_text) {
            return false;
        }
        let mut progress = self.glob.start();
        for letter in path.chars() {
            if letter == '/' && progress.is_complete() {
                return true;
            }
            progress.advance(letter);
            if !progress.is_possible() {
                return false;
            }
        }
        progress.is_complete()
    }
}
