//! Provides images for containers from the store, other nodes or registries.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_image::{Image, ImageError, Neighbours, Origin, RegistryAuth, RegistryError, is_disk_full};
use rswarm_types::ServiceId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use rswarm_types::image_fetch::{FetchState, NextImage};
use rswarm_types::spec::{Mount, ServiceSpec};
use tokio::time::{Instant, sleep};

use super::{RealHost, lock};
use crate::host::{FetchFailure, Host};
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

    /// Gets an image before any task on this node uses it.
    pub(super) async fn get_ahead(&self, wanted: &NextImage) -> Result<(), FetchFailure> {
        let mut spec = ServiceSpec::default();
        spec.task.container.image.clone_from(&wanted.image);
        let (registry_auth, fallback_auth) = (wanted.registry_auth.clone(), wanted.fallback_auth.clone());
        // Any service will do: only tasks of services get images from other nodes.
        let (service, spec) = (ServiceId(1), Arc::new(spec));
        let task = AssignedTask { service, spec, registry_auth, fallback_auth, ..AssignedTask::default() };
        self.newest_image(&task).await.map(drop)
    }

    /// A container that starts again keeps its image, and needs no manager and no registry for it.
    pub(super) async fn image_for_start(&self, task: &AssignedTask) -> Result<Image, FetchFailure> {
        match self.images.get(&task.spec.task.container.image).filter(|_| self.is_again(task)) {
            Some(image) => Ok(image),
            None => self.newest_image(task).await,
        }
    }

    /// Returns the image with which a new task starts.
    async fn newest_image(&self, task: &AssignedTask) -> Result<Image, FetchFailure> {
        self.follow_cluster(task).await?;
        let image = self.bring_image(task).await?;
        if !task.is_standalone() {
            let (images, id) = (self.images.clone(), image.id);
            if let Ok(Err(error)) = rswarm_runtime::blocking(move || images.note_deployed(id)).await {
                tracing::warn!(%error, "cannot record that a service uses an image, so cleaning will keep it");
            }
        }
        Ok(image)
    }

    /// Gets the newest image for a name without a digest, from the registry or from other nodes. Also copies an image
    /// that no registry has.
    pub(super) async fn follow_cluster(&self, task: &AssignedTask) -> Result<(), FetchFailure> {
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
            if let Err(NewestError::Copy { source, .. }) = &fetched
                && self.images.make_room(source).await
            {
                continue;
            }
            // An election must not fail a task whose image is probably here: the task may never be restarted.
            let waits = matches!(fetched, Err(NewestError::NoManager { .. })) && is_named_here();
            if !waits || asked.elapsed() >= NEWEST_RETRY_WITHIN {
                break fetched;
            }
            sleep(NEWEST_RETRY_PAUSE).await;
        };
        match fetched {
            Ok(None) => {}
            Ok(Some(_)) => self.tell_pull(reference),
            Err(NewestError::Copy { source, .. }) if is_disk_full(&*source) => {
                return Err(FetchFailure { state: FetchState::NoSpace, text: chain(&*source) });
            }
            // A registry may have the image after all. With a digest, every source gives the right image.
            Err(_) if reference.contains('@') => {}
            Err(NewestError::NoManager { .. }) if !is_named_here() => {}
            Err(error) => return Err(FetchFailure { state: FetchState::Retrying, text: chain(&error) }),
        }
        // As in Swarm, the node's own image stands in if the registry fails. Compose never pulls for a restart.
        if !reference.contains('@')
            && !task.spec.is_compose()
            && let Err(why) = self.follow_registry(task).await
        {
            tracing::warn!(image = reference, why, "cannot get the tag's newest image; using the one on this node");
            self.incidents.note_old_image(self.wall(), &self.facts.hostname, task, &why);
        }
        *searched = Some(began);
        Ok(())
    }

    /// Pulls a task's tag again if this node has it from a registry, and the tag has moved since. The service is down
    /// meanwhile, so this never waits for a busy registry.
    async fn follow_registry(&self, task: &AssignedTask) -> Result<(), String> {
        let reference = &task.spec.task.container.image;
        let is_pulled = |image: &Image| match self.images.own_name(reference).map(|own| own.origin) {
            Some(None) => !image.repo_digests.is_empty(),
            origin => origin == Some(Some(Origin::Registry)),
        };
        let Some(own) = self.image(reference).await.filter(is_pulled) else { return Ok(()) };
        let others = self.other_nodes(task);
        let (own, others) = (&own, others.as_ref().map(|others| others as &dyn Neighbours));
        let refresh = |auth: Option<RegistryAuth>| async move {
            self.images.refresh(reference, own, auth.as_ref(), others).await
        };
        let answer = Box::pin(with_logins(task, refresh)).await.map_err(|error| chain(&error))?;
        if answer.ok_or("the registry does not answer")? {
            self.tell_pull(reference);
        }
        Ok(())
    }

    fn tell_pull(&self, reference: &str) {
        let attributes = BTreeMap::from([("name".to_owned(), reference.to_owned())]);
        self.tell("image", "pull".into(), reference.to_owned(), attributes);
    }

    /// Returns the image, and pulls it if necessary.
    pub(super) async fn bring_image(&self, task: &AssignedTask) -> Result<Image, FetchFailure> {
        let reference = &task.spec.task.container.image;
        let lock = self.pull_lock(reference);
        let _pulling = lock.lock().await;
        match self.image(reference).await {
            Some(image) => Ok(image),
            None => self.pull_image(task).await,
        }
    }

    fn other_nodes(&self, task: &AssignedTask) -> Option<OtherNodes> {
        let cluster = self.managers.get().zip(self.credentials.as_ref()).filter(|_| !task.is_standalone());
        cluster.map(|(managers, credentials)| OtherNodes {
            credentials: credentials.clone(),
            managers: managers.clone(),
            handover: self.handover.clone(),
            needs_manager: Arc::default(),
            image: task.spec.task.container.image.clone(),
            is_local: false,
        })
    }

    async fn pull_image(&self, task: &AssignedTask) -> Result<Image, FetchFailure> {
        let reference = &task.spec.task.container.image;
        RegistryAuth::from_docker_header(&task.registry_auth.0)
            .map_err(|error| FetchFailure { state: FetchState::Undelivered, text: chain(&error) })?;
        let others = self.other_nodes(task);
        let others = others.as_ref().map(|others| others as &dyn Neighbours);
        let bring = |auth: Option<RegistryAuth>| async move {
            self.images.bring(reference, auth.as_ref(), others, |_| {}).await
        };
        let image = loop {
            match with_logins(task, bring).await {
                // Each further attempt follows a removal, so this ends.
                Err(error) if self.images.make_room(&error).await => {}
                brought => break brought.map_err(|error| failure(task, &error, others.is_some()))?,
            }
        };
        self.tell_pull(reference);
        Ok(image)
    }
}

