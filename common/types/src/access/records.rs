//! Users, groups and tokens in the replicated state, and the command that changes them.

use std::fmt;
use std::str::FromStr;

use super::allowance::{Allowed, StackKey};
use super::audit::{Author, AuthorKind};
use super::rights::{AccessRole, Grant};
use super::scope;
use crate::id::TokenId;
use crate::limits::{ALLOWED_MAX, GRANTS_MAX, NAME_LENGTH_MAX, OIDC_NAME_BYTES_MAX};
use crate::units::TimestampMs;
use crate::validate::Violation;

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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Holder {
    /// The token has grants of its own.
    Itself(Vec<Grant>),
    /// A session of the user with this name.
    User(String),
    /// A session of a provider's user, with the groups at the time of the sign-in.
    Oidc { issuer: String, subject: String, groups: Vec<String> },
}

/// A change to users, tokens, grants, allowances or keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    CreateUser {
        name: String,
        password_hash: String,
        grants: Vec<Grant>,
    },
    /// Also ends the user's sessions.
    SetPassword {
        name: String,
        password_hash: String,
    },
    RemoveUser {
        name: String,
    },
    CreateToken(Token),
    /// Creates a session. Refused if it would have no grant, or if the user's hash is no longer `password_hash`.
    SignIn {
        session: Token,
        password_hash: String,
    },
    RemoveToken {
        id: TokenId,
    },
    GrantSubject {
        kind: SubjectKind,
        name: String,
        add: Vec<Grant>,
        remove: Vec<Grant>,
    },
    GrantToken {
        id: TokenId,
        add: Vec<Grant>,
        remove: Vec<Grant>,
    },
    Allow {
        stack: String,
        add: Vec<Allowed>,
        remove: Vec<Allowed>,
    },
    /// Adds a key for SOPS, and removes those with these recipients. Since level 8.
    Keys {
        stack: String,
        add: Option<StackKey>,
        remove: Vec<String>,
    },
}

impl fmt::Display for SubjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::User => "user",
            Self::Oidc => "oidc",
            Self::Group => "group",
        })
    }
}

impl FromStr for SubjectKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = [Self::User, Self::Oidc, Self::Group].into_iter().find(|kind| kind.to_string() == text);
        known.ok_or_else(|| format!("invalid kind {text:?}\n       allowed: user, oidc or group"))
    }
}

impl SubjectKind {
    /// Returns the word for this kind in messages.
    pub fn noun(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Oidc => "OIDC user",
            Self::Group => "group",
        }
    }
}

impl Token {
    /// Returns whether a sign-in created the token.
    pub fn is_session(&self) -> bool {
        !matches!(self.holder, Holder::Itself(_))
    }

    pub fn is_expired(&self, wall: TimestampMs) -> bool {
        self.expires_at != TimestampMs(0) && self.expires_at <= wall
    }

    /// Returns the author of the commands that a client sends with this token.
    pub fn author(&self, address: String, client: String) -> Author {
        let kind = match self.holder {
            Holder::Itself(_) => AuthorKind::Token,
            Holder::User(_) => AuthorKind::User,
            Holder::Oidc { .. } => AuthorKind::Oidc,
        };
        Author { kind, name: self.name.clone(), address, client, token: Some(self.id) }
    }
}

impl Holder {
    /// Returns the kind, issuer and name of a session's user, as in [`Subject`].
    pub fn user(&self) -> Option<(SubjectKind, &str, &str)> {
        match self {
            Self::Itself(_) => None,
            Self::User(name) => Some((SubjectKind::User, "", name.as_str())),
            Self::Oidc { issuer, subject, groups: _ } => Some((SubjectKind::Oidc, issuer.as_str(), subject.as_str())),
        }
    }
}

impl AccessChange {
    /// Returns all violations of the rules that do not depend on the state.
    pub fn violations(&self) -> Vec<Violation> {
        let (name, grants) = match self {
            Self::CreateUser { name, grants, .. } => (plain_name("user name", name), grant_violations(grants, &[])),
            Self::CreateToken(Token { name, holder: Holder::Itself(grants), .. }) if !grants.is_empty() => {
                (plain_name("token name", name), grant_violations(grants, &[]))
            }
            Self::CreateToken(_) => (Some(violation("role", "a token needs a role, e.g. deployer:shop")), Vec::new()),
            Self::SignIn { session, .. } => match session.holder.user() {
                Some((kind, _, name)) if session.expires_at != TimestampMs(0) => (subject_name(kind, name), Vec::new()),
                _ => (Some(violation("session", "needs a user and an expiry time")), Vec::new()),
            },
            Self::GrantSubject { kind, name, add, remove } => {
                (subject_name(*kind, name), grant_violations(add, remove))
            }
            Self::GrantToken { add, remove, .. } => (None, grant_violations(add, remove)),
            Self::Allow { stack, add, remove } => {
                let is_long = add.len().max(remove.len()) > ALLOWED_MAX;
                let long = is_long.then(|| violation("allowance", &format!("a stack can have at most {ALLOWED_MAX}")));
                (scope::violation(stack), long.into_iter().collect())
            }
            Self::Keys { stack, .. } => (scope::violation(stack), Vec::new()),
            Self::SetPassword { .. } | Self::RemoveUser { .. } | Self::RemoveToken { .. } => (None, Vec::new()),
        };
        name.into_iter().chain(grants).collect()
    }
}

