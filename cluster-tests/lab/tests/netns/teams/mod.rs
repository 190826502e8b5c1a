//! Tokens and roles in a real cluster: what each role gets through the daemon's own API and through Docker's, what a
//! deployer cannot do, the read-only socket, and the audit log.
#![expect(clippy::unwrap_used, reason = "tests")]

mod ci;
mod commands;
mod copies;
mod docker;
mod files;
mod grpc;
mod previews;
mod scopes;
mod story;

use std::collections::BTreeSet;
use std::path::PathBuf;

use prost::Message as _;
use rswarm_api::caller::{AUTHOR_KEY, LIMIT_KEY, READ_ONLY, TEAM_SOCKET};
use rswarm_api::pb;
use rswarm_api::pb::change_access_request::{Allow, Change, CreateToken};
use rswarm_client::{Behalf, Daemon, now_ns, socket_channel, token};
use rswarm_lab::cluster::{BUSYBOX, Cluster, must, rswarm, start, words};
use rswarm_lab::{Host, Output};
use rswarm_types::access::{AccessRole, Grant};
use tokio::runtime::Runtime;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use self::docker::ask;
use self::grpc::{Call, calls};

/// A value that no viewer may get, and its base64.
const PLANTED: [&str; 2] = ["planted-password", "cGxhbnRlZC1wYXNzd29yZA"];
const SHOP: &str = "--label com.docker.stack.namespace=shop";
const BLOG: &str = "--label com.docker.stack.namespace=blog";

/// Calls for viewers. All calls that these lists do not name are for admins.
const FOR_VIEWERS: [(&str, &str); 2] = [
    (
        "ControlApi",
        "GetCluster WatchCluster Events ListTroubles Diagnose GetLoad ListIncidents ListNodes GetNode ListNetworks GetNetwork \
         ListPayloads GetPayload ListServices GetService WatchService Logs ListTasks GetTask ExplainTasks Enter \
         ListClusterVolumes GetClusterVolume FindImage ListDomains EdgeLogs GetEdgeRoot GetCaller ListAccess ReadAudit \
         GetStackHistory PlanLoss",
    ),
    (
        "NodeApi",
        "Info Containers InspectContainer ContainerLogs Enter Events ListImages ListVolumes GetVolume ListNetworks \
         GetNetwork",
    ),
];
const FOR_DEPLOYERS: [(&str, &str); 2] = [
    (
        "ControlApi",
        "CreateNetwork RemoveNetwork CreatePayload UpdatePayload RemovePayload CreateService UpdateService PlanService \
         PromoteService RemoveService DeployStack EditStack PlanStack RemoveStack RollBackStack PlanStackRollback GetStackHome \
         GetStackData GetStackSource FollowStack GetFollow ResolveStackImage GetTags ChangeStackKeys",
    ),
    ("NodeApi", "ResolveImage"),
];
/// Calls that no role decides about. `sign_in.rs` and `follow.rs` test them.
const OF_SIGN_IN: [&str; 5] = ["SendWebhook", "GetSignInOptions", "SignIn", "SignOut", "ChangePassword"];
/// Calls that would change the cluster or contact Docker Hub, even with an empty request.
const NOT_TRIED_BY_ADMINS: [&str; 4] = ["Leave", "ChangeRoot", "SearchImages", "CheckLogin"];

