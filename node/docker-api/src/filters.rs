//! Filters for lists. An object must match one value of each key, but all values of `label`.

use std::collections::BTreeMap;

use rswarm_api::lists::has_label;
use rswarm_api::pb;
use serde_json::Value;

use crate::answer::ApiError;
use crate::view::ServiceView;

/// The filters of one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Parses `{"label":{"a=b":true}}` or `{"label":["a=b"]}`. `allowed` lists the valid keys.
    ///
    /// # Errors
    ///
    /// If the text is not valid or a key is unknown.
    pub(crate) fn read(text: &str, allowed: &[&str]) -> Result<Self, ApiError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let wrong = || ApiError::invalid("invalid filter");
        let Ok(Value::Object(given)) = serde_json::from_str(text) else { return Err(wrong()) };
        let mut filters = BTreeMap::new();
        for (key, values) in given {
            let values = match values {
                Value::Object(values) => {
                    values.into_iter().filter(|(_, is)| *is != Value::Bool(false)).map(|(v, _)| v).collect()
                }
                Value::Array(values) => values
                    .into_iter()
                    .map(|value| match value {
                        Value::String(text) => Ok(text),
                        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
                        _ => Err(wrong()),
                    })
                    .collect::<Result<Vec<String>, _>>()?,
                _ => return Err(wrong()),
            };
            if !allowed.contains(&key.as_str()) {
                return Err(ApiError::invalid(format!("invalid filter '{key}'")));
            }
            if !values.is_empty() {
                filters.insert(key, values);
            }
        }
        Ok(Self(filters))
    }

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

    /// Returns whether none of the labels exists. Used for keys that exclude objects.
    pub fn no_labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(key).all(|text| !has_label(text, labels))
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

    /// Returns the value of a boolean filter.
    ///
    /// # Errors
    ///
    /// If the value is not a boolean.
    pub(crate) fn is(&self, key: &str) -> Result<Option<bool>, ApiError> {
        match self.values(key).next() {
            None => Ok(None),
            Some("true" | "1" | "t" | "True") => Ok(Some(true)),
            Some("false" | "0" | "f" | "False") => Ok(Some(false)),
            Some(other) => Err(ApiError::invalid(format!("invalid filter '{key}={other}'"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 3] = ["name", "label", "dangling"];

    #[test]
    fn both_filter_formats_are_parsed() {
        let maps = Filters::read(r#"{"label":{"a=b":true},"name":{"web":true,"db":true}}"#, &KEYS).unwrap();
        let lists = Filters::read(r#"{"label":["a=b"],"name":["db","web"]}"#, &KEYS).unwrap();
        assert_eq!(maps, lists);
        assert!(maps.prefix("name", "web-1") && !maps.prefix("name", "cache") && maps.prefix("id", "x"));
        let labels = |value: &str| BTreeMap::from([("a".to_owned(), value.to_owned())]);
        assert!(maps.labels("label", &labels("b")) && !maps.labels("label", &labels("c")));
        assert_eq!(Filters::read("", &KEYS), Ok(Filters::default()));
        assert_eq!(Filters::read(r#"{"dangling":["true"]}"#, &KEYS).unwrap().is("dangling"), Ok(Some(true)));
    }

    #[test]
    fn an_invalid_filter_is_named_in_the_error() {
        for (text, words) in [
            (r#"{"bogus":{"x":true}}"#, "invalid filter 'bogus'"),
            ("[]", "invalid filter"),
            (r#"{"name":3}"#, "invalid filter"),
        ] {
            assert_eq!(Filters::read(text, &KEYS).unwrap_err(), ApiError::invalid(words), "{text}");
        }
    }
}
