//! Entries of the audit log, and their authors.

use crate::id::TokenId;
use crate::units::TimestampMs;

/// How a caller was identified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AuthorKind {
    /// A Unix user on a daemon's socket.
    #[default]
    Unix,
    /// The common name of a client certificate for Docker's API.
    Certificate,
    /// A node that did not name a user.
    Node,
    User,
    Oidc,
    Token,
    /// A caller on the read-only Docker socket.
    ReadOnly,
    /// A caller without a valid token, such as one whose sign-in failed.
    Anonymous,
}

/// The person or program on whose behalf a command runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Author {
    pub kind: AuthorKind,
    pub name: String,
    /// The client's IP address, or the name of the node whose socket it used.
    pub address: String,
    /// `rswarm`, `docker` or `dashboard`.
    pub client: String,
    /// If set, `apply` refuses the command unless this token still allows it.
    pub token: Option<TokenId>,
}

/// An action that changes nothing else in the state, such as a refused call or a terminal in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Note {
    /// `KIND.VERB`, such as `container.exec`.
    pub action: String,
    pub object: String,
    /// Empty = the object belongs to no stack.
    pub stack: String,
    /// Empty = the action succeeded.
    pub refusal: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditEntry {
    /// Log index of the command.
    pub index: u64,
    /// Wall time.
    pub at: TimestampMs,
    pub author: Author,
    pub note: Note,
    pub changes: Vec<FieldChange>,
    /// 1, plus the repeats within a minute.
    pub count: u64,
}

/// A changed field. `before` and `after` are empty if viewers may not see the values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldChange {
    /// A part of a stack; empty = the entry's object.
    pub object: String,
    pub field: String,
    pub before: String,
    pub after: String,
}
