//! Reads the sources of stacks, the repositories that they follow, and their registry logins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::access::{AccessRole, Holder, Rights, Token};
use rswarm_types::follow::Follow;
use rswarm_types::history::Deploy;
use rswarm_types::parse::ImageName;
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::registry_login::{self, RegistryLogin};
use rswarm_types::service::{RegistryAuth, Service};
use rswarm_types::sort::CollectExt as _;
use rswarm_types::source::{HIDDEN, StackSource, stands_for};
use rswarm_types::spec::{FileRef, ServiceSpec};
use rswarm_types::stack::NO_BACKUP;
use rswarm_types::{PayloadId, Refusal, TimestampMs};

use crate::rules;
use crate::state::State;

impl State {
    pub fn follow(&self, stack: &str) -> Option<&Arc<Follow>> {
        self.follows.get(stack).map(|row| &row.record)
    }

    pub fn follows(&self) -> impl Iterator<Item = &Arc<Follow>> {
        self.follows.values().map(|row| &row.record)
    }

    /// Returns the present rights of the user who has made a stack follow a repository.
    ///
    /// # Errors
    /// Returns `Denied` if that user may no longer deploy the stack.
    pub fn rights_of_follow(&self, follow: &Follow, wall: TimestampMs) -> Result<Rights, Refusal> {
        let rights = match &follow.owner {
            None => Some(Rights::admin()),
            Some(Token { id, holder: Holder::Itself(_), .. }) => {
                self.token(*id).and_then(|token| self.rights_of(token, wall))
            }
            Some(session) => self.rights_of(session, wall),
        };
        rights.filter(|rights| rights.has(AccessRole::Deployer, Some(&follow.stack))).ok_or_else(|| {
            Refusal::Denied(format!(
                "{} has set it up, and may no longer deploy the stack; repeat stack deploy --git",
                follow.author
            ))
        })
    }

    /// Returns whether a user has agreed that the next commit may leave data behind or empty a variable. A user who only
    /// sets a variable, or repeats the set-up for a new token, has not.
    pub fn has_commit_consent(&self, follow: &Follow) -> bool {
        let once = follow.once.clone().unwrap_or_default();
        let is_first = self.deploys_of(&follow.stack).iter().all(|deploy| deploy.commit.is_empty());
        let has_other_aim = once.changes_variables() || repeated(follow).is_some() && once.backup != NO_BACKUP;
        follow.is_asked() && (is_first || !has_other_aim || once.has_consent || !once.accept_data.is_empty())
    }

