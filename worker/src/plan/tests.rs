use std::net::Ipv4Addr;
use std::sync::Arc;

use proptest::prelude::*;
use rswarm_types::spec::{LifecycleHook, NetworkAttachment, PublishMode, ServiceSpec};

use rswarm_types::network::Addresses;
use rswarm_types::task::Attachment;
use rswarm_types::{NetworkId, ServiceId};

use super::*;

const TASK: TaskId = TaskId(1);
const NOW: u64 = 100_000;

fn task(desired: DesiredState) -> AssignedTask {
    AssignedTask { id: TASK, service: ServiceId(2), desired, ..Default::default() }
}

fn local(state: TaskState) -> Local {
    Local { status: TaskStatus { state, message: "as it was".into(), ..Default::default() }, ..Local::default() }
}

fn up(state: TaskState) -> Local {
    let container = Some(Container::Running { pid: 9, started_at_ms: 1 });
    let mut local = Local { container, sandbox: SandboxState::Present, wellness: Wellness::Unchecked, ..local(state) };
    if state == TaskState::Running {
        local.status.pid = 9;
    }
    local
}

fn exited(code: i32) -> Local {
    Local { container: Some(Container::Exited { code, oom: false, at_ms: 5 }), ..up(TaskState::Running) }
}

fn decide(task: Option<AssignedTask>, local: Local, orders: Orders, settled: u64) -> Plan {
    let assignments = Assignments { tasks: task.into_iter().collect(), ..Default::default() };
    let settled = Settled { everywhere: settled, networks: vec![(NetworkId(1), 5), (NetworkId(2), 9)] };
    let moment = Moment { orders, has_session: true, session_ended_ms: 0, now_ms: NOW, settled: &settled };
    let mut tasks = Locals::from_iter([(TASK, local)]);
    Planner::default().plan(&assignments.into(), &mut tasks, moment)
}

/// Returns the steps in a short form: the action, or the reported state, error and exit code.
fn words(plan: &Plan) -> String {
    let steps = plan.steps.iter().map(|step| match step {
        Step::Report(_, status) => {
            let code = status.exit_code.map(|c| format!(" code {c}")).unwrap_or_default();
            let error = if status.error.is_empty() { String::new() } else { format!(" ({})", status.error) };
            let gone = if status.sandbox_gone { " gone" } else { "" };
            format!("{}{code}{error}{gone}", status.state)
        }
        Step::Prepare(_) => "Prepare".into(),
        Step::Abort(_) => "Abort".into(),
        Step::Start(_) => "Start".into(),
        Step::LeaveContainer(_) => "LeaveContainer".into(),
        Step::Revive(_) => "Revive".into(),
        Step::Answer(_) => "Answer".into(),
        Step::RunHooks(_, point) => point.to_string(),
        Step::Stop(_) => "Stop".into(),
        Step::Kill(_) => "Kill".into(),
        Step::Remove(_) => "Remove".into(),
    });
    steps.collect::<Vec<String>>().join(", ")
}

#[test]
fn a_new_container_waits_until_the_others_of_its_deploy_are_created() {
    let mut spec = ServiceSpec::default();
    spec.labels.insert(rswarm_types::spec::COMPOSE_LABEL.into(), String::new());
    spec.task.container.mounts.push(rswarm_types::parse::parse_compose_volume("rows:/rows").unwrap().mount);
    let own = AssignedTask { deploy: 7, spec: spec.into(), ..task(DesiredState::Running) };
    let waiting = |error: &str| TaskStatus { state: TaskState::Preparing, error: error.into(), ..Default::default() };
    for (is_new_container, deploy, status, starts) in [
        (true, 7, waiting(""), false),
        (false, 7, waiting(""), true),
        (true, 8, waiting(""), true),
        (true, 7, waiting("waits for a disk"), true),
        (true, 7, local(TaskState::Rejected).status, true),
    ] {
        let other = AssignedTask { id: TaskId(2), service: ServiceId(3), deploy, ..own.clone() };
        let assignments = Assignments { tasks: [own.clone(), other].into(), ..Default::default() };
        let ready = Local { prepared: true, is_new_container, ..local(TaskState::Ready) };
        let mut tasks = Locals::from_iter([(TASK, ready), (TaskId(2), Local { status, ..Local::default() })]);
        let settled = &Settled::default();
        let moment = Moment { orders: Orders::Fresh, has_session: true, session_ended_ms: 0, now_ms: NOW, settled };
        let plan = Planner::default().plan(&assignments.into(), &mut tasks, moment);
        assert_eq!(plan.sandboxes.contains(&TASK), starts, "{is_new_container} {deploy}");
    }
}

