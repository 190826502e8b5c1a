//! The settings of objects in words, from which the audit log takes the changed fields.
//!
//! The texts become part of the replicated state, so a change in them needs a new feature level. The fields of
//! services are those of level 6; `changes.rs` adds all later settings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};

use super::audit::FieldChange;
use super::hide;
use crate::cluster::Cluster;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::payload::Payload;
use crate::sort::CollectExt;
use crate::spec::{Mount, NodeSpec, ServiceMode, ServiceSpec, UpdateConfig};
use crate::volume::VolumeSettings;

/// The settings of one object by name. The default stands for an object that does not exist.
#[derive(Debug, Default)]
pub struct Fields(BTreeMap<String, Value>);

#[derive(Debug, PartialEq, Eq)]
enum Value {
    Shown(String),
    /// The text is only compared.
    Hidden(String),
}

impl Fields {
    /// Returns the fields whose values differ in `after`, ordered by name.
    pub fn changes(&self, after: &Self, object: &str) -> Vec<FieldChange> {
        let names: BTreeSet<&String> = self.0.keys().chain(after.0.keys()).collect_tree();
        let text = |value: Option<&Value>| match value {
            Some(Value::Shown(text)) => Some(text.clone()),
            Some(Value::Hidden(_)) => None,
            None => Some(String::new()),
        };
        let change = |name: &String| {
            let (old, new) = (self.0.get(name), after.0.get(name));
            let (before, after) = (old != new).then(|| text(old).zip(text(new)).unwrap_or_default())?;
            Some(FieldChange { object: object.into(), field: name.clone(), before, after })
        };
        names.into_iter().filter_map(change).collect()
    }

    /// Returns the settings of two versions of a service, for [`Self::changes`]. Leaves out the parts that are the same
    /// in both. `network_name` returns the name for the id of a network.
    pub(super) fn of_services(
        old: &ServiceSpec,
        new: &ServiceSpec,
        network_name: &dyn Fn(&str) -> String,
        level: u32,
    ) -> [Self; 2] {
        let ServiceSpec { task, mode, autoscale, update, rollback, canary, endpoint, depends_on, schedule, .. } = old;
        let has_same_settings = (mode, autoscale, update) == (&new.mode, &new.autoscale, &new.update)
            && (rollback, canary, endpoint) == (&new.rollback, &new.canary, &new.endpoint)
            && (depends_on, schedule, &old.is_stateful) == (&new.depends_on, &new.schedule, &new.is_stateful)
            && (old.starts_in_parallel, old.priority) == (new.starts_in_parallel, new.priority);
        let has_same_task = *task == new.task;
        [(old, new), (new, old)].map(|(spec, other)| {
            let mut fields = if has_same_settings { Self::default() } else { Self::of_settings(spec) };
            fields.changed_labels("Label", &spec.labels, &other.labels, level);
            if !has_same_task {
                let (own, other) = (&spec.task.container.labels, &other.task.container.labels);
                fields.changed_labels("Container label", own, other, level);
                fields.networks(spec, network_name);
                fields.task(spec);
                fields.container(spec);
            }
            fields
        })
    }

    /// Returns the settings of a service outside its labels and its task.
    fn of_settings(spec: &ServiceSpec) -> Self {
        let mut fields = Self::default();
        fields.show("Mode", &spec.mode);
        fields.show("Autoscaling", &joined(&spec.autoscale));
        match spec.mode {
            ServiceMode::Replicated { replicas } => fields.show("Replicas", &replicas),
            ServiceMode::ReplicatedJob { completions, max_concurrent } => {
                fields.show("Replicas", &completions);
                fields.show("Concurrent tasks", &max_concurrent);
            }
            ServiceMode::Global | ServiceMode::GlobalJob => {}
        }
        fields.rollout("Update", spec.update);
        fields.rollout("Rollback", spec.rollback);
        fields.show("Canaries", &joined(spec.canary.as_ref().and_then(|_| hide::spec(spec).canary)));
        let selectors = spec.canary.iter().flat_map(|canary| canary.header.iter().chain(&canary.cookie));
        fields.options("Canary value of", &selectors.cloned().collect_tree());
        fields.show("Endpoint mode", &spec.endpoint.mode);
        fields.show("Affinity", &spec.endpoint.balance.affinity());
        fields.show("Preferred tasks", &spec.endpoint.balance.prefer());
        fields.show("Ports", &joined(&spec.endpoint.ports));
        fields.show("Allowed clients", &joined(&spec.endpoint.access.allow));
        fields.show("Sites of ports", &joined(&spec.endpoint.access.sites));
        let dependencies = spec.depends_on.iter().map(|other| format!("{} ({})", other.service, other.condition));
        fields.show("Depends on", &joined(dependencies));
        if let Some(schedule) = &spec.schedule {
            fields.show("Schedule", &schedule.cron);
            fields.show("Time zone", &schedule.time_zone);
            fields.show("Overlap", &schedule.overlap);
        }
        fields.show("Priority", &spec.priority);
        fields.switch("Stateful", spec.is_stateful);
        fields.switch("Parallel start", spec.starts_in_parallel);
        fields
    }

