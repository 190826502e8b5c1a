//! Feature levels: which features a cluster can use while its nodes run different versions.
//!
//! A cluster works at the highest level that all its nodes support. The leader raises the level as soon as every node
//! supports the next one, and never lowers it. Nodes that do not support the current level cannot join.
//!
//! Everything that a version stores or does differently from the previous release belongs to a new level:
//!
//! - **A new field or command** is declared in [`Body::needs_level`]. Until the cluster reaches that level, managers
//!   refuse proposals that use it and name the missing level. Managers also leave such fields out of their own
//!   proposals. The default value of a new field must mean what the previous release did.
//! - **A change in `apply` that gives a different state for the same entry** depends on `State::level()`. Below the new
//!   level, `apply` works as before, because managers of both versions apply the same log.
//! - **A new message between two nodes** is sent only if the receiver's description contains the level. The previous
//!   release closes the session when it receives an unknown message.
//! - **A new level** gets an entry in `VERSIONS`, once per release.

use crate::Refusal;
use crate::command::{Body, Change, StackChange};
use crate::constraint::Spread;
use crate::edge::certificate::EdgeChange;
use crate::edge::domain;
use crate::edge::rule::Rule;
use crate::edge::settings::EdgeSpec;
use crate::follow::GitOption;
use crate::limits::FEATURE_LEVEL;
use crate::network::DEFAULT_BRIDGE;
use crate::node::Node;
use crate::spec::{
    BindOptions, ClusterSpec, ContainerSpec, EndpointSpec, FailureAction, HostAddress, HostEntry, Mount, Placement,
    PortConfig, Privileges, Resources, ServiceSpec, SpreadPreference, TaskSpec, TmpfsOptions, UpdateConfig,
    VolumeOptions,
};
use crate::template;
use crate::volume::VolumeChange;

/// First version that supports each level, starting with level 1.
const VERSIONS: [&str; FEATURE_LEVEL as usize] =
    ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"];

/// The previous release's level, and the lowest one at which a cluster works. Managers raise stored data from below it.
pub const FLOOR: u32 = FEATURE_LEVEL - 1;

/// Feature level from which fixed rules keep data with its task, ports narrow and values private.
pub const SAFE_DEFAULTS_LEVEL: u32 = 8;
/// Feature level of a booting cluster that waits for its hosts.
pub const AWAITED_LEVEL: u32 = 7;
/// Feature level of nodes that check folders, disks and images before a change.
pub const PREFLIGHT_LEVEL: u32 = 7;
/// Feature level at which the settings that rswarm has generated for a service lock no stack.
pub const GENERATED_LEVEL: u32 = 7;
/// Feature level at which a service keeps an unnamed volume whose `VOLUME` a new image has dropped.
pub const DROPPED_VOLUME_LEVEL: u32 = 7;
/// Feature level of nodes that can check their links without their containers.
pub const LINKS_LEVEL: u32 = 7;
/// Feature level at which the audit log and the history of a stack name all changed settings.
pub const SETTINGS_LEVEL: u32 = 7;
/// Feature level at which tasks, updates and nodes record the kinds of their messages.
pub const KINDS_LEVEL: u32 = 7;
/// Feature level at which an uploaded project can choose the sites of its ports.
pub const UPLOAD_SITES_LEVEL: u32 = 7;
/// Feature level from which a project's container outlives its tasks, boots without managers and returns to its home.
pub const HOME_LEVEL: u32 = 7;
/// Feature level at which a project's containers show its folder, its files and its exposed ports.
pub const PROJECT_LABELS_LEVEL: u32 = 7;
/// Feature level at which a project's deploy can replace networks, and choose how long replaced containers may stop.
pub const REPLACE_LEVEL: u32 = 7;
/// Feature level from which a stack's groups are backed up in rounds, and large items are read where they are.
pub const ROUND_LEVEL: u32 = 7;
/// Feature level from which the managers finish a stack's restores and moves, and folders return to their paths.
pub const OPERATION_LEVEL: u32 = 7;
/// Feature level of nodes that record their disk and the owners of their ports for the next boot.
pub const BOOT_LEVEL: u32 = 6;
/// Level from which stacks and the data of services have records, and tasks pass the gate.
pub const RECORD_LEVEL: u32 = 6;

