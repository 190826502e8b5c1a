//! The calls of the node's API that are open to viewers and deployers. They get only the objects of their stacks, and
//! viewers get no values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream;
use rswarm_api::container::Health;
use rswarm_api::{Wire, pb, status};
use rswarm_client::Daemon as Client;
use rswarm_types::access::confine::stack_of;
use rswarm_types::access::{AccessRole, Rights, hide};
use rswarm_types::sort::CollectExt;
use rswarm_types::standalone::Standalone;
use rswarm_types::{Refusal, ServiceId};
use rswarm_worker::CallError;
use tonic::{Code, Status};

use super::LocalApi;
use super::containers::{LogStream, refused};
use super::events::EventStream;
use super::visitor::Visitor;

/// Labels that the worker sets on the containers of services. A spec cannot override them.
const SERVICE_LABEL: &str = "com.docker.swarm.service.id";
const TASK_LABEL: &str = "com.docker.swarm.task.id";

type Labels = BTreeMap<String, String>;

/// Finds a caller's role for the containers of this node.
struct Roles {
    rights: Rights,
    /// Asks for the stacks of services; `None` if the caller has the same role in all of them and outside.
    team: Option<Client>,
    /// Stacks by service id; `None` for services outside the caller's stacks.
    stacks: BTreeMap<String, Option<String>>,
}

impl Roles {
    fn new(visitor: &Visitor) -> Self {
        let mut grants = visitor.rights.grants.iter();
        let has_stacks = grants.any(|grant| grant.stack.is_some() || grant.role == AccessRole::Deployer);
        Self {
            rights: visitor.rights.clone(),
            team: visitor.team.clone().filter(|_| has_stacks),
            stacks: BTreeMap::new(),
        }
    }

    /// Asks a manager for the stacks if one of these services is new. A container's own stack label proves nothing,
    /// because every spec can set it.
    async fn learn(&mut self, services: Vec<String>) -> Result<(), Status> {
        let is_known = services.iter().all(|id| self.stacks.contains_key(id));
        let Some(team) = self.team.clone().filter(|_| !is_known) else { return Ok(()) };
        let request = pb::ListServicesRequest { id_prefixes: services.clone(), ..Default::default() };
        let list = team.read(request, |mut c, r| async move { c.list_services(r).await }).await?;
        for id in services {
            self.stacks.entry(id).or_default();
        }
        for service in list.services.into_iter().filter_map(|view| view.service) {
            let id: ServiceId = Wire::from_pb(service.id).map_err(status::from_wire)?;
            let stack = service.spec.as_ref().and_then(|spec| stack_of(&spec.name, &spec.labels));
            self.stacks.insert(id.to_string(), stack.map(str::to_owned));
        }
        Ok(())
    }

    /// Returns the role for a container of a service that [`Self::learn`] has seen, or for a standalone container.
    fn role(&self, service: Option<&String>) -> Option<AccessRole> {
        match service.and_then(|id| self.stacks.get(id)?.as_deref()) {
            Some(stack) => self.rights.role(Some(stack)),
            // Standalone containers, and services outside stacks, belong to admins.
            None => self.rights.role(None).map(|_| AccessRole::Viewer),
        }
    }

    async fn of(&mut self, container: &str, labels: &Labels) -> Result<Option<AccessRole>, Status> {
        let service = service_of(container, labels);
        self.learn(service.cloned().into_iter().collect()).await?;
        Ok(self.role(service))
    }

    /// Returns an event as the caller may see it.
    async fn shown(&mut self, mut event: pb::Event) -> Result<Option<pb::Event>, Status> {
        let role = match event.kind.as_str() {
            "container" => self.of(&event.id, &event.attributes).await?,
            _ => self.role(None),
        };
        if role == Some(AccessRole::Viewer) {
            if event.kind == "container" {
                let facts = EVENT_FACTS.iter().filter_map(|key| event.attributes.remove_entry(*key));
                let mut facts: Labels = facts.collect_tree();
                hide_labels(&mut event.attributes, &self.rights);
                event.attributes.append(&mut facts);
            }
            // The actions of `exec` contain its command line.
            if let Some(end) = event.action.find(':').filter(|_| event.action.starts_with("exec_")) {
                event.action.truncate(end);
            }
        }
        Ok(role.map(|_| event))
    }
}

