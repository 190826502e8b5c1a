//! Filters for lists. An object must match one value of each key, but all values of `label`.

use std::collections::BTreeMap;

use rswarm_api::lists::has_label;
use rswarm_api::pb;

use crate::view::ServiceView;

/// The filters of one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, Vec<String>>);

/// The usual values of a boolean filter.
pub const BOOLEANS: [&str; 4] = ["true", "false", "1", "0"];

/// A filter that cannot be applied. The command line and Docker's API each have their own words for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilterError {
    /// `allowed` lists the valid values.
    Value {
        key: String,
        value: String,
        allowed: String,
    },
    Port(String),
    /// The filter `before` or `since` names no container.
    NoContainer {
        key: &'static str,
        name: String,
    },
}

impl FilterError {
    fn invalid(key: &str, value: &str, allowed: &[&str]) -> Self {
        Self::Value { key: key.to_owned(), value: value.to_owned(), allowed: allowed.join(", ") }
    }
}

impl Filters {
    /// Adds a value for a key.
    pub fn add(&mut self, key: &str, value: &str) {
        self.0.entry(key.to_owned()).or_default().push(value.to_owned());
    }

    /// Returns whether the key has values.
    pub fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the values of a key.
    pub fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flatten().map(String::as_str)
    }

    /// Returns a copy of the values of a key.
    pub fn owned(&self, key: &str) -> Vec<String> {
        self.0.get(key).cloned().unwrap_or_default()
    }

    /// Returns whether the key has no values, or `holds` is true for one of them.
    pub fn any(&self, key: &str, holds: impl Fn(&str) -> bool) -> bool {
        self.0.get(key).is_none_or(|values| values.iter().any(|value| holds(value)))
    }

    /// Returns whether `actual` starts with one of the values, or the key has none.
    pub fn prefix(&self, key: &str, actual: &str) -> bool {
        self.any(key, |value| actual.starts_with(value))
    }

    /// Returns whether `actual` is one of the values, ignoring case, or the key has none.
    pub fn equals(&self, key: &str, actual: &str) -> bool {
        self.any(key, |value| actual.eq_ignore_ascii_case(value))
    }

    /// Returns whether all requested labels exist, each given as `NAME` or `NAME=VALUE`.
    pub fn labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.0.get(key).is_none_or(|wanted| wanted.iter().all(|text| has_label(text, labels)))
    }

    /// Returns whether `label` and `label!` let `prune` remove an object. Each `label!` keeps the objects with that label.
    pub fn allows_prune(&self, labels: &BTreeMap<String, String>) -> bool {
        self.labels("label", labels) && self.values("label!").all(|text| !has_label(text, labels))
    }

    /// Returns the request that lets the manager leave out most services that [`Self::service`] rejects.
    pub fn service_request(&self) -> pb::ListServicesRequest {
        let (id_prefixes, name_prefixes, labels) = (self.owned("id"), self.owned("name"), self.owned("label"));
        pb::ListServicesRequest { id_prefixes, name_prefixes, labels, ..Default::default() }
    }

    /// Returns whether a service matches the filters.
    pub fn service(&self, view: &ServiceView) -> bool {
        let service = &view.service;
        self.any("id", |text| service.id.to_string().starts_with(text))
            && self.prefix("name", &service.spec.name)
            && self.labels("label", &service.spec.labels)
            && self.any("mode", |text| service.spec.mode.to_string().eq_ignore_ascii_case(text))
            && self.equals("runtime", "container")
    }

    /// Checks that all values of a key are allowed, ignoring case.
    ///
    /// # Errors
    /// Names the first invalid value.
    pub fn check(&self, key: &str, allowed: &[&str]) -> Result<(), FilterError> {
        let invalid = self.values(key).find(|value| !allowed.contains(&value.to_lowercase().as_str()));
        invalid.map_or(Ok(()), |value| Err(FilterError::invalid(key, value, allowed)))
    }

    /// Returns the value of a boolean filter.
    ///
    /// # Errors
    ///
    /// If the value is not a boolean.
    pub fn is(&self, key: &str) -> Result<Option<bool>, FilterError> {
        match self.values(key).next() {
            None => Ok(None),
            Some("true" | "1" | "t" | "True") => Ok(Some(true)),
            Some("false" | "0" | "f" | "False") => Ok(Some(false)),
            Some(other) => Err(FilterError::invalid(key, other, &BOOLEANS)),
        }
    }
}
