//! Finds a compose project by its containers, and deploys it from its own files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rswarm_api::{Wire as _, pb};
use rswarm_client::deploy::{Arriving, with_dependencies};
use rswarm_stack::{Stack, StackNetwork};
use rswarm_types::spec::{
    DOCKER_SOCKETS, HOOK_LABEL, Ipam, MountKind, NetworkSpec, ServiceMode, ServiceSpec, SubnetSpec, path_name,
};
use rswarm_types::stack::{CopiedVolume, Starting, TakeoverFacts};
use rswarm_types::task::Slot;
use serde_json::Value;

use super::differences::differences;
use super::docker::{Container, Docker, Stopped};
use super::images::{self, Image};
use super::plan::Plan;
use crate::args::build::ProgressFlag;
use crate::args::service_flags::WaitFlags;
use crate::args::up::{self as flags, DeployFlags, ProjectFlags};
use crate::client::Client;
use crate::commands::docker_call::get;
use crate::commands::docker_project::{FOLDER_LABEL, ONE_OFF_LABEL, SERVICE_LABEL, is_same_file, may_have_data};
use crate::commands::docker_state::{Mounted, items, text};
use crate::commands::stack::deploy::Deployment;
use crate::commands::stack::home::PROJECT_LABEL;
use crate::commands::{compose, networks};
use crate::errors::{Error, Result};

const FILES_LABEL: &str = "com.docker.compose.project.config_files";
const ENV_FILES_LABEL: &str = "com.docker.compose.project.environment_file";
const NUMBER_LABEL: &str = "com.docker.compose.container-number";

#[derive(Default)]
pub struct Project {
    pub name: String,
    pub folder: PathBuf,
    pub files: Vec<PathBuf>,
    pub env_files: Vec<PathBuf>,
    /// The services that rswarm creates, and those of them that it starts.
    pub created: Vec<String>,
    pub started: Vec<String>,
    /// The services with another number of containers than the files say.
    pub scales: Vec<(String, u64)>,
    /// The folders that its services write, as pairs of source and target.
    pub written: Vec<(PathBuf, PathBuf)>,
    /// The paths at which its stopped services have data, as `SERVICE:/PATH`.
    pub stopped_data: Vec<String>,
    pub external_networks: Vec<NetworkSpec>,
}

impl Project {
    fn open(&self) -> Result<compose::Project> {
        let flags = flags::Project {
            file: self.files.clone(),
            project_name: Some(self.name.clone()),
            project_directory: Some(self.folder.clone()),
            env_file: self.env_files.clone(),
            ..flags::Project::default()
        };
        compose::Project::open(&flags, &self.created)
    }

    /// Creates the services stopped, and checks that they could start. Docker may still run the project.
    pub async fn create(&self, client: &Client, arriving: &Arriving) -> Result<()> {
        let present = networks(client).await?;
        for spec in self.external_networks.iter().filter(|spec| present.values().all(|own| own.spec.name != spec.name))
        {
            client.change::<pb::NetworkSpec, _, _>(spec.to_pb(), async |mut c, r| c.create_network(r).await).await?;
        }
        let (project, arriving) = (self.open()?, &Arriving { is_early: true, ..arriving.clone() });
        let (flags, mut deployment) = self.deployment(&project, (&self.created, Starting::None), arriving)?;
        // A takeover's services get no containers, which would create their volumes before the data arrives.
        deployment.options.takeover = Some(TakeoverFacts::default());
        compose::deploy(client, &project, &flags, deployment).await?;
        if !self.started.is_empty() {
            self.deployment(&project, (&self.started, Starting::All), arriving)?.1.check(client).await?;
        }
        Ok(())
    }

    /// Tells the cluster about the copied data, and starts the services that ran under Docker. Does not wait for their
    /// tasks.
    pub async fn start(&self, client: &Client, arriving: &Arriving, copied: &[CopiedVolume]) -> Result<()> {
        let project = self.open()?;
        let only_created = (self.created.len() > self.started.len()).then_some((&self.created, Starting::None));
        for (services, starting) in only_created.into_iter().chain([(&self.started, Starting::All)]) {
            if !services.is_empty() {
                let (flags, mut deployment) = self.deployment(&project, (services, starting), arriving)?;
                let stopped_data = if starting == Starting::None { self.stopped_data.clone() } else { Vec::new() };
                deployment.options.takeover = Some(TakeoverFacts { stopped_data, copied_volumes: copied.to_vec() });
                compose::deploy(client, &project, &flags, deployment).await?;
            }
        }
        Ok(())
    }

