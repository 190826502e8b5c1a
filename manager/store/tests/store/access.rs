//! Users, tokens, grants and allowances, and the audit log that `apply` writes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use crate::common::{Cell, MANAGER, spec};
use rswarm_store::State;
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::audit::{AuditEntry, Author, AuthorKind, Note};
use rswarm_types::access::{AccessChange, Grant, Holder, SubjectKind, Token};
use rswarm_types::command::{Answer, Body, Command, NewPayload, Record, StackChange, StackService};
use rswarm_types::follow::FollowChange;
use rswarm_types::limits::SIGN_INS_PER_USER_MAX;
use rswarm_types::payload::{Content, PayloadSpec};
use rswarm_types::spec::{STACK_LABEL, ServiceMode, ServiceSpec};
use rswarm_types::{PayloadId, Refusal, RequestId, ServiceId, TimestampMs, TokenId};

const ISSUER: &str = "https://id.example.org";
const WALL: u64 = 1_700_000_000_000;
const HOURS_12: u64 = 12 * 3_600_000;
const WEB: ServiceId = ServiceId(50);

fn unix(name: &str) -> Author {
    Author { name: name.into(), address: "m1".into(), client: "rswarm".into(), ..Author::default() }
}

fn grants(texts: &[&str]) -> Vec<Grant> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

fn token(id: u8, name: &str, holder: Holder) -> Token {
    Token {
        id: TokenId(id.into()),
        name: name.into(),
        hash: [id; 32],
        holder,
        created_by: "root".into(),
        created_at: TimestampMs(WALL),
        expires_at: TimestampMs(WALL + HOURS_12),
    }
}

fn create_token(id: u8, name: &str, roles: &[&str]) -> AccessChange {
    AccessChange::CreateToken(token(id, name, Holder::Itself(grants(roles))))
}

fn create_user(name: &str, roles: &[&str]) -> AccessChange {
    AccessChange::CreateUser { name: name.into(), password_hash: "hash1".into(), grants: grants(roles) }
}

fn sign_in(id: u8, name: &str, password_hash: &str) -> AccessChange {
    AccessChange::SignIn { session: token(id, name, Holder::User(name.into())), password_hash: password_hash.into() }
}

fn oidc_sign_in(id: u8, groups: Vec<String>) -> AccessChange {
    let holder = Holder::Oidc { issuer: ISSUER.into(), subject: "u-17".into(), groups };
    AccessChange::SignIn { session: token(id, "dev-1", holder), password_hash: String::new() }
}

fn grant(kind: SubjectKind, name: &str, add: &[&str], remove: &[&str]) -> AccessChange {
    AccessChange::GrantSubject { kind, name: name.into(), add: grants(add), remove: grants(remove) }
}

fn of_shop(name: &str) -> ServiceSpec {
    ServiceSpec { labels: [(STACK_LABEL.into(), "shop".into())].into(), ..spec(name) }
}

fn create(spec: ServiceSpec) -> Body {
    Body::CreateService { id: WEB, spec: Arc::new(spec), auth: Default::default() }
}

fn line(entry: &AuditEntry) -> String {
    let changes =
        entry.changes.iter().map(|it| format!(" [{} {}: {} -> {}]", it.object, it.field, it.before, it.after));
    let Note { action, object, stack, .. } = &entry.note;
    format!("{} {action} {object} ({stack}){}", entry.author.name, changes.collect::<String>())
}

impl Cell {
    fn run_as(&mut self, author: Author, body: Body) -> Result<Answer, Refusal> {
        self.at += 1;
        self.run_command(&Command { author: Some(Arc::new(author)), ..self.command(body) }, [0; 32])
    }

    /// Applies a change as root, and returns the refusal; empty = there is none.
    fn access(&mut self, change: AccessChange) -> String {
        let result = self.run_as(unix("root"), Body::Access(Box::new(change)));
        result.err().map(|refusal| refusal.to_string()).unwrap_or_default()
    }