    pub fn of_node(node: &crate::node::Node) -> Self {
        let NodeSpec { name, labels, role, availability, control } = &node.spec;
        let mut fields = Self::default();
        fields.show("Name", name);
        fields.labels("Label", labels, labels);
        fields.show("Role", role);
        fields.show("Availability", availability);
        fields.show("Control", control);
        // Audit entries of clusters without sites must stay the same as those of older managers.
        if !node.site.is_empty() {
            fields.show("Site", &node.site);
        }
        if let Some(address) = &node.public_address {
            fields.show("Public address", address);
        }
        fields
    }

    pub fn of_payload(payload: &Payload, level: u32) -> Self {
        let mut fields = Self::default();
        fields.show("Version", &payload.latest());
        let mut shown = payload.spec.labels.clone();
        if level >= SAFE_DEFAULTS_LEVEL {
            hide::labels(&mut shown);
        }
        fields.labels("Label", &payload.spec.labels, &shown);
        fields
    }

    pub fn of_volume(settings: &VolumeSettings) -> Self {
        let VolumeSettings { drain, max_pause, backup, standby, failover, writers } = settings;
        let mut fields = Self::default();
        fields.show("Writers", &joined(writers));
        fields.show("On drain", &joined(drain));
        fields.show("Maximum pause", &joined(max_pause.map(|time| format!("{time:?}"))));
        fields.switch("Backups", backup.is_some());
        fields.show("Standby copies", &joined(standby.as_ref().map(|standby| standby.copies)));
        fields.switch("Automatic failover", failover.is_some());
        // The hooks of backups are commands, which may contain passwords.
        backup.iter().for_each(|backup| fields.hide("Backup settings", backup));
        standby.iter().for_each(|standby| fields.hide("Standby settings", standby));
        failover.iter().for_each(|failover| fields.hide("Failover settings", failover));
        fields
    }

    pub fn of_cluster(cluster: &Cluster) -> Self {
        let (mut fields, spec) = (Self::default(), &cluster.spec);
        fields.labels("Label", &spec.labels, &spec.labels);
        fields.show("Certificate expiry", &format_args!("{}h", spec.cert_expiry.as_secs() / 3_600));
        fields.show("Task history limit", &spec.task_history_limit);
        fields.show("Snapshot interval", &spec.snapshot_interval);
        fields.show("Log entries kept", &spec.entries_kept());
        fields.show("Heartbeat period", &format_args!("{:?}", spec.heartbeat_period()));
        fields.show("Moves per hour", &spec.moves_per_hour);
        fields.show("Allowed clients", &joined(&spec.traffic.port_allow));
        fields.switch("Encryption between public addresses", spec.traffic.encrypts_public);
        fields.show("Clean at", &spec.cleanup.clean_at.unwrap_or(crate::pressure::CleanupSpec::CLEAN_AT));
        fields.show("Keep logs", &crate::parse::format_duration(spec.cleanup.log_age()));
        fields.switch("Autolock", spec.autolock);
        fields.hide("Unlock key", &cluster.unlock_key.map(|key| key.0));
        fields.show("Secret for alerts", &spec.notify.secret);
        fields.show("Format of alerts", &spec.notify.format);
        fields.show("Delay of alerts", &format_args!("{:?}", spec.notify.delay()));
        fields.show("Ignored alerts", &joined(&spec.notify.ignored));
        fields.switch("Edge", !spec.edge.is_off);
        fields.show("Edge constraints", &joined(&spec.edge.constraints));
        fields.switch("Traefik's labels", spec.edge.reads_traefik_labels);
        fields.show("Trusted proxies", &joined(&spec.edge.trusted));
        fields.options("Edge rule", &spec.edge.rules);
        fields.hide("ACME settings", &spec.edge.acme);
        fields.show("Dashboard domain", &spec.ui.domain);
        fields.show("Dashboard certificate", &spec.ui.tls);
        fields.show("OIDC issuer", &spec.ui.oidc_issuer);
        fields.show("OIDC client id", &spec.ui.oidc_client_id);
        fields.hide("OIDC client secret", &spec.ui.oidc_secret);
        fields.show("OIDC groups claim", &spec.ui.oidc_groups_claim);
        fields.show("OIDC scopes", &joined(&spec.ui.oidc_scopes));
        fields
    }

