//! Parses manifests and indexes in the formats of Docker (schema 2) and OCI.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::config::null_is_default;
use crate::digest::Digest;
use crate::limits::{JSON_MAX, LAYERS_MAX};
use crate::platform::Platform;

const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
/// Media types that a registry may return.
pub(crate) const ACCEPTED: &str = "application/vnd.oci.image.index.v1+json, application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json";

/// A reference to content by its digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[serde(default, deserialize_with = "null_is_default")]
    pub media_type: String,
    pub digest: Digest,
    pub size: u64,
    /// Other URLs of the content, for layers that registries may not distribute.
    #[serde(default, deserialize_with = "null_is_default", skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
    #[serde(default, deserialize_with = "null_is_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// An image: its config, and its layers with the lowest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub config: Descriptor,
    pub layers: Vec<Descriptor>,
}

/// A document that a name in a registry can refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Document {
    Image(Manifest),
    Index(Vec<Descriptor>),
}

/// Reasons to reject a manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The document is not valid JSON, or has unexpected fields.
    #[error("the manifest is not valid")]
    Json(#[from] serde_json::Error),
    /// The schema version is 1 or unknown.
    #[error("the manifest has schema version {0}, but only 2 is supported: push the image again with a current client")]
    Schema(u64),
    /// The document can be read as an image and as an index (CVE-2021-41190).
    #[error("the manifest names both layers and manifests")]
    Ambiguous,
    /// The document is neither an image nor an index.
    #[error("the manifest names neither layers nor manifests")]
    Empty,
    /// The document describes something else, such as a Helm chart or a signature.
    #[error("\"{0}\" is not a container image")]
    NotAnImage(String),
    /// A layer cannot be unpacked, because it is encrypted or not stored in registries.
    #[error("a layer has the media type \"{0}\", which is not a tar archive")]
    LayerType(String),
    /// The config exceeds its size limit.
    #[error("blob {digest} has {size} bytes, but the maximum is {max}")]
    TooBig {
        digest: Digest,
        /// Size in bytes.
        size: u64,
        /// Maximum size in bytes.
        max: u64,
    },
    /// The image has more layers than overlayfs supports.
    #[error("the image has {0} layers, but the maximum is {LAYERS_MAX}")]
    TooManyLayers(usize),
    /// The index has no image for this host.
    #[error("it is not available for {wanted}, only for {offered}")]
    NoPlatform {
        /// Platform of this host.
        wanted: String,
        /// Platforms in the index.
        offered: String,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Raw {
    schema_version: Option<u64>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
    fs_layers: Option<serde::de::IgnoredAny>,
}

/// Parses a manifest or an index, and checks everything that does not need the blobs.
pub(crate) fn parse(json: &[u8]) -> Result<Document, ManifestError> {
    let raw: Raw = serde_json::from_slice(json)?;
    match raw.schema_version {
        // Some programs omit the version.
        None | Some(2) => {}
        Some(other) => return Err(ManifestError::Schema(other)),
    }
    if raw.manifests.is_some() && (raw.layers.is_some() || raw.config.is_some()) || raw.fs_layers.is_some() {
        return Err(ManifestError::Ambiguous);
    }
    if let Some(manifests) = raw.manifests {
        return Ok(Document::Index(manifests));
    }
    let Some(config) = raw.config else { return Err(ManifestError::Empty) };
    // Go programs write `null` for an empty list.
    let layers = raw.layers.unwrap_or_default();
    if !is_config(&config.media_type) {
        return Err(ManifestError::NotAnImage(config.media_type));
    }
    if layers.len() > LAYERS_MAX {
        return Err(ManifestError::TooManyLayers(layers.len()));
    }
    if config.size > JSON_MAX {
        return Err(ManifestError::TooBig { digest: config.digest, size: config.size, max: JSON_MAX });
    }
    if let Some(layer) = layers.iter().find(|layer| !is_layer(&layer.media_type)) {
        return Err(ManifestError::LayerType(layer.media_type.clone()));
    }
    Ok(Document::Image(Manifest { config, layers }))
}

/// Returns whether this is the media type of an image config. Old registries and build tools used various types, which
/// Docker accepts too.
fn is_config(media_type: &str) -> bool {
    matches!(
        media_type,
        OCI_CONFIG | DOCKER_CONFIG | "application/octet-stream" | "application/json" | "text/html" | "text/plain" | ""
    )
}

/// Returns whether a layer can be a tar file, unlike encrypted layers and signatures. The compression is detected from
/// the content.
fn is_layer(media_type: &str) -> bool {
    let is_tar = ["application/vnd.oci.image.layer.", "application/vnd.docker.image.rootfs."]
        .iter()
        .any(|family| media_type.starts_with(family));
    let is_guess = matches!(
        media_type,
        "" | "application/octet-stream"
            | "application/tar"
            | "application/x-tar"
            | "application/tar+gzip"
            | "application/x-gtar"
            | "application/gzip"
            | "application/x-gzip"
            | "application/zstd"
    );
    (is_tar || is_guess) && !media_type.ends_with("+encrypted")
}

/// Creates a manifest for an image without one. `layers` has the digest, the size and the compression of each layer.
pub(crate) fn compose(
    config: (Digest, u64),
    layers: &[(Digest, u64, crate::tarball::compression::Compression)],
) -> Vec<u8> {
    let blob = |media_type: String, digest, size| Descriptor {
        media_type,
        digest,
        size,
        urls: Vec::new(),
        platform: None,
        annotations: BTreeMap::new(),
    };
    let layers: Vec<_> = layers
        .iter()
        .map(|(digest, size, compression)| {
            blob(format!("application/vnd.oci.image.layer.v1.tar{}", compression.media_suffix()), *digest, *size)
        })
        .collect();
    let document = serde_json::json!({
        "schemaVersion": 2,
        "mediaType": OCI_MANIFEST,
        "config": blob(OCI_CONFIG.to_owned(), config.0, config.1),
        "layers": layers,
    });
    serde_json::to_vec(&document).expect("a tree of strings and numbers is always JSON")
}

/// Creates an index of manifests with their platforms.
pub(crate) fn compose_index<'a>(manifests: impl Iterator<Item = (&'a [u8], Platform)>) -> Vec<u8> {
    let entry = |(manifest, platform): (&[u8], Platform)| Descriptor {
        media_type: media_type_of(manifest),
        digest: Digest::of(manifest),
        size: manifest.len() as u64,
        urls: Vec::new(),
        platform: Some(platform),
        annotations: BTreeMap::new(),
    };
    let entries: Vec<_> = manifests.map(entry).collect();
    serde_json::json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries }).to_string().into_bytes()
}

