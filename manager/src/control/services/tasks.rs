//! API calls for tasks. Lists use the state's indexes, and their pages contain each spec once.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use rswarm_api::Encoded as _;
use rswarm_api::lists::{has_label, without_spec};
use rswarm_api::{Wire, pb, status};
use rswarm_store::State;
use rswarm_types::access::hide;
use rswarm_types::message::{Reason, StopReason};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NetworkId, NodeId, ServiceId, TaskId, TimestampMs};
use tonic::{Request, Status};

use crate::control::access::authorize::Permit;
use crate::control::page::PAGE_BYTES;
use crate::control::{ControlService, node_named};
use rswarm_reconcile::orchestrate::{depend, home, restart};

/// Maximum number of tasks on a page.
const PAGE_TASKS: usize = 4_096;
/// Maximum number of tasks that a filter takes from an index. Each page sorts them again, so with more of them it is
/// cheaper to read all tasks once.
const INDEXED_MAX: usize = 4 * PAGE_TASKS;

type Tasks<'a> = Box<dyn Iterator<Item = &'a Arc<Task>> + 'a>;

/// The first task of a page. The task need not exist any more.
#[derive(Clone, Copy, Default)]
struct Position {
    service: ServiceId,
    slot: Slot,
    task: TaskId,
}

impl Position {
    fn read(from: Option<&Bytes>) -> Result<Self, Status> {
        let Some(from) = from.filter(|from| !from.is_empty()) else { return Ok(Self::default()) };
        let pb::TaskPosition { service, slot, task } =
            pb::TaskPosition::decode(from.clone()).map_err(|_| Status::invalid_argument("invalid start of a page"))?;
        Ok(Self {
            service: Wire::from_pb(service).map_err(status::from_wire)?,
            slot: Wire::from_pb(slot.unwrap_or_default()).map_err(status::from_wire)?,
            task: Wire::from_pb(task).map_err(status::from_wire)?,
        })
    }

    fn encoded(task: &Task) -> Bytes {
        let position =
            pb::TaskPosition { service: task.service.to_pb(), slot: Some(task.slot.to_pb()), task: task.id.to_pb() };
        position.encode_to_vec().into()
    }

    /// Returns the tasks of a service that are not before this position.
    fn rest_of(self, state: &State, service: ServiceId) -> Tasks<'_> {
        let Self { slot, task, .. } = if service == self.service { self } else { Self::default() };
        Box::new(state.tasks_of_service_from(service, slot, task))
    }
}

/// The conditions of a `TaskFilter`.
struct Filter {
    texts: pb::TaskFilter,
    services: BTreeSet<ServiceId>,
    nodes: BTreeSet<NodeId>,
    networks: BTreeSet<NetworkId>,
}

fn id_set<T: Wire<Pb = Bytes> + Ord>(ids: &[Bytes]) -> Result<BTreeSet<T>, Status> {
    Ok(Vec::<T>::from_pb(ids.to_vec()).map_err(status::from_wire)?.into_iter().collect_tree())
}

/// Returns whether the names of a service's tasks can start with a prefix.
fn may_start(service: &str, prefix: &str) -> bool {
    service.starts_with(prefix) || prefix.starts_with(service)
}

impl Filter {
    fn read(mut texts: pb::TaskFilter) -> Result<Self, Status> {
        if texts.id_prefixes.iter().any(String::is_empty) {
            texts.id_prefixes.clear();
        }
        let (services, nodes, networks) = (id_set(&texts.services)?, id_set(&texts.nodes)?, id_set(&texts.networks)?);
        Ok(Self { texts, services, nodes, networks })
    }

