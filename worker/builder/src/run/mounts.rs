//! Prepares the mounts of a `RUN` step.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_api::pb::open_channel::Wants;
use rswarm_dockerfile::{Access, Mount, Run};
use rswarm_image::Digest;
use rswarm_runtime::{ContainerPlan, MountSource, PlannedMount, UserMap};
use rswarm_types::sort::SortExt;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::agent::Agent;
use crate::cache::{FolderKind, Lease};
use crate::client::Client;
use crate::copy::copy_folder;
use crate::failure::{Failure, Result, blocking};
use crate::key::Key;
use crate::limits::SECRET_BYTES_MAX;
use crate::progress::StepLog;
use crate::scratch::Scratch;
use crate::stage::Stages;

/// The mounts of a step. Their sources exist as long as this value.
pub struct Mounts {
    pub planned: Vec<PlannedMount>,
    /// Variables with secrets and with the path of an agent, as `NAME=VALUE`.
    pub env: Vec<String>,
    pub agents: Vec<Agent>,
    /// An empty folder, for stacks without layers, which the kernel cannot mount.
    pub empty: PathBuf,
    /// The map of the step's user namespace; `None` if the step has the host's users.
    pub users: Option<UserMap>,
    caches: BTreeMap<Digest, Lease>,
    files: Scratch,
    private: Scratch,
}

/// The client's answer for a mount: a secret, or nothing but the fact that it has an agent. `None` if it has neither.
pub type Answer = Result<Option<Vec<u8>>>;

/// Returns an answer for each mount of a step. Errors count only if the step runs.
pub async fn ask(client: &Client, run: &Run) -> Vec<Answer> {
    let mut answers = Vec::new();
    for mount in &run.mounts {
        answers.push(match mount {
            Mount::Secret { id, .. } => client.ask(Wants::Secret(id.clone()), SECRET_BYTES_MAX).await,
            Mount::Ssh { id, .. } => client.ask(Wants::HasAgent(id.clone()), 0).await,
            _ => Ok(None),
        });
    }
    answers
}

pub fn set_access(path: &Path, access: Access) -> io::Result<()> {
    std::os::unix::fs::chown(path, Some(access.uid), Some(access.gid))?;
    fs::set_permissions(path, Permissions::from_mode(access.mode))
}

/// Returns the key of a cache mount. As in BuildKit, mounts with other owners or modes are other caches.
fn cache_key(id: &str, access: Access) -> Digest {
    Key::new("mount").with(&(id, access)).finish()
}

impl Mounts {
    /// With `is_fresh`, cache mounts that this build has not used yet start empty.
    pub async fn prepare(
        stages: &Stages<'_>,
        (run, answers): (&Run, Vec<Answer>),
        is_fresh: bool,
        users: Option<UserMap>,
        log: &StepLog,
    ) -> Result<Self> {
        assert_eq!(answers.len(), run.mounts.len(), "the client is asked before a step runs");
        let shared = &stages.build.shared;
        let (files, private) = (shared.scratch.folder()?, shared.private.folder()?);
        let empty = files.path().join("empty");
        fs::create_dir(&empty)?;
        let caches = lease_caches(stages, run, is_fresh, log).await?;
        let mut mounts =
            Self { planned: Vec::new(), env: Vec::new(), agents: Vec::new(), empty, users, caches, files, private };
        if let Some((target, text)) = &run.script {
            let path = mounts.files.path().join("script");
            let access = mounts.on_host(Access { uid: 0, gid: 0, mode: 0o755 })?;
            fs::write(&path, text).and_then(|()| set_access(&path, access))?;
            mounts.bind(path, target, true);
        }
        for (number, (mount, answer)) in run.mounts.iter().zip(answers).enumerate() {
            mounts.add(stages, number, mount, answer).await?;
        }
        // Outer mounts come first, so that they do not hide inner ones.
        mounts.planned.order_by_key(|mount| mount.target.matches('/').count());
        Ok(mounts)
    }

    /// Moves the variables with secrets and agents from a plan, which the runtime stores on the disk, to a file in memory.
    pub fn keep_env_in_memory(&self, plan: &mut ContainerPlan) -> io::Result<()> {
        let secrets = Vec::from_iter(plan.env.extract_if(.., |variable| self.env.contains(variable)));
        if !secrets.is_empty() {
            fs::write(plan.host.secret_env.insert(self.private.path().join("env")), serde_json::to_vec(&secrets)?)?;
        }
        Ok(())
    }

    /// Converts the owner of a file that the step mounts from the host to the host's ids.
    fn on_host(&self, access: Access) -> Result<Access> {
        let Some(users) = &self.users else { return Ok(access) };
        let (uid, gid) = users.owner(access.uid, access.gid).map_err(|error| Failure::new(error.to_string()))?;
        Ok(Access { uid, gid, ..access })
    }