    /// Returns the variables outside Git that have their present value in `new`, and another one in `old`.
    pub fn changed_variables<'a>(&self, follow: &'a Follow, old: &Deploy, new: &Deploy) -> Vec<&'a str> {
        let mut names = Vec::new();
        // A placeholder stands for whichever value the cluster has.
        for (name, value) in follow.variables.iter().filter(|(_, value)| !value.contains(HIDDEN)) {
            let used = new.source.as_ref().and_then(|source| source.variables.get(name));
            let Some(used) = used.filter(|used| stands_for(used, value)) else { continue };
            let former = old.source.as_deref().and_then(|source| value_in(source, name));
            if former.is_some_and(|former| !stands_for(former, value))
                || used.contains(HIDDEN) && self.brings_into_secret(value, old, new)
            {
                names.push(name.as_str());
            }
        }
        names
    }

    /// Returns whether a secret has this value in `new`, but not in `old`. Sources hide such values.
    fn brings_into_secret(&self, value: &str, old: &Deploy, new: &Deploy) -> bool {
        let before = self.secrets_of(old);
        self.secrets_of(new).iter().filter(|(_, text)| text.contains(value)).any(|(id, text)| {
            let is_whole = text.trim() == value.trim();
            before.get(id).is_some_and(|former| former.trim() != text.trim() && (is_whole || !former.contains(value)))
        })
    }

    /// Returns the contents of the secrets that an entry's services use.
    fn secrets_of(&self, entry: &Deploy) -> BTreeMap<PayloadId, String> {
        let with_text = |file: &FileRef| {
            let version = self.payload(file.id)?.version(file.version)?;
            Some((file.id, String::from_utf8_lossy(&version.content.bytes).into_owned()))
        };
        let files = entry.specs().flat_map(|spec| &spec.task.container.files);
        files.filter(|file| file.kind == PayloadKind::Secret).filter_map(with_text).collect_tree()
    }

    /// Returns whether a stack's commits are deployed with an admin's rights.
    pub(crate) fn is_of_admin(&self, follow: &Follow) -> bool {
        self.rights_of_follow(follow, TimestampMs(0)).is_ok_and(|rights| rights.is_admin())
    }

    /// Returns the content of a secret that a followed stack names; empty for an empty name.
    ///
    /// # Errors
    /// Returns an error if the secret is missing, or if a deployer names one outside the stack.
    pub fn secret_of_follow(&self, follow: &Follow, name: &str, wall: TimestampMs) -> Result<Arc<[u8]>, Refusal> {
        let (is_admin, stack) = (self.rights_of_follow(follow, wall)?.is_admin(), follow.stack.as_str());
        let id = self.indexes.payload_names.get(&(PayloadKind::Secret, name.to_owned()));
        match id.and_then(|id| self.payload(*id)) {
            _ if name.is_empty() => Ok(Arc::default()),
            Some(secret) if is_admin || rules::stack_of_payload(secret) == Some(stack) => Ok(content(secret)),
            _ if is_admin => Err(Refusal::not_found("secret", name)),
            _ => Err(Refusal::Denied(format!("stack {stack} has no secret {name}, and may not use those of others"))),
        }
    }

    /// Returns the deploy that has brought an entry's files.
    pub fn deploy_of_source<'a>(&'a self, entry: &'a Deploy) -> &'a Deploy {
        let is_it = |other: &&Arc<Deploy>| {
            other.number <= entry.number
                && other.brings_files()
                && (&other.source, &other.commit) == (&entry.source, &entry.commit)
        };
        self.deploys_of(&entry.stack).into_iter().rfind(is_it).map_or(entry, |found| found)
    }

    /// Returns the services that differ from an entry of their stack's history. Automatic updates of images and new
    /// versions of secrets do not count, because the same files would bring them too.
    pub fn drift(&self, entry: &Deploy) -> Vec<String> {
        let mut names: BTreeSet<&String> = entry.specs().map(|spec| &spec.name).collect();
        let all: Vec<&ServiceSpec> = entry.specs().map(|spec| &**spec).collect();
        for spec in self
            .services_labelled_with_stack(&entry.stack)
            .filter(|own| !own.removing && !own.spec.is_one_off())
            .map(|own| &own.spec)
        {
            let mut now = Arc::clone(spec);
            if let Some(old) = entry.spec(&spec.name).filter(|old| *old != spec) {
                let (task, image) = (&mut Arc::make_mut(&mut now).task, &old.task.container.image);
                let follows_tag = spec.updated_by(&all).is_some_and(ServiceSpec::updates_itself);
                if follows_tag && ImageName::of(image).name == ImageName::of(&task.container.image).name {
                    task.container.image.clone_from(image);
                    task.placement.platforms.clone_from(&old.task.placement.platforms);
                }
                task.container
                    .files
                    .iter_mut()
                    .zip(&old.task.container.files)
                    .for_each(|(new, old)| new.version = old.version);
            }
            if entry.has(&now) {
                names.remove(&spec.name);
            } else {
                names.insert(&spec.name);
            }
        }
        names.into_iter().cloned().collect()
    }

    /// Returns the cluster's login for a stack and the registry of a spec. One that names the stack comes first.
    pub fn registry_login(&self, stack: Option<&str>, spec: &ServiceSpec) -> Option<RegistryAuth> {
        stack.into_iter().chain(["*"]).find_map(|wanted| {
            let names = self.indexes.payload_names.range((PayloadKind::Secret, registry_login::PREFIX.to_owned())..);
            let all = names
                .take_while(|((_, name), _)| name.starts_with(registry_login::PREFIX))
                .filter_map(|(_, id)| self.payload(*id));
            let fits = |login: RegistryLogin<'_>| {
                login.names(wanted) && login.registry == registry_login::host(&spec.registry())
            };
            // A registry's new token often has a new user name, so the revoked login may still be stored.
            let secret = all
                .filter(|secret| RegistryLogin::of(&secret.spec).is_some_and(fits))
                .max_by_key(|secret| secret.versions.last().map(|version| version.made_at))?;
            Some(RegistryAuth(String::from_utf8_lossy(&content(secret)).into_owned()))
        })
    }

    /// Returns the login with which nodes pull one of a service's versions: its own, or else the cluster's.
    pub fn login_for(&self, service: &Service, spec: &ServiceSpec) -> RegistryAuth {
        match service.login_for(spec) {
            own if !own.0.is_empty() || self.payloads.is_empty() => own,
            _ => self.registry_login(rules::stack_of_service(service), spec).unwrap_or_default(),
        }
    }

    /// Returns the cluster's login, if the service has another one. Logins for ECR and from CI jobs expire within hours.
    pub fn fallback_login(&self, service: &Service, spec: &ServiceSpec) -> RegistryAuth {
        let own = service.login_for(spec);
        if own.0.is_empty() || self.level() < rswarm_types::level::stored::FETCH_LEVEL {
            return RegistryAuth::default();
        }
        self.registry_login(rules::stack_of_service(service), spec).filter(|stored| *stored != own).unwrap_or_default()
    }
}