    fn deployment(
        &self,
        project: &compose::Project,
        (services, starting): (&[String], Starting),
        arriving: &Arriving,
    ) -> Result<(DeployFlags, Deployment)> {
        let flags = DeployFlags {
            flags: ProjectFlags { pull: Some("never".into()), ..ProjectFlags::default() },
            no_build: true,
            scale: self.scales.iter().filter(|(key, _)| services.contains(key)).cloned().collect(),
            services: services.to_vec(),
            ..DeployFlags::default()
        };
        let wait = WaitFlags { detach: true, quiet: true, ..WaitFlags::default() };
        let mut deployment = project.deployment(&flags, &ProgressFlag { progress: None }, wait)?;
        (deployment.options.starting, deployment.options.arriving) = (starting, Some(arriving.clone()));
        Ok((flags, deployment))
    }

    /// Returns whether `up` would take another container for a copy of this project.
    pub fn shares_folder_with(&self, other: &Container) -> bool {
        let is_written = |mount: &Mounted| {
            self.written.iter().any(|(source, target)| *target == mount.target && is_same_file(source, &mount.source))
        };
        other.facts.mounts.iter().any(|mount| mount.is_writable && is_written(mount))
            || is_same_file(&self.folder, Path::new(other.label(FOLDER_LABEL)))
                && self.created.iter().any(|key| key == other.label(SERVICE_LABEL))
    }

    fn of(name: &str, container: &Container) -> Result<Self> {
        let folder = PathBuf::from(container.label(FOLDER_LABEL));
        let paths = |label: &str| -> Vec<PathBuf> {
            container.label(label).split(',').filter(|path| !path.is_empty()).map(|path| folder.join(path)).collect()
        };
        let (files, env_files) = (paths(FILES_LABEL), paths(ENV_FILES_LABEL));
        if !folder.is_absolute() || files.is_empty() {
            let advice = "run docker compose up -d --force-recreate";
            return Err(Error::Failed(format!("its containers do not name their files; {advice}")));
        }
        match files.iter().find(|file| !file.is_file()) {
            Some(file) => Err(Error::NotFound(format!(
                "{} is missing; put it back, or choose other projects with --project",
                file.display()
            ))),
            None => Ok(Self { name: name.into(), folder, files, env_files, ..Self::default() }),
        }
    }
}

