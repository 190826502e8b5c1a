//! Users, tokens and roles, the limits of deployers, and the audit log.

pub mod allowance;
pub mod audit;
pub mod changes;
pub mod confine;
pub mod fields;
pub mod hide;
pub mod quota;
mod records;
mod rights;
pub mod scope;
pub mod ui;

pub use records::{AccessChange, Holder, Subject, SubjectKind, TOKEN_PREFIX, Token};
pub use rights::{AccessRole, Grant, Rights};
