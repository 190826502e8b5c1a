//! The values that a stack's source hides: a deploy keeps them, and a plan does not show them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_api::{Wire, WireError, pb};
use rswarm_stack::source::{self, hiding};
use rswarm_stack::{Home, Stack};
use rswarm_types::follow::SetWith;
use rswarm_types::service::Service;
use rswarm_types::source::{HIDDEN, StackSource};
use rswarm_types::spec::ServiceSpec;
use tonic::Status;

use super::{Meaning, Options, meaning, members};
use crate::Daemon;
use crate::view::ServiceView;

/// The services of the old and of the new source, with placeholders in the settings that contain a secret.
#[derive(Default)]
pub struct Hidden(Vec<ServiceSpec>);

impl Hidden {
    pub(super) fn of(stacks: [Stack; 2]) -> Self {
        Self(stacks.into_iter().flat_map(|stack| stack.services).filter(|spec| !hiding(spec).is_empty()).collect())
    }

    /// Returns the hidden settings of the last deploy, and of the one that a rollback restores.
    pub(crate) async fn of_rollback(daemon: &Daemon, stack: &str, restores: u64) -> Result<Self, Status> {
        let kept = [daemon.kept_source(stack, 0).await?, daemon.kept_source(stack, restores).await?];
        let options = Options { stack: stack.to_owned(), ..Options::default() };
        let home = match meaning(daemon, &options, &daemon.services_of_stack(stack).await?).await? {
            Meaning::Compose => Some(daemon.stack_home(stack, false).await?),
            Meaning::Swarm => None,
        };
        Ok(Self::of(kept.map(|kept| placeholders(stack, kept.as_ref().map(|kept| &kept.source), home.clone()))))
    }

    /// Removes the hidden values from the specs in a plan. The plan still shows which of them change.
    ///
    /// # Errors
    /// If this version does not understand the plan.
    pub fn mask(&self, plan: &mut pb::StackPlan) -> Result<(), WireError> {
        for planned in &mut plan.services {
            let mut old = None;
            for side in [&mut planned.before, &mut planned.after].into_iter().flatten() {
                let mut service = Service::from_pb(side.clone())?;
                let real = Arc::clone(&service.spec);
                service.spec = Arc::new(self.masked(&real, old.get_or_insert_with(|| Arc::clone(&real))));
                *side = service.to_pb();
            }
        }
        Ok(())
    }

    fn masked(&self, real: &ServiceSpec, old: &ServiceSpec) -> ServiceSpec {
        let mut patterns: Vec<ServiceSpec> = self.0.iter().filter(|spec| spec.name == real.name).cloned().collect();
        let patterns: Vec<_> = patterns.iter_mut().map(texts).collect();
        let (mut shown, mut old) = (real.clone(), old.clone());
        let old = texts(&mut old);
        for (setting, words) in texts(&mut shown) {
            let written = patterns.iter().filter_map(|pattern| pattern.get(&setting));
            let hiding: Vec<_> = written.filter(|words| words.iter().any(|word| word.contains(HIDDEN))).collect();
            if hiding.is_empty() {
                continue;
            }
            for (index, word) in words.iter_mut().enumerate() {
                // The source shows the other words of a command too.
                if hiding.iter().any(|public| public.contains(word)) {
                    continue;
                }
                let is_same = old.get(&setting).is_none_or(|old| old.get(index) == Some(&*word));
                let value = format!("{HIDDEN}{})", if is_same { "" } else { "changed" });
                *word = match &setting {
                    Setting::Variable(name) => format!("{name}={value}"),
                    _ => value,
                };
            }
        }
        shown
    }
}

/// A setting in which a source can hide a value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Setting {
    Entrypoint,
    Command,
    HealthCheck,
    Variable(String),
    Label(String),
    ContainerLabel(String),
}

fn texts(spec: &mut ServiceSpec) -> BTreeMap<Setting, &mut [String]> {
    let container = &mut spec.task.container;
    let mut all = BTreeMap::new();
    all.insert(Setting::Entrypoint, &mut container.command[..]);
    all.insert(Setting::Command, &mut container.args[..]);
    if let Some(check) = &mut container.healthcheck {
        all.insert(Setting::HealthCheck, &mut check.test[..]);
    }
    for line in &mut container.env {
        let name = line.split('=').next().unwrap_or_default().to_owned();
        all.insert(Setting::Variable(name), std::slice::from_mut(line));
    }
    for (key, value) in &mut container.labels {
        all.insert(Setting::ContainerLabel(key.clone()), std::slice::from_mut(value));
    }
    for (key, value) in &mut spec.labels {
        all.insert(Setting::Label(key.clone()), std::slice::from_mut(value));
    }
    all
}

