//! The node and the data of a stack with Compose's meaning: asks where they are, and turns folders into volumes.

use std::path::{Path, PathBuf};

use rswarm_api::{Wire, pb};
use rswarm_client::deploy::{MOVED, members};
use rswarm_stack::Home;
use rswarm_types::spec::{STACK_LABEL, ServiceMode, ServiceSpec, folder_volume};
use rswarm_types::task::Task;

use super::{cluster_volume, services_of_stack, stack};
use crate::args::cluster_volume::{SettingFlags, Update};
use crate::args::stack::Wanted;
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon;
use crate::output::note;
use crate::patience::waits_for;
use crate::view::ServiceView;

/// Label of the containers of `docker compose`.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
/// Label of a volume that is a copy of this folder.
const COPY_LABEL: &str = "rswarm.stack.copy-of";

const LOOK_PERIOD: std::time::Duration = std::time::Duration::from_millis(200);

/// One `--to-volume`.
pub struct ToVolume {
    volume: String,
    /// `None` if the folder is a volume already.
    folder: Option<String>,
}

/// Returns the node whose folders this process sees, if the user is an admin there.
pub async fn local_node(client: &Client) -> Result<Option<pb::NodeInfo>> {
    let Host::Socket(socket) = client.host() else { return Ok(None) };
    if client.daemon().is_limited() || !local_daemon::IS_INCLUDED {
        return Ok(None);
    }
    let info = client.node(pb::Empty {}, async |mut c, r| c.info(r).await).await?;
    // A client in a container, or behind a forwarded socket, does not see the node's folders.
    let is_same = info.hostname == rustix::system::uname().nodename().to_string_lossy()
        || is_served_by_rswarm(socket).await && Path::new(&info.data_dir).exists();
    Ok(is_same.then_some(info))
}

/// Refuses a project that `docker compose` runs through rswarm's own socket.
async fn check_standalone(client: &Client, stack: &String) -> Result<()> {
    if !matches!(client.host(), Host::Socket(_)) || client.daemon().is_limited() {
        return Ok(());
    }
    match running(client)
        .await?
        .iter()
        .find(|one| one.service.is_empty() && one.labels.get(PROJECT_LABEL) == Some(stack))
    {
        Some(other) => Err(Error::Conflict(format!(
            "container {} of docker compose uses the same data; first: docker compose down",
            other.name
        ))),
        None => Ok(()),
    }
}

/// Changes the stack's home to what it will be after `--here` and `--to-volume`. Returns the folders to copy.
pub async fn locate(
    client: &Client,
    args: &Wanted,
    project: &Path,
    home: Option<&mut Home>,
    present: &[ServiceView],
) -> Result<Vec<ToVolume>> {
    let (stack, flags) = (&args.stack, &args.project);
    let Some(home) = home else {
        let wrong = || Error::Usage("--force-recreate, --here, --pull and --to-volume need --compose".into());
        return (*flags == Default::default()).then(Vec::new).ok_or_else(wrong);
    };
    check_standalone(client, stack).await?;
    let local = local_node(client).await?;
    home.is_here = local.as_ref().is_some_and(|info| info.node == home.node.to_pb());
    match local {
        _ if !flags.here => {}
        None if !local_daemon::IS_INCLUDED => {
            return Err(local_daemon::refusal("--here", "run the command on the node"));
        }
        None => return Err(Error::Usage("--here works only on a node, for an admin".into())),
        Some(_) if members(stack, present).next().is_some() => {
            return Err(Error::Conflict(format!(
                "stack {stack} still uses its folders; before you copy them: rswarm down"
            )));
        }
        Some(info) => {
            check_copy(stack, project, home)?;
            *home = Home {
                node: Wire::from_pb(info.node)?,
                node_name: info.hostname,
                is_here: true,
                folders: Default::default(),
                written: Default::default(),
                ..home.clone()
            }
        }
    }

    // Each release of a project may have its own link to the same data.
    for (path, old) in home.folders.iter_mut().filter(|_| home.is_here) {
        let own: PathBuf = project.join(path).components().collect();
        if own.is_symlink()
            && own.canonicalize().is_ok_and(|own| Path::new(old).canonicalize().is_ok_and(|old| old == own))
        {
            *old = own.display().to_string();
        }
    }
    flags.to_volume.iter().map(|path| planned(stack, project, path, home)).collect()
}

