//! Services of a stack that was deployed with `--compose`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{
    ANONYMOUS_LABEL, FailureAction, MountKind, NetworkAttachment, RestartCondition, STACK_LABEL, ServiceSpec,
    UpdateOrder,
};
use crate::NodeId;
use crate::network::Addresses;
use crate::standalone::wanted_addresses;
use crate::task::Slot;

/// Label of such a service. Its value is the id of the stack's home, which managers copy from the stack's record.
pub const COMPOSE_LABEL: &str = "rswarm.stack.compose";
/// Label with a container's own id, which a node shows where that is not the id of the container's task.
pub const CONTAINER_LABEL: &str = "rswarm.container.id";
/// Label of a container that runs an item of `pre_start`. Its value is [`PRE_START`].
pub const HOOK_LABEL: &str = "com.docker.compose.hook";
pub const PRE_START: &str = "pre_start";
/// The release of Compose whose commands and labels rswarm has. Install scripts compare it with their minimum.
pub const COMPOSE_VERSION: &str = "2.40.0";
/// Maximum number of ports that `expose` shows for a container.
pub const EXPOSED_MAX: usize = 1_000;
/// Name of the outermost entry in the archive of a project's file or folder.
pub const ARCHIVE_ROOT: &str = "item";
/// Paths of Docker's socket.
pub const DOCKER_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The settings of a compose file that change no task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ComposeService {
    /// The service's name in the files; empty = [`ServiceSpec::name_in_stack`].
    pub key: String,
    /// Empty = Compose's default.
    pub container_name: String,
    /// The service restarts when a deploy replaces the tasks of one of these services.
    pub restarts_with: Vec<String>,
    /// The ports of `expose`, such as `80/tcp`. They open nothing, but proxies choose a port from them.
    pub exposed: Vec<String>,
    /// The files ask for neither replicas nor placement. Since level 8, like the next field.
    pub is_single: bool,
    /// A single service's files have no restart policy, so its program runs once for each `up`.
    pub runs_once: bool,
}

impl ServiceSpec {
    #[must_use]
    pub fn is_compose(&self) -> bool {
        self.labels.contains_key(COMPOSE_LABEL)
    }

    /// Returns whether the service is one container on one host, as in Compose.
    #[must_use]
    pub fn is_single(&self) -> bool {
        self.compose.as_ref().is_some_and(|own| own.is_single) && self.tasks_at_most() <= 1
    }

    /// Returns the resources that the scheduler books for a task. As under Compose, a single service books none.
    #[must_use]
    pub fn booked(&self) -> super::Resources {
        if self.is_single() { super::Resources::default() } else { self.task.resources }
    }

    /// Returns whether a failure of the program ends the container. Its restart policy then only covers the failures
    /// of its host and its health check.
    #[must_use]
    pub fn runs_once(&self) -> bool {
        self.compose.as_ref().is_some_and(|own| own.runs_once)
            && self.task.restart.condition == RestartCondition::OnFailure
    }

    /// Returns the project's home, if the published ports open only there and on the nodes that run the service.
    #[must_use]
    pub fn port_home(&self) -> Option<NodeId> {
        let is_limited =
            self.compose.as_ref().is_some_and(|own| own.is_single) && self.endpoint.access.sites.is_empty();
        Some(self.labels.get(COMPOSE_LABEL).filter(|_| is_limited)?.parse().unwrap_or_default())
    }

    /// Returns the service's name in the stack's files.
    #[must_use]
    pub fn key(&self) -> &str {
        self.compose.as_ref().map(|own| own.key.as_str()).filter(|key| !key.is_empty()).unwrap_or(self.name_in_stack())
    }

    /// Returns the key of the service whose `pre_start` this job runs.
    #[must_use]
    pub fn hook_owner(&self) -> Option<&str> {
        let is_hook = self.is_compose() && self.task.container.labels.contains_key(HOOK_LABEL);
        is_hook.then(|| owner_of_hook(self.key()))?
    }

    /// Returns whether a stopped service can have containers that have never started.
    #[must_use]
    pub fn can_be_created(&self) -> bool {
        self.is_compose()
            && !self.mode.is_global()
            && !self.is_stateful
            && self.schedule.is_none()
            && !self.is_one_off()
    }

