//! Certificates for domains, from Pebble and with the name server Knot. Both run on the lab's client.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::PathBuf;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused, rswarm, words};
use serde_json::json;

/// Requests of an order, as Pebble names them. The authority has done each one when the leader dies, but the leader has
/// not got the answer.
const STEPS: [&str; 6] = ["sign-me-up", "order-plz", "authZ", "chalZ", "finalize-order", "certZ"];
/// Key of the external account and of the name server, in base64.
const KEY: &str = "dGhlIGtleSBvZiB0aGlzIHRlc3QgaGFzIDMzIGJ5dGVz";

struct Scene {
    cluster: Cluster,
    folder: tempfile::TempDir,
}

impl Scene {
    fn new() -> Self {
        let scene = Self { cluster: Cluster::new(3, 2), folder: tempfile::tempdir().unwrap() };
        scene.start_name_server();
        scene.start_authority();
        let (cluster, client) = (&scene.cluster, scene.cluster.lab.client().address());
        let dns = format!("server={client}\nzone=lab.test\nkey-name=acme\nkey={KEY}\nwait=0s\n");
        cluster.run(&format!("secret create dns {}", scene.write("dns", &dns)));
        cluster.run(&format!("secret create eab {}", scene.write("eab", &format!("customer:{KEY}"))));
        cluster.run(&format!(
            "swarm update --acme-directory https://ca.lab.test/dir --acme-ca {} --acme-eab eab --acme-email a@lab.test",
            scene.path("ca.crt").display()
        ));
        scene
    }

    fn start_name_server(&self) {
        let (client, folder) = (self.cluster.lab.client(), self.folder.path().display());
        let (own, w1, w2) = (client.address(), self.cluster.host("w1").address(), self.cluster.host("w2").address());
        let records = format!("ns A {own}\nca A {own}\nshop A {w1}\nalpn A {w2}\nwrong A {own}\n");
        let records = records + "_acme-challenge.alias CNAME proof\n*.any CNAME shop\n";
        self.write("lab.test.zone", &format!("$TTL 1\n@ SOA ns admin 1 60 60 60 1\n@ NS ns\n{records}"));
        let settings = format!(
            "server:\n  listen: {own}@53\n  rundir: {folder}\ndatabase:\n  storage: {folder}\n\
             key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {KEY}\n\
             acl:\n  - id: update\n    key: acme\n    action: update\n\
             zone:\n  - domain: lab.test\n    storage: {folder}\n    acl: update\n"
        );
        client.spawn("knot", &["knotd", "--config", &self.write("knot.conf", &settings)]).unwrap();
    }

    fn start_authority(&self) {
        let client = self.cluster.lab.client();
        self.make_certificate("ca");
        let settings = json!({"pebble": {
            "listenAddress": format!("{}:14000", client.address()),
            "managementListenAddress": format!("{}:15000", client.address()),
            "certificate": self.path("ca.crt"), "privateKey": self.path("ca.key"), "httpPort": 80, "tlsPort": 443,
            "externalAccountBindingRequired": true, "externalAccountMACKeys": {"customer": KEY},
        }});
        let (settings, address) = (self.write("pebble.json", &settings.to_string()), client.address());
        let line = format!(
            "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=20 PEBBLE_AUTHZREUSE=0 pebble -config {settings} -dnsserver {address}:53"
        );
        client.spawn("pebble", &line.split(' ').collect::<Vec<_>>()).unwrap();
        let gate = self.write("gate.py", include_str!("../acme/gate.py"));
        client.spawn("gate", &["python3", &gate, self.folder.path().to_str().unwrap()]).unwrap();
        let fetch = |url: &str| self.on_client(&format!("curl -fs --cacert {} {url}", self.path("ca.crt").display()));
        self.cluster.until("Pebble answers", || fetch("https://ca.lab.test/dir").is_some());
        self.cluster.until("Pebble has a root", || {
            fetch("https://ca.lab.test:15000/roots/0").map(|root| self.write("pebble.crt", &root)).is_some()
        });
    }