#[test]
fn hooks_delay_the_report_of_a_start_and_the_stop_signal() {
    use DesiredState::{Running, Shutdown};
    let failure = || HookState::Failed("the hook failed".into());
    let starting = |post_start| Local { post_start, ..up(TaskState::Starting) };
    let stopping = |pre_stop| Local { pre_stop, ..up(TaskState::Running) };
    for (desired, grace, local, expected) in [
        (Running, 10, starting(HookState::NotRun), "post_start"),
        (Running, 10, starting(HookState::Running(9)), ""),
        (Running, 10, starting(HookState::Done), "running"),
        (Running, 10, starting(failure()), "Stop"),
        (Running, 10, Local { post_start: failure(), ..exited(0) }, "failed code 0 (the hook failed)"),
        // A restarted daemon has forgotten the hooks.
        (Running, 10, up(TaskState::Running), ""),
        (Shutdown, 10, stopping(HookState::NotRun), "pre_stop"),
        (Shutdown, 10, stopping(HookState::Running(9)), ""),
        (Shutdown, 0, stopping(HookState::Running(9)), "Stop"),
        (Shutdown, 10, Local { pre_stop: failure(), ..exited(0) }, "shutdown code 0 (the hook failed)"),
        (Shutdown, 10, stopping(failure()), "Stop"),
    ] {
        let mut task = task(desired);
        let container = &mut Arc::make_mut(&mut task.spec).task.container;
        let hook = |point| LifecycleHook { point, ..LifecycleHook::default() };
        container.hooks = [HookPoint::PostStart, HookPoint::PreStop].map(hook).into();
        (container.stop_grace, container.stop_signal) = (Some(Duration::from_secs(grace)), "SIGKILL".into());
        assert_eq!(words(&decide(Some(task), local.clone(), Orders::Fresh, 0)), expected, "{local:?}");
    }
}

#[test]
fn a_task_goes_from_assigned_to_running_one_step_after_another() {
    use DesiredState::{Ready, Running};
    use TaskState as S;
    let prepared = |state| Local { prepared: true, ..local(state) };
    let boxed = |state| Local { sandbox: SandboxState::Present, ..prepared(state) };
    for (name, desired, local, expected) in [
        ("new", Ready, local(S::Assigned), "preparing, Prepare"),
        ("being prepared", Ready, Local { work: Some(Work::Prepare), ..local(S::Preparing) }, ""),
        ("prepared", Ready, prepared(S::Preparing), "ready"),
        ("ready, not yet wanted", Ready, prepared(S::Ready), ""),
        ("ready, an earlier daemon prepared it", Ready, local(S::Ready), "Prepare"),
        ("wanted, no sandbox yet", Running, prepared(S::Ready), ""),
        ("wanted, with sandbox", Running, boxed(S::Ready), "starting, Start"),
        ("start that a dead daemon announced", Running, boxed(S::Starting), "Start"),
        ("up", Running, up(S::Starting), "running"),
        ("up and said", Running, up(S::Running), ""),
        ("up, said nothing", Running, Local { wellness: Wellness::Unknown, ..up(S::Ready) }, "starting"),
        ("up, not known how it is", Running, Local { wellness: Wellness::Unknown, ..up(S::Starting) }, ""),
        ("up, not healthy yet", Running, Local { wellness: Wellness::Starting, ..up(S::Starting) }, ""),
        ("up and healthy", Running, Local { wellness: Wellness::Healthy, ..up(S::Starting) }, "running"),
    ] {
        assert_eq!(words(&decide(Some(task(desired)), local, Orders::Fresh, 0)), expected, "{name}");
    }
}