    fn author(&self, id: u8) -> Author {
        self.state.token_by_hash(&[id; 32]).unwrap().author("10.8.4.7".into(), "rswarm".into())
    }

    /// Returns the grants of a token; `None` = it is not valid.
    fn roles(&self, id: u8) -> Option<Vec<Grant>> {
        Some(self.state.rights_of(self.state.token_by_hash(&[id; 32])?, TimestampMs(WALL + self.at))?.grants)
    }

    fn set_issuer(&mut self, issuer: &str) {
        let cluster = self.state.cluster().unwrap();
        let (version, mut spec) = (cluster.meta.version, cluster.spec.clone());
        spec.ui.oidc_issuer = issuer.into();
        self.run(Body::UpdateCluster { version, spec, unlock_key: None }).unwrap();
    }

    fn edit_web(&self, edit: impl FnOnce(&mut ServiceSpec)) -> Body {
        let service = self.state.service(WEB).unwrap();
        let (version, mut spec) = (service.meta.version, Arc::clone(&service.spec));
        edit(Arc::make_mut(&mut spec));
        Body::UpdateService {
            id: WEB,
            version,
            spec,
            auth: None,
            rollback: false,
            revision: 0,
            accept_data: Vec::new(),
        }
    }

    fn last_entry(&self) -> &AuditEntry {
        self.state.audit_log().next_back().unwrap()
    }
}

#[test]
fn a_session_follows_its_user_and_ends_with_a_new_password_or_the_removal() {
    let mut cell = Cell::new();
    assert_eq!(cell.access(create_user("ops", &[])), "");
    assert!(cell.changed.access);
    assert!(cell.access(create_user("ops", &[])).contains("already in use"));
    assert!(cell.access(sign_in(1, "ops", "hash1")).contains("has no role"));
    assert_eq!(cell.access(grant(SubjectKind::User, "ops", &["viewer", "viewer"], &[])), "");
    assert_eq!(cell.access(sign_in(1, "ops", "hash1")), "");
    assert_eq!(line(cell.last_entry()), "ops user.sign-in ops () [ Valid for:  -> 12h]");
    assert_eq!((cell.last_entry().author.kind, cell.last_entry().is_change), (AuthorKind::User, false));
    assert_eq!(cell.roles(1), Some(grants(&["viewer"])));
    assert_eq!(cell.access(grant(SubjectKind::User, "ops", &["admin"], &["viewer"])), "");
    assert_eq!(line(cell.last_entry()), "root role.grant user ops () [ Roles: viewer -> admin]");
    assert_eq!(cell.roles(1), Some(grants(&["admin"])));
    assert!(cell.access(grant(SubjectKind::User, "ops", &[], &["viewer"])).contains("does not have the role viewer"));

    assert_eq!(cell.access(AccessChange::SetPassword { name: "ops".into(), password_hash: "hash2".into() }), "");
    assert_eq!(cell.roles(1), None);
    assert!(cell.access(sign_in(2, "ops", "hash1")).contains("has changed during the sign-in"));
    assert_eq!(cell.access(sign_in(2, "ops", "hash2")), "");
    assert_eq!(cell.access(AccessChange::RemoveUser { name: "ops".into() }), "");
    assert_eq!(cell.access(create_user("ops", &["admin"])), "");
    assert_eq!(cell.roles(2), None, "a new user with the same name inherits no session");
    assert!(!format!("{:?}", cell.state.audit_log().collect::<Vec<_>>()).contains("hash"));
}

#[test]
fn a_user_keeps_only_the_newest_sessions_and_an_ended_one_cannot_be_copied() {
    let mut cell = Cell::new();
    cell.access(create_user("ops", &["viewer"]));
    cell.access(sign_in(1, "ops", "hash1"));
    let first = cell.author(1);
    for id in 2..=u8::try_from(SIGN_INS_PER_USER_MAX).unwrap() + 1 {
        cell.run_as(first.clone(), Body::Access(Box::new(sign_in(id, "ops", "hash1")))).unwrap();
    }
    assert_eq!((cell.state.tokens().count(), cell.roles(1)), (SIGN_INS_PER_USER_MAX, None));
    let copied = cell.run_as(first, Body::Access(Box::new(sign_in(99, "ops", "hash1"))));
    assert!(matches!(copied, Err(Refusal::Denied(_))), "{copied:?}");
}