/// Adds Docker's project with this name to the plan.
pub async fn add(plan: &mut Plan, docker: &Docker, name: &str) -> Result<()> {
    let all = docker.containers.iter().filter(|container| container.label(PROJECT_LABEL) == name);
    // Compose keeps the container of a `pre_start` that has failed. It has no data of its own.
    let all = all.filter(|container| container.label(HOOK_LABEL).is_empty());
    let (one_offs, containers): (Vec<_>, Vec<_>) = all.partition(|container| container.label(ONE_OFF_LABEL) == "True");
    if let Some(running) = one_offs.iter().find(|container| container.pid().is_some()) {
        return Err(Error::Conflict(format!("{} of docker compose run has not ended yet", running.facts.name)));
    }
    // A container keeps the labels of the command that created it, so the newest one knows the present files.
    let Some(newest) = containers.iter().max_by_key(|it| text(&it.json["Created"])) else { return Ok(()) };
    let mut project = Project::of(name, newest)?;
    project.created = containers.iter().map(|container| container.label(SERVICE_LABEL).to_owned()).collect();
    let opened = project.open()?;
    let stack = opened.load(rswarm_stack::load)?;
    plan.lines.push(format!("+ project {name} ({})", project.folder.display()));
    let of_volumes = stack.volumes.iter().filter_map(|volume| Some(&volume.settings.backup.as_ref()?.target));
    let targets = of_volumes.chain([&stack.backup]).filter(|target| !["", "none"].contains(&target.as_str()));
    plan.targets.extend(targets.map(|target| (target.clone(), name.to_owned())));

    for orphan in containers.iter().filter(|it| stack.services.iter().all(|spec| spec.key() != it.label(SERVICE_LABEL)))
    {
        if orphan.pid().is_some() {
            let orphan = &orphan.facts.name;
            plan.problems.push(format!(
                "container {orphan} has no service in the files of project {name}; add its service, or stop it"
            ));
        }
        plan.record.containers.push(Stopped::of(orphan, None, 0));
    }
    let of_service = |spec: &ServiceSpec| {
        Vec::from_iter(containers.iter().copied().filter(|container| container.label(SERVICE_LABEL) == spec.key()))
    };
    let specs: Vec<&ServiceSpec> = stack.services.iter().collect();
    let needed_for = |counts: &dyn Fn(&&Container) -> bool| {
        let named = specs.iter().filter(|spec| of_service(spec).iter().any(counts));
        with_dependencies(&specs, named.map(|spec| spec.name.clone()).collect())
    };
    let (created, started) = (needed_for(&|_| true), needed_for(&|container| container.pid().is_some()));
    project.created.clear();
    for spec in stack.services.iter().filter(|spec| created.contains(&spec.name)) {
        add_service(plan, docker, (&mut project, &stack, spec), of_service(spec), started.contains(&spec.name)).await?;
    }
    let mut parts = created;
    for container in &containers {
        parts.extend(container.facts.mounts.iter().map(|mount| mount.volume.clone()).chain([container.id().into()]));
    }
    // Services without a container, such as those of other profiles, may have volumes and images too.
    for (volume, _) in docker.volumes.iter().filter(|(_, found)| found["Labels"][PROJECT_LABEL] == name) {
        parts.insert(volume.clone());
        if plan.record.volumes.iter().all(|own| own.docker_name != *volume) {
            plan.add_volume(docker, volume, volume, Some(name));
        }
    }
    for service in opened.files()?.outline.services.iter().filter(|service| !parts.contains(&service.name)) {
        let name = compose::image_of(service);
        // The image of an unused profile may lack its variables.
        if rswarm_image::Reference::parse(&name).is_ok() {
            let image = Image::named(docker, &name).await?;
            plan.images.extend((!image.docker_id.is_empty() && !image.has_digest()).then_some(image));
        }
    }
    plan.record.parts.insert(name.to_owned(), parts);
    for network in &stack.networks {
        let name = network.name();
        let remark = match network {
            StackNetwork::External { .. } if ["host", "none", "bridge"].contains(&name) => continue,
            StackNetwork::External { .. } => {
                project.external_networks.push(external_network(docker, name).await?);
                " (external)".to_owned()
            }
            StackNetwork::OfHome(_) => {
                return Err(Error::Failed(format!("its network {name} has the driver macvlan, which does not move")));
            }
            StackNetwork::Own(spec) => changed_subnets(spec, docker.networks.get(name)),
        };
        if plan.networks.insert(name.to_owned()) {
            plan.lines.push(format!("+ network {name}{remark}"));
        }
    }
    plan.projects.push(project);
    Ok(())
}

/// Returns a remark if a network loses Docker's subnets. Applications may trust their proxy by these addresses.
fn changed_subnets(spec: &NetworkSpec, of_docker: Option<&Value>) -> String {
    let subnets =
        of_docker.into_iter().flat_map(|found| items(&found["IPAM"]["Config"])).map(|own| text(&own["Subnet"]));
    let lost = Vec::from_iter(subnets.filter(|old| spec.ipam.subnets.iter().all(|own| own.subnet.to_string() != *old)));
    if lost.is_empty() { String::new() } else { format!(" (gets another subnet than {})", lost.join(" and ")) }
}

