//! Tests pull, push, resolve and login with Debian's registry, and with a registry that misbehaves.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::io::Cursor;
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support::{
    Answer, Built, Fake, Registry, build, from_parts, gzip, host_arch, refused, simple, store, tar_of,
};
use rswarm_image::{Digest, ImageError, ImageStore, PullStep, RegistryAuth, RegistryPolicy};

fn password(username: &str, password: &str) -> RegistryAuth {
    RegistryAuth::Password { username: username.into(), password: password.into() }
}

async fn pull(store: &ImageStore, reference: &str) -> Result<rswarm_image::Image, ImageError> {
    store.pull(reference, None, |_| {}).await
}

async fn put(
    store: &ImageStore,
    built: &Built,
    reference: &str,
    auth: Option<&RegistryAuth>,
) -> Result<String, ImageError> {
    store.load(Cursor::new(built.oci_layout(Some(reference)))).await.unwrap();
    store.push(reference, auth, |_| {}).await.map(|pushed| pushed.digest)
}

fn content(image: &rswarm_image::Image) -> String {
    std::fs::read_to_string(image.layers.last().unwrap().join("etc/name")).unwrap()
}

#[tokio::test]
async fn an_image_that_one_node_pushes_is_pulled_by_another() {
    let registry = Registry::anonymous();
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (sender, receiver) = (store(from.path()), store(to.path()));
    let built = simple("pushed");
    let name = format!("{}/team/app:v1", registry.address);
    let digest = put(&sender, &built, &name, None).await.unwrap();
    assert_eq!(digest, built.digest(), "the manifest keeps its bytes");
    assert_eq!(sender.get(&name).unwrap().repo_digests, [format!("{}/team/app@{digest}", registry.address)]);

    let resolved = receiver.resolve(&name, None).await.unwrap();
    assert_eq!((&resolved.reference, &resolved.digest), (&name, &digest));
    assert_eq!(resolved.platforms, [("linux".to_owned(), host_arch().to_owned())]);

    let steps = Mutex::new(Vec::new());
    let image =
        receiver.pull(&resolved.pinned(), None, |progress| steps.lock().unwrap().push(progress.step)).await.unwrap();
    assert_eq!(content(&image), "pushed");
    assert_eq!(image.id.to_string(), built.id());
    assert_eq!(image.repo_tags, [""; 0], "a pinned pull gives no tag");
    let steps = steps.into_inner().unwrap();
    for wanted in [PullStep::Resolved(digest.parse().unwrap()), PullStep::Unpacking, PullStep::Done] {
        assert!(steps.contains(&wanted), "{wanted:?} of {steps:?}");
    }
    let image = pull(&receiver, &name).await.unwrap();
    assert_eq!(image.repo_tags, std::slice::from_ref(&name));

    // A pinned image that already exists locally needs no registry.
    drop(registry);
    pull(&receiver, &resolved.pinned()).await.unwrap();
    let error = refused(pull(&receiver, &name).await);
    assert!(error.contains("connection refused"), "{error}");
}

#[tokio::test]
async fn a_registry_names_all_tags_of_a_repository() {
    let registry = Registry::anonymous();
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let name = |tag: &str| format!("{}/team/app:{tag}", registry.address);
    for tag in ["v1", "v2"] {
        put(&store, &simple(tag), &name(tag), None).await.unwrap();
    }
    let mut tags = store.tags(&format!("{}/team/app", registry.address), None).await.unwrap();
    tags.sort();
    assert_eq!(tags, [name("v1"), name("v2")]);
    let error = refused(store.tags(&format!("{}/team/none", registry.address), None).await);
    assert!(error.contains("not found"), "{error}");
}