/// Level from which published ports have lists and sites, and the ingress network can get another subnet.
pub const PORTS_LEVEL: u32 = 6;
/// Level from which a name for local networks, such as `nas.lan`, answers only clients in such networks.
pub const LAN_NAMES_LEVEL: u32 = 6;
/// Level from which a node proves its site after each move, and nodes of one site can use the tunnels.
pub const PROOF_LEVEL: u32 = 6;
/// Level from which a node restarts its pinned tasks without managers.
pub const PINNED_LEVEL: u32 = 6;
/// Level from which nodes report shortages, clean their disks and keep a history, and services have priorities.
pub const PRESSURE_LEVEL: u32 = 6;

/// Level from which services can be stopped, run one-off jobs, and have Compose's names.
pub const COMMANDS_LEVEL: u32 = 6;

/// Level from which the cluster records what tags mean, and an automatic update is a deploy of its stack.
pub const TAGS_LEVEL: u32 = 6;
/// Level from which nodes get an image before an update stops their tasks, and a site downloads each layer once.
pub const FETCH_LEVEL: u32 = 6;
/// Level from which a followed stack records its branch, and the content of its folders in the repository.
pub const COMMITS_LEVEL: u32 = 6;

/// Level from which a project's folders and data files can belong to a group of volumes.
pub const IN_PLACE_LEVEL: u32 = 6;
/// Level from which the mark of a group of volumes names its cluster.
pub const MARK_CLUSTER_LEVEL: u32 = 6;
/// Level from which the node with a backup delivers its data to another node that restores it.
pub const DELIVERY_LEVEL: u32 = 6;
/// Level from which a part of a group of volumes can be removed, and a group that splits off knows its last backup.
pub const SEPARATE_LEVEL: u32 = 6;

/// Level from which the cluster has users, tokens, roles and the audit log.
pub const ACCESS_LEVEL: u32 = 4;

/// Level from which users change their own passwords, OIDC users can be removed, and a login names its registries.
pub const TEAMS_LEVEL: u32 = 5;

/// Feature level of nodes that keep samples of their load.
pub const LOAD_LEVEL: u32 = 4;

/// Level from which a node asks managers about Compose projects, volumes on other nodes and ended slots.
pub const LOOKUP_LEVEL: u32 = 6;

/// Feature level of nodes that keep the writable layers of Compose's slots, and record the disks of bind mounts.
pub const KEPT_FILES_LEVEL: u32 = 6;

/// Level from which nodes report failing requests and closed ports.
pub const SYMPTOMS_LEVEL: u32 = 5;

/// Level from which the reports and sessions of many nodes share one log entry.
pub const BATCH_LEVEL: u32 = 4;
/// Level from which edges get their table as changes, and confirm it with only its version.
pub const EDGE_CHANGES_LEVEL: u32 = 4;

/// Level from which the cluster sends alerts.
pub const ALERTS_LEVEL: u32 = 4;

/// Level from which the cluster has secrets and configs.
pub const PAYLOADS_LEVEL: u32 = 2;

/// Level from which a command contains the hash of the client's request.
pub const ASKED_LEVEL: u32 = 2;

/// Feature level of nodes whose containers can be entered through a manager.
pub const ENTER_LEVEL: u32 = 2;

/// Feature level from which one request can name several logs.
pub const MERGED_LOGS_LEVEL: u32 = 2;

/// Feature level from which nodes send the details that log options select. On lower levels, the manager reads them
/// from the task's spec.
pub const LOG_DETAILS_LEVEL: u32 = 3;

/// Feature level of nodes that provide images to others.
pub const GIVE_LEVEL: u32 = 2;

/// Level from which nodes send the parts of images directly to each other.
pub const DIRECT_LEVEL: u32 = 4;
/// Feature level from which managers also store a spec's original form, if it came from a client of Docker's API.
pub const AS_GIVEN_LEVEL: u32 = 3;

/// Level from which the cluster has an edge, and labels with domains have a meaning.
pub const EDGE_LEVEL: u32 = 3;

/// Feature level from which edges compress, limit bodies, rewrite with regular expressions and keep an access log.
pub const EXTENDED_LEVEL: u32 = 4;

/// Feature level from which nodes end the connections to a node that stays down by themselves.
pub const SILENCE_LEVEL: u32 = 4;

/// Feature level from which the heartbeat period grows with the cluster, and of nodes that understand answers to their
/// heartbeats.
pub const HEARTBEAT_LEVEL: u32 = 4;

/// Level from which a joining node gets the cluster's settings for snapshots and the log.
pub const LOG_SETTINGS_LEVEL: u32 = 4;

/// Feature level from which nodes attach programs with tcx.
pub const TCX_LEVEL: u32 = 4;

