//! Tests images that are created from containers and archives, registry searches, and mirrors.
#![expect(clippy::unwrap_used, reason = "tests")]

use crate::support;
use std::fs;
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

use crate::support::{Answer, Fake, from_parts, refused, simple, store, tar_of};
use rswarm_image::{Committed, ImageStore, NewImage, RegistryPolicy};
use rswarm_types::spec::ServiceSpec;
use serde_json::Value;

fn new(reference: &str, changes: &[&str]) -> NewImage {
    let changes = changes.iter().map(|change| (*change).to_owned()).collect();
    NewImage { reference: reference.into(), comment: "a word".into(), changes, ..NewImage::default() }
}

fn document(store: &ImageStore, name: &str) -> Value {
    serde_json::from_slice(&store.details(name).unwrap().document).unwrap()
}

fn container(store: &ImageStore, own: &Path) -> Committed {
    let mut spec = ServiceSpec::default();
    spec.task.container.env = vec!["B=c".into()];
    Committed {
        id: "box".into(),
        image: store.get("web:1").unwrap().id.to_string(),
        spec: spec.into(),
        own: own.into(),
    }
}

#[tokio::test]
async fn a_container_becomes_an_image_that_others_can_load() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(&folder.path().join("images"));
    store.load(Cursor::new(simple("one").docker_save(Some("web:1")))).await.unwrap();
    let own = folder.path().join("upper");
    let untouched = store.commit(container(&store, &own), new("same", &[])).await.unwrap();
    let same = store.get(&untouched.to_string()).unwrap();
    assert_eq!((same.layers.len(), same.repo_tags), (2, vec!["same:latest".to_owned()]), "nothing was changed");

    fs::create_dir_all(own.join("etc")).unwrap();
    fs::write(own.join("etc/new"), "made").unwrap();
    let changed = store.commit(container(&store, &own), new("web:2", &["CMD [\"/new\"]"])).await.unwrap();
    let image = store.get("web:2").unwrap();
    assert_eq!((image.id, image.layers.len()), (changed, 3));
    assert_eq!(fs::read_to_string(image.layers[2].join("etc/new")).unwrap(), "made");
    assert_eq!((image.config.env, image.config.cmd), (vec!["A=b".into(), "B=c".into()], vec!["/new".into()]));
    let document = document(&store, "web:2");
    assert_eq!(document["parent"].as_str().unwrap(), store.get("web:1").unwrap().id.to_string());
    assert_eq!(document["history"].as_array().unwrap().len(), 3);
    assert_eq!(
        (&document["history"][2]["comment"], &document["history"][2]["created_by"]),
        (&"a word".into(), &"/run".into())
    );

    let mut archive = Vec::new();
    store.save(&["web:2".into()], &mut archive).unwrap();
    let other = support::store(&folder.path().join("other"));
    assert_eq!(other.load(Cursor::new(archive)).await.unwrap()[0].id, changed);
    for (reference, change, words) in
        [("web:3", "RUN make", "not a valid change command"), ("UPPER", "", "UPPER"), ("a@sha256:1", "", "sha256:1")]
    {
        let error = refused(store.commit(container(&store, &own), new(reference, &[change])).await);
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn an_archive_of_files_becomes_an_image() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let archive = support::gzip(&tar_of(&[("bin/app", b"program")]));
    store.import(Cursor::new(archive), "linux/arm64/v8", new("app", &["CMD /bin/app"])).await.unwrap();
    let image = store.get("app").unwrap();
    assert_eq!(fs::read(image.layers[0].join("bin/app")).unwrap(), b"program");
    let document = document(&store, "app");
    let platform = ["os", "architecture", "variant"].map(|key| document[key].as_str().unwrap().to_owned());
    assert_eq!(platform, ["linux", "arm64", "v8"]);
    let error = refused(store.import(Cursor::new(b"no archive".to_vec()), "", new("none", &[])).await);
    assert!(error.contains("cannot read"), "{error}");
    assert!(store.get("none").is_none());
}

#[tokio::test]
async fn an_archive_is_downloaded_from_a_url_up_to_the_size_limit() {
    let folder = tempfile::tempdir().unwrap();
    let fake = Fake::start(|request| match request.path.as_str() {
        "/root.tar" => Answer::ok(&tar_of(&[("bin/app", &[7; 9_000])])),
        _ => Answer::status(404),
    });
    let at = |layer_max, name: &str| {
        let policy = RegistryPolicy { layer_max, ..RegistryPolicy::default() };
        ImageStore::open(&folder.path().join(name), policy).unwrap()
    };
    let store = at(None, "wide");
    let url = |file: &str| format!("http://{}/{file}", fake.address);
    store.import_from(&url("root.tar"), "", new("app", &[])).await.unwrap();
    assert_eq!(fs::read(store.get("app").unwrap().layers[0].join("bin/app")).unwrap(), [7; 9_000]);
    let error = refused(store.import_from(&url("none"), "", new("none", &[])).await);
    assert!(error.contains("answered 404"), "{error}");
    let error = refused(at(Some(5_000), "narrow").import_from(&url("root.tar"), "", new("app", &[])).await);
    assert!(error.contains("--max-layer-size"), "{error}");
}

