//! Decides which objects and values a caller sees. Objects of other stacks are "not found". Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use rswarm_store::{State, rules};
use rswarm_types::Refusal;
use rswarm_types::access::audit::AuthorKind;
use rswarm_types::access::scope;
use rswarm_types::access::{AccessRole, hide};
use rswarm_types::message::before_rollback_refusal;
use rswarm_types::message::payload_users;
use rswarm_types::network::Network;
use rswarm_types::parse::nearest;
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::NetworkDriver;
use rswarm_types::task::Task;
use tonic::Status;

use super::authorize::Permit;
use crate::control::named::NAMES_MAX;
use crate::control::{found, refuse};

/// Returns the stack of a task's service. Standalone containers have none.
pub(in crate::control) fn stack_of_task<'a>(state: &'a State, task: &Task) -> Option<&'a str> {
    state.service(task.service).and_then(|service| rules::stack_of_service(service))
}

/// Returns whether a name has the form `STACK_NAME`.
pub(in crate::control) fn has_prefix(name: &str, stack: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
}

impl Permit {
    /// Returns whether the caller sees the objects of a stack. `None` stands for objects outside stacks; a caller who
    /// sees those sees all objects.
    pub fn sees(&self, stack: Option<&str>) -> bool {
        self.rights.has(AccessRole::Viewer, stack)
    }

    /// Returns whether the caller also sees variables, arguments, options and the contents of configs.
    pub fn sees_values(&self, stack: Option<&str>) -> bool {
        // Deployers cannot change services outside stacks, so they need not know their passwords.
        self.rights.has(if stack.is_some() { AccessRole::Deployer } else { AccessRole::Admin }, stack)
    }

    /// Returns whether the caller sees the values of labels. Proxies on the read-only socket read their settings there.
    pub fn sees_labels(&self, stack: Option<&str>) -> bool {
        self.sees_values(stack) || self.author.kind == AuthorKind::ReadOnly
    }

    pub fn sees_service(&self, service: &Service) -> bool {
        self.sees(rules::stack_of_service(service))
    }

    pub fn sees_task(&self, state: &State, task: &Task) -> bool {
        self.sees(None) || self.sees(stack_of_task(state, task))
    }

    /// Everybody sees the predefined networks, and those that an admin has allowed for one of their stacks.
    pub fn sees_network(&self, state: &State, network: &Network) -> bool {
        let spec = &network.spec;
        self.sees(rules::stack_of_network(network))
            || spec.ingress
            || matches!(spec.driver, NetworkDriver::Host | NetworkDriver::Null)
            || self.has_allowance(state, "network", &spec.name)
    }

    /// Everybody also sees the secrets and configs that an admin has allowed for one of their stacks.
    pub fn sees_payload(&self, state: &State, payload: &Payload) -> bool {
        self.sees(rules::stack_of_payload(payload))
            || self.has_allowance(state, &payload.spec.kind.to_string(), &payload.spec.name)
    }

    pub fn sees_volume(&self, state: &State, name: &str) -> bool {
        self.sees(None) || self.sees(rules::stack_of_volume(state, name))
    }

    /// Returns whether `stack allow` has added this object to one of the caller's stacks.
    fn has_allowance(&self, state: &State, kind: &str, name: &str) -> bool {
        let own = state.allowances().filter(|allowance| self.rights.role_within(&allowance.stack).is_some());
        own.flat_map(|allowance| &allowance.allowed).any(|allowed| allowed.kind() == kind && allowed.value() == name)
    }