/// Level from which nodes use eBPF programs for container networks.
pub const FAST_PATH_LEVEL: u32 = 3;

/// Level from which the record of a domain's certificate has its recent orders, and what its delay belongs to.
pub const ACME_LIMITS_LEVEL: u32 = 4;

/// Level from which node certificates use an OID that Go can parse.
pub const PORTABLE_OID_LEVEL: u32 = 4;

/// Feature level of nodes that can build, and serve the builds of other nodes.
pub const BUILD_LEVEL: u32 = 3;

/// Level from which a deploy keeps a secret or config that was updated by hand, unless the stack's file has changed.
pub const KEPT_PAYLOADS_LEVEL: u32 = 4;

/// Feature level of nodes whose builds can use caches in registries and folders.
pub const CACHE_LOCATION_LEVEL: u32 = 4;

/// Level from which nodes report when their images got their names, and keep copies of the images of services.
pub const IMAGE_NAMES_LEVEL: u32 = 4;

/// Level from which a replacement can keep the spec of its predecessor, and slots remember the last runs of jobs.
pub const HEALING_LEVEL: u32 = 4;

/// Level from which a task records why it replaces a running one.
pub const CAUSE_LEVEL: u32 = 5;

/// Level from which updates can start with canaries.
pub const CANARY_LEVEL: u32 = 4;

/// Level from which volumes can be managed, and a drain takes them along.
pub const VOLUMES_LEVEL: u32 = 4;

/// Level from which stacks have a history, and can be rolled back.
pub const HISTORY_LEVEL: u32 = 4;

/// Level from which a deploy can depend on the state that its plan saw.
pub const BASIS_LEVEL: u32 = 4;

/// Level from which services can scale automatically.
pub const AUTOSCALE_LEVEL: u32 = 4;

/// Level from which rollbacks skip unfinished updates, keep later changes, and run no job.
pub const ROLLBACK_LEVEL: u32 = 5;

/// Level from which a failed deploy returns to no version that still waits for its migration.
pub const MIGRATIONS_LEVEL: u32 = 6;

/// Level from which stateful replicas keep their addresses, and can start in parallel.
pub const REPLICAS_LEVEL: u32 = 5;

/// Level from which a sleeping service is updated like a running one.
pub const SLEEP_LEVEL: u32 = 5;

/// Level from which nodes know the stack of each service, and tasks prefer the names of their own stack.
pub const STACK_NAMES_LEVEL: u32 = 5;

/// Level from which stacks can have Compose's meaning, and services have all options of a container.
pub const COMPOSE_LEVEL: u32 = 5;
/// Level from which the cluster records where each volume is, and restores name their snapshot.
pub const DATA_LEVEL: u32 = 5;

/// Level from which a cluster can have several sites, and the port of the tunnels can change.
pub const SITES_LEVEL: u32 = 5;
/// The history keeps the files of deploys, stacks follow repositories, and services follow their images.
pub const SOURCES_LEVEL: u32 = 5;
/// Feature level of managers that know [`GitOption::FilesOfUp`].
pub const FILES_OF_UP_LEVEL: u32 = 6;

/// Log drivers and options that level 1 supports.
const LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];
const LOG_OPTIONS: [&str; 2] = ["max-file", "max-size"];

/// Returns the first version that supports `level`.
#[must_use]
pub fn version_of(level: u32) -> &'static str {
    let place = usize::try_from(level.max(1) - 1).unwrap_or(usize::MAX);
    VERSIONS.get(place).copied().unwrap_or("that the managers run")
}

/// Returns the highest level that this version and all given nodes support.
///
/// Ignores nodes that have never connected. If such a node turns out to be too old, its session is refused.
#[must_use]
pub fn common<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> u32 {
    let known = nodes.into_iter().map(|node| node.description.feature_range.1).filter(|level| *level > 0);
    known.min().unwrap_or(FEATURE_LEVEL).min(FEATURE_LEVEL)
}

/// Returns whether a node has connected before and does not support `level`.
#[must_use]
pub fn is_older(node: &Node, level: u32) -> bool {
    (1..level).contains(&node.description.feature_range.1)
}

/// Describes the nodes that do not support `level`, with their versions, for error messages.
#[must_use]
pub fn older<'a>(level: u32, nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    nodes.into_iter().filter(|node| is_older(node, level)).map(runs).collect()
}