    /// Creates `NAME.crt` and `NAME.key` for `NAME.lab.test`.
    fn make_certificate(&self, name: &str) {
        let path = self.path(name).display().to_string();
        let line = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} -keyout {path}.key \
             -out {path}.crt -addext subjectAltName=DNS:{name}.lab.test -addext basicConstraints=critical,CA:FALSE"
        );
        self.on_client(&line).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Writes a file and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name).display().to_string()
    }

    fn on_client(&self, line: &str) -> Option<String> {
        let words = words(line);
        self.cluster.lab.client().exec(&words.iter().map(String::as_str).collect::<Vec<_>>()).unwrap().text().ok()
    }

    /// Returns whether a node serves a name with a certificate from the root in the file `root`.
    fn serves(&self, node: &str, name: &str, root: &str) -> bool {
        let (address, root) = (self.cluster.host(node).address(), self.path(root));
        let line =
            format!("curl -fs --max-time 20 --cacert {} --connect-to ::{address}: https://{name}/", root.display());
        self.on_client(&line).is_some()
    }

    fn await_all_serve(&self, name: &str, root: &str) {
        for node in self.cluster.names() {
            self.cluster.until(&format!("{node} serves {name}"), || self.serves(node, name, root));
        }
    }

    fn requests(&self, step: &str) -> usize {
        self.read("requests").lines().filter(|line| *line == step).count()
    }
}

/// The parts share one cluster, because five nodes take long to start.
#[test]
fn certificates_come_from_every_source_and_survive_their_leaders() {
    let scene = Scene::new();
    the_leader_dies_at_each_step_of_one_order(&scene);
    the_other_challenges_work(&scene);
    a_wrong_record_is_named_and_can_be_retried(&scene);
    private_names_and_own_certificates_need_no_authority(&scene);
    nodes_outside_the_constraint_serve_nothing(&scene);
}

fn the_leader_dies_at_each_step_of_one_order(scene: &Scene) {
    let cluster = &scene.cluster;
    STEPS.iter().for_each(|step| drop(scene.write(&format!("hold-{step}"), "")));
    let place = "--constraint node.hostname==w2 --stop-signal KILL";
    cluster.create(&format!("--detach --name shop {place} --domain shop.lab.test,tls=acme {BUSYBOX} {HTTPD}"));
    for step in STEPS {
        let held = format!("held-{step}");
        cluster.until(&format!("a leader has sent {step}"), || scene.path(&held).exists());
        let leader = cluster.names().map(|name| cluster.host(name)).find(|host| host.address() == scene.read(&held));
        leader.unwrap().sigkill_daemon().unwrap();
        leader.unwrap().start_daemon(&[]).unwrap();
    }
    scene.await_all_serve("shop.lab.test", "pebble.crt");
    assert_eq!(["order-plz", "chalZ", "finalize-order"].map(|step| scene.requests(step)), [1, 1, 1]);
    let listed = cluster.run("edge ls --format '{{.Domain}} {{.Service}} {{.State}} {{.Certificate}}'");
    assert_eq!(listed, "shop.lab.test shop Serving acme\n");
    let second = format!("service create --name second --domain shop.lab.test {BUSYBOX}");
    refused(cluster.manager(), &second).says(4, &["already belongs to service \"shop\""]);
}

fn the_other_challenges_work(scene: &Scene) {
    let cluster = &scene.cluster;
    let wildcard = "service update --domain-add *.any.lab.test,one.any.lab.test,tls=acme shop";
    cluster.run("swarm update --acme-challenge tls-alpn-01 --acme-dns dns");
    cluster.run("service update --domain-add alpn.lab.test,tls=acme shop");
    cluster.run(wildcard);
    // The commands have waited until all nodes have the certificates.
    for name in ["alpn.lab.test", "one.any.lab.test", "two.any.lab.test"] {
        assert!(scene.serves("w1", name, "pebble.crt"), "{name}");
    }
    assert_eq!(scene.requests("order-plz"), 3);
    // The wildcard's CNAME answers again, so the TXT record is gone.
    assert_eq!(scene.on_client("dig +short TXT _acme-challenge.any.lab.test").as_deref(), Some("shop.lab.test.\n"));
    cluster.run("service update --domain-add *.alias.lab.test,tls=acme shop");
    assert!(scene.serves("w1", "one.alias.lab.test", "pebble.crt"));
    assert_eq!(scene.on_client("dig +short TXT proof.lab.test").as_deref(), Some(""));
    refused(cluster.manager(), "secret rm dns").says(4, &["--acme-dns"]);
}