/// Requests of Docker's API that change nothing. Viewers of `shop` may send them to the node with the containers.
const DOCKER_READS: [&str; 20] = [
    "/version",
    "/info",
    "/swarm",
    "/nodes",
    "/nodes/w1",
    "/services",
    "/services/shop_web",
    "/services/shop_web/logs?stdout=1",
    "/tasks",
    "/tasks/shop_web.1",
    "/networks",
    "/networks/shop_net?verbose=1",
    "/secrets",
    "/configs",
    "/configs/shop_page",
    "/volumes",
    "/images/json",
    "/containers/json?all=1",
    "/containers/shop_web.1/json",
    "/containers/shop_web.1/logs?stdout=1",
];
const DOCKER_FOR_DEPLOYERS: [&str; 9] = [
    r#"POST /services/create {"Name":"shop_new","TaskTemplate":{"ContainerSpec":{"Image":"busybox:1.35"}}}"#,
    "POST /services/shop_web/update?version=1&rollback=previous {}",
    "DELETE /services/shop_web",
    r#"POST /networks/create {"Name":"shop_new","Driver":"overlay"}"#,
    r#"POST /secrets/create {"Name":"shop_new","Data":"YQ=="}"#,
    "DELETE /configs/shop_page",
    r#"POST /containers/shop_web.1/exec {"Cmd":["true"]}"#,
    "GET /containers/shop_web.1/archive?path=/etc",
    "GET /containers/shop_web.1/top",
];
const DOCKER_FOR_ADMINS: [&str; 25] = [
    "GET /swarm/unlockkey",
    "POST /swarm/leave?force=1",
    "DELETE /nodes/w1",
    "GET /system/df",
    r#"POST /containers/create {"Image":"busybox:1.35"}"#,
    "POST /containers/prune",
    "POST /containers/shop_web.1/start",
    "POST /containers/shop_web.1/stop",
    "POST /containers/shop_web.1/restart",
    "POST /containers/shop_web.1/kill",
    "POST /containers/shop_web.1/pause",
    "POST /containers/shop_web.1/rename?name=other",
    "DELETE /containers/shop_web.1",
    "GET /containers/shop_web.1/export",
    "GET /containers/shop_web.1/changes",
    "POST /commit?container=shop_web.1",
    "GET /images/busybox:1.35/get",
    "POST /images/busybox:1.35/tag?repo=other",
    "DELETE /images/busybox:1.35",
    "POST /images/prune",
    r#"POST /volumes/create {"Name":"shop_new"}"#,
    "POST /volumes/prune",
    r#"POST /networks/create {"Name":"shop_new","Driver":"bridge"}"#,
    "POST /networks/prune",
    "POST /build",
];

/// Flags of a service that a deployer may not use, and a word of the refusal.
const BEYOND_THE_STACK: [(&str, &str); 17] = [
    ("--mount type=volume,src=blog_data,dst=/data", "blog_data"),
    (
        "--mount type=volume,src=shop_data,dst=/data,volume-opt=o=bind,volume-opt=type=none,volume-opt=device=/srv",
        "shop_data",
    ),
    ("--mount type=bind,src=/srv,dst=/data", "--bind"),
    ("--cap-add SYS_ADMIN", "--cap"),
    ("--device /dev/fuse", "--device"),
    ("--sysctl net.ipv4.ip_forward=1", "--sysctl"),
    ("--userns host", "--security-opt"),
    ("--oom-score-adj=-500", "--security-opt"),
    ("--ulimit memlock=1", "--ulimit"),
    ("--network host", "host"),
    ("--network blog_net", "blog_net"),
    ("--secret blog_key", "blog_key"),
    ("--publish 8080:80", "--port"),
    ("--domain blog.test:80", "--domain"),
    ("--label traefik.http.routers.shop_a.rule=Host(`blog.test`)", "--domain"),
    ("--log-driver syslog", "--log-driver"),
    ("--constraint node.role==manager", "--managers"),
];

/// A cluster with the stacks `shop` and `blog` and the container `box`, all on `w1`, which may read the cluster's state.
struct Team {
    cluster: Cluster,
    runtime: Runtime,
}

#[test]
fn tokens_have_only_their_roles_and_the_audit_log_names_them() {
    let team = Team::new();
    team.every_call_needs_its_role();
    team.the_second_socket_needs_a_token();
    team.viewers_get_no_values_and_no_other_stack();
    team.dockers_api_follows_the_roles();
    team.a_deployer_stays_in_its_stack();
    team.removing_a_token_ends_its_streams();
    team.a_client_cannot_choose_its_name();
    team.a_change_on_a_node_is_in_the_audit_log();
    team.one_file_suits_admins_and_deployers();
    team.the_read_only_socket_only_reads();
    team.commands_manage_users_tokens_and_allowances();
    team.ui_serves_the_dashboard_until_it_is_stopped();
    team.a_dying_leader_loses_no_entry();
}