/// The attributes of a container's event that are not labels.
const EVENT_FACTS: [&str; 9] =
    ["comment", "execID", "exitCode", "image", "imageID", "imageRef", "name", "oldName", "signal"];

/// Returns the id of a container's service. An image can give a standalone container any label, but cannot know its id.
fn service_of<'a>(container: &str, labels: &'a Labels) -> Option<&'a String> {
    let names_it = |label: &str| labels.get(label).is_some_and(|id| id == container);
    labels.get(SERVICE_LABEL).filter(|_| names_it(TASK_LABEL) || names_it(rswarm_types::spec::CONTAINER_LABEL))
}

/// Hides the values of labels. Proxies on the read-only socket need them.
fn hide_labels(labels: &mut Labels, rights: &Rights) {
    if *rights != Rights::read_only() {
        hide::labels(labels);
    }
}

fn hide_options<'a>(mounts: impl Iterator<Item = &'a mut pb::Mount>, rights: &Rights) {
    for volume in mounts.filter_map(|mount| mount.volume.as_mut()) {
        volume.options.clear();
        hide_labels(&mut volume.labels, rights);
    }
}

fn hide_network(network: &mut pb::LocalNetwork, rights: &Rights) {
    if let Some(spec) = network.network.as_mut().and_then(|own| own.spec.as_mut()).filter(|_| !rights.is_admin()) {
        hide_labels(&mut spec.labels, rights);
    }
}

fn hide_container(container: &mut pb::Container, rights: &Rights) {
    hide_labels(&mut container.labels, rights);
    container.command.clear();
    let mounted = container.mounted.iter_mut().filter_map(|point| point.mount.as_mut());
    hide_options(container.mounts.iter_mut().chain(mounted), rights);
}

fn hide_details(details: &mut pb::ContainerDetails, record: &mut Standalone, rights: &Rights) {
    let mut spec = hide::spec(&record.spec);
    spec.task.container.labels.clone_from(&record.spec.task.container.labels);
    hide_labels(&mut spec.task.container.labels, rights);
    record.spec = Arc::new(spec);
    // The error of a failed mount repeats its options.
    if let Some(last) = record.last.as_mut().filter(|last| !last.error.is_empty()) {
        last.error = hide::HIDDEN.to_owned();
    }
    Arc::make_mut(&mut record.host).annotations.clear();
    details.argv.clear();
    details.checks.iter_mut().for_each(|check| check.output.clear());
    hide_options(details.mounted.iter_mut().filter_map(|point| point.mount.as_mut()), rights);
}

/// Returns a volume as the caller may see it.
fn shown_volume(rights: &Rights, mut volume: pb::Volume) -> Option<pb::Volume> {
    let stack = stack_of(&volume.name, &volume.labels);
    let role = rights.role(stack)?;
    // Volumes outside stacks may be those of standalone containers.
    let needed = if stack.is_some() { AccessRole::Deployer } else { AccessRole::Admin };
    if role < needed {
        volume.options.clear();
        volume.status.clear();
        hide_labels(&mut volume.labels, rights);
    }
    Some(volume)
}

impl LocalApi {
    pub(super) async fn info_for(&self, _: &Visitor, request: pb::InfoRequest) -> Result<pb::NodeInfo, Status> {
        self.node_info(request).await
    }

    pub(super) async fn resolve_for(
        &self,
        visitor: &Visitor,
        request: pb::ResolveImageRequest,
    ) -> Result<pb::ResolvedImage, Status> {
        // The node contacts any host that the image names.
        if visitor.rights.grants.iter().all(|grant| grant.role < AccessRole::Deployer) {
            return Err(visitor.denial("resolve_image", "deployer"));
        }
        self.resolve(request).await
    }

    pub(super) async fn containers_for(
        &self,
        visitor: &Visitor,
        request: pb::ContainersRequest,
    ) -> Result<pb::ContainerList, Status> {
        let mut list = self.container_list(request).await?;
        if visitor.rights.is_admin() {
            return Ok(list);
        }
        let mut roles = Roles::new(visitor);
        let services: Vec<String> =
            list.containers.iter().filter_map(|one| service_of(&one.id, &one.labels).cloned()).collect();
        roles.learn(services).await?;
        list.containers.retain_mut(|container| {
            let role = roles.role(service_of(&container.id, &container.labels));
            if role == Some(AccessRole::Viewer) {
                hide_container(container, &visitor.rights);
            }
            role.is_some()
        });
        Ok(list)
    }