fn a_wrong_record_is_named_and_can_be_retried(scene: &Scene) {
    let (cluster, manager) = (&scene.cluster, scene.cluster.manager());
    cluster.run("swarm update --acme-challenge http-01");
    let said = refused(manager, "service update --domain-add wrong.lab.test,tls=acme shop");
    said.says(1, &["wrong.lab.test is not served: the authority cannot reach port 80", "the next attempt is in"]);
    let doctor = rswarm(manager, "doctor").stdout;
    let own = cluster.lab.client().address();
    assert!(doctor.contains(&format!("domain-unreachable: wrong.lab.test leads to {own}")), "{doctor}");
    assert!(doctor.contains("domain-certificate-missing") && !doctor.contains("shop.lab.test"), "{doctor}");

    let right = cluster.host("m2").address();
    let change = format!("server {own}\nzone lab.test\ndel wrong.lab.test A\nadd wrong.lab.test 1 A {right}\nsend\n");
    scene.on_client(&format!("nsupdate -y hmac-sha256:acme:{KEY} {}", scene.write("change", &change))).unwrap();
    // The automatic retry may have come first.
    let retry = rswarm(manager, "edge retry wrong.lab.test");
    assert!(retry.is_success() || retry.stderr.contains("no attempt"), "{}", retry.stderr);
    assert!(scene.serves("m2", "wrong.lab.test", "pebble.crt"));
}

fn private_names_and_own_certificates_need_no_authority(scene: &Scene) {
    let (cluster, orders) = (&scene.cluster, scene.requests("order-plz"));
    scene.write("edge.crt", &cluster.run("edge ca"));
    assert_ne!(scene.read("edge.crt").trim(), cluster.run("ca").trim());
    scene.make_certificate("own");
    scene.write("own.pem", &(scene.read("own.crt") + &scene.read("own.key")));
    let file = format!(
        "services:\n  web:\n    image: {BUSYBOX}\n    command: {HTTPD}\n    stop_signal: KILL\n    \
         deploy: {{update_config: {{monitor: 300ms}}}}\n    \
         x-rswarm: {{domain: [db.internal, {{name: own.lab.test, tls: pair}}]}}\nsecrets: {{pair: {{file: own.pem}}}}\n"
    );
    cluster.run(&format!("stack deploy --resolve-image never -c {} app", scene.write("compose.yml", &file)));
    scene.await_all_serve("db.internal", "edge.crt");
    scene.await_all_serve("own.lab.test", "own.crt");
    assert_eq!(scene.requests("order-plz"), orders);
}

fn nodes_outside_the_constraint_serve_nothing(scene: &Scene) {
    let cluster = &scene.cluster;
    cluster.run("swarm update --edge-constraint node.hostname!=w2");
    // Docker's client knows neither the settings nor the domains, and must not lose them.
    for line in ["swarm update --task-history-limit 3", "service update --detach --label-add a=b shop"] {
        let docker = ["docker", "--host", "unix:///run/rswarm/docker.sock"].into_iter().chain(line.split(' '));
        cluster.manager().exec(&docker.collect::<Vec<_>>()).unwrap().text().unwrap();
    }
    cluster.until("w2 has no edge", || !scene.serves("w2", "shop.lab.test", "pebble.crt"));
    assert!(scene.serves("w1", "shop.lab.test", "pebble.crt"));
    let states = must(cluster.manager(), "edge ls --format {{.State}}");
    assert_eq!(states, "Serving\n".repeat(8));
}