#[test]
fn grants_and_sessions_count_only_for_their_provider() {
    let mut cell = Cell::new();
    let team = || grant(SubjectKind::Group, "shop-team", &["deployer:shop"], &[]);
    assert!(cell.access(team()).contains("has no OIDC provider"));
    cell.set_issuer(ISSUER);
    assert_eq!(cell.access(team()), "");
    assert!(cell.access(oidc_sign_in(1, vec!["guests".into()])).contains("OIDC user \"u-17\" has no role"));
    let many = (0..500).map(|number| format!("group-{number}")).chain(["shop-team".to_owned()]);
    assert_eq!(cell.access(oidc_sign_in(1, many.collect())), "");
    assert_eq!((cell.last_entry().author.name.as_str(), cell.last_entry().subject.as_str()), ("dev-1", "u-17"));
    cell.access(grant(SubjectKind::Oidc, "dev-1", &["admin"], &[]));
    cell.access(grant(SubjectKind::Oidc, "u-17", &["viewer"], &[]));
    assert_eq!(cell.roles(1), Some(grants(&["viewer", "deployer:shop"])), "the name for display gives no rights");

    cell.set_issuer("https://other.example.org");
    assert_eq!(cell.roles(1), None);
    assert!(!cell.state.is_active(cell.state.subject(SubjectKind::Group, "shop-team").unwrap()));
    assert_eq!(cell.access(grant(SubjectKind::Group, "shop-team", &["viewer"], &[])), "");
    assert_eq!(cell.state.subject(SubjectKind::Group, "shop-team").unwrap().grants, grants(&["viewer"]));
    cell.set_issuer(ISSUER);
    assert_eq!(cell.roles(1), Some(grants(&["viewer"])), "the group's grant is now for the other provider");
    assert_eq!(cell.access(grant(SubjectKind::Oidc, "u-17", &[], &["viewer"])), "");
    assert_eq!((cell.roles(1), cell.state.subject(SubjectKind::Oidc, "u-17")), (Some(Vec::new()), None));
}

#[test]
fn an_expired_token_has_no_rights_and_frees_its_name() {
    let mut cell = Cell::new();
    assert_eq!(cell.access(create_token(1, "ci", &["admin"])), "");
    assert!(cell.access(create_token(2, "ci", &["admin"])).contains("already in use"));
    assert!(cell.access(create_token(1, "other", &["admin"])).contains("already exists"));
    let ci = cell.author(1);
    cell.at += HOURS_12;
    assert_eq!(cell.roles(1), None);
    assert!(matches!(cell.run_as(ci, create(spec("web"))), Err(Refusal::Denied(_))));
    let lasting = Token { expires_at: TimestampMs(0), ..token(2, "ci", Holder::Itself(grants(&["viewer"]))) };
    assert_eq!(cell.access(AccessChange::CreateToken(lasting)), "");
    assert_eq!(line(cell.last_entry()), "root token.create ci () [ Roles:  -> viewer] [ Valid for:  -> unlimited]");
    assert_eq!(cell.state.tokens().map(|token| token.id).collect::<Vec<_>>(), [TokenId(2)]);
}

#[test]
fn a_grant_for_a_stack_that_overlaps_another_is_refused() {
    let mut cell = Cell::new();
    cell.service(50, of_shop("shop_web"));
    assert_eq!(cell.access(create_token(1, "mail", &["viewer:mail_eu"])), "");
    for roles in [&["deployer:shop_eu"][..], &["deployer:mail"], &["deployer:Shop"], &["viewer:a", "viewer:a_b"]] {
        assert!(cell.access(create_token(2, "ci", roles)).contains("overlap"), "{roles:?}");
        assert!(cell.access(create_user("ops", roles)).contains("overlap"), "{roles:?}");
    }
    assert_eq!(cell.access(create_token(2, "ci", &["deployer:shop", "deployer:shop-eu", "deployer:shopping"])), "");
}

