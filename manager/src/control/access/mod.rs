//! API calls that list and change users, tokens, grants and allowances. No answer contains the hash of a password or
//! token.

pub(super) mod audit;
pub(super) mod authorize;
pub(super) mod calls;
pub(super) mod deployer_images;
pub(super) mod deployers;
pub(super) mod notes;
pub(super) mod sign_in;
pub(super) mod visible;

use std::collections::BTreeMap;

use rswarm_api::pb::change_access_request::{Allow, Change, CreateToken, CreateUser, Grants, SetPassword};
use rswarm_api::{Wire, pb};
use rswarm_store::{State, rules};
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::fields::joined;
use rswarm_types::access::hide::HIDDEN;
use rswarm_types::access::scope;
use rswarm_types::access::{AccessChange, AccessRole, Grant, Holder, Rights, Subject, SubjectKind, Token};
use rswarm_types::command::Body;
use rswarm_types::shell;
use rswarm_types::{Refusal, TimestampMs, TokenId};
use tonic::{Request, Status};

use super::{ControlService, refuse};
use crate::control::sign_in::hash_password;
use rswarm_reconcile::follow::{handover, is_orphan};

impl ControlService {
    pub(super) async fn access_list(&self, request: Request<pb::Empty>) -> Result<pb::AccessList, Status> {
        let permit = self.permit(&request, "ListAccess")?;
        let state = self.read().await?.state;
        Ok(list(&state, &permit.rights, self.core.consensus.wall()))
    }

    pub(super) async fn alter_access(
        &self,
        mut request: Request<pb::ChangeAccessRequest>,
    ) -> Result<pb::AccessAnswer, Status> {
        // The state keeps a plain hash of each request, from which a password would be much easier to guess than from
        // its argon2 hash.
        let password = match &mut request.get_mut().change {
            Some(
                Change::CreateUser(CreateUser { password, .. }) | Change::SetPassword(SetPassword { password, .. }),
            ) => Some(std::mem::take(password)),
            _ => None,
        };
        let ask = self.ask("ChangeAccess", &request)?;
        let wanted =
            request.into_inner().change.ok_or_else(|| Status::invalid_argument("the request has no change"))?;
        let password_hash = match password {
            Some(password) => hash_password(password).await?,
            None => String::new(),
        };
        let consensus = &self.core.consensus;
        let (id, created_by) = (TokenId(consensus.environment().random()), ask.permit.author.name.clone());
        let given = Given { id, created_by, wall: consensus.wall(), password_hash };
        let decide = |state: &State| Ok(Body::Access(Box::new(decided(state, &wanted, &given)?)));
        let before = consensus.local().state;
        let remaining = remaining_access(&before, &wanted, given.wall);
        let (version, _) = self.change_at(ask, decide).await?;
        let after = self.state_at(version).await;
        Ok(pb::AccessAnswer {
            warnings: [warnings(&after, &wanted), remaining, ended_follows(&before, &after)].concat(),
            locks: granted_stacks(&after, &wanted).into_iter().filter_map(|stack| lock(&after, stack)).collect(),
        })
    }
}

/// The values that the manager adds to a request.
struct Given {
    /// Id of a new token.
    id: TokenId,
    created_by: String,
    wall: TimestampMs,
    password_hash: String,
}

