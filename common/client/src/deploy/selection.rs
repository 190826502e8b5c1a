//! Narrows a deploy to some services of its project. The whole project is converted first, because the mounts of all
//! services decide what a path is.

use std::collections::BTreeSet;

use rswarm_stack::Stack;
use rswarm_types::spec::{ServiceMode, ServiceSpec};
use rswarm_types::stack::ListedService;
use tonic::Status;

use crate::view::ServiceView;

/// The services that one of Compose's commands is about. Services have their names in the files.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Empty = all whose profiles are enabled.
    pub services: Vec<String>,
    pub skips_dependencies: bool,
    /// Existing services keep their specs.
    pub keeps_existing: bool,
    /// `force_recreate` also applies to the dependencies.
    pub recreates_dependencies: bool,
    /// The numbers of replicas that replace those in the files.
    pub scales: Vec<(String, u64)>,
}

impl Selection {
    /// Returns whether the user has named a service, or no service at all.
    #[must_use]
    pub fn names(&self, spec: &ServiceSpec) -> bool {
        self.services.is_empty() || self.services.iter().any(|key| key == spec.hook_owner().unwrap_or(spec.key()))
    }

    /// Removes the other services from a stack, with the builds, files and networks that only they need, and returns them.
    pub(super) fn apply(&self, stack: &mut Stack, present: &[ServiceView]) -> Result<Vec<ListedService>, Status> {
        self.scale(stack)?;
        let named = stack.services.iter().filter(|spec| self.names(spec)).map(|spec| spec.name.clone());
        let mut chosen = match self.skips_dependencies {
            true => named.collect(),
            false => with_dependencies(&Vec::from_iter(&stack.services), named.collect()),
        };
        if self.keeps_existing {
            chosen.retain(|name| present.iter().all(|view| view.service.spec.name != *name));
        }
        let mut others: Vec<_> = stack.services.extract_if(.., |spec| !chosen.contains(&spec.name)).collect();
        let specs = &stack.services;
        if self.skips_dependencies {
            specs.iter().try_for_each(|spec| check_leader(spec, &others, present))?;
        }
        // Builds can use each other's images, so only those with contexts of other services must all stay.
        if stack.builds.iter().all(|build| !chosen.contains(&build.service) || build.contexts.is_empty()) {
            let images = || specs.iter().flat_map(|spec| spec.task.container.images());
            stack.builds.retain(|build| images().any(|image| *image == build.image));
        }
        let uses = |specs: &[ServiceSpec], name: &String| {
            specs.iter().flat_map(|spec| &spec.task.container.files).any(|file| file.source == *name)
        };
        stack.payloads.retain(|new| uses(specs, &new.spec.name) || !uses(&others, &new.spec.name));
        let is_joined = |name: &str| specs.iter().flat_map(|spec| &spec.task.networks).any(|own| own.target == name);
        stack.networks.retain(|network| is_joined(network.name()));
        let of_profiles = super::members(&stack.name, present).filter(|spec| stack.skipped.contains(&spec.name));
        others.extend(of_profiles.cloned());
        Ok(others.iter().map(listed).collect())
    }

    fn scale(&self, stack: &mut Stack) -> Result<(), Status> {
        for (key, count) in &self.scales {
            for hook in stack.services.iter_mut().filter(|spec| spec.hook_owner() == Some(key)) {
                hook.mode = ServiceMode::ReplicatedJob { completions: u64::from(*count > 0), max_concurrent: 0 };
            }
            let spec = stack.services.iter_mut().find(|spec| spec.key() == key);
            match &mut spec.ok_or_else(|| Status::not_found(format!("no such service: {key}")))?.mode {
                ServiceMode::Replicated { replicas } => *replicas = *count,
                mode => return Err(Status::invalid_argument(format!("invalid --scale {key}: its mode is {mode}"))),
            }
        }
        Ok(())
    }
}

/// Fails if a service needs a container of one of the `others`, which the deploy neither creates nor starts.
fn check_leader(spec: &ServiceSpec, others: &[ServiceSpec], present: &[ServiceView]) -> Result<(), Status> {
    let host = &spec.task.container.host;
    let Some(leader) = others.iter().find(|other| other.name == host.leader) else { return Ok(()) };
    let joins_namespace = host.joins_leader();
    let (shared, problem) = match present.iter().find(|view| view.service.spec.name == leader.name) {
        None => (if joins_namespace { "a namespace" } else { "the volumes" }, "has no container"),
        Some(view) if joins_namespace && view.service.is_stopped() => ("a namespace", "is stopped"),
        Some(_) => return Ok(()),
    };
    let (key, other) = (spec.key(), leader.key());
    Err(Status::failed_precondition(format!(
        "service {key} shares {shared} of service {other}, which {problem}; name {other} too, or leave out --no-deps"
    )))
}

/// Describes a service that a deploy leaves as it is.
pub fn listed(spec: &ServiceSpec) -> ListedService {
    ListedService { name: spec.name.clone(), image_name: spec.image_name().to_owned() }
}

/// Returns these full names, and those of all services on which they depend.
pub fn with_dependencies(specs: &[&ServiceSpec], mut open: Vec<String>) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    while let Some(name) = open.pop() {
        if let Some(spec) = specs.iter().find(|spec| spec.name == name)
            && all.insert(name)
        {
            open.extend(spec.depends_on.iter().map(|on| on.service.clone()));
        }
    }
    all
}
