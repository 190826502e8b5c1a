//! Finds out what a takeover would move, and what stands in its way. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use rswarm_api::pb;
use rswarm_client::human::size;
use rswarm_client::shell;
use rswarm_types::parse::ImageName;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::spec::port_access::{PortRule, parse_port_allow};

use super::docker::{Container, Docker};
use super::images::{self, Image};
use super::record::{Record, Records};
use super::swarm::Swarm;
use super::volumes::Volume;
use super::{is_in_cluster, node_info, projects, volumes};
use crate::args::takeover::{Takeover, USUAL_SOCKET};
use crate::client::Client;
use crate::commands::docker_call::get;
use crate::commands::docker_project::may_have_data;
use crate::commands::docker_state::{items, text};
use crate::commands::stack::home::PROJECT_LABEL;
use crate::commands::volume::backup_target;
use crate::commands::{default_clients, nodes, services};
use crate::errors::{Error, Result};
use crate::local_daemon::folders;

#[derive(Default)]
pub struct Plan {
    pub record: Record,
    pub swarm: Option<Swarm>,
    pub projects: Vec<projects::Project>,
    pub services: Vec<ServiceSpec>,
    /// The version of its image that each service runs.
    pub versions: BTreeMap<String, Image>,
    /// The images to copy: each service's version, and the version to which its tag points in Docker.
    pub images: Vec<Image>,
    /// Volumes to create whose files stay where they are, by their names in Docker.
    pub reused: BTreeMap<String, Vec<pb::Volume>>,
    /// The ids of the containers that rswarm replaces.
    pub replaced: BTreeSet<String>,
    /// The names of Docker's networks that move.
    pub networks: BTreeSet<String>,
    /// The backup targets that the projects' files name, each with its project.
    pub targets: BTreeSet<(String, String)>,
    /// The lists of `--port-allow`.
    pub port_allow: Vec<PortRule>,
    /// The lines that describe what moves, and what stays.
    pub lines: Vec<String>,
    pub staying: Vec<String>,
    pub notes: Vec<String>,
    pub problems: Vec<String>,
}

impl Plan {
    pub async fn survey(client: &Client, docker: &Docker, records: &Records, args: &Takeover) -> Result<Self> {
        let node = node_info(client).await?;
        let mut plan = Self::examine(client, (docker, &node), records, args).await?;
        let is_published = |port| plan.services.iter().any(|spec| spec.endpoint.publishes(port));
        let unused =
            Vec::from_iter(plan.port_allow.iter().map(|rule| rule.port).filter(|n| *n > 0 && !is_published(*n)));
        if !unused.is_empty() {
            plan.notes
                .push(format!("--port-allow names {}, which no service here publishes.", super::reach::ranges(unused)));
        }
        plan.measure(docker, Path::new(&node.data_dir)).await?;
        plan.list_staying(docker, records);
        Ok(plan)
    }

    async fn examine(
        client: &Client,
        (docker, node): (&Docker, &pb::NodeInfo),
        records: &Records,
        args: &Takeover,
    ) -> Result<Self> {
        let id = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S%.3f").to_string();
        let record = Record { id, socket: args.socket.clone(), docker_root: docker.root(), ..Record::default() };
        let mut plan = Self { record: Record { port_allow: args.port_allow.clone(), ..record }, ..Self::default() };
        for text in &args.port_allow {
            plan.port_allow
                .extend(parse_port_allow(text).map_err(|error| Error::Usage(format!("--port-allow: {error}")))?);
        }
        plan.check_hosts(docker, node, args);
        if args.project.is_empty() && docker.info["Swarm"]["LocalNodeState"] == "active" && plan.problems.is_empty() {
            plan.add_swarm(docker).await?;
        }
        for name in chosen_projects(docker, records, args)? {
            if let Err(error) = projects::add(&mut plan, docker, name).await {
                plan.problems.push(format!("project {name}: {error}"));
            }
        }
        // A project that creates a network comes before those that only use it.
        plan.projects.sort_by_key(|project| project.external_networks.len());
        plan.record.projects = plan.projects.iter().map(|project| project.name.clone()).collect();
        images::complete(&mut plan, docker).await?;
        plan.check_others(docker);
        plan.check_binds(docker);
        plan.check_units().await?;
        let (mut default, mut has_other_nodes) = (Vec::new(), false);
        if is_in_cluster(node) && node.is_manager {
            (default, has_other_nodes) = (default_clients(client).await?, nodes(client).await?.len() > 1);
        }
        plan.check_reach(docker, &default, has_other_nodes).await?;
        plan.check_cluster(client, node).await?;
        Ok(plan)
    }

