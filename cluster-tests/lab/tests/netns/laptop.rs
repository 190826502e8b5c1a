//! The program without the daemon, as people use it on macOS.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use rswarm_lab::cluster::Cluster;
use rswarm_lab::{self as lab, Host, Lab, ssh};

use crate::node_add::{installed, says, sh};
use crate::scripts;

/// Script that serves a registry with a password.
const REGISTRY: &str = "cd /run/lab; htpasswd -Bbc users ada sesame
echo '{version: 0.1, storage: inmemory, http: {addr: \"127.0.0.1:5000\"}, auth: {htpasswd: {realm: lab, path: users}}}' > registry.yml
exec docker-registry serve registry.yml";

/// Returns a shell line after which `rswarm` is the client.
pub fn use_client() -> String {
    format!("unset RSWARM_HOST; PATH='{}':$PATH", lab::client_folder().unwrap().display())
}

fn run_script(host: &Host, name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name);
    let setup = format!("{}; export BUSYBOX='{}'", use_client(), lab::image("busybox").unwrap().display());
    if let Some(difference) = scripts::run(host, &setup, &path) {
        panic!("{difference}");
    }
}

#[test]
fn a_client_installs_a_node_from_a_file_and_deploys_to_it() {
    let lab = Lab::builder().hosts(["m1"]).build().unwrap();
    let (m1, laptop) = (lab.host("m1"), lab.client());
    ssh::serve(&[laptop, m1]).unwrap();
    let client = |line: &str| sh(laptop, &format!("{}; HOME=/run/lab/home rswarm {line}", use_client()));
    let program = "--program /run/lab/bin/rswarm";
    for (line, texts) in [
        ("service ls", ["only a client", "rswarm context create"]),
        ("daemon", ["\"rswarm daemon\" needs", "rswarm context create"]),
        ("daemon --validate --label a=b", ["\"rswarm daemon\" needs", "only a client"]),
        ("import --from daemon.json", ["import --from FILE", "on the node"]),
        ("node add --init m1", ["--program is missing", "Linux package"]),
        (&format!("node add --init {program} localhost"), ["localhost", "name a Linux machine"]),
        ("node add --init --program \"$(command -v rswarm)\" m1", ["no host was changed", "is only a client"]),
    ] {
        says(&client(line), false, &texts);
    }
    assert_eq!(installed(m1), "rswarm* /etc/systemd/system/rswarm.*");

    says(&client(&format!("node add --init {program} m1")), true, &["Node m1 is ready as a manager"]);
    says(&client("-H ssh://m1 node upgrade"), false, &["--program is missing"]);
    says(&client(&format!("-H ssh://m1 node upgrade {program}")), true, &["Node m1 already runs"]);
    m1.spawn("registry", &["sh", "-ec", REGISTRY]).unwrap();
    run_script(laptop, "netns/laptop.sh");
}

#[test]
fn a_client_uses_contexts_and_builds_like_the_full_program() {
    let cluster = Cluster::new(1, 0);
    run_script(cluster.manager(), "scripts/other_machines_by_context.sh");
    run_script(cluster.manager(), "scripts/builds.sh");
}