#[tokio::test]
async fn a_registry_is_searched_if_it_supports_search() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let found =
        r#"{"num_results":1,"results":[{"name":"ada/web","description":null,"star_count":7,"is_official":false}]}"#;
    let fake = Fake::start(move |request| match request.path.as_str() {
        "/v1/search?q=web&n=3" => Answer::ok(found.as_bytes()),
        "/v2/" => Answer::ok(b"{}"),
        _ => Answer::status(404),
    });
    let images = store.search_registry(&format!("{}/web", fake.address), 3, None).await.unwrap();
    assert_eq!((images.len(), images[0].name.as_str(), images[0].stars), (1, "ada/web", 7));
    let error = refused(store.search_registry(&format!("{}/other", fake.address), 3, None).await);
    assert!(error.contains("does not support searches"), "{error}");
}

#[tokio::test]
async fn mirrors_are_tried_first_and_the_registry_is_the_fallback() {
    let folder = tempfile::tempdir().unwrap();
    let built = simple("mirrored");
    let parts = Arc::new(Fake::parts(&[&built], &[("1", &built.manifest)]));
    let serve = |lacks: &'static str| {
        let parts = Arc::clone(&parts);
        Fake::start(move |request| match request.path.contains(lacks) {
            true => Answer::status(404),
            false => from_parts(&parts, request),
        })
    };
    let (empty, mirror, registry) = (serve("/v2/"), serve("/blobs/"), serve("/no/such/path"));
    let certs = folder.path().join("certs").join(registry.address.to_string());
    fs::create_dir_all(&certs).unwrap();
    let hosts = format!(
        "[host.\"http://{}\"]\n[host.\"http://{}\"]\ncapabilities = [\"pull\", \"resolve\"]\n",
        empty.address, mirror.address
    );
    fs::write(certs.join("hosts.toml"), hosts).unwrap();
    let policy = RegistryPolicy { certificates: vec![folder.path().join("certs")], ..RegistryPolicy::default() };
    let store = ImageStore::open(&folder.path().join("images"), policy).unwrap();
    store.pull(&registry.reference(":1"), None, |_| {}).await.unwrap();
    assert!(mirror.count(&format!("/manifests/1?ns={}", registry.address)) == 1, "{:?}", mirror.seen.lock().unwrap());
    assert_eq!((registry.count("/manifests/"), registry.count("/blobs/")), (0, 3));
}

#[tokio::test]
async fn a_server_that_replaces_the_registry_is_the_only_one_contacted() {
    let folder = tempfile::tempdir().unwrap();
    let built = simple("elsewhere");
    let parts = Arc::new(Fake::parts(&[&built], &[("1", &built.manifest)]));
    let serve = || {
        let parts = Arc::clone(&parts);
        Fake::start(move |request| from_parts(&parts, request))
    };
    let (other, registry) = (serve(), serve());
    // No process listens on this port.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let certs = folder.path().join("certs").join(registry.address.to_string());
    fs::create_dir_all(&certs).unwrap();
    let policy = RegistryPolicy { certificates: vec![folder.path().join("certs")], ..RegistryPolicy::default() };
    let store = ImageStore::open(&folder.path().join("images"), policy).unwrap();
    let settle = |text: String| fs::write(certs.join("hosts.toml"), text).unwrap();
    settle(format!("server = \"http://{silent}\""));
    let error = refused(store.resolve(&registry.reference(":1"), None).await);
    assert!(error.contains(&silent.to_string()), "{error}");
    settle(format!("server = \"http://{}\"", other.address));
    store.pull(&registry.reference(":1"), None, |_| {}).await.unwrap();
    // The other server has no list of tags, and the registry itself is not asked.
    refused(store.tags(&registry.reference(""), None).await);
    assert_eq!((registry.count("/"), other.count("/blobs/") > 0, other.count("/tags/list")), (0, true, 1));
    settle(format!("[host.\"http://{silent}\"]"));
    store.resolve(&registry.reference(":1"), None).await.unwrap();
    assert!(registry.count("/manifests/1") > 0, "without a server it is the registry");
}