/// Returns the stack that a source describes, with its placeholders. Empty if the source hides nothing.
pub(super) fn placeholders(name: &str, files: Option<&StackSource>, home: Option<Home>) -> Stack {
    let Some(files) = files else { return Stack::default() };
    let is_hiding = !files.packed.is_empty()
        || files.variables.values().any(|value| value.contains(HIDDEN))
        || files.files.values().any(|bytes| String::from_utf8_lossy(bytes).contains(HIDDEN));
    if !is_hiding {
        return Stack::default();
    }
    // The last deploy may have had Swarm's meaning.
    let loaded = source::load(name, files, home.clone()).or_else(|_| source::load(name, files, None));
    loaded.ok().map(|(stack, _)| stack).or_else(|| source::load_unchecked(name, files, home)).unwrap_or_default()
}

/// Leaves everything with a hidden value as it is in the cluster. No placeholder may become a password.
///
/// `outside_git` has the variables of a commit, and is empty for other deploys.
pub(super) fn keep(
    stack: &mut Stack,
    unedited: &Stack,
    present: &[ServiceView],
    outside_git: &BTreeMap<String, String>,
    set_with: SetWith,
) -> Result<(), Status> {
    let stack_name = stack.name.clone();
    let refusal = |what: &str, text: &str| {
        let lacking = outside_git.iter().filter(|(_, value)| value.contains(HIDDEN) && text.contains(value.as_str()));
        let names: Vec<&str> = lacking.map(|(name, _)| name.as_str()).collect();
        let advice = match names.is_empty() {
            true => "write that value in its place".to_owned(),
            false => format!("set it: {}", set_with.advice(&stack_name, &names)),
        };
        Status::invalid_argument(format!("{what} is new or changed, and needs the value behind {HIDDEN}…); {advice}"))
    };
    let running = || members(&stack.name, present);
    let hidden: Vec<_> =
        stack.payloads.extract_if(.., |new| String::from_utf8_lossy(&new.content.bytes).contains(HIDDEN)).collect();
    for new in hidden {
        let (kind, name) = (new.spec.kind, &new.spec.name);
        if !unedited.payloads.contains(&new) {
            return Err(refusal(&format!("{kind} {name}"), &String::from_utf8_lossy(&new.content.bytes)));
        }
        // After a rollback, the services do not have the latest version.
        let used = running()
            .flat_map(|spec| &spec.task.container.files)
            .filter(|file| (file.kind, &file.source) == (kind, name))
            .map(|file| file.version)
            .max();
        let files = stack.services.iter_mut().flat_map(|spec| &mut spec.task.container.files);
        files
            .filter(|file| (file.kind, &file.source) == (kind, name))
            .for_each(|file| file.version = used.unwrap_or(0));
    }
    for spec in &mut stack.services {
        let known = unedited.services.iter().find(|old| old.name == spec.name).map(hiding).unwrap_or_default();
        if let Some(old) = running().find(|old| old.name == spec.name)
            && hiding(spec).iter().all(|text| known.contains(text))
        {
            source::restore(spec, old);
        }
        let text = format!("{:?}", spec.to_pb());
        if text.contains(HIDDEN) {
            return Err(refusal(&format!("a setting of service {}", spec.name), &text));
        }
    }
    let text = format!("{:?}", (&stack.volumes, &stack.networks));
    match text.contains(HIDDEN) {
        true => Err(refusal("a setting of a volume or network", &text)),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_password(password: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.labels.insert("login".into(), password.into());
        spec.task.container.env = vec![format!("URL=db://{password}@db"), "MODE=fast".into()];
        spec.task.container.args = vec!["--password".into(), password.into()];
        spec
    }

    #[test]
    fn a_plan_shows_that_a_hidden_value_changes_but_not_the_value() {
        let hidden = Hidden(vec![with_password("rswarm-hidden(key)")]);
        let (old, new) = (with_password("pw1"), with_password("pw2"));
        for (spec, value) in [(&old, "rswarm-hidden()"), (&new, "rswarm-hidden(changed)")] {
            let shown = hidden.masked(spec, &old);
            assert_eq!(shown.task.container.env, [&format!("URL={value}"), "MODE=fast"]);
            assert_eq!(shown.task.container.args, ["--password", value]);
            assert_eq!(shown.labels["login"], value);
        }
    }

    #[test]
    fn the_advice_for_a_commit_keeps_the_value_out_of_git() {
        let services = vec![with_password("rswarm-hidden(key)")];
        let stack = Stack { name: "shop".into(), services, ..Stack::default() };
        let all = [("OTHER", "rswarm-hidden(other)"), ("PW", "rswarm-hidden(key)"), ("SPEED", "fast")];
        let outside_git = BTreeMap::from(all.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for (set_with, advice) in [
            (SetWith::Sync, "rswarm stack sync --set PW=VALUE shop"),
            (SetWith::SetUp, "repeat stack deploy --git with --set PW=VALUE"),
        ] {
            let refusal = keep(&mut stack.clone(), &Stack::default(), &[], &outside_git, set_with).unwrap_err();
            assert!(refusal.message().ends_with(advice), "{refusal}");
        }
    }
}
