//! Downloads the parts of an image from other nodes if possible, and otherwise from mirrors or the registry.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::OnceCell;

use crate::auth::RegistryAuth;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::limits::TAG_TIMEOUT_MS;
use crate::manifest::Descriptor;
use crate::neighbours::{self, NeighbourError, Neighbours};
use crate::platform::Machine;
use crate::reference::Reference;
use crate::registry::error::RegistryError;
use crate::registry::hosts::{self, HostSettings};
use crate::registry::{Fetched, Purpose, Report, Session};
use crate::store::Inner;
use crate::store::names::Origin;

/// All sources for an image.
pub(crate) struct Source<'a> {
    store: &'a Arc<Inner>,
    /// The image's name as other nodes ask for it.
    pub asked: &'a str,
    pub reference: &'a Reference,
    pub auth: Option<&'a RegistryAuth>,
    pub purpose: Purpose,
    pub neighbours: Option<&'a dyn Neighbours>,
    /// The platform to pull for, if it is not that of this host.
    pub foreign: Option<Machine>,
    /// Set if the image is in no registry, so that only other nodes are asked.
    pub is_copy: bool,
    /// Set when the other nodes cannot help with this image, so that they are not asked for each further part.
    is_alone: AtomicBool,
    /// Set if another node has said what the image's name means.
    is_named_by_neighbour: AtomicBool,
    /// Connection to the registry, opened on first use.
    session: OnceCell<Session>,
    /// Mirrors of the registry, without unreachable ones.
    mirrors: OnceCell<Vec<Mirror>>,
}

struct Mirror {
    settings: HostSettings,
    session: Session,
}

impl<'a> Source<'a> {
    pub fn new(
        store: &'a Arc<Inner>,
        reference: &'a Reference,
        auth: Option<&'a RegistryAuth>,
        purpose: Purpose,
        neighbours: Option<&'a dyn Neighbours>,
    ) -> Self {
        let is_alone = AtomicBool::new(neighbours.is_none());
        let (session, mirrors) = (OnceCell::new(), OnceCell::new());
        Self {
            store,
            asked: "",
            reference,
            auth,
            purpose,
            neighbours,
            foreign: None,
            is_copy: false,
            is_alone,
            is_named_by_neighbour: AtomicBool::new(false),
            session,
            mirrors,
        }
    }

    async fn mirrors(&self) -> Result<&[Mirror], RegistryError> {
        if self.is_copy {
            let (registry, reason) = (self.reference.registry().to_owned(), "the image is in no registry".to_owned());
            return Err(RegistryError::Unreachable { registry, reason });
        }
        let open = async || {
            let registry = self.reference.registry();
            let mut mirrors = Vec::new();
            for settings in hosts::read(&self.store.policy.certificates, registry)? {
                if settings.is_last || settings.is_of(registry) {
                    continue;
                }
                match Session::open_mirror(&settings, self.reference).await {
                    Ok(session) => mirrors.push(Mirror { settings, session }),
                    Err(error) => {
                        tracing::warn!(mirror = settings.name(), registry, %error, "unavailable mirror ignored")
                    }
                }
            }
            Ok(mirrors)
        };
        self.mirrors.get_or_try_init(open).await.map(Vec::as_slice)
    }

    /// Downloads a manifest from the first mirror that has it.
    async fn mirrored(&self, selector: &str, is_tag: bool) -> Result<Option<Fetched>, RegistryError> {
        for Mirror { settings, session } in self.mirrors().await? {
            if (if is_tag { settings.resolves } else { settings.pulls })
                && let Ok(fetched) = session.manifest(selector, &|_| {}).await
            {
                return Ok(Some(fetched));
            }
        }
        Ok(None)
    }

    /// Connects to the registry, or to its replacement in containerd's settings. In that case, the original registry is
    /// never used.
    async fn registry(&self, report: Report<'_>) -> Result<&Session, RegistryError> {
        let open = async || {
            let registry = self.reference.registry();
            let mut settings = hosts::read(&self.store.policy.certificates, registry)?;
            match settings.pop().filter(|last| !last.is_of(registry)) {
                Some(other) => Session::open_instead(&other, self.reference, self.purpose, report).await,
                None => Session::open(&self.store.policy, self.reference, self.auth, self.purpose, report).await,
            }
        };
        self.session.get_or_try_init(open).await
    }

