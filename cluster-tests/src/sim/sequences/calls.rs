//! The calls that the command line makes for each command.

use std::sync::Arc;

use rswarm_api::pb::change_volume_request as volume;
use rswarm_api::pb::control_api_server::ControlApi;
use rswarm_api::{Wire, pb};
use rswarm_client::service::Action;
use rswarm_review::{Asker, Change, admit};
use rswarm_types::access::fields::joined;
use rswarm_types::command::Body;
use rswarm_types::follow::ImageReport;
use rswarm_types::node::Node;
use rswarm_types::parse::ImageName;
use rswarm_types::payload::Payload;
use rswarm_types::pressure::Priority;
use rswarm_types::service::Service;
use rswarm_types::spec::{Availability, Clients, PortRule, ServiceSpec};
use rswarm_types::standalone::StopOrder;
use rswarm_types::volume::{Phase, VolumeGroup};
use tonic::Status;

use super::hosts::until;
use super::{Simulated, named, read, request};
use crate::sequences::{Command, File, STACK, TARGET, Typed};

/// The warnings and notes of a command.
type Said = Result<Vec<String>, Status>;

impl Simulated {
    pub(super) async fn call(&self, typed: &Typed) -> Said {
        let (api, is_deployer) = (self.api()?, typed.is_deployer);
        match &typed.command {
            Command::Deploy(deploy) => self.deploy(deploy, typed).await,
            Command::RemoveStack(stack) | Command::Down(stack) => {
                Ok(api.remove_stack(named(stack, is_deployer)).await?.into_inner().warnings)
            }
            Command::RollBackStack => {
                let rollback =
                    pb::StackRollback { name: STACK.into(), accept_data: typed.accepted.clone(), ..Default::default() };
                Ok(api.roll_back_stack(request(rollback, is_deployer)).await?.into_inner().warnings)
            }
            Command::ShowLists(name) => {
                let service: Service = read(api.get_service(named(name, false)).await?.into_inner().service);
                Ok(vec![format!("{} {}", service.id, joined(&service.spec.endpoint.access.allow))])
            }
            Command::Scale(service, _)
            | Command::Limit(service)
            | Command::Prioritize(service)
            | Command::RollBack(service)
            | Command::Accept(service)
            | Command::DockerUpdate { service, .. } => self.update_service(service, typed).await,
            Command::AutoUpdate(service) => self.report_new_digest(service).await,
            Command::Tag(verb) => self.use_tag(*verb).await,
            Command::Switch(verb) => {
                let state = self.cluster.witness.newest();
                let members =
                    state.services().filter(|service| service.spec.stack() == Some(STACK) && !service.removing);
                let names: Vec<String> = members.map(|service| service.spec.name.clone()).collect();
                if names.is_empty() {
                    return Err(Status::not_found(format!("nothing found in stack: {STACK}")));
                }
                self.daemon(is_deployer)?.switch(STACK, *verb, names, &StopOrder::default()).await
            }
            Command::Promote => {
                let promotion = pb::PromoteServiceRequest { name: format!("{STACK}_web"), revision: 0 };
                Ok(api.promote_service(request(promotion, is_deployer)).await?.into_inner().warnings)
            }
            Command::Rotate(secret) => self.rotate(*secret, is_deployer).await,
            Command::Drain(name) => self.set_availability(name, Availability::Drain).await,
            Command::Activate(name) => self.set_availability(name, Availability::Active).await,
            Command::RemoveNode(name) => {
                let removal = pb::RemoveNodeRequest { name: name.clone(), force: true };
                api.remove_node(request(removal, false)).await.map(|_| Vec::new())
            }
            Command::Move { volume, to } => {
                self.change_volume(volume, volume::Action::BeginMove(volume::Move { node: to.clone(), limit: 0 })).await
            }
            Command::FailOver(volume) => {
                let failover = volume::Failover { node: String::new(), is_owner_off: true };
                self.change_volume(volume, volume::Action::Failover(failover)).await
            }
            Command::BackUp(volume) => self.back_up(volume).await,
            Command::Restore(volume) => self.restore(volume).await,
            Command::RestoreAll => self.restore_all().await,
            Command::ResumeTarget => {
                let resume =
                    pb::SetBackupTargetRequest { name: TARGET.into(), is_paused: Some(false), ..Default::default() };
                api.set_backup_target(request(resume, false)).await.map(|_| Vec::new())
            }
            other => panic!("the simulator cannot run {other:?}"),
        }
    }

    async fn update_service(&self, name: &str, typed: &Typed) -> Said {
        let api = self.api()?;
        let service: Service = read(api.get_service(named(name, typed.is_deployer)).await?.into_inner().service);
        let with_spec = |spec: &ServiceSpec| pb::UpdateServiceRequest {
            name: name.into(),
            version: service.meta.version,
            spec: Some(spec.to_pb()),
            ..Default::default()
        };
        let update = match &typed.command {
            Command::Scale(_, count) => Action::Scale(*count).request(&service).map_err(Status::invalid_argument)?,
            Command::RollBack(_) => Action::Rollback(0).request(&service).map_err(Status::invalid_argument)?,
            Command::DockerUpdate { file, .. } => with_spec(&updated(&service.spec, file)),
            Command::Limit(_) => {
                let mut spec = ServiceSpec::clone(&service.spec);
                spec.endpoint.access.add([PortRule { port: 0, clients: Clients::Private }]);
                with_spec(&spec)
            }
            Command::Prioritize(_) => {
                with_spec(&ServiceSpec { priority: Priority::High, ..ServiceSpec::clone(&service.spec) })
            }
            _ => with_spec(&service.spec),
        };
        let update = pb::UpdateServiceRequest { accept_data: typed.accepted.clone(), ..update };
        Ok(api.update_service(request(update, typed.is_deployer)).await?.into_inner().warnings)
    }