fn socket(host: &Host, name: &str) -> PathBuf {
    host.socket().with_file_name(name)
}

fn bearer(token: &str) -> MetadataMap {
    Behalf { token: Some(token.to_owned()), ..Behalf::default() }.metadata()
}

/// Script that runs a command with the token in Docker's configuration. Clients before 27.1 have no variable for it.
const WITH_HEADER: &str = r#"
export DOCKER_CONFIG="$(mktemp -d -p /run)"
printf '{"HttpHeaders": {"Authorization": "Bearer %s"}}' "$RSWARM_TOKEN" > "$DOCKER_CONFIG/config.json"
exec "$@"
"#;

/// Returns the environment in which `rswarm` and `docker` use a token.
fn variables(token: &str) -> Vec<String> {
    vec![
        "env".to_owned(),
        format!("RSWARM_TOKEN={token}"),
        "DOCKER_HOST=unix:///run/rswarm/docker.sock".to_owned(),
        "sh".to_owned(),
        "-ec".to_owned(),
        WITH_HEADER.to_owned(),
        "sh".to_owned(),
    ]
}

fn run(host: &Host, token: &str, line: &str) -> Output {
    let all = [variables(token), words(line)].concat();
    host.exec(&all.iter().map(String::as_str).collect::<Vec<_>>()).unwrap()
}

fn sh(host: &Host, line: &str) -> String {
    host.exec_and_await(&["sh", "-c", line]).unwrap().text().unwrap()
}

fn least_role(call: &Call) -> AccessRole {
    let is_in = |lists: [(&str, &str); 2]| {
        lists.iter().any(|(service, names)| *service == call.service && names.split(' ').any(|name| name == call.name))
    };
    match (is_in(FOR_VIEWERS), is_in(FOR_DEPLOYERS)) {
        (true, _) => AccessRole::Viewer,
        (_, true) => AccessRole::Deployer,
        _ => AccessRole::Admin,
    }
}

fn is_planted(text: &str) -> bool {
    PLANTED.iter().any(|word| text.contains(word))
}

/// Returns the query for all events until now.
fn past_events() -> String {
    let now = now_ns();
    format!("/events?since=1&until={}.{:09}", now / 1_000_000_000, now % 1_000_000_000)
}

impl Team {
    fn new() -> Self {
        let team = Self { cluster: Cluster::new(3, 1), runtime: Runtime::new().unwrap() };
        let (cluster, password) = (&team.cluster, PLANTED[0]);
        let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
        must(m1, "node update --control read w1");
        // Only an admin can create the root, which everybody may read afterwards.
        must(m1, "edge ca");
        must(m1, &format!("network create --driver overlay {SHOP} shop_net"));
        must(m1, &format!("network create --driver overlay {BLOG} blog_net"));
        sh(m1, &format!("printf {password} | rswarm config create {SHOP} shop_page -"));
        sh(m1, &format!("printf {password} | rswarm secret create {BLOG} blog_key -"));
        let program = format!("--env KEY={password} {BUSYBOX} sh -c 'echo hello; sleep 1000; true' {password}");
        let place = "--constraint node.role==worker --stop-grace-period 1s";
        cluster.create(&format!("--name shop_web {SHOP} --network shop_net {place} {program}"));
        // The label of a container must not move it into another stack.
        cluster.create(&format!(
            "--name blog_web {BLOG} --container-label com.docker.stack.namespace=shop {place} {program}"
        ));
        must(w1, &format!("run --detach --name box {program}"));
        must(m1, &format!("exec shop_web.1 true {password}"));
        // The lab has no registry.
        let add = vec![pb::Allowed { kind: "image".into(), value: "busybox".into() }];
        team.change(Change::Allow(Allow { stack: "shop".into(), add, remove: Vec::new() }));
        team
    }

    fn change(&self, change: Change) {
        self.runtime.block_on(async {
            let daemon = Daemon::new(socket_channel(&self.cluster.manager().socket()));
            let request = pb::ChangeAccessRequest { change: Some(change) };
            daemon.change(request, |mut c, r| async move { c.change_access(r).await }).await.unwrap();
        });
    }

