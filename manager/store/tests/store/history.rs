//! The history of stacks, and rollbacks to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::{Cell, port, spec, spec_on};
use rswarm_store::State;
use rswarm_types::command::{Answer, Body, Change, NetworkSpecWithId, NewPayload, Record, StackChange, StackService};
use rswarm_types::follow::{AUTO_UPDATE_LABEL, ImageReport};
use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin, StackRollback};
use rswarm_types::limits::{DEPLOYS_KEPT, PAYLOAD_VERSIONS_KEPT};
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::service::{RegistryAuth, Service};
use rswarm_types::spec::{
    Dependency, DependencyCondition, FileRef, IMAGE_LABEL, NetworkSpec, OnUpdate, STACK_LABEL, ServiceMode, ServiceSpec,
};
use rswarm_types::tag::{TagRecord, TagSource};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{DrainPolicy, VolumePolicy, VolumeSettings};
use rswarm_types::{NetworkId, PayloadId, Refusal, ServiceId, TaskId};

const KEY: PayloadId = PayloadId(70);

fn labels() -> BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), "shop".to_owned())].into()
}

fn service(name: &str, image: &str) -> ServiceSpec {
    let mut spec = ServiceSpec { labels: labels(), ..spec(name) };
    spec.task.container.image = image.into();
    spec
}

/// Returns a deploy with `--prune`. New services get ids that differ from all earlier ones.
fn stack(cell: &Cell, specs: Vec<ServiceSpec>) -> StackChange {
    let ids = (u128::from(cell.state.index()) * 100..).map(ServiceId);
    let services =
        ids.zip(specs).map(|(id, spec)| StackService { id, spec: Arc::new(spec), auth: RegistryAuth::default() });
    StackChange { name: "shop".into(), services: services.collect(), prune: true, ..StackChange::default() }
}

fn deploy_with(cell: &mut Cell, specs: Vec<ServiceSpec>, edit: impl FnOnce(&mut StackChange)) {
    let mut change = stack(cell, specs);
    edit(&mut change);
    cell.run(Body::DeployStack(Box::new(change))).expect("the deploy is valid");
}

fn deploy(cell: &mut Cell, image: &str) {
    deploy_with(cell, vec![service("web", image)], |_| {});
}

fn watched(cell: &mut Cell, image: &str) {
    deploy_with(cell, vec![service("web", image)], |change| change.rolls_back_on_failure = true);
}

/// Deploys `web` with a secret that has this content.
fn deploy_secret(cell: &mut Cell, text: &str) {
    let mut web = service("web", "web:1");
    web.task.container.files = vec![FileRef::new(PayloadKind::Secret, "key")];
    let spec = PayloadSpec { kind: PayloadKind::Secret, name: "key".into(), labels: labels() };
    let content = Content { bytes: text.as_bytes().into(), is_template: false };
    deploy_with(cell, vec![web], |change| change.payloads = vec![NewPayload { id: KEY, spec, content }]);
}

fn roll_back(cell: &mut Cell, to: u64) -> Result<Answer, Refusal> {
    cell.run(Body::RollBackStack(StackRollback { name: "shop".into(), to, ..StackRollback::default() }))
}

fn end(cell: &mut Cell, number: u64, failure: &str) {
    let index = cell.state.deploy("shop", number).expect("the entry exists").index;
    cell.run(Body::EndDeploy { stack: "shop".into(), number, index, failure: failure.into() }).expect("never refused");
}

fn named(cell: &Cell, name: &str) -> Arc<Service> {
    Arc::clone(cell.state.find_service(name).expect("the service exists"))
}

fn image(cell: &Cell) -> String {
    named(cell, "web").spec.task.container.image.clone()
}

fn numbers(cell: &Cell) -> Vec<u64> {
    cell.state.deploys_of("shop").iter().map(|deploy| deploy.number).collect()
}

fn versions(cell: &Cell) -> Vec<u64> {
    cell.state.payload(KEY).expect("the secret exists").versions.iter().map(|version| version.number).collect()
}

