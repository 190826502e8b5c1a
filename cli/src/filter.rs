//! `--filter KEY=VALUE`: an object must match at least one value of each key. As in Docker, it must match all labels.

use std::ops::Deref;

use rswarm_client::filters::FilterError;

use crate::errors::{Error, Result};
use crate::view::NodeView;

/// The filters of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(rswarm_client::filters::Filters);

impl Deref for Filters {
    type Target = rswarm_client::filters::Filters;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Filters {
    /// Parses the filters of a command. `allowed` contains the keys that the command supports.
    ///
    /// # Errors
    /// Returns an error if a filter has no `=` or an unknown key. The message lists the allowed keys.
    pub fn parse(given: &[String], allowed: &[&str]) -> Result<Self> {
        let mut filters = Self::default();
        for text in given {
            let wrong = |problem: String| {
                let keys = allowed.join(", ");
                Error::Usage(format!(
                    "invalid --filter \"{text}\": {problem}\n       allowed: KEY=VALUE with KEY one of {keys}"
                ))
            };
            let Some((key, value)) = text.split_once('=') else {
                return Err(wrong("no \"=\"".into()));
            };
            let (key, value) = (key.trim().to_lowercase(), value.trim());
            if !allowed.contains(&key.as_str()) {
                return Err(wrong(format!("unknown key \"{key}\"")));
            }
            filters.0.add(&key, value);
        }
        Ok(filters)
    }

    /// Returns the filters with `node=self` replaced by the id of this node.
    #[must_use]
    pub fn at_home(&self, nodes: &[NodeView], known: &[&str]) -> Self {
        let own = nodes.iter().find(|view| view.is_self).map(|view| view.node.id.to_string());
        let mut filters = Self::default();
        for key in known {
            for value in self.values(key) {
                filters.0.add(key, own.as_deref().filter(|_| (*key, value) == ("node", "self")).unwrap_or(value));
            }
        }
        filters
    }
}

impl From<FilterError> for Error {
    fn from(error: FilterError) -> Self {
        match error {
            FilterError::Value { key, value, allowed } => {
                Self::Usage(format!("invalid --filter \"{key}={value}\": allowed values are {allowed}"))
            }
            FilterError::Port(text) => Self::Usage(format!(
                "invalid --filter of a port \"{text}\"\n       allowed: PORT[-PORT][/tcp|/udp|/sctp], e.g. 8080 or 8000-8080/tcp"
            )),
            FilterError::NoContainer { key, name } => {
                Self::NotFound(format!("container \"{name}\" of --filter {key} not found"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(given: &[&str]) -> Result<Filters> {
        Filters::parse(&given.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>(), &["name", "label", "mode"])
    }

    #[test]
    fn values_of_one_filter_key_are_alternatives_and_all_keys_must_match() {
        let filters = parse(&["name=web", "name=db", "mode=global"]).unwrap();
        assert!(filters.prefix("name", "db-1") && filters.prefix("name", "web"));
        assert!(!filters.prefix("name", "redis"));
        assert!(filters.equals("mode", "Global") && !filters.equals("mode", "replicated"));
        assert!(filters.prefix("id", "anything"), "a key that was not given holds");
    }

    #[test]
    fn all_label_filters_must_match() {
        let filters = parse(&["label=zone=a", "label=ssd"]).unwrap();
        let labels = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        assert!(filters.labels("label", &labels(&[("zone", "a"), ("ssd", "")])));
        assert!(!filters.labels("label", &labels(&[("zone", "a")])));
        assert!(!filters.labels("label", &labels(&[("zone", "b"), ("ssd", "")])));
    }

    #[test]
    fn unknown_keys_and_values_are_refused_with_the_allowed_ones() {
        let text = parse(&["nmae=web"]).unwrap_err().to_string();
        assert!(text.contains("unknown key \"nmae\"") && text.contains("name, label, mode"), "{text}");
        assert!(parse(&["web"]).unwrap_err().to_string().contains("no \"=\""));
        let text = Error::from(parse(&["mode=job"]).unwrap().check("mode", &["replicated", "global"]).unwrap_err())
            .to_string();
        assert!(text.contains("replicated, global"), "{text}");
    }
}
