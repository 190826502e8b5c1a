//! Mounts volumes for containers, and unmounts them when the last container that uses them has exited.
//!
//! A *hold* records that a container needs a mounted volume. It is an empty file in the volume's folder, created before
//! the volume is mounted. If the daemon crashes, the next one therefore knows which volumes to unmount.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rswarm_types::sort::SortExt;
use tokio::sync::Notify;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

use super::local::{self, MountError};
use super::plugin::{PluginError, PluginVolume, Plugins};
use super::{Volume, VolumeError, VolumeFolder, VolumeStore, VolumeWish};
use crate::runtime::{ContainerState, Runtime};
use crate::state::write_whole;

/// Subfolder of a volume's folder that contains the holds: one empty file per container, named after its id.
const HOLDS: &str = "holds";
/// Pause before another attempt to unmount a volume.
const TRY_AGAIN: Duration = Duration::from_secs(30);

/// The name of a volume, and the id of a container that needs it mounted.
type Hold = (String, String);

/// All volumes of this node. Cheap to clone.
#[derive(Clone)]
pub struct Volumes {
    inner: Arc<Inner>,
}

struct Inner {
    store: VolumeStore,
    plugins: Plugins,
    runtime: Runtime,
    holds: Mutex<BTreeSet<Hold>>,
    /// Names of the volumes of each container that is about to start, by container id.
    starting: Mutex<BTreeMap<String, Vec<String>>>,
    /// Notified when the start of a container has succeeded or failed.
    settled: Notify,
    /// Locked while the anonymous volumes of a container from an older release are converted.
    adopting: Mutex<()>,
    /// Set while the node is in no cluster. Volumes that a cluster has managed can then be removed.
    is_alone: AtomicBool,
    /// The volumes that the node's cluster manages; `None` = not known yet.
    claimed: Mutex<Option<BTreeSet<String>>>,
    /// One lock per volume, so that only one task at a time creates, mounts, unmounts or removes it.
    turns: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

/// Keeps the volumes of a container mounted while it starts. When this value is dropped, they stay mounted only if the
/// container is running.
pub struct Held {
    volumes: Volumes,
    container: String,
    /// Paths at which plugins have mounted volumes, by volume name.
    pub places: BTreeMap<String, PathBuf>,
}

impl Drop for Held {
    fn drop(&mut self) {
        lock(&self.volumes.inner.starting).remove(&self.container);
        self.volumes.inner.settled.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Each lock protects a single insertion or removal, so a panic cannot leave the collection partly changed.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn io(path: &Path) -> impl FnOnce(std::io::Error) -> VolumeError {
    |source| VolumeError::Io { path: path.to_owned(), source }
}

/// Runs work that may wait for a disk or a file server on a separate thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, VolumeError> {
    let failed = |error| VolumeError::Io { path: PathBuf::new(), source: std::io::Error::other(error) };
    crate::blocking(work).await.map_err(failed)
}

impl Volumes {
    /// Opens the folder of volumes, and converts the anonymous volumes of containers from older releases.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be created or read.
    pub fn open(dir: impl Into<PathBuf>, plugins: Plugins, runtime: Runtime) -> Result<Self, VolumeError> {
        let store = VolumeStore::open(dir)?;
        let mut holds = BTreeSet::new();
        for volume in fs::read_dir(store.path()).map_err(io(store.path()))?.flatten() {
            let containers = fs::read_dir(volume.path().join(HOLDS)).into_iter().flatten().flatten();
            let names = containers.filter_map(|entry| entry.file_name().into_string().ok());
            let name = volume.file_name().to_string_lossy().into_owned();
            holds.extend(names.filter(|container| !container.ends_with(".tmp")).map(|id| (name.clone(), id)));
        }
        let inner = Inner {
            store,
            plugins,
            runtime,
            holds: Mutex::new(holds),
            starting: Mutex::default(),
            settled: Notify::new(),
            adopting: Mutex::default(),
            is_alone: AtomicBool::new(false),
            claimed: Mutex::default(),
            turns: Mutex::default(),
        };
        let volumes = Self { inner: Arc::new(inner) };
        for container in volumes.inner.runtime.folders().map_err(io(volumes.path()))? {
            if let Err(error) = volumes.adopt(&container) {
                let error: &(dyn std::error::Error + 'static) = &error;
                tracing::warn!(
                    container.id = container,
                    error,
                    "cannot move a container's anonymous volumes from the folder of an older release"
                );
            }
        }
        Ok(volumes)
    }

    /// Converts the anonymous volumes of a container from release 0.2.0 or older. Without this, the container would
    /// start with empty volumes, and their data would be removed together with the container.
    ///
    /// # Errors
    /// Returns an error if a volume cannot be converted. The next call continues with the remaining ones.
    pub fn adopt(&self, container: &str) -> Result<(), VolumeError> {
        let _turn = lock(&self.inner.adopting);
        for (name, folder) in self.inner.runtime.former_volumes(container).map_err(io(Path::new(container)))? {
            self.inner.store.adopt(&name, &folder)?;
            tracing::info!(container.id = container, volume = name, "anonymous volume of an older release converted");
        }
        Ok(())
    }

    /// Returns the folder that contains all volumes.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.inner.store.path()
    }

