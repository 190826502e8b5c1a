//! Finds restic, and runs it on the host or in a container.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use rswarm_api::pb;
use rswarm_image::ImageStore;
use rswarm_runtime::{Runtime, blocking};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use super::container::{Container, Containers};
use super::interrupt::{self, Guard};
use super::output::{Output, ResticError, is_new_enough};
use super::repository::Repository;

/// Image for hosts that have no usable restic.
const DEFAULT_IMAGE: &str = "restic/restic:0.18.1";
/// Maximum time for `restic version`.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a folder counts as a target after its last use. It covers weekly backups.
const TARGET_LASTS: Duration = Duration::from_secs(8 * 24 * 3_600);
/// Variables of the daemon that restic also gets.
const PROXIES: [&str; 6] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"];
/// Variables of the daemon that only the host's restic gets, because they contain paths.
const CERTIFICATES: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Runs restic on this node. Clones share its containers.
#[derive(Clone)]
pub struct Restic {
    /// Path of the rswarm program.
    exe: PathBuf,
    /// Folder for restic's cache and temporary files.
    folder: PathBuf,
    containers: Containers,
    /// The last use of each target that is a folder.
    targets: Arc<Mutex<BTreeMap<String, Instant>>>,
}

/// Where restic comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    Host(PathBuf),
    /// The name of an image, which is pulled from its registry if the node does not have it.
    Image(String),
}

/// The node's files that restic needs. The folder is also its working directory.
#[derive(Clone, Copy, Debug)]
pub enum Files<'a> {
    None,
    Read(&'a Path),
    /// Like `Read`. restic also sees each of the first paths at the second one, inside that folder.
    ReadLive(&'a Path, &'a [(PathBuf, PathBuf)]),
    Write(&'a Path),
}

/// One restic command with its environment. It has no `Debug`, because the variables contain secrets.
pub(super) struct Call<'a> {
    pub arguments: Vec<String>,
    pub env: &'a [String],
    pub dir: &'a Path,
}

/// Sees the output after each piece, and may end restic with an error.
pub(super) type Watch<'a> = &'a (dyn Fn(&Output) -> Result<(), ResticError> + Send + Sync);

/// A restic that is ready to run commands.
pub(super) enum Runner {
    Host { exe: PathBuf, restic: PathBuf, binds: Vec<(PathBuf, PathBuf)> },
    Container(Arc<Container>),
}

impl Program {
    /// Returns the first restic in `PATH` that is new enough, or else the image. An empty name means restic's own image.
    pub async fn find(image: &str) -> Self {
        let folders: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
        for folder in folders {
            let path = folder.join("restic");
            if !path.is_absolute() || !path.is_file() {
                continue;
            }
            let mut command = Command::new(&path);
            command.arg("version").env_clear().stdin(Stdio::null()).kill_on_drop(true);
            if let Ok(Ok(output)) = tokio::time::timeout(VERSION_TIMEOUT, command.output()).await
                && is_new_enough(&String::from_utf8_lossy(&output.stdout))
            {
                return Self::Host(path);
            }
        }
        Self::Image(if image.is_empty() { DEFAULT_IMAGE } else { image }.to_owned())
    }
}

impl Restic {
    /// `exe` is the rswarm program. restic keeps its cache in `folder`, which is created when needed.
    pub fn new(exe: PathBuf, folder: PathBuf, runtime: Runtime, images: ImageStore) -> Self {
        Self { exe, folder, containers: Containers::new(runtime, images), targets: Arc::default() }
    }

    /// Returns the folders of the backup targets that this daemon has used recently.
    pub fn target_folders(&self) -> Vec<String> {
        let mut targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        targets.retain(|_, used| used.elapsed() < TARGET_LASTS);
        targets.keys().cloned().collect()
    }

    /// Removes the containers of an earlier daemon, and of runs that were cancelled.
    pub async fn clean(&self) {
        self.containers.clean().await;
    }