/// For `--here`: refuses a copy of the project that lacks a folder with data, and says where the newest data is.
fn check_copy(stack: &str, project: &Path, home: &Home) -> Result<()> {
    for (path, old) in home.folders.iter().filter(|(path, old)| path.starts_with('.') && home.written.contains(*old)) {
        let (own, was) = (project.join(path), format!("{old} on node {}", home.node_name));
        if home.volumes.contains(&folder_volume(stack, Path::new(path))) || home.is_here && own == Path::new(old) {
            continue;
        }
        if !own.try_exists().map_err(|error| Error::Failed(format!("cannot open {path}: {error}")))? {
            return Err(Error::Conflict(format!(
                "{path} is missing here; copy it from {was}, or start without its data: mkdir -p {path}"
            )));
        }
        note(&format!(
            "warning: {path} was last written in {was}; whatever you have not copied from there is missing\n"
        ));
    }
    Ok(())
}

async fn is_served_by_rswarm(socket: &Path) -> bool {
    let pid = tokio::net::UnixStream::connect(socket).await.ok().and_then(|stream| stream.peer_cred().ok()?.pid());
    pid.is_some_and(|pid| std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with(b"rswarm")))
}

fn planned(stack: &str, project: &Path, path: &Path, home: &mut Home) -> Result<ToVolume> {
    let path: PathBuf = Path::new(".").join(path.strip_prefix(project).unwrap_or(path)).components().collect();
    // A deploy without `--compose` records the absolute path.
    let full = project.join(&path).components().collect::<PathBuf>().display().to_string();
    let (volume, shown) = (folder_volume(stack, &path), path.display().to_string());
    let wrong = |problem: String| Err(Error::Usage(format!("invalid --to-volume \"{shown}\": {problem}")));
    let outer = home.folders.keys().find(|outer| path.starts_with(outer) && **outer != shown);
    match (home.folders.get(&shown).or(home.folders.get(&full)), outer) {
        _ if !home.volumes.insert(volume.clone()) => Ok(ToVolume { volume, folder: None }),
        (_, Some(outer)) => wrong(format!("it is inside {outer}; name that folder")),
        (None, _) => wrong("no deploy of this stack has used such a folder; name it as the file does".into()),
        (Some(_), _) if !home.is_here => {
            wrong(format!("run this command as root on {}, which has the folder", home.node_name))
        }
        (Some(folder), _) if !Path::new(folder).is_dir() => wrong(format!("{folder} is not a folder")),
        (Some(_), _) if !rustix::process::geteuid().is_root() => wrong("only root can copy the folder".into()),
        (folder, _) => Ok(ToVolume { volume, folder: folder.cloned() }),
    }
}

async fn running(client: &Client) -> Result<Vec<pb::Container>> {
    Ok(client.node(pb::ContainersRequest::default(), async |mut c, r| c.containers(r).await).await?.containers)
}

/// Carries out `--to-volume`. A volume replaces its folder at the moment when it becomes managed, so after an
/// interruption, the next deploy finds all data in one of them.
pub async fn move_folders(
    client: &Client,
    moves: &[ToVolume],
    change: &pb::StackChange,
    specs: &[ServiceSpec],
) -> Result<()> {
    for ToVolume { volume, folder } in moves {
        if let Some(folder) = folder {
            // Nothing stops for a deploy that would be refused.
            client.read(change.clone(), async |mut c, r| c.plan_stack(r).await).await?;
            make_room(client, folder, volume).await?;
            stop_users(client, &change.name, folder, specs).await?;
            let again = |error| {
                Error::Failed(format!("{error}\n       {folder} is unchanged; to start its services again: rswarm up"))
            };
            copy(client, &change.name, folder, volume).await.map_err(again)?;
        }
        if cluster_volume::managed(client, volume).await.is_none() {
            let settings = SettingFlags { drain_policy: Some("move".into()), ..SettingFlags::default() };
            cluster_volume::update(client, Update { settings, unmanage: false, confirm: None, volume: volume.clone() })
                .await?;
        }
        if let Some(folder) = folder {
            if !cluster_volume::managed(client, volume).await.is_some_and(|found| found.view.is_here) {
                return Err(Error::Failed(format!(
                    "the managers have not confirmed volume {volume}; repeat this command"
                )));
            }
            if let Err(error) = std::fs::File::create_new(Path::new(folder).join(MOVED)) {
                note(&format!("warning: cannot mark {folder} as outdated: {error}\n"));
            }
            note(&format!("volume {volume} has the data now; you can delete {folder}\n"));
        }
    }
    Ok(())
}

