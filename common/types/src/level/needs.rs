//! The feature level that a command needs. The patterns name every field, so that a new one does not compile until
//! somebody has chosen its level.

use super::SAFE_DEFAULTS_LEVEL;
use crate::access::allowance::Allowed;
use crate::access::{AccessChange, Grant, Holder, Token, scope};
use crate::command::{Body, StackChange};
use crate::network::is_known_to_node;
use crate::spec::{
    BindOptions, ClusterSpec, ContainerSpec, EndpointSpec, Mount, Placement, PortConfig, Privileges, Resources,
    ServiceSpec, TaskSpec, TmpfsOptions, UpdateConfig, VolumeOptions,
};
use crate::stack::StackVerb;
use crate::standalone::INTERFACE_OPTION;
use crate::volume::VolumeChange;

/// The level of everything that the previous release knows. It is not the floor, because a raise starts below that.
const ANY_LEVEL: u32 = 1;

fn level_if(is_new: bool) -> u32 {
    if is_new { SAFE_DEFAULTS_LEVEL } else { ANY_LEVEL }
}

impl Body {
    /// Returns the feature level that the cluster needs for this body, if that is above the floor. Otherwise returns 1.
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        match self {
            Self::Init { cluster, .. } => cluster.feature_level.max(cluster.spec.needs_level()),
            Self::UpdateCluster { spec, .. } => spec.needs_level(),
            Self::Follow(change) => level_if(
                change.once.as_ref().is_some_and(|once| !once.keep_data.is_empty() || once.expires.is_some())
                    || change.spec.as_ref().is_some_and(|spec| !spec.data_from.is_empty()),
            ),
            Self::EditStack(edit) => level_if(matches!(edit.verb, StackVerb::RemoveWithVolumes | StackVerb::Expire)),
            Self::Volume(change) => level_if(change.is_new()),
            Self::CreateService { spec, .. } | Self::UpdateService { spec, .. } => spec.needs_level(),
            Self::DeployStack(stack) => stack.needs_level(),
            Self::Address(_) => SAFE_DEFAULTS_LEVEL,
            Self::Access(change) => level_if(change.is_new()),
            _ => ANY_LEVEL,
        }
    }
}

impl VolumeChange {
    fn is_new(&self) -> bool {
        match self {
            Self::BeginOperation(new) => !new.operation.from.is_empty(),
            other => matches!(other, Self::Deleted { .. } | Self::EndRemoval { .. }),
        }
    }
}

impl AccessChange {
    fn is_new(&self) -> bool {
        let has_pattern = |all: &[Grant]| all.iter().any(|own| own.stack.as_deref().is_some_and(scope::is_pattern));
        match self {
            Self::CreateUser { grants, .. } | Self::CreateToken(Token { holder: Holder::Itself(grants), .. }) => {
                has_pattern(grants)
            }
            Self::GrantSubject { add, remove, .. } | Self::GrantToken { add, remove, .. } => {
                has_pattern(add) || has_pattern(remove)
            }
            Self::Allow { stack, add, remove } => {
                scope::is_pattern(stack)
                    || add.iter().chain(remove).any(|own| own.is_limit() || matches!(own, Allowed::DataFrom(_)))
            }
            Self::Keys { .. } => true,
            Self::CreateToken(_)
            | Self::SetPassword { .. }
            | Self::RemoveUser { .. }
            | Self::SignIn { .. }
            | Self::RemoveToken { .. } => false,
        }
    }
}

impl StackChange {
    /// See [`Body::needs_level`].
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        #[rustfmt::skip]
        let Self {
            name: _, networks: _, payloads: _, services, prune: _, volumes: _, basis: _, rolls_back_on_failure: _,
            source: _, project, accept_data: _, backup: _, without_backup: _, looked_up: _, starting: _, others: _,
            takeover: _, port_sites: _, replaced_networks: _, stop_grace: _, mount_backups, own_files, tracked,
            data_from, copy: _, expires,
        } = self;
        let has_answers = project.as_ref().is_some_and(|own| !own.following.is_empty() || !own.staying.is_empty());
        let own = level_if(has_answers || !mount_backups.is_empty() || !own_files.is_empty() || !tracked.is_empty());
        let own = own.max(level_if(!data_from.is_empty() || expires.is_some()));
        services.iter().map(|service| service.spec.needs_level()).fold(own, u32::max)
    }
}