#[test]
fn a_container_that_ends_says_why() {
    use DesiredState::{Running, Shutdown};
    let oom = Local { container: Some(Container::Exited { code: 137, oom: true, at_ms: 5 }), ..exited(0) };
    let lost = Local { container: Some(Container::Lost("power cut".into())), ..exited(0) };
    let unhealthy = Local { wellness: Wellness::Unhealthy("no answer".into()), ..exited(143) };
    for (desired, local, expected) in [
        (Running, exited(0), "complete code 0"),
        (Running, exited(1), "failed code 1 (task: non-zero exit (1))"),
        (Running, oom, "failed code 137 (task: ran out of memory (exit 137))"),
        (Running, lost.clone(), "failed (container lost: power cut)"),
        (Running, unhealthy, "failed code 143 (unhealthy container: no answer)"),
        (Shutdown, exited(143), "shutdown code 143"),
        (Shutdown, lost, "shutdown"),
        (Running, local(TaskState::Running), "failed (container lost: it no longer exists on this node) gone"),
    ] {
        assert_eq!(words(&decide(Some(task(desired)), local, Orders::Fresh, 0)), expected);
    }
}

#[test]
fn a_stop_waits_for_load_balancers_and_then_the_container_with_a_time_limit() {
    let in_mesh = Addresses::from(Ipv4Addr::new(10, 0, 0, 9));
    let stopping = |stop_at| AssignedTask { stop_at, ingress: in_mesh, ..task(DesiredState::Shutdown) };
    let on = |networks: &[u128]| {
        let attachment = |id: &u128| {
            let addresses = Ipv4Addr::new(10, 0, 1, 2).into();
            Attachment { network: NetworkId(*id), addresses, aliases: Vec::new() }
        };
        AssignedTask {
            attachments: networks.iter().map(attachment).collect(),
            ingress: Addresses::default(),
            ..stopping(7)
        }
    };
    let heard = |at: u64| Local { stop_heard_ms: Some(at), has_answered: true, ..up(TaskState::Running) };
    let called = |at: u64| Local { has_answered: false, ..heard(at) };
    let sent = |at: u64| Local { stop_sent_ms: Some(at), ..heard(NOW - 90_000) };
    let killed = |at: u64| Local { killed_ms: Some(at), ..sent(NOW - 60_000) };
    for (name, task, local, settled, expected, wake) in [
        ("at once", stopping(0), heard(NOW), 0, "Stop", None),
        ("not settled", stopping(7), heard(NOW), 6, "", Some(NOW + DRAIN_WAIT_MS)),
        ("settled", stopping(7), heard(NOW), 7, "Stop", None),
        ("settled, and called before", stopping(7), called(NOW), 7, "Answer", None),
        ("not settled, and called", stopping(7), called(NOW), 6, "", Some(NOW + DRAIN_WAIT_MS)),
        ("at once, whoever calls", stopping(0), called(NOW), 0, "Stop", None),
        ("in no kernel", on(&[]), called(NOW), 0, "Stop", None),
        ("settled on its network", on(&[2]), heard(NOW), 0, "Stop", None),
        ("not on another one", on(&[1, 2]), heard(NOW), 9, "", Some(NOW + DRAIN_WAIT_MS)),
        ("on one not told of", on(&[3]), heard(NOW), 6, "", Some(NOW + DRAIN_WAIT_MS)),
        ("but everywhere", on(&[3]), heard(NOW), 7, "Stop", None),
        ("waited enough", stopping(7), heard(NOW - DRAIN_WAIT_MS), 6, "Stop", None),
        ("in grace", stopping(7), sent(NOW - 1), 0, "", Some(NOW - 1 + STOP_GRACE_MS)),
        ("grace is over", stopping(7), sent(NOW - STOP_GRACE_MS), 0, "Kill", Some(NOW + KILL_AGAIN_MS)),
        ("killed a moment ago", stopping(7), killed(NOW - 1), 0, "", Some(NOW - 1 + KILL_AGAIN_MS)),
        ("killed and still there", stopping(7), killed(NOW - KILL_AGAIN_MS), 0, "Kill", Some(NOW + KILL_AGAIN_MS)),
        (
            "unhealthy",
            task(DesiredState::Running),
            Local { wellness: Wellness::Unhealthy(String::new()), ..up(TaskState::Running) },
            0,
            "Stop",
            None,
        ),
    ] {
        let plan = decide(Some(task), local, Orders::Fresh, settled);
        assert_eq!(words(&plan), expected, "{name}");
        assert_eq!(plan.wake_ms, wake, "{name}");
        assert!(plan.sandboxes.contains(&TASK), "{name}: a running container keeps its network");
    }
}

