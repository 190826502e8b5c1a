//! The conditions under which rswarm may differ from Docker. They read only the script and Docker's host, never what
//! rswarm says.

use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::Value;

use super::Script;
use super::engine::Engine;
use super::facts::Kind;
use super::file::DATABASE_PATH;

pub struct Excuse {
    pub name: &'static str,
    pub(super) effect: Effect,
    pub(super) applies: fn(&Situation<'_>) -> bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The step may fail, if it changes nothing.
    Refuses,
    /// Facts of these kinds may differ.
    Allows(&'static [Kind]),
    /// The two sides may part, which ends the script.
    Parts,
}

use Effect::{Allows, Parts, Refuses};

/// The rows of `docs/reference/differences.md`.
const INTENDED: &[Excuse] = &[
    Excuse { name: "Second database", effect: Refuses, applies: |it| it.is_up() && it.has_other_database() },
    Excuse { name: "Renamed project", effect: Refuses, applies: |it| it.is_up() && it.runs_under_old_name() },
    Excuse { name: "Missing disk", effect: Refuses, applies: |it| it.is_up() && it.lacks_disk() },
    Excuse { name: "Taken port", effect: Refuses, applies: |it| it.is_up() && it.has_taken_port() },
    Excuse { name: "Missing folder", effect: Parts, applies: |it| it.is_unattended() && it.lacks_folder() },
    Excuse { name: "Copy of a project", effect: Parts, applies: |it| it.is_up() && it.has_data_in_first_copy() },
    Excuse {
        name: "Data that a database has left",
        effect: Allows(&[Kind::Finding]),
        applies: |it| it.has_left_volume(),
    },
    Excuse {
        name: "Changed ports",
        effect: Allows(&[Kind::OwnRows, Kind::HostName, Kind::Log]),
        applies: |it| it.has_changed_ports(),
    },
    Excuse {
        name: "Repeated crashes",
        effect: Allows(&[Kind::Finding]),
        applies: |it| it.earlier.iter().filter(|step| *step == "crash").count() >= 3,
    },
];

/// Faults of rswarm that are not repaired yet.
const KNOWN_FAILURES: &[Excuse] = &[];

pub fn all() -> impl Iterator<Item = &'static Excuse> {
    INTENDED.iter().chain(KNOWN_FAILURES)
}

impl Excuse {
    pub(super) fn allows(&self, kind: Kind) -> bool {
        matches!(self.effect, Allows(kinds) if kinds.contains(&kind))
    }
}

/// The state of Docker's host before a step.
pub(super) struct Situation<'a> {
    docker: &'a Engine<'a>,
    earlier: &'a [String],
    step: &'a str,
    folder: String,
    /// The compose file; `Null` if it is missing or no JSON.
    file: Value,
    mounts: Vec<Mount>,
    ports: Vec<Port>,
    has_disk: bool,
}

/// A port that one of Docker's containers publishes.
struct Port {
    project: String,
    service: String,
    number: u64,
}

/// A mount of one of Docker's containers.
struct Mount {
    project: String,
    project_folder: String,
    service: String,
    is_running: bool,
    /// A path of the host, or the name of a volume.
    source: String,
    target: String,
}

impl<'a> Situation<'a> {
    pub fn read(docker: &'a Engine<'a>, script: &'a Script, number: usize) -> Result<Self> {
        let (folder, mut mounts, mut ports) = (docker.folder()?, Vec::new(), Vec::new());
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for container in docker.list("/containers/json?all=1", "")? {
            let label = |key: &str| text(&container["Labels"][format!("com.docker.compose.{key}")]);
            mounts.extend(container["Mounts"].as_array().into_iter().flatten().map(|mount| Mount {
                project: label("project"),
                project_folder: label("project.working_dir"),
                service: label("service"),
                is_running: container["State"] == "running",
                source: text(mount.get("Name").unwrap_or(&mount["Source"])),
                target: text(&mount["Destination"]),
            }));
            let numbers =
                container["Ports"].as_array().into_iter().flatten().filter_map(|it| it["PublicPort"].as_u64());
            ports.extend(numbers.map(|number| Port { project: label("project"), service: label("service"), number }));
        }
        let file = std::fs::read(docker.outside(&folder).join("compose.yaml")).unwrap_or_default();
        let (file, has_disk) = (serde_json::from_slice(&file).unwrap_or_default(), docker.has_disk()?);
        let (earlier, step) = (&script.steps[..number], &script.steps[number]);
        Ok(Self { docker, earlier, step, folder, file, mounts, ports, has_disk })
    }

