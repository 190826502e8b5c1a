use rswarm_api::container::ContainerView;
use rswarm_api::{Wire, pb};
use rswarm_client::selection::{CONTAINER_FILTERS, Selection};
use rswarm_types::TimestampMs;
use rswarm_types::spec::{PortConfig, Protocol, PublishMode, RestartCondition};
use rswarm_types::task::Task;

use super::*;
use crate::filter::Filters;
use crate::listing::{ListArgs, Listing};
use crate::view::{NodeNames, NodeView, ServiceView};

fn id(number: u8) -> bytes::Bytes {
    let mut id = [0; 16];
    id[0] = 0x80;
    id[15] = number;
    bytes::Bytes::copy_from_slice(&id)
}

fn show(listing: Listing) -> String {
    listing.show(&ListArgs::default()).unwrap()
}

fn filters(given: &[&str], allowed: &[&str]) -> Filters {
    Filters::parse(&given.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>(), allowed).unwrap()
}

fn node(number: u8, hostname: &str, role: i32, state: i32) -> NodeView {
    let node = pb::Node {
        id: id(number),
        meta: Some(pb::Meta::default()),
        spec: Some(pb::NodeSpec { role, ..Default::default() }),
        description: Some(pb::NodeDescription {
            hostname: hostname.into(),
            platform: Some(pb::Platform::default()),
            engine_version: "0.1.0".into(),
            ..Default::default()
        }),
        status: Some(pb::NodeStatus { state, ..Default::default() }),
        membership: Some(pb::Membership { role, is_voter: role == 1, ..Default::default() }),
        number: u32::from(number),
        key_hash: vec![0; 32].into(),
        ..Default::default()
    };
    NodeView::read(pb::NodeView {
        node: Some(node),
        is_leader: hostname == "m1",
        is_reachable: state == 2,
        is_self: hostname == "m2",
        manager_note: String::new(),
        awaits_certificate: hostname == "w1",
    })
    .unwrap()
}

fn nodes() -> Vec<NodeView> {
    vec![node(3, "w1", 0, 1), node(1, "m1", 1, 2), node(2, "m2", 1, 2), node(4, "m3", 1, 1)]
}

#[test]
fn node_ls_marks_the_current_node_and_the_leader() {
    let shown = show(super::node::listing(nodes(), &Filters::default()).unwrap());
    assert_eq!(
        shown,
        "\
ID                            HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION
7ksyyizzkutudzbv8aqztecjl     m1         Ready     Active         Leader           0.1.0
7ksyyizzkutudzbv8aqztecjm *   m2         Ready     Active         Reachable        0.1.0
7ksyyizzkutudzbv8aqztecjo     m3         Down      Active         Unreachable      0.1.0
7ksyyizzkutudzbv8aqztecjn     w1         Down      Active                          0.1.0
"
    );
}

#[test]
fn node_ls_says_what_a_manager_lacks() {
    let mut lagging = node(2, "m2", 1, 2);
    lagging.manager_note = "lagging: has 7 of 427 log entries".into();
    let shown = show(super::node::listing(vec![lagging], &Filters::default()).unwrap());
    assert!(shown.contains("  Reachable (lagging: has 7 of 427 log entries)  "), "{shown}");
}

#[test]
fn node_ls_filters_and_formats() {
    let by = |given: &[&str]| {
        let listing = super::node::listing(nodes(), &filters(given, &super::node::FILTERS)).unwrap();
        let format = Some("{{.Hostname}},{{.Status}},{{.ManagerStatus}}".into());
        listing.show(&ListArgs { format, quiet: false }).unwrap()
    };
    assert_eq!(by(&["role=worker"]), "w1,Down,\n");
    assert_eq!(by(&["name=m", "role=manager"]), "m1,Ready,Leader\nm2,Ready,Reachable\nm3,Down,Unreachable\n");
    assert_eq!(by(&["membership=pending"]), "");
    let wrong = super::node::listing(nodes(), &filters(&["role=boss"], &super::node::FILTERS));
    assert!(wrong.err().unwrap().to_string().contains("manager, worker"));
}