/// Returns the media type for pushing a stored manifest: the one that it states, or one based on its content.
pub(crate) fn media_type_of(json: &[u8]) -> String {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Typed {
        media_type: Option<String>,
    }
    let own = serde_json::from_slice::<Typed>(json).ok().and_then(|typed| typed.media_type);
    own.unwrap_or_else(|| match parse(json) {
        Ok(Document::Index(_)) => OCI_INDEX.to_owned(),
        _ => OCI_MANIFEST.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_read_with_the_types_that_tools_gave_them() {
        let digest = Digest::of(b"");
        for (config, layer) in [
            (OCI_CONFIG, "application/vnd.oci.image.layer.v1.tar+gzip"),
            (DOCKER_CONFIG, "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"),
            ("application/octet-stream", "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd"),
            ("", ""),
        ] {
            let json = format!(
                r#"{{"schemaVersion":2,"config":{{"mediaType":"{config}","digest":"{digest}","size":2}},
                "layers":[{{"mediaType":"{layer}","digest":"{digest}","size":99999999999}}]}}"#
            );
            assert!(matches!(parse(json.as_bytes()), Ok(Document::Image(_))), "{config} {layer}");
        }
    }

    #[test]
    fn a_manifest_that_is_not_an_image_is_refused() {
        let digest = Digest::of(b"");
        let config = format!(r#""config":{{"mediaType":"{OCI_CONFIG}","digest":"{digest}","size":2}}"#);
        for (json, expected) in [
            ("[]".to_owned(), "not valid"),
            (r#"{"schemaVersion":1,"fsLayers":[]}"#.to_owned(), "schema version 1"),
            (r#"{"schemaVersion":2}"#.to_owned(), "neither layers nor manifests"),
            (r#"{"schemaVersion":2,"manifests":[],"layers":[]}"#.to_owned(), "both layers and manifests"),
            (
                format!(
                    r#"{{"schemaVersion":2,"config":{{"mediaType":"application/vnd.cncf.helm.config.v1+json","digest":"{digest}","size":2}},"layers":[]}}"#
                ),
                "not a container image",
            ),
            (
                format!(
                    r#"{{"schemaVersion":2,{config},"layers":[{{"mediaType":"x+encrypted","digest":"{digest}","size":2}}]}}"#
                ),
                "x+encrypted",
            ),
            (
                format!(
                    r#"{{"schemaVersion":2,"config":{{"mediaType":"{OCI_CONFIG}","digest":"{digest}","size":9999999}},"layers":[]}}"#
                ),
                "9999999 bytes",
            ),
            (
                format!(
                    r#"{{"schemaVersion":2,{config},"layers":[{{"mediaType":"x","digest":"sha256:../x","size":1}}]}}"#
                ),
                "not valid",
            ),
            (
                format!(
                    r#"{{"schemaVersion":2,{config},"layers":[{{"mediaType":"x","digest":"{digest}","size":-1}}]}}"#
                ),
                "not valid",
            ),
        ] {
            let error = parse(json.as_bytes()).expect_err(&json).to_string();
            assert!(error.contains(expected), "{json}: {error}");
        }
    }

    #[test]
    fn a_composed_manifest_reads_back() {
        use crate::tarball::compression::Compression;
        let digest = Digest::of(b"x");
        let json = compose((digest, 3), &[(digest, 4, Compression::None), (digest, 5, Compression::Zstd)]);
        let Document::Image(manifest) = parse(&json).expect("parsed") else { panic!("an image") };
        assert_eq!((manifest.config.size, manifest.layers[1].size), (3, 5));
        assert_eq!(media_type_of(&json), OCI_MANIFEST);
    }
}