    /// Returns a service without the values that the caller may not see.
    pub fn shown<'a>(&self, service: &'a Service) -> Cow<'a, Service> {
        let mut shown = match self.sees_values(rules::stack_of_service(service)) {
            true => Cow::Borrowed(service),
            // Proxies such as Traefik read their settings from the labels.
            false if self.author.kind == AuthorKind::ReadOnly => Cow::Owned(hide::service_except_labels(service)),
            false => Cow::Owned(hide::service(service)),
        };
        let message = shown.update.as_ref().and_then(|status| self.without_rollback_refusal(&status.message));
        if let Some(message) = message
            && let Some(status) = &mut shown.to_mut().update
        {
            status.message = message;
        }
        shown
    }

    /// Returns a network without the values that the caller may not see.
    pub fn shown_network<'a>(&self, network: &'a Network) -> Cow<'a, Network> {
        let mut shown = Cow::Borrowed(network);
        if !self.sees_labels(rules::stack_of_network(network)) {
            hide::labels(&mut shown.to_mut().spec.labels);
        }
        shown
    }

    /// Returns a text without the reason why an automatic rollback was refused, if the caller may not see it. The
    /// reason can name any stack's service. A deploy's history shortens it, so the names cannot be found reliably.
    pub(in crate::control) fn without_rollback_refusal(&self, text: &str) -> Option<String> {
        let start = before_rollback_refusal(text).filter(|_| !self.sees(None))?;
        Some(format!("{start}; it cannot be rolled back automatically: try rswarm service rollback, which says why"))
    }

    /// Returns a task without the values that the caller may not see.
    pub fn shown_task<'a>(&self, state: &State, task: &'a Task) -> Cow<'a, Task> {
        match self.sees_values(None) || self.sees_values(stack_of_task(state, task)) {
            true => Cow::Borrowed(task),
            false if self.author.kind == AuthorKind::ReadOnly => Cow::Owned(hide::task_except_labels(task)),
            false => Cow::Owned(hide::task(task)),
        }
    }

    /// Removes the values that the caller may not see from texts that repeat the errors of a service's tasks.
    pub(in crate::control) fn hide_quotes(
        &self,
        state: &State,
        service: &Service,
        texts: &mut dyn Iterator<Item = &mut String>,
    ) {
        if self.sees_values(rules::stack_of_service(service)) {
            return;
        }
        let earlier = service.revisions.iter().map(|revision| &revision.spec);
        let specs = state.tasks_of_service(service.id).map(|task| &task.spec).chain(earlier).chain([&service.spec]);
        let quotes: BTreeSet<&str> = specs.flat_map(|spec| hide::quotes(spec)).collect_tree();
        if quotes.is_empty() {
            return;
        }
        for text in texts {
            // In this order, a value comes before those with which it starts.
            for quote in quotes.iter().rev() {
                *text = text.replace(*quote, hide::HIDDEN);
            }
        }
    }

    /// Finds a service by id, name or prefix of its id.
    pub fn service<'a>(&self, state: &'a State, name: &str) -> Result<&'a Arc<Service>, Status> {
        if self.sees(None) {
            return found(state, state.find_service(name));
        }
        let is_seen = |service: &&Arc<Service>| !service.removing && self.sees_service(service);
        let own = state.services().filter(is_seen).map(|it| (&it.id as &dyn Display, it.spec.name.as_str()));
        let exact = state.find_service(name).ok().filter(is_seen);
        exact.map_or_else(|| state.find_service(&pick("service", name, own.collect())?).map_err(refuse), Ok)
    }

    pub fn network<'a>(&self, state: &'a State, name: &str) -> Result<&'a Arc<Network>, Status> {
        if self.sees(None) {
            return found(state, state.find_network(name));
        }
        let is_seen = |network: &&Arc<Network>| !network.removing && self.sees_network(state, network);
        let own = state.networks().filter(is_seen).map(|it| (&it.id as &dyn Display, it.spec.name.as_str()));
        let exact = state.find_network(name).ok().filter(is_seen);
        exact.map_or_else(|| state.find_network(&pick("network", name, own.collect())?).map_err(refuse), Ok)
    }

    pub fn payload<'a>(&self, state: &'a State, kind: PayloadKind, name: &str) -> Result<&'a Arc<Payload>, Status> {
        if self.sees(None) {
            return found(state, state.find_payload(kind, name));
        }
        let is_seen = |payload: &&Arc<Payload>| payload.spec.kind == kind && self.sees_payload(state, payload);
        let own = state.payloads().filter(is_seen).map(|it| (&it.id as &dyn Display, it.spec.name.as_str()));
        let exact = state.find_payload(kind, name).ok().filter(is_seen);
        let picked = || state.find_payload(kind, &pick(&kind.to_string(), name, own.collect())?).map_err(refuse);
        exact.map_or_else(picked, Ok)
    }

    pub fn task<'a>(&self, state: &'a State, name: &str) -> Result<&'a Arc<Task>, Status> {
        if self.sees(None) {
            return found(state, state.find_task(name));
        }
        let is_seen = |task: &&Arc<Task>| self.sees_task(state, task);
        let own = state.tasks().filter(is_seen).map(|it| (&it.id as &dyn Display, ""));
        let exact = state.find_task(name).ok().filter(is_seen);
        exact.map_or_else(|| state.find_task(&pick("task", name, own.collect())?).map_err(refuse), Ok)
    }

    /// Removes the services, networks and containers of others from a message about a conflict, together with their
    /// ids and the lines of advice that name them.
    pub(in crate::control) fn without_others(&self, text: &str) -> String {
        if self.sees(None) {
            return text.to_owned();
        }
        let stacks = || self.rights.grants.iter().filter_map(|grant| grant.stack.as_deref());
        let (mut lines, mut hidden) = (Vec::new(), Vec::<String>::new());
        for line in text.lines() {
            if line.split(' ').any(|word| hidden.iter().any(|name| name == word)) {
                continue;
            }
            let mut line = line.to_owned();
            if let Some((start, names)) = payload_users(&line) {
                let is_other = |name: &&str| !stacks().any(|stack| scope::may_own(stack, name));
                let others: Vec<String> = names.into_iter().filter(is_other).map(str::to_owned).collect();
                if !others.is_empty() {
                    hidden.extend(others);
                    lines.push(format!("{start} by a service outside your stacks"));
                    continue;
                }
            }
            for kind in ["service", "network", "container"] {
                let (start, mut shown, mut rest) = (format!("{kind} \""), String::new(), line.as_str());
                while let Some((before, quoted)) = rest.split_once(&start)
                    && let Some((name, after)) = quoted.split_once('"')
                {
                    if stacks().any(|stack| scope::may_own(stack, name)) {
                        shown = format!("{shown}{before}{start}{name}\"");
                        rest = after;
                    } else {
                        shown = format!("{shown}{before}a {kind} outside your stacks");
                        rest = after.strip_prefix(" (").and_then(|id| id.split_once(')')).map_or(after, |id| id.1);
                        hidden.push(name.to_owned());
                    }
                }
                line = shown + rest;
            }
            lines.push(line);
        }
        lines.join("\n")
    }
}