impl ServiceSpec {
    /// See [`Body::needs_level`].
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        #[rustfmt::skip]
        let ServiceSpec {
            name: _, labels: _, task, mode: _, autoscale: _, update, rollback, canary: _, endpoint, depends_on: _,
            schedule: _, is_stateful: _, starts_in_parallel: _, priority: _, as_given: _, shows_uname: _, compose,
            one_off: _, allow_from: _, egress: _,
        } = self;
        #[rustfmt::skip]
        let TaskSpec {
            container, resources, generic_resources: _, restart: _, placement, networks, log_driver: _,
            force_update: _,
        } = task;
        #[rustfmt::skip]
        let ContainerSpec {
            image: _, labels: _, command: _, args: _, env: _, hostname: _, dir: _, user: _, groups: _, privileges,
            tty: _, open_stdin: _, read_only: _, stop_signal: _, stop_grace: _, healthcheck: _, mounts, hosts: _,
            dns: _, init: _, sysctls: _, cap_add: _, cap_drop: _, ulimits: _, oom_score_adj: _, files, devices: _,
            host: _, hooks,
        } = container;
        #[rustfmt::skip]
        let Resources {
            limit_cpu: _, limit_memory: _, limit_swap: _, swappiness: _, limit_pids: _, reserve_cpu: _,
            reserve_memory: _,
        } = resources;
        let Placement { constraints: _, preferences: _, max_replicas_per_node: _, platforms: _, volume_wait: _ } =
            placement;
        let Privileges {
            no_new_privileges: _,
            seccomp_unconfined: _,
            selinux_disabled: _,
            apparmor: _,
            shares_users: _,
        } = privileges;
        let EndpointSpec { mode: _, balance: _, ports, access: _ } = endpoint;
        for Mount { kind: _, source: _, target: _, read_only: _, bind, volume, tmpfs, image_subpath: _ } in mounts {
            #[rustfmt::skip]
            let BindOptions {
                propagation: _, non_recursive: _, create_source: _, writable_below: _, project_path: _, volume: _,
            } = bind;
            let VolumeOptions { no_copy: _, labels: _, subpath: _, driver: _, options: _ } = volume;
            let TmpfsOptions { size: _, mode: _, options: _ } = tmpfs;
        }
        for config in [update, rollback].into_iter().flatten() {
            #[rustfmt::skip]
            let UpdateConfig {
                parallelism: _, delay: _, failure_action: _, monitor: _, max_failure_ratio: _, order: _,
                progress_deadline: _,
            } = config;
        }
        let has_one_family = |port: &PortConfig| {
            let PortConfig { protocol: _, target: _, published: _, mode: _, address, range: _ } = port;
            *address != port.single_address()
        };
        level_if(
            compose.as_ref().is_some_and(|own| own.is_single || own.runs_once)
                || !hooks.is_empty()
                || self.has_firewall()
                || container.image_mounts().next().is_some()
                || self.has_mac_address()
                || networks.iter().any(|own| is_known_to_node(&own.target) && !self.fixed_addresses(own).is_empty())
                || self.hook_owner().is_some()
                || self.joined_container().is_some()
                || networks.iter().any(|network| network.driver_opts.contains_key(INTERFACE_OPTION))
                || ports.iter().any(has_one_family)
                || files.iter().any(|file| file.updated_path().is_some() || file.env.is_some()),
        )
    }
}

impl ClusterSpec {
    /// See [`Body::needs_level`].
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        #[rustfmt::skip]
        let Self {
            name: _, labels: _, address_pools: _, subnet_bits: _, data_path_port: _, encrypted_port: _, cert_expiry: _,
            task_history_limit: _, snapshot_interval: _, heartbeat: _, moves_per_hour: _, autolock: _, notify: _,
            entries_kept: _, roots_counted: _, edge: _, ui: _, traffic, cleanup: _,
        } = self;
        level_if(traffic.awaits_tunnels)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn only_a_field_of_this_release_waits_for_its_level() {
        let mut spec = ServiceSpec { is_stateful: true, ..ServiceSpec::default() };
        let create = |spec: &ServiceSpec| {
            Body::CreateService { id: crate::ServiceId(1), spec: Arc::new(spec.clone()), auth: Default::default() }
                .needs_level()
        };
        assert_eq!(create(&spec), ANY_LEVEL);
        spec.endpoint.ports = vec![PortConfig { address: Some(Ipv4Addr::UNSPECIFIED.into()), ..PortConfig::default() }];
        assert_eq!(create(&spec), SAFE_DEFAULTS_LEVEL);
    }
}
