//! Reasons why the cluster refuses a request. `apply` and the control API return them.

use crate::validate::Violation;

/// Refusal of a request that changed nothing. The text is for users, and the variant determines the exit code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Hash)]
pub enum Refusal {
    /// The request violates rules. The list contains all violations.
    #[error("{}", join(.0))]
    Invalid(Vec<Violation>),
    #[error("{kind} \"{name}\" not found{}", meant(near))]
    NotFound {
        kind: String,
        name: String,
        /// Similar existing name, to suggest in the error message; empty = none. `apply` never sets it.
        near: String,
    },
    /// The name is already used, the object is in use, or its state does not allow the change.
    #[error("{0}")]
    Conflict(String),
    /// The object has changed since the client read it.
    #[error(
        "update out of sequence: {kind} \"{name}\" is at version {at}, but the change is based on version {from}\n       read the {kind} again and repeat the change"
    )]
    Stale { kind: String, name: String, at: u64, from: u64 },
    /// The caller lacks the permission.
    #[error("{0}")]
    Denied(String),
    /// No address, port or node number is free.
    #[error("{0}")]
    Exhausted(String),
    /// The command needs a higher feature level, or a request id was used again for a different request.
    #[error("{0}")]
    Unsupported(String),
}

impl Refusal {
    /// Returns a refusal because of one field.
    pub fn invalid(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Invalid(vec![Violation { field: field.into(), message: message.into() }])
    }

    /// Returns a refusal because the object `name` does not exist.
    pub fn not_found(kind: &str, name: impl ToString) -> Self {
        Self::NotFound { kind: kind.to_owned(), name: name.to_string(), near: String::new() }
    }
}

fn meant(near: &str) -> String {
    if near.is_empty() { String::new() } else { format!("; did you mean \"{near}\"?") }
}

fn join(violations: &[Violation]) -> String {
    violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}