/// Returns a refusal if one of the nodes does not support `level`.
#[must_use]
pub fn lacking<'a>(level: u32, nodes: impl IntoIterator<Item = &'a Node>) -> Option<Refusal> {
    let old = older(level, nodes);
    (!old.is_empty()).then(|| {
        Refusal::Unsupported(format!(
            "this needs version {} on every node (feature level {level}), but {}\n       \
             upgrade these nodes, or remove them if they no longer exist: rswarm node rm",
            version_of(level),
            old.join(", "),
        ))
    })
}

fn runs(node: &Node) -> String {
    let description = &node.description;
    format!(
        "{} runs {} (feature level {})",
        node.display_name(),
        description.engine_version,
        description.feature_range.1
    )
}

/// Checks whether a node that supports levels up to `known` can join a cluster at `level`.
///
/// # Errors
/// Returns [`Refusal::Unsupported`] if the node is too old.
pub fn admit(known: u32, level: u32) -> Result<(), Refusal> {
    if known >= level {
        return Ok(());
    }
    Err(Refusal::Unsupported(format!(
        "this cluster uses feature level {level}, but this node's daemon only supports level {known}\n       \
         install rswarm {} or newer on this node, and start the daemon without --feature-level",
        version_of(level),
    )))
}

impl Body {
    /// Returns the lowest feature level at which every manager applies this body correctly.
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        match self {
            Self::Init { cluster, .. } => cluster.feature_level.max(cluster.spec.needs_level()),
            Self::UpdateCluster { spec, .. } => spec.needs_level(),
            Self::SetNodeState { is_awaited: true, .. } => AWAITED_LEVEL,
            Self::SetNodeState { is_left_behind: true, .. } => KINDS_LEVEL,
            Self::SetAlerts(_) => ALERTS_LEVEL,
            Self::EditStack(edit) if !edit.files.is_empty() => HOME_LEVEL,
            Self::EditStack(_) => RECORD_LEVEL,
            Self::RecordPull(_) => TAGS_LEVEL,
            Self::ForgetImages { .. } => HOME_LEVEL,
            Self::ReportFollow(report) if !report.reference.is_empty() || !report.plan.is_empty() => COMMITS_LEVEL,
            Self::Follow(change) if change.once.as_ref().is_some_and(|once| !once.keep_data.is_empty()) => {
                SAFE_DEFAULTS_LEVEL
            }
            Self::Follow(change) if change.once.is_some() => RECORD_LEVEL,
            Self::Volume(change) if change.needs_level() >= ROUND_LEVEL => change.needs_level(),
            Self::Reconcile(changes)
                if changes.iter().any(|c| matches!(c, Change::Volume(v) if v.needs_level() >= ROUND_LEVEL)) =>
            {
                ROUND_LEVEL
            }
            Self::Volume(change) if matches!(&**change, VolumeChange::SetTarget(own) if own.is_default) => RECORD_LEVEL,
            Self::UpdateService { accept_data, .. } if !accept_data.is_empty() => RECORD_LEVEL,
            Self::RollBackStack(rollback) if !rollback.accept_data.is_empty() => RECORD_LEVEL,
            Self::RollBackStack(rollback) if rollback.with_data || !rollback.skipped_volumes.is_empty() => RECORD_LEVEL,
            Self::Reconcile(changes) if changes.iter().any(|c| matches!(c, Change::RemoveOneOff { .. })) => {
                COMMANDS_LEVEL
            }
            Self::SetSite(change) if change.doubt.is_some() || change.is_proved => PROOF_LEVEL,
            Self::SetSite(_) => SITES_LEVEL,
            Self::Follow(change) if change.spec.iter().any(|spec| spec.flags.contains(&GitOption::FilesOfUp)) => {
                FILES_OF_UP_LEVEL
            }
            Self::Follow(_) | Self::ReportFollow(_) | Self::ReportImage(_) => SOURCES_LEVEL,
            Self::Batch(_) => BATCH_LEVEL,
            Self::SetEdgeVersion { .. } => EDGE_CHANGES_LEVEL,
            Self::UpdateService { revision: 1.., .. } => 2,
            Self::CreateService { spec, .. } | Self::UpdateService { spec, .. } => spec.needs_level(),
            Self::PromoteService { .. } => CANARY_LEVEL,
            Self::Volume(change) if matches!(&**change, VolumeChange::SetPolicy(own) if own.settings.needs_level() == DATA_LEVEL) => {
                DATA_LEVEL
            }
            Self::Volume(change) => change.needs_level(),
            Self::MoveIngress(_) => PORTS_LEVEL,
            Self::Access(change) if change.names_port_clients() => PORTS_LEVEL,
            Self::Access(change) if change.names_priority() => PRESSURE_LEVEL,
            Self::Access(change) if change.names_host_option() => COMPOSE_LEVEL,
            Self::Access(_) | Self::Note(_) => ACCESS_LEVEL,
            Self::Reconcile(changes)
                if changes.iter().any(|c| matches!(c, Change::Volume(v) if v.needs_level() == DATA_LEVEL)) =>
            {
                DATA_LEVEL
            }
            Self::Reconcile(changes) if changes.iter().any(|c| matches!(c, Change::Scale { .. })) => AUTOSCALE_LEVEL,
            Self::Reconcile(changes) if changes.iter().any(|c| matches!(c, Change::Volume(_))) => VOLUMES_LEVEL,
            Self::Reconcile(changes)
                if changes.iter().any(|c| matches!(c, Change::CreateTask(task) if task.spec_of.is_some())) =>
            {
                HEALING_LEVEL
            }
            Self::Reconcile(changes)
                if changes.iter().any(|c| {
                    matches!(c, Change::RollBack { .. } | Change::StartRun { .. } | Change::SetRebalance { .. })
                }) =>
            {
                2
            }
            Self::DeployStack(stack) => stack.needs_level(),
            Self::RollBackStack(_) | Self::EndDeploy { .. } => HISTORY_LEVEL,
            Self::UpdatePayload { is_deploy: true, .. } => KEPT_PAYLOADS_LEVEL,
            Self::CreatePayload(_) | Self::UpdatePayload { .. } | Self::RemovePayload { .. } => 2,
            Self::ChangeRoot { .. } | Self::AdoptRoot { .. } => 2,
            Self::CreateNetwork { spec, .. } if !spec.ipam.options.is_empty() => 4,
            Self::CreateNetwork { spec, .. } if spec.is_clusterwide || spec.ingress && spec.is_encrypted() => 3,
            Self::Edge(EdgeChange::SetCertificate(record)) => record.needs_level(),
            Self::Edge(_) => 3,
            // Version 0.2.0 ignores `driver_opts`, which contain the requested addresses.
            Self::SetPlace(place) if place.networks.iter().any(|network| !network.driver_opts.is_empty()) => 3,
            // `RaiseLevel` must be applied at the previous level. The leader proposes it only after all managers
            // support the new one.
            _ => 1,
        }
    }
}

