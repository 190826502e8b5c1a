//! The node and the data of a stack with Compose's meaning: finds out whether they are on this machine.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rswarm_api::{Wire, pb};
use rswarm_client::deploy::members;
use rswarm_stack::Home;
use rswarm_types::spec::folder_volume;
use rswarm_types::stack::ProjectOrigin;

use super::deploy::Deployment;
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon;
use crate::output::note;
use crate::view::ServiceView;

/// Label of the containers of `docker compose`.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

/// Returns the node whose folders this process sees, if the user is an admin there.
pub async fn local_node(client: &Client) -> Result<Option<pb::NodeInfo>> {
    let Host::Socket(socket) = client.host() else { return Ok(None) };
    if client.daemon().is_limited() || !local_daemon::IS_INCLUDED {
        return Ok(None);
    }
    let info = client.brief_info().await?;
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
    // A stopped container counts too, because its restart policy may start it at the next boot.
    let containers = client.list_containers(pb::ContainersRequest { all: true, size: false, ids: Vec::new() }).await?;
    match containers
        .iter()
        .find(|container| container.service.is_empty() && container.labels.get(PROJECT_LABEL) == Some(stack))
    {
        Some(other) => Err(Error::Conflict(format!(
            "container {} of docker compose uses the same data; first: docker compose down",
            other.name
        ))),
        None => Ok(()),
    }
}

/// Changes the stack's home to what it will be after `--here`.
pub async fn locate(
    client: &Client,
    deployment: &Deployment,
    home: Option<&mut Home>,
    present: &[ServiceView],
) -> Result<()> {
    let (options, stack, project) = (&deployment.options, &deployment.options.stack, deployment.path());
    let Some(home) = home else {
        let wrong = || Error::Usage("--force-recreate, --here, --pull and --to-volume need --compose".into());
        let has_flags = options.force_recreate || options.replaces_home || options.pull.is_some();
        return (!has_flags && deployment.to_volume.is_empty()).then_some(()).ok_or_else(wrong);
    };
    check_standalone(client, stack).await?;
    let local = local_node(client).await?;
    home.is_here = !deployment.folder.is_checkout && local.as_ref().is_some_and(|info| info.node == home.node.to_pb());
    match local {
        _ if !options.replaces_home => {}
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
            warn_of_copy(stack, project, home);
            *home = Home {
                node: Wire::from_pb(info.node)?,
                node_name: info.hostname,
                is_here: true,
                is_relocated: true,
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
            home.is_relocated = true;
        }
    }
    Ok(())
}

/// For `--here`: says where the newest data is.
fn warn_of_copy(stack: &str, project: &Path, home: &Home) {
    for (path, old) in home.folders.iter().filter(|(path, old)| path.starts_with('.') && home.written.contains(*old)) {
        let (own, was) = (project.join(path), format!("{old} on node {}", home.node_name));
        if home.volumes.contains(&folder_volume(stack, Path::new(path))) || home.is_here && own == Path::new(old) {
            continue;
        }
        note(&format!(
            "warning: {path} was last written in {was}; whatever you have not copied from there is missing\n"
        ));
    }
}

async fn is_served_by_rswarm(socket: &Path) -> bool {
    let pid = tokio::net::UnixStream::connect(socket).await.ok().and_then(|stream| stream.peer_cred().ok()?.pid());
    pid.is_some_and(|pid| std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with(b"rswarm")))
}

/// Describes a project's folder. A file system gives the number of a deleted folder to a new one, so that number tells a
/// renamed folder only together with the time of its creation.
pub fn origin(folder: &Path) -> ProjectOrigin {
    let identity = folder.metadata().ok().and_then(|found| {
        let created = found.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        Some(ProjectOrigin::identity_of(found.ino(), created))
    });
    ProjectOrigin {
        host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        folder: folder.components().collect::<PathBuf>().display().to_string(),
        identity: identity.unwrap_or_default(),
    }
}
