//! Finds out what a takeover would move, and what stands in its way. It changes nothing.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use rswarm_api::pb;
use rswarm_client::human::size;
use rswarm_types::parse::ImageName;
use rswarm_types::spec::ServiceSpec;

use super::docker::{Container, Docker};
use super::images::Image;
use super::record::{Record, Records};
use super::swarm::Swarm;
use super::volumes::Volume;
use super::{is_in_cluster, projects, volumes};
use crate::args::takeover::Takeover;
use crate::client::Client;
use crate::commands::docker_call::get;
use crate::commands::docker_project::may_have_data;
use crate::commands::docker_state::{State, items, text};
use crate::commands::services;
use crate::commands::stack::home::PROJECT_LABEL;
use crate::errors::{Error, Result};
use crate::local_daemon::folders;

#[derive(Default)]
pub struct Plan {
    pub record: Record,
    pub swarm: Option<Swarm>,
    pub projects: Vec<projects::Project>,
    pub services: Vec<ServiceSpec>,
    pub images: Vec<Image>,
    /// The images of services without a container. They give way to the versions that run.
    pub spare_images: Vec<Image>,
    /// Volumes to create whose files stay where they are.
    pub reused: Vec<pb::Volume>,
    /// The ids of the containers that rswarm replaces.
    pub replaced: BTreeSet<String>,
    /// The lines that describe what moves.
    pub lines: Vec<String>,
    pub notes: Vec<String>,
    pub problems: Vec<String>,
}

impl Plan {
    pub async fn survey(client: &Client, docker: &Docker, records: &Records, args: &Takeover) -> Result<Self> {
        let id = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S%.3f").to_string();
        let record = Record { id, socket: args.socket.clone(), docker_root: docker.root(), ..Record::default() };
        let mut plan = Self { record, ..Self::default() };
        let node = client.node(pb::Empty {}, async |mut c, r| c.info(r).await).await?;
        plan.check_hosts(docker, &node, args);
        if args.project.is_empty() && docker.info["Swarm"]["LocalNodeState"] == "active" && plan.problems.is_empty() {
            plan.add_swarm(docker).await?;
        }
        let mut names: BTreeSet<&str> = docker.containers.iter().map(|it| it.label(PROJECT_LABEL)).collect();
        names.retain(|name| !name.is_empty() && records.all.iter().all(|done| !done.has_project(name)));
        if let Some(name) = args.project.iter().find(|name| !names.contains(name.as_str())) {
            let advice =
                format!("it has: {}", if names.is_empty() { "none".into() } else { Vec::from_iter(names).join(", ") });
            return Err(Error::NotFound(format!("Docker has no compose project {name} to take over; {advice}")));
        }
        for name in names.into_iter().filter(|name| args.project.is_empty() || args.project.iter().any(|it| it == name))
        {
            if let Err(error) = projects::add(&mut plan, docker, name).await {
                plan.problems.push(format!("project {name}: {error}"));
            }
        }
        // A project that creates a network comes before those that only use it.
        plan.projects.sort_by_key(|project| project.external_networks.len());
        plan.record.projects = plan.projects.iter().map(|project| project.name.clone()).collect();
        for image in std::mem::take(&mut plan.spare_images) {
            if !image.has_digest() && plan.images.iter().all(|other| other.tag() != image.tag()) {
                plan.images.push(image);
            }
        }
        plan.check_others(docker);
        plan.check_cluster(client, &node).await?;
        plan.measure(docker, Path::new(&node.data_dir)).await?;
        Ok(plan)
    }

    pub fn is_empty(&self) -> bool {
        self.swarm.is_none() && self.record.projects.is_empty() && self.problems.is_empty()
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        for line in self.lines.iter().chain(&self.notes) {
            let _ = writeln!(text, "{line}");
        }
        text
    }

    pub fn add_image(&mut self, image: Image) {
        let is_other = |old: &Image| !old.has_digest() && old.tag() == image.tag() && old.docker_id != image.docker_id;
        if !image.has_digest() && self.images.iter().any(is_other) {
            self.problems.push(format!(
                "Docker's containers have several versions of image {}; update the older ones, or give them another tag",
                image.tag()
            ));
        } else if !self.images.contains(&image) {
            self.images.push(image);
        }
    }