    /// Returns the command for the projects that can move although the others cannot.
    pub async fn way_around(
        client: &Client,
        docker: &Docker,
        records: &Records,
        args: &Takeover,
    ) -> Result<Option<String>> {
        let (node, all) = (node_info(client).await?, chosen_projects(docker, records, args)?);
        let (mut words, mut free, mut ports) = (vec!["takeover".to_owned()], 0, BTreeSet::from([0]));
        for name in &all {
            let alone = Takeover { project: vec![(*name).to_owned()], ..args.clone() };
            let plan = Self::examine(client, (docker, &node), records, &alone).await?;
            if plan.problems.is_empty() && !plan.is_empty() {
                words.extend(["--project".to_owned(), (*name).to_owned()]);
                ports.extend(plan.services.iter().flat_map(|spec| &spec.endpoint.ports).map(|port| port.published));
                free += 1;
            }
        }
        let applies =
            |text: &&String| parse_port_allow(text).is_ok_and(|all| all.iter().all(|own| ports.contains(&own.port)));
        words.extend(args.port_allow.iter().filter(applies).map(|text| format!("--port-allow={text}")));
        words.extend(args.advertise_addr.iter().map(|address| format!("--advertise-addr={address}")));
        words.extend((args.socket != Path::new(USUAL_SOCKET)).then(|| format!("--socket={}", args.socket.display())));
        Ok((0 < free && free < all.len()).then(|| shell::command(&Vec::from_iter(words.iter().map(String::as_str)))))
    }

    pub fn is_empty(&self) -> bool {
        self.swarm.is_none() && self.record.projects.is_empty() && self.problems.is_empty()
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        for line in self.lines.iter().chain(&self.staying).chain(self.notes.iter().filter(|_| !self.is_empty())) {
            let _ = writeln!(text, "{line}");
        }
        text
    }

    /// Lists a service with the containers that it replaces.
    pub fn list_service(&mut self, spec: &ServiceSpec, remark: &str, containers: &[&Container]) {
        let names = Vec::from_iter(containers.iter().map(|it| it.facts.name.as_str())).join(", ");
        let from = if names.is_empty() { names } else { format!(", from container {names}") };
        self.lines.push(format!("+ service {}{remark}{from}", spec.name));
        self.replaced.extend(containers.iter().map(|it| it.id().to_owned()));
        if let Some(why) = containers.iter().find_map(|it| it.ailment()) {
            self.note_ailing(&spec.name, why);
        }
    }

    /// Lets nothing wait for a service that is unhealthy or crashes under Docker.
    pub fn note_ailing(&mut self, service: &str, why: &str) {
        if self.record.ailing.insert(service.to_owned()) {
            self.notes
                .push(format!("Service {service} {why} under Docker. It moves as it is, and nothing waits for it."));
        }
    }

    /// Gives rswarm a volume with this name and the files of Docker's volume. `stack` is its owner, if it has a new one.
    pub fn add_volume(&mut self, docker: &Docker, docker_name: &str, name: &str, stack: Option<&str>) {
        let Some(found) = docker.volumes.get(docker_name) else { return };
        if let Some(volume) = volumes::reused(found, name) {
            let known = self.reused.entry(docker_name.to_owned()).or_default();
            known.extend((!known.contains(&volume)).then_some(volume));
            return;
        }
        match self.record.volumes.iter().find(|old| old.name == name || old.docker_name == docker_name) {
            Some(old) if old.name == name && old.docker_name == docker_name => {}
            Some(old) => self.problems.push(format!(
                "Docker's volume {docker_name} would become {name}, and {} would become {}; give it one name in all files",
                old.docker_name, old.name
            )),
            None => {
                let mut volume = Volume::of(found, name, stack);
                let writers = docker.users_of(docker_name).filter(|it| it.pid().is_some() && it.json["State"]["Paused"] != true);
                volume.writers = writers.map(|writer| writer.id().to_owned()).collect();
                self.record.volumes.push(volume);
            }
        }
    }

    fn check_hosts(&mut self, docker: &Docker, node: &pb::NodeInfo, args: &Takeover) {
        let options = items(&docker.info["SecurityOptions"]).iter().map(text);
        if node.remaps_users || options.into_iter().any(|option| ["name=userns", "name=rootless"].contains(&option)) {
            self.problems.push("Docker or rswarm runs in a user namespace, so the files would get other owners".into());
        }
        let swarm = &docker.info["Swarm"];
        let problem = match (text(&swarm["LocalNodeState"]), node.swarm_state.as_str()) {
            ("inactive" | "", "inactive") => None,
            ("inactive" | "", "active") if node.is_manager => None,
            (_, "active") if node.is_manager && !args.project.is_empty() => None,
            (_, "active") if node.is_manager => Some(
                "this node is in a cluster already; copy the swarm with rswarm import --from, or use --project".into(),
            ),
            (_, "active") => Some("this node is a worker; promote it for the takeover".into()),
            (_, "inactive") if !args.project.is_empty() => Some(
                "Docker's swarm has the ports that a cluster needs; take over everything, without --project".into(),
            ),
            ("active", "inactive") if swarm["Nodes"] == 1 => None,
            ("active", "inactive") => {
                Some("Docker's swarm has several nodes; copy it to a new host with rswarm import --from".into())
            }
            (state, "inactive") => Some(format!("Docker's swarm is {state}, and not active")),
            (_, state) => Some(format!("this node's cluster is {state}; look at: rswarm info")),
        };
        self.problems.extend(problem);
        if !is_in_cluster(node) {
            self.notes.push("This node becomes the manager of a new cluster.".into());
        }
    }

