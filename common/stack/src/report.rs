//! Collects errors and warnings with their positions, and reads values from the tree. A value of the wrong type is
//! reported as an error.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_types::parse::{ParseError, parse_bytes, parse_cpus, parse_duration, parse_ratio};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::units::{Bytes, NanoCpus, Ratio};
use rswarm_types::validate::Violation;

use crate::budget::Budget;
use crate::keys;
use crate::scalar::{lacks_leading_zero, number_text};
use crate::text::decode;
use crate::tree::{Entry, Node, Position, Value};
use crate::{Location, Reader, Stack, StackError};

/// Maximum number of errors to report. More would be useless if a file is not a compose file.
const ERRORS_MAX: usize = 500;

/// Maximum number of positions to list for ignored keys.
const IGNORED_MAX: usize = 20;

/// Maximum number of bytes that variables, `extends` and `include` may add to a stack.
const COPIED_BYTES_MAX: usize = 64 << 20;

/// The errors and warnings so far.
pub struct Report<'a> {
    read: &'a Reader<'a>,
    /// Whether keys without effect are errors.
    is_strict: bool,
    /// The files have Compose's meaning, whose rules are less strict.
    pub is_compose: bool,
    /// Nothing will be started, so services may compete for a port.
    pub is_only_printed: bool,
    /// The paths of all files for messages. [`Position::file`] is an index into this list.
    files: Vec<PathBuf>,
    /// The indexes of the files in `files`, by their absolute paths.
    opened: BTreeMap<PathBuf, usize>,
    errors: Vec<(Option<Position>, String)>,
    /// Errors that have been reported, without the path of their keys. If an alias is used several times, an error in
    /// it is therefore reported only once.
    told: BTreeSet<(Position, String)>,
    /// Whether there are more than [`ERRORS_MAX`] errors.
    is_full: bool,
    warnings: Vec<String>,
    warned: BTreeSet<String>,
    /// Variables that are not set, by the position of the value that uses them.
    unset: BTreeMap<Position, Vec<String>>,
    /// Ignored keys, by position.
    ignored: BTreeMap<Position, String>,
    /// Names of the ignored keys that `--compose` honours.
    pub for_compose: BTreeSet<String>,
    /// Deprecated keys, with the reason why they have no effect.
    pub deprecated: BTreeSet<(&'static str, &'static str)>,
    /// What is left of [`COPIED_BYTES_MAX`].
    pub budget: Budget,
    /// Number of published ports so far.
    pub ports: usize,
    /// Whether the error for an exceeded budget has been reported.
    is_too_large: bool,
}

/// A file that has been read.
pub struct Opened {
    /// The file's index, for positions.
    pub index: usize,
    pub text: String,
}

impl<'a> Report<'a> {
    pub fn new(read: &'a Reader<'a>, is_strict: bool) -> Self {
        Self {
            read,
            is_strict,
            is_compose: false,
            is_only_printed: false,
            files: Vec::new(),
            opened: BTreeMap::new(),
            errors: Vec::new(),
            told: BTreeSet::new(),
            is_full: false,
            warnings: Vec::new(),
            warned: BTreeSet::new(),
            unset: BTreeMap::new(),
            ignored: BTreeMap::new(),
            for_compose: BTreeSet::new(),
            deprecated: BTreeSet::new(),
            budget: Budget::new(COPIED_BYTES_MAX),
            ports: 0,
            is_too_large: false,
        }
    }

    fn index(&mut self, shown: &Path, full: &Path) -> usize {
        let count = self.files.len();
        let index = *self.opened.entry(full.to_owned()).or_insert(count);
        if index == count {
            self.files.push(shown.to_owned());
        }
        index
    }

    /// Decodes a file that the caller has read. If it is not text, reports an error and returns `None`.
    pub fn open(&mut self, shown: &Path, full: &Path, bytes: &[u8]) -> Option<Opened> {
        let index = self.index(shown, full);
        match decode(bytes) {
            Ok(text) => Some(Opened { index, text }),
            Err(error) => {
                let place = Position { file: index, line: error.line, column: error.column };
                self.error(place, error.to_string());
                None
            }
        }
    }

    /// Reads a file. If it is not text, reports an error and returns `None`.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read. The caller reports it, because it knows which key refers to the
    /// file.
    pub fn read_file(&mut self, shown: &Path, full: &Path) -> io::Result<Option<Opened>> {
        let bytes = (self.read)(full)?;
        Ok(self.open(shown, full, &bytes))
    }

