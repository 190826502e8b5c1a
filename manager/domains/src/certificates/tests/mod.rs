//! Runs the keeper against a simulated authority while leaders die at any step.
//!
//! For more seeds than the default: `RSWARM_SEEDS=5000 cargo test -p rswarm-domains leaders`.

mod authorities;
mod boulder;
mod world;

use std::sync::Arc;
use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::edge::certificate::{EdgeChange, Issued, ManagedCertificate};
use tokio::time::{sleep, timeout};

use super::plan::{self, DAY, Facts, MINUTE, Step};
use super::{AcmeError, Cluster as _, ErrorKind, Progress, keep};
use crate::fixture::{Fixture, START};
use crate::routes::Source;
use crate::status::{self, Condition};
use world::World;

const SEEDS: u64 = 40;
/// Names that need a certificate from the authority.
const NAMES: [&str; 3] = ["*.b.org", "a.org", "www.a.org"];

fn simulate(seed: u64, domains: &str, run: impl AsyncFnOnce(&Arc<World>)) {
    let mut fixture = Fixture::new();
    fixture.secret("dns", "hook=https://dns.test");
    fixture.settings(|edge| edge.acme.dns = "dns".into());
    fixture.service("web", &[&format!("rswarm.domain={domains}")]);
    simulate_with(seed, fixture, run);
}

fn simulate_with(seed: u64, fixture: Fixture, run: impl AsyncFnOnce(&Arc<World>)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let world = Arc::new(World::new(seed, fixture));
        tokio::select! {
            biased;
            () = world.run_nodes() => {}
            () = run(&world) => {}
        }
    });
}

async fn lead_for(world: &World, time: Duration) {
    timeout(time, keep(&world.leader(), world)).await.expect_err("the keeper never ends");
}

/// Lets many leaders die after a short time, and then one finish the work.
async fn lead_with_faults(world: &World, has_zombies: bool) {
    let loss = world.below(3) * 10;
    world.lock().loss = loss;
    for _ in 0..world.below(30) {
        let leader = world.leader();
        let mut running = std::pin::pin!(keep(&leader, world));
        timeout(world.up_to_ms(2_500), &mut running).await.expect_err("the keeper never ends");
        if has_zombies && world.below(3) == 0 {
            // The old leader continues beside the new one, with an outdated state or with the current one.
            let view = (world.below(2) == 0).then(|| leader.view());
            *leader.frozen.lock().expect("no test has panicked") = view;
            tokio::select! {
                biased;
                () = running => {}
                () = lead_for(world, world.up_to_ms(6_000)) => {}
            }
        }
    }
    world.lock().loss = 0;
    lead_for(world, DAY * 3).await;
}

fn issued(world: &World, name: &str) -> Issued {
    let record = world.lock().fixture.state.certificate(name).cloned();
    record.as_ref().and_then(|record| record.issued.clone()).unwrap_or_else(|| panic!("{name}: {record:?}"))
}

/// Checks that the authority has signed `count` certificates for each name, and that the cluster has the last one.
fn check(world: &World, count: usize, has_zombies: bool) {
    for name in NAMES {
        let (stored, inner) = (issued(world, name), world.lock());
        let orders = || inner.orders.iter().filter(|order| order.name == name).map(|order| &order.progress);
        let signed: Vec<_> = orders().filter(|progress| matches!(progress, Progress::Valid(_))).collect();
        assert_eq!(signed.len(), count, "certificates for {name}");
        assert!(signed.contains(&&Progress::Valid(stored.chain)), "the certificate of {name} is lost");
        // Two leaders at the same time can both open an order, but only the stored one continues.
        let is_unused = |progress: &&Progress| !matches!(progress, Progress::Valid(_) | Progress::Invalid(_));
        assert!(has_zombies || orders().filter(is_unused).count() == 0, "{name} was ordered twice");
    }
    let (now, (state, edge)) = (world.now(), world.leader().view());
    assert_eq!(world.lock().accounts.len(), 1);
    assert_eq!(edge.table.certificates.len(), NAMES.len() + 1);
    for (entry, status) in status::domains(&state, &edge, now) {
        assert_eq!((status.condition, status.detail.as_str()), (Condition::Serving, ""), "{}", entry.name);
    }
    assert_eq!(state.audit(), Vec::<String>::new());
}

#[test]
fn leaders_that_die_at_any_step_lose_no_certificate_and_order_none_twice() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first = number("RSWARM_FIRST_SEED").unwrap_or(0);
    for seed in first..first + number("RSWARM_SEEDS").unwrap_or(SEEDS) {
        let run = || {
            simulate(seed, "a.org,www.a.org,*.b.org,x.b.org,db.internal", async |world| {
                let (has_zombies, is_http_closed) = (world.below(2) == 0, world.below(4) == 0);
                world.lock().is_http_closed = is_http_closed;
                lead_with_faults(world, has_zombies).await;
                check(world, 1, has_zombies);

                let internal = issued(world, "db.internal");
                world.lock().skipped += DAY * 61;
                lead_with_faults(world, has_zombies).await;
                check(world, 2, has_zombies);
                assert!(issued(world, "db.internal").not_after > internal.not_after);
            });
        };
        assert!(std::panic::catch_unwind(run).is_ok(), "repeat with RSWARM_FIRST_SEED={seed} RSWARM_SEEDS=1");
    }
}