    fn networks(&mut self, spec: &ServiceSpec, network_name: &dyn Fn(&str) -> String) {
        let networks = &spec.task.networks;
        for network in networks {
            let name = network_name(&network.target);
            self.show(&format!("Aliases in {name}"), &joined(&network.aliases));
            self.options(&format!("Network {name} option"), &network.driver_opts);
        }
        self.show("Networks", &joined(networks.iter().map(|network| network_name(&network.target))));
    }

    fn task(&mut self, spec: &ServiceSpec) {
        let task = &spec.task;
        let (resources, restart, placement) = (&task.resources, &task.restart, &task.placement);
        self.amount("CPU limit", resources.limit_cpu.0, &resources.limit_cpu);
        self.amount("Memory limit", resources.limit_memory.0, &resources.limit_memory);
        self.amount("Reserved CPUs", resources.reserve_cpu.0, &resources.reserve_cpu);
        self.amount("Reserved memory", resources.reserve_memory.0, &resources.reserve_memory);
        self.amount("Process limit", resources.limit_pids, &resources.limit_pids);
        self.show("Swap limit", &joined(resources.limit_swap));
        self.show("Swappiness", &joined(resources.swappiness));
        task.generic_resources.iter().for_each(|(kind, count)| self.show(&format!("Reserved {kind}"), count));
        self.show("Restart condition", &restart.condition);
        self.show("Restart delay", &format_args!("{:?}", restart.delay));
        self.amount("Restart attempts", restart.max_attempts, &restart.max_attempts);
        self.show("Restart window", &format_args!("{:?}", restart.window));
        self.show("Constraints", &joined(&placement.constraints));
        self.show("Preferences", &joined(placement.preferences.iter().map(|preference| &preference.descriptor)));
        self.amount("Replicas per node", placement.max_replicas_per_node, &placement.max_replicas_per_node);
        self.show("Wait for volumes", &joined(placement.volume_wait.map(|time| format!("{time:?}"))));
        if let Some(driver) = &task.log_driver {
            self.show("Log driver", &driver.name);
            self.options("Log option", &driver.options);
        }
        self.show("Forced restarts", &task.force_update);
    }

    fn container(&mut self, spec: &ServiceSpec) {
        let container = &spec.task.container;
        self.show("Image", &container.image);
        self.hide("Entrypoint", &container.command);
        self.hide("Arguments", &container.args);
        self.hide("Health check", &container.healthcheck);
        for variable in &container.env {
            let name = variable.split_once('=').map_or(variable.as_str(), |(name, _)| name);
            self.hide(&format!("Variable {name}"), variable);
        }
        self.show("Host name", &container.hostname);
        self.show("Working directory", &container.dir);
        self.show("User", &container.user);
        self.show("Groups", &joined(&container.groups));
        self.switch("No new privileges", container.privileges.no_new_privileges);
        self.switch("Seccomp", !container.privileges.seccomp_unconfined);
        self.switch("SELinux labels", !container.privileges.selinux_disabled);
        self.show("AppArmor profile", &container.privileges.apparmor);
        self.switch("Users of the host", container.privileges.shares_users);
        self.switch("Read-only root", container.read_only);
        self.show("Stop signal", &container.stop_signal);
        self.show("Stop grace period", &joined(container.stop_grace.map(|time| format!("{time:?}"))));
        container.mounts.iter().for_each(|mount| self.mount(mount));
        self.show("Hosts", &joined(container.hosts.iter().map(|host| format!("{}={}", host.name, host.address))));
        self.show("DNS servers", &joined(&container.dns.nameservers));
        self.show("DNS search", &joined(&container.dns.search));
        self.labels("Sysctl", &container.sysctls, &container.sysctls);
        self.show("Added capabilities", &joined(&container.cap_add));
        self.show("Dropped capabilities", &joined(&container.cap_drop));
        for limit in &container.ulimits {
            self.show(&format!("Ulimit {}", limit.name), &format_args!("{}:{}", limit.soft, limit.hard));
        }
        self.show("OOM score", &container.oom_score_adj);
        self.show("Host options", &joined(container.host.words()));
        self.show("Devices", &joined(&container.devices));
        for file in &container.files {
            let source = format!("{} {}, version {}", file.kind, file.source, file.version);
            self.show(
                &format!("File {}", file.updated_path().map_or_else(|| file.path().to_string(), str::to_owned)),
                &source,
            );
        }
    }