/// Returns the record that a set-up replaces, if both follow the same files.
pub(crate) fn repeated(follow: &Follow) -> Option<&Follow> {
    follow.replaced.first().filter(|old| old.spec.url == follow.spec.url && old.spec.files == follow.spec.files)
}

/// Returns the value that a deploy had from its environment, or from a plain line in its file of variables.
fn value_in<'a>(source: &'a StackSource, name: &str) -> Option<&'a str> {
    if let Some(value) = source.variables.get(name) {
        return Some(value.as_str());
    }
    let file = source.files.get(source.env_files.last().map_or(".env", String::as_str))?;
    let written =
        str::from_utf8(file).ok()?.lines().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix('='))?;
    Some(written.trim().trim_matches(['"', '\''])).filter(|value| !value.is_empty() && !value.contains(['$', '\\']))
}

fn content(secret: &Payload) -> Arc<[u8]> {
    secret.versions.last().map(|version| Arc::clone(&version.content.bytes)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use rswarm_types::follow::OneDeploy;

    use super::*;

    #[test]
    fn a_new_variable_or_a_repeated_set_up_is_no_consent() {
        let mut state = State::empty();
        let sync = Follow { stack: "shop".into(), version: 1, ..Follow::default() };
        let once = Some(OneDeploy { variables: [("TAG".into(), "2".into())].into(), ..OneDeploy::default() });
        let set = Follow { once, ..sync.clone() };
        assert!(state.has_commit_consent(&set), "the first commit is like a deploy by hand");
        state.put_deploy(Deploy { stack: "shop".into(), number: 1, commit: "a".into(), ..Deploy::default() });
        let once = set.once.clone().map(|once| OneDeploy { has_consent: true, ..once });
        assert!(state.has_commit_consent(&Follow { once, ..set.clone() }));
        let again = Follow { replaced: vec![sync.clone()], ..sync.clone() };
        let poll = Follow { answered: 1, ..sync.clone() };
        assert_eq!(
            [sync, set, again, poll].map(|follow| state.has_commit_consent(&follow)),
            [true, false, false, false]
        );
    }

    #[test]
    fn a_value_from_the_env_file_of_a_deploy_counts_too() {
        let files = [(".env".to_owned(), b"HOSTS=a\nHOST='db'\nKEY=\n".to_vec())].into();
        let source = StackSource { files, ..StackSource::default() };
        assert_eq!(["HOST", "KEY", "TAG"].map(|name| value_in(&source, name)), [Some("db"), None, None]);
    }
}