#[test]
fn an_entry_lists_images_first_and_no_values_and_an_equal_deploy_adds_none() {
    let mut cell = Cell::new();
    deploy_with(&mut cell, vec![service("web", "web@sha256:1"), service("cache", "cache")], |_| {});
    let mut web = service("web", "web@sha256:2");
    web.task.container.env = vec!["KEY=planted".into()];
    for _ in 0..2 {
        deploy_with(&mut cell, vec![web.clone(), service("worker", "worker")], |_| {});
    }
    assert_eq!(numbers(&cell), [1, 2]);
    let changes = cell.state.deploy("shop", 2).unwrap().changes.iter();
    let lines: Vec<String> =
        changes.map(|it| format!("{} {}: {}>{}", it.object, it.field, it.before, it.after)).collect();
    let expected = [
        "cache Service: >removed",
        "web Service: >updated",
        "web Image: web@sha256:1>web@sha256:2",
        "worker Service: >created",
        "worker Image: >worker",
        "web Variable KEY: >",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn a_rollback_restores_services_with_their_networks_and_logins_and_leaves_volumes_alone() {
    let mut cell = Cell::new();
    let back = NetworkSpec { name: "back".into(), labels: labels(), ..NetworkSpec::default() };
    let mut cache = service("cache", "private.example/cache");
    cache.task.networks = spec_on("", &["back"]).task.networks;
    let agent = ServiceSpec { mode: ServiceMode::Global, ..service("agent", "agent") };
    deploy_with(&mut cell, vec![cache, service("web", "web:1"), agent], |change| {
        change.networks = vec![NetworkSpecWithId { id: NetworkId(30), spec: back }];
        change.services[0].auth = RegistryAuth("for the cache".into());
    });
    let pruned = named(&cell, "cache").id;
    deploy(&mut cell, "web:2");
    let settings = VolumeSettings { drain: Some(DrainPolicy::Move), ..VolumeSettings::default() };
    deploy_with(
        &mut cell,
        vec![service("web", "other.example/web"), service("agent", "agent"), service("new", "new")],
        |change| {
            change.services[0].auth = RegistryAuth("for another registry".into());
            change.volumes = vec![VolumePolicy { name: "shop_data".into(), stack: String::new(), settings }];
        },
    );
    cell.reconcile(vec![Change::ForgetService { service: pruned }]);
    cell.run(Body::RemoveNetwork { id: NetworkId(30) }).unwrap();

    roll_back(&mut cell, 1).unwrap();
    let (cache, back) = (named(&cell, "cache"), cell.state.find_network("back").unwrap().id);
    assert_eq!(
        (&cache.spec.task.networks[0].target, cache.registry_auth.0.as_str()),
        (&back.to_string(), "for the cache")
    );
    assert_eq!((image(&cell).as_str(), named(&cell, "web").registry_auth.0.as_str()), ("web:1", ""));
    assert_eq!(named(&cell, "agent").spec.mode, ServiceMode::Global);
    assert!(cell.state.find_service("new").is_err() && cell.state.volume_policy("shop_data").is_some());
    let entry = cell.state.deploy("shop", 4).unwrap();
    assert_eq!((entry.origin, entry.restores), (Origin::Rollback, 1));
}

#[test]
fn a_rollback_that_is_refused_changes_nothing() {
    let mut cell = Cell::new();
    assert_eq!(roll_back(&mut cell, 0), Err(Refusal::not_found("stack", "shop")));
    let publishing = |mut spec: ServiceSpec| {
        spec.endpoint.ports = vec![port(80, 8080)];
        spec
    };
    deploy_with(&mut cell, vec![service("web", "web:1"), publishing(service("www", "www"))], |_| {});
    assert!(roll_back(&mut cell, 0).unwrap_err().to_string().contains("no earlier deploy"));
    deploy(&mut cell, "web:2");
    assert!(roll_back(&mut cell, 7).unwrap_err().to_string().contains("no deploy 7; its history has 1, 2"));
    let outdated = StackRollback { name: "shop".into(), to: 1, basis: "0f".into(), ..StackRollback::default() };
    assert!(cell.refused(Body::RollBackStack(outdated)).contains("has changed since this plan"));
    cell.service(5, publishing(spec("other")));
    assert!(roll_back(&mut cell, 1).unwrap_err().to_string().contains("8080"));
    assert_eq!((image(&cell).as_str(), numbers(&cell)), ("web:2", vec![1, 2]));
}

#[test]
fn a_rollback_returns_to_what_other_commands_had_made_before_the_deploy() {
    let mut cell = Cell::new();
    deploy(&mut cell, "web:1");
    let web = named(&cell, "web").id;
    cell.update(web, |spec| spec.task.container.image = "web:fix".into()).unwrap();
    deploy(&mut cell, "web:2");
    assert_eq!(cell.state.deploy("shop", 2).unwrap().origin, Origin::Other);
    for expected in ["web:fix", "web:2"] {
        roll_back(&mut cell, 0).unwrap();
        assert_eq!(image(&cell), expected);
    }
}

#[test]
fn a_forced_restart_is_no_change_that_a_rollback_undoes() {
    let mut cell = Cell::new();
    for image in ["web:1", "web:2"] {
        deploy_with(&mut cell, vec![service("web", image), service("db", "db")], |_| {});
    }
    let db = named(&cell, "db").id;
    cell.update(db, |spec| spec.task.force_update = 1).unwrap();
    let restarted = named(&cell, "db").spec_version;
    roll_back(&mut cell, 0).unwrap();
    assert_eq!((image(&cell).as_str(), named(&cell, "db").spec_version), ("web:1", restarted));
    assert_eq!(numbers(&cell), [1, 2, 3]);
}

#[test]
fn a_number_of_tasks_that_the_cluster_chooses_is_no_change() {
    for (autoscale, is_same) in [(None, false), (Some(Default::default()), true)] {
        let with = |replicas| {
            let mode = ServiceMode::Replicated { replicas };
            Arc::new(ServiceSpec { mode, autoscale: Option::clone(&autoscale), ..spec("web") })
        };
        let services = vec![DeployedService { spec: with(2), ..DeployedService::default() }];
        assert_eq!(Deploy { services, ..Deploy::default() }.has(&with(5)), is_same);
    }
}

#[test]
fn ten_deploys_keep_their_secrets_and_never_block_a_new_version() {
    let mut cell = Cell::new();
    for number in 1..=25 {
        deploy_secret(&mut cell, &number.to_string());
    }
    let kept: Vec<u64> = (16..=25).collect();
    assert_eq!((kept.len(), numbers(&cell), versions(&cell)), (DEPLOYS_KEPT, kept.clone(), kept));
    roll_back(&mut cell, 16).unwrap();
    assert_eq!(named(&cell, "web").spec.task.container.files[0].version, 16);

    // Versions that are in use push out the oldest ones of the history.
    for number in 0..7_u8 {
        let mut user = spec(&format!("user{number}"));
        user.task.container.files =
            vec![FileRef { on_update: OnUpdate::Keep, ..FileRef::new(PayloadKind::Secret, "key") }];
        cell.service(10 + u128::from(number), user);
        let (version, content) =
            (cell.state.payload(KEY).unwrap().meta.version, Content { bytes: [number].into(), is_template: false });
        cell.run(Body::UpdatePayload { id: KEY, version, labels: labels(), content: Some(content), is_deploy: true })
            .unwrap();
    }
    assert_eq!(versions(&cell).len(), PAYLOAD_VERSIONS_KEPT);
    assert!(roll_back(&mut cell, 17).unwrap_err().to_string().contains("needs version 17 of secret \"key\""));
}

#[test]
fn large_deploys_shorten_the_history() {
    let mut cell = Cell::new();
    for number in 1..=5 {
        let mut web = service("web", &format!("web:{number}"));
        web.task.container.args = vec!["x".repeat(3 << 20)];
        // One command without the checks of `Cell::run`, which would hash all these bytes again and again.
        let command = cell.command(Body::DeployStack(Box::new(stack(&cell, vec![web]))));
        cell.state.apply(cell.state.index() + 1, &command, [0; 32]).result.unwrap();
    }
    assert_eq!(numbers(&cell), [3, 4, 5]);
}

#[test]
fn a_failure_returns_to_the_last_deploy_with_a_verdict_and_later_rollbacks_skip_it() {
    let mut cell = Cell::new();
    deploy(&mut cell, "web:1");
    watched(&mut cell, "web:2");
    end(&mut cell, 2, "");
    for number in 3..=15 {
        watched(&mut cell, &format!("web:{number}"));
    }
    end(&mut cell, 14, "too late");
    assert_eq!(
        (image(&cell).as_str(), cell.state.deploy("shop", 14).unwrap().state),
        ("web:15", DeployState::Replaced)
    );
    end(&mut cell, 15, "it crashed");
    end(&mut cell, 15, "a second leader says so too");
    let (failed, latest) = (cell.state.deploy("shop", 15).unwrap(), numbers(&cell).pop());
    assert_eq!((failed.state, failed.reason.as_str(), latest), (DeployState::RolledBack, "it crashed", Some(16)));
    assert_eq!(image(&cell), "web:2");
    assert!(roll_back(&mut cell, 0).is_err(), "no other entry has succeeded");
}

#[test]
fn a_failed_deploy_that_cannot_be_rolled_back_stays_as_it_is() {
    let mut cell = Cell::new();
    deploy_secret(&mut cell, "one");
    watched(&mut cell, "web:2");
    cell.run(Body::RemovePayload { id: KEY }).unwrap();
    end(&mut cell, 2, "it crashed");
    let failed = cell.state.deploy("shop", 2).unwrap();
    assert_eq!((failed.state, image(&cell).as_str(), numbers(&cell)), (DeployState::Failed, "web:2", vec![1, 2]));
    assert!(
        failed.reason.starts_with("it crashed; the stack was not rolled back: deploy 1 needs"),
        "{}",
        failed.reason
    );
}

#[test]
fn the_history_ends_with_the_stack_or_its_last_service_and_needs_level_4() {
    let mut cell = Cell::new();
    deploy_with(&mut cell, vec![service("web", "web"), service("db", "db")], |_| {});
    for (name, left) in [("db", 1), ("web", 0)] {
        let id = named(&cell, name).id;
        cell.run(Body::RemoveService { id }).unwrap();
        assert_eq!(numbers(&cell).len(), left);
    }
    deploy(&mut cell, "web:1");
    cell.run(Body::RemoveStack { name: "shop".into() }).unwrap();
    assert!(numbers(&cell).is_empty());

    let older = |record| match record {
        Record::Cluster(mut cluster) => {
            cluster.feature_level = 3;
            Record::Cluster(cluster)
        }
        other => other,
    };
    cell.state = State::from_records(cell.state.records().map(older)).unwrap();
    deploy(&mut cell, "web:1");
    assert!(numbers(&cell).is_empty());
}

/// Deploys `web` with canaries and a secret, and starts a task of this version in a slot of its own.
fn try_version(cell: &mut Cell, number: u8, on_update: OnUpdate) -> ServiceId {
    let mut web = ServiceSpec { canary: Some(Default::default()), ..service("web", &format!("web:{number}")) };
    web.task.container.files = vec![FileRef { on_update, ..FileRef::new(PayloadKind::Secret, "key") }];
    web.labels.insert("version".into(), number.to_string());
    let spec = PayloadSpec { kind: PayloadKind::Secret, name: "key".into(), labels: labels() };
    let content = Content { bytes: [number].into(), is_template: false };
    deploy_with(cell, vec![web], |change| change.payloads = vec![NewPayload { id: KEY, spec, content }]);
    let (web, node) = (named(cell, "web").id, cell.worker(10 + u128::from(number)));
    let task = cell.assigned(number.into(), web, number.into(), node);
    cell.report(task, TaskState::Running, false);
    web
}

fn rotate(cell: &mut Cell) {
    let version = cell.state.payload(KEY).expect("the secret exists").meta.version;
    let content = Some(Content { bytes: "rotated".as_bytes().into(), is_template: false });
    cell.run(Body::UpdatePayload { id: KEY, version, labels: labels(), content, is_deploy: false }).expect("accepted");
}

fn limit_and_scale(spec: &mut ServiceSpec) {
    spec.labels.insert("allow".into(), "office".into());
    spec.mode = ServiceMode::Replicated { replicas: 2 };
}

fn fail_update(cell: &mut Cell) {
    let web = named(cell, "web");
    cell.reconcile(vec![Change::RollBack { service: web.id, version: web.meta.version, reason: "errors".into() }]);
}

#[test]
fn failed_canaries_undo_only_their_own_update() {
    for on_update in [OnUpdate::Exchange { signal: None }, OnUpdate::Restart] {
        let mut cell = Cell::new();
        let web = try_version(&mut cell, 1, on_update.clone());
        let mut expected = named(&cell, "web").spec.as_ref().clone();
        try_version(&mut cell, 2, on_update);
        cell.update(web, limit_and_scale).unwrap();
        rotate(&mut cell);
        fail_update(&mut cell);
        limit_and_scale(&mut expected);
        expected.task.container.files[0].version = 3;
        assert_eq!(*named(&cell, "web").spec, expected);
    }
}

#[test]
fn a_rotation_that_fails_by_itself_is_undone() {
    let mut cell = Cell::new();
    try_version(&mut cell, 1, OnUpdate::Restart);
    rotate(&mut cell);
    fail_update(&mut cell);
    assert_eq!(named(&cell, "web").spec.task.container.files[0].version, 1);
}

#[test]
fn no_rollback_returns_to_canaries_that_were_not_promoted() {
    for is_of_stack in [false, true] {
        let mut cell = Cell::new();
        let id = try_version(&mut cell, 1, OnUpdate::Restart);
        for number in [2, 3] {
            try_version(&mut cell, number, OnUpdate::Restart);
            cell.update(id, limit_and_scale).unwrap();
        }
        cell.run(Body::PromoteService { id, spec_version: named(&cell, "web").spec_version }).unwrap();
        for expected in ["web:1", "web:3"] {
            if is_of_stack { roll_back(&mut cell, 0) } else { cell.rollback(id) }.unwrap();
            assert_eq!(image(&cell), expected);
        }
    }
}

#[test]
fn a_failed_deploy_keeps_what_other_commands_have_changed() {
    let mut cell = Cell::new();
    for image in ["web:1", "web:2"] {
        let specs = vec![service("web", image), service("api", "api:1"), service("old", "old")];
        deploy_with(&mut cell, specs, |change| change.rolls_back_on_failure = image == "web:2");
    }
    cell.update(named(&cell, "web").id, limit_and_scale).unwrap();
    cell.update(named(&cell, "api").id, |spec| spec.task.container.image = "api:2".into()).unwrap();
    cell.service(9, service("extra", "extra"));
    end(&mut cell, 2, "it crashed");
    let images = ["web", "api", "old", "extra"].map(|name| named(&cell, name).spec.task.container.image.clone());
    assert_eq!(images, ["web:1", "api:2", "old", "extra"]);
    assert!(named(&cell, "web").spec.labels.contains_key("allow"));
}

#[test]
fn a_failed_deploy_keeps_the_allow_list_of_a_further_deploy() {
    let mut cell = Cell::new();
    let mut limited = service("web", "web:2");
    limit_and_scale(&mut limited);
    for (number, spec) in [service("web", "web:1"), service("web", "web:2"), limited].into_iter().enumerate() {
        deploy_with(&mut cell, vec![spec], |change| change.rolls_back_on_failure = number > 0);
    }
    end(&mut cell, 3, "it crashed");
    assert!(image(&cell) == "web:1" && named(&cell, "web").spec.labels.contains_key("allow"));
}

#[test]
fn a_rollback_restores_changed_and_pruned_jobs_without_a_run() {
    let job = |name, image| ServiceSpec { mode: ServiceMode::GlobalJob, ..service(name, image) };
    let mut cell = Cell::new();
    deploy_with(&mut cell, vec![job("web", "1"), job("seed", "1")], |_| {});
    deploy_with(&mut cell, vec![job("web", "2")], |_| {});
    roll_back(&mut cell, 0).unwrap();
    assert!(image(&cell) == "1" && named(&cell, "web").is_idle_job() && named(&cell, "seed").is_idle_job());
    deploy_with(&mut cell, vec![job("web", "2")], |_| {});
    assert!(!named(&cell, "web").is_idle_job());
}

#[test]
fn the_update_of_a_sleeping_service_has_its_trial_and_its_rollback() {
    for canary in [None, Some(Default::default())] {
        let (mut cell, has_canary) = (Cell::new(), canary.is_some());
        let autoscale = rswarm_types::parse::parse_autoscale("min=0,idle=1m").unwrap();
        let id = cell.service(5, ServiceSpec { autoscale, canary, ..service("web", "web:1") });
        let version = named(&cell, "web").meta.version;
        cell.reconcile(vec![Change::Scale { service: id, version, from: 1, to: 0, reason: "idle".into() }]);
        for image in ["web:2", "web:3"] {
            cell.update(id, |spec| spec.task.container.image = image.into()).unwrap();
            assert_eq!(named(&cell, "web").canary().is_some(), has_canary);
        }
        let old = cell.state.tasks().filter(|task| task.spec.task.container.image == "web:1");
        assert_eq!(old.count(), usize::from(has_canary));
        fail_update(&mut cell);
        assert_eq!(image(&cell), "web:1");
    }
}

#[test]
fn old_tasks_get_a_rotated_secret_but_not_that_of_a_deploy_on_trial() {
    let mut cell = Cell::new();
    for number in [1, 2] {
        try_version(&mut cell, number, OnUpdate::Exchange { signal: None });
    }
    let used =
        |cell: &Cell| [1, 2].map(|id| cell.state.running_spec(cell.task(TaskId(id))).task.container.files[0].version);
    assert_eq!(used(&cell), [1, 2]);
    rotate(&mut cell);
    assert_eq!(used(&cell), [3, 3]);
}

#[test]
fn a_failed_deploy_restores_domains_by_name_and_opens_none() {
    use rswarm_types::edge::domain;
    let mut cell = Cell::new();
    for (image, domains) in [
        ("web:1", "a.test old.test a.test/admin,allow=10.0.0.1 b.test"),
        ("web:2", "a.test a.test/admin,allow=10.0.0.1 b.test,allow=10.0.0.2"),
        ("web:2", "a.test a.test/admin,allow=10.0.0.1 www.test b.test,allow=10.0.0.2"),
    ] {
        let mut spec = service("web", image);
        domains.split(' ').for_each(|text| domain::add(&mut spec.labels, text));
        deploy_with(&mut cell, vec![spec], |change| change.rolls_back_on_failure = image != "web:1");
    }
    end(&mut cell, 3, "it crashed");
    let all = domain::of_labels(&named(&cell, "web").spec.labels);
    let mut all: Vec<String> = all.iter().map(|one| format!("{one} {}", one.own.allow.len())).collect();
    all.sort();
    assert_eq!(all, ["a.test 0", "a.test/admin 1", "b.test 1", "old.test 0", "www.test 0"]);
}

#[test]
fn a_failed_deploy_keeps_the_login_of_a_domain_that_it_gave_to_another_service() {
    use rswarm_types::edge::domain;
    let mut cell = Cell::new();
    for (name, text) in [("web", "a.test"), ("www", "a.test,allow=10.0.0.1")] {
        let mut spec = service(name, "web:1");
        domain::add(&mut spec.labels, text);
        deploy_with(&mut cell, vec![spec], |change| {
            (change.prune, change.rolls_back_on_failure) = (true, name == "www")
        });
    }
    end(&mut cell, 2, "it crashed");
    assert_eq!(domain::of_labels(&named(&cell, "web").spec.labels)[0].own.allow.len(), 1);
}

fn digest(digit: char) -> String {
    format!("sha256:{}", String::from(digit).repeat(64))
}

/// Returns a service that runs a version of the tag `app:1`.
fn pinned(name: &str, digit: char) -> ServiceSpec {
    let mut spec = service(name, &format!("app:1@{}", digest(digit)));
    spec.labels.insert(IMAGE_LABEL.into(), "app:1".into());
    spec
}

#[test]
fn the_records_of_a_tag_follow_deploys_pulls_and_rollbacks() {
    let mut cell = Cell::new();
    let record = |cell: &Cell| cell.state.tags_of_stack("shop")[0].clone();
    for digit in ['a', 'b'] {
        deploy_with(&mut cell, vec![pinned("web", digit)], |change| change.looked_up = vec!["web".into()]);
        assert_eq!((record(&cell).digest, record(&cell).source), (digest(digit), TagSource::Registry));
    }
    let pull = TagRecord { name: record(&cell).name, digest: digest('c'), ..TagRecord::default() };
    cell.run(Body::RecordPull(Box::new(pull.clone()))).unwrap();
    let pulled_at = cell.state.pulled_tag(&pull.name).unwrap().index;
    assert!(record(&cell).index < pulled_at);

    roll_back(&mut cell, 0).unwrap();
    assert_eq!((record(&cell).digest, record(&cell).source), (digest('a'), TagSource::Rollback));
    assert!(record(&cell).index > pulled_at, "the next up must not undo the rollback");
    let restored = State::from_records(cell.state.records()).unwrap();
    assert!(restored.tag_records().eq(cell.state.tag_records()));
}

#[test]
fn an_automatic_update_is_a_deploy_with_the_services_migration() {
    let mut cell = Cell::new();
    let mut web = pinned("web", 'a');
    web.labels.insert(AUTO_UPDATE_LABEL.into(), "0 4 * * *".into());
    web.depends_on = vec![Dependency { service: "migrate".into(), condition: DependencyCondition::Completed }];
    let peer = ServiceSpec { name: "peer".into(), ..web.clone() };
    let mode = ServiceMode::ReplicatedJob { max_concurrent: 1, completions: 1 };
    deploy_with(
        &mut cell,
        vec![web, peer, ServiceSpec { mode, ..pinned("migrate", 'a') }, pinned("worker", 'a')],
        |_| {},
    );
    let images = |cell: &Cell| {
        ["web", "peer", "migrate", "worker"].map(|name| named(cell, name).spec.task.container.image.clone())
    };
    let [old, new] = ['a', 'b'].map(|digit| pinned("web", digit).task.container.image);

    let web = named(&cell, "web");
    let report = ImageReport {
        service: web.id,
        version: web.meta.version,
        available: new.clone(),
        updates: true,
        ..Default::default()
    };
    cell.run(Body::ReportImage(Box::new(report))).unwrap();
    assert_eq!(images(&cell), [&*new, &new, &new, &old]);
    assert!(cell.state.deploy("shop", 2).unwrap().is_auto_update);

    end(&mut cell, 2, "it crashed");
    assert_eq!(images(&cell), [&*old; 4]);
    assert_eq!(named(&cell, "web").image_watch.as_ref().unwrap().rejected, [digest('b')]);
}

#[test]
fn an_automatic_update_ends_only_the_warning_about_an_automatic_one() {
    let mut cell = Cell::new();
    let mut web = pinned("web", 'a');
    web.labels.insert(AUTO_UPDATE_LABEL.into(), "0 4 * * *".into());
    let find_image = |cell: &mut Cell, digit| {
        let (web, available) = (named(cell, "web"), pinned("web", digit).task.container.image);
        let report =
            ImageReport { service: web.id, version: web.meta.version, available, updates: true, ..Default::default() };
        cell.run(Body::ReportImage(Box::new(report))).unwrap();
    };
    let undone = |cell: &Cell| cell.state.undone_deploy("shop").map(|(failed, _)| failed.number);
    deploy_with(&mut cell, vec![web.clone(), pinned("worker", 'a')], |_| {});
    deploy_with(&mut cell, vec![web.clone(), pinned("worker", 'b')], |change| change.rolls_back_on_failure = true);
    end(&mut cell, 2, "it crashed");
    find_image(&mut cell, 'b');
    assert_eq!(undone(&cell), Some(2));

    end(&mut cell, 4, "it crashed");
    assert_eq!(undone(&cell), Some(4));
    find_image(&mut cell, 'c');
    assert_eq!(undone(&cell), None);
}

#[test]
fn a_rollback_undoes_the_secrets_of_deploys_but_no_update_by_hand() {
    let mut cell = Cell::new();
    let in_use = |cell: &Cell| named(cell, "web").spec.task.container.files[0].version;
    deploy_secret(&mut cell, "leaked");
    let content = Some(Content { bytes: b"fresh".as_slice().into(), is_template: false });
    let version = cell.state.payload(KEY).unwrap().meta.version;
    cell.run(Body::UpdatePayload { id: KEY, version, labels: labels(), content, is_deploy: false }).unwrap();
    // The file follows the update, and then gets another password.
    deploy_secret(&mut cell, "fresh");
    deploy_secret(&mut cell, "wrong");
    assert_eq!(in_use(&cell), 3);
    roll_back(&mut cell, 1).unwrap();
    assert_eq!(in_use(&cell), 2);
}

#[test]
fn no_rollback_admits_more_clients() {
    let version = |name: &str, publish: &str, list: &str, domain: &str| {
        let mut spec = service(name, if list.is_empty() { "db:1" } else { "db:2" });
        spec.endpoint.ports = rswarm_types::parse::parse_publish(publish).unwrap();
        spec.endpoint.access.add(rswarm_types::spec::port_access::parse_port_allow(list).unwrap_or_default());
        rswarm_types::edge::domain::add(&mut spec.labels, domain);
        spec
    };
    let closed = |name| version(name, "0.0.0.0:5432:80", "5432=1.0.0.1", "a.org,allow=1.0.0.1");
    for (later_name, is_of_stack) in [("web", true), ("web", false), ("renamed", true)] {
        let mut cell = Cell::new();
        deploy_with(&mut cell, vec![version("web", "5432:80", "", "a.org,allow=1.0.0.0/8")], |_| {});
        deploy_with(&mut cell, vec![closed(later_name)], |_| {});
        let id = named(&cell, later_name).id;
        if is_of_stack { roll_back(&mut cell, 1) } else { cell.rollback(id) }.unwrap();
        let (restored, expected) = (named(&cell, "web"), closed("web"));
        assert_eq!((image(&cell).as_str(), &restored.spec.labels), ("db:1", &expected.labels));
        assert_eq!(restored.spec.endpoint, expected.endpoint, "{later_name}");
    }
    let mut cell = Cell::new();
    let web = cell.service(50, ServiceSpec { task: closed("web").task, ..version("web", "5432:80", "", "a.org") });
    cell.update(web, |spec| *spec = closed("web")).unwrap();
    assert!(cell.rollback(web).unwrap_err().to_string().contains("would only admit more clients"));
}

#[test]
fn a_rollback_that_keeps_a_narrower_address_keeps_the_port_published() {
    for (wide, narrow) in [("8080:80", "0.0.0.0:8080:80"), ("80", "0.0.0.0::80")] {
        let mut cell = Cell::new();
        for publish in [wide, narrow] {
            let mut spec = service("web", "web:1");
            spec.endpoint.ports = rswarm_types::parse::parse_publish(publish).unwrap();
            deploy_with(&mut cell, vec![spec], |_| {});
        }
        let published = named(&cell, "web").ports.clone();
        roll_back(&mut cell, 1).unwrap();
        assert_eq!((published.len(), &named(&cell, "web").ports), (1, &published));
    }
}
