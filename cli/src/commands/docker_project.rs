//! Keeps a deploy from running beside Docker's copy of the project, and from ignoring the data that Docker has for it.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rswarm_api::pb;
use rswarm_client::deploy::{self, Options};
use rswarm_client::shell;
use rswarm_stack::Stack;
use rswarm_types::spec::{Mount, MountKind, STACK_LABEL, ServiceSpec, path_name};
use rswarm_types::task::Slot;
use tonic::Code;

use super::docker_state::{Container, Docker, Origin, State};
use super::stack::home::{PROJECT_LABEL, local_node};
use super::takeover::last_change_ns;
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon;
use crate::output::note;
use crate::view::ServiceView;

pub const FOLDER_LABEL: &str = "com.docker.compose.project.working_dir";
pub const SERVICE_LABEL: &str = "com.docker.compose.service";
pub const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// Services that are about to be deployed.
pub struct Arrival<'a> {
    /// Empty for an import.
    pub stack: &'a str,
    pub folder: Option<&'a Path>,
    pub services: &'a [ServiceSpec],
    pub present: &'a [ServiceView],
    /// The values of `--accept-data`.
    pub accepted: &'a [String],
    /// The folders that the stack has written before.
    pub written: &'a [String],
}

/// A path in a service's container that gets a volume for the first time.
struct NewVolume<'a> {
    target: &'a Path,
    name: String,
    /// The name of Docker's volume for the same path, if Docker has one.
    of_docker: &'a str,
}

pub fn warn(objections: &[String]) {
    objections.iter().for_each(|text| note(&format!("warning: {text}\n")));
}

/// Returns the reasons against a deploy, each with its remedy. Only a client on a node can find any.
pub async fn objections(client: &Client, arrival: &Arrival<'_>) -> Result<Vec<String>> {
    let is_local = local_daemon::IS_INCLUDED && matches!(client.host(), Host::Socket(_));
    let node = local_node(client).await?;
    if !is_local || !client.daemon().is_limited() && node.is_none() {
        return Ok(Vec::new());
    }
    let mut docker = Docker::on_this_host().await;
    docker.containers.retain(|container| arrival.owns(container));
    // Nobody should copy a volume that Docker still writes, so this objection comes alone.
    if let Some(objection) = still_active(&docker.containers) {
        return Ok(vec![objection]);
    }
    let (mut all, mut unchecked) = (Vec::new(), Vec::new());
    let mut seen = BTreeSet::new();
    let only_created = arrival.only_created(client).await?;
    for spec in arrival.services {
        let is_only_created = only_created.contains(spec.name.as_str());
        for volume in arrival.new_volumes(spec, is_only_created, &docker.containers) {
            let data = docker.volumes.get(volume.of_docker).filter(|folder| may_have_data(folder));
            if data.is_none() && (docker.gaps.is_empty() || is_only_created)
                || arrival.accepts(spec, volume.target)
                || !seen.insert(volume.name.clone())
            {
                continue;
            }
            match (own_data(client, spec, &volume.name).await?, data) {
                (OwnData::Known, _) => {}
                (OwnData::Unreported, _) => all.push(format!(
                    "the managers do not know volume {} yet, so its service could start on another node; try again",
                    volume.name
                )),
                (OwnData::Missing, Some(data)) => match why_outdated(client, spec, volume.of_docker, data).await? {
                    Some(why) => warn(&[format!("volume {} starts empty; {why}", volume.name)]),
                    None => all.push(arrival.left_behind(spec, &volume, data, docker.containers.is_empty())),
                },
                (OwnData::Missing, None) => unchecked.push(arrival.consent(spec, volume.target)),
            }
        }
        if arrival.deployed(spec).is_none() {
            for mount in data_folders(spec).filter(|mount| may_have_data(Path::new(&mount.source))) {
                if !arrival.written.contains(&mount.source) && !arrival.accepts(spec, Path::new(&mount.target)) {
                    unchecked.push(arrival.consent(spec, Path::new(&mount.target)));
                }
            }
        }
    }
    if !docker.gaps.is_empty() {
        let doubt = format!("Docker on this host may run this project or have its data: {}", docker.gaps.join("; "));
        if !unchecked.is_empty() && !arrival.stack.is_empty() {
            all.push(format!(
                "{doubt}\n       run this command as root, or if Docker has neither, add: {}",
                unchecked.join(" ")
            ));
        } else if arrival.services.iter().any(|spec| arrival.deployed(spec).is_none()) {
            warn(&[doubt]);
        }
    }
    Ok(all)
}

