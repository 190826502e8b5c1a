//! Tests archives of images from different programs and machines, including invalid ones.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::io::{Cursor, Write as _};

use crate::support::{Built, build, gzip, host_arch, refused, simple, store, tar_of};
use rswarm_image::{Digest, ImageError, ImageStore};
use serde_json::{Value, json};

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

type Pack<'a> = &'a dyn Fn(&[u8]) -> Vec<u8>;

/// The files of an archive that is being created.
#[derive(Default)]
struct Archive(Vec<(String, Vec<u8>)>);

impl Archive {
    fn file(mut self, name: impl Into<String>, content: impl Into<Vec<u8>>) -> Self {
        self.0.push((name.into(), content.into()));
        self
    }

    fn json(self, name: &str, content: &Value) -> Self {
        self.file(name, content.to_string())
    }

    fn blob(self, content: &[u8]) -> Self {
        self.file(format!("blobs/sha256/{}", Digest::of(content).hex()), content)
    }

    /// Adds the config, layers and manifest of an image.
    fn image(self, built: &Built) -> Self {
        built.blobs.iter().chain([&built.config, &built.manifest]).fold(self, |archive, blob| archive.blob(blob))
    }

    /// Adds an OCI layout with these entries.
    fn layout(self, manifests: Value) -> Self {
        self.json("index.json", &json!({ "schemaVersion": 2, "manifests": manifests }))
            .file("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)
    }

    fn tar(self) -> Vec<u8> {
        let files: Vec<_> = self.0.iter().map(|(name, content)| (name.as_str(), content.as_slice())).collect();
        tar_of(&files)
    }
}

fn entry(content: &[u8], media_type: &str, platform: Option<&str>, annotations: Value) -> Value {
    let mut entry = json!({
        "mediaType": media_type, "digest": Digest::of(content), "size": content.len(), "annotations": annotations,
    });
    if let Some((os, architecture)) = platform.and_then(|platform| platform.split_once('/')) {
        entry["platform"] = json!({ "os": os, "architecture": architecture });
    }
    entry
}

fn index_of(entries: Value) -> Vec<u8> {
    json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries }).to_string().into_bytes()
}

fn foreign(word: &str) -> Built {
    build(vec![tar_of(&[("etc/name", word.as_bytes())])], gzip, "s390x")
}

async fn load(store: &ImageStore, archive: Vec<u8>) -> Result<Vec<String>, ImageError> {
    let loaded = store.load(Cursor::new(archive)).await?;
    Ok(loaded
        .into_iter()
        .flat_map(|image| if image.references.is_empty() { vec![image.id.to_string()] } else { image.references })
        .collect())
}

/// Returns a file's content from the image with this name.
fn content(store: &ImageStore, name: &str) -> String {
    let image = store.get(name).unwrap_or_else(|| panic!("{name} is not there"));
    std::fs::read_to_string(image.layers.last().unwrap().join("etc/name")).unwrap()
}

