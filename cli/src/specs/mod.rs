//! Converts flags to specs. Pure functions: the caller provides access to files and the environment.

use std::collections::BTreeMap;
use std::fmt::Display;

use rswarm_types::parse::{ParseError, parse_label};
use rswarm_types::validate::Violation;

use crate::errors::{Error, Result};

mod access;
mod cluster;
mod create;
mod edge;
mod exec;
mod flags;
mod host;
mod limits;
mod network;
mod node;
mod one_off;
mod run;
mod update;
mod volume;

pub use access::{allowances, check_roles, lifetime, lifetime_ms};
pub use cluster::{change_cluster, cluster_spec, given_settings};
pub use create::service_spec;
pub use exec::exec_order;
pub use flags::swap;
pub use limits::container_update;
pub use network::network_spec;
pub use node::change_node;
pub use one_off::one_off_spec;
pub use run::{Pull, RunSpec, not_run, run_spec};
pub use update::{change_service, removes_nothing};
pub use volume::change_volume;

/// The files and the environment that a command line refers to.
pub struct Surroundings<'a> {
    /// Returns a variable of the caller's environment.
    pub env: &'a dyn Fn(&str) -> Option<String>,
    /// Reads a file that a flag names.
    pub read: &'a dyn Fn(&std::path::Path) -> std::io::Result<String>,
}

/// Problems with a command line. They are all reported at once.
#[derive(Default)]
pub struct Problems(Vec<Error>);

impl Problems {
    /// Adds a problem with the value of a flag.
    pub fn add(&mut self, flag: &str, problem: impl Display) {
        self.0.push(Error::Usage(format!("invalid {flag} {problem}")));
    }

    /// Adds a problem with the command line as a whole.
    pub fn say(&mut self, text: impl Into<String>) {
        self.0.push(Error::Usage(text.into()));
    }

    /// Adds the error of `result`, if it has one.
    pub fn keep(&mut self, result: Result<()>) {
        self.0.extend(result.err());
    }

    /// Returns the value. If there is an error, adds it as a problem and returns `None`.
    pub fn take<T, E: Display>(&mut self, flag: &str, read: std::result::Result<T, E>) -> Option<T> {
        read.map_err(|error| self.add(flag, error)).ok()
    }

    /// Parses the value of a flag if it was given.
    pub fn read<T>(&mut self, flag: &str, text: Option<&String>, parse: impl Fn(&str) -> Parsed<T>) -> Option<T> {
        text.and_then(|text| self.take(flag, parse(text)))
    }

    /// Parses all values of a flag.
    pub fn each<T>(&mut self, flag: &str, texts: &[String], parse: impl Fn(&str) -> Parsed<T>) -> Vec<T> {
        texts.iter().filter_map(|text| self.take(flag, parse(text))).collect()
    }

    /// Parses all values of a flag as `KEY=VALUE`.
    pub fn labels(&mut self, flag: &str, texts: &[String]) -> BTreeMap<String, String> {
        self.each(flag, texts, parse_label).into_iter().collect()
    }

    /// Adds the rules that the complete spec violates. The managers would reject them too, but the user should see all
    /// problems at once.
    pub fn broken(&mut self, violations: Vec<Violation>) {
        violations.iter().for_each(|violation| self.say(violation.to_string()));
    }

    /// Returns the problems, if there are any.
    ///
    /// # Errors
    /// Returns an error for each problem.
    pub fn finish(self) -> Result<()> {
        Error::gather(self.0)
    }
}

type Parsed<T> = std::result::Result<T, ParseError>;

/// Parses one of several allowed words.
fn choice<T: std::str::FromStr<Err = ParseError>>(text: &str) -> Parsed<T> {
    text.parse()
}

#[cfg(test)]
mod tests;