impl Arrival<'_> {
    /// Returns a service's name in the files.
    fn key<'a>(&self, spec: &'a ServiceSpec) -> &'a str {
        spec.name.strip_prefix(&format!("{}_", self.stack)).unwrap_or(&spec.name)
    }

    fn deployed(&self, spec: &ServiceSpec) -> Option<&ServiceSpec> {
        self.present.iter().map(|view| &*view.service.spec).find(|old| old.name == spec.name)
    }

    /// Returns the stopped services that have no task, as after an interrupted takeover. Their volumes count as new.
    async fn only_created(&self, client: &Client) -> Result<BTreeSet<&str>> {
        let mut stopped = Vec::from_iter(self.present.iter().map(|view| &view.service).filter(|old| old.is_stopped()));
        if !stopped.is_empty() {
            let tasks = super::stack::tasks_of(client, self.stack).await?;
            stopped.retain(|old| tasks.iter().all(|task| task.service != old.id));
        }
        Ok(stopped.into_iter().map(|old| old.spec.name.as_str()).collect())
    }

    fn is_of_service(&self, container: &Container, spec: &ServiceSpec) -> bool {
        container.labels.get(SERVICE_LABEL).is_some_and(|key| key.replace('.', "-") == self.key(spec))
    }

    /// Returns whether a container belongs to this project, under any name.
    fn owns(&self, container: &Container) -> bool {
        let has_name = [PROJECT_LABEL, STACK_LABEL]
            .iter()
            .any(|key| container.labels.get(*key).is_some_and(|name| name == self.stack));
        let folders = self.folder.zip(container.labels.get(FOLDER_LABEL));
        // One folder can have the files of several projects, so the service must match too.
        let has_folder = folders.is_some_and(|(own, other)| is_same_file(own, Path::new(other)))
            && self.services.iter().any(|spec| self.is_of_service(container, spec));
        // Another program may share a folder on purpose, so a deployed service and a consent both end this suspicion.
        let shares_folder = |spec: &ServiceSpec| {
            self.deployed(spec).is_none()
                && data_folders(spec)
                    .any(|mount| has_mount(container, mount) && !self.accepts(spec, Path::new(&mount.target)))
        };
        has_name || has_folder || self.services.iter().any(shares_folder)
    }

    fn new_volumes<'a>(
        &self,
        spec: &'a ServiceSpec,
        is_only_created: bool,
        containers: &'a [Container],
    ) -> Vec<NewVolume<'a>> {
        let twins = containers.iter().filter(|container| {
            self.is_of_service(container, spec) && container.labels.get(ONE_OFF_LABEL).is_none_or(|word| word != "True")
        });
        let of_docker: Vec<_> = twins.flat_map(|twin| &twin.mounts).filter(|mount| !mount.volume.is_empty()).collect();
        let (deployed, mounts) = (self.deployed(spec).filter(|_| !is_only_created), &spec.task.container.mounts);
        let mut all = Vec::new();
        for mount in mounts.iter().filter(|mount| mount.is_plain_volume()) {
            if deployed.is_none_or(|old| old.named_volumes().all(|old| old.source != mount.source)) {
                let target = Path::new(&mount.target);
                let of_docker =
                    of_docker.iter().find(|old| old.target == target).map_or(&mount.source, |old| &old.volume);
                all.push(NewVolume { target, name: mount.source.clone(), of_docker });
            }
        }
        // Docker's container also shows the image's `VOLUME`s, which are not in the files.
        if let (None, Some(prefix)) = (deployed, spec.unnamed_prefix(Slot::Number(1))) {
            for old in of_docker {
                let own = mounts.iter().find(|mount| Path::new(&mount.target) == old.target);
                if own.is_none_or(is_unnamed) {
                    let name = format!("{prefix}{}", path_name(&old.target));
                    all.push(NewVolume { target: &old.target, name, of_docker: &old.volume });
                }
            }
            // These count only if Docker's containers are unreadable.
            for mount in mounts.iter().filter(|mount| is_unnamed(mount)) {
                let target = Path::new(&mount.target);
                all.push(NewVolume { target, name: format!("{prefix}{}", path_name(target)), of_docker: "" });
            }
        }
        all
    }

    /// Returns whether the user has accepted other data at this path. For a shared volume, one consent is enough.
    fn accepts(&self, spec: &ServiceSpec, target: &Path) -> bool {
        let Some(volume) = spec.named_volumes().find(|mount| Path::new(&mount.target) == target) else {
            return self.names_path(spec, target);
        };
        self.services.iter().any(|user| {
            user.named_volumes()
                .any(|mount| mount.source == volume.source && self.names_path(user, Path::new(&mount.target)))
        })
    }

    fn names_path(&self, spec: &ServiceSpec, target: &Path) -> bool {
        rswarm_types::service_data::accepted_paths(self.accepted, spec).iter().any(|path| Path::new(path) == target)
    }

    fn consent(&self, spec: &ServiceSpec, target: &Path) -> String {
        format!("--accept-data {}", shell::word(&format!("{}:{}", self.key(spec), target.display())))
    }

    fn left_behind(&self, spec: &ServiceSpec, volume: &NewVolume<'_>, data: &Path, is_down: bool) -> String {
        let NewVolume { target, name, of_docker } = volume;
        let problem = format!(
            "service {} would start with an empty {}, although Docker has its data in volume {of_docker}",
            spec.name,
            target.display()
        );
        let label = spec.stack().map(|stack| format!("--label={STACK_LABEL}={stack}"));
        let create: Vec<&str> =
            ["volume", "create"].into_iter().chain(label.as_deref()).chain([name.as_str()]).collect();
        // The final rename keeps an interrupted copy from counting as data, and fails if the volume is no longer empty.
        let copy = format!(
            "{} && to=$({}) && cp -aT {} \"$to.new\" && mv -T \"$to.new\" \"$to\"",
            shell::command(&create),
            shell::command(&["volume", "inspect", "--format", "{{.Mountpoint}}", name]),
            shell::word(&data.to_string_lossy())
        );
        let mut text = format!("{problem}\n       copy it as root, while no container uses it:\n         {copy}");
        if spec.is_compose() {
            let takeover = shell::command(&["takeover", "--project", self.stack]);
            let first = if is_down { "run Docker's own docker compose create here, and then " } else { "" };
            text += &format!("\n       or move the whole project: {first}{takeover}");
            text += &format!("\n       or start without it: {}", self.consent(spec, target));
        }
        text
    }
}