    /// Returns the tasks that can match, ordered by id. `None`: no index narrows them down enough.
    fn indexed<'a>(&self, state: &'a State) -> Option<Vec<&'a Arc<Task>>> {
        let pb::TaskFilter { id_prefixes, name_prefixes, .. } = &self.texts;
        let mut found: Vec<&'a Arc<Task>> = Vec::new();
        let most = INDEXED_MAX + 1;
        if !self.nodes.is_empty() {
            found.extend(self.nodes.iter().flat_map(|id| state.tasks_on_node(*id)).take(most));
        } else if !self.services.is_empty() {
            found.extend(self.services.iter().flat_map(|id| state.tasks_of_service(*id)).take(most));
        } else if !id_prefixes.is_empty() {
            found.extend(id_prefixes.iter().flat_map(|prefix| state.tasks_with_id_prefix(prefix)).take(most));
        } else if !name_prefixes.is_empty() {
            // Services cannot be renamed, so all their tasks have their present name.
            let named = state.services().filter(|it| name_prefixes.iter().any(|text| may_start(&it.spec.name, text)));
            found.extend(named.flat_map(|service| state.tasks_of_service(service.id)).take(most));
        } else {
            return None;
        }
        if found.len() > INDEXED_MAX {
            return None;
        }
        found.order_by_cached_key(|task| task.id);
        found.dedup_by_key(|task| task.id);
        Some(found)
    }

    /// Checks everything except the labels.
    fn matches(&self, task: &Task) -> bool {
        let pb::TaskFilter { id_prefixes, name_prefixes, desired_states, .. } = &self.texts;
        let is_named = |prefix: &String| may_start(&task.spec.name, prefix) && task.name().starts_with(prefix.as_str());
        (self.services.is_empty() || self.services.contains(&task.service))
            && (self.nodes.is_empty() || task.node.is_some_and(|node| self.nodes.contains(&node)))
            && (self.networks.is_empty() || task.attachments.iter().any(|it| self.networks.contains(&it.network)))
            && (desired_states.is_empty() || desired_states.iter().any(|word| task.is_wanted(word)))
            && (id_prefixes.is_empty() || id_prefixes.iter().any(|it| task.id.to_string().starts_with(it.as_str())))
            && (name_prefixes.is_empty() || name_prefixes.iter().any(is_named))
    }
}

impl ControlService {
    pub(in crate::control) async fn tasks(
        &self,
        request: Request<pb::ListTasksRequest>,
    ) -> Result<pb::TaskList, Status> {
        let permit = self.permit(&request, "ListTasks")?;
        let state = self.read().await?.state;
        let (wanted, now) = (request.into_inner(), self.core.consensus.now());
        self.threads.run(state.object_count(), move || list(&state, &wanted, &permit, now, PAGE_TASKS)).await?
    }

    pub(in crate::control) async fn task(&self, request: Request<pb::Ref>) -> Result<pb::Task, Status> {
        let permit = self.permit(&request, "GetTask")?;
        let snapshot = self.read().await?;
        let task = permit.task(&snapshot.state, &request.into_inner().name)?;
        Ok(told(&permit, &snapshot.state, task, self.core.consensus.now()))
    }
}

/// Returns the whole list, or a page with up to `most` tasks if the request asks for one.
fn list(
    state: &State,
    wanted: &pb::ListTasksRequest,
    permit: &Permit,
    now: TimestampMs,
    most: usize,
) -> Result<pb::TaskList, Status> {
    let tasks = selected(state, wanted, permit)?;
    if wanted.from.is_none() {
        let tasks = tasks.map(|task| told(permit, state, task, now)).collect();
        return Ok(pb::TaskList { tasks, ..Default::default() });
    }
    let mut page = pb::TaskList { next: Some(Bytes::new()), ..Default::default() };
    let (mut indexes, mut bytes) = (BTreeMap::new(), 0);
    for task in tasks {
        if page.tasks.len() >= most || bytes >= PAGE_BYTES {
            page.next = Some(Position::encoded(task));
            break;
        }
        let index = *indexes.entry(Arc::as_ptr(&task.spec)).or_insert_with(|| {
            let spec = permit.shown_task(state, task).spec.to_pb().to_vec();
            bytes += spec.len();
            page.specs.push(spec.into());
            page.specs.len() as u32 - 1
        });
        let row = told_without_spec(permit, state, task, now);
        bytes += row.encoded_len();
        page.spec_of.push(index);
        page.tasks.push(row);
    }
    Ok(page)
}

