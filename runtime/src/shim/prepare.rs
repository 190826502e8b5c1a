//! Prepares the root file system and the bundle of a container, in the shim's own mount namespace.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

use super::Failure;
use super::bundle::Config;
use super::detached::{self, Detached};
use super::others::Others;
use super::remap::{Remap, give_to_root};
use crate::host_path::Pinned;
use crate::oci::{self, Resolved, Source};
use crate::plan::{ContainerPlan, MountSource, NetNs, PlannedMount, is_at_or_below};
use crate::state::{Backend, Order, StateDir};
use crate::user::{self, User};
use crate::{apparmor, capability, device};
use rswarm_image::Writes;
use rswarm_image::rootfs::{Root, fill_volume};

/// Folders that the system mounts into each container.
const OF_SYSTEM: [&str; 3] = ["/dev", "/proc", "/sys"];
/// Files that rswarm creates for each container.
const OF_NETWORK: [&str; 3] = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];
const INIT_PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/init"));

/// Everything that the embedded runtime needs to create the container.
pub(super) struct Prepared {
    pub config: Config,
    /// Mounts to attach after the container has been created, see [`detached::own_dev`].
    pub own_dev: Vec<(String, Detached)>,
    /// `None` if the container has the host's users.
    pub remap: Option<Remap>,
}

/// Creates `config.json` and everything that it refers to.
pub(super) fn prepare(dir: &StateDir, order: &Order) -> Result<Prepared, Failure> {
    let plan = &order.plan;
    let others = Others::find(dir, &plan.host)?;
    let is_embedded = order.backend == Backend::Embedded;
    let remap = Remap::of_new(plan, others.process)?;
    if remap.is_some() && !is_embedded {
        return Err(Failure::other("userns-remap needs the embedded runtime"));
    }
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).map_err(io::Error::from)?;
    let shared = shared_sources(dir, plan)?;
    // Unmounts on the host must also take effect here, but new mounts here must not appear on the host.
    rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)
        .map_err(|e| Failure::of("cannot make the mounts private", &e))?;
    if let NetNs::Path(path) = &plan.netns {
        forget_other_namespaces(path).map_err(|e| Failure::of(&format!("network namespace {}", path.display()), &e))?;
    }
    for folder in ["bundle/rootfs", "upper", "work", "files", "logs"] {
        let path = dir.join(folder);
        fs::create_dir_all(&path).map_err(|e| Failure::of(&path.display().to_string(), &e))?;
    }
    let rootfs = dir.rootfs();
    let as_root = remap.as_ref().map(Remap::create_as_root).transpose()?;
    mount_layers(dir, &plan.layers, [&dir.join("upper"), &dir.join("work"), &rootfs], writes(plan), remap.as_ref())
        .map_err(|e| Failure::of("cannot mount the root file system", &e))?;
    let root = Root::open(&rootfs)?;
    let mut user = find_user(&root, plan)?;
    add_usual_files(&root).map_err(|e| Failure::of("cannot prepare /etc and /.dockerenv", &e))?;
    root.make_dirs(&plan.cwd)
        .map_err(|e| Failure::of(&format!("cannot create the working directory \"{}\"", plan.cwd), &e))?;
    let sources = sources(dir, &root, plan, &shared, remap.as_ref())?;
    let own_dev = if is_embedded { detached::own_dev(plan, &sources)? } else { Vec::new() };
    drop(as_root);
    user.home = mounted_home(plan, &sources, user.uid).unwrap_or(user.home);
    write_files(dir, plan)?;
    let joined = others.join(|| mount_point(dir, "shm", 0, Path::new("/")))?;

    let apparmor =
        apparmor::of_container(&plan.apparmor, plan.host.is_privileged).map_err(|e| Failure::of("AppArmor", &e))?;
    let devices = device::all(plan);
    let resolved = Resolved {
        user: &user,
        sources: &sources,
        dir: &dir.0,
        cgroup: &order.cgroup,
        apparmor: apparmor.as_deref(),
        devices: &devices,
        joined: &joined,
        is_embedded,
    };
    let mut config = match plan.host.is_privileged {
        true => oci::config(&ContainerPlan { capabilities: capability::all_own()?, ..plan.clone() }, &resolved),
        false => oci::config(plan, &resolved),
    };
    if let Some(remap) = &remap {
        remap.shift_owners(&mut config)?;
        remap.check(&user)?;
    }
    if plan.host.secret_env.is_some() {
        // The run folder is in memory.
        std::os::unix::fs::symlink(order.run_dir.join("config.json"), dir.join("bundle/config.json"))?;
    }
    fs::write(dir.join("bundle/config.json"), config.to_string())?;
    let config = serde_json::from_value(config).map_err(|e| Failure::of("cannot read config.json", &e))?;
    Ok(Prepared { config, own_dev, remap })
}