#[tokio::test]
async fn tags_are_read_page_by_page_and_only_from_the_registry() {
    let folder = tempfile::tempdir().unwrap();
    let answer = |tags: &str, next: &str| {
        let link = format!("<{next}>; rel=\"next\"");
        Answer::ok(format!("{{\"tags\":{tags}}}").as_bytes()).header("link", &link)
    };
    let fake = Fake::start(move |request| match request.path.as_str() {
        "/v2/" => Answer::ok(b"{}"),
        "/v2/app/tags/list" => answer(r#"["a","b"]"#, "/v2/app/tags/list?last=b"),
        "/v2/app/tags/list?last=b" => answer(r#"["c"]"#, "http://127.0.0.1:1/v2/app/tags/list?last=c"),
        _ => Answer::status(404),
    });
    let tags = store(folder.path()).tags(&fake.reference(""), None).await.unwrap();
    assert_eq!(tags, ["a", "b", "c"].map(|tag| fake.reference(&format!(":{tag}"))));
}

#[tokio::test]
async fn plain_archives_are_pushed_with_a_manifest_made_for_them() {
    let registry = Registry::anonymous();
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let sender = store(from.path());
    let built = simple("saved");
    sender.load(Cursor::new(built.docker_save(Some("app")))).await.unwrap();
    let name = format!("{}/app", registry.address);
    sender.tag("app", &name).unwrap();
    sender.push(&name, None, |_| {}).await.unwrap();
    let image = pull(&store(to.path()), &name).await.unwrap();
    assert_eq!((content(&image), image.id.to_string()), ("saved".to_owned(), built.id()));
    let manifest = sender.own_name(&name).unwrap().manifest;
    assert!(!image.repo_digests[0].ends_with(&manifest.to_string()), "the registry has compressed layers");
    assert!(sender.has_local(manifest), "other nodes still get the archive's image from this one");
}

#[tokio::test]
async fn a_loaded_image_keeps_its_digest_when_it_is_pulled() {
    let (registry, built) = (Registry::anonymous(), simple("saved"));
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let name = format!("{}/app:1", registry.address);
    let pushed = put(&store(from.path()), &built, &name, None).await.unwrap();
    let own = store(to.path());
    own.load(Cursor::new(built.docker_save(Some(name.as_str())))).await.unwrap();
    let loaded = own.own_name(&name).unwrap().manifest;
    for _ in 0..2 {
        pull(&own, &name).await.unwrap();
        assert!(own.has_local(loaded));
        assert!(own.get(&format!("{name}@{loaded}")).is_some());
        assert!(own.get(&format!("{name}@{pushed}")).is_some());
    }
}

#[tokio::test]
async fn missing_credentials_and_wrong_passwords_give_different_errors() {
    let registry = Registry::with_user("ada", "secret");
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let (right, wrong) = (password("ada", "secret"), password("ada", "wrong"));
    let address = &registry.address;
    let name = format!("{address}/app:v1");
    let built = simple("private");
    let error = refused(put(&store, &built, &name, None).await);
    assert_eq!(error, format!("registry {address} wants authentication for \"{name}\": run rswarm login {address}"));
    store.push(&name, Some(&right), |_| {}).await.unwrap();

    for auth in [None, Some(&wrong)] {
        for error in [
            refused(store.resolve(&name, auth).await),
            refused(store.pull(&name, auth, |_| {}).await),
            refused(store.push(&name, auth, |_| {}).await),
        ] {
            let expected = if auth.is_some() { "rejected the credentials" } else { "wants authentication" };
            assert!(error.contains(expected) && error.ends_with(&format!("run rswarm login {address}")), "{error}");
        }
    }
    assert_eq!(store.resolve(&name, Some(&right)).await.unwrap().digest, built.digest());
    assert_eq!(content(&store.pull(&name, Some(&right), |_| {}).await.unwrap()), "private");

    store.check_login(address, &right).await.unwrap();
    store.check_login(&format!("http://{address}/v2/"), &right).await.unwrap();
    let error = refused(store.check_login(address, &wrong).await);
    assert!(error.contains("rejected the credentials"), "{error}");
    let error = refused(store.check_login("not a registry", &right).await);
    assert!(error.contains("not a registry"), "{error}");
}

#[tokio::test]
async fn a_missing_image_is_reported() {
    let registry = Registry::anonymous();
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let address = &registry.address;
    put(&store, &simple("x"), &format!("{address}/app:v1"), None).await.unwrap();
    for name in [
        format!("{address}/app:v2"),
        format!("{address}/nothing:v1"),
        format!("{address}/app@{}", Digest::of(b"nothing")),
    ] {
        let expected = format!("image \"{name}\" not found at registry {address} (404)");
        assert_eq!(refused(store.resolve(&name, None).await), expected);
        assert_eq!(refused(pull(&store, &name).await), expected);
    }
    assert!(refused(store.push("unknown:v1", None, |_| {}).await).contains("no such image"));
    assert!(refused(pull(&store, "Bad").await).contains("must be lower case"));
    store.check_login(address, &password("any", "body")).await.unwrap();
}

#[tokio::test]
async fn a_missing_layer_is_named() {
    let (folder, built) = (tempfile::tempdir().unwrap(), simple("incomplete"));
    let (mut parts, layer) = (Fake::parts(&[&built], &[("v1", &built.manifest)]), Digest::of(&built.blobs[1]));
    parts.remove(&format!("/v2/app/blobs/{layer}"));
    let fake = Fake::start(move |request| from_parts(&parts, request));
    let error = refused(pull(&store(folder.path()), &fake.reference(":v1")).await);
    assert!(error.contains(&format!("lacks layer {}", &layer.hex()[..12])), "{error}");
}

#[tokio::test]
async fn an_unreachable_registry_is_named_with_the_cause() {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let folder = tempfile::tempdir().unwrap();
    let error = refused(store(folder.path()).resolve(&format!("127.0.0.1:{port}/app"), None).await);
    assert_eq!(error, format!("cannot reach registry 127.0.0.1:{port}: connection refused"));
}

#[tokio::test]
async fn plain_http_elsewhere_than_on_loopback_must_be_allowed() {
    let built = simple("plain");
    let parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let fake = Fake::start(move |request| from_parts(&parts, request));
    // This is the loopback address in a form that rswarm does not recognize as such.
    let registry = format!("2130706433:{}", fake.address.port());
    let name = format!("{registry}/app:v1");
    let folder = tempfile::tempdir().unwrap();
    let error = refused(store(folder.path()).resolve(&name, None).await);
    assert!(
        error.contains("does not support TLS") && error.ends_with(&format!("--insecure-registry {registry}")),
        "{error}"
    );
    let policy = RegistryPolicy { insecure: vec![registry], ..RegistryPolicy::default() };
    let allowed = ImageStore::open(&folder.path().join("b"), policy).unwrap();
    assert_eq!(content(&pull(&allowed, &name).await.unwrap()), "plain");
}

/// Creates a certificate for the loopback address, and its key.
fn certificate(
    is_ca: bool,
    issuer: Option<&rcgen::Issuer<'_, &rcgen::KeyPair>>,
) -> (rcgen::Certificate, rcgen::KeyPair) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, if is_ca { "ca" } else { "lab" });
    if is_ca {
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    }
    let made = match issuer {
        Some(issuer) => params.signed_by(&key, issuer),
        None => params.self_signed(&key),
    };
    (made.unwrap(), key)
}