fn decided(state: &State, wanted: &Change, given: &Given) -> Result<AccessChange, Status> {
    let password_hash = given.password_hash.clone();
    let token_id = |name: &str| state.find_token(name).map(|token| token.id).map_err(refuse);
    let change = match wanted.clone() {
        Change::Allow(Allow { add, .. }) if add.iter().any(|flag| flag.value.contains(HIDDEN)) => {
            return Err(Status::invalid_argument(format!(
                "replace each {HIDDEN} with the value from the service's file; messages hide it because it may be a password"
            )));
        }
        Change::CreateUser(CreateUser { name, grants, .. }) => {
            AccessChange::CreateUser { name, password_hash, grants: parsed_grants(&grants)? }
        }
        Change::SetPassword(SetPassword { name, .. }) => AccessChange::SetPassword { name, password_hash },
        Change::RemoveUser(name) => AccessChange::RemoveUser { name },
        Change::CreateToken(CreateToken { name, hash, grants, lifetime_ms }) => AccessChange::CreateToken(Token {
            id: given.id,
            name,
            hash: Wire::from_pb(hash).map_err(|_| refuse(Refusal::invalid("hash", "must be the token's SHA-256")))?,
            holder: Holder::Itself(parsed_grants(&grants)?),
            created_by: given.created_by.clone(),
            created_at: given.wall,
            expires_at: TimestampMs(if lifetime_ms == 0 { 0 } else { given.wall.0.saturating_add(lifetime_ms) }),
        }),
        Change::RemoveToken(name) => AccessChange::RemoveToken { id: token_id(&name)? },
        Change::Grants(Grants { kind, name, add, remove }) => {
            let (add, remove) = (parsed_grants(&add)?, parsed_grants(&remove)?);
            match kind.parse::<SubjectKind>() {
                // A name is enough to take a role away, but never to give one.
                Ok(kind @ SubjectKind::Oidc) if add.is_empty() => {
                    let name = state.find_oidc_user(&name).map_err(refuse)?.to_owned();
                    AccessChange::GrantSubject { kind, name, add, remove }
                }
                Ok(kind) => AccessChange::GrantSubject { kind, name, add, remove },
                Err(_) if kind == "token" => AccessChange::GrantToken { id: token_id(&name)?, add, remove },
                Err(_) => return Err(refuse(Refusal::invalid("kind", "must be user, oidc, group or token"))),
            }
        }
        Change::Allow(Allow { stack, add, remove }) => {
            AccessChange::Allow { stack, add: parsed_allowances(&add)?, remove: parsed_allowances(&remove)? }
        }
    };
    // `apply` checks this too, but oversized input should not reach the log.
    let violations = change.violations();
    if violations.is_empty() { Ok(change) } else { Err(refuse(Refusal::Invalid(violations))) }
}

fn parsed_grants(texts: &[String]) -> Result<Vec<Grant>, Status> {
    texts.iter().map(|text| text.parse::<Grant>().map_err(Status::invalid_argument)).collect()
}

fn parsed_allowances(flags: &[pb::Allowed]) -> Result<Vec<Allowed>, Status> {
    flags.iter().map(|flag| Allowed::parse(&flag.kind, &flag.value).map_err(Status::invalid_argument)).collect()
}

/// Returns the warnings for a change that `state` already contains.
fn warnings(state: &State, wanted: &Change) -> Vec<String> {
    match wanted {
        Change::Allow(Allow { stack, add, .. }) => {
            let added = parsed_allowances(add).unwrap_or_default();
            let covered = covered_stacks(state, stack).filter(|_| added.iter().any(|own| !own.is_limit()));
            let exceeded = added.iter().filter_map(|allowed| exceeded_quota(state, stack, allowed));
            let locked =
                lock_warning(state, stack).filter(|_| state.has_deployers(stack) || state.has_allowances(stack));
            added.iter().filter_map(Allowed::warning).chain(covered).chain(exceeded).chain(locked).collect()
        }
        _ => {
            let grants = new_grants(wanted);
            let covered = grants.iter().filter_map(|grant| covered_stacks(state, grant.stack.as_deref()?));
            let stacks = granted_stacks(state, wanted).into_iter();
            covered.chain(stacks.filter_map(|stack| grant_warning(state, stack))).collect()
        }
    }
}

/// Names the existing stacks that a pattern covers, because one of them may be production.
fn covered_stacks(state: &State, pattern: &str) -> Option<String> {
    let mut names = state.stack_names();
    names.extend(state.stacks().map(|stack| stack.name.as_str()));
    names.retain(|name| scope::is_pattern(pattern) && !scope::is_pattern(name) && scope::covers(pattern, name));
    (!names.is_empty()).then(|| format!("{pattern} also covers these existing stacks: {}", joined(names)))
}

fn exceeded_quota(state: &State, scope: &str, allowed: &Allowed) -> Option<String> {
    let Allowed::Max(resource, max) = *allowed else { return None };
    let used = Some(state.quota_use(scope, resource)).filter(|used| *used > max)?;
    Some(format!("{scope} already uses {}, which exceeds {allowed}; its tasks keep running", resource.exact(used)))
}

fn new_grants(wanted: &Change) -> Vec<Grant> {
    match wanted {
        Change::CreateUser(CreateUser { grants, .. })
        | Change::CreateToken(CreateToken { grants, .. })
        | Change::Grants(Grants { add: grants, .. }) => parsed_grants(grants).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// Returns the stacks that get a deployer through a change.
fn granted_stacks<'a>(state: &'a State, wanted: &Change) -> Vec<&'a str> {
    let rights = Rights::new(new_grants(wanted));
    state.stack_names().into_iter().filter(|stack| rights.role(Some(stack)) == Some(AccessRole::Deployer)).collect()
}

