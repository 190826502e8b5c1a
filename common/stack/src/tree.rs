//! A YAML document whose nodes know their positions.

/// A position in one of the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Index of the file in the report.
    pub file: usize,
    /// Line number, starting with 1.
    pub line: usize,
    /// Column in characters, starting with 1.
    pub column: usize,
}

/// A value with its position.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub place: Position,
    pub value: Value,
}

/// The value of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    /// A number as written in the file. [`crate::scalar::number_text`] returns it as Go prints it.
    Number(String),
    /// A date as written in the file. Docker does not accept it as a string.
    Time(String),
    Text(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
    /// A value with an error that has been reported. It causes no further errors.
    Broken,
    /// `!reset`: removes the values of earlier files.
    Reset,
    /// `!override`: replaces the values of earlier files instead of merging with them.
    Instead(Box<Value>),
}

impl Value {
    /// Returns the approximate size of a copy in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Number(text) | Self::Time(text) | Self::Text(text) => text.len(),
            Self::List(items) => items.iter().map(|item| size_of::<Node>() + item.value.bytes()).sum(),
            Self::Map(entries) => {
                entries.iter().map(|entry| size_of::<Entry>() + entry.key.len() + entry.value.value.bytes()).sum()
            }
            Self::Instead(value) => value.bytes(),
            Self::Null | Self::Bool(_) | Self::Broken | Self::Reset => 0,
        }
    }
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub key: String,
    /// Position of the key.
    pub place: Position,
    pub value: Node,
}

impl Node {
    /// Returns all scalars in the node, at any depth.
    pub fn texts(&self) -> Vec<&str> {
        let inner = self.items().iter().chain(self.entries().iter().map(|entry| &entry.value));
        self.scalar().into_iter().chain(inner.flat_map(Self::texts)).collect()
    }

    /// Creates a string that replaces another node at the same position.
    pub fn text(place: Position, text: impl Into<String>) -> Self {
        Self { place, value: Value::Text(text.into()) }
    }

    /// Returns the value of a key. `None` if the node is not a mapping, or if the key is missing or has no value.
    pub fn get(&self, key: &str) -> Option<&Node> {
        let values = self.entries().iter().find(|entry| entry.key == key).map(|entry| &entry.value);
        values.filter(|node| node.value != Value::Null)
    }

    /// Returns the value of a key for changing it, even if the value is null.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let Value::Map(entries) = &mut self.value else { return None };
        entries.iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.value)
    }

    /// Removes a key and returns it. `None` if the node is not a mapping or has no such key.
    pub fn take(&mut self, key: &str) -> Option<Entry> {
        let Value::Map(entries) = &mut self.value else { return None };
        let at = entries.iter().position(|entry| entry.key == key)?;
        Some(entries.remove(at))
    }

    /// Returns the position of a key. `None` if the node is not a mapping or has no such key.
    pub fn key_place(&self, key: &str) -> Option<Position> {
        self.entries().iter().find(|entry| entry.key == key).map(|entry| entry.place)
    }

    /// Returns the entries of a mapping. Empty for other nodes.
    pub fn entries(&self) -> &[Entry] {
        match &self.value {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the entries of a mapping for changing them. Empty for other nodes.
    pub fn entries_mut(&mut self) -> &mut [Entry] {
        match &mut self.value {
            Value::Map(entries) => entries,
            _ => &mut [],
        }
    }

    /// Returns the items of a list. Empty for other nodes.
    pub fn items(&self) -> &[Node] {
        match &self.value {
            Value::List(items) => items,
            _ => &[],
        }
    }

    /// Returns a string or a number as written. `None` for other nodes.
    pub fn scalar(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) | Value::Number(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the type of the value for messages.
    pub fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "empty",
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::Time(_) => "a date",
            Value::Text(_) => "a string",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
            Value::Broken | Value::Reset => "broken",
            Value::Instead(_) => "a value with the tag !override",
        }
    }
}