fn violation(field: &str, message: &str) -> Violation {
    Violation { field: field.into(), message: message.into() }
}

/// Users paste these names in shells, and the audit log shows them beside each other.
fn plain_name(field: &str, name: &str) -> Option<Violation> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'@');
    let is_good = name.len() <= NAME_LENGTH_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_plain);
    let rule = "letters, digits, \"-\", \"_\", \".\" and \"@\", starting with a letter or digit";
    (!is_good).then(|| violation(&format!("{field} {name:?}"), &format!("must be 1-{NAME_LENGTH_MAX} {rule}")))
}

fn subject_name(kind: SubjectKind, name: &str) -> Option<Violation> {
    if kind == SubjectKind::User {
        return plain_name("user name", name);
    }
    let is_good = (1..=OIDC_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    let rule = format!("must be 1-{OIDC_NAME_BYTES_MAX} bytes without control characters");
    (!is_good).then(|| violation(&format!("{} {name:?}", kind.noun()), &rule))
}

fn grant_violations(add: &[Grant], remove: &[Grant]) -> Vec<Violation> {
    if add.len().max(remove.len()) > GRANTS_MAX {
        return vec![violation("role", &format!("a user, group or token can have at most {GRANTS_MAX} roles"))];
    }
    let check = |grant: &Grant| match grant.stack.as_deref()? {
        _ if grant.role == AccessRole::Admin => Some(violation("role", "admin exists only for the cluster")),
        stack => scope::violation(stack),
    };
    add.iter().filter_map(check).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(name: &str, holder: Holder, expires_at: u64) -> Token {
        let (created_at, expires_at) = (TimestampMs(1), TimestampMs(expires_at));
        Token {
            id: TokenId(7),
            name: name.into(),
            hash: [7; 32],
            holder,
            created_by: "root".into(),
            created_at,
            expires_at,
        }
    }

    fn user(name: &str, grant: &str) -> AccessChange {
        AccessChange::CreateUser { name: name.into(), password_hash: "h".into(), grants: vec![grant.parse().unwrap()] }
    }

    fn group(name: &str, add: Vec<Grant>) -> AccessChange {
        AccessChange::GrantSubject { kind: SubjectKind::Group, name: name.into(), add, remove: Vec::new() }
    }

    #[test]
    fn invalid_names_and_grants_are_named() {
        let sign_in = |holder, expires_at| AccessChange::SignIn {
            session: token("ops", holder, expires_at),
            password_hash: String::new(),
        };
        let viewer: Grant = "viewer".parse().unwrap();
        let cases = [
            (user("ann@example.org", "deployer:shop"), ""),
            (user("", "admin"), "invalid user name \"\""),
            (user("-ops", "admin"), "invalid user name \"-ops\""),
            (user("a\nb", "admin"), "invalid user name \"a\\nb\""),
            (user(&"a".repeat(64), "admin"), "invalid user name"),
            (user("ops", "viewer:a/b"), "invalid stack name \"a/b\""),
            (group("/Shop team", Vec::new()), ""),
            (group("\u{1b}[2J", Vec::new()), "invalid group"),
            (
                group("all", vec![viewer.clone(); GRANTS_MAX + 1]),
                "invalid role: a user, group or token can have at most",
            ),
            (group("all", vec![Grant { role: AccessRole::Admin, stack: Some("shop".into()) }]), "invalid role: admin"),
            (AccessChange::CreateToken(token("ci", Holder::Itself(vec![viewer.clone()]), 0)), ""),
            (AccessChange::CreateToken(token("ci", Holder::Itself(Vec::new()), 0)), "invalid role: a token needs"),
            (AccessChange::CreateToken(token("ci", Holder::User("ops".into()), 0)), "invalid role: a token needs"),
            (sign_in(Holder::User("ops".into()), 9), ""),
            (sign_in(Holder::User("ops".into()), 0), "invalid session"),
            (sign_in(Holder::Itself(vec![viewer]), 9), "invalid session"),
        ];
        for (change, expected) in cases {
            let text: String = change.violations().iter().map(ToString::to_string).collect();
            assert!(text.starts_with(expected) && text.is_empty() == expected.is_empty(), "{change:?}: {text}");
        }
    }

    #[test]
    fn a_token_expires_at_its_time_or_never() {
        let ci = token("ci", Holder::Itself(Vec::new()), 10);
        assert!(!ci.is_expired(TimestampMs(9)) && ci.is_expired(TimestampMs(10)));
        assert!(!token("ci", Holder::Itself(Vec::new()), 0).is_expired(TimestampMs(u64::MAX)));
    }
}
