//! Saves the cluster to backup targets, and reads it from one.
//!
//! A snapshot has the files `cluster.json`, `state` and `images/N.tar`. The state is encrypted with the recovery key.

mod fetch;
mod save;

use std::path::{Path, PathBuf};
use std::{fs, io};

pub use fetch::{Fetched, fetch};
use rswarm_api::pb;
use rswarm_runtime::blocking;
use rswarm_worker::ImageUse;
use rswarm_worker::backup::{Files, Program, Repository, Restic};
pub use save::save_to_targets;
use serde::{Deserialize, Serialize};

use crate::daemon::Daemon;
use crate::errors::chain;

/// Folder in the data folder for the files of running backups and restores.
const WORK: &str = "cluster-backup";
const CONTENTS: &str = "cluster.json";
const STATE: &str = "state";
const IMAGES: &str = "images";

/// Description of a snapshot.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Contents {
    /// Version of rswarm that saved it.
    version: String,
    /// Name of the backup target.
    target: String,
    /// Log position of the state.
    term: u64,
    index: u64,
    /// The name of each image, in the order of the archives.
    images: Vec<String>,
    /// Images that could not be saved.
    missing: Vec<String>,
}

fn archive(folder: &Path, number: usize) -> PathBuf {
    folder.join(IMAGES).join(format!("{number}.tar"))
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    let done = blocking(work).await.map_err(|error| error.to_string())?;
    done.map_err(|error| format!("cannot use the folder {WORK} in the data folder: {error}"))
}

/// Creates an empty folder for one backup or restore.
async fn new_folder(daemon: &Daemon) -> Result<PathBuf, String> {
    let work = daemon.data.private_dir(WORK).map_err(|error| chain(&error))?;
    let folder = work.join(format!("{:x}", daemon.environment.random()));
    on_disk(move || fs::create_dir(&folder).map(|()| folder)).await
}

/// Removes a folder, if it exists. After an error, the next start of the daemon tries again.
async fn remove_folder(folder: PathBuf) {
    let removing = on_disk(move || if folder.try_exists()? { fs::remove_dir_all(&folder) } else { Ok(()) });
    if let Err(error) = removing.await {
        tracing::warn!(error, "the files of a backup of the cluster were not removed");
    }
}

async fn open(daemon: &Daemon, access: &pb::RepositoryAccess, files: Files<'_>) -> Result<Repository, String> {
    let program = Program::find(&access.image).await;
    // Another node may have restic's image. If not, its registry is asked next.
    if let Program::Image(name) = &program
        && let Some(images) = daemon.running_worker().and_then(|worker| worker.cluster_images())
        && let Err(error) = Box::pin(images.fetch(name, ImageUse::Command, |_| {})).await
    {
        tracing::debug!(error = chain(&error), "restic's image was not copied");
    }
    let cache = daemon.data.private_dir("restic").map_err(|error| chain(&error))?;
    let restic = Restic::new(daemon.exe.clone(), cache, daemon.runtime.clone(), daemon.images.clone());
    Box::pin(restic.open(&program, access, files)).await.map_err(|error| error.to_string())
}
