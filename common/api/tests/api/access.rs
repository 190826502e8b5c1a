//! Checks that users, tokens, allowances and the audit log stay equal when they are converted to protobuf and back.

#![expect(clippy::unwrap_used, reason = "tests")]

use prost::Message;
use rswarm_api::{Wire, pb};
use rswarm_types::access::allowance::{Allowance, Allowed, StackKey};
use rswarm_types::access::audit::{AuditEntry, Author, AuthorKind, FieldChange, Note, Work, WorkKind};
use rswarm_types::access::{AccessChange, Grant, Holder, Subject, SubjectKind, Token};
use rswarm_types::command::{Body, NetworkSpecWithId, Record};
use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin};
use rswarm_types::service::RegistryAuth;
use rswarm_types::{NetworkId, TimestampMs, TokenId};

fn check<T: Wire + PartialEq + std::fmt::Debug>(value: &T)
where
    T::Pb: Message + Default,
{
    let bytes = value.to_pb().encode_to_vec();
    assert_eq!(&T::from_pb(T::Pb::decode(&bytes[..]).unwrap()).unwrap(), value);
}

fn grants(text: &str) -> Vec<Grant> {
    vec![text.parse().unwrap()]
}

fn token(holder: Holder) -> Token {
    let (created_at, expires_at) = (TimestampMs(5), TimestampMs(6));
    Token {
        id: TokenId(7),
        name: "ci".into(),
        hash: [8; 32],
        holder,
        created_by: "root".into(),
        created_at,
        expires_at,
    }
}

#[test]
fn every_change_and_record_survives() {
    let (name, hash, id) = (|| "ops".to_owned(), || "$argon2id$".to_owned(), TokenId(7));
    let allowed = |kind, value| vec![Allowed::parse(kind, value).unwrap()];
    let oidc = Holder::Oidc { issuer: "https://id".into(), subject: "u-17".into(), groups: vec!["team".into()] };
    for change in [
        AccessChange::CreateUser { name: name(), password_hash: hash(), grants: grants("admin") },
        AccessChange::SetPassword { name: name(), password_hash: hash() },
        AccessChange::RemoveUser { name: name() },
        AccessChange::CreateToken(token(Holder::Itself(grants("deployer:shop")))),
        AccessChange::SignIn { session: token(Holder::User(name())), password_hash: hash() },
        AccessChange::RemoveToken { id },
        AccessChange::GrantSubject {
            kind: SubjectKind::Group,
            name: name(),
            add: grants("viewer"),
            remove: grants("admin"),
        },
        AccessChange::GrantToken { id, add: grants("viewer"), remove: grants("admin") },
        AccessChange::Allow { stack: "shop".into(), add: allowed("port", "80-90"), remove: allowed("managers", "") },
    ] {
        check(&Body::Access(Box::new(change)));
    }
    check(&Record::Token(Box::new(token(oidc))));
    let keys = vec![StackKey { recipient: "age1a".into(), identity: "AGE-1".into(), created_at: TimestampMs(5) }];
    check(&Record::Allowance(Box::new(Allowance { stack: "shop".into(), allowed: allowed("bind", "/srv:ro"), keys })));
    for kind in [SubjectKind::User, SubjectKind::Oidc, SubjectKind::Group] {
        let (issuer, grants, created_at) = ("https://id".into(), grants("viewer:shop"), TimestampMs(5));
        check(&Record::Subject(Box::new(Subject {
            kind,
            name: name(),
            issuer,
            password_hash: hash(),
            grants,
            created_at,
        })));
    }
}

#[test]
fn an_entry_of_every_kind_of_caller_survives() {
    use AuthorKind::{Anonymous, Certificate, Node, Oidc, ReadOnly, Unix, User};
    let note = Note { action: "a".into(), object: "o".into(), stack: "s".into(), refusal: "r".into() };
    check(&Body::Note(Box::new(note.clone())));
    for kind in [Unix, Certificate, Node, User, Oidc, AuthorKind::Token, ReadOnly, Anonymous] {
        check(&Record::Audit(Box::new(AuditEntry {
            index: 1,
            at: TimestampMs(2),
            author: Author {
                kind,
                name: "n".into(),
                address: "::1".into(),
                client: "c".into(),
                token: Some(TokenId(3)),
            },
            subject: "u-17".into(),
            note: note.clone(),
            is_change: true,
            changes: vec![FieldChange { object: "p".into(), field: "f".into(), before: "1".into(), after: "2".into() }],
            count: 4,
            work: Some(Work {
                kind: WorkKind::Backup,
                group: Some(rswarm_types::GroupId(5)),
                ended: Some(TimestampMs(6)),
                failure: "x".into(),
            }),
        })));
    }
}

#[test]
fn an_entry_of_a_stacks_history_survives() {
    check(&Record::Deploy(Box::new(Deploy {
        stack: "shop".into(),
        number: 4,
        index: 90,
        started: TimestampMs(5),
        at: TimestampMs(6),
        author: "ann".into(),
        origin: Origin::Rollback,
        restores: 2,
        is_auto_update: true,
        state: DeployState::RolledBack,
        reason: "why".into(),
        services: vec![DeployedService { spec: Default::default(), auth: RegistryAuth("login".into()) }],
        networks: vec![NetworkSpecWithId { id: NetworkId(7), spec: Default::default() }],
        changes: vec![FieldChange { field: "Image".into(), ..FieldChange::default() }],
        commit: String::new(),
        source: None,
    })));
}

#[test]
fn unknown_roles_kinds_and_allowances_are_errors() {
    assert!(Grant::from_pb("owner".into()).is_err());
    assert!(Author::from_pb(pb::Author::default()).is_err());
    assert!(Allowed::from_pb(pb::Allowed { kind: "privileged".into(), value: String::new() }).is_err());
}