    /// Reads a file with any content.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read.
    pub fn read_bytes(&self, full: &Path) -> io::Result<Vec<u8>> {
        (self.read)(full)
    }

    /// Reads a file without reporting errors.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or is not text.
    pub fn read_quietly(&mut self, shown: &Path, full: &Path) -> io::Result<Opened> {
        let text = decode(&(self.read)(full)?).map_err(io::Error::other)?;
        Ok(Opened { index: self.index(shown, full), text })
    }

    /// Returns a file's path for messages.
    pub fn file(&self, index: usize) -> &Path {
        self.files.get(index).map_or(Path::new(""), PathBuf::as_path)
    }

    pub fn error(&mut self, place: Position, message: impl Into<String>) {
        let mut message = message.into();
        if let Some(names) = self.unset.get(&place) {
            let (noun, verb) = if names.len() > 1 { ("variables", "are") } else { ("variable", "is") };
            let separator = if message.contains('\n') { "\n       " } else { ": " };
            message = format!("{message}{separator}{noun} {} {verb} not set", names.join(", "));
        }
        let is_path = |word: &&str| ["services.", "networks.", "volumes."].iter().any(|start| word.starts_with(start));
        let bare: Vec<&str> = message.split(' ').filter(|word| !is_path(word)).collect();
        if self.told.insert((place, bare.join(" "))) {
            self.push(Some(place), message);
        }
    }