/// Returns the tasks that match the client's request, and that the caller sees. The tasks of a service or a stack are
/// ordered by service and slot, and all others by id.
pub(in crate::control) fn selected<'a>(
    state: &'a State,
    wanted: &'a pb::ListTasksRequest,
    permit: &'a Permit,
) -> Result<Tasks<'a>, Status> {
    let from = Position::read(wanted.from.as_ref())?;
    let filter = Filter::read(wanted.filter.clone().unwrap_or_default())?;
    let tasks: Tasks<'a> = if !wanted.attachments_of.is_empty() {
        let network = permit.network(state, &wanted.attachments_of)?.id;
        let places = from.rest_of(state, ServiceId::NONE);
        Box::new(places.filter(move |task| task.attachments.iter().any(|place| place.network == network)))
    } else if !wanted.container.is_empty() {
        Box::new(from.rest_of(state, ServiceId::NONE).filter(move |task| task.spec.name == wanted.container))
    } else if !wanted.service.is_empty() {
        from.rest_of(state, permit.service(state, &wanted.service)?.id)
    } else if !wanted.node.is_empty() {
        let tasks = state.tasks_on_node(node_named(state, &wanted.node, permit.node)?.id);
        Box::new(tasks.skip_while(move |task| task.id < from.task))
    } else if !wanted.stack.is_empty() {
        let rest = state.services().skip_while(move |service| service.id < from.service);
        let own = rest.filter(move |service| service.spec.labels.get(STACK_LABEL) == Some(&wanted.stack));
        Box::new(own.flat_map(move |service| from.rest_of(state, service.id)))
    } else if let Some(tasks) = filter.indexed(state) {
        Box::new(tasks.into_iter().skip_while(move |task| task.id < from.task))
    } else {
        Box::new(state.tasks_from(from.task))
    };
    let mut has_labels = BTreeMap::new();
    Ok(Box::new(tasks.filter(move |task| {
        let labels = &filter.texts.labels;
        // A filter on the real labels would let a viewer guess their hidden values.
        let check = || {
            let shown = permit.shown_task(state, task);
            labels.iter().all(|text| has_label(text, &shown.spec.labels))
        };
        // Standalone containers are stored as tasks without a service. Only include them if the client asked for them.
        (!wanted.attachments_of.is_empty() || !wanted.container.is_empty() || !task.is_attachment())
            && filter.matches(&as_listed(state, task))
            && permit.sees_task(state, task)
            && (labels.is_empty() || *has_labels.entry(Arc::as_ptr(&task.spec)).or_insert_with(check))
    })))
}

/// Returns a task as the caller may see it. If there is something to explain, such as why it runs on this node or will
/// not be restarted, `desired_reason` contains it.
pub(in crate::control) fn told(permit: &Permit, state: &State, task: &Task, now: TimestampMs) -> pb::Task {
    let shown = permit.shown_task(state, task);
    pb::Task { spec: Some(shown.spec.to_pb()), ..with_remark(state, &shown, now) }
}

/// Like [`told`], without the cost of hiding and converting the spec.
pub(in crate::control) fn told_without_spec(permit: &Permit, state: &State, task: &Task, now: TimestampMs) -> pb::Task {
    match hide::changes_only_spec(task) {
        true => with_remark(state, task, now),
        false => with_remark(state, &permit.shown_task(state, task), now),
    }
}

/// Shows the task that a lost home keeps beside its stand-in as shut down, because clients count one task in a slot.
fn as_listed<'a>(state: &State, task: &'a Task) -> Cow<'a, Task> {
    let has_taken_over = |other: &Arc<Task>| other.is_stand_in() && other.is_live() && other.has_run();
    match state.is_spare(task) && state.tasks_of_slot(task.service, task.slot).any(has_taken_over) {
        true => Cow::Owned(Task { desired: DesiredState::Shutdown, ..task.clone() }),
        false => Cow::Borrowed(task),
    }
}

/// Returns a remark for a task that is frozen, or that should stop on a node that is down.
fn untrue_report(state: &State, task: &Task) -> Option<Reason> {
    if task.status.state.is_terminal() {
        return None;
    }
    if state.node(task.node?)?.is_lost() {
        let is_replaced = !task.is_live() && task.stop_reason() == StopReason::NodeUnavailable;
        return is_replaced.then(|| StopReason::NodeLost.with(&task.desired_reason));
    }
    let group = state.frozen_by(task).filter(|_| task.is_live())?;
    Some(StopReason::Frozen.with(format!("frozen, because volume {} has no lease", group.name)))
}

fn with_remark(state: &State, task: &Task, now: TimestampMs) -> pb::Task {
    let mut told = without_spec(task);
    told.desired = as_listed(state, task).desired.to_pb();
    let remark = rswarm_reconcile::orchestrate::gate::remark(state, task)
        .or_else(|| depend::remark(state, task))
        .or_else(|| untrue_report(state, task))
        .or_else(|| home::remark(state, task, now))
        .or_else(|| rswarm_reconcile::orchestrate::update::image_remark(state, task));
    if let Some(remark) = remark.or_else(|| restart::remark(state, task).map(Reason::other)) {
        let is_new = matches!(remark.kind, StopReason::Frozen | StopReason::NodeLost);
        let kind = if is_new { &mut told.remark_kind } else { &mut told.reason_kind };
        (*kind, told.desired_reason) = (Some(remark.kind.to_pb()), remark.text);
    }
    told
}

#[cfg(test)]
mod tests {
    use rswarm_api::lists::{Specs, first_page, turn_page};

    use super::*;
    use crate::control::access::visible::tests::web_of;
    use crate::harness::{Lab, global};

    const USERS: &str = "traefik.http.middlewares.a.basicauth.users";