/// Returns the only id that starts with `text`. `own` has the ids and names of the objects that the caller sees, so
/// that neither a suggestion nor an ambiguous prefix reveals others.
fn pick(kind: &str, text: &str, own: Vec<(&dyn Display, &str)>) -> Result<String, Status> {
    let mut ids = own.iter().map(|(id, _)| id.to_string()).filter(|id| !text.is_empty() && id.starts_with(text));
    match (ids.next(), ids.next()) {
        (Some(id), None) => Ok(id),
        (Some(_), Some(_)) => Err(refuse(Refusal::Conflict(format!(
            "the ids of several {kind}s start with \"{text}\"\n       give more characters of the id"
        )))),
        (None, _) => {
            let names: Vec<&str> = own.iter().take(NAMES_MAX).map(|(_, name)| *name).collect();
            let near = nearest(text, &names).unwrap_or_default().to_owned();
            Err(refuse(Refusal::NotFound { kind: kind.to_owned(), name: text.to_owned(), near }))
        }
    }
}

#[cfg(test)]
pub(in crate::control) mod tests {
    use rswarm_types::command::{Body, Change, NewPayload};
    use rswarm_types::payload::{Content, PayloadSpec};
    use rswarm_types::spec::{FileRef, LogDriver, STACK_LABEL, ServiceSpec};
    use rswarm_types::{PayloadId, ServiceId};
    use tonic::Code;