    fn mount(&mut self, mount: &Mount) {
        let kind = mount.kind.to_string();
        let words = [kind.as_str(), mount.source.as_str(), if mount.read_only { "read-only" } else { "" }];
        let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
        self.show(&format!("Mount {}", mount.target), &words.join(" "));
        self.show(&format!("Mount {} driver", mount.target), &mount.volume.driver);
        self.options(&format!("Mount {} option", mount.target), &mount.volume.options);
    }

    fn rollout(&mut self, kind: &str, config: Option<UpdateConfig>) {
        let config = config.unwrap_or_default();
        self.show(&format!("{kind} parallelism"), &config.parallelism);
        self.show(&format!("{kind} delay"), &format_args!("{:?}", config.delay));
        self.show(&format!("{kind} failure action"), &config.failure_action);
        self.show(&format!("{kind} monitor"), &format_args!("{:?}", config.monitor));
        self.show(&format!("{kind} failure ratio"), &config.max_failure_ratio);
        self.show(&format!("{kind} order"), &config.order);
        self.show(&format!("{kind} deadline"), &format_args!("{:?}", config.progress_deadline));
    }

    /// Adds the labels that differ in `other`.
    fn changed_labels(
        &mut self,
        kind: &str,
        labels: &BTreeMap<String, String>,
        other: &BTreeMap<String, String>,
        level: u32,
    ) {
        for (key, text) in labels.iter().filter(|(key, text)| other.get(*key) != Some(text)) {
            let mut shown = text.clone();
            if level >= SAFE_DEFAULTS_LEVEL || hide::is_public_label(key) || is_hidden_below_level_8(key, text) {
                hide::label(key, &mut shown);
            }
            let value = if shown == *text { Value::Shown(shown) } else { Value::Hidden(text.clone()) };
            self.0.insert(format!("{kind} {key}"), value);
        }
    }

    /// Adds one field for each label. `shown` contains the labels as viewers get them.
    fn labels(&mut self, kind: &str, labels: &BTreeMap<String, String>, shown: &BTreeMap<String, String>) {
        for (key, text) in labels {
            let value =
                if shown.get(key) == Some(text) { Value::Shown(text.clone()) } else { Value::Hidden(text.clone()) };
            self.0.insert(format!("{kind} {key}"), value);
        }
    }

    fn options(&mut self, kind: &str, options: &BTreeMap<String, String>) {
        self.labels(kind, options, &BTreeMap::new());
    }

    fn switch(&mut self, name: &str, is_on: bool) {
        // An absent field means "off", so that a new object lists only what is on.
        if is_on {
            self.show(name, &"on");
        }
    }

    /// Adds a limit or reservation, for which 0 means none.
    fn amount(&mut self, name: &str, number: u64, value: &dyn Display) {
        if number > 0 {
            self.show(name, value);
        }
    }

    fn show(&mut self, name: &str, value: &dyn Display) {
        let text = value.to_string();
        if !text.is_empty() {
            self.0.insert(name.into(), Value::Shown(text));
        }
    }

    fn hide(&mut self, name: &str, value: &dyn Debug) {
        self.0.insert(name.into(), Value::Hidden(format!("{value:?}")));
    }
}