impl StackChange {
    /// Returns the lowest feature level that supports this change; see [`Body::needs_level`].
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        let Self {
            name: _,
            networks,
            payloads,
            services,
            prune: _,
            volumes,
            basis,
            rolls_back_on_failure,
            source,
            project,
            accept_data,
            backup,
            without_backup,
            looked_up,
            starting,
            others,
            takeover,
            port_sites,
            replaced_networks,
            stop_grace,
            mount_backups,
            own_files,
            tracked,
        } = self;
        let of_others = match payloads.is_empty() {
            _ if !mount_backups.is_empty() || !own_files.is_empty() || !tracked.is_empty() => SAFE_DEFAULTS_LEVEL,
            _ if project.as_ref().is_some_and(|own| !own.following.is_empty() || !own.staying.is_empty()) => {
                SAFE_DEFAULTS_LEVEL
            }
            _ if !replaced_networks.is_empty() || stop_grace.is_some() => REPLACE_LEVEL,
            _ if project.as_ref().is_some_and(|project| !project.source_files.is_empty()) => HOME_LEVEL,
            _ if volumes.iter().any(|policy| policy.settings.inherits_target()) => ROUND_LEVEL,
            _ if !port_sites.is_empty() => UPLOAD_SITES_LEVEL,
            _ if *starting != crate::stack::Starting::Keep || !others.is_empty() => COMMANDS_LEVEL,
            _ if project.is_some() || takeover.is_some() || !accept_data.is_empty() => RECORD_LEVEL,
            _ if !backup.is_empty() || !without_backup.is_empty() => RECORD_LEVEL,
            _ if source.as_ref().is_some_and(|source| !source.edited.is_empty()) => RECORD_LEVEL,
            _ if !looked_up.is_empty() => TAGS_LEVEL,
            _ if source.as_ref().is_some_and(|source| !source.tracked.is_empty()) => COMMITS_LEVEL,
            _ if source.is_some() => SOURCES_LEVEL,
            _ if volumes.iter().any(|policy| policy.settings.needs_level() == DATA_LEVEL) => DATA_LEVEL,
            _ if !basis.is_empty() => BASIS_LEVEL,
            _ if *rolls_back_on_failure => HISTORY_LEVEL,
            _ if !volumes.is_empty() => VOLUMES_LEVEL,
            _ if networks.iter().any(|network| !network.spec.ipam.options.is_empty()) => 4,
            _ if networks.iter().any(|network| network.spec.is_clusterwide) => 3,
            true => 1,
            false => 2,
        };
        services.iter().map(|service| service.spec.needs_level()).fold(of_others, u32::max)
    }
}

