//! The dashboard's domain on real hosts: browsers sign in with a password or through a real OIDC provider, and clients
//! with tokens reach both APIs through the edge.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use nix::sys::signal::Signal;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, refused};
use rswarm_lab::{Host, Process};
use serde_json::{Value, json};

const SITE: &str = "https://ui.test";
const ISSUER: &str = "http://127.0.0.1:9000";
const PASSWORD: &str = "correct horse";

/// curl on the manager, with its own cookies.
struct Browser<'a> {
    host: &'a Host,
    jar: String,
}

#[derive(Debug)]
struct Answer {
    status: u16,
    location: String,
    body: String,
}

/// Returns the path of a file that the test and the host can both use.
fn file(host: &Host, name: &str) -> String {
    host.log(name).display().to_string()
}

fn shell(host: &Host, line: &str) -> anyhow::Result<String> {
    host.exec(&["sh", "-c", line])?.text()
}

impl<'a> Browser<'a> {
    fn new(host: &'a Host, name: &str) -> Self {
        Self { host, jar: file(host, &format!("cookies-{name}")) }
    }

    /// The status is 0 if there was no answer.
    fn send(&self, url: &str, more: &[&str]) -> Answer {
        let (root, jar) = (file(self.host, "root"), self.jar.as_str());
        let line =
            ["curl", "-sS", "--cacert", &root, "-b", jar, "-c", jar, "-w", "\n%{http_code} %{redirect_url}", url];
        let output = self.host.exec(&[&line[..], more].concat()).unwrap();
        eprint!("{}", output.stderr);
        let (body, last) = output.stdout.rsplit_once('\n').unwrap();
        let (status, location) = last.split_once(' ').unwrap();
        Answer { status: status.parse().unwrap(), location: location.into(), body: body.into() }
    }

    fn get(&self, path: &str) -> Answer {
        self.send(&format!("{SITE}{path}"), &[])
    }

    fn post(&self, origin: &str, path: &str, body: &Value) -> Answer {
        let (origin, body) = (format!("Origin: {origin}"), body.to_string());
        self.send(&format!("{SITE}{path}"), &["-H", &origin, "-H", "Content-Type: application/json", "-d", &body])
    }

    fn sign_in(&self, user: &str, password: &str) -> Answer {
        self.post(SITE, "/auth/password", &json!({"user": user, "password": password}))
    }

    /// Returns a token for the command line, if the browser has a valid session.
    fn token(&self) -> Option<String> {
        let answer: Value = serde_json::from_str(&self.post(SITE, "/auth/token", &json!({})).body).ok()?;
        Some(answer["token"].as_str()?.to_owned())
    }

    /// Visits the provider, and returns the URL to which it sends the browser back.
    fn visit_provider(&self, user: &str, change: fn(String) -> String) -> String {
        let mut url = change(format!("{}&login_hint={user}", self.get("/auth/oidc?next=/nodes").location));
        while url.starts_with(ISSUER) {
            url = self.send(&url, &[]).location;
        }
        assert!(url.starts_with(&format!("{SITE}/auth/callback?code=")), "{url}");
        url
    }

    /// Returns the problem that the form shows.
    fn problem(&self) -> String {
        serde_json::from_str::<Value>(&self.get("/auth/options").body).unwrap()["problem"].as_str().unwrap().into()
    }
}

/// Runs the command line with a token through the domain.
fn remote(host: &Host, token: &str, line: &str) -> anyhow::Result<String> {
    shell(host, &format!("SSL_CERT_FILE={} RSWARM_TOKEN={token} rswarm -H {SITE} {line}", file(host, "root")))
}

fn dashboards(host: &Host) -> Vec<Process> {
    let is_it = |process: &Process| {
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        line.split('\0').nth(1) == Some("dashboard")
    };
    host.container_processes("rswarm").into_iter().filter(is_it).collect()
}

