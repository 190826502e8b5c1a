//! Provides images for containers from the store, other nodes or registries.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_image::{Image, ImageError, Neighbours, RegistryAuth, RegistryError, is_disk_full};
use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use tokio::time::{Instant, sleep};

use super::{RealHost, lock};
use crate::host::{Host, PrepareError};
use crate::limits::{NEWEST_RETRY_PAUSE, NEWEST_RETRY_WITHIN};
use crate::neighbours::OtherNodes;
use crate::newest_image::{ImageUse, NewestError};

/// The lock for an image name. It contains the start of the last successful search for the newest image with the name.
pub type PullLock = Arc<tokio::sync::Mutex<Option<Instant>>>;

impl RealHost {
    pub(super) async fn image(&self, reference: &str) -> Option<Image> {
        let (images, name) = (self.images.clone(), reference.to_owned());
        rswarm_runtime::blocking(move || images.get(&name)).await.ok().flatten()
    }

    fn pull_lock(&self, reference: &str) -> PullLock {
        let mut pulls = lock(&self.pulls);
        pulls.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(pulls.entry(reference.to_owned()).or_default())
    }

    /// Copies a task's image from other nodes if no registry has it. A name without a digest means the newest image.
    pub(super) async fn follow_cluster(&self, task: &AssignedTask) -> Result<(), PrepareError> {
        let Some(images) = self.cluster_images().filter(|_| !task.is_standalone()) else { return Ok(()) };
        let reference = &task.spec.task.container.image;
        let (asked, lock) = (Instant::now(), self.pull_lock(reference));
        let mut searched = lock.lock().await;
        // Tasks that start together share a search.
        if searched.is_some_and(|searched| searched > asked) {
            return Ok(());
        }
        let began = Instant::now();
        let is_named_here = || self.images.own_name(reference).is_some_and(|own| own.origin.is_some());
        let fetched = loop {
            let fetched = images.fetch(reference, ImageUse::Task, |_| {}).await;
            // An election must not fail a task whose image is probably here: the task may never be restarted.
            let waits = matches!(fetched, Err(NewestError::NoManager { .. })) && is_named_here();
            if !waits || asked.elapsed() >= NEWEST_RETRY_WITHIN {
                break fetched;
            }
            sleep(NEWEST_RETRY_PAUSE).await;
        };
        match fetched {
            Ok(None) | Err(NewestError::Unsupported) => {}
            Ok(Some(_)) => self.tell_pull(reference),
            Err(NewestError::Copy { source, .. }) if is_disk_full(&*source) => {
                return Err(PrepareError::NoSpace(chain(&*source)));
            }
            // A registry may have the image after all. With a digest, every source gives the right image.
            Err(_) if reference.contains('@') => {}
            Err(NewestError::NoManager { .. }) if !is_named_here() => {}
            Err(error) => return Err(PrepareError::Failed(chain(&error))),
        }
        *searched = Some(began);
        Ok(())
    }

    fn tell_pull(&self, reference: &str) {
        let attributes = BTreeMap::from([("name".to_owned(), reference.to_owned())]);
        self.tell("image", "pull".into(), reference.to_owned(), attributes);
    }

    /// Returns the image, and pulls it if necessary.
    pub(super) async fn bring_image(&self, task: &AssignedTask) -> Result<Image, PrepareError> {
        let reference = &task.spec.task.container.image;
        let lock = self.pull_lock(reference);
        let _pulling = lock.lock().await;
        if let Some(image) = self.image(reference).await {
            return Ok(image);
        }
        let auth = RegistryAuth::from_docker_header(&task.registry_auth.0)
            .map_err(|error| PrepareError::Rejected(chain(&error)))?;
        let cluster = self.managers.get().zip(self.credentials.as_ref()).filter(|_| !task.is_standalone());
        let others = cluster.map(|(managers, credentials)| OtherNodes {
            credentials: credentials.clone(),
            managers: managers.clone(),
            handover: self.handover.clone(),
            needs_manager: Arc::default(),
            image: reference.clone(),
            is_local: false,
        });
        let others = others.as_ref().map(|others| others as &dyn Neighbours);
        let brought = self.images.bring(reference, auth.as_ref(), others, |_| {}).await;
        let image = brought.map_err(|error| pull_error(reference, &error, others.is_some()))?;
        self.tell_pull(reference);
        Ok(image)
    }
}

/// Converts an image error, and decides whether a retry can succeed.
fn pull_error(reference: &str, error: &ImageError, were_others_asked: bool) -> PrepareError {
    let mut text = chain(error);
    if were_others_asked && matches!(error, ImageError::Registry(_)) {
        text.push_str("; no other node has it either");
    }
    match error {
        _ if is_disk_full(error) => PrepareError::NoSpace(text),
        ImageError::Registry(RegistryError::NotFound { .. }) => {
            PrepareError::Rejected(format!("No such image: {reference}: {text}"))
        }
        ImageError::Registry(error) if error.is_transient() => PrepareError::Failed(text),
        ImageError::Io { .. } | ImageError::CutOff(_) => PrepareError::Failed(text),
        _ => PrepareError::Rejected(text),
    }
}