    fn bind(&mut self, path: PathBuf, target: &str, read_only: bool) {
        self.planned.push(PlannedMount { target: target.to_owned(), read_only, source: MountSource::of_host(path) });
    }

    async fn add(&mut self, stages: &Stages<'_>, number: usize, mount: &Mount, answer: Answer) -> Result<()> {
        let (client, private) = (&stages.build.client, self.private.path().join(number.to_string()));
        match mount {
            Mount::Bind { target, from, path, is_writable } => {
                let mut layers = stages.files(from).await?.folders;
                layers.extend(layers.is_empty().then(|| self.empty.clone()));
                let source = MountSource::Layers { layers, path: format!("/{path}") };
                self.planned.push(PlannedMount { target: target.clone(), read_only: !is_writable, source });
            }
            Mount::Cache { target, id, is_read_only, from, path, access, .. } => {
                let folder = self.caches[&cache_key(id, *access)].path();
                if !folder.exists() {
                    let first = copy_folder(stages.build, &stages.files(from).await?, path).await?;
                    set_access(first.path(), *access)?;
                    match renameat_with(CWD, first.path(), CWD, &folder, RenameFlags::NOREPLACE) {
                        // Another step has created the cache in the meantime.
                        Ok(()) | Err(Errno::EXIST) => {}
                        Err(errno) => return Err(errno.into()),
                    }
                }
                // Like a volume, a cache keeps its owners with and without a user namespace. No volume has this name.
                let source = MountSource::Volume {
                    name: "build cache".into(),
                    path: folder,
                    subpath: String::new(),
                    copy: false,
                };
                self.planned.push(PlannedMount { target: target.clone(), read_only: *is_read_only, source });
            }
            Mount::Tmpfs { target, size_bytes } => {
                let source = MountSource::Tmpfs {
                    bytes: size_bytes.unwrap_or(0),
                    mode: Some(0o1777),
                    options: vec!["exec".into()],
                };
                self.planned.push(PlannedMount { target: target.clone(), read_only: false, source });
            }
            Mount::Secret { id, target, env, is_required, access } => {
                let Some(secret) = answer.map_err(|failure| Failure::new(format!("secret {id}: {failure}")))? else {
                    let missing =
                        Failure::new(format!("secret {id}: not found; pass it with --secret id={id},src=FILE"));
                    return if *is_required { Err(missing) } else { Ok(()) };
                };
                self.env.extend(env.iter().map(|name| format!("{name}={}", String::from_utf8_lossy(&secret))));
                if let Some(target) = target {
                    let access = self.on_host(*access)?;
                    fs::write(&private, secret).and_then(|()| set_access(&private, access))?;
                    self.bind(private, target, true);
                }
            }
            Mount::Ssh { id, target, is_required, access } => {
                if answer?.is_none() {
                    let missing = Failure::new(format!("no ssh agent \"{id}\" is forwarded; pass it with --ssh {id}"));
                    return if *is_required { Err(missing) } else { Ok(()) };
                }
                self.env.extend(self.agents.is_empty().then(|| format!("SSH_AUTH_SOCK={target}")));
                self.agents.push(Agent::listen(client, id, &private, self.on_host(*access)?)?);
                self.bind(private, target, false);
            }
        }
        Ok(())
    }
}

/// Waits for the caches of a step. All steps take them in the same order, so that two never wait for each other.
async fn lease_caches(
    stages: &Stages<'_>,
    run: &Run,
    is_fresh: bool,
    log: &StepLog,
) -> Result<BTreeMap<Digest, Lease>> {
    let wanted = run.mounts.iter().filter_map(|mount| match mount {
        Mount::Cache { id, target, sharing, access, .. } => Some((cache_key(id, *access), (id, target, *sharing))),
        _ => None,
    });
    let (wanted, mut leases): (BTreeMap<_, _>, _) = (wanted.collect(), BTreeMap::new());
    for (key, (id, target, sharing)) in wanted {
        let (shared, started) = (Arc::clone(&stages.build.shared), stages.build.started);
        if is_fresh && shared.cache.folder_last_used(key).is_some_and(|used| used < started) {
            blocking(move || Ok(shared.cache.remove_folder(key)?)).await?;
        }
        let description = format!("cached mount {target} with id \"{id}\"");
        let lease = stages.build.shared.cache.lease(FolderKind::Mount, key, &description, sharing);
        leases.insert(key, log.wait_for(&format!("another step that uses the cache {target}"), lease).await?);
    }
    Ok(leases)
}