    use super::*;
    use crate::harness::{Lab, replicated};

    /// Returns the spec of `STACK_web`, with a password.
    pub(in crate::control) fn web_of(stack: &str) -> ServiceSpec {
        let mut spec = replicated(&format!("{stack}_web"), 1);
        spec.labels.insert(STACK_LABEL.into(), stack.into());
        spec.task.container.env = vec!["PASSWORD=planted".into()];
        spec
    }

    /// Returns a cluster with the services `shop_web` (id 50), `shot_web` (51), and `shop_bare` (52) without a label.
    pub(in crate::control) fn two_stacks() -> Lab {
        let mut lab = Lab::new(1);
        lab.create(50, web_of("shop"));
        lab.create(51, web_of("shot"));
        lab.create(52, replicated("shop_bare", 1));
        lab.settle();
        lab
    }

    /// Returns a cluster with the service `shop_web`, whose log driver has a password.
    pub(in crate::control) fn with_log_option() -> Lab {
        let (mut lab, mut spec) = (Lab::new(1), web_of("shop"));
        spec.task.log_driver =
            Some(LogDriver { name: "gelf".into(), options: [("tag".into(), "planted".into())].into() });
        lab.create(50, spec);
        lab.settle();
        lab
    }

    #[test]
    fn a_service_of_another_stack_gives_the_same_error_as_one_that_does_not_exist() {
        let (lab, permit) = (two_stacks(), Permit::with(&["deployer:shop"]));
        let mut alone = Lab::new(1);
        alone.create(50, web_of("shop"));
        let task = lab.running(ServiceId(51))[0].id.to_string();
        for name in ["shot_web", "shot_wob", "shop_bare", "shot_web.1", &ServiceId(51).to_string(), &task, ""] {
            let errors = |lab: &Lab| {
                let both = [permit.service(&lab.state, name).unwrap_err(), permit.task(&lab.state, name).unwrap_err()];
                both.map(|status| (status.code(), status.message().to_owned()))
            };
            assert_eq!(errors(&lab), errors(&alone), "{name}");
            assert_eq!(errors(&lab)[0].0, Code::NotFound);
        }
        assert!(permit.service(&lab.state, "shop_wob").unwrap_err().message().ends_with("mean \"shop_web\"?"));
    }

    #[test]
    fn a_prefix_of_an_id_is_ambiguous_only_among_the_services_that_the_caller_sees() {
        let lab = two_stacks();
        let find = |grants: &[&str]| Permit::with(grants).service(&lab.state, "0000").map(|service| service.id);
        assert_eq!(find(&["viewer:shot"]).unwrap(), ServiceId(51));
        assert!(find(&["viewer:shop", "viewer:shot"]).unwrap_err().message().contains("several services"));
    }

    #[test]
    fn a_viewer_sees_only_the_names_of_the_labels_of_networks_and_secrets() {
        let (mut lab, name) = (Lab::new(1), "shop_a".to_owned());
        let labels =
            std::collections::BTreeMap::from([(STACK_LABEL.into(), "shop".into()), ("key".into(), "planted".into())]);
        let spec = rswarm_types::spec::NetworkSpec { name: name.clone(), labels: labels.clone(), ..Default::default() };
        lab.run(Body::CreateNetwork { id: rswarm_types::NetworkId(70), spec }).unwrap();
        let spec = PayloadSpec { name, labels, ..PayloadSpec::default() };
        lab.run(Body::CreatePayload(Box::new(NewPayload { id: PayloadId(30), spec, content: Content::default() })))
            .unwrap();
        for (grant, value) in [("viewer", hide::HIDDEN), ("deployer:shop", "planted")] {
            let permit = Permit::with(&[grant]);
            let network = permit.shown_network(lab.state.find_network("shop_a").unwrap());
            let secret = crate::control::payloads::shown(&permit, lab.state.payload(PayloadId(30)).unwrap(), false);
            assert_eq!([&network.spec.labels["key"], &secret.spec.unwrap().labels["key"]], [value; 2]);
        }
    }

