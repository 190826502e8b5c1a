//! Downloads the parts of an image from other nodes if possible, and otherwise from mirrors or the registry.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::OnceCell;

use crate::auth::RegistryAuth;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::manifest::Descriptor;
use crate::neighbours::{self, Neighbours};
use crate::platform::Machine;
use crate::reference::Reference;
use crate::registry::error::RegistryError;
use crate::registry::hosts::{self, HostSettings};
use crate::registry::policy::RegistryPolicy;
use crate::registry::{Fetched, Purpose, Report, Session};
use crate::store::names::Origin;

/// All sources for an image.
pub(crate) struct Source<'a> {
    pub policy: &'a RegistryPolicy,
    pub reference: &'a Reference,
    pub auth: Option<&'a RegistryAuth>,
    pub purpose: Purpose,
    pub neighbours: Option<&'a dyn Neighbours>,
    /// The platform to pull for, if it is not that of this host.
    pub foreign: Option<Machine>,
    /// Set if the image is in no registry, so that only other nodes are asked.
    pub is_copy: bool,
    /// Set when no other node has the image, so that the other nodes are not asked for each further part.
    is_alone: AtomicBool,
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
        policy: &'a RegistryPolicy,
        reference: &'a Reference,
        auth: Option<&'a RegistryAuth>,
        purpose: Purpose,
        neighbours: Option<&'a dyn Neighbours>,
    ) -> Self {
        let is_alone = AtomicBool::new(neighbours.is_none());
        let (session, mirrors) = (OnceCell::new(), OnceCell::new());
        Self { policy, reference, auth, purpose, neighbours, foreign: None, is_copy: false, is_alone, session, mirrors }
    }

    async fn mirrors(&self) -> Result<&[Mirror], RegistryError> {
        if self.is_copy {
            let (registry, reason) = (self.reference.registry().to_owned(), "the image is in no registry".to_owned());
            return Err(RegistryError::Unreachable { registry, reason });
        }
        let open = async || {
            let registry = self.reference.registry();
            let mut mirrors = Vec::new();
            for settings in hosts::read(&self.policy.certificates, registry)? {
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
            let mut settings = hosts::read(&self.policy.certificates, registry)?;
            match settings.pop().filter(|last| !last.is_of(registry)) {
                Some(other) => Session::open_instead(&other, self.reference, self.purpose, report).await,
                None => Session::open(self.policy, self.reference, self.auth, self.purpose, report).await,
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
        if self.is_copy { Some(Origin::Copy) } else { self.neighbours().is_none().then_some(Origin::Registry) }
    }

    fn neighbours(&self) -> Option<&'a dyn Neighbours> {
        self.neighbours.filter(|_| !self.is_alone.load(Ordering::Relaxed))
    }

    /// Downloads the manifest or index for the image's name.
    pub async fn named(&self, report: Report<'_>) -> Result<Fetched, RegistryError> {
        if let Some(neighbours) = self.neighbours() {
            match neighbours::document(neighbours, self.reference.digest()).await {
                Some(fetched) => return Ok(fetched),
                None => self.is_alone.store(true, Ordering::Relaxed),
            }
        }
        let selector = match (self.reference.digest(), self.reference.tag()) {
            (Some(digest), _) => digest.to_string(),
            (None, tag) => tag.unwrap_or("latest").to_owned(),
        };
        match self.mirrored(&selector, self.reference.digest().is_none()).await? {
            Some(fetched) => Ok(fetched),
            None => self.registry(report).await?.manifest(&selector, report).await,
        }
    }

    /// Returns the digest of the reference's tag, from the server that [`Self::named`] would use.
    pub async fn digest(&self) -> Result<Digest, RegistryError> {
        let tag = self.reference.tag().unwrap_or("latest");
        for mirror in self.mirrors().await?.iter().filter(|mirror| mirror.settings.resolves) {
            if let Ok(digest) = mirror.session.digest(tag).await {
                return Ok(digest);
            }
        }
        self.registry(&|_| {}).await?.digest(tag).await
    }

    /// Downloads a manifest that is listed in an index.
    pub async fn manifest(&self, digest: Digest, report: Report<'_>) -> Result<Fetched, RegistryError> {
        if let Some(neighbours) = self.neighbours()
            && let Some(fetched) = neighbours::document(neighbours, Some(digest)).await
        {
            return Ok(fetched);
        }
        match self.mirrored(&digest.to_string(), false).await? {
            Some(fetched) => Ok(fetched),
            None => self.registry(report).await?.manifest(&digest.to_string(), report).await,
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