fn spec(name: &str) -> pb::ServiceSpec {
    pb::ServiceSpec {
        name: name.into(),
        labels: [("com.docker.stack.namespace".to_owned(), "shop".to_owned())].into(),
        task: Some(pb::TaskSpec {
            container: Some(pb::ContainerSpec {
                image: "docker.io/library/nginx:1.27@sha256:abc".into(),
                privileges: Some(Default::default()),
                dns: Some(Default::default()),
                ..Default::default()
            }),
            resources: Some(Default::default()),
            restart: Some(Default::default()),
            placement: Some(Default::default()),
            ..Default::default()
        }),
        mode: Some(pb::ServiceMode { mode: Some(pb::service_mode::Mode::Replicated(pb::Replicated { replicas: 3 })) }),
        endpoint: Some(Default::default()),
        ..Default::default()
    }
}

fn service(number: u8, name: &str, change: impl Fn(&mut pb::Service)) -> ServiceView {
    let mut service = pb::Service {
        id: id(number),
        meta: Some(pb::Meta::default()),
        spec: Some(Box::new(spec(name))),
        ports: vec![pb::PortConfig { target: 80, published: 8080, ..Default::default() }],
        ..Default::default()
    };
    change(&mut service);
    ServiceView::read(pb::ServiceView { service: Some(service), running: 2, desired: 3, ..Default::default() }).unwrap()
}

#[test]
fn service_ls_shows_the_progress_of_jobs() {
    let job = |mode, completed| {
        let mut view = service(1, "import", |s| {
            s.spec.as_mut().unwrap().mode = Some(pb::ServiceMode { mode: Some(mode) });
            s.ports.clear();
        });
        view.completed = completed;
        (super::service::mode(&view), super::service::replicas(&view))
    };
    let replicated = pb::ReplicatedJob { completions: 9, max_concurrent: 3 };
    let shown = job(pb::service_mode::Mode::ReplicatedJob(replicated), 4);
    assert_eq!(shown, ("replicated job", "2/3 (4/9 completed)".to_owned()));
    let shown = job(pb::service_mode::Mode::GlobalJob(pb::Global {}), 1);
    assert_eq!(shown, ("global job", "2/3 (1/4 completed)".to_owned()));
}

#[test]
fn a_sleeping_service_is_marked_and_is_no_problem() {
    let mut view = ServiceView { running: 0, desired: 0, ..service(1, "web", |_| {}) };
    let spec = std::sync::Arc::make_mut(&mut view.service.spec);
    spec.mode = rswarm_types::spec::ServiceMode::Replicated { replicas: 0 };
    spec.autoscale = rswarm_types::parse::parse_autoscale("min=0,idle=1m").unwrap();
    assert_eq!(super::service::replicas(&view), "0/0 (asleep)");
    assert_eq!(rswarm_client::status::of_service(&view, None), None);
}

#[test]
fn service_ls_counts_replicas_and_shows_ports() {
    let global = service(2, "agent", |s| {
        let spec = s.spec.as_mut().unwrap();
        spec.mode = Some(pb::ServiceMode { mode: Some(pb::service_mode::Mode::Global(pb::Global {})) });
        spec.task.as_mut().unwrap().placement.as_mut().unwrap().max_replicas_per_node = 2;
        s.ports.clear();
    });
    let all = || vec![service(1, "web", |_| ()), global.clone()];
    assert_eq!(
        show(super::service::listing(all(), &Filters::default()).unwrap()),
        "\
ID             NAME      MODE         REPLICAS               IMAGE        PORTS
7ksyyizzkutu   agent     global       2/3 (max 2 per node)   nginx:1.27   
7ksyyizzkutu   web       replicated   2/3                    nginx:1.27   *:8080->80/tcp
"
    );
    let only = super::service::listing(all(), &filters(&["mode=global"], &ServiceView::FILTERS)).unwrap();
    assert_eq!(only.records.len(), 1);
    let label = Some("{{.Label \"com.docker.stack.namespace\"}}".to_owned());
    let shown = super::service::listing(all(), &Filters::default()).unwrap();
    assert_eq!(shown.show(&ListArgs { format: label, quiet: false }).unwrap(), "shop\nshop\n");
}

#[test]
fn stack_ls_counts_services() {
    let other = service(3, "lonely", |s| s.spec.as_mut().unwrap().labels.clear());
    let all = [service(1, "a", |_| ()), service(2, "b", |_| ()), other];
    assert_eq!(show(super::stack::listing(&all)), "NAME      SERVICES\nshop      2\n");
}