    fn is_up(&self) -> bool {
        self.step.starts_with("docker compose ") && (self.step.contains(" up ") || self.step.ends_with(" create"))
    }

    fn is_unattended(&self) -> bool {
        ["crash", "reboot"].contains(&self.step)
    }

    fn project(&self) -> &str {
        let named = self.step.split_once(" -p ").and_then(|(_, rest)| rest.split(' ').next());
        named.or(self.folder.rsplit('/').next()).unwrap_or_default()
    }

    fn outside(&self, path: &str) -> PathBuf {
        self.docker.outside(&if self.has_disk { path.replace("/srv/disk", "/srv/.disk") } else { path.into() })
    }

    fn exists(&self, path: &str) -> bool {
        self.outside(path).exists()
    }

    fn has_content(&self, path: &str) -> bool {
        let path = self.outside(path);
        path.read_dir()
            .map_or_else(|_| path.metadata().is_ok_and(|file| file.len() > 0), |mut all| all.next().is_some())
    }

    /// Returns whether the file's database has the data of a container that the step leaves in place.
    fn has_other_database(&self) -> bool {
        self.file["services"].as_object().into_iter().flatten().any(|(name, service)| {
            let Some(written) = database_source(&service.to_string()) else { return false };
            let source = match written.strip_prefix('.') {
                Some(inner) => format!("{}{inner}", self.folder),
                None => format!("{}_{written}", self.project()),
            };
            let stays = |other: &Mount| self.stays_beside(name, &other.project, &other.service);
            self.mounts.iter().any(|other| other.target == DATABASE_PATH && other.source == source && stays(other))
        })
    }

    /// Returns whether the step leaves the container of a project's service in place, beside the service `own`.
    fn stays_beside(&self, own: &str, project: &str, service: &str) -> bool {
        project != self.project() || service != own && !self.step.contains("--remove-orphans")
    }

    fn has_taken_port(&self) -> bool {
        self.file["services"].as_object().into_iter().flatten().any(|(name, service)| {
            let mut others = self.ports.iter().filter(|port| self.stays_beside(name, &port.project, &port.service));
            others.any(|port| service["ports"].to_string().contains(&format!("\"{}:", port.number)))
        })
    }

    fn project_data(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|mount| Path::new(&mount.source).starts_with(&mount.project_folder))
    }

    fn runs_under_old_name(&self) -> bool {
        self.project_data()
            .any(|old| old.is_running && old.project != self.project() && !self.exists(&old.project_folder))
    }

    fn has_data_in_first_copy(&self) -> bool {
        self.project_data().any(|old| {
            old.project == self.project() && old.project_folder != self.folder && self.has_content(&old.source)
        })
    }

    fn lacks_disk(&self) -> bool {
        !self.has_disk && self.file.to_string().contains("/srv/disk/")
    }

    fn lacks_folder(&self) -> bool {
        self.mounts.iter().any(|mount| mount.is_running && mount.source.starts_with('/') && !self.exists(&mount.source))
    }

    fn has_changed_ports(&self) -> bool {
        let files = self.earlier.iter().filter(|step| step.ends_with("> compose.yaml"));
        let mut counts: Vec<usize> = files.map(|file| file.matches(":80\"").count()).collect();
        counts.dedup();
        counts.len() > 1
    }

    /// Returns whether the database has had several sources, and a volume among them.
    fn has_left_volume(&self) -> bool {
        let mut sources: Vec<String> = self.earlier.iter().filter_map(|step| database_source(step)).collect();
        sources.dedup();
        sources.len() > 1 && sources.iter().any(|source| !source.contains('/'))
    }
}

/// Returns the source of the database's folder in the text of a file.
fn database_source(text: &str) -> Option<String> {
    text.split_once(&format!(":{DATABASE_PATH}"))?.0.rsplit('"').next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_exactly_the_intended_differences() {
        let page = include_str!("../../../docs/reference/differences.md");
        let rows: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("| **")?.split("**").next()).collect();
        assert_eq!(rows, INTENDED.iter().map(|excuse| excuse.name).collect::<Vec<_>>());
    }
}
