//! Moves the services of a swarm with one node, with their networks, configs and secrets.

use std::collections::BTreeMap;
use std::path::Path;

use rswarm_api::{Wire as _, pb};
use rswarm_docker_api::swarm_import;
use rswarm_types::PayloadId;
use rswarm_types::command::NewPayload;
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::spec::port_access::PortRule;
use rswarm_types::spec::{Mount, MountKind, ServiceMode, ServiceSpec, path_name};
use rswarm_types::stack::{CopiedVolume, Starting, TakeoverFacts};
use serde_json::{Value, json};

use super::docker::{Container, Docker};
use super::dockerd::Dockerd;
use super::images::{Brought, Image};
use super::plan::Plan;
use super::until;
use crate::client::Client;
use crate::commands::docker_call::{ANSWER_WAIT, call, get, post};
use crate::commands::docker_project::may_have_data;
use crate::commands::docker_state::{items, text};
use crate::commands::stack::swarm_import::{change_of, give_way, objects};
use crate::commands::{nodes, stack};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon::folders;

const SERVICE_LABEL: &str = "com.docker.swarm.service.name";
/// The temporary service in Docker's swarm that mounts the secrets of no running task.
const READER: &str = "rswarm-takeover-secrets";
/// Docker's limit for a secret, in bytes.
const SECRET_MAX: u64 = 1_000 << 10;

pub struct Swarm {
    objects: swarm_import::Plan,
    /// Docker's answers for its secrets and its node.
    secrets: Value,
    node: Value,
}

fn tasks<'a>(docker: &'a Docker, service: &'a str) -> impl Iterator<Item = &'a Container> {
    docker.containers.iter().filter(move |container| container.label(SERVICE_LABEL) == service)
}

impl Plan {
    pub(super) async fn add_swarm(&mut self, docker: &Docker) -> Result<()> {
        let read = objects(&docker.host).await?;
        let mut objects = swarm_import::Plan::read(&read);
        objects.services.retain(|spec| spec.name != READER);
        self.problems.append(&mut objects.problems);
        self.lines.extend(objects.networks.iter().map(|network| format!("+ network {}", network.name)));
        self.networks.extend(objects.networks.iter().map(|network| network.name.clone()));
        self.lines.extend(objects.configs.iter().map(|config| format!("+ config {}", config.spec.name)));
        self.lines.extend(objects.secrets.iter().map(|name| format!("+ secret {name}")));
        for secret in items(&read.secrets).iter().map(|secret| &secret["Spec"]) {
            if !text(&secret["Templating"]["Name"]).is_empty() || !text(&secret["Driver"]["Name"]).is_empty() {
                let name = text(&secret["Name"]);
                self.notes.push(format!("Secret {name} arrives as one task sees it, without its template or driver."));
            }
        }
        for spec in &mut objects.services {
            self.add_service(docker, spec).await?;
            // Docker stores some settings with which no task can start. The new cluster would reject them after Docker's stop.
            let violations = rswarm_types::validate::service_spec(spec).into_iter();
            self.problems
                .extend(violations.map(|why| format!("service {}: {why}; correct or remove it in Docker", spec.name)));
        }
        for (name, users) in &objects.volumes {
            if !users.is_empty() {
                self.add_volume(docker, name, name, None);
            }
        }
        if read.swarm["Spec"]["EncryptionConfig"]["AutoLockManagers"] == true {
            self.notes.push("The new cluster is not locked. An undo needs Docker's unlock key.".into());
        }
        let dockerd = Dockerd::find(&self.record.socket).await?;
        self.notes.push(dockerd.fate());
        self.services.extend(objects.services.iter().cloned());
        self.record.services.extend(objects.services.iter().map(|spec| (spec.name.clone(), !spec.mode.is_job())));
        self.record.swarm = Some(dockerd);
        let node = get(&docker.host, &format!("/nodes/{}", text(&docker.info["Swarm"]["NodeID"]))).await?;
        self.swarm = Some(Swarm { objects, secrets: read.secrets, node });
        Ok(())
    }