impl ServiceSpec {
    /// Returns the lowest feature level that supports all fields set in this spec; see [`Body::needs_level`].
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        // The patterns name every field, so that a new one does not compile until somebody has chosen its level.
        #[rustfmt::skip]
        let ServiceSpec {
            name: _, labels, task, mode, autoscale, update, rollback, canary, endpoint, depends_on, schedule: _,
            is_stateful, starts_in_parallel, priority, as_given, shows_uname: _, compose, one_off,
        } = self;
        #[rustfmt::skip]
        let TaskSpec {
            container, resources, generic_resources, restart: _, placement, networks, log_driver, force_update: _,
        } = task;
        #[rustfmt::skip]
        let ContainerSpec {
            image: _, labels: _, command: _, args: _, env: _, hostname: _, dir: _, user: _, groups: _, privileges,
            tty: _, open_stdin: _, read_only: _, stop_signal: _, stop_grace: _, healthcheck: _, mounts, hosts, dns: _,
            init: _, sysctls: _, cap_add: _, cap_drop: _, ulimits: _, oom_score_adj: _, files, devices, host,
        } = container;
        #[rustfmt::skip]
        let Resources {
            limit_cpu: _, limit_memory: _, limit_swap, swappiness, limit_pids: _, reserve_cpu: _, reserve_memory: _,
        } = resources;
        #[rustfmt::skip]
        let Placement {
            constraints, preferences, max_replicas_per_node: _, platforms: _, volume_wait,
        } = placement;
        #[rustfmt::skip]
        let Privileges {
            no_new_privileges: _, seccomp_unconfined: _, selinux_disabled, apparmor, shares_users,
        } = privileges;
        #[rustfmt::skip]
        let EndpointSpec {
            mode: _, balance, ports, access,
        } = endpoint;
        let is_node = |entry: &HostEntry| entry.address == HostAddress::Node;
        let is_label =
            |preference: &SpreadPreference| Spread::parse(&preference.descriptor).is_ok_and(|s| s.is_label());
        let is_new_mount = |mount: &Mount| {
            let Mount { kind: _, source: _, target: _, read_only: _, bind, volume, tmpfs } = mount;
            let BindOptions {
                propagation: _,
                non_recursive: _,
                create_source: _,
                writable_below,
                project_path: _,
                volume: _,
            } = bind;
            let VolumeOptions { no_copy: _, labels: _, subpath: _, driver, options } = volume;
            let TmpfsOptions { size: _, mode: _, options: tmpfs_options } = tmpfs;
            !driver.is_empty() || !options.is_empty() || *writable_below || !tmpfs_options.is_empty()
        };
        let has_range = |port: &PortConfig| {
            let PortConfig { protocol: _, target: _, published: _, mode: _, address: _, range } = port;
            range.is_some()
        };
        let is_new_rollout = |config: &UpdateConfig| {
            #[rustfmt::skip]
            let UpdateConfig {
                parallelism: _, delay: _, failure_action, monitor: _, max_failure_ratio, order: _, progress_deadline,
            } = config;
            *failure_action != FailureAction::Pause || max_failure_ratio.0 > 0 || !progress_deadline.is_zero()
        };
        let is_new = mode.is_job()
            || !depends_on.is_empty()
            || [update, rollback].into_iter().flatten().any(is_new_rollout)
            || volume_wait.is_some()
            || hosts.iter().any(is_node)
            || mounts.iter().any(is_new_mount)
            || log_driver.iter().any(|driver| !LOG_DRIVERS.contains(&driver.name.as_str()))
            || log_driver
                .iter()
                .flat_map(|driver| driver.options.keys())
                .any(|key| !LOG_OPTIONS.contains(&key.as_str()))
            || !preferences.iter().all(is_label)
            || !generic_resources.is_empty()
            || limit_swap.is_some()
            || swappiness.is_some()
            || container.entrypoint().is_some_and(<[String]>::is_empty)
            || !files.is_empty()
            || !devices.is_empty()
            || *selinux_disabled
            || !apparmor.is_empty()
            || *is_stateful
            || template::is_in(container);
        let is_unnamed = |mount: &Mount| {
            mount.source.is_empty() && !(mount.volume.driver.is_empty() && mount.volume.options.is_empty())
        };
        match is_new {
            _ if compose.as_ref().is_some_and(|own| own.is_single || own.runs_once) => SAFE_DEFAULTS_LEVEL,
            _ if ports.iter().any(|port| port.address != port.single_address()) => SAFE_DEFAULTS_LEVEL,
            _ if files.iter().any(|file| file.updated_path().is_some()) => SAFE_DEFAULTS_LEVEL,
            _ if self.home_bridges().next().is_some() => HOME_LEVEL,
            _ if !self.exposed().is_empty() => PROJECT_LABELS_LEVEL,
            _ if !access.is_empty() => PORTS_LEVEL,
            _ if !priority.is_empty() => PRESSURE_LEVEL,
            _ if compose.is_some() || one_off.is_some() => COMMANDS_LEVEL,
            _ if files.iter().any(|file| file.original.is_some()) => COMMANDS_LEVEL,
            _ if mounts.iter().any(|mount| !mount.bind.volume.is_empty()) => RECORD_LEVEL,
            _ if self.is_compose() || !host.is_empty() || files.iter().any(|file| file.is_archive) => COMPOSE_LEVEL,
            _ if mounts.iter().any(|mount| !mount.bind.project_path.is_empty()) => COMPOSE_LEVEL,
            _ if *starts_in_parallel => REPLICAS_LEVEL,
            _ if labels.contains_key(crate::follow::AUTO_UPDATE_LABEL) => SOURCES_LEVEL,
            _ if balance.ignores_sites || ports.iter().any(|port| port.published == crate::limits::ENCRYPTED_PORT) => {
                SITES_LEVEL
            }
            _ if constraints
                .iter()
                .chain(preferences.iter().map(|own| &own.descriptor))
                .any(|text| names_site(text)) =>
            {
                SITES_LEVEL
            }
            _ if domain::of_labels(labels).iter().any(domain::Domain::is_extended) => EXTENDED_LEVEL,
            _ if autoscale.is_some() => AUTOSCALE_LEVEL,
            _ if canary.is_some() => CANARY_LEVEL,
            _ if domain::labels(labels).next().is_some() => 3,
            _ if mounts.iter().any(is_unnamed) || *shares_users => 3,
            _ if !as_given.is_empty() || ports.iter().any(has_range) => 3,
            _ if networks.iter().any(|network| network.target == DEFAULT_BRIDGE) => 3,
            true => 2,
            false => 1,
        }
    }
}