    /// Gives rswarm a volume with this name and the files of Docker's volume. `stack` is its owner, if it has a new one.
    pub fn add_volume(&mut self, docker: &Docker, docker_name: &str, name: &str, stack: Option<&str>) {
        let Some(found) = docker.volumes.get(docker_name) else { return };
        if let Some(volume) = volumes::reused(found, name) {
            if !self.reused.contains(&volume) {
                self.reused.push(volume);
            }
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
                let writers = users(docker, docker_name).filter(|it| it.pid().is_some() && it.json["State"]["Paused"] != true);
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

    /// Looks at the containers that stay with Docker.
    fn check_others(&mut self, docker: &Docker) {
        let is_other = |it: &&Container| it.facts.state != State::Stopped && !self.replaced.contains(it.id());
        let others: Vec<&Container> = docker.containers.iter().filter(is_other).collect();
        if self.swarm.is_some() {
            let names: Vec<&str> = others.iter().map(|other| other.facts.name.as_str()).collect();
            if !names.is_empty() {
                self.notes.push(format!("These containers stop with Docker, and do not move: {}", names.join(", ")));
            }
            return;
        }
        for other in others {
            let has = |volume: &&Volume| other.facts.mounts.iter().any(|mount| mount.volume == volume.docker_name);
            for volume in self.record.volumes.iter().filter(has) {
                let (name, volume) = (&other.facts.name, &volume.docker_name);
                self.problems
                    .push(format!("container {name} stays with Docker, and uses volume {volume} too; move or stop it"));
            }
            for project in self.projects.iter().filter(|project| project.shares_folder_with(other)) {
                let (name, project) = (&other.facts.name, &project.name);
                self.problems.push(format!(
                    "container {name} stays with Docker, and has the folder of project {project} too; move or stop it"
                ));
            }
            let joined = |it: &Container| -> BTreeSet<String> {
                let networks = it.json["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
                networks
                    .map(|(name, _)| name.clone())
                    .filter(|name| !["host", "none"].contains(&name.as_str()))
                    .collect()
            };
            let mut moved = docker.containers.iter().filter(|it| self.replaced.contains(it.id()));
            if let Some(network) = moved.find_map(|it| joined(it).intersection(&joined(other)).next().cloned()) {
                let name = &other.facts.name;
                self.notes.push(format!(
                    "Container {name} stays with Docker, and loses contact with the others on {network}."
                ));
            }
        }
    }

    /// Refuses to replace anything that rswarm has.
    async fn check_cluster(&mut self, client: &Client, node: &pb::NodeInfo) -> Result<()> {
        let mut elsewhere = Vec::new();
        if is_in_cluster(node) && node.is_manager {
            for view in services(client).await? {
                let spec = &view.service.spec;
                let tag = ImageName::of(&spec.task.container.image).name;
                if let Some(stack) = spec.stack().filter(|stack| self.record.has_project(stack)) {
                    self.problems.push(format!("rswarm has a stack {stack} already; remove it first"));
                } else if self.images.iter().any(|image| !image.has_digest() && image.tag() == tag) {
                    self.notes
                        .push(format!("The next deploy of service {} may take Docker's version of {tag}.", spec.name));
                }
            }
            let request = pb::ListClusterVolumesRequest::default();
            elsewhere = client.read(request, async |mut c, r| c.list_cluster_volumes(r).await).await?.volumes;
            elsewhere.retain(|view| !view.is_here && !view.node.is_empty());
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
            self.lines.push(format!("+ image {} ({})", image.name, size(bytes)));
            // The store keeps the archive's layers beside their files.
            total += 2 * bytes;
        }
        for volume in &self.record.volumes {
            let bytes =
                folders::usage(&volume.docker_folder).map_err(super::cannot("measure", &volume.docker_folder))?;
            self.lines.push(format!("+ volume {} ({})", volume.name, size(bytes)));
            total += bytes;
        }
        self.lines
            .extend(self.reused.iter().map(|volume| format!("+ volume {} (the same files, no copy)", volume.name)));
        self.problems.extend(volumes::lack_of_room(data_dir, total)?);
        self.notes.push("Other images, and files outside of volumes and bind mounts, stay with Docker.".into());
        Ok(())
    }
}

fn users<'a>(docker: &'a Docker, volume: &'a str) -> impl Iterator<Item = &'a Container> {
    docker.containers.iter().filter(move |it| it.facts.mounts.iter().any(|mount| mount.volume == volume))
}
