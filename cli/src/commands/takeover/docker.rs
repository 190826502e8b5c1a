//! Reads Docker's containers, and stops and starts them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::commands::docker_call::{ANSWER_WAIT, call, get, post};
use crate::commands::docker_state::{self, Origin, State, items, text};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::patience::waits_for;

/// Docker's grace period for a container that names none, in seconds.
const DEFAULT_GRACE_S: u64 = 10;
/// A restarted container counts as crashing until it has run for this time. Docker then resets its restart delay too.
const RECOVERS_AFTER: jiff::SignedDuration = jiff::SignedDuration::from_secs(10);

/// The containers, volumes and settings of this host's Docker.
pub struct Docker {
    pub host: Host,
    pub info: Value,
    pub containers: Vec<Container>,
    /// The answers of `volume inspect`, by name.
    pub volumes: BTreeMap<String, Value>,
    pub networks: BTreeMap<String, Value>,
}

pub struct Container {
    pub facts: docker_state::Container,
    /// The answer of `docker inspect`.
    pub json: Value,
}

impl Container {
    pub fn id(&self) -> &str {
        text(&self.json["Id"])
    }

    pub fn label(&self, key: &str) -> &str {
        self.facts.labels.get(key).map_or("", String::as_str)
    }

    pub fn pid(&self) -> Option<u64> {
        match self.facts.state {
            State::Running { pid } => Some(pid),
            State::Returns | State::Stopped => None,
        }
    }

    pub fn image_id(&self) -> &str {
        text(&self.json["Image"])
    }

    /// Says what is wrong with a container that should run.
    pub fn ailment(&self) -> Option<&'static str> {
        let state = &self.json["State"];
        let started = text(&state["StartedAt"]).parse::<jiff::Timestamp>();
        let is_young = started.is_ok_and(|at| jiff::Timestamp::now().duration_since(at) < RECOVERS_AFTER);
        let has_just_crashed = is_young && self.json["RestartCount"].as_u64() > Some(0);
        match self.pid() {
            Some(_) if state["Restarting"] == true || has_just_crashed => Some("keeps restarting"),
            // Docker also calls a container unhealthy after a pause, such as ours, until its next check.
            Some(_) if state["Health"]["Status"] == "unhealthy" && state["Health"]["FailingStreak"] != 0 => {
                Some("is unhealthy")
            }
            _ => None,
        }
    }
}

impl Docker {
    pub async fn read(socket: &Path) -> Result<Self> {
        let host = Host::Socket(socket.to_owned());
        let advice = |error| Error::Failed(format!("{error}\n       start Docker, or name its socket with --socket"));
        if text(&get(&host, "/version").await.map_err(advice)?["Platform"]["Name"]).starts_with("rswarm") {
            return Err(advice(Error::Failed(format!("{} is rswarm's own socket", socket.display()))));
        }
        let mut containers = Vec::new();
        for listed in items(&get(&host, "/containers/json?all=1").await?) {
            match get(&host, &format!("/containers/{}/json", text(&listed["Id"]))).await {
                Ok(json) => {
                    let facts = docker_state::Container::of(&json, &json["HostConfig"], Origin::Socket(socket.into()));
                    containers.push(Container { facts, json });
                }
                Err(error) if error.to_string().contains("No such container") => {}
                Err(error) => return Err(error),
            }
        }
        containers.sort_by(|one, other| one.facts.name.cmp(&other.facts.name));
        let listed = get(&host, "/volumes").await?;
        let by_name = |all: &Value| items(all).iter().map(|own| (text(&own["Name"]).to_owned(), own.clone())).collect();
        let (volumes, networks) = (by_name(&listed["Volumes"]), by_name(&get(&host, "/networks").await?));
        Ok(Self { info: get(&host, "/info").await?, containers, volumes, networks, host })
    }

    pub fn users_of<'a>(&'a self, volume: &'a str) -> impl Iterator<Item = &'a Container> {
        self.containers.iter().filter(move |it| it.facts.mounts.iter().any(|mount| mount.volume == volume))
    }

    pub fn root(&self) -> PathBuf {
        text(&self.info["DockerRootDir"]).into()
    }
}

