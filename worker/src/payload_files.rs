//! Stores secrets and configs of running containers in a separate tmpfs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rswarm_runtime::UserMap;
use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::payload::PayloadKind;
use rswarm_types::spec::{AsEnv, ContainerSpec, FileRef, OnUpdate};
use rswarm_types::template::{self, Sources, Subject};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// Mount options, with an alternative for kernels before 6.4, which do not support `noswap`. Only the daemon has
/// access.
const OPTIONS: [&std::ffi::CStr; 2] = [c"mode=0700,noswap", c"mode=0700"];

/// Parent folder. It contains a folder for each container, with a file for each secret and config. The name of the file
/// is its index in the spec.
#[derive(Clone, Debug)]
pub struct PayloadFiles(PathBuf);

impl PayloadFiles {
    pub fn new(dir: PathBuf) -> Self {
        Self(dir)
    }

    /// Returns the folder of a container.
    pub fn of(&self, task: TaskId) -> PathBuf {
        self.0.join(task.to_string())
    }

    /// Returns the file with the variables from a container's secrets, if it has any.
    pub fn variables_of(&self, task: TaskId, files: &[FileRef]) -> Option<PathBuf> {
        files.iter().any(|file| file.env.is_some()).then(|| self.of(task).join("env"))
    }

    /// Returns the path of a file of the node itself.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Replaces or removes a file of the node itself.
    ///
    /// # Errors
    ///
    /// If the tmpfs cannot be mounted or written.
    pub fn set(&self, name: &str, content: Option<&[u8]>) -> io::Result<()> {
        let (path, new) = (self.path(name), self.path(name).with_extension("new"));
        match content {
            Some(content) => self.mounted().and_then(|()| rswarm_files::replace_unsynced(&path, &new, content)),
            None if path.exists() => fs::remove_file(path),
            None => Ok(()),
        }
    }

    /// Returns whether a container's files have been written.
    pub fn has_all(&self, task: TaskId, files: &[FileRef]) -> bool {
        files.len().checked_sub(1).is_none_or(|last| self.of(task).join(last.to_string()).exists())
    }

    /// Writes the files of a container, and replaces existing ones. `users` is the map of its user namespace.
    ///
    /// # Errors
    ///
    /// Describes what is missing or cannot be written. No files remain in this case.
    pub fn write(&self, subject: &Subject<'_>, orders: &Assignments, users: Option<&UserMap>) -> Result<(), String> {
        let files = &subject.spec.task.container.files;
        if files.is_empty() {
            return Ok(());
        }
        let dir = self.of(subject.task);
        let path = |place: usize| dir.join(place.to_string());
        let replace = |contents: &[Vec<u8>], variables: Vec<String>| {
            self.mounted()?;
            removed(&dir)?;
            fs::create_dir(&dir)?;
            if let Some(path) = self.variables_of(subject.task, files) {
                fs::write(path, serde_json::to_vec(&variables)?)?;
            }
            contents.iter().enumerate().try_for_each(|(place, content)| match &files[place] {
                // Without managers, an archive whose original is mounted has no content.
                file if !file.fills.is_empty() || content.is_empty() => fs::write(path(place), ""),
                file if file.is_archive => crate::project_files::unpack(content, &path(place), users),
                _ => fs::write(path(place), content),
            })
        };
        let hand_over = |(place, file): (usize, &FileRef)| {
            let owner = users.map_or(Ok((file.uid, file.gid)), |users| users.owner(file.uid, file.gid));
            let (user, group) = owner.map_err(io::Error::other)?;
            chown(path(place), Some(user), Some(group))?;
            // Set the mode last, because changing the owner clears the set-id bits.
            fs::set_permissions(path(place), Permissions::from_mode(file.mode))
        };
        let written = match contents(subject, orders) {
            // Without a manager, the orders do not contain the secrets. If a user restarts the container then, keep its
            // existing files.
            Err(_) if self.has_all(subject.task, files) => Ok(()),
            Err(problem) => return Err(problem),
            Ok(contents) => replace(&contents, variables(&subject.spec.task.container, &contents)?),
        };
        written
            .and_then(|()| files.iter().enumerate().filter(|(_, file)| !file.is_archive).try_for_each(hand_over))
            .map_err(|error| {
                self.remove(subject.task);
                format!("cannot write secrets and configs to {}: {error}", self.0.display())
            })
    }

    /// Updates the files of a running container in place, and returns the signals to send.
    ///
    /// # Errors
    ///
    /// If a file cannot be written.
    pub fn exchange(&self, subject: &Subject<'_>, orders: &Assignments) -> Result<BTreeSet<i32>, String> {
        let contents = contents(subject, orders)?;
        let mut signals = BTreeSet::new();
        for (place, (file, content)) in subject.spec.task.container.files.iter().zip(&contents).enumerate() {
            let OnUpdate::Exchange { signal } = file.on_update else { continue };
            let path = self.of(subject.task).join(place.to_string());
            let io = |error| format!("{}: {error}", path.display());
            if fs::read(&path).map_err(io)? != *content {
                overwrite(&path, content).map_err(io)?;
                signals.extend(signal);
            }
        }
        Ok(signals)
    }