fn lock(state: &State, stack: &str) -> Option<pb::StackLock> {
    let mut missing = rules::missing_allowances(state, stack);
    // A service on a manager locks nothing, but its deployers could not deploy it.
    if needs_managers(state, stack) && !missing.contains(&Allowed::Managers) {
        missing.push(Allowed::Managers);
    }
    let warning = grant_warning(state, stack).filter(|_| !missing.is_empty())?;
    Some(pb::StackLock { stack: stack.to_owned(), missing: missing.to_pb(), warning })
}

fn needs_managers(state: &State, stack: &str) -> bool {
    let is_there = |own: &rswarm_types::service::Service| {
        rules::fits_only_managers(state, &own.spec) || rules::runs_on_manager(state, own)
    };
    rules::needs_workers(state, stack) && state.members(stack).iter().any(|own| is_there(own))
}

/// Returns what keeps a new deployer from deploying a stack as it runs.
fn grant_warning(state: &State, stack: &str) -> Option<String> {
    lock_warning(state, stack).or_else(|| {
        let text =
            format!("stack {stack} runs on a manager, so its deployers need: rswarm stack allow --managers {stack}");
        needs_managers(state, stack).then_some(text)
    })
}

/// Names the access that somebody keeps after losing other access. `state` does not have the change yet.
fn remaining_access(state: &State, wanted: &Change, wall: TimestampMs) -> Vec<String> {
    let (name, may_be_oidc) = match wanted {
        Change::RemoveUser(name) => (name, true),
        Change::Grants(Grants { kind, name, remove, .. }) if !remove.is_empty() => (name, kind == "oidc"),
        Change::RemoveToken(name) => (state.find_token(name).map_or(name, |token| &token.name), false),
        _ => return Vec::new(),
    };
    let subject = state.find_oidc_user(name).ok().filter(|_| may_be_oidc);
    let is_member = |token: &Token| matches!(&token.holder, Holder::Oidc { groups, .. } if groups.contains(name));
    let mut sessions: Vec<&Token> = subject.into_iter().flat_map(|subject| state.oidc_sessions(subject)).collect();
    let mut all = Vec::new();
    if let Some(Holder::Oidc { subject, groups, .. }) =
        sessions.iter().max_by_key(|token| token.created_at).map(|token| &token.holder)
    {
        let with_roles: Vec<_> =
            groups.iter().filter(|group| state.subject(SubjectKind::Group, group).is_some()).collect();
        if matches!(wanted, Change::RemoveUser(_)) && state.subject(SubjectKind::User, name).is_some() {
            all.push(format!(
                "an OIDC user has the same name; to remove that one too: {}",
                shell::command(&["user", "rm", subject])
            ));
        } else if !with_roles.is_empty() {
            all.push(format!(
                "{name} can still sign in through the groups {with_roles:?}; remove the user from them at the provider"
            ));
        }
    }
    sessions.extend(state.tokens().map(AsRef::as_ref).filter(|token: &&Token| is_member(token)));
    let tokens = || state.tokens().filter(|token| !token.is_session());
    let mut creators: Vec<&String> = sessions.iter().map(|session| &session.name).chain([name]).collect();
    // An admin's token can create further ones.
    while let Some(next) =
        tokens().find(|token| creators.contains(&&token.created_by) && !creators.contains(&&token.name))
    {
        creators.push(&next.name);
    }
    let valid =
        tokens().filter(|token| state.rights_of(token, wall).is_some() && creators.contains(&&token.created_by));
    let names: Vec<&str> = valid.map(|token| token.name.as_str()).collect();
    if subject.is_some() && sessions.is_empty() {
        all.push(format!("{name} is not signed in, so check the user's groups at the provider, and the user's tokens: rswarm token ls"));
    }
    if !names.is_empty() {
        all.push(format!(
            "tokens that {name} has created still work; to end them: rswarm token rm {}",
            names.join(" ")
        ));
    }
    all
}

/// Names the stacks whose commits a change has left without the rights to deploy.
fn ended_follows(before: &State, after: &State) -> Vec<String> {
    let ended = before.follows().filter(|follow| !is_orphan(before, follow) && is_orphan(after, follow));
    ended.map(|follow| format!("stack {} gets no more commits: {}", follow.stack, handover(follow))).collect()
}

fn lock_warning(state: &State, stack: &str) -> Option<String> {
    let reasons = rules::locked(state, stack);
    (!reasons.is_empty()).then(|| {
        format!(
            "only admins can change or enter stack \"{stack}\" until it has more allowances:\n{}",
            reasons.join("\n")
        )
    })
}