    /// Sends the command of an automatic update. The schedule and the registry are not simulated.
    async fn report_new_digest(&self, name: &str) -> Said {
        let leader = self.cluster.leader().ok_or_else(|| Status::unavailable("no manager leads"))?;
        let (consensus, dice) = (&leader.core.consensus, &self.cluster.dice);
        let state = consensus.local().state;
        let service = state.service_named(name).filter(|service| !rswarm_reconcile::follow::is_busy(&state, service));
        let service = service.ok_or_else(|| Status::failed_precondition("the service is missing or busy"))?;
        let tag = ImageName::of(&service.spec.task.container.image).name;
        let report = ImageReport {
            service: service.id,
            version: service.meta.version,
            available: format!("{tag}@sha256:{:064x}", dice.wide()),
            updates: true,
            ..ImageReport::default()
        };
        let change = Change::try_out(&state, Body::ReportImage(Box::new(report)), consensus.now(), consensus.wall());
        let admitted = admit(change, Asker::Person).map(|change| change.body);
        let body = admitted.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        if self.cluster.order(body).await { Ok(Vec::new()) } else { Err(Status::aborted("the update has failed")) }
    }

    async fn rotate(&self, secret: u64, is_deployer: bool) -> Said {
        let (api, payload) = (self.api()?, pb::PayloadRef { name: format!("{STACK}_key"), ..Default::default() });
        let content = Some(pb::PayloadContent { bytes: secret.to_string().into(), is_template: false });
        let known: Payload = read(Some(api.get_payload(request(payload.clone(), is_deployer)).await?.into_inner()));
        let (version, labels) = (known.meta.version, known.spec.labels.to_pb());
        let update = pb::UpdatePayloadRequest { payload: Some(payload), version, labels, content, is_deploy: false };
        api.update_payload(request(update, is_deployer)).await.map(|_| Vec::new())
    }

    pub(super) async fn set_availability(&self, name: &str, availability: Availability) -> Said {
        let Node { mut spec, meta, .. } = self.node(name).await?;
        spec.availability = availability;
        let update =
            pb::UpdateNodeRequest { name: name.into(), version: meta.version, spec: Some(spec.to_pb()), site: None };
        self.api()?.update_node(request(update, false)).await.map(|_| Vec::new())
    }

    pub(super) async fn change_volume(&self, name: &str, action: volume::Action) -> Said {
        let change = pb::ChangeVolumeRequest { name: name.into(), is_dry_run: false, action: Some(action) };
        Ok(self.api()?.change_volume(request(change, false)).await?.into_inner().notes)
    }

    fn group(&self, volume: &str) -> Option<Arc<VolumeGroup>> {
        self.cluster.witness.newest().group_of_volume(volume).cloned()
    }

    async fn back_up(&self, volume: &str) -> Said {
        let is_idle = async || self.group(volume).is_none_or(|group| group.backup.running.is_none());
        let last_success = || self.group(volume).and_then(|group| group.backup.last_success.clone());
        until("an earlier backup ends", &is_idle).await;
        let before = last_success();
        let notes = self.change_volume(volume, volume::Action::Backup(volume::Plain {})).await?;
        until("the backup ends", is_idle).await;
        if last_success() == before { Err(Status::unknown("the backup has failed")) } else { Ok(notes) }
    }

    async fn restore(&self, volume: &str) -> Said {
        let notes = self.change_volume(volume, volume::Action::Restore(volume::Restore::default())).await?;
        let is_over = async || self.group(volume).is_none_or(|group| !matches!(group.phase, Phase::Restoring(_)));
        until("the restore ends", is_over).await;
        Ok(notes)
    }

    /// Restores each group whose node is gone, and goes on after an error.
    async fn restore_all(&self) -> Said {
        let (state, mut notes, mut errors) = (self.cluster.witness.newest(), Vec::new(), Vec::new());
        let orphans = state.volume_groups().filter(|group| group.owner.is_none_or(|node| state.node(node).is_none()));
        for volume in orphans.filter_map(|group| group.volumes.first()) {
            match self.restore(volume).await {
                Ok(said) => notes.extend(said),
                Err(error) => errors.push(error.message().to_owned()),
            }
        }
        if errors.is_empty() { Ok(notes) } else { Err(Status::unknown(errors.join("\nerror: "))) }
    }
}

/// Returns a spec with the image and the version of a file.
fn updated(spec: &ServiceSpec, file: &File) -> ServiceSpec {
    let mut spec = spec.clone();
    let container = &mut spec.task.container;
    container.image = file.image_name();
    container.env.retain(|entry| !entry.starts_with("VERSION=") && !entry.starts_with("MARK="));
    container.env.extend([format!("VERSION={}", file.database_version), format!("MARK={}", file.data_mark())]);
    spec
}