    async fn add_service(&mut self, docker: &Docker, spec: &mut ServiceSpec) -> Result<()> {
        let (name, service) = (spec.task.container.image.clone(), spec.name.clone());
        let remark = if spec.mode.is_job() { " (a job; it does not run again)" } else { "" };
        self.list_service(spec, remark, &Vec::from_iter(tasks(docker, &service)));
        let running: Vec<&Container> = tasks(docker, &service).filter(|task| task.pid().is_some()).collect();
        // A swarm replaces a container that crashes, so no container shows the restarts.
        let wanted = match spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            _ => u64::from(!spec.mode.is_job()),
        };
        if (running.len() as u64) < wanted {
            self.note_ailing(&service, "lacks tasks");
        }
        if running.iter().any(|task| task.image_id() != running[0].image_id()) {
            self.problems.push(format!("service {service} runs several versions; finish or roll back its update"));
        }
        let mut image = Image { may_lose_digest: true, ..Image::named(docker, &name).await? };
        running.first().into_iter().for_each(|task| task.image_id().clone_into(&mut image.docker_id));
        self.versions.insert(service.clone(), image);
        if spec.named_volumes().any(|mount| {
            ["ID", ".Task.Name"].iter().any(|word| mount.source.contains("{{") && mount.source.contains(word))
        }) {
            self.problems
                .push(format!("service {service} names a volume after an id, which changes; give it another name"));
        }
        for task in tasks(docker, &service) {
            for mount in task.facts.mounts.iter().filter(|mount| !mount.volume.is_empty()) {
                let mounts = &spec.task.container.mounts;
                if mounts.iter().any(|own| Path::new(&own.target) == mount.target && !own.is_anonymous()) {
                    self.add_volume(docker, &mount.volume, &mount.volume, None);
                }
            }
        }
        self.name_anonymous_volumes(docker, spec, &running);
        Ok(())
    }

    /// In a swarm, each new task gets empty anonymous volumes. So those with files become named ones.
    fn name_anonymous_volumes(&mut self, docker: &Docker, spec: &mut ServiceSpec, running: &[&Container]) {
        let mut named = BTreeMap::new();
        for task in running {
            for mount in
                task.facts.mounts.iter().filter(|mount| !mount.volume.is_empty() && may_have_data(&mount.source))
            {
                let mounts = &spec.task.container.mounts;
                if mounts.iter().any(|own| Path::new(&own.target) == mount.target && !own.is_anonymous()) {
                    continue;
                }
                let name = |slot: &str| format!("{}.{slot}.{}", spec.name, path_name(&mount.target));
                let (slot, template) = match spec.mode {
                    ServiceMode::Replicated { .. } => {
                        (task.facts.name.rsplit('.').nth(1).unwrap_or("1"), "{{.Task.Slot}}")
                    }
                    _ => ("1", "1"),
                };
                self.add_volume(docker, &mount.volume, &name(slot), None);
                named.insert(mount.target.display().to_string(), name(template));
            }
        }
        for (target, source) in named {
            self.notes
                .push(format!("Service {} gets the volume {source} at {target}; add it to your files.", spec.name));
            spec.task.container.mounts.retain(|own| Path::new(&own.target) != Path::new(&target));
            spec.task.container.mounts.push(Mount { kind: MountKind::Volume, source, target, ..Mount::default() });
        }
    }
}

impl Swarm {
    /// Gives the services their images and lists.
    pub fn adapt(&mut self, images: &BTreeMap<String, Brought>, port_allow: &[PortRule]) {
        for spec in &mut self.objects.services {
            if let Some(name) = images.get(&spec.name).and_then(|own| own.other_name.as_ref()) {
                spec.task.container.image.clone_from(name);
            }
            spec.endpoint.access.overrule(port_allow, &spec.endpoint.ports);
        }
    }