#[test]
fn a_stack_is_shown_as_stopped_once_all_its_services_are() {
    let mut all = [service(1, "a", |_| ()), service(2, "b", |_| ())];
    let status = |all: &[ServiceView]| status::text(&[], all, &std::collections::BTreeMap::new(), &[], false);
    all[0].service.run_state.is_stopped = true;
    assert!(!status(&all).contains("is stopped") && !show(super::stack::listing(&all)).contains("STATE"));
    all[1].service.run_state.is_stopped = true;
    assert!(status(&all).contains("tasks run; stack shop is stopped"), "{}", status(&all));
    assert_eq!(show(super::stack::listing(&all)), "NAME      SERVICES   STATE\nshop      2          stopped\n");
}

/// Creates a task with this number, slot, state, age in seconds, desired state and error.
fn task(number: u8, slot: u64, state: u32, age: u64, desired: i32, error: &str) -> Task {
    let at = 1_000_000 - age * 1_000;
    Wire::from_pb(pb::Task {
        id: id(number),
        meta: Some(pb::Meta { created_at: at, ..Default::default() }),
        service: id(1),
        slot: Some(pb::Slot { number: slot, node: Default::default() }),
        node: (state > 64).then(|| id(9)),
        spec: Some(Box::new(spec("web"))),
        status: Some(pb::TaskStatus { state, at, error: error.into(), ..Default::default() }),
        desired,
        ..Default::default()
    })
    .unwrap()
}

fn shown(nodes: &NodeNames, no_resolve: bool, no_trunc: bool) -> super::task::Shown<'_> {
    super::task::Shown { nodes, no_resolve, no_trunc, is_table: !no_trunc, now: TimestampMs(1_000_000) }
}

fn names() -> NodeNames {
    let node: rswarm_types::NodeId = Wire::from_pb(id(9)).unwrap();
    [(node, "w1".to_owned())].into()
}

fn history() -> Vec<Task> {
    vec![
        task(1, 1, 704, 65, 2, "task: non-zero exit (1): something went badly wrong"),
        task(3, 2, 64, 0, 1, "no suitable node"),
        task(2, 1, 512, 5, 1, ""),
    ]
}

#[test]
fn service_ps_shows_a_slots_history_under_its_task() {
    let shown = show(super::task::listing(history(), &Filters::default(), shown(&names(), false, false)).unwrap());
    assert_eq!(
        shown,
        "\
ID             NAME        IMAGE        NODE      DESIRED STATE   CURRENT STATE                    ERROR                             PORTS
7ksyyizzkutu   web.1       nginx:1.27   w1        Running         Running 5 seconds ago                                              
7ksyyizzkutu    \\_ web.1   nginx:1.27   w1        Shutdown        Failed about a minute ago        \"task: non-zero exit (1): som…\"   
7ksyyizzkutu   web.2       nginx:1.27             Running         Pending less than a second ago   \"no suitable node\"                
"
    );
}

#[test]
fn service_ps_can_show_everything_in_full() {
    let names = names();
    let listing = super::task::listing(history(), &Filters::default(), shown(&names, true, true)).unwrap();
    let text = listing
        .show(&ListArgs { format: Some("{{.ID}} {{.Name}} {{.Image}} {{.Node}} {{.Error}}".into()), quiet: false })
        .unwrap();
    let service = "7ksyyizzkutudzbv8aqztecjl";
    assert!(
        text.contains(&format!("{service}.1 docker.io/library/nginx:1.27@sha256:abc 7ksyyizzkutudzbv8aqztecjt")),
        "{text}"
    );
    assert!(text.contains("\"task: non-zero exit (1): something went badly wrong\""), "{text}");
    assert!(!text.contains(r"\_"), "{text}");
}

#[test]
fn tasks_are_filtered() {
    let count = |given: &[&str]| {
        let names = names();
        let filters = filters(given, &super::task::FILTERS);
        super::task::listing(history(), &filters, shown(&names, false, false)).unwrap().records.len()
    };
    assert_eq!(count(&["desired-state=running"]), 2);
    assert_eq!(count(&["node=w1"]), 2);
    assert_eq!(count(&["name=web.2"]), 1);
    assert_eq!(count(&["desired-state=running", "desired-state=shutdown"]), 3);
}