/// Returns the overlay network that stands for one of Docker's.
async fn external_network(docker: &Docker, name: &str) -> Result<NetworkSpec> {
    let found = get(&docker.host, &format!("/networks/{name}")).await?;
    let driver = text(&found["Driver"]);
    if !["bridge", "overlay"].contains(&driver) {
        return Err(Error::Failed(format!("its external network {name} has the driver {driver}, which does not move")));
    }
    let subnets = items(&found["IPAM"]["Config"]).iter().filter_map(|config| {
        let subnet = SubnetSpec::from(text(&config["Subnet"]).parse::<ipnet::IpNet>().ok()?);
        Some(SubnetSpec {
            gateway: text(&config["Gateway"]).parse().ok(),
            range: text(&config["IPRange"]).parse().ok(),
            ..subnet
        })
    });
    Ok(NetworkSpec {
        name: name.into(),
        attachable: true,
        internal: found["Internal"] == true,
        ipv6: found["EnableIPv6"] == true,
        ipam: Ipam { subnets: subnets.collect(), ..Ipam::default() },
        ..NetworkSpec::default()
    })
}

async fn add_service(
    plan: &mut Plan,
    docker: &Docker,
    (project, stack, spec): (&mut Project, &Stack, &ServiceSpec),
    mut containers: Vec<&Container>,
    is_started: bool,
) -> Result<()> {
    let (key, own) = (spec.key().to_owned(), &spec.task.container);
    let running = containers.iter().filter(|container| container.pid().is_some()).count();
    let remark = match (running, is_started) {
        (0, true) => " (starts, because another service depends on it)",
        (0, false) => " (stopped)",
        _ => "",
    };
    plan.list_service(spec, remark, &containers);
    plan.record.services.insert(spec.name.clone(), is_started);
    plan.services.push(spec.clone());
    project.started.extend(is_started.then(|| key.clone()));
    project.created.push(key.clone());
    let written = own.mounts.iter().filter(|mount| !mount.read_only && !mount.bind.project_path.is_empty());
    project.written.extend(written.map(|mount| (mount.source.clone().into(), mount.target.clone().into())));
    if plan.swarm.is_none() && own.mounts.iter().any(|mount| DOCKER_SOCKETS.contains(&mount.source.as_str())) {
        plan.problems.push(format!(
            "service {} has Docker's socket, and would no longer see the containers that move; in its file, make \
             /run/rswarm/docker.sock the mount's source. Dockge and Portainer cannot manage projects that have moved",
            spec.name
        ));
    }
    if spec.has_fixed_address() {
        plan.notes.push(format!(
            "The host no longer reaches service {} at its fixed address, only at published ports.",
            spec.name
        ));
    }
    if containers.is_empty() {
        plan.versions.insert(spec.name.clone(), Image::named(docker, &own.image).await?);
        return Ok(());
    }
    if !is_started {
        project.stopped_data.extend(containers.iter().flat_map(|it| data_paths(spec, &it.facts.mounts)));
    }
    let count = if running == 0 { containers.len() } else { running } as u64;
    if matches!(spec.mode, ServiceMode::Replicated { replicas } if replicas != count) {
        project.scales.push((key, count));
    }
    // Compose's numbers can have gaps, and slots have none.
    containers.sort_by_key(|it| (it.pid().is_none(), it.label(NUMBER_LABEL).parse::<u64>().ok()));
    let docker_id = text(&images::of_container(&docker.host, containers[0]).await?["Id"]).into();
    plan.versions.insert(spec.name.clone(), Image { name: own.image.clone(), docker_id, ..Image::default() });
    for (container, number) in containers.into_iter().zip(1..) {
        add_container(plan, docker, (stack, spec), container, Slot::Number(number)).await?;
    }
    Ok(())
}

/// Returns whether a service builds its image, and leaves the image's name to Compose.
pub fn is_named_by_build(stack: &Stack, spec: &ServiceSpec) -> bool {
    stack.builds.iter().any(|build| build.service == spec.name && !build.has_own_image)
}