    /// Prepares restic for a repository, without contacting it yet. Call [`Repository::close`] at the end.
    ///
    /// # Errors
    /// Returns an error if the target's folder does not exist, or if the image cannot be pulled or started.
    pub async fn open(
        &self,
        program: &Program,
        access: &pb::RepositoryAccess,
        files: Files<'_>,
    ) -> Result<Repository, ResticError> {
        interrupt::ended().await;
        let target = Some(PathBuf::from(&access.target_url)).filter(|path| path.is_absolute());
        let (own, checked) = (self.folder.clone(), target.clone());
        let prepared = blocking(move || prepare(&own, checked.as_deref())).await;
        prepared.map_err(|error| ResticError::Failed(error.to_string()))??;
        if target.is_some() {
            self.targets
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(access.target_url.clone(), Instant::now());
        }
        let folder = target.as_ref().map(|target| (target.join(&access.path), access.password.clone()));
        let mut mounts = vec![(self.folder.clone(), false)];
        mounts.extend(target.map(|path| (path, false)));
        let dir = match files {
            Files::None => self.folder.as_path(),
            Files::Read(path) | Files::ReadLive(path, _) | Files::Write(path) => {
                mounts.push((path.to_owned(), !matches!(files, Files::Write(_))));
                path
            }
        };
        let binds = if let Files::ReadLive(_, binds) = files { binds.to_vec() } else { Vec::new() };
        let mut env = vec![
            format!("RESTIC_REPOSITORY={}/{}", access.target_url, access.path),
            format!("RESTIC_PASSWORD={}", access.password),
            format!("RESTIC_CACHE_DIR={}/cache", self.folder.display()),
            format!("TMPDIR={}/tmp", self.folder.display()),
            "RESTIC_PROGRESS_FPS=1".to_owned(),
            "TZ=UTC".to_owned(),
        ];
        env.extend(access.credentials.iter().cloned().chain(PROXIES.into_iter().filter_map(inherited)));
        let runner = match program {
            Program::Host(restic) => {
                env.extend(CERTIFICATES.into_iter().filter_map(inherited));
                Runner::Host { exe: self.exe.clone(), restic: restic.clone(), binds }
            }
            Program::Image(image) => Runner::Container(Arc::new(self.containers.start(image, mounts, binds).await?)),
        };
        Ok(Repository::new(runner, env, dir.to_owned(), folder))
    }
}

fn inherited(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| format!("{name}={value}"))
}

fn prepare(own: &Path, target: Option<&Path>) -> Result<(), ResticError> {
    // restic would create the folder, which hides a typing error or a disk that is not mounted.
    if let Some(target) = target.filter(|target| !target.is_dir()) {
        return Err(ResticError::Failed(format!("the folder {} does not exist", target.display())));
    }
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(own.join("tmp"));
    made.map_err(|error| ResticError::Failed(format!("cannot create {}: {error}", own.display())))
}

impl Runner {
    /// Runs restic until it exits, and returns its exit code.
    ///
    /// # Cancel safety
    /// If the future is dropped, restic is stopped.
    pub async fn run(&self, call: Call<'_>, output: &mut Output, watch: Watch<'_>) -> Result<i32, ResticError> {
        let (exe, restic, binds) = match self {
            Self::Host { exe, restic, binds } => (exe, restic, binds),
            Self::Container(container) => return container.run(call, output, watch).await,
        };
        let failed = |error: io::Error| ResticError::Failed(format!("cannot run {}: {error}", restic.display()));
        let mut command = Command::new(exe);
        command.arg("tied").arg(std::process::id().to_string());
        for (source, target) in binds {
            command.arg("--bind").args([source, target]);
        }
        command.arg(restic).args(&call.arguments);
        command.env_clear().envs(call.env.iter().filter_map(|variable| variable.split_once('=')));
        command.current_dir(call.dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut guard = Guard::new(&call.arguments, interrupt::child);
        let child = guard.hold(command.kill_on_drop(true).spawn().map_err(failed)?);
        let (Some(stdout), Some(stderr)) = (&mut child.stdout, &mut child.stderr) else {
            return Err(failed(io::Error::other("it has no output")));
        };
        let (mut out, mut errors, mut is_open) = (vec![0; 16 << 10], vec![0; 16 << 10], [true; 2]);
        while is_open != [false; 2] {
            // Cancel safe: a read that does not finish takes no bytes.
            let (is_stderr, read) = tokio::select! {
                read = stdout.read(&mut out), if is_open[0] => (false, read),
                read = stderr.read(&mut errors), if is_open[1] => (true, read),
            };
            let length = read.map_err(failed)?;
            is_open[usize::from(is_stderr)] = length > 0;
            output.take(is_stderr, if is_stderr { &errors[..length] } else { &out[..length] });
            watch(output)?;
        }
        let status = child.wait().await.map_err(failed)?;
        guard.release();
        Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(libc::SIGKILL)))
    }
}