#[test]
fn neighbouring_ports_are_one_range() {
    let port = |target, published| PortConfig { target, published, ..PortConfig::default() };
    assert_eq!(
        ports(&[port(81, 8081), port(80, 8080), port(443, 8443)], None),
        "*:8080-8081->80-81/tcp, *:8443->443/tcp"
    );
    assert_eq!(ports(&[port(80, 0)], None), "", "a port that has no number yet");
    assert_eq!(ports(&[port(80, 1)], Some(PublishMode::Host)), "");
    let on = |address: &str, port| PortConfig { address: address.parse().ok(), ..port };
    assert_eq!(
        ports(&[on("::1", port(80, 8080)), on("127.0.0.1", port(81, 8081)), port(80, 8080)], None),
        "*:8080->80/tcp, 127.0.0.1:8081->81/tcp, [::1]:8080->80/tcp"
    );
    assert_eq!(
        ports(&[on("127.0.0.1", port(80, 8080)), on("127.0.0.1", port(81, 8081)), on("::1", port(82, 8082))], None),
        "127.0.0.1:8080-8081->80-81/tcp, [::1]:8082->82/tcp"
    );
    assert_eq!(ports(&[PortConfig { protocol: Protocol::Sctp, ..port(9, 90) }], None), "*:90->9/sctp");
}

#[test]
fn images_have_a_row_for_each_name() {
    let image = pb::Image {
        id: "sha256:0123456789abcdef0123".into(),
        tags: vec!["docker.io/library/nginx:1.27".into(), "registry:5000/web:2".into()],
        digests: vec!["registry:5000/web@sha256:feed".into()],
        created_at: 1_000_000 - 7_200_000 / 10,
        size: 187_400_000,
        ..Default::default()
    };
    let bare = pb::Image { id: "sha256:ffff".into(), size: 5, ..Default::default() };
    let shown =
        |repository, digests| super::image::Shown { no_trunc: false, digests, repository, now: TimestampMs(1_000_000) };
    let all = || vec![image.clone(), bare.clone()];
    assert_eq!(
        show(super::image::listing(all(), &Filters::default(), shown(None, false)).unwrap()),
        "\
REPOSITORY          TAG       IMAGE ID       CREATED          SIZE
nginx               1.27      0123456789ab   12 minutes ago   187MB
registry:5000/web   2         0123456789ab   12 minutes ago   187MB
<none>              <none>    ffff           N/A              5B
"
    );
    let count = |given: &[&str], repository| {
        let filters = filters(given, &super::image::FILTERS);
        super::image::listing(all(), &filters, shown(repository, true)).unwrap().records.len()
    };
    assert_eq!(count(&[], Some("nginx")), 1);
    assert_eq!(count(&[], Some("registry:5000/web:2")), 1);
    assert_eq!(count(&["dangling=true"], None), 1);
    assert_eq!(count(&["reference=ng*:1.*"], None), 1);
    assert_eq!(count(&["reference=registry*"], None), 0, "a star stays within a part");
}

fn list_containers(containers: Vec<pb::Container>, selection: Selection<'_>) -> crate::errors::Result<Listing> {
    let containers: Vec<ContainerView> = Wire::from_pb(containers)?;
    let shown = super::container::Shown { now: TimestampMs(1_000_000), ..Default::default() };
    Ok(super::container::listing(&selection.select_containers(containers)?, shown))
}

#[test]
fn a_container_of_a_project_is_listed_with_composes_name_and_its_exposed_ports() {
    let port = |target, published| PortConfig { target, published, ..PortConfig::default() };
    let container = ContainerView {
        name: "shop_web.1.a".into(),
        compose_name: "shop-web-1".into(),
        ports: vec![port(80, 8080), port(3000, 0)],
        ..ContainerView::default()
    };
    let args = ListArgs { format: Some("{{.Names}} {{.Ports}}".into()), quiet: false };
    let shown = super::container::listing(&[container], Default::default()).show(&args).unwrap();
    assert_eq!(shown, "shop-web-1 3000/tcp, 0.0.0.0:8080->80/tcp\n");
}

