//! Users, groups and tokens in the replicated state, and the command that changes them.

use super::allowance::Allowed;
use super::rights::Grant;
use crate::id::TokenId;
use crate::units::TimestampMs;

/// Start of every token. It lets scanners find tokens that were published by mistake.
pub const TOKEN_PREFIX: &str = "rswarm_";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SubjectKind {
    /// A user with a password.
    User,
    /// A user of an OIDC provider. The name is the claim `sub`.
    Oidc,
    /// A group of an OIDC provider.
    Group,
}

/// A user or group with its grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub kind: SubjectKind,
    pub name: String,
    /// The provider for which the grants were given; empty for users with a password.
    pub issuer: String,
    /// Argon2 hash in PHC format; empty for the other kinds.
    pub password_hash: String,
    pub grants: Vec<Grant>,
    /// Wall time.
    pub created_at: TimestampMs,
}

/// An access token, or the session of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub id: TokenId,
    /// The token's own name, or the user's name for display.
    pub name: String,
    /// SHA-256 of the token.
    pub hash: [u8; 32],
    pub holder: Holder,
    pub created_by: String,
    /// Wall times. `expires_at` 0 = never.
    pub created_at: TimestampMs,
    pub expires_at: TimestampMs,
}

/// The source of a token's rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The token has grants of its own.
    Itself(Vec<Grant>),
    /// A session of the user with this name.
    User(String),
    /// A session of a provider's user, with the groups at the time of the sign-in.
    Oidc { issuer: String, subject: String, groups: Vec<String> },
}

/// A change to users, tokens, grants or allowances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    CreateUser { name: String, password_hash: String, grants: Vec<Grant> },
    /// Also ends the user's sessions.
    SetPassword { name: String, password_hash: String },
    RemoveUser { name: String },
    CreateToken(Token),
    /// Creates a session. Refused if it would have no grant, or if the user's hash is no longer `password_hash`.
    SignIn { session: Token, password_hash: String },
    RemoveToken { id: TokenId },
    GrantSubject { kind: SubjectKind, name: String, add: Vec<Grant>, remove: Vec<Grant> },
    GrantToken { id: TokenId, add: Vec<Grant>, remove: Vec<Grant> },
    Allow { stack: String, add: Vec<Allowed>, remove: Vec<Allowed> },
}