    /// Returns the id of a container that the caller may see, the caller's role for it, and whether it is standalone.
    async fn visible(&self, visitor: &Visitor, name: &str) -> Result<(String, AccessRole, bool), Status> {
        let missing = || refused(&CallError::NotFound(name.to_owned()));
        let (worker, id) = match self.shown(name).await {
            // An ambiguous id would reveal the containers of other stacks.
            Err(status) if status.code() == Code::AlreadyExists && visitor.rights.role(None).is_none() => {
                return Err(missing());
            }
            found => found?,
        };
        let standing = worker.standing(id).await.ok_or_else(missing)?;
        let (id, labels) = (id.to_string(), &standing.record.spec.task.container.labels);
        let role = Roles::new(visitor).of(&id, labels).await?.ok_or_else(missing)?;
        let is_standalone = service_of(&id, labels).is_none();
        Ok((id, role, is_standalone))
    }

    pub(super) async fn inspect_for(
        &self,
        visitor: &Visitor,
        request: pb::Ref,
    ) -> Result<pb::ContainerDetails, Status> {
        if visitor.rights.is_admin() {
            return self.inspect_one(request).await;
        }
        let (name, role, _) = self.visible(visitor, &request.name).await?;
        let mut details = self.inspect_one(pb::Ref { name }).await?;
        let mut record: Standalone =
            Wire::from_pb(details.record.take().unwrap_or_default()).map_err(status::from_wire)?;
        if role == AccessRole::Viewer {
            hide_details(&mut details, &mut record, &visitor.rights);
        }
        // The caller may not inspect the image, but proxies need its ports, and must know that it has a health check.
        if let Some(image) = self.daemon.images.get(&record.spec.task.container.image) {
            Arc::make_mut(&mut record.host).exposed.extend(image.config.exposed_ports);
        }
        if details.health() != Health::None {
            let check = Arc::make_mut(&mut record.spec).task.container.healthcheck.get_or_insert_default();
            if check.test.is_empty() {
                check.test = vec!["CMD".to_owned(), hide::HIDDEN.to_owned()];
            }
        }
        details.record = Some(record.to_pb());
        Ok(details)
    }

    pub(super) async fn logs_for(&self, visitor: &Visitor, mut request: pb::LogsRequest) -> Result<LogStream, Status> {
        if !visitor.rights.is_admin() {
            let (name, role, is_standalone) = self.visible(visitor, &request.name).await?;
            if is_standalone || !visitor.rights.has_logs {
                return Err(visitor.denial("container_logs", "admin"));
            }
            // Log options can put the values of variables into the details.
            if request.with_details && role < AccessRole::Deployer {
                return Err(visitor.denial("container_logs --details", "deployer"));
            }
            request.name = name;
        }
        Ok(visitor.while_permitted(self.logs_of_one(request).await?))
    }

    pub(super) async fn events_for(
        &self,
        visitor: &Visitor,
        request: pb::EventsRequest,
    ) -> Result<EventStream, Status> {
        let events = self.event_stream(request).await?;
        if visitor.rights.is_admin() {
            return Ok(visitor.while_permitted(events));
        }
        let shown = stream::unfold((events, Roles::new(visitor)), |(mut events, mut roles)| async move {
            let mut missing = 0;
            loop {
                let shown = match events.next().await? {
                    Ok(event) => {
                        missing += event.missing;
                        roles.shown(pb::Event { missing, ..event }).await
                    }
                    Err(status) => Err(status),
                };
                if let Some(item) = shown.transpose() {
                    return Some((item, (events, roles)));
                }
            }
        });
        Ok(visitor.while_permitted(shown.boxed()))
    }

