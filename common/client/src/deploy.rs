//! Turns a parsed compose project into the request that deploys it.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::{Wire, pb, status};
use rswarm_stack::{Build, IMAGE_LABEL, Pull, Stack, StackNetwork};
use rswarm_types::level::{self, PAYLOADS_LEVEL, VOLUMES_LEVEL};
use rswarm_types::network::DEFAULT_BRIDGE;
use rswarm_types::parse::with_tag;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{NetworkId, ServiceId};
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference, unreadable};
use crate::resolve::{self, Resolution};
use crate::view::ServiceView;

/// Label of a service whose image `stack deploy` has built.
pub const BUILT_LABEL: &str = "rswarm.stack.built";

/// The images whose digests a deploy looks up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    Always,
    /// Only images whose name differs from the last deploy.
    Changed,
    Never,
    /// Like `Always`, but services with `--auto-update` keep their digests, which their schedule replaces.
    Unfollowed,
    /// Each service's `pull_policy` decides. By default, no registry is asked about an image that the cluster has.
    Policy,
}

/// Returns the encoded login for the registry of an image, or an empty text.
pub type Login<'a> = dyn Fn(&str) -> Result<String, Status> + Sync + 'a;

/// The options of a deploy.
pub struct Options<'a> {
    pub prune: bool,
    pub lookup: Lookup,
    /// The images that the caller has built, by their names in the files. `None`: the caller builds nothing, so nodes
    /// must already have the images of services without `image:`.
    pub built: Option<BTreeMap<String, Resolution>>,
    pub login: &'a Login<'a>,
    /// Whether the cluster stores the logins, so that nodes can pull the images.
    pub sends_logins: bool,
    /// The files that the history keeps.
    pub source: Option<rswarm_types::source::StackSource>,
}

/// Returns the error for an external network that the caller does not see. Deployers do not see those of other stacks.
fn missing_network(name: &str, stack: &str, is_admin: bool) -> Status {
    let advice = match is_admin {
        true => format!("create it with: rswarm network create --driver overlay {name}"),
        false => format!("if it exists, an admin can allow it: rswarm stack allow --network {name} {stack}"),
    };
    Status::not_found(format!("network \"{name}\" is declared as external, but could not be found\n       {advice}"))
}

impl Daemon {
    /// Returns the reasons why the cluster cannot take a stack: external networks are missing, or nodes are too old.
    /// Older managers would silently drop the fields that they do not know.
    pub async fn check_stack(&self, stack: &Stack) -> Vec<Status> {
        let mut problems = Vec::new();
        for network in &stack.networks {
            let name = match network {
                // Every node has the default bridge network.
                StackNetwork::External { name } if name != DEFAULT_BRIDGE => name,
                _ => continue,
            };
            match self.read(reference(name), |mut c, r| async move { c.get_network(r).await }).await {
                Ok(_) => {}
                Err(error) if error.code() == Code::NotFound => {
                    // Managers before 0.4.0 have neither roles nor this call.
                    let caller = self.read(pb::Empty {}, |mut c, r| async move { c.get_caller(r).await }).await;
                    let is_admin = caller.ok().is_none_or(|caller| caller.grants.iter().any(|grant| grant == "admin"));
                    problems.push(missing_network(name, &stack.name, is_admin));
                }
                Err(error) => return vec![error],
            }
        }
        let levels = [
            stack.services.iter().map(ServiceSpec::needs_level).max().unwrap_or(1),
            if stack.payloads.is_empty() { 1 } else { PAYLOADS_LEVEL },
            if stack.volumes.is_empty() { 1 } else { VOLUMES_LEVEL },
        ];
        if !problems.is_empty() || levels == [1; 3] {
            return problems;
        }
        let older_than = levels.into_iter().max().unwrap_or(1);
        let nodes = match self.nodes(pb::ListNodesRequest { older_than, ..Default::default() }).await {
            Ok(nodes) => nodes,
            Err(error) => return vec![error],
        };
        let lacking = levels.into_iter().find_map(|needed| level::lacking(needed, nodes.iter().map(|view| &view.node)));
        lacking.iter().map(status::from_refusal).collect()
    }

