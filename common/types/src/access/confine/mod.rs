//! Compares whole specs with what the deployers of a stack may use.
//!
//! Every struct is taken apart without `..`, so a new field does not compile until somebody decides about it.

mod labels;
mod mounts;

use std::collections::BTreeMap;

use super::allowance::Allowed;
use crate::constraint::Constraint;
use crate::device::{self, Device};
use crate::edge::domain::covers;
use crate::id::PayloadId;
use crate::log;
use crate::payload::PayloadKind;
use crate::spec::{
    Clients, ContainerSpec, Dependency, ENCRYPTED_OPTION, EndpointSpec, FileRef, Ipam, LogDriver, MTU_OPTION,
    NetworkAttachment, NetworkDriver, NetworkSpec, Placement, PortAccess, PortConfig, PortRange, Privileges, Resources,
    Role, STACK_LABEL, ServiceSpec, TaskSpec,
};
use crate::validate::{self, DEFAULT_CAPABILITIES};

/// Sysctls that Kubernetes calls safe: they cannot affect other containers or the node.
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The comparison of specs with the limits of one stack.
#[derive(Debug)]
pub struct Review<'a> {
    pub stack: &'a str,
    allowed: &'a [Allowed],
    /// The cluster's list for published ports.
    pub port_allow: &'a [Clients],
    pub excesses: Vec<Excess>,
    /// The caller must look these up in the cluster's state. Until then, the review is incomplete.
    pub references: Vec<Reference>,
}

/// A setting that deployers may not use. The texts contain no values that viewers may not see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excess {
    /// The setting with its value, such as `bind mount "/etc"`.
    pub field: String,
    pub advice: String,
    /// The allowance that permits the setting.
    pub wanted: Option<Allowed>,
}

/// A part of a spec that names something which others may own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reference {
    /// A network, with the aliases and the hostname that its DNS would answer.
    Network { target: String, names: Vec<String> },
    /// A secret or config. The id is zero if only the name is known.
    Payload { kind: PayloadKind, id: PayloadId, name: String },
    /// The name of a volume with the stack's prefix. It may contain templates.
    Volume(String),
    /// A name or wildcard whose requests the service gets.
    Host(String),
    /// The host that the edge asks about logins.
    Login(String),
}

/// Returns whether a name starts with `STACK_`.
pub fn has_prefix(name: &str, stack: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
}

/// Returns the stack that owns an object. The object needs the stack's label and its prefix.
pub fn stack_of<'a>(name: &str, labels: &'a BTreeMap<String, String>) -> Option<&'a str> {
    let stack = labels.get(STACK_LABEL)?;
    (has_prefix(name, stack) && validate::stack_name(stack).is_none()).then_some(stack.as_str())
}

/// Returns whether a constraint limits the tasks to nodes with this role.
pub fn is_limited_to(placement: &Placement, role: Role) -> bool {
    placement.constraints.iter().any(|text| Constraint::parse(text).is_ok_and(|one| one.role() == Some(role)))
}

impl<'a> Review<'a> {
    pub fn new(stack: &'a str, allowed: &'a [Allowed]) -> Self {
        Self { stack, allowed, port_allow: &[], excesses: Vec::new(), references: Vec::new() }
    }

    pub fn allows(&self, wanted: &Allowed) -> bool {
        self.allowed.contains(wanted)
    }

    pub fn allows_domain(&self, name: &str) -> bool {
        self.allowed.iter().any(|allowed| matches!(allowed, Allowed::Domain(pattern) if covers(pattern, name)))
    }

    /// Records a setting that no allowance permits.
    pub fn refuse(&mut self, field: String, advice: impl Into<String>) {
        self.excesses.push(Excess { field, advice: advice.into(), wanted: None });
    }