    fn token(&self, name: &str, grant: &str) -> String {
        let token = token::generate().unwrap();
        let (hash, grants) = (token::hash(&token).to_vec().into(), vec![grant.to_owned()]);
        self.change(Change::CreateToken(CreateToken { name: name.into(), hash, grants, lifetime_ms: 0 }));
        token
    }

    fn send(&self, call: &Call, socket: PathBuf, metadata: MetadataMap, name: &str) -> Result<String, Status> {
        self.runtime.block_on(call.send(&socket, metadata, pb::Ref { name: name.into() }.encode_to_vec()))
    }

    /// Returns the audit log of a manager as `KIND:NAME CLIENT ACTION OBJECT`, without refusals.
    fn audit(&self, host: &Host) -> Result<Vec<String>, Status> {
        self.runtime.block_on(async {
            let mut control = Daemon::new(socket_channel(&host.socket())).control();
            let mut batches = control.read_audit(pb::AuditRequest::default()).await?.into_inner();
            let mut lines = Vec::new();
            while let Some(batch) = batches.message().await? {
                for entry in batch.entries.into_iter().filter(|entry| entry.refusal.is_empty()) {
                    let pb::Author { kind, name, client, .. } = entry.author.unwrap();
                    lines.push(format!("{kind}:{name} {client} {} {}", entry.action, entry.object));
                }
            }
            Ok(lines)
        })
    }

    #[track_caller]
    fn has_entry(&self, start: &str) {
        let lines = self.audit(self.cluster.host("m1")).unwrap();
        assert!(lines.iter().any(|line| line.starts_with(start)), "{start:?} is not in:\n{}", lines.join("\n"));
    }