    /// Returns the request for `PlanStack` and `DeployStack`, with notes for the user. `present` are the cluster's
    /// services. Reads no file and no environment variable.
    ///
    /// # Errors
    /// Returns an error if an image's name is invalid, if an image was never built, or if the daemon does not answer.
    pub async fn stack_change(
        &self,
        mut stack: Stack,
        present: &[ServiceView],
        mut options: Options<'_>,
    ) -> Result<(pb::StackChange, Vec<String>), Status> {
        self.keep_hidden(&mut stack, present).await?;
        let mut notes = Vec::new();
        let mut answers = match options.built.take() {
            Some(built) => built,
            None => self.built_earlier(&stack.builds, present, options.lookup, &mut notes).await?,
        };
        let mut logins = BTreeMap::new();
        for spec in &stack.services {
            let image = &spec.task.container.image;
            let is_asked = match options.lookup {
                Lookup::Always | Lookup::Unfollowed => true,
                Lookup::Changed => same_image(spec, spec_named(present, &spec.name)).is_none(),
                Lookup::Never => false,
                Lookup::Policy if answers.contains_key(image) || logins.contains_key(image) => false,
                Lookup::Policy if stack.pulls.get(image) == Some(&Pull::Always) => true,
                Lookup::Policy => {
                    let found = self.held_image(image, &mut notes).await?;
                    let is_missing = found.is_none() && same_image(spec, spec_named(present, &spec.name)).is_none();
                    if is_missing && stack.pulls.get(image) == Some(&Pull::Never) {
                        return Err(Status::not_found(format!(
                            "no node has the image {image}, and the pull policy of {} is never; load, build or pull it",
                            spec.name
                        )));
                    }
                    answers.extend(found.map(|found| (image.clone(), found)));
                    is_missing
                }
            };
            if is_asked && !answers.contains_key(image) && !logins.contains_key(image) {
                logins.insert(image.clone(), (options.login)(image)?);
            }
        }
        let resolved = self.resolve_images(&stack.name, logins, &mut notes).await?;
        answers.extend(resolved);
        let change = change(stack, present, &answers, &options, &mut notes)?;
        Ok((change, notes))
    }

    /// Returns the nodes' newest image with this name.
    async fn held_image(&self, image: &str, notes: &mut Vec<String>) -> Result<Option<Resolution>, Status> {
        let found = match self.read(reference(image), |mut c, r| async move { c.find_image(r).await }).await {
            Err(error) if error.code() == Code::NotFound => return Ok(None),
            answer => answer?,
        };
        notes.extend(found.warnings.iter().map(|warning| format!("warning: {warning}")));
        let platforms = Wire::from_pb(found.platforms).map_err(unreadable)?;
        Ok(Some(Resolution::Held { reference: found.reference, platforms, is_local: found.is_local }))
    }

    /// Finds the images of services without `image:` on the nodes. Their name STACK_SERVICE must never be looked up on
    /// Docker Hub, where anyone could own it.
    async fn built_earlier(
        &self,
        builds: &[Build],
        present: &[ServiceView],
        lookup: Lookup,
        notes: &mut Vec<String>,
    ) -> Result<BTreeMap<String, Resolution>, Status> {
        let mut images = BTreeMap::new();
        for build in builds {
            let Build { service, image, has_own_image: false, .. } = build else { continue };
            let (found, is_deployed) = (self.held_image(image, notes).await?, deployed(build, present).is_some());
            let resolution = match found
                .filter(|_| !is_deployed || matches!(lookup, Lookup::Always | Lookup::Unfollowed | Lookup::Policy))
            {
                Some(Resolution::Held { reference, platforms, .. }) => {
                    Resolution::Held { reference, platforms, is_local: true }
                }
                _ if is_deployed => Resolution::Unknown(String::new()),
                _ => {
                    return Err(Status::not_found(format!(
                        "no node has the image {image} of service {service}: build it with rswarm stack deploy, and \
                         leave out --no-build"
                    )));
                }
            };
            images.insert(image.clone(), resolution);
        }
        Ok(images)
    }
}

/// Returns the current spec of a build's service, if the service was deployed with this build's image name.
pub fn deployed<'a>(build: &Build, present: &'a [ServiceView]) -> Option<&'a ServiceSpec> {
    spec_named(present, &build.service).filter(|spec| spec.labels.get(IMAGE_LABEL) == Some(&build.image))
}

fn spec_named<'a>(present: &'a [ServiceView], name: &str) -> Option<&'a ServiceSpec> {
    present.iter().map(|view| &*view.service.spec).find(|spec| spec.name == name)
}

fn change(
    stack: Stack,
    present: &[ServiceView],
    answers: &BTreeMap<String, Resolution>,
    options: &Options<'_>,
    notes: &mut Vec<String>,
) -> Result<pb::StackChange, Status> {
    let (mut services, mut unknown) = (Vec::new(), BTreeSet::new());
    for mut spec in stack.services {
        let old =
            stack.builds.iter().find(|build| build.service == spec.name).and_then(|build| deployed(build, present));
        if old.is_some_and(|old| old.labels.contains_key(BUILT_LABEL)) {
            spec.labels.insert(BUILT_LABEL.into(), "true".into());
        }
        let image = spec.task.container.image.clone();
        let auth = if options.sends_logins { (options.login)(&image)? } else { String::new() };
        let old = spec_named(present, &spec.name);
        let keeps = options.lookup == Lookup::Unfollowed
            && spec.auto_update().is_some()
            && !spec.labels.contains_key(BUILT_LABEL)
            && same_image(&spec, old).is_some();
        if keeps {
            notes.push(format!(
                "note: {} has auto_update and keeps its image; for the newest one: --resolve-image always",
                spec.name
            ));
        }
        if !settle_image(&mut spec, old, if keeps { const { &BTreeMap::new() } } else { answers }) {
            unknown.insert(image);
        }
        services.push(pb::StackService { id: ServiceId::default().to_pb(), spec: Some(spec.to_pb()), auth });
    }
    for image in &unknown {
        if let Some(Resolution::Unknown(why)) = answers.get(image) {
            notes.push(resolve::warning(image, why));
        }
    }
    let own = |network: &StackNetwork| match network {
        StackNetwork::Own(spec) => {
            Some(pb::NetworkSpecWithId { id: NetworkId::default().to_pb(), spec: Some(spec.to_pb()) })
        }
        StackNetwork::External { .. } => None,
    };
    Ok(pb::StackChange {
        name: stack.name,
        networks: stack.networks.iter().filter_map(own).collect(),
        services,
        prune: options.prune,
        payloads: stack.payloads.to_pb(),
        volumes: stack.volumes.to_pb(),
        basis: String::new(),
        rolls_back_on_failure: false,
        source: options.source.to_pb(),
    })
}

