//! Roles, and what a caller may do with them.

use std::fmt;
use std::str::FromStr;

use super::scope;

/// A role includes the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AccessRole {
    Viewer,
    Deployer,
    Admin,
}

/// A role for the cluster or for some stacks, written as `viewer`, `deployer:shop` or `deployer:pr-*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub role: AccessRole,
    /// A stack or a [pattern](scope); `None` = the whole cluster. Admins never have a stack.
    pub stack: Option<String>,
}

/// Everything that a caller may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    pub grants: Vec<Grant>,
    /// Callers on the read-only Docker socket may not read logs.
    pub has_logs: bool,
}

impl Rights {
    pub fn new(grants: Vec<Grant>) -> Self {
        Self { grants, has_logs: true }
    }

    pub fn admin() -> Self {
        Self::new(vec![Grant { role: AccessRole::Admin, stack: None }])
    }

    /// Returns the rights of callers on the read-only Docker socket.
    pub fn read_only() -> Self {
        Self { grants: vec![Grant { role: AccessRole::Viewer, stack: None }], has_logs: false }
    }

    /// Returns the highest role for the objects of a stack. `None` stands for objects outside stacks, for which only
    /// grants for the whole cluster count.
    pub fn role(&self, stack: Option<&str>) -> Option<AccessRole> {
        self.highest(|own| stack.is_some_and(|stack| scope::covers(own, stack)))
    }

    /// Returns the highest role for any stack of a scope.
    pub fn role_within(&self, scope: &str) -> Option<AccessRole> {
        self.highest(|own| scope::meet(own, scope))
    }

    /// Returns the stacks that roles name without a pattern, with at least this role.
    pub fn named_stacks(&self, role: AccessRole) -> impl Iterator<Item = &str> {
        let named = self.grants.iter().filter(move |grant| grant.role >= role).filter_map(|own| own.stack.as_deref());
        named.filter(|stack| !scope::is_pattern(stack))
    }

    fn highest(&self, applies: impl Fn(&str) -> bool) -> Option<AccessRole> {
        self.grants.iter().filter(|grant| grant.stack.as_deref().is_none_or(&applies)).map(|grant| grant.role).max()
    }

    pub fn has(&self, role: AccessRole, stack: Option<&str>) -> bool {
        self.role(stack) >= Some(role)
    }

    pub fn is_admin(&self) -> bool {
        self.has(AccessRole::Admin, None)
    }
}

impl fmt::Display for AccessRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.stack {
            Some(stack) => write!(f, "{}:{stack}", self.role),
            None => write!(f, "{}", self.role),
        }
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (role, stack) = text.split_once(':').map_or((text, None), |(role, stack)| (role, Some(stack)));
        let role = match (role, stack) {
            ("admin", Some(_)) => return Err(format!("invalid role {text:?}: admin exists only for the cluster")),
            ("admin", None) => AccessRole::Admin,
            ("deployer", _) if stack != Some("") => AccessRole::Deployer,
            ("viewer", _) if stack != Some("") => AccessRole::Viewer,
            _ => {
                let allowed = "viewer, deployer, admin, viewer:STACK or deployer:STACK";
                return Err(format!("invalid role {text:?}\n       allowed: {allowed}"));
            }
        };
        Ok(Self { role, stack: stack.map(str::to_owned) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(grants: &[&str]) -> Rights {
        Rights::new(grants.iter().map(|text| text.parse().unwrap()).collect())
    }

    #[test]
    fn a_grant_is_printed_as_it_was_written() {
        for text in ["viewer", "deployer", "admin", "viewer:shop", "deployer:shop_eu"] {
            assert_eq!(text.parse::<Grant>().unwrap().to_string(), text);
        }
        for text in ["", "root", "Admin", "admin:shop", "viewer:", "deployer:", ":shop"] {
            assert!(text.parse::<Grant>().unwrap_err().starts_with("invalid role"), "{text}");
        }
    }

    #[test]
    fn a_grant_for_a_stack_counts_only_there() {
        let shop = rights(&["deployer:shop"]);
        assert!(shop.has(AccessRole::Viewer, Some("shop")) && shop.has(AccessRole::Deployer, Some("shop")));
        assert_eq!((shop.role(Some("shop_eu")), shop.role(None), shop.is_admin()), (None, None, false));
        let both = rights(&["viewer", "deployer:shop"]);
        assert_eq!(both.role(Some("shop")), Some(AccessRole::Deployer));
        assert_eq!((both.role(Some("mail")), both.role(None)), (Some(AccessRole::Viewer), Some(AccessRole::Viewer)));
        assert!(!Rights::default().has(AccessRole::Viewer, None));
    }
}
