//! Reads Docker's request objects. Fields that rswarm does not support are rejected by name, not ignored.

mod cluster;
mod container;
mod device;
mod labelled;
mod limits;
mod network;
mod service;
mod standalone;

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

pub use cluster::{cluster_spec, first_cluster_spec, given_settings, next_root, node_spec};
pub use labelled::{is_written_anew, keep_labelled};
pub use limits::container_update;
pub use network::network_spec;
pub use service::service_spec;
pub use standalone::{Wanted, attachment, exposed_port, standalone_spec};

use crate::answer::ApiError;

type Read<T> = Result<T, ApiError>;

fn map(given: Option<HashMap<String, String>>) -> BTreeMap<String, String> {
    given.unwrap_or_default().into_iter().collect()
}

/// Reads a duration in nanoseconds. 0 means that it is not set.
fn duration(field: &str, given: Option<i64>) -> Read<Option<Duration>> {
    Ok(Some(count(field, given)?).filter(|nanos| *nanos > 0).map(Duration::from_nanos))
}

/// Reads a number that must not be negative. Docker's objects use signed types for them.
fn count(field: &str, given: Option<i64>) -> Read<u64> {
    let given = given.unwrap_or_default();
    u64::try_from(given).map_err(|_| ApiError::invalid(format!("invalid {field} {given}: must be at least 0")))
}

/// Reads a keyword. An empty one stands for the default.
fn word<T: FromStr + Default>(field: &str, given: Option<impl AsRef<str>>) -> Read<T>
where
    T::Err: Display,
{
    match given.as_ref().map_or("", AsRef::as_ref) {
        "" => Ok(T::default()),
        // The error message already starts with the value.
        text => text.parse().map_err(|error| ApiError::invalid(format!("invalid {field} {error}"))),
    }
}

fn parsed<T: FromStr>(field: &str, text: &str) -> Read<T>
where
    T::Err: Display,
{
    text.parse().map_err(|error| ApiError::invalid(format!("invalid {field} \"{text}\": {error}")))
}

/// Returns whether a value is set. Clients also send empty objects and lists if they have nothing to set.
pub fn is_set<T: Default + PartialEq>(given: Option<&T>) -> bool {
    given.is_some_and(|given| *given != T::default())
}

/// Rejects a feature that rswarm does not support yet, if the client uses it.
fn later(is_asked: bool, what: &str) -> Read<()> {
    if is_asked { Err(ApiError::not_yet(&format!("{what} is not supported"))) } else { Ok(()) }
}