#[test]
fn users_sign_in_at_the_dashboards_domain() {
    let cluster = Cluster::new(1, 1);
    let m1 = cluster.host("m1");
    let provider = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/dashboard/tests/provider.js");
    let provider = provider.to_str().unwrap();
    m1.spawn("provider", &["node", provider, "9000", &format!("{SITE}/auth/callback"), "s:e cret"]).unwrap();
    shell(m1, &format!("echo '{} ui.test' >> /etc/hosts", m1.address())).unwrap();
    cluster.run("swarm update --ui-domain ui.test");
    std::fs::write(file(m1, "root"), cluster.run("edge ca")).unwrap();
    let browser = Browser::new(m1, "ops");
    cluster.until("the domain answers", || browser.get("/auth/options").status == 200);

    only_managers_serve_the_name(&cluster);
    let token = a_password_gives_a_session(m1, &browser);
    both_apis_answer_to_a_token(&cluster, &token);
    the_provider_names_the_user(&cluster);
    a_viewer_changes_only_their_own_password(m1);
    guesses_are_slowed_down(m1);
    the_process_has_no_rights_and_is_replaced(&cluster, &browser);

    assert_eq!(browser.post("https://shop.ui.test", "/auth/sign-out", &json!({})).status, 403);
    let jar = std::fs::read(&browser.jar).unwrap();
    assert_eq!(browser.post(SITE, "/auth/sign-out", &json!({})).status, 200);
    std::fs::write(&browser.jar, jar).unwrap();
    assert_eq!(browser.token(), None, "a copy of the cookie must not outlive the session");
    let audit = cluster.run("audit");
    assert!(audit.contains("user.sign-in") && audit.contains("user.sign-out") && !audit.contains("horse"), "{audit}");

    cluster.run("swarm update --ui-domain ''");
    cluster.until("the process ends", || dashboards(m1).is_empty());
}

fn only_managers_serve_the_name(cluster: &Cluster) {
    let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
    let spy = refused(m1, &format!("service create --name spy --domain ui.test/api {BUSYBOX}"));
    assert!(spy.text.contains("belongs to the dashboard"), "{}", spy.text);
    cluster.create(&format!("--name web --constraint node.hostname==m1 --domain *.test:80,tls=off {BUSYBOX} {HTTPD}"));
    let (browser, to_worker) = (Browser::new(m1, "lost"), format!("::{}:", w1.address()));
    let through_worker = |url: &str| browser.send(url, &["--connect-to", &to_worker]).status;
    cluster.until("the worker serves the wildcard", || through_worker("http://shop.test/") == 200);
    assert_eq!((through_worker("http://ui.test/"), through_worker(SITE)), (503, 0));
    assert_eq!(browser.send("http://ui.test/nodes", &[]).location, format!("{SITE}/nodes"));
    assert!(dashboards(w1).is_empty());
}

fn a_password_gives_a_session(m1: &Host, browser: &Browser<'_>) -> String {
    shell(m1, &format!("echo '{PASSWORD}' | rswarm user create --role admin --password-stdin ops")).unwrap();
    let foreign = browser.post("https://shop.test", "/auth/password", &json!({"user": "ops", "password": PASSWORD}));
    assert_eq!(foreign.status, 403);
    let (wrong, unknown) = (browser.sign_in("ops", "wrong horse"), browser.sign_in("nobody", PASSWORD));
    assert_eq!((wrong.status, &wrong.body), (401, &unknown.body));
    assert_eq!(browser.token(), None);
    assert_eq!(browser.sign_in("ops", PASSWORD).status, 200);
    assert_eq!(browser.get("/auth/cli").status, 200);
    browser.token().unwrap()
}

fn both_apis_answer_to_a_token(cluster: &Cluster, token: &str) {
    let (m1, container) = (cluster.host("m1"), cluster.container("m1", "web").unwrap());
    assert!(remote(m1, token, "service ls").unwrap().contains("web"));
    assert!(remote(m1, "rswarm_wrong", "service ls").is_err());
    assert_eq!(remote(m1, token, &format!("exec {container} echo stream")).unwrap().trim(), "stream");
    let client =
        format!("{}; SSL_CERT_FILE={} RSWARM_TOKEN={token} rswarm", crate::laptop::use_client(), file(m1, "root"));
    assert_eq!(shell(m1, &format!("{client} -H {SITE} exec {container} echo client")).unwrap().trim(), "client");

    assert_eq!(Browser::new(m1, "ops").get("/v1.43/services").status, 401, "a cookie must not open Docker's API");
    let config = file(m1, "docker");
    std::fs::create_dir(&config).unwrap();
    let headers = json!({"HttpHeaders": {"Authorization": format!("Bearer {token}")}});
    std::fs::write(format!("{config}/config.json"), headers.to_string()).unwrap();
    let docker = format!("docker --config {config} --tlsverify --tlscacert {} -H tcp://ui.test:443", file(m1, "root"));
    assert!(shell(m1, &format!("{docker} service ls")).unwrap().contains("web"));
    assert_eq!(shell(m1, &format!("echo upgrade | {docker} exec -i {container} cat")).unwrap().trim(), "upgrade");
}