#[test]
fn allowances_are_kept_once_and_their_passwords_stay_out_of_the_audit_log() {
    let mut cell = Cell::new();
    let smb = Allowed::parse("volume", "smb,type=cifs,device=//a/b,o=pass=hunter2").unwrap();
    let allow = |add, remove| AccessChange::Allow { stack: "shop".into(), add, remove };
    assert_eq!(cell.access(allow(vec![smb.clone(), smb.clone()], Vec::new())), "");
    assert_eq!(cell.state.allowance("shop").unwrap().allowed, std::slice::from_ref(&smb));
    assert_eq!(cell.access(allow(Vec::new(), vec![smb.clone()])), "");
    assert_eq!(cell.state.allowance("shop"), None);
    assert!(cell.access(allow(Vec::new(), vec![smb])).contains("does not have the allowance --volume"));
    assert!(!format!("{:?}", cell.state.audit_log().collect::<Vec<_>>()).contains("hunter2"));
}

#[test]
fn a_change_is_refused_and_noted_if_its_token_was_removed_meanwhile() {
    let mut cell = Cell::new();
    cell.access(create_token(1, "ci", &["admin"]));
    let ci = cell.author(1);
    cell.access(AccessChange::RemoveToken { id: TokenId(1) });
    for _ in 0..3 {
        assert!(matches!(cell.run_as(ci.clone(), create(of_shop("shop_web"))), Err(Refusal::Denied(_))));
    }
    assert_eq!(cell.state.services().count(), 0);
    let entry = cell.last_entry();
    assert_eq!((line(entry).as_str(), entry.count, entry.is_change), ("ci service.create shop_web (shop)", 3, false));
    assert!(!entry.note.refusal.is_empty());
}

#[test]
fn a_retry_adds_no_entry_and_another_token_does_not_get_the_answer() {
    let mut cell = Cell::new();
    cell.access(create_token(1, "ci", &["admin"]));
    cell.access(create_token(2, "guest", &["viewer"]));
    let (ci, guest) = (cell.author(1), cell.author(2));
    let mut run = |author: &Author| {
        let author = Some(Arc::new(author.clone()));
        let command = Command { request: RequestId(7), author, ..cell.command(create(spec("web"))) };
        cell.run_command(&command, [9; 32])
    };
    let first = run(&ci).unwrap();
    assert_eq!(run(&ci), Ok(first.clone()));
    assert!(matches!(run(&guest), Err(Refusal::Unsupported(_))));
    assert!(matches!(run(&unix("root")), Err(Refusal::Unsupported(_))));
    assert_eq!(cell.state.answered(MANAGER, RequestId(7), [9; 32], ci.token), Some(Ok(first)));
    assert_eq!(cell.state.audit_log().count(), 3);
}

#[test]
fn revisions_name_their_authors_and_entries_the_changed_fields() {
    let mut cell = Cell::new();
    cell.run_as(unix("ann"), create(of_shop("shop_web"))).unwrap();
    let update = cell.edit_web(|spec| {
        spec.task.container.image = "nginx:1.28".into();
        spec.task.container.env = vec!["PASSWORD=hunter2".into()];
    });
    cell.run_as(unix("bob"), update.clone()).unwrap();
    assert!(matches!(cell.run_as(unix("bob"), update), Err(Refusal::Stale { .. })));
    let scale = cell.edit_web(|spec| spec.mode = ServiceMode::Replicated { replicas: 4 });
    cell.run_as(unix("eve"), scale).unwrap();
    let service = cell.state.service(WEB).unwrap();
    assert_eq!((service.author.as_str(), service.revisions[0].author.as_str()), ("bob", "ann"));
    cell.run_as(unix("ann"), Body::RemoveService { id: WEB }).unwrap();
    let expected = [
        "ann service.create shop_web (shop) [ Image:  -> nginx:1.27] [ Label com.docker.stack.namespace:  -> shop] \
         [ Replicas: 0 -> 1]",
        "bob service.update shop_web (shop) [ Revision: 1 -> 2] [ Image: nginx:1.27 -> nginx:1.28] \
         [ Variable PASSWORD:  -> ]",
        "eve service.scale shop_web (shop) [ Replicas: 1 -> 4]",
        "ann service.remove shop_web (shop)",
    ];
    assert_eq!(cell.state.audit_log().map(|entry| line(entry)).collect::<Vec<_>>(), expected);
}