#[tokio::test]
async fn a_registry_with_its_own_ca_is_trusted_by_its_certs_folder_or_as_insecure() {
    let (ca, ca_key) = certificate(true, None);
    let issuer = rcgen::Issuer::from_ca_cert_der(ca.der(), &ca_key).unwrap();
    let (of_ca, of_ca_key) = certificate(false, Some(&issuer));
    // This is the type of certificate that `openssl req -x509` creates, and that Docker's manual uses as both CA and
    // server certificate.
    let (own, own_key) = certificate(true, None);
    for (how, shown, key, trusted) in [("a private CA", &of_ca, &of_ca_key, &ca), ("self-signed", &own, &own_key, &own)]
    {
        let registry = Registry::with_tls(&shown.pem(), &key.serialize_pem(), None);
        let folder = tempfile::tempdir().unwrap();
        let port = registry.address.split(':').nth(1).unwrap();
        // This is the loopback address in a form that rswarm does not recognize as such.
        let name = format!("2130706433:{port}");
        let store = |path: &str, insecure: &[&str], certificates: &str| {
            let policy = RegistryPolicy {
                insecure: insecure.iter().map(|registry| (*registry).to_owned()).collect(),
                certificates: vec![folder.path().join(certificates)],
                layer_max: None,
            };
            ImageStore::open(&folder.path().join(path), policy).unwrap()
        };
        let certs = folder.path().join("certs.d").join(&name);
        std::fs::create_dir_all(&certs).unwrap();
        std::fs::write(certs.join("ca.crt"), trusted.pem()).unwrap();

        let image = format!("{name}/app:1");
        let built = simple(how);
        let trusting = store("trusting", &[], "certs.d");
        put(&trusting, &built, &image, None).await.unwrap_or_else(|error| panic!("{how}: {error:?}"));
        trusting.check_login(&name, &password("any", "body")).await.unwrap();
        for (path, insecure) in [("named", name.as_str()), ("network", "127.0.0.0/8")] {
            let allowed = store(path, &[insecure], "none");
            assert_eq!(allowed.resolve(&image, None).await.unwrap().digest, built.digest(), "{how}, {path}");
            assert_eq!(content(&pull(&allowed, &image).await.unwrap()), how);
        }
        assert_eq!(
            content(&pull(&store("loopback", &[], "none"), &image.replace("2130706433", "127.0.0.1")).await.unwrap()),
            how
        );
        let error = refused(store("strict", &[], "none").resolve(&image, None).await);
        assert!(error.contains(&format!("cannot trust registry {name}")), "{error}");
        assert!(error.contains(&format!("/etc/rswarm/certs.d/{name}/ca.crt")), "{error}");
    }
}