    /// Reads a volume's record from the disk, without asking its plugin.
    ///
    /// # Errors
    /// Returns an error if the volume does not exist or cannot be read.
    pub fn stored(&self, name: &str) -> Result<Volume, VolumeError> {
        self.inner.store.inspect(name)
    }

    /// Returns the names of all installed plugins, including those that are not volume drivers.
    #[must_use]
    pub fn plugins(&self) -> Vec<String> {
        self.inner.plugins.names().into_iter().collect()
    }

    /// Sets whether the node is in no cluster.
    pub fn set_alone(&self, is_alone: bool) {
        self.inner.is_alone.store(is_alone, Ordering::Relaxed);
        *lock(&self.inner.claimed) = None;
    }

    /// Sets the volumes that the node's cluster manages. Those of an earlier cluster can then be removed by force.
    pub fn set_claimed(&self, names: BTreeSet<String>) {
        *lock(&self.inner.claimed) = Some(names);
    }

    /// Returns whether the node's cluster manages a volume, or an earlier one did.
    pub fn is_managed(&self, name: &str) -> bool {
        !self.inner.is_alone.load(Ordering::Relaxed)
            && super::check_name(name).is_ok()
            && VolumeFolder(self.path().join(name)).group_file().exists()
    }

    fn record(&self, name: &str) -> Result<Option<Volume>, VolumeError> {
        match self.inner.store.inspect(name) {
            Err(VolumeError::NotFound(_)) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Creates a volume, or returns the existing one without changes. The second value tells whether the volume is new.
    ///
    /// # Errors
    /// Returns an error if the name is not valid, if the volume exists with another driver, or if its driver cannot
    /// create it.
    pub async fn create(&self, name: &str, wish: &VolumeWish) -> Result<(Volume, bool), VolumeError> {
        let _turn = self.turn(name).await;
        let is_other = |driver: &str| !wish.driver.is_empty() && driver != wish.driver;
        if let Some(known) = self.record(name)? {
            if is_other(&known.wish.driver) {
                let driver = if known.wish.driver.is_empty() { "local".into() } else { known.wish.driver };
                return Err(VolumeError::OtherDriver { name: name.to_owned(), driver });
            }
            return Ok((known, false));
        }
        if !wish.driver.is_empty() {
            self.inner.plugins.create(&wish.driver, name, &wish.options).await?;
        } else if let Some(found) = self.of_plugins().await.into_iter().find(|volume| volume.name == name) {
            // The plugin already has this volume, for example because another node created it.
            return Ok((self.inner.store.create(name, &found.wish)?, false));
        }
        Ok((self.inner.store.create(name, wish)?, true))
    }

    /// Gives an existing volume on a file server the options of another such volume, for the containers that start from
    /// now on. Running containers keep their mount. Other volumes stay as they are.
    ///
    /// # Errors
    /// Returns an error if a container other than `container` is about to start with the old options.
    pub async fn renew_options(&self, name: &str, wish: &VolumeWish, container: &str) -> Result<(), VolumeError> {
        if !wish.is_on_file_server() {
            return Ok(());
        }
        let _turn = self.turn(name).await;
        let is_outdated = |known: &Volume| known.wish.is_on_file_server() && known.wish.options != wish.options;
        let Some(known) = self.record(name)?.filter(is_outdated) else { return Ok(()) };
        // Such a container would find the empty folder below the mount.
        let users = Vec::from_iter(self.starting_with(name).into_iter().filter(|other| other != container));
        if !users.is_empty() {
            return Err(VolumeError::InUse { name: name.to_owned(), users });
        }
        let (store, options) = (self.inner.store.clone(), wish.options.clone());
        blocking(move || {
            local::unmount_all(&known.data)
                .map_err(|source| VolumeError::Mount { name: known.name.clone(), source })?;
            store.set_options(known, options)
        })
        .await?
    }

    /// Creates a plain volume with the content that `fill` writes to its folder, unless the volume exists.
    ///
    /// # Errors
    /// Returns an error if `fill` fails, or the folder cannot be created. No volume remains then.
    pub async fn create_filled(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        fill: impl FnOnce(&Path) -> std::io::Result<()> + Send + 'static,
    ) -> std::io::Result<()> {
        let _turn = self.turn(name).await;
        let (volumes, name, wish) = (self.clone(), name.to_owned(), VolumeWish { labels, ..VolumeWish::default() });
        let durably = |folder: &Path| fill(folder).and_then(|()| Ok(rustix::fs::syncfs(std::fs::File::open(folder)?)?));
        let created = crate::blocking(move || volumes.inner.store.create_with(&name, &wish, durably)).await?;
        created.map(drop).map_err(std::io::Error::other)
    }

    /// Returns a volume. If it belongs to a plugin, its path and status are the plugin's current ones.
    ///
    /// # Errors
    /// Returns an error if the volume does not exist, or if its plugin does not answer.
    pub async fn inspect(&self, name: &str) -> Result<Volume, VolumeError> {
        let Some(known) = self.record(name)? else {
            let found = self.of_plugins().await.into_iter().find(|volume| volume.name == name);
            return found.ok_or_else(|| VolumeError::NotFound(name.to_owned()));
        };
        let plugin = known.wish.driver.clone();
        if plugin.is_empty() {
            return Ok(known);
        }
        let told = self.inner.plugins.get(&plugin, name).await?;
        let is_global = self.inner.plugins.is_global(&plugin).await;
        Ok(Volume { is_global, ..with_news(known, told) })
    }

    /// Returns all volumes, sorted by name, including those that only a plugin knows.
    ///
    /// # Errors
    /// Returns an error if the folder of volumes cannot be read.
    pub async fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        let mut all: BTreeMap<String, Volume> =
            self.inner.store.list()?.into_iter().map(|volume| (volume.name.clone(), volume)).collect();
        for found in self.of_plugins().await {
            match all.get_mut(&found.name) {
                Some(known) if known.wish.driver == found.wish.driver => {
                    (known.data, known.status) = (found.data, found.status);
                }
                Some(_) => {}
                None => drop(all.insert(found.name.clone(), found)),
            }
        }
        Ok(all.into_values().collect())
    }

    async fn of_plugins(&self) -> Vec<Volume> {
        let all = self.inner.plugins.list().await.into_iter();
        let volumes = all.flat_map(|(plugin, volumes)| {
            volumes.into_iter().map(move |told| {
                let wish = VolumeWish { driver: plugin.clone(), ..VolumeWish::default() };
                with_news(Volume { name: told.name.clone(), wish, ..Volume::default() }, told)
            })
        });
        volumes.collect()
    }

    /// Removes a volume and its content, and returns the name of its driver (empty = the local driver).
    ///
    /// # Errors
    /// Returns an error if the volume does not exist, if a container uses it, or if its plugin cannot remove it. With
    /// `force`, errors of the plugin are ignored, and the volume is still removed from this node.
    pub async fn remove(&self, name: &str, force: bool) -> Result<String, VolumeError> {
        let holds: Vec<Hold> = lock(&self.inner.holds).iter().filter(|(volume, _)| volume == name).cloned().collect();
        for hold in &holds {
            match self.release(hold).await {
                Err(error) if !force => return Err(error),
                _ => {}
            }
        }
        let _turn = self.turn(name).await;
        let mut users = self.inner.runtime.volume_users(name);
        users.extend(self.starting_with(name));
        users.extend(holds.into_iter().map(|(_, container)| container).filter(|container| self.is_needed(container)));
        users.order();
        users.dedup();
        if !users.is_empty() {
            return Err(VolumeError::InUse { name: name.to_owned(), users });
        }
        if self.is_managed(name) {
            if lock(&self.inner.claimed).as_ref().is_none_or(|claimed| claimed.contains(name)) {
                return Err(VolumeError::Managed(name.to_owned()));
            }
            if !force {
                return Err(VolumeError::LeftOver(name.to_owned()));
            }
        }
        let volume = self.inspect_known(name, force).await?;
        if !volume.wish.driver.is_empty() {
            match self.inner.plugins.remove(&volume.wish.driver, name).await {
                Err(error) if force => {
                    tracing::warn!(%error, volume = name, "volume removed from this node, but not from its plugin")
                }
                other => other?,
            }
        }
        if self.record(name)?.is_none() {
            return Ok(volume.wish.driver);
        }
        let (store, name) = (self.inner.store.clone(), name.to_owned());
        let unmount = !volume.wish.is_folder();
        blocking(move || {
            if unmount {
                let place = super::data_path(store.path(), &name);
                local::unmount_all(&place).map_err(|source| VolumeError::Mount { name: name.clone(), source })?;
            }
            store.remove(&name, Vec::new())
        })
        .await??;
        Ok(volume.wish.driver)
    }

    /// Removes volumes together with their container, unless other containers use them. Returns the names of the
    /// removed volumes.
    pub async fn remove_with(&self, container: &str, names: Vec<String>) -> Vec<String> {
        let mut gone = Vec::new();
        for name in names {
            // If several containers are removed together, the last one removes the volume.
            self.inner.runtime.let_go(container, &name);
            match self.record(&name) {
                Ok(Some(_)) => {}
                _ => continue,
            }
            match self.remove(&name, false).await {
                Ok(_) => gone.push(name),
                Err(VolumeError::InUse { .. } | VolumeError::NotFound(_)) => {}
                Err(error) => {
                    let error: &(dyn std::error::Error + 'static) = &error;
                    tracing::warn!(
                        container.id = container,
                        volume = name,
                        error,
                        "cannot remove a volume together with its container"
                    );
                }
            }
        }
        gone
    }

    /// See [`VolumeStore::made_for`].
    ///
    /// # Errors
    /// The same as for [`VolumeStore::made_for`].
    pub fn made_for(&self, container: &str) -> Result<Vec<String>, VolumeError> {
        self.inner.store.made_for(container)
    }

    /// See [`VolumeStore::outlive`].
    ///
    /// # Errors
    /// The same as for [`VolumeStore::outlive`].
    pub fn outlive(&self, container: &str) -> Result<(), VolumeError> {
        self.inner.store.outlive(container)
    }

    async fn inspect_known(&self, name: &str, force: bool) -> Result<Volume, VolumeError> {
        match self.record(name)? {
            Some(known) => Ok(known),
            None if force => Err(VolumeError::NotFound(name.to_owned())),
            None => self.inspect(name).await,
        }
    }

    /// Mounts the volumes of a container that is about to start, and keeps them from being removed. Plain folders need
    /// no mount.
    ///
    /// # Errors
    /// Returns an error if a volume does not exist or cannot be mounted. Volumes that were already mounted for this
    /// container are then unmounted, unless another container needs them.
    pub async fn hold(&self, container: &str, volumes: &[&str]) -> Result<Held, VolumeError> {
        let names = volumes.iter().map(|name| (*name).to_owned()).collect();
        lock(&self.inner.starting).insert(container.to_owned(), names);
        let mut held = Held { volumes: self.clone(), container: container.to_owned(), places: BTreeMap::new() };
        for name in volumes {
            // This waits until a removal that has already started is complete.
            let turn = self.turn(name).await;
            let known = self.record(name)?.ok_or_else(|| VolumeError::NotFound((*name).to_owned()))?;
            drop(turn);
            if let Some(place) = self.mount(&known, container).await? {
                held.places.insert((*name).to_owned(), place);
            }
        }
        Ok(held)
    }

    /// Mounts a volume for a container. Returns the path if a plugin has mounted it, or `None` if the volume's own
    /// folder has the content.
    async fn mount(&self, volume: &Volume, container: &str) -> Result<Option<PathBuf>, VolumeError> {
        if volume.wish.is_folder() {
            return Ok(None);
        }
        let VolumeWish { driver, options, .. } = &volume.wish;
        let _turn = self.turn(&volume.name).await;
        let folder = self.path().join(&volume.name).join(HOLDS);
        fs::create_dir_all(&folder).map_err(io(&folder))?;
        let file = folder.join(container);
        write_whole(&file, b"").map_err(io(&file))?;
        lock(&self.inner.holds).insert((volume.name.clone(), container.to_owned()));
        if !driver.is_empty() {
            return Ok(Some(self.inner.plugins.mount(driver, &volume.name, container).await?));
        }
        let holds: Vec<Hold> =
            lock(&self.inner.holds).iter().filter(|(name, _)| *name == volume.name).cloned().collect();
        let is_shared = holds.iter().any(|(_, other)| other != container && self.is_needed(other));
        let (options, place, runtime) = (options.clone(), volume.data.clone(), self.inner.runtime.clone());
        let mounted = blocking(move || {
            if !is_shared {
                // No other container needs this volume now, so remove the mounts that exited containers have left.
                local::unmount_all(&place)?;
            } else if local::mounts_below(&place)?.contains(&place) {
                return Ok(());
            }
            local::mount_call(&options, local::resolve)?.map_or(Ok(()), |call| call.mount_at(&place, &runtime))
        });
        mounted.await?.map_err(|source: MountError| VolumeError::Mount { name: volume.name.clone(), source })?;
        Ok(None)
    }

    async fn turn(&self, volume: &str) -> tokio::sync::OwnedMutexGuard<()> {
        let turn = {
            let mut turns = lock(&self.inner.turns);
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            Arc::clone(turns.entry(volume.to_owned()).or_default())
        };
        turn.lock_owned().await
    }

    /// Returns the containers that are about to start with a volume.
    fn starting_with(&self, volume: &str) -> Vec<String> {
        let starting = lock(&self.inner.starting);
        let with_it = starting.iter().filter(|(_, volumes)| volumes.iter().any(|name| name == volume));
        with_it.map(|(container, _)| container.clone()).collect()
    }

    fn is_needed(&self, container: &str) -> bool {
        lock(&self.inner.starting).contains_key(container)
            || self.inner.runtime.state(container).is_some_and(|state| matches!(state, ContainerState::Running { .. }))
    }

    /// Removes the hold of an exited container, and unmounts the volume if no other container needs it.
    async fn release(&self, (volume, container): &Hold) -> Result<(), VolumeError> {
        let _turn = self.turn(volume).await;
        if self.is_needed(container) || !lock(&self.inner.holds).contains(&(volume.clone(), container.clone())) {
            return Ok(());
        }
        let file = self.path().join(volume).join(HOLDS).join(container);
        if let Some(known) = self.record(volume)? {
            let is_last = !lock(&self.inner.holds).iter().any(|(name, other)| name == volume && other != container);
            if !known.wish.driver.is_empty() {
                match self.inner.plugins.unmount(&known.wish.driver, volume, container).await {
                    // The plugin answered, but may not know this mount. Do not retry.
                    Err(error @ PluginError::Refused { .. }) => tracing::warn!(%error, volume, "unmount"),
                    other => other?,
                }
            } else if is_last {
                let done = blocking(move || local::unmount_all(&known.data)).await?;
                done.map_err(|source| VolumeError::Mount { name: volume.clone(), source })?;
            }
        }
        match fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(io(&file)(error)),
            _ => {}
        }
        lock(&self.inner.holds).remove(&(volume.clone(), container.clone()));
        Ok(())
    }

    /// Unmounts the volumes of exited containers until `stop` is cancelled. This includes volumes that an earlier
    /// daemon mounted.
    pub async fn keep(self, stop: CancellationToken) {
        let mut exits = self.inner.runtime.exits();
        let mut busy: BTreeSet<Hold> = BTreeSet::new();
        let (mut work, volumes) = (FuturesUnordered::new(), &self);
        loop {
            let all: Vec<Hold> = lock(&self.inner.holds).difference(&busy).cloned().collect();
            for hold in all.into_iter().filter(|(_, container)| !self.is_needed(container)) {
                busy.insert(hold.clone());
                // Unmount volumes concurrently, so that a slow file server does not delay the others.
                work.push(async move {
                    if let Err(error) = volumes.release(&hold).await {
                        tell(&hold, &error);
                        tokio::time::sleep(TRY_AGAIN).await;
                    }
                    hold
                });
            }
            // All branches are cancel-safe. A missed exit does no harm, because each iteration checks all containers.
            tokio::select! {
                () = stop.cancelled() => return,
                exit = exits.recv() => if matches!(exit, Err(RecvError::Closed)) { return },
                () = self.inner.settled.notified() => {}
                Some(hold) = work.next() => drop(busy.remove(&hold)),
            }
        }
    }
}

fn tell((volume, container): &Hold, error: &(dyn std::error::Error + 'static)) {
    tracing::warn!(volume, container.id = container, error, "cannot unmount a volume; retrying");
}

fn with_news(volume: Volume, told: PluginVolume) -> Volume {
    Volume { data: told.mountpoint.into(), status: told.status, ..volume }
}
