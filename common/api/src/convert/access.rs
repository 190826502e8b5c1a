//! Conversions for users, tokens, allowances and the audit log.

use rswarm_types::access::allowance::{Allowance, Allowed, StackKey};
use rswarm_types::access::audit::{AuditEntry, Author, FieldChange, Note, Work, WorkKind};
use rswarm_types::access::{AccessChange, Holder, Subject, Token};

use crate::pb;
use crate::wire::{Wire, WireError, required, wire_enum, wire_struct};

wire_struct!(Subject => pb::Subject { kind, name, issuer, password_hash, grants, created_at });
wire_struct!(Token => pb::Token { id, name, hash, created_by, created_at, expires_at; holder });
wire_struct!(Allowance => pb::Allowance { stack, allowed, keys });
wire_struct!(StackKey => pb::StackKey { recipient, identity, created_at });
wire_struct!(Author => pb::Author { kind, name, address, client, token });
wire_struct!(Note => pb::Note { action, object, stack, refusal });
wire_struct!(FieldChange => pb::AuditChange { object, field, before, after });
wire_struct!(Work => pb::AuditWork { kind, group, ended, failure });
wire_enum!(WorkKind { Transfer = 0, Backup = 1, Operation = 2, StackBackup = 3, ClusterBackup = 4 });

impl Wire for Allowed {
    type Pb = pb::Allowed;
    fn to_pb(&self) -> pb::Allowed {
        pb::Allowed { kind: self.kind().into(), value: self.value() }
    }
    fn from_pb(pb: pb::Allowed) -> Result<Self, WireError> {
        // The error leaves out the value, because the options of a volume may contain a password.
        Self::parse(&pb.kind, &pb.value).map_err(|_| WireError::Unknown { what: "allowance", value: pb.kind })
    }
}

impl Wire for Holder {
    type Pb = pb::TokenHolder;

    fn to_pb(&self) -> pb::TokenHolder {
        use pb::token_holder::{self as m, Holder as Pb};
        let holder = match self {
            Self::Itself(grants) => Pb::Itself(m::Itself { grants: grants.to_pb() }),
            Self::User(name) => Pb::User(name.clone()),
            Self::Oidc { issuer, subject, groups } => {
                Pb::Oidc(m::Oidc { issuer: issuer.clone(), subject: subject.clone(), groups: groups.clone() })
            }
        };
        pb::TokenHolder { holder: Some(holder) }
    }

    fn from_pb(pb: pb::TokenHolder) -> Result<Self, WireError> {
        use pb::token_holder::Holder as Pb;
        Ok(match pb.holder.ok_or(WireError::Missing("TokenHolder.holder"))? {
            Pb::Itself(m) => Self::Itself(Wire::from_pb(m.grants)?),
            Pb::User(name) => Self::User(name),
            Pb::Oidc(m) => Self::Oidc { issuer: m.issuer, subject: m.subject, groups: m.groups },
        })
    }
}

impl Wire for AccessChange {
    type Pb = pb::AccessChange;

    fn to_pb(&self) -> pb::AccessChange {
        use pb::access_change::{self as m, Change as Pb};
        let change = match self.clone() {
            Self::CreateUser { name, password_hash, grants } => {
                Pb::CreateUser(m::CreateUser { name, password_hash, grants: grants.to_pb() })
            }
            Self::SetPassword { name, password_hash } => Pb::SetPassword(m::SetPassword { name, password_hash }),
            Self::RemoveUser { name } => Pb::RemoveUser(name),
            Self::CreateToken(token) => Pb::CreateToken(token.to_pb()),
            Self::SignIn { session, password_hash } => {
                Pb::SignIn(m::SignIn { session: Some(session.to_pb()), password_hash })
            }
            Self::RemoveToken { id } => Pb::RemoveToken(id.to_pb()),
            Self::GrantSubject { kind, name, add, remove } => {
                Pb::GrantSubject(m::GrantSubject { kind: kind.to_pb(), name, add: add.to_pb(), remove: remove.to_pb() })
            }
            Self::GrantToken { id, add, remove } => {
                Pb::GrantToken(m::GrantToken { id: id.to_pb(), add: add.to_pb(), remove: remove.to_pb() })
            }
            Self::Keys { stack, add, remove } => Pb::Keys(m::Keys { stack, add: add.to_pb(), remove }),
            Self::Allow { stack, add, remove } => {
                Pb::Allow(m::Allow { stack, add: add.to_pb(), remove: remove.to_pb() })
            }
        };
        pb::AccessChange { change: Some(change) }
    }

    fn from_pb(pb: pb::AccessChange) -> Result<Self, WireError> {
        use pb::access_change::Change as Pb;
        Ok(match pb.change.ok_or(WireError::Missing("AccessChange.change"))? {
            Pb::CreateUser(m) => {
                Self::CreateUser { name: m.name, password_hash: m.password_hash, grants: Wire::from_pb(m.grants)? }
            }
            Pb::SetPassword(m) => Self::SetPassword { name: m.name, password_hash: m.password_hash },
            Pb::RemoveUser(name) => Self::RemoveUser { name },
            Pb::CreateToken(token) => Self::CreateToken(Wire::from_pb(token)?),
            Pb::SignIn(m) => {
                Self::SignIn { session: required(m.session, "SignIn.session")?, password_hash: m.password_hash }
            }
            Pb::RemoveToken(id) => Self::RemoveToken { id: Wire::from_pb(id)? },
            Pb::GrantSubject(m) => Self::GrantSubject {
                kind: Wire::from_pb(m.kind)?,
                name: m.name,
                add: Wire::from_pb(m.add)?,
                remove: Wire::from_pb(m.remove)?,
            },
            Pb::GrantToken(m) => Self::GrantToken {
                id: Wire::from_pb(m.id)?,
                add: Wire::from_pb(m.add)?,
                remove: Wire::from_pb(m.remove)?,
            },
            Pb::Keys(m) => Self::Keys { stack: m.stack, add: Wire::from_pb(m.add)?, remove: m.remove },
            Pb::Allow(m) => {
                Self::Allow { stack: m.stack, add: Wire::from_pb(m.add)?, remove: Wire::from_pb(m.remove)? }
            }
        })
    }
}

impl Wire for AuditEntry {
    type Pb = pb::AuditEntry;

    fn to_pb(&self) -> pb::AuditEntry {
        let Note { action, object, stack, refusal } = self.note.clone();
        pb::AuditEntry {
            index: self.index,
            at: self.at.to_pb(),
            author: Some(self.author.to_pb()),
            subject: self.subject.clone(),
            action,
            object,
            stack,
            refusal,
            is_change: self.is_change,
            changes: self.changes.to_pb(),
            count: self.count,
            work: self.work.to_pb(),
        }
    }

    fn from_pb(pb: pb::AuditEntry) -> Result<Self, WireError> {
        Ok(Self {
            index: pb.index,
            at: Wire::from_pb(pb.at)?,
            author: required(pb.author, "AuditEntry.author")?,
            subject: pb.subject,
            note: Note { action: pb.action, object: pb.object, stack: pb.stack, refusal: pb.refusal },
            is_change: pb.is_change,
            changes: Wire::from_pb(pb.changes)?,
            count: pb.count,
            work: Wire::from_pb(pb.work)?,
        })
    }
}