    fn push(&mut self, place: Option<Position>, message: String) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push((place, message));
        } else {
            self.is_full = true;
        }
    }

    /// Returns whether the copies so far fit into the budget. Reports an error the first time they do not.
    pub fn check_budget(&mut self, place: Position) -> bool {
        if self.budget.is_exceeded() && !std::mem::replace(&mut self.is_too_large, true) {
            let limit = COPIED_BYTES_MAX >> 20;
            self.error(place, format!("variables, extends and include add more than {limit} MiB to the stack"));
        }
        !self.is_too_large
    }

    /// Runs `read`, and returns its errors instead of reporting them.
    pub fn apart(&mut self, read: impl FnOnce(&mut Self)) -> Vec<StackError> {
        let before = (std::mem::take(&mut self.errors), std::mem::take(&mut self.told), self.is_full);
        read(self);
        let errors = self.located_errors();
        (self.errors, self.told, self.is_full) = before;
        errors
    }

    /// Runs `read`, and drops its errors and warnings unless the command needs its result.
    pub fn only_if<T>(&mut self, is_needed: bool, read: impl FnOnce(&mut Self) -> T) -> T {
        if is_needed {
            return read(self);
        }
        let errors = (std::mem::take(&mut self.errors), std::mem::take(&mut self.told), self.is_full);
        let warnings = (std::mem::take(&mut self.warnings), std::mem::take(&mut self.warned));
        let result = read(self);
        (self.errors, self.told, self.is_full) = errors;
        (self.warnings, self.warned) = warnings;
        result
    }

    /// Returns whether further errors would be dropped.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Returns the number of errors so far.
    pub fn error_count(&self) -> usize {
        self.errors.len()
    }

    pub fn error_anywhere(&mut self, message: impl Into<String>) {
        self.push(None, message.into());
    }

    /// Adds a warning, unless it has been added before.
    pub fn warn(&mut self, message: String) {
        if self.warned.insert(message.clone()) {
            self.warnings.push(message);
        }
    }

    /// Adds a warning with a position.
    pub fn warn_at(&mut self, place: Position, message: &str) {
        let Location { file, line, column } = self.location(place);
        self.warn(format!("{}:{line}:{column}: {message}", file.display()));
    }

    /// Adds a warning with a position, but only the first one of its kind.
    pub fn warn_once(&mut self, kind: &str, place: Position, message: &str) {
        if self.warned.insert(kind.into()) {
            self.warn_at(place, message);
        }
    }

    /// Remembers that a value uses variables that are not set. If there is an error in the value, the message mentions
    /// them.
    pub fn lacks(&mut self, place: Position, mut names: Vec<String>) {
        names.order();
        names.dedup();
        if !names.is_empty() {
            self.unset.insert(place, names);
        }
    }

    /// Copies the names of unset variables from a value to another position, such as that of its key.
    pub fn lacks_too(&mut self, place: Position, value: Position) {
        if let Some(names) = self.unset.get(&value).cloned() {
            self.unset.insert(place, names);
        }
    }

    /// Records a key that is ignored because it has no effect, as with Docker. In strict mode, this is an error.
    pub fn ignore(&mut self, path: &str, place: Position) {
        if self.is_strict {
            self.error(place, format!("{path} has no effect here"));
        } else {
            self.ignored.entry(place).or_insert_with(|| path.into());
        }
    }

    /// Like [`Self::ignore`], for a key that `--compose` honours.
    pub fn needs_compose(&mut self, path: &str, place: Position) {
        self.ignore(path, place);
        self.for_compose.extend(path.rsplit('.').next().map(str::to_owned));
    }

    fn location(&self, place: Position) -> Location {
        Location { file: self.file(place.file).to_owned(), line: place.line, column: place.column }
    }

    pub fn into_errors(mut self) -> Vec<StackError> {
        self.located_errors()
    }

    fn located_errors(&mut self) -> Vec<StackError> {
        self.errors.order_by_key(|(place, _)| *place);
        let located = |(place, message): &(Option<Position>, String)| StackError {
            location: place.map(|place| self.location(place)),
            message: message.clone(),
        };
        let mut errors: Vec<StackError> = self.errors.iter().map(located).collect();
        if self.is_full {
            errors.push(StackError {
                location: None,
                message: format!("more than {ERRORS_MAX} errors; the rest is not listed"),
            });
        }
        errors
    }

    /// Returns the warnings, or all errors if there are any.
    pub fn into_warnings(mut self) -> Result<Vec<String>, Vec<StackError>> {
        if self.has_errors() {
            return Err(self.into_errors());
        }
        if !self.ignored.is_empty() {
            let names: BTreeSet<&str> = self.ignored.values().filter_map(|path| path.rsplit('.').next()).collect_tree();
            let names: Vec<&str> = names.into_iter().collect();
            let mut lines = vec![format!("Ignoring unsupported options: {}", names.join(", "))];
            lines.extend(self.ignored.iter().take(IGNORED_MAX).map(|(place, path)| {
                let Location { file, line, column } = self.location(*place);
                format!("  {}:{line}:{column}: {path}", file.display())
            }));
            if self.ignored.len() > IGNORED_MAX {
                lines.push(format!("  and {} more", self.ignored.len() - IGNORED_MAX));
            }
            self.warnings.push(lines.join("\n"));
        }
        if !self.deprecated.is_empty() {
            let lines: Vec<String> = self.deprecated.iter().map(|(name, why)| format!("{name}: {why}")).collect();
            self.warnings.push(format!("Ignoring deprecated options:\n\n{}", lines.join("\n\n")));
        }
        if !self.for_compose.is_empty() {
            let names = Vec::from_iter(self.for_compose).join(", ");
            self.warnings.push(format!("With --compose, or with rswarm up, these options take effect: {names}"));
        }
        Ok(self.warnings)
    }

    /// Adds the warnings to the stack, or returns all errors if there are any.
    pub fn finish(self, mut stack: Stack) -> Result<Stack, Vec<StackError>> {
        stack.unset = self.unset.values().flatten().cloned().collect();
        stack.warnings = self.into_warnings()?;
        Ok(stack)
    }

    fn wrong_kind(&mut self, path: &str, node: &Node, expected: &str) {
        if node.value == Value::Broken {
            return;
        }
        let hint = match node.value {
            Value::Number(_) | Value::Bool(_) | Value::Time(_) if expected.contains("string") => "; put it in quotes",
            _ => "",
        };
        self.error(node.place, format!("{path} is {}; expected {expected}{hint}", node.kind()));
    }

    /// Reports that a value cannot be parsed, with the parser's message.
    pub fn refuse(&mut self, path: &str, place: Position, error: &ParseError) {
        self.error(place, format!("invalid {path} {error}"));
    }

    /// Reports a violation at `path`, with the value if the violation names one.
    pub fn violation(&mut self, path: &str, place: Position, violation: &Violation) {
        let message = &violation.message;
        let text = match violation.parts().1 {
            "" => format!("{path}: {message}"),
            value if value.starts_with('"') => format!("invalid {path} {value}: {message}"),
            object => format!("{path}: {object}: {message}"),
        };
        self.error(place, text);
    }

    /// Returns the entries of a mapping, and reports unknown keys. Skips `x-…`, and keys without a value, which `docker
    /// compose config` prints for settings that are not set.
    pub fn map<'n>(&mut self, path: &str, node: &'n Node, known: &[&str]) -> Vec<&'n Entry> {
        let entries = self.any_map(path, node);
        for entry in entries.iter().filter(|entry| !known.contains(&entry.key.as_str()) && !is_extension(&entry.key)) {
            self.unknown(path, entry, known);
        }
        entries.iter().filter(|entry| entry.value.value != Value::Null).collect()
    }

    /// Reports an unknown key.
    pub fn unknown(&mut self, path: &str, entry: &Entry, known: &[&str]) {
        if !self.is_full {
            self.error(entry.place, keys::unknown(path, &entry.key, known));
        }
    }

    /// Returns the entries of a mapping with keys that the user chose.
    pub fn any_map<'n>(&mut self, path: &str, node: &'n Node) -> &'n [Entry] {
        if !matches!(node.value, Value::Map(_)) {
            self.wrong_kind(path, node, "a mapping");
        }
        node.entries()
    }

    /// Returns the items of a list.
    pub fn list<'n>(&mut self, path: &str, node: &'n Node) -> &'n [Node] {
        if !matches!(node.value, Value::List(_)) {
            self.wrong_kind(path, node, "a list");
        }
        node.items()
    }

    /// Returns a string. Numbers are errors, as with Docker, because YAML does not preserve how they were written.
    pub fn text(&mut self, path: &str, node: &Node) -> Option<String> {
        match &node.value {
            Value::Text(text) => Some(text.clone()),
            _ => {
                self.wrong_kind(path, node, "a string");
                None
            }
        }
    }

    /// Returns a string or a number, formatted as Go does. The inner `None` means that there is no value.
    pub fn text_or_number(&mut self, path: &str, node: &Node) -> Option<Option<String>> {
        match &node.value {
            Value::Null => Some(None),
            Value::Text(text) => Some(Some(text.clone())),
            Value::Number(text) => Some(Some(number_text(text).unwrap_or_else(|| text.clone()))),
            _ => {
                self.wrong_kind(path, node, "a string or a number");
                None
            }
        }
    }

    /// Returns a quantity, for which numbers need no quotes: `cpus: 0.5`, `memory: 512`.
    fn quantity(&mut self, path: &str, node: &Node) -> Option<String> {
        self.text_or_number(path, node)?.or_else(|| {
            self.wrong_kind(path, node, "a string or a number");
            None
        })
    }

    /// Returns a list of strings.
    pub fn texts(&mut self, path: &str, node: &Node) -> Vec<(Position, String)> {
        let items = self.list(path, node);
        items.iter().filter_map(|item| Some((item.place, self.text(path, item)?))).collect()
    }

    /// Returns one string or a list of strings.
    pub fn one_or_more(&mut self, path: &str, node: &Node) -> Vec<(Position, String)> {
        match &node.value {
            Value::Text(text) => vec![(node.place, text.clone())],
            Value::List(_) => self.texts(path, node),
            _ => {
                self.wrong_kind(path, node, "a string or a list of strings");
                Vec::new()
            }
        }
    }

    /// Returns a boolean. Also accepts strings such as `yes`, `on` and `"true"`.
    pub fn boolean(&mut self, path: &str, node: &Node) -> Option<bool> {
        let value = match &node.value {
            Value::Bool(value) => Some(*value),
            Value::Text(text) => match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" | "y" => Some(true),
                "false" | "no" | "off" | "n" => Some(false),
                _ => None,
            },
            _ => None,
        };
        if value.is_none() {
            self.wrong_kind(path, node, "true or false");
        }
        value
    }

    /// Returns an integer. It can also be a string, because variables always are.
    pub fn integer(&mut self, path: &str, node: &Node) -> Option<i64> {
        let number = match &node.value {
            Value::Number(text) | Value::Text(text) => number_text(text).and_then(|t| t.parse().ok()),
            _ => None,
        };
        if number.is_none() && node.value != Value::Broken {
            let written = match &node.value {
                Value::Number(text) | Value::Text(text) => format!("\"{text}\""),
                _ => node.kind().into(),
            };
            self.error(node.place, format!("{path} is {written}; expected a whole number"));
        }
        number
    }

    /// Returns an integer that is not negative.
    pub fn count(&mut self, path: &str, node: &Node) -> Option<u64> {
        let number = self.integer(path, node)?;
        if number < 0 {
            self.error(node.place, format!("{path} is {number}; expected 0 or more"));
        }
        u64::try_from(number).ok()
    }

    /// Returns a file mode. A number has its value in YAML, as in Docker: 256 is 0400. The digits of a text are octal.
    pub fn mode(&mut self, path: &str, node: &Node) -> Option<u32> {
        let (text, mode) = match &node.value {
            Value::Number(text) if lacks_leading_zero(text) => {
                self.error(
                    node.place,
                    format!("{path} is {text}, which is a decimal number; add the leading 0: 0{text}"),
                );
                return None;
            }
            Value::Number(text) => (text.as_str(), number_text(text).and_then(|decimal| decimal.parse().ok())),
            Value::Text(text) => (text.as_str(), u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8).ok()),
            _ => (node.kind(), None),
        };
        let mode = mode.filter(|mode| *mode <= 0o7777);
        if mode.is_none() && node.value != Value::Broken {
            self.error(node.place, format!("{path} is \"{text}\"; expected an octal mode such as 0755 or 01777"));
        }
        mode
    }

    /// Returns a ratio such as `0.25`.
    pub fn ratio(&mut self, path: &str, node: &Node) -> Option<Ratio> {
        let text = self.quantity(path, node)?;
        self.parse(path, node, &text, parse_ratio)
    }

    /// Returns a duration such as `1m30s`.
    pub fn duration(&mut self, path: &str, node: &Node) -> Option<Duration> {
        let text = self.quantity(path, node)?;
        self.parse(path, node, &text, parse_duration)
    }

    /// Returns a duration, or the default if it is missing or zero.
    pub fn duration_or(&mut self, path: &str, node: &Node, default: Duration) -> Duration {
        self.duration(path, node).filter(|d| !d.is_zero()).unwrap_or(default)
    }

    /// Returns a size such as `512m`.
    pub fn bytes(&mut self, path: &str, node: &Node) -> Option<Bytes> {
        let text = self.quantity(path, node)?;
        self.parse(path, node, &text, parse_bytes)
    }

    /// Returns a number of CPUs such as `0.5`.
    pub fn cpus(&mut self, path: &str, node: &Node) -> Option<NanoCpus> {
        let text = self.quantity(path, node)?;
        self.parse(path, node, &text, parse_cpus)
    }

    /// Returns one of the words that the type `T` accepts.
    pub fn choice<T: std::str::FromStr<Err = ParseError>>(&mut self, path: &str, node: &Node) -> Option<T> {
        let text = self.text(path, node)?;
        self.parse(path, node, &text, str::parse)
    }

    /// Returns an IP address.
    pub fn address(&mut self, path: &str, place: Position, text: &str) -> Option<IpAddr> {
        let address = text.parse().ok();
        if address.is_none() {
            self.error(place, format!("{path} is \"{text}\"; expected an address"));
        }
        address
    }

    fn parse<T>(
        &mut self,
        path: &str,
        node: &Node,
        text: &str,
        parse: impl Fn(&str) -> Result<T, ParseError>,
    ) -> Option<T> {
        self.accept(path, node.place, parse(text))
    }

    /// Returns the value, or reports the error.
    pub fn accept<T>(&mut self, path: &str, place: Position, result: Result<T, ParseError>) -> Option<T> {
        result.map_err(|error| self.refuse(path, place, &error)).ok()
    }

    /// Returns keys with their values, from a mapping or a list of `KEY=VALUE`. The value is `None` if it is missing.
    pub fn pairs(&mut self, path: &str, node: &Node) -> Vec<Pair> {
        match &node.value {
            Value::Map(entries) => entries
                .iter()
                .filter_map(|entry| {
                    let value = match &entry.value.value {
                        // Docker's `stack deploy` rejects booleans here. The Compose Specification treats them as
                        // strings, and so does rswarm.
                        Value::Bool(value) => Some(value.to_string()),
                        _ => self.text_or_number(&format!("{path}.{}", entry.key), &entry.value)?,
                    };
                    Some(Pair { place: entry.place, key: entry.key.clone(), value })
                })
                .collect(),
            Value::List(_) => self
                .texts(path, node)
                .into_iter()
                .map(|(place, text)| match text.split_once('=') {
                    Some((key, value)) => Pair { place, key: key.into(), value: Some(value.into()) },
                    None => Pair { place, key: text, value: None },
                })
                .collect(),
            _ => {
                self.wrong_kind(path, node, "a mapping or a list of KEY=VALUE");
                Vec::new()
            }
        }
    }
}

/// A key with its value.
pub struct Pair {
    pub place: Position,
    pub key: String,
    pub value: Option<String>,
}

/// Returns whether the key is an extension, which compose files may contain for other tools.
pub fn is_extension(key: &str) -> bool {
    key.starts_with("x-")
}