    /// Records a setting unless the stack has this allowance.
    pub fn need(&mut self, field: String, wanted: &Allowed) {
        if !self.allows(wanted) {
            let advice = format!("an admin can allow it: rswarm stack allow {wanted} {}", self.stack);
            self.excesses.push(Excess { field, advice, wanted: Some(wanted.clone()) });
        }
    }

    /// Records a name without the stack's prefix.
    pub fn need_prefix(&mut self, field: &str, name: &str) {
        if !has_prefix(name, self.stack) {
            self.refuse(format!("{field} {name:?}"), format!("use a name that starts with {}_", self.stack));
        }
    }

    /// Reviews a service's spec, except its image, whose origin only a registry can confirm.
    pub fn service(&mut self, spec: &ServiceSpec) {
        #[rustfmt::skip]
        let ServiceSpec {
            name, labels, task, mode: _, autoscale: _, update: _, rollback: _, canary: _, endpoint, depends_on,
            schedule: _, is_stateful: _, starts_in_parallel: _, priority, as_given: _, shows_uname: _,
            compose: _, one_off, allow_from: _, egress: _,
        } = spec;
        self.owned(name, labels);
        self.domain_labels(labels);
        self.traefik_labels(labels);
        if *priority == crate::pressure::Priority::High {
            self.need("priority \"high\"".into(), &Allowed::HighPriority);
        }
        self.task(task);
        let EndpointSpec { mode: _, balance: _, ports, access } = endpoint;
        self.port_access(access);
        ports.iter().for_each(|port| self.port(port));
        for Dependency { service, condition: _ } in depends_on {
            self.need_prefix("depends_on", service);
        }
        if let Some(one_off) = one_off {
            self.need_prefix("run", &one_off.service);
        }
        let placement = &task.placement;
        let Placement { constraints: _, preferences: _, max_replicas_per_node: _, platforms: _, volume_wait: _ } =
            placement;
        if is_limited_to(placement, Role::Manager) {
            self.need("constraint \"node.role==manager\"".into(), &Allowed::Managers);
        }
    }

    /// Reviews the settings that a container keeps until it is replaced.
    pub fn task(&mut self, task: &TaskSpec) {
        #[rustfmt::skip]
        let TaskSpec {
            container, resources, generic_resources, restart: _, placement: _, networks, log_driver, force_update: _,
        } = task;
        // The store checks quotas, which apply to admins too.
        #[rustfmt::skip]
        let Resources {
            limit_cpu: _, limit_memory: _, limit_swap: _, swappiness: _, limit_pids: _, reserve_cpu: _,
            reserve_memory: _,
        } = resources;
        self.container(container);
        for resource in generic_resources.keys() {
            let class = resource.split('=').next().unwrap_or_default();
            if !self.allows_class(class) {
                self.need(format!("generic resource {resource:?}"), &Allowed::Device(class.into()));
            }
        }
        for NetworkAttachment { target, aliases, driver_opts } in networks {
            for option in driver_opts.keys() {
                self.refuse(format!("driver-opt {option:?} of a network"), "remove the option");
            }
            let hostname = Some(&container.hostname).filter(|name| !name.is_empty());
            let names = aliases.iter().chain(hostname).cloned().collect();
            self.references.push(Reference::Network { target: target.clone(), names });
        }
        if let Some(driver) = log_driver {
            self.log_driver(driver);
        }
    }

    /// Reviews a network that a deployer creates.
    pub fn network(&mut self, spec: &NetworkSpec) {
        #[rustfmt::skip]
        let NetworkSpec {
            name, labels, driver, driver_opts, ipam: Ipam { subnets, options }, ipv6: _, internal: _, attachable: _,
            ingress, config_only, config_from, is_clusterwide,
        } = spec;
        self.owned(name, labels);
        let is_usual = |option: &String| [ENCRYPTED_OPTION, MTU_OPTION].contains(&option.as_str());
        let settings = [
            ("a driver other than overlay", *driver != NetworkDriver::Overlay || *is_clusterwide),
            ("driver options other than encrypted and the MTU", !driver_opts.keys().all(is_usual)),
            // A chosen subnet could cover the addresses of the nodes or of other networks.
            ("a subnet or other ipam settings", !subnets.is_empty() || !options.is_empty()),
            ("ingress", *ingress),
            ("config-only or config-from", *config_only || !config_from.is_empty()),
        ];
        for (field, _) in settings.into_iter().filter(|(_, is_used)| *is_used) {
            self.refuse(field.into(), "remove the setting, or let an admin create the network");
        }
    }

