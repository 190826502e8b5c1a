//! Describes this node and its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_api::container::{ContainerState, ContainerView};
use rswarm_api::{Wire, pb};
use rswarm_image::{Image, ImageConfig};
use rswarm_manager::{ELECTION_MAX_MS, ELECTION_MIN_MS, HEARTBEAT_MS, Snapshot};
use rswarm_types::level;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::spec::Role;
use rswarm_worker::Worker;
use tonic::Status;

use super::LocalApi;
use crate::describe;
use crate::life::State;
use crate::view::{Member, View};

/// Converts an RFC 3339 time to milliseconds since 1970; 0 if it is invalid.
pub(super) fn unix_ms(text: &str) -> u64 {
    text.parse::<jiff::Timestamp>().ok().and_then(|t| u64::try_from(t.as_millisecond()).ok()).unwrap_or(0)
}

impl LocalApi {
    pub(super) async fn node_info(&self, request: pb::InfoRequest) -> Result<pb::NodeInfo, Status> {
        let view = self.daemon.membership.view();
        let mut info = self.facts(&view);
        if request.is_brief {
            return Ok(info);
        }
        self.add_details(&view, &mut info).await;
        // A node that is joining does not know the other managers yet.
        if let Some(manager) = view.manager().filter(|_| info.joining.is_empty() && info.swarm_state != "error")
            && let Some(why) = manager.core().consensus.absence().await
        {
            info.swarm_error = why;
            info.leader.clear();
        }
        Ok(info)
    }

    /// Returns the number of containers, and how many of them are running.
    async fn count_containers(&self) -> (usize, usize) {
        let Some(worker) = self.daemon.running_worker() else { return (0, 0) };
        let found = worker.containers().await;
        (found.len(), found.iter().filter(|container| container.state.has_process()).count())
    }

    async fn add_details(&self, view: &View, info: &mut pb::NodeInfo) {
        let (daemon, (containers, running)) = (&self.daemon, self.count_containers().await);
        [info.containers, info.containers_running, info.images] =
            [containers, running, daemon.images.count()].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        info.operating_system = describe::operating_system();
        info.network = rswarm_worker::host_network().unwrap_or_default().to_pb();
        info.warnings.extend(rswarm_runtime::apparmor_warning());
        let strays = daemon.runtime.strays();
        if !strays.is_empty() {
            info.warnings.push(format!(
                "containers of a lost data folder run on, and nothing here can reach them; restart this machine: {}",
                strays.join(", ")
            ));
        }
        if let Some(manager) = view.manager() {
            let core = manager.core();
            add_manager_facts(info, &core.consensus.local());
            let status = core.consensus.engine().status();
            info.leader = status.leader.map(|(_, address)| address).unwrap_or_default();
            info.raft_term = status.term;
            info.election = format!("heartbeat {HEARTBEAT_MS} ms, election {ELECTION_MIN_MS}-{ELECTION_MAX_MS} ms");
        }
    }

    fn facts(&self, view: &View) -> pb::NodeInfo {
        let daemon = &self.daemon;
        let settings = &daemon.settings;
        let mut info = pb::NodeInfo {
            version: crate::VERSION.into(),
            hostname: describe::hostname(),
            swarm_state: state_without_roles(view).into(),
            swarm_error: view.trouble.clone().unwrap_or_default(),
            data_dir: daemon.data.path().display().to_string(),
            runtime: settings.runtime.as_ref().map_or_else(|| "embedded".into(), |p| p.display().to_string()),
            cgroup_version: describe::cgroup_version().into(),
            cpus: rswarm_worker::cpus(),
            memory: describe::memory(),
            kernel: describe::kernel(),
            architecture: std::env::consts::ARCH.into(),
            labels: settings.labels.clone(),
            cgroup_parent: settings.cgroup_parent.clone(),
            insecure_registries: settings.insecure_registries.clone(),
            default_capabilities: settings.default_capabilities.names().into_iter().map(str::to_owned).collect(),
            no_new_privileges: settings.no_new_privileges,
            ignores_memory_reservation: daemon.runtime.ignores_memory_reservation(),
            remaps_users: settings.userns_remap.is_some(),
            log_driver: settings.log_driver.name.clone(),
            joining: daemon.membership.joining.waits_for(),
            engine: daemon.data.engine_id(daemon.environment.random()),
            ..Default::default()
        };
        let Some(member) = &view.member else {
            if !info.joining.is_empty() {
                info.swarm_state = "pending".into();
            }
            return info;
        };
        let identity = member.identity();
        info.node = identity.node.to_pb();
        info.cluster = identity.cluster.to_pb();
        info.advertise_address = member.file.advertise.to_string();
        info.managers = member.worker.managers().iter().map(ToString::to_string).collect();
        info.is_manager = identity.role == Role::Manager && member.manager.is_some();
        info.swarm_state = if member.worker.connected().is_some() { "active".into() } else { "pending".into() };
        info.swarm_error = member.worker.trouble().unwrap_or_default();
        let expires = i64::try_from(member.credentials.validity().to.0 / 1_000).ok();
        info.cert_expires =
            expires.and_then(|at| jiff::Timestamp::from_second(at).ok()).map(|at| at.to_string()).unwrap_or_default();
        if let Some(error) = member_trouble(view, member) {
            info.swarm_state = "error".into();
            info.swarm_error = error;
        }
        info
    }