    /// Removes the files of a container that has stopped.
    pub fn remove(&self, task: TaskId) {
        if let Err(error) = removed(&self.of(task)) {
            tracing::error!(task.id = %task, %error, "cannot remove the secrets of a stopped container");
        }
    }

    /// Removes the files of containers that stopped while the daemon was not running.
    pub fn keep_only(&self, running: &BTreeSet<TaskId>) {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let tasks = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        tasks.filter(|task| !running.contains(task)).for_each(|task| self.remove(task));
    }

    /// Unmounts the tmpfs after the last container was removed.
    ///
    /// # Errors
    ///
    /// If it cannot be unmounted.
    pub fn close(&self) -> io::Result<()> {
        if is_mounted(&self.0)? {
            unmount(&self.0, UnmountFlags::DETACH)?;
        }
        removed(&self.0)
    }

    /// Mounts the tmpfs, unless an earlier daemon did.
    fn mounted(&self) -> io::Result<()> {
        if is_mounted(&self.0)? {
            return Ok(());
        }
        fs::create_dir_all(&self.0)?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        let tried = |options| mount("tmpfs", &self.0, "tmpfs", flags, options);
        match tried(OPTIONS[0]) {
            Err(rustix::io::Errno::INVAL) => Ok(tried(OPTIONS[1])?),
            done => Ok(done?),
        }
    }
}

/// Returns whether the folder is a mount point.
fn is_mounted(dir: &Path) -> io::Result<bool> {
    match (fs::metadata(dir), dir.parent().map(fs::metadata)) {
        (Ok(own), Some(Ok(parent))) => Ok(own.dev() != parent.dev()),
        (Err(error), _) if error.kind() == ErrorKind::NotFound => Ok(false),
        (Err(error), _) | (_, Some(Err(error))) => Err(error),
        (Ok(_), None) => Ok(true),
    }
}