    /// Reviews the name and the labels of an object.
    pub fn owned(&mut self, name: &str, labels: &BTreeMap<String, String>) {
        self.need_prefix("the name", name);
        if labels.get(STACK_LABEL).is_none_or(|stack| stack != self.stack) {
            let advice = format!("set the label {STACK_LABEL}={}", self.stack);
            self.refuse("a missing or different stack label".into(), advice);
        }
    }

    fn container(&mut self, container: &ContainerSpec) {
        #[rustfmt::skip]
        let ContainerSpec {
            image: _, labels, command: _, args: _, env: _, hostname: _, dir: _, user: _, groups: _, privileges, tty: _,
            open_stdin: _, read_only: _, stop_signal: _, stop_grace: _, healthcheck: _, mounts, hosts: _, dns: _,
            init: _, sysctls, cap_add, cap_drop: _, ulimits, oom_score_adj, files, devices, host, hooks,
        } = container;
        self.inner_labels("container", labels);
        // Traefik itself can also read the labels of containers.
        self.traefik_labels(labels);
        self.privileges(privileges, *oom_score_adj);
        for (option, _) in host.settings().into_iter().filter(|(_, widens)| *widens) {
            // A profile can allow every call.
            let wanted = if option.starts_with("seccomp=") { "seccomp=unconfined".to_owned() } else { option.clone() };
            self.need(format!("security option {option:?}"), &Allowed::SecurityOption(wanted));
        }
        if hooks.iter().any(|hook| hook.is_privileged) {
            self.need("a privileged hook".to_owned(), &Allowed::SecurityOption("privileged".into()));
        }
        for other in host.volumes_from.iter().chain([&host.leader]).filter(|name| !name.is_empty()) {
            self.need_prefix("a sidecar of", other);
        }
        mounts.iter().for_each(|mount| self.mount(mount));
        for name in sysctls.keys().filter(|name| !SAFE_SYSCTLS.contains(&name.as_str())) {
            self.need(format!("sysctl {name:?}"), &Allowed::Sysctl(name.clone()));
        }
        if !self.allows(&Allowed::Capability("ALL".into())) {
            for name in cap_add.iter().filter(|name| !DEFAULT_CAPABILITIES.contains(&name.as_str())) {
                self.need(format!("cap-add {name:?}"), &Allowed::Capability(name.clone()));
            }
        }
        for ulimit in ulimits.iter().filter(|ulimit| !matches!(ulimit.name.as_str(), "nofile" | "nproc")) {
            self.need(format!("ulimit {:?}", ulimit.name), &Allowed::Ulimit(ulimit.name.clone()));
        }
        for FileRef {
            kind,
            source,
            id,
            version: _,
            target: _,
            uid: _,
            gid: _,
            mode: _,
            on_update: _,
            is_archive: _,
            fills: _,
            env: _,
            original,
        } in files
        {
            if let Some(original) = original {
                let (source, read_only) = (original.path.clone(), !original.is_writable);
                self.mount(&crate::spec::Mount {
                    kind: crate::spec::MountKind::Bind,
                    source,
                    read_only,
                    ..Default::default()
                });
            }
            self.references.push(Reference::Payload { kind: *kind, id: *id, name: source.clone() });
        }
        for text in devices {
            let wanted = match Device::read(text) {
                Ok(Device::Cdi { class, name: _ }) if self.allows_class(class) => continue,
                Ok(Device::Path { source, target: _, access: _ }) => {
                    validate::container_path(source).unwrap_or_else(|| source.to_owned())
                }
                Ok(Device::Cdi { .. }) | Err(_) => text.clone(),
            };
            self.need(format!("device {text:?}"), &Allowed::Device(wanted));
        }
    }