#[test]
fn a_stop_before_the_start_has_nothing_to_stop() {
    for (local, expected) in [
        (local(TaskState::Assigned), "shutdown gone"),
        (Local { work: Some(Work::Prepare), ..local(TaskState::Preparing) }, "Abort"),
        (Local { sandbox: SandboxState::Present, prepared: true, ..local(TaskState::Ready) }, "shutdown"),
    ] {
        assert_eq!(words(&decide(Some(task(DesiredState::Shutdown)), local, Orders::Fresh, 0)), expected);
    }
}

#[test]
fn stored_assignments_start_and_stop_nothing_but_exits_are_still_reported() {
    use DesiredState::{Running, Shutdown};
    for (task, local, expected) in [
        (Some(task(Running)), local(TaskState::Assigned), ""),
        (Some(task(Shutdown)), local(TaskState::Assigned), ""),
        (Some(task(Shutdown)), up(TaskState::Running), ""),
        (Some(task(Running)), up(TaskState::Running), ""),
        (Some(task(Running)), exited(3), "failed code 3 (task: non-zero exit (3))"),
        (None, up(TaskState::Running), ""),
        (None, exited(0), ""),
    ] {
        let is_running = local.is_running();
        let plan = decide(task, local, Orders::Remembered, 0);
        assert_eq!(words(&plan), expected);
        assert_eq!(plan.sandboxes.contains(&TASK), is_running);
    }
}

#[test]
fn an_unassigned_task_is_stopped_and_removed() {
    let sent = Local { stop_sent_ms: Some(NOW - STOP_GRACE_MS), ..up(TaskState::New) };
    let failed = |at| Local { remove_failed_ms: Some(at), ..exited(0) };
    for (local, expected) in [
        (up(TaskState::New), "Stop"),
        (sent, "Kill"),
        (exited(0), "Remove"),
        (Local::default(), "Remove"),
        (Local { work: Some(Work::Other), ..exited(0) }, ""),
        (Local { work: Some(Work::Prepare), ..Local::default() }, "Abort"),
        (failed(NOW), ""),
        (failed(NOW - REMOVE_AGAIN_MS), "Remove"),
    ] {
        assert_eq!(words(&decide(None, local, Orders::Fresh, 0)), expected);
    }
}

#[test]
fn a_finished_task_loses_its_sandbox_and_keeps_its_container_files() {
    let finished = |sandbox, sandbox_gone| {
        let mut local = Local { sandbox, ..exited(0) };
        local.status = TaskStatus { state: TaskState::Complete, sandbox_gone, ..Default::default() };
        local
    };
    for (local, expected) in [
        (finished(SandboxState::Present, false), ""),
        (finished(SandboxState::Unsettled, false), ""),
        (finished(SandboxState::Absent, false), "complete gone"),
        (finished(SandboxState::Absent, true), ""),
    ] {
        let plan = decide(Some(task(DesiredState::Running)), local, Orders::Fresh, 0);
        assert_eq!(words(&plan), expected);
        assert!(plan.sandboxes.is_empty());
    }
    // The managers consider the task finished, but its container is running.
    let wrong = Local { container: Some(Container::Running { pid: 1, started_at_ms: 0 }), ..local(TaskState::Failed) };
    assert_eq!(words(&decide(Some(task(DesiredState::Running)), wrong, Orders::Fresh, 0)), "Kill");
}