    fn every_call_needs_its_role(&self) {
        let (m1, mut wrong) = (self.cluster.host("m1"), Vec::new());
        for (text, name) in [("viewer", "rswarm.sock"), ("deployer", TEAM_SOCKET), ("admin", TEAM_SOCKET)] {
            let (token, role) = (self.token(&format!("all-{text}"), text), text.parse::<Grant>().unwrap().role);
            for call in calls().iter().filter(|call| !OF_SIGN_IN.contains(&call.name)) {
                let least = least_role(call);
                // An empty request names no stack, so only an admin could make it.
                let needs_stack =
                    (role, least, call.service) == (AccessRole::Deployer, AccessRole::Deployer, "ControlApi");
                if needs_stack || (role == AccessRole::Admin && NOT_TRIED_BY_ADMINS.contains(&call.name)) {
                    continue;
                }
                let status = self.send(call, socket(m1, name), bearer(&token), "").err();
                let code = status.as_ref().map(Status::code);
                if (code == Some(Code::PermissionDenied)) != (role < least) || code == Some(Code::Unauthenticated) {
                    wrong.push(format!("{text}: {}/{}: {status:?}", call.service, call.name));
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        self.has_entry("token:all-admin rswarm cluster.backup");

        let admin = self.token("on-worker", "admin");
        let refused = run(self.cluster.host("w1"), &admin, "rswarm service rm shop_web");
        assert!(refused.stderr.contains("is a worker and may not"), "the node's rights count too: {refused:?}");
    }

    fn the_second_socket_needs_a_token(&self) {
        let m1 = self.cluster.host("m1");
        let mut claims_limit = MetadataMap::new();
        claims_limit.insert(LIMIT_KEY, MetadataValue::from_static(READ_ONLY));
        let callers =
            [(TEAM_SOCKET, MetadataMap::new()), (TEAM_SOCKET, claims_limit), ("rswarm.sock", bearer("rswarm_unknown"))];
        for (name, metadata) in callers {
            for call in calls().iter().filter(|call| !OF_SIGN_IN[..3].contains(&call.name)) {
                let code = self.send(call, socket(m1, name), metadata.clone(), "").err().map(|status| status.code());
                assert_eq!(code, Some(Code::Unauthenticated), "{name}: {}/{}", call.service, call.name);
            }
        }
        assert_eq!(ask(&socket(m1, "docker.sock"), "rswarm_unknown", "GET /containers/json").0, 401);
    }

    fn viewers_get_no_values_and_no_other_stack(&self) {
        let w1 = self.cluster.host("w1");
        let everything = |token: &str| {
            let mut answers = Vec::new();
            let is_read = |call: &&Call| least_role(call) == AccessRole::Viewer && call.name != "Diagnose";
            for call in calls().iter().filter(is_read) {
                let names: &[&str] =
                    if call.takes_name { &["shop_web", "shop_web.1", "blog_web.1", "box"] } else { &[""] };
                for name in names {
                    let answer = self.send(call, socket(w1, TEAM_SOCKET), bearer(token), name);
                    // An answer may repeat the name in the request.
                    let answer = answer.unwrap_or_default().replace(*name, "");
                    answers.push((format!("{}/{} {name}", call.service, call.name), answer));
                }
            }
            let events = past_events();
            for path in DOCKER_READS.into_iter().chain([events.as_str()]) {
                let (code, answer) = ask(&socket(w1, "docker.sock"), token, &format!("GET {path}"));
                assert_eq!(code, 200, "{path}: {answer}");
                answers.push((path.to_owned(), answer));
            }
            answers
        };
        let with = |answers: &[(String, String)], is_in: fn(&str) -> bool| -> Vec<String> {
            answers.iter().filter(|(_, answer)| is_in(answer)).map(|(call, _)| call.clone()).collect()
        };
        let of_others = |answer: &str| answer.contains("blog_") || answer.contains("\"/box\"");
        let viewer = everything(&self.token("sees-all", "viewer"));
        assert_eq!(with(&viewer, is_planted), Vec::<String>::new());
        assert!(with(&viewer, of_others).contains(&"/containers/json?all=1".to_owned()));
        let deployer = everything(&self.token("sees-shop", "deployer:shop"));
        assert_eq!(with(&deployer, of_others), Vec::<String>::new());
        let with_values = with(&deployer, is_planted);
        for call in ["ControlApi/GetService shop_web", "NodeApi/InspectContainer shop_web.1", "/configs/shop_page"] {
            assert!(with_values.contains(&call.to_owned()), "{call} is not in {with_values:?}");
        }
        assert!(!with_values.iter().any(|call| call.ends_with(" box")), "{with_values:?}");
    }

    fn dockers_api_follows_the_roles(&self) {
        let (m1, w1) = (self.cluster.host("m1"), self.cluster.host("w1"));
        let (viewer, deployer) = (self.token("watcher", "viewer:shop"), self.token("ci", "deployer:shop"));
        let (api, mut wrong) = (socket(m1, "docker.sock"), Vec::new());
        let of_viewer = DOCKER_FOR_DEPLOYERS.iter().chain(&DOCKER_FOR_ADMINS).map(|request| (&viewer, request));
        for (token, request) in of_viewer.chain(DOCKER_FOR_ADMINS.iter().map(|request| (&deployer, request))) {
            let (code, answer) = ask(&api, token, request);
            if code != 403 {
                wrong.push(format!("{request}: {code} {answer}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        assert_eq!(ask(&api, &deployer, "GET /images/busybox:1.35/json").0, 404);
        let swarm = ask(&api, &viewer, "GET /swarm").1;
        assert!(!swarm.contains("SWMTKN") && swarm.contains("ONLY-ADMINS-CAN-SEE-JOIN-TOKENS"), "{swarm}");
        assert_eq!(ask(&api, &deployer, r#"POST /containers/blog_web.1/exec {"Cmd":["true"]}"#).0, 404);
        assert_eq!(ask(&socket(w1, "docker.sock"), &deployer, "GET /containers/box/json").0, 404);

        // The container is on another node.
        assert_eq!(run(m1, &deployer, "docker exec shop_web.1 echo inside").text().unwrap(), "inside\n");
        assert_eq!(run(m1, &viewer, "docker logs shop_web.1").text().unwrap(), "hello\n");
        self.has_entry("token:ci docker container.exec shop_web");
        let (code, created) = ask(&api, &deployer, r#"POST /containers/shop_web.1/exec {"Cmd":["true"]}"#);
        assert_eq!(code, 201, "{created}");
        let exec = format!("GET /exec/{}/json", created.split('"').nth(3).unwrap());
        assert_eq!([&deployer, &viewer].map(|token| ask(&api, token, &exec).0), [200, 404]);

        let admin = self.token("ops", "admin");
        run(m1, &admin, "docker volume create of-ops").text().unwrap();
        let journal = std::fs::read_to_string(m1.log("daemon")).unwrap();
        let is_it = |line: &str| ["node call", "token:ops", "create_volume", "of-ops"].iter().all(|w| line.contains(w));
        assert!(journal.lines().any(is_it) && !journal.contains(&admin));
    }

    fn a_deployer_stays_in_its_stack(&self) {
        let (m1, token) = (self.cluster.host("m1"), self.token("release", "deployer:shop"));
        let create = |flags: &str, image: &str| {
            run(m1, &token, &format!("rswarm service create --detach --no-resolve-image {flags} {image} sleep 1000"))
        };
        let own = format!("--name shop_api {SHOP} --stop-grace-period 1s");
        for (flags, word) in BEYOND_THE_STACK {
            let output = create(&format!("{own} {flags}"), BUSYBOX);
            assert!(!output.is_success() && output.stderr.contains(word), "{flags}: {}", output.stderr);
        }
        for flags in ["--name shop_api".to_owned(), format!("--name api {SHOP}"), format!("--name blog_api {BLOG}")] {
            assert!(!create(&flags, BUSYBOX).is_success(), "{flags}");
        }
        // No registry listens on this port of the lab's host.
        let private = "127.0.0.1:5999/blog/private:1";
        must(self.cluster.host("w1"), &format!("tag {BUSYBOX} {private}"));
        let output = create(&own, private);
        assert!(!output.is_success() && output.stderr.contains("--image"), "{}", output.stderr);

        create(&format!("{own} --mount type=volume,src=shop_data,dst=/data --publish 80"), BUSYBOX).text().unwrap();
        assert_eq!(self.cluster.await_running("shop_api", 1)[0].node, "w1");
        for client in ["rswarm", "docker"] {
            let update = |flags: &str| run(m1, &token, &format!("{client} service update --detach {flags} shop_api"));
            let output = update("--mount-add type=bind,src=/srv,dst=/srv");
            assert!(!output.is_success() && output.stderr.contains("--bind"), "{client}: {}", output.stderr);
            assert!(!update("--label-add com.docker.stack.namespace=blog").is_success(), "{client}");
            update(&format!("--label-add by={client}")).text().unwrap();
            self.has_entry(&format!("token:release {client} service.update shop_api"));
        }
        run(m1, &token, "rswarm service rm shop_api").text().unwrap();
    }

    fn removing_a_token_ends_its_streams(&self) {
        let (m1, w1) = (self.cluster.host("m1"), self.cluster.host("w1"));
        let token = self.token("leaves", "deployer:shop");
        let streams = [
            (m1, "exec", "rswarm exec shop_web.1 sh -c 'echo hello; sleep 1000'"),
            (m1, "docker-exec", "docker exec shop_web.1 sh -c 'echo hello; sleep 1000'"),
            (w1, "logs", "docker logs --follow shop_web.1"),
            (m1, "stats", "rswarm stats --format hello shop_web.1"),
            (m1, "forward", "rswarm port-forward shop_web.1 :80 | sed -u s/Forwarding/hello/"),
        ];
        for (host, name, line) in streams {
            let all = [variables(&token), vec!["sh".into(), "-c".into(), format!("{line}; echo; echo stream-ended")]]
                .concat();
            host.spawn(name, &all.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
        }
        let count = |word: &str| {
            let logs = streams.iter().map(|(host, name, _)| std::fs::read_to_string(host.log(name)).unwrap());
            logs.filter(|log| log.contains(word)).count()
        };
        self.cluster.until("all streams are open", || count("hello") == streams.len());
        assert_eq!(count("stream-ended"), 0);
        self.change(Change::RemoveToken("leaves".into()));
        self.cluster.until("all streams have ended", || count("stream-ended") == streams.len());
    }

    fn a_client_cannot_choose_its_name(&self) {
        let m1 = self.cluster.host("m1");
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(AUTHOR_KEY, MetadataValue::from_bytes(b"unix:somebody-else"));
        let call = Call { service: "ControlApi", name: "RemoveNetwork", takes_name: true };
        self.send(&call, m1.socket(), metadata, "blog_net").unwrap();
        self.has_entry("unix:root rswarm network.remove blog_net");
        assert_eq!(ask(&socket(m1, "docker.sock"), "", "DELETE /secrets/blog_key").0, 204);
        self.has_entry("unix:root docker secret.remove blog_key");
    }

    fn a_change_on_a_node_is_in_the_audit_log(&self) {
        run(self.cluster.host("m2"), &self.token("keeper", "admin"), "docker volume create noted").text().unwrap();
        self.has_entry("token:keeper docker volume.create noted on m2");
    }

    fn the_read_only_socket_only_reads(&self) {
        let w1 = self.cluster.host("w1");
        let (api, events) = (socket(w1, "docker-read.sock"), past_events());
        for (path, word) in [
            ("/_ping", "OK"),
            ("/nodes", "m1"),
            ("/services", "blog_web"),
            ("/tasks", "com.docker.stack.namespace"),
            ("/networks", "shop_net"),
            ("/containers/json", "/box"),
            ("/containers/box/json", "KEY="),
            (events.as_str(), "exec_start"),
        ] {
            let (code, answer) = ask(&api, "", &format!("GET {path}"));
            assert!(code == 200 && answer.contains(word) && !is_planted(&answer), "{path}: {code} {answer}");
        }
        let more = ["GET /containers/box/logs?stdout=1", "GET /services/shop_web/logs?stdout=1", "GET /configs"];
        for request in DOCKER_FOR_DEPLOYERS.iter().chain(&DOCKER_FOR_ADMINS).chain(&more) {
            assert_eq!(ask(&api, "", request).0, 403, "{request}");
        }

        must(self.cluster.host("m1"), "node update --control none w1");
        self.cluster.until("the worker may not read the cluster", || ask(&api, "", "GET /services").0 == 503);
        assert_eq!(ask(&api, "", "GET /containers/json").0, 200);
    }

    fn a_dying_leader_loses_no_entry(&self) {
        let cluster = &self.cluster;
        let leader = cluster.host(&cluster.leader().unwrap());
        let other = cluster.host(if leader.name() == "m1" { "m2" } else { "m1" });
        let script = "n=0; until [ -e /run/enough ]; do n=$((n + 1)); echo x | rswarm config create crash-$n -; done; \
                      echo finished";
        other.spawn("writer", &["sh", "-c", script]).unwrap();
        let configs = || -> BTreeSet<String> {
            let list = rswarm(other, "config ls --format {{.Name}}").stdout;
            list.lines().filter(|name| name.starts_with("crash-")).map(str::to_owned).collect()
        };
        cluster.until("some changes are made", || configs().len() >= 3);
        let before = configs().len();
        leader.sigkill_daemon().unwrap();
        cluster.until("the next leader makes more", || configs().len() >= before + 10);
        sh(other, "touch /run/enough");
        cluster.until("the writer ends", || std::fs::read_to_string(other.log("writer")).unwrap().contains("finished"));
        start(leader).unwrap();
        let made = configs();
        for host in [other, leader] {
            cluster.until("each config has exactly one entry", || {
                let lines = self.audit(host).unwrap_or_default();
                let names = lines.iter().filter_map(|line| line.strip_prefix("unix:root rswarm config.create "));
                let names: Vec<&str> = names.filter(|name| name.starts_with("crash-")).collect();
                names.len() == made.len() && made.iter().all(|name| names.contains(&name.as_str()))
            });
        }
    }
}