    /// Reads each secret from a task that has it, because Docker's API never shows one.
    pub async fn read_secrets(&mut self, docker: &Docker) -> Result<()> {
        let mut contents = BTreeMap::new();
        for spec in &self.objects.services {
            // During an update, a task may have another secret at the same path.
            let Some(pid) = current_task(docker, &spec.name).await? else { continue };
            for file in spec.task.container.files.iter().filter(|file| file.kind == PayloadKind::Secret) {
                let read = folders::read_in_container(pid, &Path::new("/run/secrets").join(&file.target), SECRET_MAX);
                contents.extend(read.ok().map(|bytes| (file.source.clone(), bytes)));
            }
        }
        let unread: Vec<&Value> =
            items(&self.secrets).iter().filter(|it| !contents.contains_key(text(&it["Spec"]["Name"]))).collect();
        if !unread.is_empty() {
            let read = read_in_new_task(docker, &unread).await;
            remove_reader(&docker.host).await?;
            contents.extend(read?);
        }
        for secret in items(&self.secrets).iter().map(|secret| &secret["Spec"]) {
            let name = text(&secret["Name"]).to_owned();
            let labels = secret["Labels"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, value)| (key.clone(), text(value).into()));
            let content = Content { bytes: contents.remove(&name).unwrap_or_default().into(), is_template: false };
            let spec = PayloadSpec { kind: PayloadKind::Secret, name, labels: labels.collect() };
            self.objects.configs.push(NewPayload { id: PayloadId::default(), spec, content });
        }
        Ok(())
    }

    /// Creates all objects in the new cluster, and does not wait for the tasks.
    pub async fn create(mut self, client: &Client, copied: &[CopiedVolume]) -> Result<()> {
        let node = nodes(client).await?.into_iter().find(|view| view.is_self);
        let mut node = node.ok_or_else(|| Error::Failed("the new cluster does not list this node".into()))?.node;
        let labels = self.node["Spec"]["Labels"].as_object().into_iter().flatten();
        node.spec.labels.extend(labels.map(|(key, value)| (key.clone(), text(value).into())));
        let update = pb::UpdateNodeRequest {
            name: node.id.to_string(),
            version: node.meta.version,
            spec: Some(node.spec.to_pb()),
            site: None,
        };
        if !node.spec.labels.is_empty() {
            client.change(update, async |mut c, r| c.update_node(r).await).await?;
        }
        for constraint in self.objects.services.iter_mut().flat_map(|spec| &mut spec.task.placement.constraints) {
            *constraint = constraint.replace(text(&self.node["ID"]), &node.id.to_string());
        }
        give_way(client, &mut self.objects).await?;

        let (jobs, others) =
            std::mem::take(&mut self.objects.services).into_iter().partition(|spec| spec.mode.is_job());
        for (services, starting) in [(jobs, Starting::None), (others, Starting::Keep)] {
            self.objects.services = services;
            if self.objects.services.is_empty() && starting == Starting::None {
                continue;
            }
            if !(self.objects.services.is_empty()
                && self.objects.networks.is_empty()
                && self.objects.configs.is_empty())
            {
                let takeover =
                    Some(TakeoverFacts { copied_volumes: copied.to_vec(), ..TakeoverFacts::default() }.to_pb());
                let change = pb::StackChange { starting: starting.to_pb(), takeover, ..change_of(&self.objects)? };
                stack::tell(&client.change(change, async |mut c, r| c.deploy_stack(r).await).await?)?;
            }
            (self.objects.networks, self.objects.configs) = (Vec::new(), Vec::new());
        }
        Ok(())
    }
}

/// Returns the process of a running task that has its service's present secrets.
async fn current_task(docker: &Docker, service: &str) -> Result<Option<u64>> {
    let secrets = |template: &Value| template["ContainerSpec"]["Secrets"].clone();
    let Some((task, pid)) = tasks(docker, service).find_map(|task| Some((task, task.pid()?))) else { return Ok(None) };
    let task = get(&docker.host, &format!("/tasks/{}", task.label("com.docker.swarm.task.id"))).await?;
    let service = get(&docker.host, &format!("/services/{}", text(&task["ServiceID"]))).await?;
    Ok((secrets(&task["Spec"]) == secrets(&service["Spec"]["TaskTemplate"])).then_some(pid))
}