fn list(state: &State, rights: &Rights, wall: TimestampMs) -> pb::AccessList {
    let stacks = state.stack_names().into_iter();
    let allowances = stacks.filter_map(|stack| allowance_view(state, stack, rights.role_within(stack)?)).collect();
    if !rights.is_admin() {
        return pb::AccessList { allowances, ..pb::AccessList::default() };
    }
    let mut tokens = Vec::new();
    let mut sign_ins: BTreeMap<(SubjectKind, &str), TimestampMs> = BTreeMap::new();
    for token in state.tokens() {
        let Some(rights) = state.rights_of(token, wall) else { continue };
        tokens.push(token_view(token, &rights));
        let mut names: Vec<_> = token.holder.user().map(|(kind, _, name)| (kind, name)).into_iter().collect();
        if let Holder::Oidc { groups, .. } = &token.holder {
            names.extend(groups.iter().map(|group| (SubjectKind::Group, group.as_str())));
        }
        for name in names {
            let newest = sign_ins.entry(name).or_default();
            *newest = token.created_at.max(*newest);
        }
    }
    let view = |subject: &Subject| pb::SubjectView {
        kind: subject.kind.to_string(),
        name: subject.name.clone(),
        grants: subject.grants.to_pb(),
        created_at: subject.created_at.0,
        signed_in_at: sign_ins.get(&(subject.kind, subject.name.as_str())).map_or(0, |at| at.0),
        former_issuer: if state.is_active(subject) { String::new() } else { subject.issuer.clone() },
    };
    pb::AccessList { subjects: state.subjects().map(|subject| view(subject)).collect(), tokens, allowances }
}

fn token_view(token: &Token, rights: &Rights) -> pb::TokenView {
    pb::TokenView {
        id: token.id.to_string(),
        name: token.name.clone(),
        grants: rights.grants.to_pb(),
        created_at: token.created_at.0,
        created_by: token.created_by.clone(),
        expires_at: token.expires_at.0,
        is_session: token.is_session(),
    }
}

/// Returns `None` for a stack that has no allowances and needs none.
fn allowance_view(state: &State, stack: &str, role: AccessRole) -> Option<pb::AllowanceView> {
    let all = || state.allowance(stack).into_iter().flat_map(|allowance| &allowance.allowed);
    // Deployers must repeat the options of a volume exactly, and can read them in the stack's services.
    let shown =
        |allowed: &Allowed| if role >= AccessRole::Deployer { allowed.to_pb() } else { allowed.hidden().to_pb() };
    let (allowed, locked): (Vec<pb::Allowed>, _) = (all().map(shown).collect(), rules::locked(state, stack));
    let use_of = |allowed: &Allowed| {
        let Allowed::Max(resource, _) = *allowed else { return None };
        Some((allowed.kind().to_owned(), resource.exact(state.quota_use(stack, resource))))
    };
    let used = all().filter_map(use_of).collect();
    (!allowed.is_empty() || !locked.is_empty()).then(|| pb::AllowanceView {
        stack: stack.into(),
        allowed,
        locked,
        used,
    })
}

#[cfg(test)]
mod tests {
    use rswarm_types::parse::parse_mount;
    use rswarm_types::spec::STACK_LABEL;

    use super::*;
    use crate::harness::{Lab, replicated};

    const WALL: TimestampMs = TimestampMs(1_700_000_000_000);

    /// Applies a request, and returns its warnings or its error.
    fn run(lab: &mut Lab, wanted: Change) -> Result<Vec<String>, String> {
        let id = TokenId(u128::from(lab.state.index()) << 100);
        let given = Given { id, created_by: "root".into(), wall: WALL, password_hash: "$argon2id$planted".into() };
        let change = decided(&lab.state, &wanted, &given).map_err(|status| status.message().to_owned())?;
        lab.run(Body::Access(Box::new(change))).map_err(|refusal| refusal.to_string())?;
        Ok(warnings(&lab.state, &wanted))
    }

    fn token(name: &str, grant: &str, lifetime_ms: u64) -> Change {
        let hash = vec![name.as_bytes()[0]; 32].into();
        Change::CreateToken(CreateToken { name: name.into(), hash, grants: vec![grant.into()], lifetime_ms })
    }

    fn allow(stack: &str, kind: &str, value: &str) -> Change {
        let add = vec![pb::Allowed { kind: kind.into(), value: value.into() }];
        Change::Allow(Allow { stack: stack.into(), add, remove: Vec::new() })
    }