/// Returns a container's writable volumes and project folders as `SERVICE:/PATH`, unless all of them are empty. Leaves
/// out missing folders, because a save point would wait for their backup forever.
fn data_paths(spec: &ServiceSpec, mounts: &[Mounted]) -> Vec<String> {
    let is_data = |mount: &&Mounted| {
        let own = spec.mount_at(&mount.target.to_string_lossy());
        let is_of_project = own.is_some_and(|own| !own.bind.project_path.is_empty());
        mount.is_writable && (!mount.volume.is_empty() || is_of_project && mount.source.exists())
    };
    let found: Vec<&Mounted> = mounts.iter().filter(is_data).collect();
    if !found.iter().any(|mount| may_have_data(&mount.source)) {
        return Vec::new();
    }
    found.iter().map(|mount| format!("{}:{}", spec.name, mount.target.display())).collect()
}

async fn add_container(
    plan: &mut Plan,
    docker: &Docker,
    (stack, spec): (&Stack, &ServiceSpec),
    container: &Container,
    slot: Slot,
) -> Result<()> {
    let image = images::of_container(&docker.host, container).await?;
    // Without the image's settings, those that the files lack cannot be told from them.
    let defaults = if images::is_complete(&image) { &image["Config"] } else { &container.json["Config"] };
    if !images::is_complete(&image) {
        let name = &container.facts.name;
        plan.notes
            .push(format!("Docker cannot describe the image of {name}; check that the files set all its variables"));
    }
    let differences = differences(docker, (stack, spec), container, defaults);
    if !differences.is_empty() {
        plan.problems.push(format!(
            "the files do not describe container {}:\n         {}\n       \
             set the variables that it was started with, such as HOME or PWD, or write its settings into the files",
            container.facts.name,
            differences.join("\n         ")
        ));
    }
    plan.record.containers.push(Stopped::of(container, Some(&spec.name), depth(stack, spec, stack.services.len())));

    for mount in container.facts.mounts.iter().filter(|mount| !mount.volume.is_empty()) {
        let own = spec.task.container.mounts.iter().find(|own| Path::new(&own.target) == mount.target);
        match (own.filter(|own| !own.is_anonymous()), spec.unnamed_prefix(slot)) {
            (Some(own), _) if own.kind == MountKind::Volume => {
                let is_own =
                    docker.volumes.get(&mount.volume).is_some_and(|it| it["Labels"][PROJECT_LABEL] == *stack.name);
                plan.add_volume(docker, &mount.volume, &own.source, is_own.then_some(&stack.name));
            }
            (None, Some(prefix)) => {
                plan.add_volume(
                    docker,
                    &mount.volume,
                    &format!("{prefix}{}", path_name(&mount.target)),
                    Some(&stack.name),
                );
            }
            _ if may_have_data(&mount.source) => plan.problems.push(format!(
                "service {} would lose the files in {}; give it a named volume there, with these files",
                spec.name,
                mount.target.display()
            )),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the length of a service's longest chain of dependencies, up to `limit`.
fn depth(stack: &Stack, spec: &ServiceSpec, limit: usize) -> usize {
    let mut level: BTreeSet<&str> = [spec.name.as_str()].into();
    let deeper = |_: &usize| {
        let specs = stack.services.iter().filter(|spec| level.contains(spec.name.as_str()));
        level = specs.flat_map(|spec| &spec.depends_on).map(|on| on.service.as_str()).collect();
        !level.is_empty()
    };
    (0..limit).take_while(deeper).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_container_brings_no_data_while_its_folder_is_missing_or_empty() {
        let project = tempfile::tempdir().unwrap();
        let source = project.path().join("data");
        let mut spec = ServiceSpec { name: "shop_db".into(), ..ServiceSpec::default() };
        let mut mount = rswarm_types::parse::parse_mount("type=bind,src=/shop/data,dst=/data").unwrap();
        mount.bind.project_path = "./data".into();
        spec.task.container.mounts.push(mount);
        let mounts =
            [Mounted { volume: String::new(), source: source.clone(), target: "/data".into(), is_writable: true }];
        assert!(data_paths(&spec, &mounts).is_empty());
        std::fs::create_dir(&source).unwrap();
        assert!(data_paths(&spec, &mounts).is_empty());
        std::fs::write(source.join("rows"), "1").unwrap();
        assert_eq!(data_paths(&spec, &mounts), ["shop_db:/data"]);
    }
}