#[test]
fn containers_are_listed_newest_first_and_truncated() {
    let container = |id: &str, created_at, state: &str| pb::Container {
        id: id.repeat(25),
        name: format!("web.1.{id}"),
        image: "nginx:1.27@sha256:abc".into(),
        command: "nginx -g daemon off; and more".into(),
        created_at,
        state: state.into(),
        status: "Up 5 seconds (healthy)".into(),
        service: "web".into(),
        exit_code: (state == "exited").then_some(137),
        ..Default::default()
    };
    let all = || vec![container("a", 900_000, "exited"), container("b", 995_000, "running")];
    let list = |given: &[&str], last| {
        list_containers(all(), Selection { filters: &filters(given, &CONTAINER_FILTERS), all: true, last, images: &[] })
            .unwrap()
    };
    assert_eq!(
        show(list(&[], Some(1))),
        "\
CONTAINER ID   IMAGE        COMMAND                  CREATED         STATUS                   PORTS     NAMES
bbbbbbbbbbbb   nginx:1.27   \"nginx -g daemon off…\"   5 seconds ago   Up 5 seconds (healthy)             web.1.b
"
    );
    assert_eq!(list(&["exited=137"], None).records.len(), 1);
    assert_eq!(list(&["status=running", "service=web"], None).records.len(), 1);
}

#[test]
fn container_lists_show_and_filter_by_mounts_networks_and_size() {
    let mount = |kind, source: &str, target: &str| pb::Mount {
        kind,
        source: source.into(),
        target: target.into(),
        bind: Some(Default::default()),
        volume: Some(Default::default()),
        tmpfs: Some(Default::default()),
        ..Default::default()
    };
    let web = pb::Container {
        id: "a".repeat(25),
        name: "web.1.a".into(),
        state: "running".into(),
        health: "healthy".into(),
        created_at: 995_000,
        mounted: [mount(0, "a-volume-of-long-name", "/data"), mount(1, "/srv", "/srv"), mount(2, "", "/tmp")]
            .map(|mount| pb::MountPoint { mount: Some(mount), path: String::new() })
            .into(),
        networks: vec!["back".into(), "ingress".into()],
        ports: vec![pb::PortConfig { target: 80, published: 8080, ..Default::default() }],
        size_written: 2,
        size_whole: 187_400_002,
        ..Default::default()
    };
    let older = pb::Container {
        id: "b".repeat(25),
        name: "old.1.b".into(),
        service: "old".into(),
        state: "exited".into(),
        health: "none".into(),
        created_at: 900_000,
        ..Default::default()
    };
    let list = |given: &[&str], all: bool| {
        let filters = &filters(given, &CONTAINER_FILTERS);
        list_containers(vec![web.clone(), older.clone()], Selection { filters, all, last: None, images: &[] })
    };
    let format = "{{.Mounts}}|{{.LocalVolumes}}|{{.Networks}}|{{.Size}}|{{.CreatedAt}}|{{.HealthStatus}}";
    let args = ListArgs { format: Some(format.into()), quiet: false };
    assert_eq!(
        list(&[], false).unwrap().show(&args).unwrap(),
        "a-volume-of-lo…,/srv|1|back,ingress|2B (virtual 187MB)|1970-01-01 00:16:35 +0000 UTC|healthy\n"
    );
    let args = ListArgs {
        format: Some("table {{.Mounts}}\\t{{.LocalVolumes}}\\t{{.Networks}}\\t{{.Size}}".into()),
        quiet: false,
    };
    assert!(list(&[], false).unwrap().show(&args).unwrap().starts_with("MOUNTS "), "they have titles too");
    for (filter, names) in [
        ("health=healthy", "web"),
        ("health=none", "old"),
        ("volume=/data", "web"),
        ("volume=a-volume-of-long-name", "web"),
        ("volume=other", ""),
        ("network=back", "web"),
        ("network=front", ""),
        ("publish=8080", "web"),
        ("publish=8000-9000/tcp", "web"),
        ("publish=8080/udp", ""),
        ("publish=80", ""),
        ("expose=80", "web"),
        ("before=web.1.a", "old"),
        ("since=bbbb", "web"),
        ("is-task=true", "old"),
        ("is-task=false", "web"),
    ] {
        let args = ListArgs { format: Some("{{.Names}}".into()), quiet: false };
        let shown = list(&[filter], true).unwrap().show(&args).unwrap();
        let shown: Vec<&str> = shown.lines().filter_map(|name| name.split('.').next()).collect();
        assert_eq!(shown.join(" "), names, "{filter}");
    }
    for (filter, said) in [("publish=web", "\"web\""), ("since=nobody", "\"nobody\""), ("health=well", "starting")] {
        let error = list(&[filter], true).err().unwrap().to_string();
        assert!(error.contains(said), "{error}");
    }
}