/// Returns a task that runs the image of a mount. Its logins go only to the registry for which they are.
pub(super) fn for_image_of(task: &AssignedTask, mount: &Mount) -> AssignedTask {
    let mut own = AssignedTask { spec: Arc::new(task.spec.for_image_of(mount)), ..task.clone() };
    if own.spec.registry() != task.spec.registry() {
        (own.registry_auth, own.fallback_auth) = Default::default();
    }
    own
}

/// Asks a registry with a task's login, and with the cluster's if the registry refuses that.
async fn with_logins<T, F: Future<Output = Result<T, ImageError>>>(
    task: &AssignedTask,
    ask: impl Fn(Option<RegistryAuth>) -> F,
) -> Result<T, ImageError> {
    let [own, stored] = [&task.registry_auth, &task.fallback_auth]
        .map(|login| RegistryAuth::from_docker_header(&login.0).ok().flatten());
    match ask(own).await {
        Err(ImageError::Registry(error)) if error.lacks_login() && stored.is_some() => ask(stored).await,
        answer => answer,
    }
}

/// Converts an image error, and decides whether the image is to blame.
fn failure(task: &AssignedTask, error: &ImageError, were_others_asked: bool) -> FetchFailure {
    let mut text = match error {
        ImageError::Registry(error) if !task.is_standalone() => error.for_service(),
        _ => chain(error),
    };
    // A digest shows that the image has existed. If it came from a build, the registry's advice does not help.
    let may_be_built = task.spec.task.container.image.contains('@')
        && matches!(error, ImageError::Registry(RegistryError::NotFound { .. } | RegistryError::OutOfScope { .. }));
    if were_others_asked && may_be_built {
        text = format!(
            "no reachable node has the image; if it was built in the cluster, cleaning may have removed it, so build \
             and deploy that version again; otherwise: {text}"
        );
    } else if were_others_asked && matches!(error, ImageError::Registry(_)) {
        text.push_str("; no other node has it either");
    }
    if matches!(error, ImageError::Registry(RegistryError::NotFound { .. })) {
        text = format!("No such image: {}: {text}", task.spec.task.container.image);
    }
    let state = match error {
        _ if is_disk_full(error) => FetchState::NoSpace,
        _ if error.is_passing() => FetchState::Retrying,
        ImageError::Registry(_) => FetchState::Undelivered,
        _ => FetchState::Unusable,
    };
    FetchFailure { state, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_that_nobody_has_may_be_a_removed_build() {
        for (image, may_be_built) in [("shop-web@sha256:abc", true), ("shop-wbe", false)] {
            let mut spec = ServiceSpec::default();
            spec.task.container.image = image.into();
            let task = AssignedTask { service: ServiceId(1), spec: Arc::new(spec), ..AssignedTask::default() };
            let error = RegistryError::OutOfScope { reference: image.into(), registry: "registry.test".into() };
            let FetchFailure { state, text } = failure(&task, &ImageError::Registry(error), true);
            assert_eq!(state, FetchState::Undelivered);
            assert_eq!(text.contains("cleaning may have removed it"), may_be_built, "{text}");
            assert!(text.contains("--with-registry-auth"), "{text}");
        }
    }
}