#[test]
fn a_network_that_cannot_be_made_fails_the_task_after_a_while_or_at_once() {
    let waiting = |since_ms, is_final| {
        let problem = Some(SandboxProblem { text: "no such device".into(), is_final, since_ms });
        Local { prepared: true, problem, sandbox: SandboxState::Present, ..local(TaskState::Ready) }
    };
    for (local, expected, wake) in [
        (waiting(NOW, false), "", Some(NOW + NETWORK_PATIENCE_MS)),
        (waiting(NOW - NETWORK_PATIENCE_MS, false), "failed (no such device)", None),
        (waiting(NOW, true), "failed (no such device)", None),
    ] {
        let plan = decide(Some(task(DesiredState::Running)), local, Orders::Fresh, 0);
        assert_eq!((words(&plan).as_str(), plan.wake_ms), (expected, wake));
    }
}

#[test]
fn a_task_on_the_host_network_needs_no_sandbox() {
    let mut on_host = task(DesiredState::Running);
    let mut spec = ServiceSpec::default();
    spec.task.networks = vec![NetworkAttachment { target: "host".into(), ..Default::default() }];
    on_host.spec = Arc::new(spec);
    let ready = Local { prepared: true, ..local(TaskState::Ready) };
    let plan = decide(Some(on_host), ready, Orders::Fresh, 0);
    assert_eq!(words(&plan), "starting, Start");
    assert!(plan.sandboxes.is_empty());
}

#[test]
fn chosen_host_ports_are_reported_once_they_are_known() {
    let port = PortConfig { target: 80, published: 30_001, mode: PublishMode::Host, ..Default::default() };
    let with_port = Local { host_ports: vec![port], ..up(TaskState::Running) };
    let plan = decide(Some(task(DesiredState::Running)), with_port, Orders::Fresh, 0);
    let [Step::Report(_, status)] = &plan.steps[..] else { panic!("{plan:?}") };
    assert_eq!((status.state, &status.host_ports[..]), (TaskState::Running, &[port][..]));
}

#[test]
fn states_only_go_forward() {
    for state in TaskState::ALL {
        for desired in [DesiredState::Ready, DesiredState::Running, DesiredState::Shutdown, DesiredState::Remove] {
            for container in [None, up(state).container, exited(0).container, Some(Container::Lost(String::new()))] {
                for prepared in [false, true] {
                    let local = Local { container: container.clone(), prepared, ..up(state) };
                    for step in decide(Some(task(desired)), local, Orders::Fresh, 0).steps {
                        if let Step::Report(_, status) = step {
                            let is_same = status.state == state;
                            assert!(is_same || state < status.state && !state.is_terminal(), "{state} {status:?}");
                        }
                    }
                }
            }
        }
    }
}

/// Returns the spec of a service whose containers write to this volume.
fn mount(source: &str) -> Arc<ServiceSpec> {
    let mut spec = ServiceSpec::default();
    spec.task.container.mounts = vec![rswarm_types::parse::parse_mount(&format!("src={source},target=/data")).unwrap()];
    Arc::new(spec)
}

#[test]
fn a_task_does_not_start_while_its_predecessor_still_writes_the_same_data() {
    let (old, new) = (TaskId(7), TASK);
    let steps_of_new = |old_volume: &str, old_desired, old_local: Local| {
        let before = AssignedTask { id: old, spec: mount(old_volume), ..task(old_desired) };
        let after = AssignedTask { spec: mount("db"), ..task(DesiredState::Running) };
        let assignments = Assignments { tasks: [before, after].into_iter().collect(), ..Default::default() };
        let moment = Moment {
            orders: Orders::Fresh,
            has_session: true,
            session_ended_ms: 0,
            now_ms: NOW,
            settled: &Settled::default(),
        };
        let prepared = Local { prepared: true, sandbox: SandboxState::Present, ..local(TaskState::Ready) };
        let mut tasks = Locals::from_iter([(new, prepared), (old, old_local)]);
        let plan = Planner::default().plan(&assignments.into(), &mut tasks, moment);
        plan.steps.iter().filter(|step| matches!(step, Step::Start(id) if *id == new)).count()
    };
    assert_eq!(steps_of_new("db", DesiredState::Shutdown, up(TaskState::Running)), 0, "it still stops");
    assert_eq!(steps_of_new("db", DesiredState::Shutdown, exited(0)), 0, "its end is not reported yet");
    let ended = Local { container: exited(0).container, ..up(TaskState::Shutdown) };
    assert_eq!(steps_of_new("db", DesiredState::Shutdown, ended), 1);
    assert_eq!(steps_of_new("logs", DesiredState::Shutdown, up(TaskState::Running)), 1, "another volume");
}

