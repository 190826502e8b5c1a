//! Tests layers and images that builds create, without containers.
#![expect(clippy::unwrap_used, reason = "tests")]

use crate::support;
use std::fs;
use std::io::{Cursor, Read as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::support::{Fake, Registry, from_parts, refused, store, tar_of};
use rswarm_image::{Digest, ImageDraft, ImageStore, Kind, Layer, LayerWriter, Member, Merged, remove_mount_points};
use serde_json::json;

/// Creates a folder. Names that end with a slash are folders, and `NAME>TARGET` is a symbolic link.
fn folder(parent: &Path, name: &str, files: &[&str]) -> PathBuf {
    let root = parent.join(name);
    fs::create_dir(&root).unwrap();
    for file in files {
        let (path, target) = file.split_once('>').map_or((*file, None), |(path, target)| (path, Some(target)));
        fs::create_dir_all(root.join(path.rsplit_once('/').map_or("", |(above, _)| above))).unwrap();
        match target {
            Some(target) => symlink(target, root.join(path)).unwrap(),
            None if path.ends_with('/') => {}
            None => fs::write(root.join(path), if path.ends_with("empty") { "" } else { path }).unwrap(),
        }
    }
    root
}

fn listing(root: &Path) -> String {
    let mut paths = Vec::new();
    let files = Merged::open(&[root.to_owned()]).unwrap();
    let mut note = |path: &Path, _: &rswarm_image::MergedFile<'_>| {
        paths.push(path.display().to_string());
        Ok(true)
    };
    files.walk(Path::new(""), &mut note).unwrap();
    paths.join(" ")
}

fn draft(layer: Layer, name: &str) -> ImageDraft {
    let document = json!({ "os": "linux", "architecture": support::host_arch() }).as_object().unwrap().clone();
    ImageDraft { document, layers: vec![layer], tags: vec![ImageDraft::tag(name).unwrap()] }
}

async fn built(store: &ImageStore, files: PathBuf, name: &str) -> rswarm_image::BuiltImage {
    let (store, name) = (store.clone(), name.to_owned());
    let build = move || store.store_built(&draft(store.add_layer(&files, None).unwrap(), &name)).unwrap();
    rswarm_image::blocking(build).await.unwrap()
}

#[tokio::test]
async fn a_built_image_can_be_saved_pushed_and_pulled_again_without_losing_its_digest() {
    let (root, registry) = (tempfile::tempdir().unwrap(), Registry::anonymous());
    let [here, loader, puller] = ["here", "loader", "puller"].map(|name| store(&root.path().join(name)));
    let name = format!("{}/app:1", registry.address);
    let image = built(&here, folder(root.path(), "step", &["app/main", "bin>app"]), &name).await;
    assert_eq!(fs::read_dir(root.path().join("here/blobs/sha256")).unwrap().count(), 2, "only config and manifest");

    let mut archive = Vec::new();
    here.save(std::slice::from_ref(&name), &mut archive).unwrap();
    loader.load(Cursor::new(archive)).await.unwrap();
    assert_eq!(listing(&loader.get(&name).unwrap().layers[0]), "app app/main bin");

    let pushed = here.push(&name, None, |_| {}).await.unwrap().digest;
    assert_ne!(pushed, image.manifest.to_string(), "the pushed layers are compressed");
    assert_eq!(puller.pull(&name, None, |_| {}).await.unwrap().id, image.id);
    here.pull(&name, None, |_| {}).await.unwrap();
    assert!(here.get(&format!("{name}@{}", image.manifest)).is_some(), "services refer to this digest");

    // Another node resumes in the middle of the layer.
    let layer = here.details(&name).unwrap().layers[0].0;
    let [whole, rest] = [0, 700].map(|offset| {
        let mut bytes = Vec::new();
        here.open_part(&name, Some(layer), offset).unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    });
    assert_eq!((Digest::of(&whole), &whole[700..]), (layer, &rest[..]));
}

#[tokio::test]
async fn a_name_from_a_build_for_several_platforms_is_pushed_as_an_index() {
    let (root, registry) = (tempfile::tempdir().unwrap(), Registry::anonymous());
    let store = store(&root.path().join("images"));
    let name = |tag: &str| format!("{}/app:{tag}", registry.address);
    let here = store.clone();
    let build = move |architecture: &str| {
        let document = json!({ "os": "linux", "architecture": architecture }).as_object().unwrap().clone();
        here.store_built(&ImageDraft { document, layers: Vec::new(), tags: Vec::new() }).unwrap().id
    };
    let ids = rswarm_image::blocking(move || ["mips", support::host_arch()].map(build)).await.unwrap();
    store.tag_platforms(&ids, &[name("both"), name("replaced")]).unwrap();
    assert_eq!(store.get(&name("both")).unwrap().id, ids[1], "containers get the image for this host");
    store.tag(&name("both"), &name("copy")).unwrap();
    store.tag(&ids[1].to_string(), &name("replaced")).unwrap();
    assert_eq!(store.platform_images(&name("copy")), ids);
    assert!(store.platform_images(&name("replaced")).is_empty());
    for (tag, platforms) in [("both", 2), ("copy", 2), ("replaced", 1)] {
        store.push(&name(tag), None, |_| {}).await.unwrap();
        assert_eq!(store.resolve(&name(tag), None).await.unwrap().platforms.len(), platforms, "{tag}");
    }
    store.remove(&ids[0].to_string(), false, &|_| false).unwrap();
    assert!(refused(store.push(&name("both"), None, |_| {}).await).contains("one of its images was removed"));
}

