//! The record of each takeover, from which a later command continues or undoes it. It contains no secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::docker::Stopped;
use super::dockerd::Dockerd;
use super::volumes::Volume;
use super::{Result, cannot};
use crate::errors::Error;

const FORMAT: u32 = 1;
/// Folder of the records, inside the data folder.
const FOLDER: &str = "takeover";

/// The step that has begun. Each one can be repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Step {
    /// Docker still serves.
    #[default]
    Copying,
    /// Docker stops, and its last changes are copied.
    Stopping,
    /// From here on, rswarm may have the newest data.
    Starting,
    Done,
    /// rswarm removes its services, and Docker keeps its own data. `Forgetting` follows this step.
    Abandoning,
    /// rswarm removes its services, and copies their volumes to Docker's disk.
    CopyingBack,
    /// Docker's older data leaves its volumes.
    Keeping,
    Replacing,
    /// rswarm removes its stacks and volumes.
    Forgetting,
    /// Docker starts its containers.
    Returning,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    pub step: Step,
    /// Names the folders of this takeover.
    pub id: String,
    pub socket: PathBuf,
    pub docker_root: PathBuf,
    /// The projects' names, in the order in which the takeover deploys them.
    pub projects: Vec<String>,
    /// The services that rswarm gets, and whether each must run.
    pub services: BTreeMap<String, bool>,
    /// The services that are unhealthy or crash under Docker. The takeover does not wait for them.
    #[serde(default)]
    pub ailing: BTreeSet<String>,
    /// The values of `--port-allow`, for a command that continues the takeover.
    #[serde(default)]
    pub port_allow: Vec<String>,
    /// For each project, the names of its services and of Docker's volumes, and the ids of its containers.
    pub parts: BTreeMap<String, BTreeSet<String>>,
    /// The projects' containers.
    pub containers: Vec<Stopped>,
    /// Present if the takeover moves a swarm, whose daemon it stops.
    pub swarm: Option<Dockerd>,
    pub volumes: Vec<Volume>,
    /// The published ports that have accepted connections under Docker.
    pub ports: Vec<SocketAddr>,
    /// The cluster's nodes, the services' volumes, and the image of each service, when the takeover was done.
    pub mounted: BTreeSet<String>,
    pub nodes: BTreeSet<String>,
    pub images: BTreeMap<String, String>,
}

impl Record {
    pub fn has_project(&self, name: &str) -> bool {
        self.projects.iter().any(|project| project == name)
    }

    /// Moves these projects into a record of their own. It gets the volumes that they share with the rest.
    pub fn split_off(&mut self, projects: &[String]) -> Self {
        let parts: BTreeSet<String> = projects.iter().filter_map(|name| self.parts.remove(name)).flatten().collect();
        Self {
            id: format!("{}-{}", self.id, projects.first().map_or("", String::as_str)),
            projects: self.projects.extract_if(.., |name| projects.contains(name)).collect(),
            services: self.services.extract_if(.., |name, _| parts.contains(name)).collect(),
            images: self.images.extract_if(.., |name, _| parts.contains(name)).collect(),
            containers: self.containers.extract_if(.., |container| parts.contains(&container.id)).collect(),
            volumes: self.volumes.extract_if(.., |volume| parts.contains(&volume.docker_name)).collect(),
            parts: BTreeMap::new(),
            ..self.clone()
        }
    }

    /// Returns what the takeover moves, for messages.
    pub fn subject(&self) -> String {
        let projects = self.projects.iter().map(|project| format!("project {project}"));
        Vec::from_iter(self.swarm.iter().map(|_| "the swarm".to_owned()).chain(projects)).join(", ")
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    format: u32,
    takeovers: Vec<Record>,
}

/// All takeovers of this host, oldest first. Only one process has them at a time.
pub struct Records {
    pub folder: PathBuf,
    pub all: Vec<Record>,
    _lock: File,
}

impl Records {
    pub fn open(data_dir: &Path) -> Result<Self> {
        let folder = data_dir.join(FOLDER);
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(cannot("create", &folder))?;
        let lock = File::open(&folder).map_err(cannot("open", &folder))?;
        lock.try_lock().map_err(|_| Error::Conflict("another rswarm takeover is running; wait for its end".into()))?;
        Ok(Self { folder, all: Self::read(data_dir)?, _lock: lock })
    }

    fn read(data_dir: &Path) -> Result<Vec<Record>> {
        let path = data_dir.join(FOLDER).join("records.json");
        let stored = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Stored::default(),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(cannot("read", &path))?,
        };
        if stored.format > FORMAT {
            return Err(Error::Failed(format!("a newer version of rswarm has written {}", path.display())));
        }
        Ok(stored.takeovers)
    }

    /// Durably notes that a step begins.
    pub fn begin(&mut self, record: &mut Record, step: Step) -> Result<()> {
        record.step = step;
        match self.all.iter_mut().find(|old| old.id == record.id) {
            Some(old) => old.clone_from(record),
            None => self.all.push(record.clone()),
        }
        self.save()
    }

    pub fn remove(&mut self, record: &Record) -> Result<()> {
        self.all.retain(|old| old.id != record.id);
        self.save()
    }

    /// Returns the folder for the copy that is on its way to rswarm's volumes.
    pub fn work(&self) -> PathBuf {
        self.folder.join("work")
    }

    fn save(&self) -> Result<()> {
        let (path, stored) = (self.folder.join("records.json"), Stored { format: FORMAT, takeovers: self.all.clone() });
        let bytes = serde_json::to_vec_pretty(&stored).map_err(std::io::Error::from);
        let written = bytes.and_then(|bytes| rswarm_files::replace(&path, &path.with_extension("new"), &bytes, 0o600));
        written.map_err(cannot("write", &path))
    }
}