#[test]
fn a_deploy_is_one_entry_with_the_objects_that_it_changed() {
    let mut cell = Cell::new();
    let deploy = |image: &str, password: &[u8]| {
        let mut web = of_shop("shop_web");
        web.task.container.image = image.into();
        let service = |id, spec| StackService { id: ServiceId(id), spec: Arc::new(spec), auth: Default::default() };
        let secret = NewPayload {
            id: PayloadId(60),
            spec: PayloadSpec { name: "shop_key".into(), labels: web.labels.clone(), ..PayloadSpec::default() },
            content: Content { bytes: password.into(), is_template: false },
        };
        let services = vec![service(50, web), service(51, of_shop("shop_db"))];
        let change = StackChange { name: "shop".into(), services, payloads: vec![secret], ..StackChange::default() };
        Body::DeployStack(Box::new(change))
    };
    cell.run(deploy("web:1", b"hunter1")).unwrap();
    assert_eq!(cell.state.audit_log().count(), 0, "a command without an author has no entry");
    cell.run_as(unix("ann"), deploy("web:2", b"hunter2")).unwrap();
    let expected = "ann stack.deploy shop (shop) [shop_key Secret:  -> updated] [shop_web Service:  -> updated] \
                    [shop_key Version: 1 -> 2] [shop_web Revision: 1 -> 2] [shop_web Image: web:1 -> web:2]";
    assert_eq!(line(cell.last_entry()), expected);
}

#[test]
fn below_level_4_an_author_leaves_no_trace() {
    let older = |record| match record {
        Record::Cluster(mut cluster) => {
            cluster.feature_level = 3;
            Record::Cluster(cluster)
        }
        other => other,
    };
    let [mut named, mut plain] = [(); 2].map(|()| {
        let cell = Cell::new();
        let state = State::from_records(cell.state.records().map(older)).unwrap();
        Cell { state, ..cell }
    });
    named.run_as(unix("ann"), create(spec("web"))).unwrap();
    plain.run(create(spec("web"))).unwrap();
    assert_eq!(named.state.digest(), plain.state.digest());
    for body in [Body::Note(Box::default()), Body::Access(Box::new(create_user("ops", &[])))] {
        let command = Command { needs_level: rswarm_types::level::stored::ACCESS_LEVEL, ..plain.command(body) };
        assert!(matches!(plain.run_command(&command, [0; 32]), Err(Refusal::Unsupported(_))));
    }
}

#[test]
fn a_new_user_does_not_inherit_the_repositories_of_a_namesake() {
    let mut cell = Cell::new();
    assert_eq!(cell.access(create_user("alex", &["admin"])), "");
    assert_eq!(cell.access(sign_in(1, "alex", "hash1")), "");
    let start = FollowChange { stack: "shop".into(), ..FollowChange::default() };
    cell.run_as(cell.author(1), Body::Follow(Box::new(start))).unwrap();
    let follows = |state: &State| state.rights_of_follow(state.follow("shop").unwrap(), TimestampMs(WALL)).is_ok();
    assert!(follows(&cell.state));
    assert_eq!(cell.access(AccessChange::RemoveUser { name: "alex".into() }), "");
    assert_eq!(cell.access(create_user("alex", &["admin"])), "");
    assert!(!follows(&cell.state));
}