#[tokio::test]
async fn a_registry_that_asks_for_a_certificate_gets_the_one_in_its_folder() {
    let (ca, ca_key) = certificate(true, None);
    let issuer = rcgen::Issuer::from_ca_cert_der(ca.der(), &ca_key).unwrap();
    let ((server, server_key), (client, client_key)) =
        (certificate(false, Some(&issuer)), certificate(false, Some(&issuer)));
    let registry = Registry::with_tls(&server.pem(), &server_key.serialize_pem(), Some(&ca.pem()));
    let folder = tempfile::tempdir().unwrap();
    let certificates = folder.path().join("certs.d");
    let certs = certificates.join(&registry.address);
    std::fs::create_dir_all(&certs).unwrap();
    let policy = RegistryPolicy { certificates: vec![certificates], ..RegistryPolicy::default() };
    let store = ImageStore::open(&folder.path().join("images"), policy).unwrap();
    let image = format!("{}/app:1", registry.address);
    let built = simple("known");
    let error = refused(put(&store, &built, &image, None).await);
    assert!(error.contains(&format!("{}/client.cert", registry.address)), "{error}");
    // The registry does not accept the first certificate, because another CA has signed it.
    let (other, other_key) = certificate(false, None);
    for (name, certificate, key) in [("a", other, other_key), ("client", client, client_key)] {
        std::fs::write(certs.join(format!("{name}.cert")), certificate.pem()).unwrap();
        std::fs::write(certs.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
    assert_eq!(store.push(&image, None, |_| {}).await.unwrap().digest, built.digest());
}

#[tokio::test]
async fn this_hosts_variant_of_an_index_is_pulled_under_the_indexs_digest() {
    let mine = simple("mine");
    let other = build(vec![tar_of(&[("etc/name", b"other")])], gzip, "s390x");
    let entry = |built: &Built, arch: &str| serde_json::json!({ "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": built.digest(), "size": built.manifest.len(), "platform": { "os": "linux", "architecture": arch } });
    let index = serde_json::to_vec(&serde_json::json!({ "schemaVersion": 2, "manifests": [entry(&other, "s390x"), entry(&mine, std::env::consts::ARCH), entry(&other, "unknown")] })).unwrap();
    let foreign =
        serde_json::to_vec(&serde_json::json!({ "schemaVersion": 2, "manifests": [entry(&other, "s390x")] })).unwrap();
    let parts = Fake::parts(
        &[&mine, &other],
        &[("v1", &index), ("foreign", &foreign), (&Digest::of(&index).to_string(), &index)],
    );
    let fake = Fake::start(move |request| from_parts(&parts, request));
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let resolved = store.resolve(&fake.reference(":v1"), None).await.unwrap();
    assert_eq!(resolved.digest, Digest::of(&index).to_string());
    assert!(
        resolved.platforms.contains(&("linux".into(), "s390x".into()))
            && resolved.platforms.contains(&("linux".into(), host_arch().into()))
    );
    let image = pull(&store, &resolved.pinned()).await.unwrap();
    assert_eq!(content(&image), "mine");
    assert_eq!(image.repo_digests, [fake.reference(&format!("@{}", resolved.digest))]);
    let error = refused(pull(&store, &fake.reference(":foreign")).await);
    assert!(error.contains("not available for linux/") && error.contains("only for linux/s390x"), "{error}");
}

#[tokio::test]
async fn content_that_does_not_match_its_digest_is_never_kept() {
    let built = simple("true");
    let mut parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let layer = Digest::of(&built.blobs[1]);
    parts.get_mut(&format!("/v2/app/blobs/{layer}")).unwrap()[30] ^= 1;
    let fake = Fake::start(move |request| from_parts(&parts, request));
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let error = refused(pull(&store, &fake.reference(":v1")).await);
    assert!(error.contains("sent sha256:") && error.ends_with(&format!("for {layer}")), "{error}");
    assert!(store.list().is_empty());
    assert!(!folder.path().join("blobs/sha256").join(layer.hex()).exists());

    let other = simple("other");
    let parts = Fake::parts(&[], &[(&built.digest(), &other.manifest)]);
    let liar = Fake::start(move |request| from_parts(&parts, request));
    let error = refused(pull(&store, &liar.reference(&format!("@{}", built.digest()))).await);
    assert!(error.ends_with(&format!("sent {} for {}", other.digest(), built.digest())), "{error}");
}

#[tokio::test]
async fn a_blob_larger_than_its_declared_size_is_refused() {
    let built = simple("x");
    let layer = format!("/v2/app/blobs/{}", Digest::of(&built.blobs[0]));
    let mut parts = Fake::parts(&[&built], &[("v1", &built.manifest), ("huge", &vec![b' '; 5 << 20])]);
    parts.get_mut(&layer).unwrap().extend_from_slice(&[0; 100]);
    let fake = Fake::start(move |request| from_parts(&parts, request));
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let error = refused(pull(&store, &fake.reference(":v1")).await);
    assert!(error.ends_with(&format!("sent more than {} bytes", built.blobs[0].len())), "{error}");
    let error = refused(pull(&store, &fake.reference(":huge")).await);
    assert!(error.ends_with("sent more than 4194304 bytes"), "{error}");
}

#[tokio::test]
async fn an_interrupted_download_resumes() {
    let noise: Vec<u8> =
        (0..3_000_000_u64).map(|number| (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
    let built = build(vec![tar_of(&[("noise", &noise)])], <[u8]>::to_vec, host_arch());
    let parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let layer = format!("/v2/app/blobs/{}", Digest::of(&built.blobs[0]));
    let cuts = AtomicUsize::new(0);
    let wanted = layer.clone();
    let fake = Fake::start(move |request| {
        let mut answer = from_parts(&parts, request);
        if request.path == wanted && cuts.fetch_add(1, Ordering::Relaxed) < 2 {
            answer.cut_after = Some(1_000_000);
        }
        answer
    });
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let retries = AtomicUsize::new(0);
    let count = |progress: rswarm_image::PullProgress| {
        if matches!(progress.step, PullStep::Retrying(_)) {
            retries.fetch_add(1, Ordering::Relaxed);
        }
    };
    let image = store.pull(&fake.reference(":v1"), None, count).await.unwrap();
    assert_eq!(std::fs::read(image.layers[0].join("noise")).unwrap(), noise);
    assert_eq!(retries.load(Ordering::Relaxed), 2);
    assert_eq!(fake.count("bytes=1000000-"), 1);
    assert_eq!(fake.count("bytes=2000000-"), 1);
}

#[tokio::test]
async fn a_request_to_a_busy_registry_is_retried() {
    let built = simple("busy");
    let parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let asked = AtomicUsize::new(0);
    let fake = Fake::start(move |request| {
        if request.path == "/v2/" {
            return Answer::ok(b"{}");
        }
        match asked.fetch_add(1, Ordering::Relaxed) {
            0 => Answer::status(429).header("retry-after", "1"),
            1 => Answer::status(503),
            3 => Answer::status(429),
            _ => from_parts(&parts, request),
        }
    });
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(content(&pull(&store(folder.path()), &fake.reference(":v1")).await.unwrap()), "busy");
}

#[tokio::test]
async fn a_token_that_expires_during_a_pull_is_renewed() {
    let built = simple("long");
    let parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let (given, used) = (AtomicUsize::new(0), Mutex::new(std::collections::BTreeSet::new()));
    // Each token is valid for one request.
    let fake = Fake::start(move |request| {
        if request.path.starts_with("/token") {
            let token = given.fetch_add(1, Ordering::Relaxed);
            // An identity token can be used only once. The answer contains the next one.
            let is_next = request.method == "GET" || request.body.contains(&format!("refresh_token=identity{token}"));
            // Harbor leaves the field that it does not use empty.
            let (used, empty) =
                if request.method == "GET" { ("token", "access_token") } else { ("access_token", "token") };
            let body = format!(r#"{{"{used}":"t{token}","{empty}":"","refresh_token":"identity{}"}}"#, token + 1);
            return if is_next { Answer::ok(body.as_bytes()) } else { Answer::status(401) };
        }
        let shown = request.headers.get("authorization").cloned();
        if shown.is_some_and(|shown| shown.starts_with("Bearer t") && used.lock().unwrap().insert(shown)) {
            return from_parts(&parts, request);
        }
        let host = &request.headers["host"];
        Answer::status(401).header("www-authenticate", &format!(r#"Bearer realm="http://{host}/token",service="test""#))
    });
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let name = fake.reference(":v1");
    let identity = RegistryAuth::IdentityToken("identity0".into());
    assert_eq!(content(&store.pull(&name, Some(&identity), |_| {}).await.unwrap()), "long");
    store.remove(&name, true, &|_| false).unwrap();
    for auth in [None, Some(password("ada", "secret"))] {
        assert_eq!(content(&store.pull(&name, auth.as_ref(), |_| {}).await.unwrap()), "long");
        store.remove(&name, true, &|_| false).unwrap();
    }
}

#[tokio::test]
async fn foreign_layers_are_fetched_from_their_urls_without_credentials() {
    let built = simple("foreign");
    let layer = Digest::of(&built.blobs[1]);
    let blob = built.blobs[1].clone();
    let stranger = Fake::start(move |request| match request.path.as_str() {
        "/open" => Answer::ok(&blob),
        _ => {
            let host = &request.headers["host"];
            Answer::status(401).header("www-authenticate", &format!(r#"Bearer realm="http://{host}/token""#))
        }
    });
    let mut manifest: serde_json::Value = serde_json::from_slice(&built.manifest).unwrap();
    manifest["layers"][1]["urls"] =
        ["closed", "open"].map(|path| format!("http://{}/{path}", stranger.address)).to_vec().into();
    let manifest = manifest.to_string().into_bytes();
    let mut parts = Fake::parts(&[&built], &[("v1", &manifest)]);
    parts.remove(&format!("/v2/app/blobs/{layer}"));
    let fake = Fake::start(move |request| match request.headers.get("authorization") {
        Some(_) => from_parts(&parts, request),
        None => Answer::status(401).header("www-authenticate", "Basic realm=x"),
    });
    let folder = tempfile::tempdir().unwrap();
    let auth = password("ada", "secret");
    let pulled = store(folder.path()).pull(&fake.reference(":v1"), Some(&auth), |_| {}).await.unwrap();
    assert_eq!(content(&pulled), "foreign");
    assert_eq!(*stranger.seen.lock().unwrap(), ["GET /closed ", "GET /open "]);
}

#[tokio::test]
async fn concurrent_pulls_of_one_image_download_each_blob_once() {
    let built = simple("shared");
    let parts = Fake::parts(&[&built], &[("v1", &built.manifest), ("v2", &built.manifest)]);
    let fake = Fake::start(move |request| from_parts(&parts, request));
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let names: Vec<_> = (0..8).map(|number| fake.reference(if number % 2 == 0 { ":v1" } else { ":v2" })).collect();
    let images = futures::future::join_all(names.iter().map(|name| pull(&store, name))).await;
    assert!(images.iter().all(|image| image.as_ref().unwrap().id.to_string() == built.id()));
    for blob in built.blobs.iter().chain([&built.config]) {
        assert_eq!(fake.count(&format!("/blobs/{}", Digest::of(blob))), 1);
    }
    assert_eq!(store.list()[0].repo_tags.len(), 2);
}

#[tokio::test]
async fn token_services_are_used_with_passwords_identity_tokens_or_anonymously() {
    let built = simple("token");
    let parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let fake = Fake::start(move |request| {
        let authorization = request.headers.get("authorization").map(String::as_str);
        // The credentials are `ada:secret`.
        let is_ada = authorization == Some("Basic YWRhOnNlY3JldA==");
        if request.path.starts_with("/token") {
            let refreshed = request.method == "POST"
                && request.body.contains("refresh_token=long-lived")
                && request.body.contains("grant_type=refresh_token");
            return match (is_ada || refreshed, request.method.as_str(), authorization) {
                (true, ..) => Answer::ok(br#"{"token":"good","expires_in":300}"#),
                // Anonymous clients get a token without access.
                (false, "GET", None) => Answer::ok(br#"{"token":"stranger"}"#),
                _ => Answer { status: 401, ..Answer::ok(br#"{"details":"incorrect username or password"}"#) },
            };
        }
        if authorization == Some("Bearer good") {
            return from_parts(&parts, request);
        }
        let host = &request.headers["host"];
        Answer::status(401).header("www-authenticate", &format!(r#"Bearer realm="http://{host}/token",service="test""#))
    });
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    let name = fake.reference(":v1");
    let registry = fake.address.to_string();
    for auth in [
        password("ada", "secret"),
        RegistryAuth::IdentityToken("long-lived".into()),
        RegistryAuth::RegistryToken("good".into()),
    ] {
        store.check_login(&registry, &auth).await.unwrap();
        assert_eq!(store.resolve(&name, Some(&auth)).await.unwrap().digest, built.digest());
        assert_eq!(content(&store.pull(&name, Some(&auth), |_| {}).await.unwrap()), "token");
        store.remove(&name, true, &|_| false).unwrap();
    }
    let error = refused(store.pull(&name, None, |_| {}).await);
    assert!(error.contains("wants authentication"), "{error}");
    for auth in [password("ada", "wrong"), RegistryAuth::IdentityToken("old".into())] {
        for error in
            [refused(store.pull(&name, Some(&auth), |_| {}).await), refused(store.check_login(&registry, &auth).await)]
        {
            assert!(error.contains("rejected the credentials (incorrect username or password)"), "{error}");
        }
    }
    let bad = RegistryAuth::RegistryToken("bad".into());
    assert!(refused(store.pull(&name, Some(&bad), |_| {}).await).contains("rejected the credentials"));
}

#[tokio::test]
async fn tokens_are_requested_only_for_the_repository_itself() {
    let built = simple("scoped");
    let mut parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let mirrored: Vec<_> = parts.iter().map(|(path, part)| (path.replace("/v2/", "/v2/hub/"), part.clone())).collect();
    parts.extend(mirrored);
    // Like ghcr.io, this registry names a placeholder in its first response, and gives no token that includes it.
    let fake = Fake::start(move |request| {
        if let Some((_, query)) = request.path.split_once("/token?") {
            let scopes: Vec<&str> = query.split('&').filter_map(|one| one.strip_prefix("scope=")).collect();
            return match scopes[..] {
                [] => Answer::ok(br#"{"token":"login"}"#),
                ["repository%3Aapp%3Apull"] => Answer::ok(br#"{"token":"app"}"#),
                ["repository%3Ahub%2Fapp%3Apull"] => Answer::ok(br#"{"token":"hub/app"}"#),
                _ => Answer { status: 403, ..Answer::ok(br#"{"errors":[{"code":"DENIED","message":"denied"}]}"#) },
            };
        }
        let rest = request.path.trim_start_matches("/v2/");
        let repository = rest.split_once("/manifests/").or(rest.split_once("/blobs/")).map(|(name, _)| name);
        let shown = request.headers.get("authorization").map_or("", String::as_str);
        if shown == format!("Bearer {}", repository.unwrap_or("login")) {
            return from_parts(&parts, request);
        }
        let (host, repository) = (&request.headers["host"], repository.unwrap_or("user/image"));
        let challenge =
            format!(r#"Bearer realm="http://{host}/token",service="test",scope="repository:{repository}:pull""#);
        Answer::status(401).header("www-authenticate", &challenge)
    });
    let folder = tempfile::tempdir().unwrap();
    let store = |path: &str| {
        let policy = RegistryPolicy { certificates: vec![folder.path().join("certs")], ..RegistryPolicy::default() };
        ImageStore::open(&folder.path().join(path), policy).unwrap()
    };
    let name = fake.reference(":v1");
    let direct = store("direct");
    assert_eq!(direct.resolve(&name, None).await.unwrap().digest, built.digest());
    assert_eq!(content(&pull(&direct, &name).await.unwrap()), "scoped");
    direct.check_login(&fake.address.to_string(), &password("ada", "secret")).await.unwrap();

    // A mirror can store the repository under another name, which only its challenge contains.
    let registry = Fake::start(|_| Answer::status(404));
    let certs = folder.path().join("certs").join(registry.address.to_string());
    std::fs::create_dir_all(&certs).unwrap();
    let hosts = format!("[host.\"http://{}/v2/hub\"]\noverride_path = true\n", fake.address);
    std::fs::write(certs.join("hosts.toml"), hosts).unwrap();
    assert_eq!(content(&pull(&store("mirrored"), &registry.reference(":v1")).await.unwrap()), "scoped");
}

#[tokio::test]
async fn an_unchanged_tag_costs_no_second_download_of_its_manifest() {
    let built = simple("counted");
    let (parts, digest) = (Fake::parts(&[&built], &[("v1", &built.manifest)]), built.digest());
    let fake = Fake::start(move |request| from_parts(&parts, request).header("docker-content-digest", &digest));
    let folder = tempfile::tempdir().unwrap();
    let (store, name) = (store(folder.path()), fake.reference(":v1"));
    for _ in 0..3 {
        let resolved = store.resolve(&name, None).await.unwrap();
        pull(&store, &resolved.pinned()).await.unwrap();
    }
    assert_eq!((fake.count("GET /v2/app/manifests/"), fake.count("HEAD /v2/app/manifests/v1")), (1, 3));
}

#[tokio::test]
async fn a_registry_behind_a_redirect_gets_a_token_without_the_password() {
    let built = simple("moved");
    let parts = Fake::parts(&[&built], &[("v1", &built.manifest)]);
    let target = Fake::start(move |request| {
        let shown = request.headers.get("authorization").map(String::as_str);
        let challenge = format!(r#"Bearer realm="http://{}/token",service="test""#, request.headers["host"]);
        match (request.path.starts_with("/token"), shown) {
            (true, None) => Answer::ok(br#"{"token":"guest"}"#),
            (false, Some("Bearer guest")) => from_parts(&parts, request),
            _ => Answer::status(401).header("www-authenticate", &challenge),
        }
    });
    let address = target.address;
    let front = Fake::start(move |request| match request.path.as_str() {
        "/v2/" => Answer::ok(b"{}"),
        path => Answer::status(307).header("location", &format!("http://{address}{path}")),
    });
    let (folder, login) = (tempfile::tempdir().unwrap(), password("ada", "secret"));
    let image = store(folder.path()).pull(&front.reference(":v1"), Some(&login), |_| {}).await.unwrap();
    assert_eq!(content(&image), "moved");
}