    fn listed(lab: &Lab, grant: &str, wall: TimestampMs) -> pb::AccessList {
        list(&lab.state, &Rights::new(vec![grant.parse().unwrap()]), wall)
    }

    #[test]
    fn removing_a_user_names_the_tokens_that_remain() {
        let mut lab = Lab::new(0);
        run(&mut lab, token("laptop", "admin", 60_000)).unwrap();
        let told = |name: &str, wall| remaining_access(&lab.state, &Change::RemoveUser(name.into()), wall).pop();
        assert!(told("root", WALL).unwrap().ends_with("token rm laptop"));
        assert_eq!([told("other", WALL), told("root", TimestampMs(WALL.0 + 60_000))], [None, None]);
    }

    #[test]
    fn an_allowance_with_a_hidden_value_is_refused() {
        let refusal = run(&mut Lab::new(0), allow("shop", "volume", &format!("shop_files,volume-opt=o={HIDDEN}")));
        assert!(refusal.unwrap_err().contains("replace each"));
    }

    #[test]
    fn tokens_are_changed_by_name_or_id_and_listed_until_they_expire() {
        let mut lab = Lab::new(0);
        run(&mut lab, token("ci", "deployer:shop", 60_000)).unwrap();
        run(&mut lab, token("monitor", "viewer", u64::MAX)).unwrap();
        let grants = |kind: &str| {
            Change::Grants(Grants { kind: kind.into(), name: "ci".into(), add: vec!["viewer".into()], remove: vec![] })
        };
        run(&mut lab, grants("token")).unwrap();
        let tokens = listed(&lab, "admin", WALL).tokens;
        assert_eq!(
            (tokens[0].grants.join(" ").as_str(), tokens[0].expires_at),
            ("viewer deployer:shop", WALL.0 + 60_000)
        );
        assert_eq!(listed(&lab, "admin", TimestampMs(WALL.0 + 60_000)).tokens.len(), 1);
        run(&mut lab, Change::RemoveToken(tokens[1].id[..12].into())).unwrap();
        for (wanted, error) in [
            (Change::RemoveToken("monitor".into()), "token \"monitor\" not found"),
            (grants("user"), "user \"ci\" not found"),
            (grants("team"), "must be user, oidc, group or token"),
            (token("other", "owner", 0), "invalid role \"owner\""),
            (token("a b", "viewer", 0), "invalid token name"),
            (Change::CreateToken(CreateToken::default()), "invalid hash"),
            (allow("shop", "port", "0"), "invalid --port"),
        ] {
            let text = run(&mut lab, wanted).unwrap_err();
            assert!(text.contains(error), "{text}");
        }
    }

    #[test]
    fn only_admins_list_users_and_viewers_get_no_passwords() {
        let mut lab = Lab::new(0);
        let user = CreateUser { name: "ops".into(), password: String::new(), grants: vec!["admin".into()] };
        run(&mut lab, Change::CreateUser(user)).unwrap();
        run(&mut lab, token("ci", "viewer", 0)).unwrap();
        run(&mut lab, allow("shop", "volume", "smb,type=cifs,device=//a/b,o=pass=hunter2")).unwrap();
        run(&mut lab, allow("mail", "port", "2525")).unwrap();
        let admin = listed(&lab, "admin", WALL);
        assert_eq!((admin.subjects.len(), admin.tokens.len(), admin.allowances.len()), (1, 1, 2));
        assert!(!format!("{admin:?}").contains("planted"));
        let viewer = listed(&lab, "viewer:shop", WALL);
        assert_eq!((viewer.subjects.len(), viewer.tokens.len(), viewer.allowances.len()), (0, 0, 1));
        assert!(!format!("{viewer:?}").contains("hunter2"));
        assert!(format!("{:?}", listed(&lab, "deployer:shop", WALL)).contains("hunter2"));
    }

    #[test]
    fn a_grant_for_a_locked_stack_and_an_allowance_that_gives_root_warn() {
        let mut lab = Lab::new(0);
        let mut spec = replicated("shop_web", 0);
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        spec.task.container.mounts = vec![parse_mount("type=bind,src=/srv/exports,dst=/exports").unwrap()];
        lab.create(50, spec);
        assert_eq!(run(&mut lab, token("monitor", "viewer", 0)), Ok(Vec::new()));
        let text = run(&mut lab, token("ci", "deployer:shop", 0)).unwrap().concat();
        assert!(
            text.starts_with("only admins can change or enter stack \"shop\"") && text.contains("shop_web"),
            "{text}"
        );
        assert!(run(&mut lab, allow("mail", "bind", "/etc")).unwrap().concat().contains("root"));
    }
}