#[tokio::test]
async fn names_can_change_during_a_cleanup() {
    let root = tempfile::tempdir().unwrap();
    let store = store(&root.path().join("images"));
    built(&store, folder(root.path(), "step", &["file"]), "app").await;
    std::thread::scope(|scope| {
        let naming = scope.spawn(|| {
            for _ in 0..10 {
                store.tag("app", "other").unwrap();
                store.remove("other", false, &|_| false).unwrap();
            }
        });
        while !naming.is_finished() {
            store.collect_garbage().unwrap();
            std::thread::yield_now();
        }
    });
}

#[tokio::test]
async fn a_layer_that_was_changed_on_the_disk_is_not_saved() {
    let root = tempfile::tempdir().unwrap();
    let store = store(&root.path().join("images"));
    built(&store, folder(root.path(), "step", &["file"]), "app").await;
    fs::write(store.get("app").unwrap().layers[0].join("file"), "FILE").unwrap();
    assert!(refused(store.save(&["app".to_owned()], Vec::new())).contains("or is damaged: remove the image"));
}

#[tokio::test]
async fn a_base_image_for_another_processor_does_not_take_the_name() {
    let image = |arch: &str| support::build(vec![tar_of(&[("arch", arch.as_bytes())])], support::gzip, arch);
    let [own, other] = [support::host_arch(), "s390x"].map(image);
    let entry = |image: &support::Built, arch| {
        json!({ "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": image.digest(), "size": image.manifest.len(),
            "platform": { "os": "linux", "architecture": arch } })
    };
    let index = json!({ "schemaVersion": 2, "manifests": [entry(&own, support::host_arch()), entry(&other, "s390x")] });
    let parts = Fake::parts(&[&own, &other], &[("1", index.to_string().as_bytes())]);
    let (registry, root) = (Fake::start(move |request| from_parts(&parts, request)), tempfile::tempdir().unwrap());
    let (store, name) = (store(root.path()), registry.reference(":1"));
    store.pull(&name, None, |_| {}).await.unwrap();
    assert_eq!(store.pull_for("linux/s390x", &name, None, |_| {}).await.unwrap().id.to_string(), other.id());
    assert_eq!(store.get(&name).unwrap().id.to_string(), own.id());
    assert!(refused(store.pull_for("linux/riscv64", &name, None, |_| {}).await).contains("linux/riscv64"));
}

#[test]
fn a_cleanup_keeps_a_layer_until_it_is_released() {
    let root = tempfile::tempdir().unwrap();
    let store = store(&root.path().join("images"));
    let layer = store.add_layer(&folder(root.path(), "step", &["file"]), None).unwrap();
    let id = layer.id().clone();
    store.collect_garbage().unwrap();
    assert!(store.find_layer(id.clone()).is_some());
    drop(layer);
    store.collect_garbage().unwrap();
    assert!(store.find_layer(id).is_none());
}

#[test]
fn links_in_lower_layers_are_followed_but_never_out_of_the_image() {
    let root = tempfile::tempdir().unwrap();
    let outside = folder(root.path(), "outside", &[]);
    let escape = format!("out>{}", outside.display());
    let lower = folder(root.path(), "lower", &["usr/lib/", "lib>usr/lib", "up>../../..", "loop>loop", &escape]);
    let upper = folder(root.path(), "upper", &[]);
    let mut writer = LayerWriter::open(&upper, &[lower]).unwrap();
    let mut add = |path: &str| writer.add(&Member::new(Path::new(path), Kind::File, 0o644), &mut std::io::empty());
    add("lib/a").unwrap();
    add("up/b").unwrap();
    add("loop/c").unwrap_err();
    assert!(add("usr").unwrap_err().to_string().contains("cannot replace a folder"));
    assert_eq!(listing(&upper), "b usr usr/lib usr/lib/a");
    add("out/d").unwrap();
    writer.unpack(&tar_of(&[("out/e", b"")])[..], Path::new("")).unwrap();
    assert_eq!(listing(&outside), "");
}

#[test]
fn mount_points_are_removed_but_files_of_the_step_stay() {
    let root = tempfile::tempdir().unwrap();
    let lower = folder(root.path(), "lower", &["run/", "var/run>/run", "etc/passwd"]);
    let upper = folder(root.path(), "upper", &["proc/", "run/secrets/empty", "cache/go/", "cache/own", "made/"]);
    remove_mount_points(&upper, &[lower], &["/var/run/secrets/empty".into(), "/cache/go".into()]).unwrap();
    assert_eq!(listing(&upper), "cache cache/own made");
}
