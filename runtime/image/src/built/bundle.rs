//! Moves single layers to and from registries and clients, for build caches.
//!
//! A set of layers travels in the format of an image, because every registry accepts that.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::sync::{Arc, PoisonError};

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::Layer;
use crate::auth::RegistryAuth;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::manifest::{self, Descriptor};
use crate::reference::Reference;
use crate::registry::pull::troubles;
use crate::registry::push;
use crate::registry::source::Source;
use crate::registry::{Purpose, Session};
use crate::store::make::describe_blob;
use crate::store::{Activity, ImageStore, PullProgress};
use crate::tarball::compression;

/// A layer, a config or a manifest, as a manifest or an index lists it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Blob {
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    /// Bytes.
    pub size: u64,
}

/// Compressed layers with a config and a manifest. The store keeps them as long as this value exists.
pub struct Bundle {
    /// The digests and sizes of the layers and the config.
    pub parts: Vec<(Digest, u64)>,
    pub manifest: Blob,
    store: ImageStore,
    _activity: Activity,
}

impl Blob {
    fn descriptor(&self) -> Descriptor {
        let Self { media_type, digest, size } = self.clone();
        Descriptor { media_type, digest, size, urls: Vec::new(), platform: None, annotations: BTreeMap::new() }
    }
}

impl Bundle {
    /// Opens a part or the manifest. This call blocks.
    ///
    /// # Errors
    /// If the disk refuses.
    pub fn open(&self, digest: Digest) -> Result<File, ImageError> {
        let path = self.store.inner.folders.blob(digest);
        File::open(&path).map_err(ImageError::io("read the blob", &path))
    }

    /// Uploads everything, and then sets the tag.
    ///
    /// # Errors
    /// If the registry refuses.
    pub async fn push(
        &self,
        reference: &Reference,
        auth: Option<&RegistryAuth>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<(), ImageError> {
        let inner = &self.store.inner;
        let session = Session::open(&inner.policy, reference, auth, Purpose::Push, &troubles(&progress)).await?;
        let blobs = self.parts.iter().map(|(digest, _)| *digest).collect();
        self.store.upload(&session, blobs, &reference.familiar(), &progress).await?;
        let manifest = inner.folders.read(self.manifest.digest)?;
        push::put(&session, Some(reference.tag().unwrap_or("latest")), manifest, &progress).await.map(drop)
    }
}

impl ImageStore {
    /// Compresses layers, which need not belong together. `document` is their config without `rootfs`.
    ///
    /// # Errors
    /// If a layer cannot be read, or the disk refuses.
    pub async fn bundle(&self, mut document: Map<String, Value>, layers: Vec<Layer>) -> Result<Bundle, ImageError> {
        let (store, activity) = (self.clone(), self.begin().await);
        crate::blocking(move || {
            let folders = &store.inner.folders;
            let diff_ids: Vec<Digest> = layers.iter().map(|layer| layer.id().diff_id).collect();
            document.insert("rootfs".into(), json!({ "type": "layers", "diff_ids": diff_ids }));
            let json = Value::Object(document).to_string().into_bytes();
            let config = (folders.put(&json)?, json.len() as u64);
            let describe = |layer: &Layer| describe_blob(folders, store.inner.compressed(&layer.id().record)?);
            let described = layers.iter().map(describe).collect::<Result<Vec<_>, _>>()?;
            let bytes = manifest::compose(config, &described);
            let (media_type, size) = (manifest::media_type_of(&bytes), bytes.len() as u64);
            let manifest = Blob { media_type, digest: folders.put(&bytes)?, size };
            let parts = described.iter().map(|(digest, size, _)| (*digest, *size)).chain([config]).collect();
            Ok(Bundle { parts, manifest, store, _activity: activity })
        })
        .await?
    }

    /// Downloads the manifest or the index that a name refers to.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn fetch_manifest(
        &self,
        reference: &Reference,
        auth: Option<&RegistryAuth>,
    ) -> Result<Vec<u8>, ImageError> {
        let source = Source::new(&self.inner, reference, auth, Purpose::Resolve, None);
        Ok(source.named(&|_| {}).await?.bytes)
    }

    /// Downloads a config. The caller has checked that its size is within [`crate::limits::JSON_MAX`].
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn fetch_config(
        &self,
        reference: &Reference,
        auth: Option<&RegistryAuth>,
        config: &Blob,
    ) -> Result<Vec<u8>, ImageError> {
        let _activity = self.begin().await;
        let source = Source::new(&self.inner, reference, auth, Purpose::Resolve, None);
        self.bring_blob(&source, &config.descriptor(), &|_| {}).await?;
        self.inner.folders.read(config.digest)
    }

    /// Downloads a layer, and stores it on top of `below`.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses, and like [`ImageStore::receive_layer`].
    pub async fn fetch_layer(
        &self,
        (reference, auth): (&Reference, Option<&RegistryAuth>),
        (blob, diff_id): (&Blob, Digest),
        below: Option<Layer>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Layer, ImageError> {
        let activity = self.begin().await;
        self.check_room(blob.size).map_err(|source| ImageError::NoRoom { reference: reference.familiar(), source })?;
        let source = Source::new(&self.inner, reference, auth, Purpose::Resolve, None);
        self.collect_later();
        self.bring_blob(&source, &blob.descriptor(), &progress).await?;
        let (store, held, digest) = (self.clone(), Arc::clone(&activity), blob.digest);
        crate::blocking(move || {
            let (_held, path) = (held, store.inner.folders.blob(digest));
            let packed = File::open(&path).map_err(ImageError::io("read the blob", &path))?;
            let layer = store.receive_packed_layer(packed, diff_id, below.as_ref())?;
            // A push or an export that follows need not compress the layer again.
            store.inner.compressed.lock().unwrap_or_else(PoisonError::into_inner).insert(diff_id, digest);
            Ok(layer)
        })
        .await?
    }

    /// Like [`ImageStore::receive_layer`], for an archive that may be compressed. This call blocks.
    ///
    /// # Errors
    /// Like [`ImageStore::receive_layer`].
    pub fn receive_packed_layer(
        &self,
        packed: impl Read,
        diff_id: Digest,
        below: Option<&Layer>,
    ) -> Result<Layer, ImageError> {
        self.receive_layer(compression::decoder(packed).map_err(ImageError::Layered)?, diff_id, below)
    }
}