#[test]
fn the_authority_can_ask_for_an_early_renewal() {
    simulate(1, "*.a.org", async |world| {
        let renewed = async {
            sleep(DAY).await;
            let old = issued(world, "*.a.org");
            let window = (world.now().after(DAY), world.now().after(DAY * 2));
            world.lock().windows.insert(old.renewal_id.clone(), window);
            sleep(DAY * 5).await;
            let (new, inner) = (issued(world, "*.a.org"), world.lock());
            let [_, order] = &inner.orders[..] else { panic!("{} orders", inner.orders.len()) };
            assert!((window.0..window.1.after(MINUTE)).contains(&order.at));
            assert!(order.replaces == old.renewal_id && new.key != old.key && inner.records.is_empty());
        };
        tokio::join!(lead_for(world, DAY * 6), renewed);
    });
}

#[test]
fn failures_are_retried_after_1_10_and_100_minutes_and_then_daily() {
    simulate(1, "a.org", async |world| {
        world.lock().is_http_closed = true;
        world.change(|fixture| fixture.settings(|edge| edge.acme.challenge = Some(Default::default())));
        lead_for(world, DAY * 3).await;
        let inner = world.lock();
        let minutes: Vec<_> = inner.orders.windows(2).map(|pair| pair[1].at.since(pair[0].at).as_secs() / 60).collect();
        assert_eq!(minutes, [1, 10, 100, 1_440, 1_440]);
    });
}

#[test]
fn at_most_ten_orders_start_per_minute() {
    let names: Vec<String> = (0..25).map(|number| format!("n{number}.org")).collect();
    simulate(1, &names.join(","), async |world| {
        lead_for(world, MINUTE * 5).await;
        let inner = world.lock();
        assert_eq!(inner.orders.len(), 25);
        assert!(inner.orders.windows(11).all(|some| some[10].at.since(some[0].at) > MINUTE * 9 / 10));
    });
}

#[test]
fn a_removed_service_keeps_its_certificate_until_it_expires_but_it_is_not_renewed() {
    simulate(1, "a.org", async |world| {
        let remove = |fixture: &mut Fixture| {
            let id = fixture.state.find_service("web").expect("the service exists").id;
            fixture.must(Body::RemoveService { id });
        };
        lead_for(world, MINUTE).await;
        world.change(remove);
        lead_for(world, DAY).await;
        assert!(world.leader().view().1.table.certificates.is_empty());
        world.change(|fixture| fixture.service("web", &["rswarm.domain=a.org"]));
        lead_for(world, DAY).await;
        assert_eq!(world.leader().view().1.table.certificates.len(), 1);
        world.change(remove);
        lead_for(world, DAY * 90).await;
        let inner = world.lock();
        assert_eq!((inner.orders.len(), inner.fixture.state.certificates().count()), (1, 0));
    });
}

#[test]
fn a_name_never_gets_a_sixth_certificate_within_a_week() {
    let history = (0..5).map(|days| START.after(DAY * days)).collect();
    let record = ManagedCertificate { name: "a.org".into(), history, ..ManagedCertificate::default() };
    let next = |days: u32| plan::next(&record, Some(&Source::Acme), &Facts::default(), START.after(DAY * days));
    assert!(matches!(next(5), Step::Delayed(until, _) if until == START.after(DAY * 7)));
    assert_eq!(next(7), Step::Begin);

    let issued = Issued { authority: "https://staging.test".into(), not_after: START, ..Issued::default() };
    let moved = ManagedCertificate { issued: Some(issued), ..record };
    assert_eq!(plan::next(&moved, Some(&Source::Acme), &Facts::default(), START.after(DAY * 5)), Step::Begin);
    let issued = Issued { authority: "https://ca.test".into(), ..Issued::default() };
    assert_eq!(plan::succeeded(&moved, issued, START).history, [START], "each authority counts for itself");
}

#[test]
fn renewals_neither_wait_for_the_order_limit_nor_count_towards_it() {
    let facts = Facts { order_times: vec![START; plan::ORDERS_MAX], ..Facts::default() };
    let issued =
        Issued { authority: facts.settings.directory().into(), not_after: START.after(DAY), ..Issued::default() };
    let record = ManagedCertificate { name: "a.org".into(), issued: Some(issued), ..ManagedCertificate::default() };
    assert_eq!(plan::next(&record, Some(&Source::Acme), &facts, START), Step::Begin);
    assert_eq!(plan::opened(&record, "order".into(), &facts, START).order_times, []);
}

#[test]
fn a_new_version_of_a_secret_changes_the_settings() {
    let hash = |text: &str| {
        let mut fixture = Fixture::new();
        fixture.secret("eab", text);
        fixture.settings(|edge| edge.acme.eab = "eab".into());
        Facts::of(&fixture.state).settings_hash
    };
    assert!(hash("id:a2V5") == hash("id:a2V5") && hash("id:a2V5") != hash("id:bmV3"));
}

#[test]
fn the_retry_delay_of_the_authority_is_honoured() {
    let error = AcmeError { retry_after: Some(DAY * 2), ..AcmeError::new(ErrorKind::Refused, "too\nmany") };
    let failed = plan::failed(&ManagedCertificate::default(), &error, &Facts::default(), START);
    let backoff = failed.backoff.expect("a backoff");
    assert_eq!((backoff.retry_at, backoff.reason.as_str()), (START.after(DAY * 2), "too many"));
}
