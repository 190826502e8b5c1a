//! Quotas of stacks and patterns, through random changes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rswarm_types::access::AccessChange;
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::quota::Resource;
use rswarm_types::command::{Answer, Body};
use rswarm_types::spec::{STACK_LABEL, ServiceMode, ServiceSpec};
use rswarm_types::{Bytes, Refusal, ServiceId};

use crate::common::{Cell, spec};

const STACKS: [&str; 3] = ["pr-1", "pr-2", "prod"];
const UNIT: u64 = 64 << 20;

fn allow(cell: &mut Cell, stack: &str, allowed: Allowed) -> Result<Answer, Refusal> {
    let change =
        AccessChange::Allow { stack: stack.into(), add: [allowed].into_iter().collect(), remove: Default::default() };
    cell.run(Body::Access(Box::new(change)))
}

fn of_stack(stack: &str, name: &str) -> ServiceSpec {
    ServiceSpec { labels: [(STACK_LABEL.into(), stack.into())].into(), ..spec(&format!("{stack}_{name}")) }
}

fn resize(spec: &mut ServiceSpec, replicas: u64, units: u64) {
    spec.mode = ServiceMode::Replicated { replicas };
    spec.task.resources.limit_memory = Bytes(units * UNIT);
}

/// Adds up the specs of the previews, without the store's own sum.
fn sum<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> u64 {
    let previews = specs.filter(|spec| spec.name.starts_with("pr-"));
    previews.map(|spec| spec.tasks_at_most() * spec.task.resources.limit_memory.0).sum()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn exactly_the_changes_that_grow_beyond_the_quota_are_refused(
        steps in prop::collection::vec((0..8, 0..6u128, 0..5u64, 1..4u64), 1..60),
    ) {
        let (mut cell, mut max) = (Cell::new(), 10 * UNIT);
        allow(&mut cell, "pr-*", Allowed::Max(Resource::Memory, max)).unwrap();
        for (kind, number, replicas, units) in steps {
            let (id, before) = (ServiceId(100 + number), cell.state.clone());
            let others = || before.services().filter(|own| own.id != id && !own.removing).map(|own| &*own.spec);
            let old = before.service(id);
            let mut wanted = of_stack(STACKS[number as usize % 3], &number.to_string());
            resize(&mut wanted, replicas, units);
            let result = match (kind, old) {
                (0, _) => {
                    max = (replicas + 1) * units * UNIT;
                    allow(&mut cell, "pr-*", Allowed::Max(Resource::Memory, max)).unwrap();
                    continue;
                }
                (_, None) => cell.create(id.0, wanted.clone()),
                (1, Some(old)) if old.previous.is_some() => {
                    wanted = ServiceSpec::clone(old.previous.as_ref().unwrap());
                    cell.rollback(id)
                }
                _ => cell.update(id, |spec| resize(spec, replicas, units)),
            };
            let (was, would_be) = (sum(others().chain(old.map(|own| &*own.spec))), sum(others().chain([&wanted])));
            let is_refused = matches!(result, Err(Refusal::Exhausted(_)));
            prop_assert_eq!(is_refused, would_be > max.max(was), "{:?}", result);
            prop_assert_eq!(cell.state.quota_use("pr-*", Resource::Memory), if result.is_ok() { would_be } else { was });
        }
    }
}

#[test]
fn a_task_without_a_limit_gets_the_default_or_is_refused() {
    let mut cell = Cell::new();
    let old = cell.service(1, of_stack("blog", "old"));
    allow(&mut cell, "blog", Allowed::Max(Resource::Memory, 3 * UNIT)).unwrap();
    let refusal = cell.create(2, of_stack("blog", "web")).unwrap_err().to_string();
    assert!(refusal.contains("--limit-memory") && refusal.contains("--default-memory"), "{refusal}");
    assert!(cell.update(old, |spec| resize(spec, 2, 0)).is_err(), "what runs may stay, but not grow");
    cell.update(old, |spec| drop(spec.labels.insert("a".into(), "b".into()))).unwrap();

    allow(&mut cell, "blog", Allowed::DefaultLimit(Resource::Memory, UNIT)).unwrap();
    let web = cell.service(2, ServiceSpec { mode: ServiceMode::Global, ..of_stack("blog", "web") });
    assert_eq!(cell.state.service(web).unwrap().spec.task.resources.limit_memory, Bytes(UNIT));
    cell.worker(7);
    assert_eq!(cell.state.quota_use("blog", Resource::Memory), 2 * UNIT, "a global service counts once for each node");
}

#[test]
fn patterns_with_allowances_do_not_overlap() {
    let mut cell = Cell::new();
    allow(&mut cell, "pr-*", Allowed::Managers).unwrap();
    let refusal = allow(&mut cell, "pr-a-*", Allowed::Managers).unwrap_err().to_string();
    assert!(refusal.contains("pr-*"), "{refusal}");
    allow(&mut cell, "prod-*", Allowed::Managers).unwrap();
}