    /// Refuses another stack's label on a container or volume, because lists and logs are filtered by it.
    fn inner_labels(&mut self, kind: &str, labels: &BTreeMap<String, String>) {
        if let Some(other) = labels.get(STACK_LABEL).filter(|stack| *stack != self.stack) {
            self.refuse(format!("{kind} label {STACK_LABEL}={other:?}"), "remove the label");
        }
    }

    fn allows_class(&self, class: &str) -> bool {
        [class.to_owned(), format!("{class}={}", device::ALL)].into_iter().any(|all| self.allows(&Allowed::Device(all)))
    }

    fn privileges(&mut self, privileges: &Privileges, oom_score_adj: i32) {
        let Privileges { no_new_privileges: _, seccomp_unconfined, selinux_disabled: _, apparmor, shares_users } =
            privileges;
        let covers_score = |allowed: &Allowed| {
            let Allowed::SecurityOption(option) = allowed else { return false };
            let lowest = option.strip_prefix("oom-score-adj=").and_then(|lowest| lowest.parse::<i32>().ok());
            lowest.is_some_and(|lowest| lowest <= oom_score_adj)
        };
        let is_too_low = oom_score_adj < 0 && !self.allowed.iter().any(covers_score);
        let options = [
            seccomp_unconfined.then(|| "seccomp=unconfined".to_owned()),
            (!apparmor.is_empty()).then(|| format!("apparmor={apparmor}")),
            shares_users.then(|| "userns=host".to_owned()),
            is_too_low.then(|| format!("oom-score-adj={oom_score_adj}")),
        ];
        for option in options.into_iter().flatten() {
            self.need(format!("security option {option:?}"), &Allowed::SecurityOption(option));
        }
    }

    fn port(&mut self, port: &PortConfig) {
        let PortConfig { protocol: _, target: _, published, mode: _, address: _, range } = *port;
        let fixed = (published != 0).then_some(PortRange { first: published, last: published });
        let Some(wanted) = fixed.or(range) else { return };
        let contains = |all: &PortRange| all.first <= wanted.first && wanted.last <= all.last;
        if !self.allowed.iter().any(|allowed| matches!(allowed, Allowed::Ports(all) if contains(all))) {
            self.need(format!("published port {port}"), &Allowed::Ports(wanted));
        }
    }

    fn port_access(&mut self, PortAccess { allow, sites: _ }: &PortAccess) {
        let granted = self.allowed.iter().filter_map(|allowed| match allowed {
            Allowed::PortClients(clients) => Some(*clients),
            _ => None,
        });
        let admitted: Vec<Clients> = self.port_allow.iter().copied().chain(granted).collect();
        let has_default = !self.port_allow.is_empty();
        for rule in allow.iter().filter(|rule| has_default && !rule.clients.is_within(&admitted)) {
            self.need(
                format!("port-allow {rule}, which exceeds the cluster's default"),
                &Allowed::PortClients(rule.clients),
            );
        }
    }

    fn log_driver(&mut self, LogDriver { name, options }: &LogDriver) {
        match name.as_str() {
            "json-file" | "local" | "none" => {}
            // Without a name, the options could send the node's own driver to any socket.
            "" => {
                for option in options.keys().filter(|option| !log::is_local_option(option)) {
                    self.refuse(format!("log-opt {option:?} for the node's log driver"), "name the log driver");
                }
            }
            _ => self.need(format!("log driver {name:?}"), &Allowed::LogDriver(name.clone())),
        }
    }
}

#[cfg(test)]
mod tests;