    #[test]
    fn only_deployers_of_the_stack_see_values() {
        let lab = two_stacks();
        let (service, task) = (lab.service(ServiceId(50)), lab.running(ServiceId(50)).remove(0));
        for (grant, sees) in [("viewer", false), ("viewer:shop", false), ("deployer:shot", false), ("deployer", true)] {
            let permit = Permit::with(&[grant]);
            assert_eq!(format!("{:?}", permit.shown(service)).contains("planted"), sees, "{grant}");
            assert_eq!(format!("{:?}", permit.shown_task(&lab.state, &task)).contains("planted"), sees, "{grant}");
        }
        assert!(!Permit::with(&["deployer"]).sees_values(None));
    }

    #[test]
    fn a_refused_rollback_names_no_service_of_another_stack() {
        let (mut lab, web) = (Lab::new(1), ServiceId(50));
        let port = rswarm_types::parse::parse_publish("8080:80").unwrap();
        let (mut shop, mut blog) = (web_of("shop"), web_of("blog"));
        (shop.endpoint.ports, blog.endpoint.ports) = (port.clone(), port);
        lab.create(50, shop);
        lab.settle();
        lab.update(web, |spec| {
            spec.endpoint.ports.clear();
            spec.task.container.image = "new".into();
        });
        lab.create(51, blog);
        let version = lab.service(web).meta.version;
        lab.run(Body::Reconcile(vec![Change::RollBack { service: web, version, reason: "due to a failure".into() }]))
            .unwrap();
        for (grant, sees) in [("viewer", true), ("viewer:shop", false), ("deployer:shop", false)] {
            let message = Permit::with(&[grant]).shown(lab.service(web)).update.clone().unwrap().message;
            assert!(message.contains("cannot be rolled back"), "{message}");
            assert_eq!(message.contains("blog_web"), sees, "{grant}: {message}");
        }
    }

    #[test]
    fn a_conflict_names_no_service_of_another_stack() {
        let text = "port 80/tcp of service \"shop_web\" is published by service \"blog_web\" (9k2f), sorry\n       \
                    remove it: rswarm service update --publish-rm 80 blog_web";
        let shown = Permit::with(&["deployer:shop"]).without_others(text);
        assert_eq!(shown, "port 80/tcp of service \"shop_web\" is published by a service outside your stacks, sorry");
        assert_eq!(Permit::with(&["viewer"]).without_others(text), text);
    }

    #[test]
    fn the_refusal_to_remove_a_secret_or_network_names_no_user_outside_the_stack() {
        let refusal = |stack: &str| {
            let (mut lab, mut user) = (Lab::new(1), web_of(stack));
            let spec = PayloadSpec { kind: PayloadKind::Secret, name: "shop_key".into(), labels: Default::default() };
            let new = NewPayload { id: PayloadId(30), spec, content: Content::default() };
            lab.run(Body::CreatePayload(Box::new(new))).unwrap();
            user.task.container.files.push(FileRef::new(PayloadKind::Secret, "shop_key"));
            lab.create(50, user);
            lab.run(Body::RemovePayload { id: PayloadId(30) }).unwrap_err().to_string()
        };
        let permit = Permit::with(&["deployer:shop"]);
        let shown = permit.without_others(&refusal("blog"));
        assert_eq!(shown, "secret \"shop_key\" is in use by a service outside your stacks");
        assert_eq!(permit.without_others(&refusal("shop")), refusal("shop"));
        let text = "network \"shop_a\" is in use by container \"backup\" of node n2\n       disconnect shop_a backup";
        assert!(!permit.without_others(text).contains("backup"));
    }
}