async fn read_in_new_task(docker: &Docker, secrets: &[&Value]) -> Result<BTreeMap<String, Vec<u8>>> {
    let images = get(&docker.host, "/images/json").await?;
    let image = items(&images).first().map(|image| text(&image["Id"]));
    let image = image.ok_or_else(|| Error::Failed("Docker needs an image to show its secrets; pull any one".into()))?;
    // The task runs the host's `sleep`, because the image may have no program that waits.
    let programs = ["/bin", "/lib", "/lib64", "/usr"].into_iter().filter(|path| Path::new(path).exists());
    let mounts = programs.map(|path| json!({ "Type": "bind", "Source": path, "Target": path, "ReadOnly": true }));
    let file = |secret: &&Value| {
        let file = json!({ "Name": secret["ID"], "UID": "0", "GID": "0", "Mode": 0o400 });
        json!({ "SecretID": secret["ID"], "SecretName": secret["Spec"]["Name"], "File": file })
    };
    let container = json!({
        "Image": image, "Command": ["/bin/sleep", "600"], "User": "0", "StopSignal": "SIGKILL", "Healthcheck": { "Test": ["NONE"] },
        "Mounts": Vec::from_iter(mounts), "Secrets": Vec::from_iter(secrets.iter().map(file)),
    });
    remove_reader(&docker.host).await?;
    let template = json!({ "ContainerSpec": container, "RestartPolicy": { "Condition": "none" } });
    let created = post(&docker.host, "/services/create", &json!({ "Name": READER, "TaskTemplate": template })).await?;

    let (mut pid, mut error) = (0, String::new());
    let has_started = async || {
        let all = get(&docker.host, "/tasks").await.unwrap_or_default();
        let Some(task) = items(&all).iter().find(|task| task["ServiceID"] == created["ID"]) else { return false };
        error = text(&task["Status"]["Err"]).to_owned();
        pid = task["Status"]["ContainerStatus"]["PID"].as_u64().unwrap_or(0);
        pid != 0 || !error.is_empty()
    };
    until("a task has Docker's unused secrets", ANSWER_WAIT, has_started).await?;
    let read = |secret: &&Value| {
        let name = text(&secret["Spec"]["Name"]).to_owned();
        match folders::read_in_container(pid, &Path::new("/run/secrets").join(text(&secret["ID"])), SECRET_MAX) {
            Ok(bytes) => Ok((name, bytes)),
            Err(why) => Err(Error::Failed(format!(
                "cannot read Docker's secret {name}: {}",
                if pid == 0 { error.clone() } else { why.to_string() }
            ))),
        }
    };
    secrets.iter().map(read).collect()
}

pub async fn remove_reader(docker: &Host) -> Result<()> {
    match call(docker, ("DELETE", &format!("/services/{READER}")), &Value::Null, ANSWER_WAIT).await {
        Ok(_) | Err(Error::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Waits until a swarm that has just started has its tasks, from which a takeover reads images, secrets and volumes.
pub async fn await_tasks(socket: &Path) -> Result<()> {
    let host = Host::Socket(socket.to_owned());
    let has_tasks = async || {
        let Ok(all) = get(&host, "/services?status=true").await else { return false };
        let is_whole = |service: &Value| {
            service["ServiceStatus"]["RunningTasks"].as_u64() >= service["ServiceStatus"]["DesiredTasks"].as_u64()
        };
        items(&all).iter().all(is_whole)
    };
    // The plan does not need a task that cannot run.
    match until("Docker's swarm runs its tasks", ANSWER_WAIT, has_tasks).await {
        Ok(()) => Ok(()),
        Err(_) => get(&host, "/services").await.map(drop),
    }
}