/// Returns the items, separated by commas.
pub fn joined(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Returns whether the entries below feature level 8 lack a label's value. The list is closed: only replays need it.
fn is_hidden_below_level_8(key: &str, value: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let parts = [".users", ".auth.basic", ".customrequestheaders", ".plugin.", ".healthcheck.headers", ".tls.key"];
    let named = key.strip_prefix("traefik.http.").and_then(|rest| rest.split_once('.')).map_or(&*key, |(_, rest)| rest);
    key.starts_with("traefik.")
        && match key.ends_with(".address") {
            true => hide::hidden_url(value) != value,
            false => parts.iter().any(|part| named.contains(part)),
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_mount;
    use crate::spec::{Healthcheck, LogDriver, NetworkAttachment};
    use crate::units::Bytes;

    fn lines(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
        let [before, after] = Fields::of_services(before, after, &|id| format!("net-{id}"), SAFE_DEFAULTS_LEVEL);
        let line = |change: &FieldChange| format!("{}: {} -> {}", change.field, change.before, change.after);
        before.changes(&after, "").iter().map(line).collect()
    }

    #[test]
    fn only_changed_fields_are_listed_with_their_units() {
        let mut before = ServiceSpec::default();
        before.task.container.image = "web:1".into();
        before.task.resources.reserve_memory = Bytes(512 << 20);
        before.labels.insert("team".into(), "shop".into());
        assert_eq!(lines(&before, &before), [""; 0]);
        let mut after = ServiceSpec { mode: ServiceMode::Replicated { replicas: 4 }, ..ServiceSpec::default() };
        after.update = Some(UpdateConfig::default());
        after.task.container.image = "web:2".into();
        after.task.container.mounts = vec![parse_mount("type=bind,src=/etc,dst=/host,readonly").unwrap()];
        after.task.resources.reserve_memory = Bytes(2 << 30);
        after.task.networks = vec![NetworkAttachment { target: "7".into(), ..NetworkAttachment::default() }];
        let expected = [
            "Image: web:1 -> web:2",
            "Label team:  -> ",
            "Mount /host:  -> bind /etc read-only",
            "Networks:  -> net-7",
            "Replicas: 1 -> 4",
            "Reserved memory: 512MiB -> 2GiB",
        ];
        assert_eq!(lines(&before, &after), expected);
    }

    #[test]
    fn a_change_in_only_one_part_is_listed() {
        let check = |change: &dyn Fn(&mut ServiceSpec), expected: &str| {
            let mut after = ServiceSpec::default();
            change(&mut after);
            assert_eq!(lines(&ServiceSpec::default(), &after), [expected]);
        };
        check(&|spec| spec.labels = BTreeMap::from([("a".into(), "1".into())]), "Label a:  -> ");
        check(&|spec| spec.is_stateful = true, "Stateful:  -> on");
        check(&|spec| spec.task.container.image = "web".into(), "Image:  -> web");
    }

    #[test]
    fn hidden_values_are_reported_as_changed_and_never_shown() {
        let planted = |password: &str| {
            let mut spec = ServiceSpec { as_given: password.into(), ..ServiceSpec::default() };
            let options = BTreeMap::from([("o".to_owned(), password.to_owned())]);
            let container = &mut spec.task.container;
            container.env = vec![format!("PASSWORD={password}"), "SAME=1".into()];
            container.command = vec![password.into()];
            container.args = vec![password.into()];
            container.healthcheck = Some(Healthcheck { test: vec![password.into()], ..Healthcheck::default() });
            container.mounts = vec![parse_mount("src=data,dst=/data").unwrap()];
            container.mounts[0].volume.options = options.clone();
            spec.task.log_driver = Some(LogDriver { name: "splunk".into(), options });
            spec
        };
        let names =
            ["Arguments", "Entrypoint", "Health check", "Log option o", "Mount /data option o", "Variable PASSWORD"];
        assert_eq!(lines(&planted("hunter1"), &planted("hunter2")), names.map(|name| format!("{name}:  -> ")));
        let (none, some) = (ServiceSpec::default(), planted("hunter2"));
        let text = [lines(&none, &some), lines(&some, &none)].concat().join("\n");
        assert!(text.contains("Variable SAME") && !text.contains("hunter"), "{text}");
    }
}