    /// Returns the ports of `expose`.
    #[must_use]
    pub fn exposed(&self) -> &[String] {
        self.compose.as_ref().map_or(&[], |own| &own.exposed)
    }

    /// Returns the name that Compose would give to the container in a slot, such as `shop-db-1`.
    #[must_use]
    pub fn container_name(&self, slot: Slot) -> String {
        let given = self.compose.as_ref().map(|own| &own.container_name).filter(|name| !name.is_empty());
        let start = self.container_prefix();
        match (given, slot) {
            (Some(name), Slot::Number(1)) => name.clone(),
            _ if self.is_one_off() => format!("{start}run-{}", self.name.rsplit('-').next().unwrap_or_default()),
            (_, Slot::Number(number)) => format!("{start}{number}"),
            (_, Slot::Node(node)) => format!("{start}{}", node.short()),
        }
    }

    /// Returns the start of the names that Compose gives to the containers, such as `shop-db-`.
    #[must_use]
    pub fn container_prefix(&self) -> String {
        format!("{}-{}-", self.stack().unwrap_or_default(), self.key())
    }

    /// Returns the labels by which programs find the containers of a compose project.
    #[must_use]
    pub fn compose_labels(&self, slot: Slot) -> Vec<(String, String)> {
        let Some(project) = self.stack().filter(|_| self.is_compose()) else { return Vec::new() };
        let number = if let Slot::Number(number) = slot { number } else { 1 };
        compose_labels(project, self.key(), number, self.is_one_off())
    }

    /// Returns whether a task that has never been healthy keeps running, because its first start may be slow. Users who
    /// ask for a rollback or for overlapping tasks rely on the failure.
    #[must_use]
    pub fn may_start_slowly(&self) -> bool {
        let rolls_back = self.update.is_some_and(|update| update.failure_action == FailureAction::Rollback);
        self.is_compose() && !rolls_back && !self.has_overlapping_tasks()
    }

    /// Returns whether started tasks get connections while none is healthy, and keep running if they cannot be restarted.
    #[must_use]
    pub fn serves_while_unhealthy(&self) -> bool {
        self.may_start_slowly() && !self.can_sleep()
    }

    /// Returns the constraint for the stack's home.
    #[must_use]
    pub fn home_constraint(&self) -> Option<String> {
        self.labels.get(COMPOSE_LABEL).map(|node| format!("node.id=={node}"))
    }

    /// Returns whether the tasks must run on the stack's home.
    #[must_use]
    pub fn is_at_home(&self) -> bool {
        self.home_constraint().is_some_and(|own| self.task.placement.constraints.contains(&own))
    }

    /// Returns the names of the home's bridge networks that the tasks join.
    pub fn home_bridges(&self) -> impl Iterator<Item = &str> {
        self.task.networks.iter().filter_map(|network| network.target.strip_prefix(crate::network::HOME_BRIDGE_PREFIX))
    }

    /// Returns the container outside the project whose network the tasks join.
    #[must_use]
    pub fn joined_container(&self) -> Option<&str> {
        self.task.networks.iter().find_map(|network| crate::host_access::joined_container(&network.target))
    }

    /// Names something that the tasks use of one particular host. `host_network` is the name or id of that network.
    #[must_use]
    pub fn host_need(&self, host_network: &str) -> Option<String> {
        let (container, host) = (&self.task.container, &self.task.container.host);
        let fixed = || container.mounts.iter().filter(|mount| !mount.is_time_zone() && mount.bind.volume.is_empty());
        let of_project = fixed().find(|mount| !mount.bind.project_path.is_empty());
        let paths = fixed().filter_map(|mount| match mount.kind {
            MountKind::Bind => Some(&mount.source),
            _ if mount.volume.options.get("type").is_some_and(|kind| kind == "tmpfs") => Some(&mount.source),
            _ => mount.volume.options.get("device").filter(|path| path.starts_with('/') && !path.starts_with("//")),
        });
        let devices = container.devices.iter().filter(|device| device.starts_with('/'));
        let path = of_project.map(|mount| &mount.source).into_iter().chain(paths).chain(devices).next();
        let port = self.endpoint.ports.iter().find(|port| port.address.is_some_and(|address| address.is_loopback()));
        let is_on_host = self.task.networks.iter().any(|network| network.target == host_network);
        let has_access = host.privileged || host.shares_pid || host.shares_ipc || !host.device_rules.is_empty();
        path.cloned()
            .or_else(|| is_on_host.then(|| "the host's network".to_owned()))
            .or_else(|| self.home_bridges().next().map(|name| format!("the bridge network {name}")))
            .or_else(|| self.joined_container().map(|name| format!("the network of container {name}")))
            .or_else(|| port.map(|port| format!("the port {port}")))
            .or_else(|| has_access.then(|| "the host's devices or processes".to_owned()))
    }