    /// Returns only the images of the caller's containers, because the node also has the private images of others.
    pub(super) async fn images_for(&self, visitor: &Visitor, request: pb::Empty) -> Result<pb::ImageList, Status> {
        let mut list = self.image_list(request).await?;
        if !visitor.rights.is_admin() {
            let all =
                self.containers_for(visitor, pb::ContainersRequest { all: true, size: false, ids: Vec::new() }).await?;
            let names: BTreeSet<String> = all.containers.into_iter().map(|one| one.image).collect_tree();
            let used = names.iter().filter_map(|name| self.daemon.images.get(name));
            let used: BTreeSet<String> = used.map(|image| image.id.to_string()).collect_tree();
            list.images.retain(|image| used.contains(&image.id));
            // These sizes tell about the images of others.
            list.size = list.images.iter().map(|image| image.size).sum();
            list.images.iter_mut().for_each(|image| image.shared_size = 0);
            // Several stacks may use one image, so no role for a stack opens its labels.
            list.images.iter_mut().for_each(|image| hide_labels(&mut image.labels, &visitor.rights));
        }
        Ok(list)
    }

    pub(super) async fn volumes_for(&self, visitor: &Visitor, request: pb::Empty) -> Result<pb::VolumeList, Status> {
        let all = self.volume_list(request).await?.volumes.into_iter();
        Ok(pb::VolumeList { volumes: all.filter_map(|volume| shown_volume(&visitor.rights, volume)).collect() })
    }

    pub(super) async fn volume_for(&self, visitor: &Visitor, request: pb::Ref) -> Result<pb::Volume, Status> {
        if visitor.rights.is_admin() {
            return self.volume(request).await;
        }
        let found = self.volume(request.clone()).await.ok().and_then(|volume| shown_volume(&visitor.rights, volume));
        found.ok_or_else(|| status::from_refusal(&Refusal::not_found("volume", request.name.as_str())))
    }

    /// A node's own networks belong to no stack.
    pub(super) async fn networks_for(
        &self,
        visitor: &Visitor,
        request: pb::Empty,
    ) -> Result<pb::LocalNetworkList, Status> {
        let mut list = match visitor.rights.role(None) {
            Some(_) => self.network_list(request).await?,
            None => pb::LocalNetworkList::default(),
        };
        list.networks.iter_mut().for_each(|network| hide_network(network, &visitor.rights));
        Ok(list)
    }