    /// Returns the tags of the repository from the first server that can list them.
    pub async fn tags(&self) -> Result<Vec<String>, RegistryError> {
        for Mirror { session, .. } in self.mirrors().await?.iter().filter(|mirror| mirror.settings.resolves) {
            if let Ok(tags) = session.tags().await {
                return Ok(tags);
            }
        }
        self.registry(&|_| {}).await?.tags().await
    }

    /// Returns how the image's name came to this node, after [`Source::named`]. `None`: another node had the name, and
    /// may have got it in any way.
    pub fn origin(&self) -> Option<Origin> {
        if self.is_copy {
            Some(Origin::Copy)
        } else {
            (!self.is_named_by_neighbour.load(Ordering::Relaxed)).then_some(Origin::Registry)
        }
    }

    fn neighbours(&self) -> Option<&'a dyn Neighbours> {
        self.neighbours.filter(|_| !self.is_alone.load(Ordering::Relaxed))
    }

    /// Downloads the manifest or index for the image's name.
    pub async fn named(&self, report: Report<'_>) -> Result<Fetched, RegistryError> {
        if let Some(digest) = self.reference.digest() {
            let fetched = self.manifest(digest, report).await?;
            self.is_named_by_neighbour.store(self.neighbours.is_some(), Ordering::Relaxed);
            return Ok(fetched);
        }
        if let Some(neighbours) = self.neighbours() {
            // Another node's image may be older than the registry's, so it only stands in for that.
            if let Ok(Ok(digest)) = tokio::time::timeout(Duration::from_millis(TAG_TIMEOUT_MS), self.digest()).await {
                return self.manifest(digest, report).await;
            }
            if let Ok(fetched) = neighbours::document(neighbours, None).await {
                self.is_named_by_neighbour.store(true, Ordering::Relaxed);
                return Ok(fetched);
            }
            self.is_alone.store(true, Ordering::Relaxed);
        }
        self.download_manifest(self.reference.tag().unwrap_or("latest"), true, report).await
    }

    /// Returns the digest of the reference, from the server that [`Self::named`] would use. For a reference with a
    /// digest, this shows that the login may have the image.
    pub async fn digest(&self) -> Result<Digest, RegistryError> {
        let given = self.reference.digest().map(|digest| digest.to_string());
        let selector = given.as_deref().or(self.reference.tag()).unwrap_or("latest");
        for Mirror { settings, session } in self.mirrors().await? {
            if (if given.is_none() { settings.resolves } else { settings.pulls })
                && let Ok(digest) = session.digest(selector).await
            {
                return Ok(digest);
            }
        }
        self.registry(&|_| {}).await?.digest(selector).await
    }

    /// Returns the manifest or index with this digest, from this node's store if possible.
    pub async fn manifest(&self, digest: Digest, report: Report<'_>) -> Result<Fetched, RegistryError> {
        // A copy must prove that the other node has the image.
        if let Some(known) = self.store.document(self.reference, digest).filter(|_| !self.is_copy) {
            return Ok(known);
        }
        let _download = self.store.offers.download(self.asked, digest);
        let copied = match self.neighbours() {
            Some(neighbours) => neighbours::document(neighbours, Some(digest)).await,
            None => Err(NeighbourError::Nobody),
        };
        let fetched = match copied {
            Ok(fetched) => fetched,
            Err(error) => {
                self.is_alone.fetch_or(error != NeighbourError::Nobody, Ordering::Relaxed);
                self.download_manifest(&digest.to_string(), false, report).await?
            }
        };
        if !self.is_copy {
            self.store.keep_document(self.reference, &fetched).await;
        }
        Ok(fetched)
    }

    async fn download_manifest(
        &self,
        selector: &str,
        is_tag: bool,
        report: Report<'_>,
    ) -> Result<Fetched, RegistryError> {
        match self.mirrored(selector, is_tag).await? {
            Some(fetched) => Ok(fetched),
            None => self.registry(report).await?.manifest(selector, report).await,
        }
    }

    /// Downloads a blob to `partial`. See [`Session::download`].
    pub async fn download(&self, blob: &Descriptor, partial: &Path, report: Report<'_>) -> Result<(), ImageError> {
        if let Some(neighbours) = self.neighbours()
            && neighbours::download(neighbours, blob, partial, report).await?
        {
            return Ok(());
        }
        for Mirror { session, .. } in self.mirrors().await?.iter().filter(|mirror| mirror.settings.pulls) {
            match session.download(blob, partial, report).await {
                Err(ImageError::Registry(_)) => {}
                done => return done,
            }
        }
        self.registry(report).await?.download(blob, partial, report).await
    }
}