    /// Returns whether a new task may start while the one that it replaces still runs.
    #[must_use]
    pub fn has_overlapping_tasks(&self) -> bool {
        self.canary.is_some()
            || [self.update, self.rollback].iter().flatten().any(|one| one.order == UpdateOrder::StartFirst)
    }

    /// Returns the start of the names that a node gives to a slot's unnamed volumes, so that they outlive its tasks.
    /// `None` if each task has its own, because two tasks could run at once.
    #[must_use]
    pub fn unnamed_prefix(&self, slot: Slot) -> Option<String> {
        let keeps_them = self.is_compose() && !self.has_overlapping_tasks() && !self.is_one_off();
        keeps_them.then(|| format!("{}.{slot}.", self.name))
    }

    /// Returns whether the cluster records the service's unnamed volumes, and treats them like named ones.
    #[must_use]
    pub fn keeps_unnamed_volumes(&self) -> bool {
        self.is_compose() && !self.has_overlapping_tasks() && !self.mode.is_global() && !self.mode.is_job()
    }

    /// Returns the name of the unnamed volume at a path, as a template for all slots.
    #[must_use]
    pub fn unnamed_volume_at(&self, path: &str) -> String {
        format!("{}.{}.{}", self.name, super::data::SLOT, path_name(Path::new(path)))
    }

    /// Returns the service's name without that of its stack.
    #[must_use]
    pub fn name_in_stack(&self) -> &str {
        self.stack().and_then(|stack| self.name.strip_prefix(stack)?.strip_prefix('_')).unwrap_or(&self.name)
    }

    /// Returns the image's name without registry, owner and version, such as `postgres`.
    #[must_use]
    pub fn image_name(&self) -> &str {
        let last = self.task.container.image.rsplit('/').next().unwrap_or_default();
        last.split([':', '@']).next().unwrap_or_default()
    }

    /// Returns a text that is equal for services that run the same command of the same image, in any version.
    #[must_use]
    pub fn program(&self) -> String {
        let words = [&self.task.container.command[..], &self.task.container.args].concat();
        format!("{} {}", self.image_name(), short_hash(&words.join("\0")))
    }

    /// Returns the addresses that the only task must have on a network. Other services ignore that option.
    #[must_use]
    pub fn fixed_addresses(&self, network: &NetworkAttachment) -> Addresses {
        if self.is_compose() { wanted_addresses(&network.driver_opts) } else { Addresses::default() }
    }

    #[must_use]
    pub fn has_fixed_address(&self) -> bool {
        self.task.networks.iter().any(|network| !self.fixed_addresses(network).is_empty())
    }

    #[must_use]
    pub fn has_mac_address(&self) -> bool {
        self.task.networks.iter().any(|network| network.driver_opts.contains_key(crate::standalone::MAC_OPTION))
    }
}

/// Returns the key of the job that runs an item of a service's `pre_start`.
#[must_use]
pub fn hook_key(owner: &str, index: usize) -> String {
    format!("{owner}-{PRE_START}-{index}")
}

/// Reads a [`hook_key`].
#[must_use]
pub fn owner_of_hook(key: &str) -> Option<&str> {
    let (start, index) = key.rsplit_once('-')?;
    start.strip_suffix(PRE_START)?.strip_suffix('-').filter(|_| index.parse::<usize>().is_ok())
}

/// Returns the names of the image that a project's service builds if it has no `image`: Compose's, and that of Compose's
/// first version.
#[must_use]
pub fn built_image_names(project: &str, key: &str) -> [String; 2] {
    ['-', '_'].map(|separator| format!("{project}{separator}{key}").to_ascii_lowercase())
}