    /// Adds to the worker's descriptions what only the daemon knows: images, the paths of volumes, and pauses.
    pub(super) async fn complete_views(&self, worker: &Worker, views: &mut [ContainerView]) {
        let (volumes, no_image) = (self.volumes_of(views).await, ImageConfig::default());
        let mut images: BTreeMap<String, Option<Image>> = BTreeMap::new();
        for view in views {
            let name = if view.image_id.is_empty() { &view.image } else { &view.image_id };
            let image = images.entry(name.clone()).or_insert_with(|| self.daemon.images.get(name));
            if let Some(image) = image {
                view.image_id = image.id.to_string();
            }
            let config = image.as_ref().map_or(&no_image, |image| &image.config);
            view.expose_ports(&config.exposed_ports);
            view.mounts = self.mount_points(view, config, &volumes);
            view.failed_checks = worker.checks(view.task).failures;
            if view.state == ContainerState::Running && self.daemon.runtime.is_paused(&view.task.to_string()) {
                view.state = ContainerState::Paused;
                view.status.push_str(" (Paused)");
            }
        }
    }

    pub(super) async fn container_list(&self, request: pb::ContainersRequest) -> Result<pb::ContainerList, Status> {
        let Some(worker) = self.worker_of_containers().await? else { return Ok(pb::ContainerList::default()) };
        let mut containers = worker.containers().await;
        containers.retain(|container| request.all || container.state.is_alive());
        let ids = BTreeSet::from_iter(request.ids);
        containers.retain(|container| ids.is_empty() || ids.contains(&container.id.to_string()));
        self.complete_views(&worker, &mut containers).await;
        if request.size {
            let daemon = Arc::clone(&self.daemon);
            let measure = move || {
                let mut images = BTreeMap::new();
                for container in &mut containers {
                    let folder = daemon.data.join("containers").join(container.task.to_string());
                    let written = bytes_below(&folder.join("upper")) + bytes_below(&folder.join("logs"));
                    let of_image = |id: &String| daemon.images.get(id).map_or(0, |image| image.size);
                    let image = *images.entry(container.image_id.clone()).or_insert_with_key(of_image);
                    (container.size_written, container.size_whole) = (written, written + image);
                }
                containers
            };
            containers = rswarm_runtime::blocking(measure).await.map_err(|e| Status::internal(e.to_string()))?;
        }
        Ok(pb::ContainerList { containers: containers.to_pb() })
    }
}

/// Returns the state of a node whose roles in a cluster are not running.
fn state_without_roles(view: &View) -> &'static str {
    match view.state {
        State::Locked => "locked",
        _ if view.trouble.is_some() => "error",
        State::NoCluster => "inactive",
        _ => "pending",
    }
}

/// Returns the most important problem of this node in its cluster.
fn member_trouble(view: &View, member: &Member) -> Option<String> {
    let contested = || member.worker.trouble().filter(|_| member.worker.is_contested());
    let role =
        || view.role_trouble.as_ref().map(|why| format!("this node cannot take on its assigned role yet: {why}"));
    let notes = || (!view.notes.is_empty()).then(|| view.notes.join("\n       "));
    let lost_log = || view.lost_log.clone().filter(|_| member.has_tried && member.worker.connected().is_none());
    member.removal().or_else(contested).or_else(role).or_else(lost_log).or_else(notes)
}

/// Returns the size of all files in a folder in bytes. Ignores files that disappear at the same time.
fn bytes_below(folder: &std::path::Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) if metadata.is_file() => metadata.len(),
        _ => 0,
    };
    entries.flatten().map(size).sum()
}

fn add_manager_facts(info: &mut pb::NodeInfo, snapshot: &Snapshot) {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    info.nodes = count(snapshot.state.nodes().count());
    info.manager_count = count(snapshot.state.nodes().filter(|n| n.membership.role == Role::Manager).count());
    info.raft_applied = snapshot.at.index;
    info.feature_level = snapshot.state.level();
    info.older_nodes = level::older(FEATURE_LEVEL, snapshot.state.nodes().map(AsRef::as_ref));
}