#[test]
fn only_affected_tasks_are_planned_again() {
    let row = |id| AssignedTask { id: TaskId(id), ..task(DesiredState::Running) };
    let mut assignments = Assignments { tasks: (1..=500).map(row).collect(), ..Default::default() };
    let mut tasks: Locals = (1..=500).map(|id| (TaskId(id), up(TaskState::Running))).collect();
    let mut planner = Planner::default();
    let mut looked_at = |assignments: &Assignments, tasks: &mut Locals| {
        let moment = Moment {
            orders: Orders::Fresh,
            has_session: true,
            session_ended_ms: 0,
            now_ms: NOW,
            settled: &Settled::default(),
        };
        let plan = planner.plan(&assignments.clone().into(), tasks, moment);
        assert_eq!(plan.sandboxes.len(), 500 - usize::from(tasks.get(TaskId(7)).is_none()));
        plan.looked_at.into_iter().map(|id| id.0).collect::<Vec<_>>()
    };
    assert_eq!(looked_at(&assignments, &mut tasks).len(), 500);
    assert_eq!(looked_at(&assignments, &mut tasks), []);
    tasks.entry(TaskId(9)).wellness = Wellness::Healthy;
    assert_eq!(looked_at(&assignments, &mut tasks), [9]);
    assignments.tasks.insert(AssignedTask { desired: DesiredState::Shutdown, stop_at: 5, ..row(3) });
    assert_eq!(looked_at(&assignments, &mut tasks), [3]);
    assignments.tasks.remove(TaskId(7));
    tasks.remove(TaskId(7));
    assert_eq!(looked_at(&assignments, &mut tasks), [7]);
}

/// A random event between two plans.
#[derive(Clone, Debug)]
enum Event {
    Local(u128, Box<Local>),
    Row(u128, Option<DesiredState>),
    Time(u64),
    Settled(u64),
    Orders(Orders),
}

fn event() -> impl Strategy<Value = Event> {
    let containers = prop::sample::select(vec![None, up(TaskState::Running).container, exited(0).container]);
    let state = prop::sample::select(TaskState::ALL.to_vec());
    let sandbox = prop::sample::select(vec![SandboxState::Absent, SandboxState::Unsettled, SandboxState::Present]);
    let local = (state, containers, sandbox, any::<[bool; 4]>()).prop_map(|(state, container, sandbox, is)| {
        let problem = is[1].then(|| SandboxProblem { text: String::new(), is_final: false, since_ms: NOW });
        let stop_sent_ms = is[2].then_some(NOW);
        let mut local =
            Local { container, sandbox, prepared: is[0], problem, stop_sent_ms, has_answered: is[3], ..local(state) };
        local.stop_heard_ms = Some(NOW);
        Box::new(local)
    });
    let desired = prop::sample::select(vec![DesiredState::Ready, DesiredState::Running, DesiredState::Shutdown]);
    prop_oneof![
        4 => (0..4u128, local).prop_map(|(id, local)| Event::Local(id, local)),
        4 => (0..4u128, prop::option::weighted(0.8, desired)).prop_map(|(id, desired)| Event::Row(id, desired)),
        2 => (0..20_000u64).prop_map(Event::Time),
        2 => (0..9u64).prop_map(Event::Settled),
        1 => prop::sample::select(vec![Orders::Fresh, Orders::Remembered]).prop_map(Event::Orders),
    ]
}