#[test]
fn networks_are_filtered_by_use_and_kind() {
    let network = |number: u8, name: &str, ingress| {
        Wire::from_pb(pb::Network {
            id: id(number),
            meta: Some(pb::Meta::default()),
            spec: Some(pb::NetworkSpec {
                name: name.into(),
                ipam: Some(Default::default()),
                ingress,
                ..Default::default()
            }),
            ..Default::default()
        })
        .unwrap()
    };
    let all = || vec![network(1, "ingress", true), network(2, "back", false)];
    let list = |given: &[&str]| {
        super::network::listing(all(), &filters(given, &super::network::FILTERS), false, &|_| false).unwrap()
    };
    assert_eq!(
        show(list(&[])),
        "NETWORK ID     NAME      DRIVER    SCOPE\n7ksyyizzkutu   back      overlay   swarm\n7ksyyizzkutu   ingress   overlay   swarm\n"
    );
    assert_eq!(list(&["dangling=true"]).records.len(), 1);
    assert_eq!(list(&["type=builtin"]).records.len(), 1);
}

#[test]
fn networks_of_this_node_are_local_and_pruned_unless_they_are_kept() {
    use rswarm_types::network::Network;
    use rswarm_types::spec::{NetworkDriver, NetworkSpec};
    let network = |number: u128, name: &str, made_s: u64| {
        let labels = [("keep".to_owned(), name.to_owned())].into();
        let spec = NetworkSpec { name: name.into(), driver: NetworkDriver::Bridge, labels, ..Default::default() };
        let mut network = Network { id: rswarm_types::NetworkId(number), spec, ..Default::default() };
        network.meta.created_at.0 = made_s * 1_000;
        network
    };
    let all = [network(1, "bridge", 0), network(2, "front", 500), network(3, "old", 100)];
    let list = |given: &[&str]| {
        let filters = filters(given, &super::network::FILTERS);
        let is_used = |id: rswarm_types::NetworkId| id.0 == 2;
        let listed = super::network::listing(all.to_vec(), &filters, false, &is_used).unwrap();
        show(listed)
            .lines()
            .skip(1)
            .map(|l| l.split_whitespace().skip(1).collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>()
    };
    assert_eq!(list(&[]), ["bridge bridge local", "front bridge local", "old bridge local"]);
    assert_eq!(list(&["scope=local", "type=custom", "dangling=true"]), ["old bridge local"]);
    assert!(list(&["scope=swarm"]).is_empty());
    let pruned = |given: &[&str]| {
        let filters = filters(given, &super::network::PRUNE_FILTERS);
        let now = jiff::Timestamp::from_second(1_000).unwrap();
        let until = filters.values("until").last().map(|text| super::network::until(text, now).unwrap());
        let gone = all.iter().filter(|n| super::network::may_prune(n, &filters, until));
        gone.map(|n| n.spec.name.as_str()).collect::<Vec<_>>()
    };
    assert_eq!(pruned(&[]), ["front", "old"]);
    assert_eq!(pruned(&["until=10m"]), ["old"]);
    assert_eq!(pruned(&["label=keep=front"]), ["front"]);
    assert_eq!(pruned(&["label!=keep=front"]), ["old"]);
    let now = jiff::Timestamp::from_second(1_000).unwrap();
    assert!(super::network::until("soon", now).unwrap_err().to_string().starts_with("invalid --filter \"until=soon\""));
}

#[test]
fn revisions_name_their_authors_if_they_have_one() {
    let view = service(1, "web", |s| {
        let revision = |number, author: &str| pb::Revision {
            number,
            spec: s.spec.clone(),
            author: author.into(),
            ..Default::default()
        };
        let revisions = vec![revision(1, ""), revision(2, "ana")];
        (s.revision, s.author, s.revisions) = (3, "ci".into(), revisions);
    });
    let text = super::pretty_service::text(&view, &Default::default(), TimestampMs(1_000_000));
    assert!(text.contains("Author:         ci\n") && text.contains("ago, by ana\n"), "{text}");
    assert_eq!(text.matches(", by ").count(), 1, "{text}");
}

#[test]
fn pretty_output_has_the_expected_layout() {
    let view = service(1, "web", |s| {
        s.update = Some(pb::UpdateStatus {
            state: 1,
            message: "update paused".into(),
            started_at: 940_000,
            ..Default::default()
        });
    });
    let text = super::pretty_service::text(&view, &Default::default(), TimestampMs(1_000_000));
    for part in [
        "ID:             7ksyy",
        "Service Mode:   Replicated\n Replicas:      3\n",
        " State:         paused\n Started:       about a minute ago\n",
        "PublishedPort  = 8080",
    ] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    let text = super::pretty_node::text(&nodes()[1], None);
    for part in ["Hostname:               m1\n", " Leader:                Yes\n", " Availability:          Active\n"] {
        assert!(text.contains(part), "{part}\n{text}");
    }
}

#[test]
fn info_and_version_show_the_state_of_the_node() {
    let info = pb::NodeInfo {
        version: "0.1.0".into(),
        hostname: "m1".into(),
        node: id(1),
        cluster: id(2),
        swarm_state: "active".into(),
        is_manager: true,
        cpus: 2,
        memory: 4 << 30,
        advertise_address: "10.99.0.1:2377".into(),
        architecture: "x86_64".into(),
        default_capabilities: vec!["CHOWN".into(), "KILL".into()],
        no_new_privileges: true,
        ..Default::default()
    };
    let broken = pb::NodeInfo { swarm_error: "damaged\n       run: this\nName: forged".into(), ..info.clone() };
    let text = super::info::info_text(&broken);
    assert!(text.contains(" Error: damaged\n        run: this\n        Name: forged\n"), "{text}");
    let text = super::info::info_text(&info);
    for part in [
        "Swarm: active\n",
        " NodeID: 7ksyyizzkutudzbv8aqztecjl\n",
        "CPUs: 2\n",
        "Total Memory: 4GiB\n",
        " Node Address: 10.99.0.1\n",
        "Architecture: x86_64\n",
        "Default Capabilities: CHOWN, KILL\n",
        "no-new-privileges",
    ] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    let of = |format| crate::inspect::text(vec![crate::docker_json::info(&info, None, &[])], Some(format)).unwrap();
    assert_eq!(of("{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}} {{.NCPU}}"), "active true 2\n");
    assert_eq!(of("{{.Swarm.NodeAddr}}"), "10.99.0.1\n", "the address alone, as Docker has it");
    let text = super::info::version_text(Some(&info));
    assert!(text.contains(" OS/Arch:      linux/amd64\n"), "{text}");
    assert!(text.contains("Server:\n Version:      0.1.0\n"), "{text}");
    assert!(!super::info::version_text(None).contains("Server:"));
}

#[test]
fn services_that_need_a_worker_are_named_when_none_is_available() {
    let services = [("web", "node.role==worker"), ("agent", "node.role==manager")].map(|(name, constraint)| {
        let mut view = ServiceView::default();
        let spec = std::sync::Arc::make_mut(&mut view.service.spec);
        spec.name = name.into();
        spec.task.placement.constraints = vec![constraint.into()];
        view
    });
    // w2 is down.
    let mut nodes = [node(1, "w1", 0, 2), node(2, "w2", 0, 1)];
    assert_eq!(node::missing_workers(&nodes, &services), None);
    nodes[0].node.spec.role = rswarm_types::spec::Role::Manager;
    assert!(node::missing_workers(&nodes, &services).unwrap().contains("on managers: web\n"));
    assert_eq!(node::missing_workers(&nodes, &services[1..]), None);
}

#[test]
fn cluster_status_counts_a_failed_task_that_is_not_restarted() {
    let mut view = ServiceView { desired: 1, ..ServiceView::default() };
    std::sync::Arc::make_mut(&mut view.service.spec).task.restart.condition = RestartCondition::OnFailure;
    let text = status::text(&[], &[view], &std::collections::BTreeMap::new(), &[], false);
    assert!(text.contains("0 of 1 tasks run"), "{text}");
}

#[test]
fn cluster_status_fits_on_a_screen_and_lists_problems() {
    let nodes = [node(1, "m1", 1, 2), node(2, "w1", 0, 2), node(3, "w2", 0, 1)];
    let service = |name: &str, running, desired| {
        let mut view = ServiceView { running, desired, ..ServiceView::default() };
        std::sync::Arc::make_mut(&mut view.service.spec).name = name.into();
        view
    };
    let mut migration = service("migration", 0, 1);
    std::sync::Arc::make_mut(&mut migration.service.spec).task.restart.condition = RestartCondition::OnFailure;
    migration.completed = 1;
    // The fourth task of web is a canary.
    let services = [service("web", 4, 3), service("db", 0, 1), migration];
    let reasons = [("db".to_owned(), "no suitable node".to_owned())].into();
    let finding = |(code, problem): (&str, &str)| pb::Finding {
        code: code.into(),
        problem: problem.into(),
        ..Default::default()
    };
    let found = [("task-given-up", "service db: db.1 failed"), ("job-failed", "service backup: the last run failed")];
    let text = status::text(&nodes, &services, &reasons, &found.map(finding), false);
    assert_eq!(
        text,
        "Managers   1, m1 leads\n\
         Nodes      2 of 3 ready\n           w2 is down\n\
         Services   3, 3 of 4 tasks run\n           db 0/1: no suitable node\n           backup: the last run failed\n"
    );
    assert!(status::text(&nodes, &services, &reasons, &[], true).contains("\u{1b}[31mw2 is down\u{1b}[0m"));
}

#[test]
fn a_service_with_missing_tasks_shows_what_is_happening() {
    use rswarm_types::task::{Slot, Task, TaskStatus};
    use rswarm_types::task_state::TaskState::{Failed, Orphaned, Pending, Preparing, Running, Shutdown};
    use rswarm_types::task_state::{DesiredState, TaskState};
    let task = |number: u64, state, error: &str, remark: &str| {
        let spec = rswarm_types::spec::ServiceSpec { name: "web".into(), ..Default::default() };
        let desired = if state < TaskState::Complete { DesiredState::Running } else { DesiredState::Shutdown };
        Task {
            id: rswarm_types::TaskId(number.into()),
            slot: Slot::Number(1),
            spec: spec.into(),
            status: TaskStatus { state, error: error.into(), ..TaskStatus::default() },
            created: TimestampMs(number),
            desired,
            desired_reason: remark.into(),
            ..Task::default()
        }
    };
    for (tasks, expected) in [
        (vec![task(1, Failed, "boom", "")], "boom"),
        (
            vec![task(1, Failed, "boom", ""), task(2, Shutdown, "", ""), task(3, Preparing, "", "")],
            "web.1 is preparing",
        ),
        (vec![task(1, Orphaned, "the node was removed", ""), task(2, Preparing, "", "")], "web.1 is preparing"),
        (vec![task(1, Failed, "task: boom", ""), task(2, Preparing, "", "")], "web.1 failed and starts again: boom"),
        (vec![task(1, Failed, "boom", ""), task(2, Preparing, "no disk", "")], "web.1 is preparing: no disk"),
        (vec![task(1, Failed, "boom", ""), task(2, Pending, "no node", "")], "no node"),
        (vec![task(1, Failed, "boom", ""), task(2, Running, "", "node n2 is down")], "node n2 is down"),
        (
            vec![task(1, Failed, "boom", ""), task(2, Pending, "", "waits for db (service_healthy)")],
            "waits for db (service_healthy)",
        ),
    ] {
        assert_eq!(status::reason(&tasks).as_deref(), Some(expected));
    }
    let recovered = vec![task(1, Failed, "boom", ""), task(2, Running, "", "")];
    assert_eq!(status::reason(&recovered), None, "the error is over");
}

#[test]
fn the_status_names_broken_links() {
    let check =
        |name: &str| pb::Check { name: name.into(), summary: "3 pairs, both ways".into(), ..Default::default() };
    let finding = |check: &str, is_fault, problem: &str| pb::Finding {
        check: check.into(),
        is_fault,
        problem: problem.into(),
        ..Default::default()
    };
    let findings = vec![
        finding("data path", true, "nothing passes between w1 and w2"),
        finding("path MTU", false, "narrow"),
        finding("disks", true, "full"),
    ];
    let diagnosis = pb::Diagnosis { checks: vec![check("clocks"), check("data path")], findings, took_ms: 1 };
    let expected = "Links      3 pairs, both ways\n           nothing passes between w1 and w2\n";
    assert_eq!(status::links(&diagnosis, false), expected);
}
