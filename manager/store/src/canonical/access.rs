//! The bytes of users, tokens, allowances and the audit log.

use rswarm_types::TokenId;
use rswarm_types::access::allowance::{Allowance, Allowed};
use rswarm_types::access::audit::{AuditEntry, Author, AuthorKind, FieldChange, Note};
use rswarm_types::access::{AccessRole, Grant, Holder, Subject, SubjectKind, Token};

use super::Canonical;

wrappers!(TokenId);

unit_enums! {
    AccessRole { Viewer = 0, Deployer = 1, Admin = 2 }
    SubjectKind { User = 0, Oidc = 1, Group = 2 }
    AuthorKind { Unix = 0, Certificate = 1, Node = 2, User = 3, Oidc = 4, Token = 5, ReadOnly = 6, Anonymous = 7 }
}

records! {
    Grant { role, stack }
    Subject { kind, name, issuer, password_hash, grants, created_at }
    Token { id, name, hash, holder, created_by, created_at, expires_at }
    Allowance { stack, allowed }
    Author { kind, name, address, client, token }
    Note { action, object, stack, refusal }
    FieldChange { object, field, before, after }
    AuditEntry { index, at, author, subject, note, is_change, changes, count }
}

impl Canonical for Allowed {
    fn write(&self, out: &mut Vec<u8>) {
        self.kind().write(out);
        self.value().write(out);
    }
}

impl Canonical for Holder {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Itself(grants) => {
                out.push(0);
                grants.write(out);
            }
            Self::User(name) => {
                out.push(1);
                name.write(out);
            }
            Self::Oidc { issuer, subject, groups } => {
                out.push(2);
                issuer.write(out);
                subject.write(out);
                groups.write(out);
            }
        }
    }
}