/// A container that the takeover stops, with the facts for starting it again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stopped {
    pub id: String,
    pub name: String,
    pub was_running: bool,
    restart_policy: Value,
    grace_s: u64,
    /// Containers start in the order of this number, and stop in reverse.
    depth: usize,
    /// The service that replaces it. Empty in the records of 0.6.0.
    #[serde(default)]
    pub service: String,
    /// The files lack its service, so nothing replaces it.
    #[serde(default)]
    pub is_orphan: bool,
}

impl Stopped {
    pub fn of(container: &Container, service: Option<&str>, depth: usize) -> Self {
        Self {
            id: container.id().into(),
            name: container.facts.name.clone(),
            was_running: container.pid().is_some(),
            restart_policy: container.json["HostConfig"]["RestartPolicy"].clone(),
            grace_s: container.json["Config"]["StopTimeout"].as_u64().unwrap_or(DEFAULT_GRACE_S),
            depth,
            service: service.unwrap_or_default().to_owned(),
            is_orphan: service.is_none(),
        }
    }

    async fn set_policy(&self, docker: &Host, policy: &Value) -> Result<()> {
        if matches!(text(&self.restart_policy["Name"]), "" | "no") {
            return Ok(());
        }
        post(docker, &format!("/containers/{}/update", self.id), &json!({ "RestartPolicy": policy })).await.map(drop)
    }

    /// A container that is gone is an error, because another one may have replaced it.
    async fn stop(&self, docker: &Host) -> Result<()> {
        let (path, patience) =
            (format!("/containers/{}/stop", self.id), ANSWER_WAIT + Duration::from_secs(self.grace_s));
        call(docker, ("POST", &path), &Value::Null, patience).await?;
        // Docker loses track of a restarting container whose policy changes.
        self.set_policy(docker, &json!({ "Name": "no" })).await
    }

    async fn start(&self, docker: &Host) -> Result<()> {
        self.set_policy(docker, &self.restart_policy).await?;
        if self.was_running {
            post(docker, &format!("/containers/{}/start", self.id), &Value::Null).await?;
        }
        Ok(())
    }
}

fn depths(containers: &[Stopped]) -> BTreeSet<usize> {
    containers.iter().map(|container| container.depth).collect()
}

/// Stops containers, dependents first, so that not even a reboot starts them.
pub async fn stop(docker: &Host, containers: &[Stopped]) -> Result<()> {
    waits_for("Docker stops its containers");
    for depth in depths(containers).into_iter().rev() {
        let stops = containers.iter().filter(|own| own.depth == depth).map(|own| own.stop(docker));
        Error::gather(join_all(stops).await.into_iter().filter_map(Result::err).collect())?;
    }
    Ok(())
}

/// Gives containers their restart policies, and starts those that were running. Returns the names of those that are gone.
pub async fn start(docker: &Host, containers: &[Stopped]) -> Result<Vec<String>> {
    waits_for("Docker starts its containers");
    let (mut gone, mut failed) = (Vec::new(), Vec::new());
    for depth in depths(containers) {
        let starts = containers.iter().filter(|own| own.depth == depth).map(async |own| (own, own.start(docker).await));
        for (container, result) in join_all(starts).await {
            match result {
                Ok(()) => {}
                Err(Error::NotFound(_)) => gone.push(container.name.clone()),
                Err(error) => failed.push(error),
            }
        }
    }
    Error::gather(failed).map(|()| gone)
}

/// Ends every `write` that these containers have begun, by pausing each for a moment.
pub async fn end_writes(docker: &Host, ids: &[String]) -> Result<()> {
    for id in ids {
        match post(docker, &format!("/containers/{id}/pause"), &Value::Null).await {
            Ok(_) => unpause(docker, id).await?,
            // The container has ended, or its user has paused it.
            Err(Error::Conflict(_) | Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Lets a container go on, if it is paused.
pub async fn unpause(docker: &Host, id: &str) -> Result<()> {
    let Err(error) = post(docker, &format!("/containers/{id}/unpause"), &Value::Null).await else { return Ok(()) };
    match get(docker, &format!("/containers/{id}/json")).await {
        Ok(found) if found["State"]["Paused"] == true => Err(error),
        _ => Ok(()),
    }
}