    pub(super) async fn network_for(&self, visitor: &Visitor, request: pb::Ref) -> Result<pb::LocalNetwork, Status> {
        if visitor.rights.role(None).is_none() {
            return Err(status::from_refusal(&Refusal::not_found("network", request.name.as_str())));
        }
        let mut network = self.network(request).await?;
        hide_network(&mut network, &visitor.rights);
        Ok(network)
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::{STACK_LABEL, ServiceSpec};

    use super::*;

    fn rights(grant: &str) -> Rights {
        Rights::new(vec![grant.parse().unwrap()])
    }

    fn labels(all: &[(&str, &str)]) -> Labels {
        all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    /// Returns the action of an `exec` as a caller sees it. The service `s1` is in the stack `shop`.
    async fn exec_seen(grant: &str, attributes: &[(&str, &str)]) -> Option<String> {
        let stacks = BTreeMap::from([("s1".to_owned(), Some("shop".to_owned()))]);
        let mut roles = Roles { rights: rights(grant), team: None, stacks };
        let event = pb::Event {
            kind: "container".into(),
            action: "exec_start: login hunter2".into(),
            id: "t1".into(),
            attributes: labels(attributes),
            ..Default::default()
        };
        roles.shown(event).await.unwrap().map(|event| event.action)
    }

    #[tokio::test]
    async fn only_deployers_of_its_stack_see_the_command_of_an_exec() {
        let task = [(SERVICE_LABEL, "s1"), (TASK_LABEL, "t1")];
        assert_eq!(exec_seen("deployer:shop", &task).await.as_deref(), Some("exec_start: login hunter2"));
        assert_eq!(exec_seen("viewer:shop", &task).await.as_deref(), Some("exec_start"));
        assert_eq!(exec_seen("deployer:blog", &task).await, None);
        assert_eq!(exec_seen("deployer", &[]).await.as_deref(), Some("exec_start"));
    }

    #[tokio::test]
    async fn a_deployer_of_the_cluster_gets_no_values_of_a_service_outside_stacks() {
        let task = |service| [(SERVICE_LABEL, service), (TASK_LABEL, "t1")];
        assert_eq!(exec_seen("deployer", &task("s1")).await.as_deref(), Some("exec_start: login hunter2"));
        assert_eq!(exec_seen("deployer", &task("s2")).await.as_deref(), Some("exec_start"));
    }

    #[tokio::test]
    async fn a_viewer_sees_the_facts_of_an_event_without_the_values_of_labels() {
        let mut roles = Roles { rights: rights("viewer"), team: None, stacks: BTreeMap::new() };
        let with = |key| labels(&[("name", "web"), ("exitCode", "1"), (STACK_LABEL, "shop"), ("key", key)]);
        let event = pb::Event { kind: "container".into(), attributes: with("hunter2"), ..Default::default() };
        assert_eq!(roles.shown(event).await.unwrap().unwrap().attributes, with(hide::HIDDEN));
    }

    #[tokio::test]
    async fn a_container_stays_in_its_stack_after_a_restart() {
        let next_run = [(SERVICE_LABEL, "s1"), (TASK_LABEL, "t2"), (rswarm_types::spec::CONTAINER_LABEL, "t1")];
        assert_eq!(exec_seen("viewer:shop", &next_run).await.as_deref(), Some("exec_start"));
    }

    #[tokio::test]
    async fn labels_do_not_put_a_container_into_a_stack() {
        let of_other_service = [(SERVICE_LABEL, "s2"), (TASK_LABEL, "t1"), (STACK_LABEL, "shop")];
        let from_image = [(SERVICE_LABEL, "s1"), (TASK_LABEL, "t2"), (STACK_LABEL, "shop")];
        for attributes in [of_other_service, from_image] {
            assert_eq!(exec_seen("deployer:shop", &attributes).await, None);
        }
    }

    #[test]
    fn a_volume_needs_the_label_and_the_prefix_of_a_stack() {
        let options_seen = |grant: &str, name: &str, stack: &str| {
            let (labels, options) = (labels(&[(STACK_LABEL, stack)]), labels(&[("o", "password=hunter2")]));
            let volume = pb::Volume { name: name.into(), labels, options, ..Default::default() };
            shown_volume(&rights(grant), volume).map(|volume| volume.options.len())
        };
        assert_eq!(options_seen("deployer:shop", "shop_db", "shop"), Some(1));
        assert_eq!(options_seen("viewer:shop", "shop_db", "shop"), Some(0));
        assert_eq!(options_seen("deployer:shop", "shopping", "shop"), None);
        assert_eq!(options_seen("deployer:shop", "shop_eu_db", "shop_eu"), None);
        assert_eq!(options_seen("deployer", "db", ""), Some(0));
        assert_eq!(options_seen("admin", "db", ""), Some(1));
    }

    #[test]
    fn only_the_read_only_socket_gets_the_password_hashes_in_labels() {
        let is_shown = |rights: Rights| {
            let mut labels = labels(&[("traefik.http.middlewares.a.basicauth.users", "ada:hunter2")]);
            hide_labels(&mut labels, &rights);
            labels.values().any(|value| value.contains("hunter2"))
        };
        assert!(is_shown(Rights::read_only()) && !is_shown(rights("viewer")));
    }

    #[test]
    fn a_viewer_gets_the_labels_of_a_container_but_no_value() {
        let secret = || vec!["KEY=hunter2".to_owned()];
        let volume = pb::VolumeOptions { options: labels(&[("o", "hunter2")]), ..Default::default() };
        let mount = pb::Mount { volume: Some(volume), ..Default::default() };
        let mounted = vec![pb::MountPoint { mount: Some(mount.clone()), path: String::new() }];
        let mut container = pb::Container {
            command: "login hunter2".into(),
            mounts: vec![mount],
            mounted: mounted.clone(),
            ..Default::default()
        };
        hide_container(&mut container, &rights("viewer"));
        let checks = vec![pb::HealthCheckRun { output: "hunter2".into(), ..Default::default() }];
        let mut details = pb::ContainerDetails { argv: secret(), mounted, checks, ..Default::default() };
        let mut spec = ServiceSpec::default();
        (spec.task.container.env, spec.task.container.args) = (secret(), secret());
        spec.task.container.labels = labels(&[("traefik.enable", "true")]);
        let mut record = Standalone { spec: Arc::new(spec), ..Standalone::default() };
        hide_details(&mut details, &mut record, &rights("viewer"));
        let all = format!("{container:?} {details:?} {record:?}");
        assert!(!all.contains("hunter2") && all.contains("traefik.enable"), "{all}");
    }
}
