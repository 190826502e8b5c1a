//! One-off jobs, which run a single command with the settings of a stack's service.

use super::{COMPOSE_LABEL, ComposeService, EndpointMode, EndpointSpec, FOREVER, Healthcheck, RestartCondition};
use super::{STACK_LABEL, ServiceMode, ServiceSpec};
use crate::limits::NAME_LENGTH_MAX;
use crate::standalone::wanted_addresses;

/// Marks the job of a `run` command. Such a job has its stack's label, but is no part of the stack's deploys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OneOff {
    /// The name of the service whose settings the job has. That service need not exist.
    pub service: String,
    /// The managers remove the job after its end, even if its client is gone.
    pub is_removed_at_end: bool,
    /// The container's output waits for the client.
    pub is_attached: bool,
}

impl ServiceSpec {
    #[must_use]
    pub fn is_one_off(&self) -> bool {
        self.one_off.is_some()
    }

    /// Returns the service's name. For a one-off job, returns that of the service that it stands for.
    #[must_use]
    pub fn name_in_files(&self) -> &str {
        self.one_off.as_ref().map_or(&self.name, |one_off| &one_off.service)
    }

    /// Returns a job with this service's image, data, secrets and networks. It gets none of the service's requests,
    /// runs once, and ends when its command does. `suffix` makes its name unique.
    #[must_use]
    pub fn one_off_job(&self, suffix: &str) -> Self {
        let end = format!("-run-{suffix}");
        let start: String = self.name.chars().take(NAME_LENGTH_MAX.saturating_sub(end.len())).collect();
        let mut labels = self.labels.clone();
        labels.retain(|key, _| [STACK_LABEL, COMPOSE_LABEL].contains(&key.as_str()));

        let mut task = self.task.clone();
        task.restart.condition = RestartCondition::None;
        task.restart.max_attempts = 0;
        task.placement.max_replicas_per_node = 0;
        task.container.healthcheck = Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() });
        for network in &mut task.networks {
            network.aliases.clear();
            if !wanted_addresses(&network.driver_opts).is_empty() {
                network.driver_opts.clear();
            }
        }
        for mount in &mut task.container.mounts {
            mount.source = mount.source.replace("{{.Service.Name}}", &self.name);
        }
        // A command on an empty copy of the data would look like a success.
        if self.data().next().is_some() || self.written_folders().next().is_some() {
            task.placement.volume_wait = Some(FOREVER);
        }
        Self {
            name: start + &end,
            labels,
            task,
            mode: ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 },
            endpoint: EndpointSpec {
                mode: EndpointMode::DnsRr,
                access: self.endpoint.access.clone(),
                ..EndpointSpec::default()
            },
            depends_on: self.depends_on.clone(),
            allow_from: self.allow_from.clone(),
            egress: self.egress.clone(),
            compose: Some(ComposeService {
                key: self.key().to_owned(),
                is_single: self.is_single(),
                ..ComposeService::default()
            }),
            one_off: Some(OneOff { service: self.name.clone(), ..OneOff::default() }),
            ..Self::default()
        }
    }
}
