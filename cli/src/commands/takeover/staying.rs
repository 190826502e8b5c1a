//! Names each container, volume and network that stays with Docker, and refuses those that the takeover would harm.

use std::collections::BTreeSet;
use std::path::Path;

use super::docker::{Container, Docker};
use super::plan::Plan;
use super::record::Records;
use super::volumes::Volume;
use crate::commands::docker_project::ONE_OFF_LABEL;
use crate::commands::docker_state::{State, text};
use crate::commands::stack::home::PROJECT_LABEL;

const OWN_NETWORKS: [&str; 5] = ["bridge", "host", "none", "docker_gwbridge", "ingress"];

impl Plan {
    /// Adds a line for each of Docker's objects that the plan does not move.
    pub(super) fn list_staying(&mut self, docker: &Docker, records: &Records) {
        let of_project = |project: &str| match project {
            "" => None,
            _ if records.all.iter().any(|done| done.has_project(project)) => {
                Some(format!("rswarm has project {project} already"))
            }
            _ if self.record.has_project(project) => None,
            _ if docker
                .containers
                .iter()
                .any(|it| it.label(PROJECT_LABEL) == project && it.label(ONE_OFF_LABEL) != "True") =>
            {
                Some(format!("project {project} does not move now"))
            }
            _ => Some(format!(
                "project {project} is down; to move it, first run Docker's docker compose create in its folder"
            )),
        };
        let mut lines = Vec::new();
        for container in docker.containers.iter().filter(|it| !self.replaced.contains(it.id())) {
            let project = container.label(PROJECT_LABEL);
            let why = of_project(project).unwrap_or_else(|| match project {
                "" => "it belongs to no compose project".to_owned(),
                _ if container.label(ONE_OFF_LABEL) == "True" => "it is from docker compose run".to_owned(),
                _ => format!("the files of project {project} lack its service"),
            });
            lines.push(format!("- container {} stays: {why}", container.facts.name));
        }
        let moves = |name: &str| {
            self.record.volumes.iter().any(|own| own.docker_name == name) || self.reused.contains_key(name)
        };
        for (name, volume) in docker.volumes.iter().filter(|(name, _)| !moves(name)) {
            let why = of_project(text(&volume["Labels"][PROJECT_LABEL])).unwrap_or_else(|| {
                let users = Vec::from_iter(docker.users_of(name).map(|it| it.facts.name.as_str()));
                match users.is_empty() {
                    true => "no container has it".to_owned(),
                    false if self.is_only_replaced(docker, name) => "no service keeps data in it".to_owned(),
                    false => format!("container {} has it", users.join(", ")),
                }
            });
            lines.push(format!("- volume {name} stays: {why}"));
        }
        let (own, others): (Vec<_>, Vec<_>) = (docker.networks.iter())
            .filter(|(name, _)| !self.networks.contains(*name))
            .partition(|(name, _)| OWN_NETWORKS.contains(&name.as_str()));
        for (name, network) in others {
            let why = of_project(text(&network["Labels"][PROJECT_LABEL]));
            lines.push(format!("- network {name} stays: {}", why.as_deref().unwrap_or("no service that moves has it")));
        }
        let own = Vec::from_iter(own.into_iter().map(|(name, _)| name.as_str())).join(", ");
        lines.push(format!("- networks {own} stay: they are Docker's own"));
        self.staying.splice(..0, lines);
    }

    fn is_stopped(&self, container: &Container) -> bool {
        self.replaced.contains(container.id()) || self.record.containers.iter().any(|own| own.id == container.id())
    }

    fn is_only_replaced(&self, docker: &Docker, volume: &str) -> bool {
        docker.users_of(volume).all(|it| self.replaced.contains(it.id()))
    }

    /// Looks for containers that would go on with the old files of a copied volume, as a backup does.
    pub(super) fn check_binds(&mut self, docker: &Docker) {
        let root = docker.root().join("volumes");
        let root = root.canonicalize().unwrap_or(root);
        let goes_on = |it: &&Container| it.pid().is_some() && (self.swarm.is_none() || self.replaced.contains(it.id()));
        for container in Vec::from_iter(docker.containers.iter().filter(goes_on)) {
            for mount in container.facts.mounts.iter().filter(|mount| mount.volume.is_empty()) {
                let Ok(source) = mount.source.canonicalize() else { continue };
                let overlaps = |folder: &Path| source.starts_with(folder) || folder.starts_with(&source);
                let Some(volume) = self.record.volumes.iter().find(|own| overlaps(&own.docker_folder)) else {
                    continue;
                };
                let (name, path, volume) = (&container.facts.name, mount.source.display(), &volume.docker_name);
                if root.starts_with(&source) && root != source {
                    self.notes.push(format!(
                        "Container {name} mounts {path}, where the files of Docker's volumes no longer change."
                    ));
                } else {
                    self.problems.push(format!(
                        "container {name} mounts {path}, and would see only the old files of volume {volume}; \
                         mount the volume by its name, or stop the container"
                    ));
                }
            }
        }
    }

    /// Looks at the containers that stay with Docker.
    pub(super) fn check_others(&mut self, docker: &Docker) {
        let is_other = |it: &&Container| it.facts.state != State::Stopped && !self.is_stopped(it);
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
}