impl crate::volume::VolumeSettings {
    fn needs_level(&self) -> u32 {
        let has_site = self.standby.iter().flat_map(|standby| &standby.constraints).any(|text| names_site(text));
        if has_site || self.writers.is_some() { DATA_LEVEL } else { VOLUMES_LEVEL }
    }
}

/// Returns whether a constraint or a preference is about `node.site`.
fn names_site(text: &str) -> bool {
    text.trim_start().to_ascii_lowercase().starts_with("node.site")
}

impl ClusterSpec {
    /// Returns the lowest feature level that supports all settings in this spec; see [`Body::needs_level`].
    #[must_use]
    pub fn needs_level(&self) -> u32 {
        #[rustfmt::skip]
        let Self {
            name: _, labels: _, address_pools: _, subnet_bits: _, data_path_port: _, encrypted_port: _, cert_expiry: _,
            task_history_limit: _, snapshot_interval: _, heartbeat, moves_per_hour, autolock, notify, entries_kept,
            roots_counted, edge, ui, traffic, cleanup,
        } = self;
        if traffic.awaits_tunnels {
            return SAFE_DEFAULTS_LEVEL;
        }
        if !cleanup.is_empty() {
            return PRESSURE_LEVEL;
        }
        if *traffic != Default::default() {
            return PORTS_LEVEL;
        }
        if edge.constraints.iter().any(|text| names_site(text)) {
            return SITES_LEVEL;
        }
        if *notify != Default::default() {
            return ALERTS_LEVEL;
        }
        if *ui != Default::default() {
            return ACCESS_LEVEL;
        }
        if edge.rules.values().any(|text| Rule::parse(text).is_ok_and(|rule| rule.is_extended())) {
            return EXTENDED_LEVEL;
        }
        if *edge != EdgeSpec::default() {
            return 3;
        }
        let numbers = [*moves_per_hour, *entries_kept, *roots_counted];
        let is_new = heartbeat.is_some() || *autolock || numbers.iter().any(|number| *number > 0);
        if is_new { 2 } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::NodeDescription;
    use crate::parse::{parse_mount, parse_tmpfs};
    use crate::payload::PayloadKind;
    use crate::spec::{FileRef, NetworkAttachment, ServiceMode, no_entrypoint};

    fn node(hostname: &str, engine_version: &str, level: u32) -> Node {
        let description = NodeDescription {
            hostname: hostname.into(),
            engine_version: engine_version.into(),
            feature_range: (level.min(1), level),
            ..NodeDescription::default()
        };
        Node { description, ..Node::default() }
    }

    #[test]
    fn the_oldest_node_decides_and_is_named() {
        let (old, new, unseen) = (node("m2", "0.1.0", 1), node("m1", "0.2.0", 2), node("", "", 0));
        assert_eq!(common([&new, &old, &unseen]), 1);
        assert_eq!(common([&new, &unseen]), 2);
        assert_eq!(common([&node("m4", "9.0.0", 9)]), FEATURE_LEVEL, "not above what this build knows");
        assert_eq!(lacking(2, [&new, &unseen]), None);
        let text = lacking(2, [&new, &old]).expect("one is too old").to_string();
        assert!(
            text.starts_with("this needs version 0.2.0 on every node (feature level 2), but m2 runs 0.1.0"),
            "{text}"
        );
    }

    #[test]
    fn new_fields_of_a_service_wait_for_nodes_that_know_them() {
        type Edit = fn(&mut ServiceSpec);
        let secret = |s: &mut ServiceSpec| s.task.container.files.push(FileRef::new(PayloadKind::Secret, "key"));
        let cases: [(Edit, u32); 22] = [
            (|_| {}, 1),
            (|s| s.task.container.command = vec!["sh".into()], 1),
            (|s| s.task.container.command = no_entrypoint(), 2),
            (|s| s.task.resources.limit_swap = Some(-1), 2),
            (|s| s.update = Some(UpdateConfig::default()), 1),
            (|s| s.update.get_or_insert_default().failure_action = FailureAction::Rollback, 2),
            (|s| s.mode = ServiceMode::GlobalJob, 2),
            (|s| s.canary = Some(Default::default()), 4),
            (|s| s.task.resources.swappiness = Some(0), 2),
            (secret, 2),
            (|s| s.starts_in_parallel = true, 5),
            (|s| s.is_stateful = true, 2),
            (|s| s.task.container.devices = vec!["a.com/b=c".into()], 2),
            (|s| s.task.container.privileges.selinux_disabled = true, 2),
            (|s| s.task.container.privileges.apparmor = "unconfined".into(), 2),
            (|s| s.task.container.hostname = "{{.Node.Hostname}}".into(), 2),
            (|s| s.task.container.mounts = vec![parse_mount("src=a,dst=/a,volume-driver=nfs").unwrap()], 2),
            (|s| s.task.container.mounts = vec![parse_tmpfs("/run:exec").unwrap()], 2),
            (|s| s.task.container.mounts = vec![parse_mount("dst=/a,volume-opt=size=1g").unwrap()], 3),
            (|s| s.as_given = "[]".into(), 3),
            (|s| s.task.container.privileges.shares_users = true, 3),
            (|s| s.task.networks = vec![NetworkAttachment { target: "bridge".into(), ..Default::default() }], 3),
        ];
        for (place, (edit, level)) in cases.into_iter().enumerate() {
            let mut spec = ServiceSpec::default();
            edit(&mut spec);
            assert_eq!(spec.needs_level(), level, "case {place}");
        }
    }

    #[test]
    fn autoscaling_waits_for_nodes_that_know_it() {
        let spec = ServiceSpec { autoscale: Some(Default::default()), ..ServiceSpec::default() };
        let change = Change::Scale { service: crate::ServiceId(1), version: 1, from: 1, to: 2, reason: String::new() };
        assert_eq!([spec.needs_level(), Body::Reconcile(vec![change]).needs_level()], [4, 4]);
    }

    #[test]
    fn a_node_that_is_too_old_is_told_what_to_install() {
        assert_eq!(admit(2, 2), Ok(()));
        let text = admit(1, 2).expect_err("too old").to_string();
        assert!(text.contains("install rswarm 0.2.0 or newer"), "{text}");
    }
}