/// Returns the service's current spec if it was deployed with the same image name.
fn same_image<'a>(spec: &ServiceSpec, old: Option<&'a ServiceSpec>) -> Option<&'a ServiceSpec> {
    old.filter(|old| old.labels.get(IMAGE_LABEL) == Some(&spec.task.container.image))
}

/// Sets the image of a service to the one that the lookup found, or else to the one that the service already uses.
/// Returns `false` if the lookup failed and the service does not use this image yet.
fn settle_image(spec: &mut ServiceSpec, old: Option<&ServiceSpec>, answers: &BTreeMap<String, Resolution>) -> bool {
    if let Some(old) = old {
        // Keep the counter of `service update --force`, because any change to it replaces all tasks.
        spec.task.force_update = old.task.force_update;
    }
    match (answers.get(&spec.task.container.image), same_image(spec, old)) {
        (
            Some(
                Resolution::Known { reference, platforms } | Resolution::Held { reference, platforms, is_local: true },
            ),
            _,
        )
        | (Some(Resolution::Held { reference, platforms, .. }), None) => resolve::put(spec, reference, platforms),
        // The service already runs this image, so keep its exact version. A change would replace the tasks.
        (_, Some(old)) => resolve::put(spec, &old.task.container.image, &old.task.placement.platforms),
        (answer, None) => {
            let image = &mut spec.task.container.image;
            *image = with_tag(image);
            return answer.is_none();
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use rswarm_types::service::Service;

    use super::*;

    fn service(image: &str, named: &str) -> ServiceSpec {
        let mut spec = ServiceSpec { name: "app_web".into(), ..ServiceSpec::default() };
        spec.task.container.image = image.into();
        spec.labels.insert(IMAGE_LABEL.into(), named.into());
        spec
    }

    #[test]
    fn a_deployer_is_told_about_the_allowance_for_a_missing_network() {
        assert!(missing_network("front", "shop", false).message().ends_with("stack allow --network front shop"));
        assert!(missing_network("front", "shop", true).message().ends_with("network create --driver overlay front"));
    }

    #[test]
    fn an_image_gets_a_tag_unless_it_runs_already_without_one() {
        let silent = BTreeMap::from([("nginx".to_owned(), Resolution::Unknown("no answer".into()))]);
        let settled = |old: Option<ServiceSpec>, answers| {
            let mut spec = service("nginx", "nginx");
            let is_known = settle_image(&mut spec, old.as_ref(), answers);
            (spec.task.container.image, is_known)
        };
        for (answers, is_known) in [(&silent, false), (&BTreeMap::new(), true)] {
            assert_eq!(settled(None, answers), ("nginx:latest".into(), is_known));
            assert_eq!(
                settled(Some(service("nginx", "nginx")), answers),
                ("nginx".into(), true),
                "as an older version stored it"
            );
            assert_eq!(settled(Some(service("nginx:1", "nginx:1")), answers), ("nginx:latest".into(), is_known));
        }
    }

    #[test]
    fn a_deploy_without_a_build_keeps_the_built_image_and_sends_logins_only_on_request() {
        let mut old = service("app_web@sha256:1", "app_web");
        old.labels.insert(BUILT_LABEL.into(), "true".into());
        let present =
            [ServiceView { service: Service { spec: old.clone().into(), ..Service::default() }, ..Default::default() }];
        let build = Build { service: "app_web".into(), image: "app_web".into(), ..Build::default() };
        let stack = Stack { services: vec![service("app_web", "app_web")], builds: vec![build], ..Stack::default() };
        for (sends_logins, expected) in [(false, ""), (true, "login")] {
            let login = |_: &str| Ok::<_, Status>("login".to_owned());
            let options =
                Options { prune: false, lookup: Lookup::Never, built: None, login: &login, sends_logins, source: None };
            let change = change(stack.clone(), &present, &BTreeMap::new(), &options, &mut Vec::new()).unwrap();
            assert_eq!(change.services[0].spec, Some(old.to_pb()));
            assert_eq!(change.services[0].auth, expected);
        }
    }
}