#[tokio::test]
async fn archives_from_every_image_tool_are_loaded() {
    let built = simple("saved");
    let (id, layers) = (Digest::of(&built.config).hex(), &built.tars);
    let hex = |bytes: &[u8]| Digest::of(bytes).hex();
    let list = |config: &str, tags: Value, layers: Vec<String>| json!([{ "Config": config, "RepoTags": tags, "Layers": layers }]);
    let containerd = json!({
        "io.containerd.image.name": "docker.io/library/app:1", "org.opencontainers.image.ref.name": "1",
    });
    let attestation = Built { manifest: br#"{"schemaVersion":2,"config":{}}"#.to_vec(), ..simple("x") };
    let host = format!("linux/{}", host_arch());
    let buildkit = index_of(json!([
        entry(&built.manifest, MANIFEST, Some(&host), Value::Null),
        entry(
            &attestation.manifest,
            MANIFEST,
            Some("unknown/unknown"),
            json!({ "vnd.docker.reference.type": "attestation-manifest" })
        ),
    ]));
    for (program, archive, name) in [
        (
            "docker save since 25",
            Archive::default()
                .image(&built)
                .layout(json!([entry(&built.manifest, MANIFEST, None, containerd.clone())]))
                .json(
                    "manifest.json",
                    &list(
                        &format!("blobs/sha256/{id}"),
                        json!(["app:1"]),
                        built.blobs.iter().map(|blob| format!("blobs/sha256/{}", hex(blob))).collect(),
                    ),
                ),
            "app:1",
        ),
        (
            "podman save",
            layers
                .iter()
                .fold(Archive::default(), |archive, layer| archive.file(format!("{}.tar", hex(layer)), layer.clone()))
                .file(format!("{id}.json"), built.config.clone())
                .file("repositories", "{}")
                .json(
                    "manifest.json",
                    &list(
                        &format!("{id}.json"),
                        json!(["localhost/app:1"]),
                        layers.iter().map(|layer| format!("{}.tar", hex(layer))).collect(),
                    ),
                ),
            "localhost/app:1",
        ),
        (
            "kaniko, ko and crane",
            built
                .blobs
                .iter()
                .fold(Archive::default(), |archive, layer| {
                    archive.file(format!("{}.tar.gz", hex(layer)), layer.clone())
                })
                .file(format!("sha256:{id}"), built.config.clone())
                .json(
                    "manifest.json",
                    &list(
                        &format!("sha256:{id}"),
                        json!(["ko.local/app:1"]),
                        built.blobs.iter().map(|layer| format!("{}.tar.gz", hex(layer))).collect(),
                    ),
                ),
            "ko.local/app:1",
        ),
        (
            "nix",
            layers
                .iter()
                .fold(Archive::default(), |archive, layer| {
                    archive.file(format!("./{}/layer.tar", hex(layer)), layer.clone())
                })
                .file(format!("./{id}.json"), built.config.clone())
                .json(
                    "./manifest.json",
                    &list(
                        &format!("{id}.json"),
                        json!(["app:nix"]),
                        layers.iter().map(|layer| format!("{}/layer.tar", hex(layer))).collect(),
                    ),
                ),
            "app:nix",
        ),
        (
            "skopeo and podman, oci-archive",
            Archive::default().image(&built).layout(json!([entry(
                &built.manifest,
                MANIFEST,
                None,
                json!({ "org.opencontainers.image.ref.name": "localhost/app:2" }),
            )])),
            "localhost/app:2",
        ),
        (
            "BuildKit, with an attestation that was left out",
            Archive::default().image(&built).blob(&buildkit).layout(json!([entry(&buildkit, INDEX, None, containerd)])),
            "app:1",
        ),
        (
            "an image that lost its name",
            built
                .blobs
                .iter()
                .fold(Archive::default(), |archive, layer| archive.file(hex(layer), layer.clone()))
                .file("c", built.config.clone())
                .file(
                    "manifest.json",
                    format!(
                        "\u{feff}{}",
                        list("c", json!(["<none>:<none>"]), built.blobs.iter().map(|layer| hex(layer)).collect())
                    ),
                ),
            &built.id(),
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        assert_eq!(load(&store, archive.tar()).await.unwrap(), [name], "{program}");
        assert_eq!(content(&store, name), "saved", "{program}");
    }
}

#[tokio::test]
async fn archives_and_layers_are_packed_in_many_ways() {
    let bzip2 = |bytes: &[u8]| {
        let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    let xz = |bytes: &[u8]| {
        use std::process::{Command, Stdio};
        let mut child = Command::new("xz").arg("-c").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut stdin, bytes) = (child.stdin.take().unwrap(), bytes.to_vec());
        let writer = std::thread::spawn(move || stdin.write_all(&bytes));
        let packed = child.wait_with_output().unwrap().stdout;
        writer.join().unwrap().unwrap();
        packed
    };
    let parts = |bytes: &[u8]| {
        let (one, two) = bytes.split_at(bytes.len() / 2);
        [gzip(one), gzip(two)].concat()
    };
    let skippable =
        |bytes: &[u8]| [b"\x50\x2a\x4d\x18\x04\0\0\0abcd", zstd::encode_all(bytes, 1).unwrap().as_slice()].concat();
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let packs: [(&str, Pack<'_>); 4] =
        [("bzip2", &bzip2), ("xz", &xz), ("gzip of two members", &parts), ("zstd with a frame to skip", &skippable)];
    for (how, pack) in packs {
        let built = build(vec![tar_of(&[("etc/name", how.as_bytes())])], pack, host_arch());
        load(&store, pack(&built.oci_layout(Some("app:packed"))))
            .await
            .unwrap_or_else(|error| panic!("{how}: {error:?}"));
        assert_eq!(content(&store, "app:packed"), how);
    }
}

#[tokio::test]
async fn a_multi_platform_archive_loads_and_tags_the_image_for_this_host() {
    let (mine, other) = (simple("mine"), foreign("other"));
    let host = format!("linux/{}", host_arch());
    let name = json!({ "io.containerd.image.name": "docker.io/library/app:1" });
    let both = || Archive::default().image(&mine).image(&other);
    // Without a platform in the entry, the config determines it. An index can contain another index.
    let inner = index_of(json!([
        entry(&other.manifest, MANIFEST, None, Value::Null),
        entry(&mine.manifest, MANIFEST, None, Value::Null),
    ]));
    let outer = index_of(json!([entry(&inner, INDEX, None, Value::Null)]));
    for (how, archive) in [
        (
            "this one's first",
            both().layout(json!([
                entry(&mine.manifest, MANIFEST, Some(&host), name.clone()),
                entry(&other.manifest, MANIFEST, Some("linux/s390x"), name.clone()),
            ])),
        ),
        (
            "this one's last, no platform",
            both().layout(json!([
                entry(&other.manifest, MANIFEST, None, name.clone()),
                entry(&mine.manifest, MANIFEST, None, name.clone()),
            ])),
        ),
        (
            "an index inside of an index",
            both().blob(&inner).blob(&outer).layout(json!([entry(&outer, INDEX, None, name.clone())])),
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        assert_eq!(load(&store, archive.tar()).await.unwrap(), ["app:1"], "{how}");
        assert_eq!(content(&store, "app:1"), "mine", "{how}");
        assert_eq!(store.list().len(), 1, "{how}");
    }
    // An image for another architecture is kept too if it is the only one, so that it can be pushed or copied.
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let alone = Archive::default().image(&other).layout(json!([entry(&other.manifest, MANIFEST, None, name.clone())]));
    assert_eq!(load(&store, alone.tar()).await.unwrap(), ["app:1"]);
    let index = index_of(json!([
        entry(&mine.manifest, MANIFEST, Some(&host), Value::Null),
        entry(&other.manifest, MANIFEST, Some("linux/s390x"), Value::Null),
    ]));
    let partial = Archive::default().image(&other).blob(&index).layout(json!([entry(&index, INDEX, None, name)]));
    let error = refused(load(&store, partial.tar()).await);
    assert!(error.ends_with(&format!("the image for {host} was left out when it was saved")), "{error}");
}

#[tokio::test]
async fn signatures_beside_an_image_are_skipped() {
    let built = simple("signed");
    let signature = json!({
        "schemaVersion": 2,
        "config": { "mediaType": "application/vnd.oci.image.config.v1+json", "digest": Digest::of(b"{}"), "size": 2 },
        "layers": [{ "mediaType": "application/vnd.dev.cosign.simplesigning.v1+json", "digest": Digest::of(b""), "size": 0 }],
    });
    let signature = signature.to_string().into_bytes();
    let archive = Archive::default().image(&built).blob(&signature).blob(b"{}").blob(b"");
    let entries = json!([
        entry(&signature, MANIFEST, None, Value::Null),
        entry(&built.manifest, MANIFEST, None, json!({ "org.opencontainers.image.ref.name": "not a name: at all" })),
    ]);
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    assert_eq!(load(&store, archive.layout(entries).tar()).await.unwrap(), [built.id()]);
    let alone = Archive::default().blob(&signature).layout(json!([entry(&signature, MANIFEST, None, Value::Null)]));
    assert!(refused(load(&store, alone.tar()).await).contains("which is not a tar archive"));
}

#[tokio::test]
async fn an_archive_without_images_is_recognised() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    for (archive, expected) in [
        (tar_of(&[("bin/sh", b"x"), ("etc/passwd", b"root")]), "the files of a container (docker export)"),
        (tar_of(&[("repositories", b"{}"), ("abc/layer.tar", b"")]), "Docker's layout before version 1.10"),
        (b"\xff\xfeb\0l\0o\0b\0".to_vec(), "PowerShell's > has changed its bytes"),
        (b"PK\x03\x04 and so on".repeat(100), "neither a docker save archive"),
        (b"short".to_vec(), "neither a docker save archive"),
        (gzip(&tar_of(&[("manifest.json", b"[]")]))[..40].to_vec(), "cannot read the archive"),
    ] {
        let error = refused(load(&store, archive).await);
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn empty_layers_are_kept() {
    let end = vec![0; 1024];
    let built = build(vec![tar_of(&[("etc/name", b"x")]), end, Vec::new()], <[u8]>::to_vec, host_arch());
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    load(&store, built.docker_save(Some("app"))).await.unwrap();
    assert_eq!(store.get("app").unwrap().layers.len(), 3);
}

#[tokio::test]
async fn saved_images_are_loaded_with_the_requested_names() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (store(one.path()), store(two.path()));
    let (web, base) = (simple("web"), simple("base"));
    from.load(Cursor::new(web.docker_save(Some("web:1")))).await.unwrap();
    from.load(Cursor::new(base.docker_save(Some("base:1")))).await.unwrap();
    from.tag("web:1", "web:2").unwrap();
    let save = |references: &[&str]| {
        let mut archive = Vec::new();
        let references: Vec<String> = references.iter().map(|name| (*name).to_owned()).collect();
        from.save(&references, &mut archive).map(|()| archive)
    };
    let archive = save(&["web", &base.id()]).unwrap();
    assert_eq!(archive, save(&["web", &base.id()]).unwrap(), "the same bytes each time");
    to.load(Cursor::new(archive)).await.unwrap();
    assert_eq!(to.get("web:1").unwrap().repo_tags, ["web:1", "web:2"]);
    assert_eq!(to.get(&base.id()).unwrap().repo_tags, [""; 0]);
    let digest = |store: &rswarm_image::ImageStore| store.details("web:1").unwrap().manifest;
    assert_eq!(digest(&from), digest(&to), "it is the same image for services too");
    assert!(refused(save(&["web:3"])).contains("no such image: web:3"));
}