/// Returns why nobody should copy one of Docker's volumes, if a takeover has copied it, and it shows no later write.
async fn why_outdated(client: &Client, spec: &ServiceSpec, volume: &str, folder: &Path) -> Result<Option<String>> {
    let Some(stack) = spec.stack() else { return Ok(None) };
    let record = match client.daemon().read(reference(stack), |mut c, r| c.get_stack_home(r)).await {
        Ok(home) => home.record.unwrap_or_default(),
        // A caller without the role cannot deploy at all.
        Err(error) if error.code() == Code::PermissionDenied => return Ok(None),
        Err(error) => return Err(client.explain(error)),
    };
    let Some(copied) = record.copied_volumes.iter().find(|copied| copied.docker_name == volume) else {
        return Ok(None);
    };
    Ok(match last_change_ns(folder) {
        Ok(last) if last > copied.last_change_ns => None,
        Ok(_) => Some(format!("Docker's volume {volume} has only the data from before the takeover")),
        Err(_) => Some(format!(
            "the takeover has already copied Docker's volume {volume}, in which only root can look for later writes"
        )),
    })
}

/// Names the containers that run or would run again, with the commands that stop them. `docker compose down` would
/// forget which anonymous volumes they have.
fn still_active(containers: &[Container]) -> Option<String> {
    let commands: String = containers.iter().filter_map(stop_command).map(|own| format!("\n         {own}")).collect();
    let is_running = containers.iter().any(|container| matches!(container.state, State::Running { .. }));
    let verb = if is_running { "runs" } else { "would restart" };
    (!commands.is_empty()).then(|| {
        format!("Docker {verb} this project on this host, and two copies can destroy its data\n       move it with its data: rswarm takeover\n       or stop Docker's copy first:{commands}")
    })
}