proptest! {
    #[test]
    fn an_incrementally_updated_plan_equals_a_new_one(events in prop::collection::vec(event(), 1..40)) {
        let (mut assignments, mut tasks, mut planner) = (Assignments::default(), Locals::default(), Planner::default());
        let (mut orders, mut now_ms, mut settled) = (Orders::Remembered, NOW, Settled::default());
        for event in events {
            match event {
                Event::Local(id, local) => *tasks.entry(TaskId(id)) = *local,
                Event::Row(id, None) => assignments.tasks.remove(TaskId(id)),
                Event::Row(id, Some(desired)) => {
                    let ingress = Ipv4Addr::new(10, 0, 0, 9).into();
                    let row = AssignedTask { id: TaskId(id), spec: mount("db"), stop_at: 5, ingress, ..task(desired) };
                    assignments.tasks.insert(row);
                }
                Event::Time(passed) => now_ms += passed,
                Event::Settled(everywhere) => settled.everywhere = everywhere,
                Event::Orders(now) => orders = now,
            }
            let assignments = Arc::new(assignments.clone());
            let moment = Moment { orders, has_session: true, session_ended_ms: 0, now_ms, settled: &settled };
            let kept = loop {
                let plan = planner.plan(&assignments, &mut tasks, moment);
                if plan.steps.is_empty() {
                    break plan;
                }
                for step in plan.steps {
                    let (Step::Report(id, _) | Step::Prepare(id) | Step::Abort(id) | Step::Start(id)
                    | Step::LeaveContainer(id) | Step::Revive(id) | Step::RunHooks(id, _) | Step::Answer(id) | Step::Stop(id) | Step::Kill(id) | Step::Remove(id)) = step;
                    tasks.entry(id).work = Some(Work::Other);
                }
            };
            let mut all = tasks.clone();
            all.touch_all();
            let anew = Planner::default().plan(&assignments, &mut all, moment);
            prop_assert_eq!((anew.steps, anew.sandboxes, anew.wake_ms), (kept.steps, kept.sandboxes, kept.wake_ms));
        }
    }
}

fn of_project(desired: DesiredState) -> AssignedTask {
    let mut spec = ServiceSpec::default();
    spec.labels.insert(rswarm_types::spec::COMPOSE_LABEL.into(), "home".into());
    AssignedTask { spec: spec.into(), starts_alone: true, state: TaskState::Running, ..task(desired) }
}

#[test]
fn after_a_boot_a_marked_container_starts_when_the_managers_are_late() {
    use rswarm_types::spec::{FileRef, RestartCondition};
    use rswarm_types::task::Switch;

    type Change = fn(&mut AssignedTask, &mut Local);
    let cases: [(&str, Change, bool); 8] = [
        ("a power cut", |_, _| {}, true),
        (
            "a recorded shutdown",
            |task, _| (task.desired, task.state) = (DesiredState::Shutdown, TaskState::Shutdown),
            true,
        ),
        ("no mark", |task, _| task.starts_alone = false, false),
        ("too early", |_, local| local.ended_ms = NOW - 1, false),
        ("a closed volume", |_, local| local.is_held = true, false),
        ("a stop", |_, local| local.status.switched = Some(Switch::Stop), false),
        ("restart: no", |task, _| Arc::make_mut(&mut task.spec).task.restart.condition = RestartCondition::None, false),
        (
            "a secret",
            |task, _| Arc::make_mut(&mut task.spec).task.container.files.push(FileRef::new(Default::default(), "key")),
            false,
        ),
    ];
    for (name, change, starts) in cases {
        let (mut task, mut local) = (of_project(DesiredState::Running), local(TaskState::Failed));
        local.container = Some(Container::Lost(HOST_RESTARTED.into()));
        change(&mut task, &mut local);
        let orders = Arc::new(Assignments { tasks: [task].into(), ..Default::default() });
        let settled = &Settled::default();
        let moment =
            Moment { orders: Orders::Remembered, has_session: false, session_ended_ms: 0, now_ms: NOW, settled };
        let plan = Planner::default().plan(&orders, &mut Locals::from_iter([(TASK, local)]), moment);
        assert_eq!(plan.steps == [Step::Revive(TASK)], starts, "{name}");
    }
}

#[test]
fn an_unhealthy_container_that_is_spared_runs_on_and_says_so() {
    for (is_spared, expected) in [(false, "Stop"), (true, "running (unhealthy container: slow)")] {
        let task = of_project(DesiredState::Running);
        let local = Local { wellness: Wellness::Unhealthy("slow".into()), is_spared, ..up(TaskState::Running) };
        assert_eq!(words(&decide(Some(task), local, Orders::Fresh, 0)), expected);
    }
}