fn removed(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Overwrites a file in place, because the container has mounted this file and would not see a new one.
fn overwrite(path: &Path, content: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.write_all_at(content, 0)?;
    file.set_len(content.len() as u64)
}

/// Returns the content of each file of a container, in the order of the spec.
fn contents(subject: &Subject<'_>, orders: &Assignments) -> Result<Vec<Vec<u8>>, String> {
    let container = &subject.spec.task.container;
    let of = |file: &FileRef| {
        let payload = orders.payloads.get((file.id, file.version));
        let missing = || format!("{} \"{}\" is missing on this node; only managers have it", file.kind, file.source);
        payload.map(|payload| &payload.content).ok_or_else(missing)
    };
    let found = container.files.iter().map(of).collect::<Result<Vec<_>, _>>()?;
    let all = || -> BTreeMap<(PayloadKind, String), Vec<u8>> {
        let named = container.files.iter().zip(&found);
        named.map(|(file, content)| ((file.kind, file.target.clone()), content.bytes.to_vec())).collect()
    };
    let content = |(file, content): (&FileRef, &&rswarm_types::payload::Content)| {
        if !content.is_template {
            return Ok(content.bytes.to_vec());
        }
        let sources = Sources { files: all(), env: container.env.clone() };
        template::expand_payload(&content.bytes, subject, sources)
            .map_err(|problem| format!("the template of {} \"{}\": {problem}", file.kind, file.source))
    };
    container.files.iter().zip(&found).map(content).collect()
}

/// Returns the variables from a container's secrets, as `KEY=VALUE`. Files of variables yield to all other settings.
fn variables(container: &ContainerSpec, contents: &[Vec<u8>]) -> Result<Vec<String>, String> {
    let (mut all, mut named) = (BTreeMap::new(), BTreeMap::new());
    for (file, content) in container.files.iter().zip(contents) {
        let Some(env) = &file.env else { continue };
        let unusable = |why| format!("secret \"{}\" cannot be a variable, because {why}", file.source);
        let text = env.text(content).map_err(unusable)?;
        match env {
            AsEnv::Variable(name) => drop(named.insert(name.clone(), text.to_owned())),
            AsEnv::File { is_raw } => all.extend(rswarm_stack::secret_variables(text, *is_raw).map_err(unusable)?),
        }
    }
    container.env.iter().filter_map(|own| own.split_once('=')).for_each(|(name, _)| drop(all.remove(name)));
    all.extend(named);
    Ok(all.into_iter().map(|(name, value)| format!("{name}={value}")).collect())
}

/// Returns the values for templates in a task's spec.
pub fn subject<'a>(task: &'a AssignedTask, node: &'a NodeFacts) -> Subject<'a> {
    let NodeFacts { id, hostname, platform } = node;
    Subject { node: *id, hostname, platform, service: task.service, spec: &task.spec, task: task.id, slot: task.slot }
}

/// Values of this node for templates.
#[derive(Clone, Debug)]
pub struct NodeFacts {
    pub id: rswarm_types::NodeId,
    pub hostname: String,
    pub platform: rswarm_types::spec::Platform,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rswarm_types::assignment::AssignedPayload;
    use rswarm_types::payload::Content;
    use rswarm_types::spec::{Platform, ServiceSpec};
    use rswarm_types::task::Slot;
    use rswarm_types::{NodeId, PayloadId, ServiceId};

    use super::*;

    /// A temporary folder that is unmounted when it is dropped.
    struct Fixture(tempfile::TempDir, PayloadFiles);

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let files = PayloadFiles::new(dir.path().join("secrets"));
            Self(dir, files)
        }
    }

    impl Drop for Fixture {
        fn drop(&mut self) {
            self.1.close().unwrap();
        }
    }

    fn file(id: u128, name: &str, on_update: OnUpdate) -> FileRef {
        let kind = PayloadKind::Secret;
        FileRef { id: PayloadId(id), version: 1, uid: 33, mode: 0o440, on_update, ..FileRef::new(kind, name) }
    }

    fn orders(contents: &[(u128, &str, bool)]) -> Assignments {
        let payload = |(id, text, is_template): &(u128, &str, bool)| AssignedPayload {
            id: PayloadId(*id),
            version: 1,
            content: Content { bytes: text.as_bytes().into(), is_template: *is_template },
        };
        Assignments { payloads: contents.iter().map(payload).collect(), ..Assignments::default() }
    }

    fn task(files: Vec<FileRef>) -> AssignedTask {
        let mut spec = ServiceSpec::default();
        spec.task.container.files = files;
        let slot = Slot::Number(2);
        AssignedTask { id: TaskId(5), service: ServiceId(1), slot, spec: Arc::new(spec), ..AssignedTask::default() }
    }

    fn node() -> NodeFacts {
        NodeFacts { id: NodeId(1), hostname: "n1".into(), platform: Platform::default() }
    }

    #[test]
    fn files_are_in_memory_and_removed_with_their_container() {
        let place = Fixture::new();
        let files = &place.1;
        let task = task(vec![file(1, "key", OnUpdate::Restart), file(2, "conf", OnUpdate::Restart)]);
        let orders =
            orders(&[(1, "hunter2", false), (2, "{{secret \"key\"}} on {{.Node.Hostname}}.{{.Task.Slot}}", true)]);
        files.write(&subject(&task, &node()), &orders, None).unwrap();
        let dir = files.of(task.id);
        assert_eq!(fs::read_to_string(dir.join("0")).unwrap(), "hunter2");
        assert_eq!(fs::read_to_string(dir.join("1")).unwrap(), "hunter2 on n1.2");
        let stat = fs::metadata(dir.join("0")).unwrap();
        assert_eq!((stat.uid(), stat.gid(), stat.mode() & 0o7777), (33, 0, 0o440));
        assert!(is_mounted(&place.0.path().join("secrets")).unwrap(), "it is no disk");
        // Simulate a restart of the daemon.
        files.write(&subject(&task, &node()), &orders, None).unwrap();
        files.keep_only(&[task.id].into());
        assert!(dir.exists());
        files.keep_only(&BTreeSet::new());
        assert!(!dir.exists());
    }

    #[test]
    fn a_payload_that_no_manager_sent_is_an_error_and_leaves_nothing() {
        let place = Fixture::new();
        let task = task(vec![file(1, "key", OnUpdate::Restart)]);
        let error = place.1.write(&subject(&task, &node()), &orders(&[]), None).unwrap_err();
        assert_eq!(error, "secret \"key\" is missing on this node; only managers have it");
        assert!(!place.1.of(task.id).exists());
    }

    #[test]
    fn an_exchange_keeps_the_file_and_returns_the_signals_to_send() {
        let place = Fixture::new();
        let files = &place.1;
        let exchanged = OnUpdate::Exchange { signal: Some(1) };
        let task = task(vec![file(1, "a", exchanged), file(2, "b", OnUpdate::Restart)]);
        files.write(&subject(&task, &node()), &orders(&[(1, "long content", false), (2, "b", false)]), None).unwrap();
        let path = files.of(task.id).join("0");
        let inode = fs::metadata(&path).unwrap().ino();
        let new = orders(&[(1, "short", false), (2, "other", false)]);
        assert_eq!(files.exchange(&subject(&task, &node()), &new), Ok([1].into()));
        assert_eq!(fs::read_to_string(&path).unwrap(), "short");
        assert_eq!(fs::metadata(&path).unwrap().ino(), inode);
        assert_eq!(fs::read_to_string(files.of(task.id).join("1")).unwrap(), "b");
        assert_eq!(files.exchange(&subject(&task, &node()), &new), Ok(BTreeSet::new()), "once");
    }
}
