//! Completes the mounts of a container with what only its node knows.

use std::borrow::Cow;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_image::{Image, ImageConfig};
use rswarm_runtime::all_mounts;
use rswarm_runtime::{ContainerPlan, HostPaths, MountSource, PlanError};
use rswarm_types::assignment::{AssignedPayload, AssignedTask, Assignments};
use rswarm_types::errors::chain;
use rswarm_types::limits::CONFIG_BYTES_MAX;
use rswarm_types::payload::Content;
use rswarm_types::spec::{ANONYMOUS_LABEL, Mount, MountKind, Original, STACK_LABEL, ServiceSpec, path_name};

use super::RealHost;
use crate::project_files;
use crate::tracked_files::{Places, Step, deliver};

/// Returns `/srv/shop` for a mount of `/srv/shop/data`, which its project calls `./data`.
fn project_folder(mount: &Mount) -> Option<&Path> {
    let depth = Path::new(&mount.bind.project_path).components().count().checked_sub(1)?;
    Path::new(&mount.source).ancestors().nth(depth)
}

/// Reads the file of a secret or config, which may have become anything since its deploy.
fn read_source(paths: &HostPaths, path: &Path) -> io::Result<Vec<u8>> {
    let (source, mut bytes) = (paths.open(path)?, Vec::new());
    if !source.path.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    fs::File::open(&source.path)?.take(CONFIG_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > CONFIG_BYTES_MAX { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

impl RealHost {
    /// Returns a task's spec with rswarm's socket where Docker's is missing, and with lasting names for the unnamed
    /// volumes of a compose project.
    pub(super) fn local_spec(&self, task: &AssignedTask, image: &ImageConfig) -> Arc<ServiceSpec> {
        let mut spec = Arc::clone(&task.spec);
        let mounts = task.spec.task.container.mounts.iter().enumerate();
        for (at, mount) in mounts.filter(|(_, mount)| mount.kind == MountKind::Bind) {
            if let Some(socket) = self.docker_folders.socket_for(Path::new(&mount.source)) {
                let own = &mut Arc::make_mut(&mut spec).task.container.mounts[at];
                (own.source, own.bind.create_source) = (socket.display().to_string(), false);
            }
        }
        // A script may know a folder by the volume that has stood for it. Only admins run standalone containers.
        for (at, mount) in task.spec.task.container.mounts.iter().enumerate().filter(|_| task.is_standalone()) {
            let folder =
                self.managed.folder_of(&mount.source).filter(|folder| mount.is_named_volume() && !folder.is_file);
            if let Some(folder) = folder.filter(|_| mount.volume.subpath.is_empty()) {
                let own = &mut Arc::make_mut(&mut spec).task.container.mounts[at];
                (own.kind, own.source, own.bind.volume) = (MountKind::Bind, folder.path, folder.volume);
            }
        }
        // The whole project is missing if it has moved, or if its disk is not mounted. A new folder would hide that.
        let lacks_project =
            |mount: &Mount| mount.bind.create_source && project_folder(mount).is_some_and(|project| !project.exists());
        while let Some(at) = spec.task.container.mounts.iter().position(lacks_project) {
            Arc::make_mut(&mut spec).task.container.mounts[at].bind.create_source = false;
        }
        if let Some(prefix) = spec.unnamed_prefix(task.slot).filter(|_| !task.is_standalone()) {
            let mut mounts = all_mounts(&task.id.to_string(), image, &spec.task.container);
            for mount in mounts.iter_mut().filter(|mount| mount.is_anonymous()) {
                mount.source = format!("{prefix}{}", path_name(Path::new(&mount.target)));
                mount.volume.labels.remove(ANONYMOUS_LABEL);
                mount.volume.labels.extend(spec.stack().map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())));
            }
            Arc::make_mut(&mut spec).task.container.mounts = mounts;
        }
        spec
    }

    /// Mounts the project's own files in place of their archives, if this node still has them.
    pub(super) fn mount_originals(&self, task: &AssignedTask, plan: &mut ContainerPlan) {
        for file in &task.spec.task.container.files {
            let Some(original) = file.original.as_ref().filter(|own| own.node == self.node) else { continue };
            let at = plan.mounts.iter_mut().find(|mount| Path::new(&mount.target) == Path::new(&file.path()));
            if let Some(mount) = at.filter(|_| Path::new(&original.path).exists()) {
                mount.source = MountSource::of_host(original.path.clone().into());
                mount.read_only = !original.is_writable;
            }
        }
    }

    /// Gives the mounts of images their layers.
    pub(super) fn mount_images(&self, task: &AssignedTask, plan: &mut ContainerPlan) -> Result<(), PlanError> {
        for Mount { source, target, .. } in task.spec.task.container.image_mounts() {
            let missing = || PlanError { violations: vec![format!("mount {target}: No such image: {source}")] };
            let planned = plan.mounts.iter_mut().find(|own| Path::new(&own.target) == Path::new(target));
            if let Some(MountSource::Layers { layers, .. }) = planned.map(|own| &mut own.source) {
                *layers = self.images.get(source).ok_or_else(missing)?.layers;
            }
        }
        Ok(())
    }

    /// Adds the secrets and configs that the ledger's orders lack, as far as this node has their files. An archive whose
    /// original is mounted or whose volume exists needs no content.
    pub(super) async fn with_own_files<'a>(
        &self,
        task: &AssignedTask,
        orders: &'a Assignments,
    ) -> Result<Cow<'a, Assignments>, String> {
        let mut whole = Cow::Borrowed(orders);
        let files = &task.spec.task.container.files;
        if !task.starts_alone || self.payloads.has_all(task.id, files) {
            return Ok(whole);
        }
        for file in files.iter().filter(|file| !orders.payloads.contains((file.id, file.version))) {
            let is_mounted = |own: &Original| own.node == self.node && Path::new(&own.path).exists();
            let bytes = match task.source_of(file).map(PathBuf::from) {
                _ if !file.fills.is_empty() || file.original.as_ref().is_some_and(is_mounted) => Vec::new(),
                Some(path) => {
                    let (paths, shown) = (self.runtime.host_paths(), path.display().to_string());
                    let read = rswarm_runtime::blocking(move || read_source(&paths, &path)).await;
                    read.map_err(io::Error::other).flatten().map_err(|error| format!("{shown}: {error}"))?
                }
                None => continue,
            };
            let content = Content { bytes: bytes.into(), ..Content::default() };
            whole.to_mut().payloads.insert(AssignedPayload { id: file.id, version: file.version, content });
        }
        Ok(whole)
    }

    /// Adds the unnamed volumes of the services in `volumes_from`. The spec already has their other mounts.
    pub(super) fn with_volumes_from<'a>(
        &self,
        task: &'a AssignedTask,
        orders: &Assignments,
    ) -> Result<Cow<'a, AssignedTask>, String> {
        let mut whole = Cow::Borrowed(task);
        for text in task.host.volumes_from.iter().filter(|_| !task.is_standalone()) {
            let (name, is_read_only) = text.strip_suffix(":ro").map_or((text.as_str(), false), |name| (name, true));
            let here =
                orders.tasks.iter().filter(|other| other.spec.name == name && other.spec.stack() == task.spec.stack());
            let other = here.max_by_key(|other| {
                (other.id.to_string() == task.host.leader, other.slot == task.slot, !other.state.is_terminal())
            });
            let missing = || format!("volumes_from: {name} has not started on this node");
            let other = other.ok_or_else(missing)?;
            let (declared, id) = (&other.spec.task.container, other.id.to_string());
            let image = self.images.get(&declared.image).ok_or_else(missing)?.config;
            let own = &mut Arc::make_mut(&mut whole.to_mut().spec).task.container;
            for mut mount in all_mounts(&id, &image, &self.local_spec(other, &image).task.container) {
                let is_at = |target: &str| Path::new(target) == Path::new(&mount.target);
                let mut named = declared.mounts.iter().filter(|one| !is_unnamed(&other.spec, one)).chain(&own.mounts);
                if !named.any(|one| is_at(&one.target)) && !own.files.iter().any(|file| is_at(&file.path())) {
                    mount.source = other.spec.volume_name(&mount, other.service, other.slot).ok_or_else(missing)?;
                    mount.volume.labels.clear();
                    mount.volume.no_copy = true;
                    own.mounts.push(Mount { read_only: is_read_only, ..mount });
                }
            }
        }
        Ok(whole)
    }

    /// Refuses the unnamed volumes of another stack. Stacks `a` and `a_b` can both have a service `a_b_db`.
    fn check_unnamed_volumes(&self, task: &AssignedTask, image: &Image) -> Result<(), String> {
        let Some(prefix) = task.spec.unnamed_prefix(task.slot) else { return check_overlap(task, &image.config) };
        let spec = self.local_spec(task, &image.config);
        for name in spec.named_volumes().map(|mount| &mount.source).filter(|name| name.starts_with(&prefix)) {
            let owner = self.volumes.stored(name).ok().and_then(|volume| volume.wish.labels.get(STACK_LABEL).cloned());
            if owner.is_some_and(|owner| Some(owner.as_str()) != spec.stack()) {
                return Err(format!("volume {name} belongs to another stack; rename the service"));
            }
        }
        Ok(())
    }

    /// Creates the missing volumes that start with the content of a project's folder, and gives the task's folders
    /// the tracked files of its version.
    pub(super) async fn fill_volumes(
        &self,
        task: &AssignedTask,
        image: &Image,
        orders: &Assignments,
    ) -> Result<(), String> {
        self.check_unnamed_volumes(task, image)?;
        let mut filled = Vec::new();
        for file in
            task.spec.task.container.files.iter().filter(|file| !file.fills.is_empty() && file.updated_path().is_none())
        {
            let (name, mut mounts) = (&file.fills, task.spec.named_volumes());
            let Some(mount) = mounts.find(|mount| mount.source == *name && self.volumes.stored(name).is_err()) else {
                continue;
            };
            let payload = orders.payloads.get((file.id, file.version));
            let packed = Arc::clone(
                &payload.ok_or_else(|| format!("the content for volume {name} has not arrived"))?.content.bytes,
            );
            let fill = move |folder: &Path| project_files::fill_volume(&packed, folder);
            let created = self.volumes.create_filled(name, mount.volume.labels.clone(), fill).await;
            created.map_err(|error| format!("volume {name}: {}", chain(&error)))?;
            self.make_volumes(task, image).await.map_err(|error| error.to_string())?;
            filled.push(name);
        }
        self.update_tracked_files(task, orders, &filled).await
    }

    async fn update_tracked_files(
        &self,
        task: &AssignedTask,
        orders: &Assignments,
        filled: &[&String],
    ) -> Result<(), String> {
        for file in &task.spec.task.container.files {
            let mount = file.updated_path().and_then(|path| task.spec.mount_at(path));
            let Some(mount) = mount.filter(|mount| task.spec.may_change(mount)).cloned() else { continue };
            let step = if filled.contains(&&mount.source) { Step::FirstStart } else { Step::Start };
            if task.spec.is_one_off() && step == Step::Start {
                continue;
            }
            // A task that starts without managers has run with these files before.
            let Some(payload) = orders.payloads.get((file.id, file.version)) else { continue };
            let (packed, version) = (Arc::clone(&payload.content.bytes), task.files_version);
            let (volumes, host) = (self.volumes.path().to_owned(), self.runtime.host_paths());
            let delivering =
                move || deliver(&Places { volumes: &volumes, host: &host }, &mount, &packed, version, step);
            let kept = rswarm_runtime::blocking(delivering).await.map_err(io::Error::other).flatten();
            let kept = kept.map_err(|error| format!("cannot update the files at {}: {error}", file.fills))?;
            if !kept.is_empty() {
                tracing::warn!(task.id = %task.id, path = file.fills, ?kept, "these tracked files keep their present content");
            }
        }
        Ok(())
    }
}

/// Refuses an unnamed volume that Compose would keep, but that ends with its task here.
fn check_overlap(task: &AssignedTask, image: &ImageConfig) -> Result<(), String> {
    let own = &task.spec.task;
    if !task.spec.is_compose()
        || task.spec.is_one_off()
        || own.placement.volume_wait.is_some_and(|wait| wait != rswarm_types::spec::FOREVER)
    {
        return Ok(());
    }
    match all_mounts(&task.id.to_string(), image, &own.container).iter().find(|mount| mount.is_anonymous()) {
        Some(Mount { target, .. }) => Err(format!(
            "with start-first or canaries, each update would lose the unnamed volume at {target}; mount a named volume or a tmpfs there"
        )),
        None => Ok(()),
    }
}

/// Returns whether a volume has no name, or one that managers have given it, perhaps before its service was renamed.
fn is_unnamed(spec: &ServiceSpec, mount: &Mount) -> bool {
    let given = spec.unnamed_volume_at(&mount.target);
    mount.is_anonymous()
        || mount.is_plain_volume() && given.strip_prefix(&spec.name).is_some_and(|end| mount.source.ends_with(end))
}
