//! Validation of specs. Each function reports all violations at once.

use std::fmt;

use crate::parse::ParseError;

mod autoscale;
mod backup_target;
mod canary;
mod cluster;
mod container;
mod edge;
mod host_options;
mod mount;
mod name;
mod network;
mod notify;
mod payload;
mod service;
mod standalone;
mod task;
mod ui;
mod volume;
mod volume_settings;

pub use backup_target::{backup_credentials, backup_target};
pub use cluster::{cluster_spec, node_spec};
pub use container::{CAPABILITIES, DEFAULT_CAPABILITIES, DOCKER_ADDS};
pub use mount::{container_path, volume_name};
pub use name::{image_reference, node_hostname, stack_name};
pub use network::{is_ignored_option, network_spec};
pub use payload::{payload, payload_content, project_payload};
pub use service::{NO_MAC_ADDRESS, service_spec};
pub use standalone::{container_name, cpu_limit, host_access, standalone_spec};
pub use task::task_spec;
pub use volume::{SIZE_OPTION, volume_driver};
pub use volume_settings::{volume_policy, volume_settings};

/// Violation of a rule: the invalid field, with its value in quotes if there is one, and a message with the allowed
/// values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Violation {
    pub field: String,
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid {}: {}", self.field, self.message)
    }
}

impl Violation {
    /// Returns a violation that names the value: `invalid FIELD "VALUE": MESSAGE`.
    pub(crate) fn of_value(field: &str, value: impl fmt::Display, message: impl Into<String>) -> Self {
        Self { field: format!("{field} \"{value}\""), message: message.into() }
    }

    /// Returns a violation for a value that a parser rejects.
    fn of_parse(field: &str, error: ParseError) -> Self {
        let ParseError { value, problem, allowed } = error;
        Self::of_value(field, value, format!("{problem}\n       allowed: {allowed}"))
    }

    /// Splits `field` into the name of the flag and the rest, which is the value in quotes or the name of an object.
    #[must_use]
    pub fn parts(&self) -> (&str, &str) {
        self.field.split_once(' ').unwrap_or((&self.field, ""))
    }
}

/// Collects violations. A field starts with the name of the flag, without dashes.
#[derive(Default)]
struct Found(Vec<Violation>);

impl Found {
    fn add(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.0.push(Violation { field: field.into(), message: message.into() });
    }

    fn check(&mut self, holds: bool, field: &str, message: impl FnOnce() -> String) {
        if !holds {
            self.add(field, message());
        }
    }

    fn check_value(&mut self, holds: bool, field: &str, value: impl fmt::Display, message: impl FnOnce() -> String) {
        if !holds {
            self.0.push(Violation::of_value(field, value, message()));
        }
    }

    fn add_some(&mut self, field: &str, problem: Option<String>) {
        if let Some(problem) = problem {
            self.add(field, problem);
        }
    }

    fn labels<'a>(&mut self, field: &str, keys: impl Iterator<Item = &'a String>) {
        for key in keys {
            self.add_some(field, crate::parse::label::check_label_key(key));
        }
    }
}

/// Returns each value that occurs more than once.
fn duplicates<T: Ord + Clone>(values: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = std::collections::BTreeSet::new();
    let mut twice = std::collections::BTreeSet::new();
    for value in values {
        if !seen.insert(value.clone()) {
            twice.insert(value);
        }
    }
    twice.into_iter().collect()
}