/// Stops the stack's services that mount a folder, and waits for their tasks.
async fn stop_users(client: &Client, stack: &str, folder: &str, specs: &[ServiceSpec]) -> Result<()> {
    let mut users = services_of_stack(client, stack).await?;
    users.retain(|view| {
        view.service.spec.task.container.mounts.iter().any(|mount| Path::new(&mount.source).starts_with(folder))
    });
    if let Some(other) =
        users.iter().map(|view| &view.service.spec.name).find(|name| specs.iter().all(|spec| spec.name != **name))
    {
        return Err(Error::Conflict(format!(
            "service {other} uses {folder}, but is not in this deploy; enable its profile, or remove it"
        )));
    }
    check_writers(client, folder, &users).await?;
    for view in &users {
        let (spec, name) = (&*view.service.spec, &view.service.spec.name);
        note(&format!("Stopping service {name}\n"));
        if matches!(spec.mode, ServiceMode::Replicated { .. }) {
            let stopped =
                ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, autoscale: None, ..spec.clone() };
            super::service_change::send(client, view, &stopped, None).await?;
        } else if !spec.mode.is_job() || spec.schedule.is_some() {
            // Global services and scheduled jobs have no number that stops them.
            client.change(reference(name), async |mut c, r| c.remove_service(r).await).await?;
        }
    }
    waits_for(format!("the tasks that use {folder} stop"));
    let uses_it = |task: &Task| {
        task.node.is_some()
            && !task.status.state.is_terminal()
            && users.iter().any(|view| view.service.id == task.service)
    };
    while stack::tasks_of(client, stack).await?.iter().any(uses_it) {
        tokio::time::sleep(LOOK_PERIOD).await;
    }
    Ok(())
}

/// Refuses a folder that a container writes, unless that container belongs to one of `stopping`.
async fn check_writers(client: &Client, folder: &str, stopping: &[ServiceView]) -> Result<()> {
    let stays = |one: &&pb::Container| stopping.iter().all(|view| view.service.spec.name != one.service);
    let overlaps =
        |path: &Path| path.starts_with(folder) || path.parent().is_some() && Path::new(folder).starts_with(path);
    let writes =
        |one: &&pb::Container| one.mounts.iter().any(|mount| !mount.read_only && overlaps(Path::new(&mount.source)));
    if let Some(other) = running(client).await?.iter().filter(stays).find(writes) {
        return Err(Error::Conflict(format!("container {} still writes {folder}; stop it first", other.name)));
    }
    Ok(())
}

/// Makes sure that no volume has this name.
async fn make_room(client: &Client, folder: &str, name: &str) -> Result<()> {
    match client.node(reference(name), async |mut c, r| c.get_volume(r).await).await {
        Err(Error::NotFound(_)) => {}
        // An interrupted attempt has left this volume.
        Ok(old) if old.labels.get(COPY_LABEL).is_some_and(|of| of == folder) => {
            let request = pb::RemoveVolumeRequest { name: name.to_owned(), force: false };
            client.node(request, async |mut c, r| c.remove_volume(r).await).await?;
        }
        found => return found.and(Err(Error::Conflict(format!("volume {name} exists already; remove it first")))),
    }
    Ok(())
}

async fn copy(client: &Client, stack: &str, folder: &str, name: &str) -> Result<()> {
    check_writers(client, folder, &[]).await?;
    let labels =
        [(STACK_LABEL, stack), (COPY_LABEL, folder)].map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let volume = client
        .node(pb::Volume { name: name.to_owned(), labels, ..Default::default() }, async |mut c, r| {
            c.create_volume(r).await
        })
        .await?;
    note(&format!("Copying {folder} to volume {name}\n"));
    waits_for(format!("{folder} is being copied"));
    local_daemon::copy_folder(folder, &volume.mountpoint).await
}