/// Returns Compose's labels for a container of this project and service.
#[must_use]
pub fn compose_labels(project: &str, key: &str, number: u64, is_one_off: bool) -> Vec<(String, String)> {
    let labels = [
        ("project", project),
        ("service", key),
        ("container-number", &number.to_string()),
        ("oneoff", if is_one_off { "True" } else { "False" }),
        // No file has this hash, so the stock Compose never reports that the project is up to date.
        ("config-hash", "rswarm"),
        ("version", COMPOSE_VERSION),
    ];
    labels.map(|(name, value)| compose_label(name, value)).into()
}

/// Returns Compose's labels for the folder of a container's project, and for the compose files in it.
#[must_use]
pub fn folder_labels(folder: &str, files: &[String]) -> BTreeMap<String, String> {
    let files = Vec::from_iter(files.iter().map(|file| Path::new(folder).join(file).display().to_string())).join(",");
    let labels = [("project.working_dir", folder), ("project.config_files", &files)];
    labels.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| compose_label(name, value)).collect()
}

/// Adds Compose's labels to those of a `volume` or a `network`, if it belongs to one of these projects. Nothing stores
/// them, so they count as no change.
pub fn add_compose_labels(kind: &str, name: &str, labels: &mut BTreeMap<String, String>, projects: &BTreeSet<String>) {
    let project = labels.get(STACK_LABEL).and_then(|stack| projects.get(stack));
    // Under Compose, a folder is no volume, and an unnamed volume has no labels.
    let is_unnamed = labels.contains_key(ANONYMOUS_LABEL) || unnamed_volume_owner(name).is_some();
    let is_declared = |project: &&String| !is_project_volume(project, name) && !is_unnamed;
    let Some(project) = project.filter(is_declared) else { return };
    let key = name.strip_prefix(&format!("{project}_")).unwrap_or(name);
    for (name, value) in [("project", project.as_str()), (kind, key), ("version", COMPOSE_VERSION)] {
        let (name, value) = compose_label(name, value);
        labels.entry(name).or_insert(value);
    }
}

/// Returns the service in the name of an unnamed volume, which is `SERVICE.SLOT.PATH`.
#[must_use]
pub fn unnamed_volume_owner(volume: &str) -> Option<&str> {
    let (service, rest) = volume.split_once('.')?;
    let (slot, _) = rest.split_once('.')?;
    (slot.parse::<u64>().is_ok() || slot.parse::<NodeId>().is_ok()).then_some(service)
}

fn compose_label(name: &str, value: &str) -> (String, String) {
    (format!("com.docker.compose.{name}"), value.to_owned())
}

/// Returns the volume that stands for a folder of a project, such as `./data`.
#[must_use]
pub fn folder_volume(stack: &str, path: &Path) -> String {
    format!("{stack}_folder.{}", path_name(path))
}

/// Returns the volume that stands for a single file of a project. The file is its entry [`ARCHIVE_ROOT`].
#[must_use]
pub fn file_volume(stack: &str, path: &Path) -> String {
    format!("{stack}_file.{}", path_name(path))
}

/// Returns whether [`folder_volume`] or [`file_volume`] has made this name.
#[must_use]
pub fn is_project_volume(stack: &str, name: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with("_folder.") || rest.starts_with("_file."))
}

/// Turns a path into a part of a name: `./data/db` becomes `data.db`. A hash keeps less regular paths apart.
#[must_use]
pub fn path_name(path: &Path) -> String {
    const LENGTH_MAX: usize = 100;
    let parts: Vec<_> =
        path.iter().filter(|part| *part != "." && *part != "/").map(|part| part.to_string_lossy()).collect();
    let (text, is_plain) = (parts.join("/"), |c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
    let name: String = text.chars().map(|c| if is_plain(c) { c } else { '.' }).take(LENGTH_MAX).collect();
    let is_regular = name.replace('.', "/") == text && name.ends_with(|c: char| c.is_ascii_alphanumeric());
    if is_regular { name } else { format!("{name}-{}", short_hash(&text)) }
}

/// Returns a text's 32-bit FNV-1a hash. It is part of stored names, and protects against no attacker.
#[must_use]
pub fn short_hash(text: &str) -> String {
    format!(
        "{:08x}",
        text.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
    )
}