fn the_provider_names_the_user(cluster: &Cluster) {
    let m1 = cluster.host("m1");
    cluster.until("the provider runs (it needs `npm ci` in node/dashboard/)", || {
        m1.curl(&format!("{ISSUER}/jwks")).is_ok()
    });
    let settings =
        format!("--oidc-issuer {ISSUER} --oidc-client-id rswarm --oidc-client-secret oidc --oidc-scope groups");
    assert!(refused(m1, &format!("swarm update {settings}")).text.contains("must name a secret"));
    shell(m1, "echo 's:e cret' | rswarm secret create oidc -").unwrap();
    cluster.run(&format!("swarm update {settings}"));
    assert!(refused(m1, "secret rm oidc").text.contains("--oidc-client-secret"));
    cluster.run("role grant --group shop-team viewer");

    let (ann, other) = (Browser::new(m1, "ann"), Browser::new(m1, "other"));
    let callback = ann.visit_provider("ann", |url| url);
    other.send(&callback, &[]);
    assert!(other.problem().contains("another browser") && other.token().is_none());
    assert_eq!(ann.send(&callback, &[]).location, format!("{SITE}/nodes"));
    let caller = remote(m1, &ann.token().unwrap(), "whoami").unwrap();
    assert!(caller.contains("ann.name") && caller.contains("viewer"), "{caller}");
    let said = shell(m1, "rswarm user rm ann.name 2>&1").unwrap();
    assert!(said.contains("through the groups [\"shop-team\"]") && ann.token().is_none(), "{said}");

    let fails = |user: &str, change: fn(String) -> String, reason: &str| {
        let browser = Browser::new(m1, user);
        browser.send(&browser.visit_provider(user, change), &[]);
        let problem = browser.problem();
        assert!(problem.contains(reason) && browser.token().is_none(), "{user}: {problem}");
    };
    fails("wrong-issuer", |url| url, "has the issuer");
    fails("wrong-audience", |url| url, "another audience");
    fails("expired", |url| url, "has expired");
    fails("wrong-nonce", |url| url.replace("&nonce=", "&nonce=x"), "the nonce of another sign-in");
    fails("stranger", |url| url, "has no role");
}

fn a_viewer_changes_only_their_own_password(m1: &Host) {
    shell(m1, &format!("echo '{PASSWORD}' | rswarm user create --role viewer --password-stdin guest")).unwrap();
    let browser = Browser::new(m1, "guest");
    browser.sign_in("guest", PASSWORD);
    let token = browser.token().unwrap();
    let change = |user, current| {
        remote(m1, &token, &format!("user passwd --password-stdin {user} <<E\n{current}\nanother horse\nE"))
    };
    assert!(change("", "wrong horse").is_err() && change("ops", PASSWORD).is_err());
    change("", PASSWORD).unwrap();
    assert_eq!(browser.token(), None);
    assert_eq!([PASSWORD, "another horse"].map(|password| browser.sign_in("guest", password).status), [401, 200]);
}

fn guesses_are_slowed_down(m1: &Host) {
    let browser = Browser::new(m1, "guesses");
    let refusal = (0..100).map(|_| browser.sign_in("root", "wrong horse")).find(|answer| answer.status != 401).unwrap();
    assert!(refusal.status == 429 && refusal.body.contains("try again in"), "{refusal:?}");
    assert_eq!(browser.sign_in("ops", PASSWORD).status, 200);
}

fn the_process_has_no_rights_and_is_replaced(cluster: &Cluster, browser: &Browser<'_>) {
    let m1 = cluster.host("m1");
    let first = dashboards(m1)[0];
    let read = |name: &str| std::fs::read_to_string(format!("/proc/{}/{name}", first.pid)).unwrap();
    for line in ["Uid:\t65531\t65531\t65531", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
        assert!(read("status").contains(line), "{line}: {}", read("status"));
    }
    assert!(!read("net/dev").contains("eth0") && !Path::new(&format!("/proc/{}/root/run", first.pid)).exists());

    first.signal(Signal::SIGKILL).unwrap();
    cluster.until("another process answers", || !first.is_alive() && browser.token().is_some());
    let second = dashboards(m1)[0];
    m1.restart().unwrap();
    cluster.until("the session outlives the daemon", || !second.is_alive() && browser.token().is_some());
}