    /// Refuses to replace anything that rswarm has.
    async fn check_cluster(&mut self, client: &Client, node: &pb::NodeInfo) -> Result<()> {
        let (mut elsewhere, mut known) = (Vec::new(), Vec::new());
        if is_in_cluster(node) && node.is_manager {
            known = backup_target::targets(client).await?;
            for view in services(client).await? {
                let spec = &view.service.spec;
                let tag = ImageName::of(&spec.task.container.image).name;
                if let Some(stack) = spec.stack().filter(|stack| self.record.has_project(stack)) {
                    self.problems.push(format!("rswarm has a stack {stack} already; remove it first"));
                } else if self.images.iter().any(|image| image.has_tag && image.tag() == tag) {
                    self.notes
                        .push(format!("The next deploy of service {} takes Docker's version of {tag}.", spec.name));
                }
            }
            let request = pb::ListClusterVolumesRequest::default();
            elsewhere = client.read(request, async |mut c, r| c.list_cluster_volumes(r).await).await?.volumes;
            elsewhere.retain(|view| !view.is_here && !view.node.is_empty());
        }
        let is_known = |name: &String| known.iter().any(|own| own.name == *name);
        for (target, project) in self.targets.iter().filter(|(target, _)| !is_known(target)) {
            let init = if is_in_cluster(node) { "" } else { "rswarm init, and then " };
            self.problems.push(format!(
                "project {project} names the backup target {target}, which does not exist; first run {init}rswarm backup-target create"
            ));
        }
        for volume in &self.record.volumes {
            let is_here = volume.folder(client).await?.is_some_and(|folder| may_have_data(&folder));
            if is_here || elsewhere.iter().any(|view| view.name == volume.name) {
                self.problems
                    .push(format!("rswarm has a volume {} already; save its files and remove it first", volume.name));
            }
        }
        self.problems.dedup();
        Ok(())
    }

    /// Lists the images and volumes with their sizes, and checks that they fit.
    async fn measure(&mut self, docker: &Docker, data_dir: &Path) -> Result<()> {
        let mut total = 0;
        for image in &self.images {
            if image.docker_id.is_empty() {
                self.lines.push(format!("+ image {} (from its registry)", image.name));
                continue;
            }
            let bytes =
                get(&docker.host, &format!("/images/{}/json", image.docker_id)).await?["Size"].as_u64().unwrap_or(0);
            let version = if image.has_tag || image.has_digest() { "" } else { ", an earlier version" };
            self.lines.push(format!("+ image {} ({}{version})", image.name, size(bytes)));
            // The store keeps the archive's layers beside their files.
            total += 2 * bytes;
        }
        for volume in &self.record.volumes {
            let bytes =
                folders::usage(&volume.docker_folder).map_err(super::cannot("measure", &volume.docker_folder))?;
            self.lines.push(format!(
                "+ volume {} ({}){}",
                volume.name,
                size(bytes),
                origin(&volume.name, &volume.docker_name)
            ));
            total += bytes;
        }
        for (docker_name, volumes) in &self.reused {
            let line = |own: &pb::Volume| {
                format!("+ volume {} (the same files, no copy){}", own.name, origin(&own.name, docker_name))
            };
            self.lines.extend(volumes.iter().map(line));
        }
        self.problems.extend(volumes::lack_of_room(data_dir, total)?);
        Ok(())
    }
}

fn origin(name: &str, docker_name: &str) -> String {
    if name == docker_name { String::new() } else { format!(", from volume {docker_name}") }
}

/// Returns the projects that the command means.
fn chosen_projects<'a>(docker: &'a Docker, records: &Records, args: &Takeover) -> Result<BTreeSet<&'a str>> {
    let mut names: BTreeSet<&str> = docker.containers.iter().map(|it| it.label(PROJECT_LABEL)).collect();
    names.retain(|name| !name.is_empty() && records.all.iter().all(|done| !done.has_project(name)));
    if let Some(name) = args.project.iter().find(|name| !names.contains(name.as_str())) {
        let advice = match docker.volumes.values().any(|volume| volume["Labels"][PROJECT_LABEL] == **name) {
            true => "if it is down, first run Docker's docker compose create in its folder".to_owned(),
            false if names.is_empty() => "it has: none".to_owned(),
            false => format!("it has: {}", Vec::from_iter(names).join(", ")),
        };
        return Err(Error::NotFound(format!("Docker has no compose project {name} to take over; {advice}")));
    }
    names.retain(|name| args.project.is_empty() || args.project.iter().any(|it| it == name));
    Ok(names)
}