    /// Returns a cluster with `shop_web` (id 50, five tasks), `shot_web` (51, one) and `shop_agent` (52, three).
    fn lab() -> Lab {
        let (mut lab, mut web, mut agent) = (Lab::new(3), web_of("shop"), global("shop_agent"));
        web.labels.insert(USERS.into(), "planted".into());
        agent.labels.insert(STACK_LABEL.into(), "shop".into());
        lab.create(50, web);
        lab.create(51, web_of("shot"));
        lab.create(52, agent);
        lab.scale(ServiceId(50), 5);
        lab.settle();
        lab
    }

    /// Reads a list in pages of two tasks, or as a whole if the request has no `from`.
    fn read(lab: &Lab, grant: &str, mut wanted: pb::ListTasksRequest) -> Vec<Task> {
        let (mut tasks, mut specs) = (Vec::new(), Specs::default());
        loop {
            let mut page = list(&lab.state, &wanted, &Permit::with(&[grant]), lab.state.now(), 2).unwrap();
            assert!(wanted.from.is_none() || page.tasks.len() <= 2);
            let has_more = turn_page(&mut wanted.from, page.next.take());
            tasks.extend(specs.tasks(page).unwrap());
            if !has_more {
                return tasks;
            }
        }
    }

    fn filtered(filter: pb::TaskFilter) -> pb::ListTasksRequest {
        pb::ListTasksRequest { filter: Some(filter), from: first_page(), ..Default::default() }
    }

    #[test]
    fn the_pages_have_the_same_tasks_in_the_same_order_as_the_whole_list() {
        let lab = lab();
        for whole in [
            pb::ListTasksRequest::default(),
            pb::ListTasksRequest { service: "shop_web".into(), ..Default::default() },
            pb::ListTasksRequest { stack: "shop".into(), ..Default::default() },
            pb::ListTasksRequest { node: NodeId(2).to_string(), ..Default::default() },
        ] {
            for grant in ["admin", "viewer:shop"] {
                let paged = read(&lab, grant, pb::ListTasksRequest { from: first_page(), ..whole.clone() });
                assert!(!paged.is_empty() && paged == read(&lab, grant, whole.clone()), "{grant} {whole:?}");
                assert_eq!(format!("{paged:?}").contains("planted"), grant == "admin", "{grant} {whole:?}");
            }
        }
    }

    #[test]
    fn each_filter_selects_the_same_tasks_as_a_look_at_all_of_them() {
        let lab = lab();
        let check = |filter: pb::TaskFilter, holds: &dyn Fn(&Task) -> bool| {
            let expected: Vec<TaskId> = lab.state.tasks().filter(|task| holds(task)).map(|task| task.id).collect();
            let found: Vec<TaskId> = read(&lab, "admin", filtered(filter.clone())).iter().map(|it| it.id).collect();
            assert_eq!(found, expected, "{filter:?}");
        };
        let (none, one) = (pb::TaskFilter::default, lab.running(ServiceId(50))[0].id);
        let services = vec![ServiceId(52), ServiceId(50)].to_pb();
        check(pb::TaskFilter { services: services.clone(), ..none() }, &|task| task.service != ServiceId(51));
        check(pb::TaskFilter { services, nodes: vec![NodeId(2).to_pb()], ..none() }, &|task| {
            task.service != ServiceId(51) && task.node == Some(NodeId(2))
        });
        check(pb::TaskFilter { id_prefixes: vec![one.to_string(); 2], ..none() }, &|task| task.id == one);
        check(pb::TaskFilter { id_prefixes: vec![String::new()], ..none() }, &|_| true);
        for prefix in ["sho", "shop_web", "shop_web.2", "web"] {
            let name_prefixes = vec![prefix.to_owned()];
            check(pb::TaskFilter { name_prefixes, ..none() }, &|task| task.name().starts_with(prefix));
        }
        check(pb::TaskFilter { labels: vec![USERS.into()], ..none() }, &|task| task.service == ServiceId(50));
        check(pb::TaskFilter { desired_states: vec!["Running".into()], ..none() }, &|task| task.is_live());
        check(pb::TaskFilter { desired_states: vec!["shutdown".into()], ..none() }, &|_| false);
        check(pb::TaskFilter { networks: vec![NetworkId(999).to_pb()], ..none() }, &|_| false);
    }

    #[test]
    fn a_filter_does_not_confirm_the_hidden_value_of_a_label() {
        let (lab, labels) = (lab(), vec![format!("{USERS}=planted")]);
        let wanted = filtered(pb::TaskFilter { labels, ..Default::default() });
        assert_eq!((read(&lab, "admin", wanted.clone()).len(), read(&lab, "viewer", wanted).len()), (5, 0));
    }
}
