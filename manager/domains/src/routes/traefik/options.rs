//! Reads Traefik's labels as a tree, and finds those that nothing has read.

use std::collections::BTreeMap;
use std::str::FromStr;

use rswarm_types::parse::parse_go_bool;
use rswarm_types::sort::CollectExt;

/// Labels below a common prefix. Reading an option removes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options<'a> {
    prefix: String,
    /// Keys in lower case and without the prefix. The empty key is the label that equals the prefix.
    values: BTreeMap<String, &'a str>,
}

impl<'a> Options<'a> {
    /// Returns the labels that start with `traefik.`.
    pub fn of(labels: &'a BTreeMap<String, String>) -> Self {
        let is_ours = |key: &str| key.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("traefik."));
        let ours = labels.iter().filter(|(key, _)| is_ours(key));
        let values = ours.map(|(key, value)| (key[8..].to_ascii_lowercase(), value.trim())).collect();
        Self { prefix: String::new(), values }
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the first part of the first key.
    pub fn first_word(&self) -> String {
        self.values.keys().next().and_then(|key| key.split('.').next()).unwrap_or_default().to_owned()
    }

    /// Takes the option `key` and all options below it.
    pub fn below(&mut self, key: &str) -> Self {
        let start = format!("{key}.");
        let inner = self.values.extract_if(start.clone()..format!("{key}/"), |_, _| true);
        let mut values: BTreeMap<_, _> =
            inner.map(|(inner, value)| (inner[start.len()..].to_owned(), value)).collect_tree();
        values.extend(self.text(key).map(|value| (String::new(), value)));
        Self { prefix: format!("{}{start}", self.prefix), values }
    }

    /// Splits the options by the first part of their keys, which is the name of a router, service or middleware.
    pub fn into_named(mut self) -> BTreeMap<String, Self> {
        let mut named = BTreeMap::new();
        while !self.is_empty() {
            let name = self.first_word();
            named.insert(name.clone(), Self { prefix: String::new(), ..self.below(&name) });
        }
        named
    }

    pub fn into_pairs(self) -> impl Iterator<Item = (String, &'a str)> {
        self.values.into_iter()
    }

    pub fn text(&mut self, key: &str) -> Option<&'a str> {
        self.values.remove(key)
    }

    pub fn list(&mut self, key: &str) -> Vec<&'a str> {
        self.text(key).map(split).unwrap_or_default()
    }

    pub fn flag(&mut self, key: &str) -> Result<Option<bool>, String> {
        let Some(text) = self.text(key) else { return Ok(None) };
        parse_go_bool(text).map(Some).ok_or_else(|| format!("{} is \"{text}\"; use true or false", self.name(key)))
    }

    pub fn number<T: FromStr>(&mut self, key: &str) -> Result<Option<T>, String> {
        let Some(text) = self.text(key) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| format!("{} is \"{text}\"; use a number", self.name(key)))
    }

    /// Refuses the options that nothing has read. Ignoring one could leave a service unprotected.
    pub fn finish(self) -> Result<(), String> {
        let unread: Vec<String> = self.values.keys().map(|key| self.name(key)).collect();
        if unread.is_empty() { Ok(()) } else { Err(format!("not supported: {}", unread.join(", "))) }
    }

    fn name(&self, key: &str) -> String {
        format!("{}{key}", self.prefix).trim_end_matches('.').to_owned()
    }
}

/// Splits a list at its commas.
pub fn split(text: &str) -> Vec<&str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}