/// Adds the files that programs expect in a container of Docker.
fn add_usual_files(root: &Root) -> io::Result<()> {
    root.make_file("/.dockerenv")?;
    root.make_dirs("/etc")?;
    let etc = root.open_in("/etc", OFlags::PATH | OFlags::DIRECTORY)?;
    // A link could lead below another mount, which would hide the file.
    for name in OF_NETWORK.map(|path| path.trim_start_matches("/etc/")) {
        if rustix::fs::readlinkat(&etc, name, Vec::new()).is_ok() {
            rustix::fs::unlinkat(&etc, name, rustix::fs::AtFlags::empty())?;
        }
    }
    match rustix::fs::symlinkat("/proc/mounts", &etc, "mtab") {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns a user's home, if a mount replaces the image's `/etc/passwd` with a readable one.
fn mounted_home(plan: &ContainerPlan, sources: &[Source], uid: u32) -> Option<String> {
    const PASSWD: &str = "/etc/passwd";
    let above = plan.mounts.iter().zip(sources).filter(|(mount, _)| mount.is_at_or_above(PASSWD));
    let (mount, Source::Host(source)) = above.max_by_key(|(mount, _)| mount.target.len())? else { return None };
    let text = match &PASSWD[mount.target.len()..] {
        "" => Root::open(Path::new("/")).ok()?.text(source.to_str()?),
        rest => Root::open(source).ok()?.text(rest),
    };
    user::resolve(&uid.to_string(), &[], &text.ok()?, "").ok().map(|user| user.home)
}

/// Removes the network namespaces of other containers from this mount namespace, if they are mounted in the same
/// folder.
///
/// Otherwise, the kernel would keep each of them for this container too, and reading and copying the mount table would
/// be slower.
fn forget_other_namespaces(own: &Path) -> io::Result<()> {
    let detached = Detached::of_host(own, false)?;
    let Some(folder) = own.parent() else { return Ok(()) };
    match rustix::mount::unmount(folder, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) => detached.put(own),
        // The folder is not a mount point if an older version of the daemon created it.
        Err(Errno::INVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Prepares the mounts of a container that was never started: fills its volumes, as its start would, and creates the
/// files and folders that mounts will cover.
pub(super) fn lay_out(dir: &StateDir, rootfs: &Path, plan: &ContainerPlan) -> Result<(), Failure> {
    let root = Root::open(rootfs)?;
    for mount in plan.mounts.iter().filter(|mount| !matches!(mount.source, MountSource::Bind { .. })) {
        root.make_dirs(&mount.target).map_err(|e| Failure::of(&format!("mount {}", mount.target), &e))?;
    }
    for file in OF_NETWORK {
        root.make_file(file).map_err(|e| Failure::of(file, &e))?;
    }
    sources(dir, &root, plan, &BTreeMap::new(), None).map(drop)
}

/// Looks up the plan's user in this root file system.
pub(super) fn find_user(root: &Root, plan: &ContainerPlan) -> Result<User, Failure> {
    named_user(root, &plan.user, &plan.groups)
}

/// Looks up the user `name` in this root file system.
pub(super) fn named_user(root: &Root, name: &str, groups: &[String]) -> Result<User, Failure> {
    let read = |path: &str| root.text(path).map_err(|e| Failure::of(&format!("cannot read the image's {path}"), &e));
    user::resolve(name, groups, &read("/etc/passwd")?, &read("/etc/group")?).map_err(|e| Failure::other(e.to_string()))
}

/// Clones the bind mounts for which new mounts must appear both on the host and in the container. Returns them by their
/// index in the plan. Call this while this process still shares its mounts with the host.
fn shared_sources(dir: &StateDir, plan: &ContainerPlan) -> Result<BTreeMap<usize, Detached>, Failure> {
    let mut all = BTreeMap::new();
    for (number, mount) in plan.mounts.iter().enumerate() {
        if let MountSource::Bind { path, recursive, create, is_shared: true, .. } = &mount.source {
            bind_source(dir, plan, path, *create)
                .and_then(|pinned| Detached::of_host(&pinned.as_ref().map_or(path.clone(), Pinned::path), *recursive))
                .map(|detached| all.insert(number, detached))
                .map_err(|e| Failure::of(&format!("mount {}: {}", mount.target, path.display()), &e))?;
        }
    }
    Ok(all)
}

/// Checks the source of a bind mount, and creates a missing one if `create` is set. Returns it pinned if deployers
/// could replace it.
pub(super) fn bind_source(
    dir: &StateDir,
    plan: &ContainerPlan,
    path: &Path,
    create: bool,
) -> io::Result<Option<Pinned>> {
    let missing = || io::Error::other(format!("bind source path does not exist on this node: {}", path.display()));
    let pinned = dir.pin(path, create).map_err(|e| if e.kind() == io::ErrorKind::NotFound { missing() } else { e })?;
    match &pinned {
        Some(pinned) if pinned.is_created => give_to_root(plan, &pinned.path().join("."))?,
        Some(_) => {}
        None if path.exists() => {}
        None if create => fs::create_dir_all(path).and_then(|()| give_to_root(plan, path))?,
        None => return Err(missing()),
    }
    Ok(pinned)
}

/// Mounts a pinned source at a path in the state folder, which another process can use too.
pub(super) fn put_pinned(dir: &StateDir, pinned: &Pinned, number: usize) -> io::Result<PathBuf> {
    let place = mount_point(dir, "bind", number, &pinned.path())?;
    rustix::mount::mount_bind_recursive(pinned.path(), &place)?;
    Ok(place)
}

/// Returns the source of each mount. Creates and fills the sources if the plan requires it.
fn sources(
    dir: &StateDir,
    root: &Root,
    plan: &ContainerPlan,
    shared: &BTreeMap<usize, Detached>,
    remap: Option<&Remap>,
) -> Result<Vec<Source>, Failure> {
    let mut all: Vec<Source> = Vec::new();
    for (number, mount) in plan.mounts.iter().enumerate() {
        let context = |error: &dyn std::error::Error| Failure::of(&format!("mount {}", mount.target), error);
        let source = match &mount.source {
            MountSource::Tmpfs { mode: Some(mode), .. } => Source::Memory { mode: Some(*mode) },
            MountSource::Tmpfs { mode: None, .. } => {
                Source::Memory { mode: mode_below(root, plan.mounts.iter().zip(&all), &mount.target) }
            }
            MountSource::Bind { path, create, .. } => {
                let pinned = bind_source(dir, plan, path, *create).map_err(|e| context(&e))?;
                let place = match (shared.get(&number), pinned) {
                    (Some(detached), _) => put_shared(dir, detached, path, number),
                    (None, Some(pinned)) => put_pinned(dir, &pinned, number),
                    (None, None) => Ok(path.clone()),
                };
                Source::Host(place.map_err(|e| context(&e))?)
            }
            MountSource::Layers { layers, path } => {
                Source::Host(of_layers(dir, layers, path, number, writes(plan), remap).map_err(|e| context(&e))?)
            }
            MountSource::Volume { name, path, subpath, copy } => {
                if !path.is_dir() {
                    return Err(Failure::other(format!("mount {}: no such volume: {name}", mount.target)));
                }
                let mapped = remap.map(|remap| remap.volume(dir, path, number)).transpose().map_err(|e| context(&e))?;
                let path = mapped.as_ref().unwrap_or(path);
                let path = match subpath.as_str() {
                    "" => path.clone(),
                    subpath => pinned(dir, path, subpath, number).map_err(|e| context(&e))?,
                };
                if *copy && path.is_dir() {
                    fill_volume(root, &mount.target, &path).map_err(|e| context(&e))?;
                }
                for inner in &plan.host.inner_volumes {
                    let around =
                        plan.mounts.iter().filter(|own| own.is_at_or_above(inner)).max_by_key(|own| own.target.len());
                    if around.is_some_and(|own| own.target == mount.target) {
                        fill_inner(root, inner, &path, &inner[mount.target.len()..]).map_err(|e| context(&e))?;
                    }
                }
                Source::Host(path)
            }
        };
        all.push(source);
    }
    Ok(all)
}

/// Gives a folder in a volume what a new volume at the path `inner` would have. A file or a link there stays.
fn fill_inner(root: &Root, inner: &str, volume: &Path, folder: &str) -> io::Result<()> {
    let volume = Root::open(volume)?;
    let open = || volume.open_in(folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW);
    let found = match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => volume.make_dirs(folder).and_then(|()| open())?,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(()),
        found => found?,
    };
    fill_volume(root, inner, Path::new(&format!("/proc/self/fd/{}", found.as_raw_fd())))
}

/// Returns the mode of the folder that a mount will cover. The folder is in the image, or in the innermost other mount
/// that contains the target.
///
/// Returns `None` if there is no such folder, or if it is in one of the system's mounts, which are new in each
/// container.
fn mode_below<'a>(
    root: &Root,
    mounts: impl Iterator<Item = (&'a PlannedMount, &'a Source)>,
    target: &str,
) -> Option<u32> {
    let above = mounts.filter(|(mount, _)| mount.is_at_or_above(target)).max_by_key(|(mount, _)| mount.target.len());
    let folder = match above {
        Some((_, Source::Memory { .. })) => return None,
        Some((mount, Source::Host(path))) => {
            let rest = target[mount.target.len()..].trim_start_matches('/');
            Root::open(path).and_then(|root| root.open_in(rest, OFlags::PATH | OFlags::DIRECTORY))
        }
        None if OF_SYSTEM.iter().any(|folder| is_at_or_below(target, folder)) => return None,
        None => root.open_in(target, OFlags::PATH | OFlags::DIRECTORY),
    };
    rustix::fs::fstat(folder.ok()?).ok().map(|stat| stat.st_mode & 0o7777)
}

/// Mounts a folder that is shared with the host at a path in the state folder.
fn put_shared(dir: &StateDir, detached: &Detached, path: &Path, number: usize) -> io::Result<PathBuf> {
    let place = mount_point(dir, "shared", number, path)?;
    detached.put(&place)?;
    if detached::is_shared(&place)? {
        return Ok(place);
    }
    let path = path.display();
    Err(io::Error::other(format!(
        "{path} is not on a shared mount of this node; to share it: mount --make-shared {path}"
    )))
}

/// Creates a mount point in the state folder: a folder or a file, depending on the type of `like`.
pub(super) fn mount_point(dir: &StateDir, kind: &str, number: usize, like: &Path) -> io::Result<PathBuf> {
    let place = dir.join("files").join(format!("{kind}-{number}"));
    if fs::metadata(like)?.is_dir() {
        fs::create_dir_all(&place)?;
    } else {
        fs::File::create(&place)?;
    }
    Ok(place)
}

/// Mounts a part of a volume at a path in the state folder. Because the source is a descriptor, other users of the
/// volume cannot redirect the mount with a symlink.
pub(super) fn pinned(dir: &StateDir, volume: &Path, subpath: &str, number: usize) -> io::Result<PathBuf> {
    let fd = Root::open(volume)?.open_in(subpath, OFlags::PATH).map_err(|e| {
        // Docker's clients look for "cannot access path".
        let path = volume.join(subpath);
        io::Error::new(e.kind(), format!("volume-subpath \"{subpath}\": cannot access path {}: {e}", path.display()))
    })?;
    let source = PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    let target = mount_point(dir, "subpath", number, &source)?;
    rustix::mount::mount_bind(&source, &target)?;
    Ok(target)
}

/// Mounts layers in the state folder, and returns a mount point with their file or folder at `path`.
fn of_layers(
    dir: &StateDir,
    layers: &[PathBuf],
    path: &str,
    number: usize,
    writes: Writes,
    remap: Option<&Remap>,
) -> io::Result<PathBuf> {
    let folder = |kind| mount_point(dir, kind, number, Path::new("/"));
    let merged = folder("layers")?;
    let (upper, work) = (folder("upper")?, folder("work")?);
    // The owners on disk are the container's ids.
    [&upper, &work].into_iter().try_for_each(|folder| std::os::unix::fs::chown(folder, Some(0), Some(0)))?;
    mount_layers(dir, layers, [&upper, &work, &merged], writes, remap)?;
    pinned(dir, &merged, path, number)
}

fn writes(plan: &ContainerPlan) -> Writes {
    if plan.host.is_volatile { Writes::Volatile } else { Writes::Durable }
}

/// Mounts layers with overlayfs. `folders` are the upper folder, the work folder and the target.
fn mount_layers(
    dir: &StateDir,
    layers: &[PathBuf],
    folders: [&Path; 3],
    writes: Writes,
    remap: Option<&Remap>,
) -> io::Result<()> {
    let [upper, work, target] = folders;
    match remap {
        Some(remap) => remap.mount_layers(dir, layers, folders, writes),
        None => rswarm_image::mount_layers(layers, upper, work, target, writes).map_err(io::Error::other),
    }
}

/// Writes `/etc/hosts` and similar files, and rswarm's init program.
fn write_files(dir: &StateDir, plan: &ContainerPlan) -> Result<(), Failure> {
    use std::os::unix::fs::PermissionsExt;
    let files = dir.join("files");
    fs::write(files.join("hosts"), &plan.hosts)?;
    fs::write(files.join("hostname"), format!("{}\n", plan.hostname))?;
    fs::write(files.join("resolv.conf"), &plan.resolv_conf)?;
    let mounted = dir.etc_files(&plan.id);
    fs::create_dir_all(&mounted)?;
    for name in ["hosts", "hostname", "resolv.conf"] {
        let link = mounted.join(name);
        // An earlier run of the container has left its links.
        if link.exists() {
            fs::remove_file(&link)?;
        }
        fs::hard_link(files.join(name), link)?;
        give_to_root(plan, &files.join(name))?;
    }
    if plan.init {
        let path = files.join("init");
        fs::write(&path, INIT_PROGRAM)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        allow_execution(&path).map_err(|e| Failure::of("cannot make the init program executable", &e))?;
    }
    Ok(())
}

/// Gives a file a mount of its own in this namespace, if the data folder is mounted with `noexec`.
fn allow_execution(file: &Path) -> rustix::io::Result<()> {
    if rustix::fs::statvfs(file)?.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC) {
        rustix::mount::mount_bind(file, file)?;
        rustix::mount::mount_remount(file, MountFlags::BIND | MountFlags::NOSUID | MountFlags::NODEV, "")?;
    }
    Ok(())
}
