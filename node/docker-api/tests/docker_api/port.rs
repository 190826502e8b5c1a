//! Tests that only clients with a certificate can use the port, and that it serves the Docker API and the daemon's own
//! calls.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rswarm_docker_api::Engine;
use rswarm_docker_api::tcp_listener::{Certificates, serve_port};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Creates the files of one side, signed by a new CA.
fn certificates(folder: &Path) -> Certificates {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, "ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key).unwrap();
    let issuer = Issuer::from_ca_cert_der(ca.der(), &key).unwrap();
    let own = KeyPair::generate().unwrap();
    let cert = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&own, &issuer).unwrap();
    let write = |name: &str, text: String| {
        let path = folder.join(name);
        fs::write(&path, text).unwrap();
        path
    };
    Certificates {
        ca: write("ca.pem", ca.pem()),
        cert: write("cert.pem", cert.pem()),
        key: write("key.pem", own.serialize_pem()),
    }
}

#[tokio::test]
async fn a_client_with_a_certificate_reaches_the_docker_api_and_the_daemon() {
    let (folder, foreign) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (ours, theirs) = (certificates(folder.path()), certificates(foreign.path()));
    let socket = folder.path().join("rswarm.sock");
    let (own, mut daemon) = tokio::sync::mpsc::channel(1);
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let engine = Engine::new(&socket, tasks.clone(), stop.clone());
    tasks.spawn(serve_port(engine, listener, Some(ours.guard().unwrap()), own));

    // Connect like the command line.
    let mut client = ours.dial("127.0.0.1", port).await.unwrap();
    client.write_all(b"ask").await.unwrap();
    let mut joined = daemon.recv().await.unwrap();
    let mut heard = [0; 3];
    joined.read_exact(&mut heard).await.unwrap();
    assert_eq!(&heard, b"ask");

    // Connect like Docker's clients.
    let url = format!("https://127.0.0.1:{port}/_ping");
    let curl = async |of: &Certificates| {
        let file = |path: &Path| path.display().to_string();
        let args = ["-sS", "--cacert", &file(&ours.ca), "--cert", &file(&of.cert), "--key", &file(&of.key), &url];
        tokio::process::Command::new("curl").args(args).output().await.unwrap()
    };
    let answered = curl(&ours).await;
    assert_eq!(answered.stdout, b"OK", "{answered:?}");
    let refused = curl(&theirs).await;
    assert!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");

    // Neither side trusts certificates of another CA.
    let error = theirs.dial("127.0.0.1", port).await.unwrap_err().to_string();
    assert!(error.contains("certificate"), "{error}");
    let error = Certificates { key: foreign.path().join("none"), ..theirs }.guard().map(drop).unwrap_err().to_string();
    assert!(error.starts_with("cannot read ") && error.ends_with("/none"), "{error}");
    stop.cancel();
    tasks.close();
    tasks.wait().await;
}