/// Returns the command that stops a container for good, unless it is stopped.
pub fn stop_command(container: &Container) -> Option<String> {
    let name = shell::word(&container.name);
    let stop = |docker: &str| format!("{docker} update --restart=no {name} && {docker} stop {name}");
    Some(match (&container.origin, container.state, container.labels.get("com.docker.swarm.service.name")) {
        (_, State::Stopped, _) => return None,
        (_, _, Some(service)) => format!("docker service scale {}=0", shell::word(service)),
        (Origin::Socket(socket), ..) => stop(&docker_at(socket)),
        (Origin::File(_), State::Running { .. }, _) => format!("systemctl start docker && {}", stop("docker")),
        // Starting dockerd for `docker update` would also start the container.
        (Origin::File(file), State::Returns, _) => format!(
            r#"sed -Ei 's/("RestartPolicy":\{{)[^}}]*/\1"Name":"no"/' {} # {name}"#,
            shell::word(&file.to_string_lossy())
        ),
    })
}

/// Returns the start of a command for this daemon. Without the flag, the user's settings could lead to rswarm.
pub fn docker_at(socket: &Path) -> String {
    format!("docker -H {}", shell::word(&format!("unix://{}", socket.display())))
}

fn is_unnamed(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume && mount.source.is_empty()
}

/// Returns the folders of the project that a service writes.
fn data_folders(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task.container.mounts.iter().filter(|mount| !mount.read_only && !mount.bind.project_path.is_empty())
}

/// Returns whether a container has the same folder at the same path. A running one follows a renamed folder.
fn has_mount(container: &Container, mount: &Mount) -> bool {
    let Some(other) =
        container.mounts.iter().find(|other| other.is_writable && other.target == Path::new(&mount.target))
    else {
        return false;
    };
    let folder = Path::new(&mount.source);
    is_same_file(folder, &other.source)
        || matches!(container.state, State::Running { pid } if is_same_file(folder, Path::new(&format!("/proc/{pid}/root{}", mount.target))))
}

pub fn is_same_file(one: &Path, other: &Path) -> bool {
    matches!((one.metadata(), other.metadata()), (Ok(one), Ok(other)) if (one.dev(), one.ino()) == (other.dev(), other.ino()))
}

/// Returns `false` only for a folder that is known to be empty or missing.
pub fn may_have_data(folder: &Path) -> bool {
    match folder.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

/// The state of rswarm's own data in a volume.
enum OwnData {
    Missing,
    /// This node has data, but the managers would place a task without regard to it.
    Unreported,
    Known,
}

async fn own_data(client: &Client, spec: &ServiceSpec, name: &str) -> Result<OwnData> {
    let is_empty_here = match client.node(reference(name), async |mut c, r| c.get_volume(r).await).await {
        Ok(volume) if may_have_data(Path::new(&volume.mountpoint)) => return await_report(client, spec, name).await,
        Ok(_) | Err(Error::NotFound(_)) => true,
        // Only admins see the volumes of a node.
        Err(Error::Denied(_)) => false,
        Err(error) => return Err(error),
    };
    let request = pb::ListClusterVolumesRequest::default();
    // Without an answer, the objection stands.
    let list = client.read(request, async |mut c, r| c.list_cluster_volumes(r).await).await.unwrap_or_default();
    let mut copies = list.volumes.iter().filter(|view| view.name == name && !view.node.is_empty());
    Ok(if copies.any(|view| !view.is_here || !is_empty_here) { OwnData::Known } else { OwnData::Missing })
}

/// Waits until the managers know a volume that the user may just have filled. They wait for the report of each external
/// volume before they plan a Compose project, so this asks for such a plan.
async fn await_report(client: &Client, spec: &ServiceSpec, name: &str) -> Result<OwnData> {
    let mut probe = ServiceSpec { name: spec.name.clone(), labels: spec.labels.clone(), ..ServiceSpec::default() };
    let container = &mut probe.task.container;
    container.image.clone_from(&spec.task.container.image);
    container.mounts.push(Mount {
        kind: MountKind::Volume,
        source: name.into(),
        target: "/data".into(),
        ..Mount::default()
    });
    let stack = Stack { name: spec.stack().unwrap_or_default().into(), services: vec![probe], ..Stack::default() };
    let change = deploy::request(&stack, &Options::default(), super::stack::login)?;
    match client.read(change, async |mut c, r| c.plan_stack(r).await).await {
        Err(Error::NotFound(why)) if why.contains(name) => Ok(OwnData::Unreported),
        Err(error @ (Error::NoManager(_) | Error::OutcomeUnknown(_))) => Err(error),
        // Other refusals come after that wait, and concern only the probe.
        _ => Ok(OwnData::Known),
    }
}
