//! The requests that the command line sends for each order of the enumeration.

use std::time::Duration;

use rswarm_api::pb::change_volume_request::{self as volume, Restore};
use rswarm_api::pb::control_api_server::ControlApi as _;
use rswarm_api::pb::stack_data_request::{self as data, Action};
use rswarm_api::{Wire as _, pb};
use rswarm_client::deploy::{Folder, Lookup, Options, Project, Selection, listed, prepare};
use rswarm_client::restore;
use rswarm_stack::ComposeFile;
use rswarm_types::history::StackRollback;
use rswarm_types::spec::{Availability, ServiceSpec};
use rswarm_types::stack::{StackVerb, Starting};
use rswarm_types::standalone::StopOrder;
use serde_json::json;
use tonic::Status;

use super::super::deploy::{CommandLine, refusal};
use super::super::{named, read, request};
use super::{Order, Player};
use crate::sequences::{STACK, TARGET};
use crate::sim::host::lock;

const OLD_IMAGE: &str = "shop:1";
pub(super) const NEW_IMAGE: &str = "shop:2";
pub(super) const ORDERS: &str = "shop_orders";
pub(super) const FILES: &str = "shop_folder.files";
pub(super) const FILES_PATH: &str = "/projects/shop/files";
const PROJECT: &str = "/projects/shop";

impl Player {
    /// Returns the log index of the operation that the order has begun, if any.
    pub(super) async fn give(&self, order: Order) -> Result<Option<u64>, Status> {
        let (stage, state) = (&self.stage, self.stage.cluster.witness.newest());
        let owner = state.group_of_volume(FILES).and_then(|group| group.owner);
        let (here, there) = match stage.cluster.hosts.as_slice() {
            [first, second] if owner == Some(second.node()) => (second, first),
            hosts => (&hosts[0], &hosts[1]),
        };
        match order {
            Order::UpOld => self.up(OLD_IMAGE, false).await?,
            Order::UpNew => self.up(NEW_IMAGE, false).await?,
            Order::Run => self.run().await?,
            Order::Stop => {
                let names = ["shop_db", "shop_web"].map(str::to_owned).into();
                stage.daemon(false)?.switch(STACK, StackVerb::Stop, names, &StopOrder::default()).await?;
            }
            Order::Down => self.down().await?,
            Order::DownWithVolumes => self.down_with_volumes().await?,
            Order::BackUp => drop(self.ask(Action::BackUp(pb::Plain {})).await?),
            Order::Restore => return self.restore().await,
            Order::RollBackWithData => return self.roll_back().await,
            Order::Move => {
                let rows =
                    self.data().await?.rows.into_iter().filter(|row| !row.node.is_empty() && row.node != there.name);
                let moving = data::Move { node: there.name.clone(), volumes: rows.map(|row| row.volume).collect() };
                return self.ask(Action::MoveTo(moving)).await;
            }
            Order::Drain => {
                stage.set_availability(&here.name, Availability::Drain).await?;
                self.await_idle().await;
                stage.set_availability(&here.name, Availability::Active).await?;
            }
            Order::FailTarget => {
                let mut shop = lock(&self.shop);
                shop.is_target_failing = !shop.is_target_failing;
                stage.storage.set_target_failing(shop.is_target_failing);
            }
            Order::Day => {
                stage.cluster.network.trace().skip(Duration::from_hours(24));
                tokio::time::sleep(Duration::from_secs(65)).await;
            }
        }
        Ok(None)
    }

    async fn up(&self, image: &str, is_run: bool) -> Result<(), Status> {
        let service = |volume| json!({"image": image, "restart": "always", "volumes": [volume]});
        let services = json!({"db": service("orders:/data"), "web": service("./files:/data")});
        let bytes = json!({"services": services, "volumes": {"orders": {}}}).to_string().into_bytes();
        self.stage.storage.create_path(self.stage.desk().id, &format!("{PROJECT}/compose.yml"));
        let files = vec![ComposeFile { path: "compose.yml".into(), dir: PROJECT.into(), bytes }];
        let options = Options {
            stack: STACK.into(),
            compose: true,
            backup: Some(TARGET.into()),
            lookup: Some(Lookup::Never),
            starting: Starting::All,
            is_run,
            selection: is_run.then(|| Selection { services: vec!["db".into()], ..Selection::default() }),
            ..Options::default()
        };
        let (daemon, project) = (self.stage.daemon(false)?, Project::Folder(Folder { files, ..Folder::default() }));
        let mut caller = CommandLine { stage: &self.stage, is_local: true };
        let prepared = Box::pin(prepare(&daemon, &project, &options, &mut caller)).await;
        let mut change = prepared.map_err(|refused| refusal(refused.reason))?.change;
        for service in change.services.iter_mut().filter(|_| is_run) {
            let spec: ServiceSpec = read(service.spec.take());
            let suffix = format!("{:012x}", self.stage.cluster.witness.newest().index());
            service.spec = Some(spec.one_off_job(&suffix).to_pb());
            change.others.push(listed(&spec).to_pb());
        }
        daemon.change(change, |mut c, r| c.deploy_stack(r)).await.map(drop)
    }

    /// Runs a job, and removes it after its end, or when it has waited in vain.
    async fn run(&self) -> Result<(), Status> {
        self.up(NEW_IMAGE, true).await?;
        self.await_idle().await;
        for host in &self.stage.cluster.hosts {
            let jobs = host.kernel.running().into_iter().filter(|(task, ..)| task.spec.is_one_off());
            jobs.for_each(|(task, ..)| host.kernel.end(task.id, 0));
        }
        self.await_idle().await;
        for job in self.stage.services().await?.iter().filter(|view| view.service.spec.is_one_off()) {
            self.stage.api()?.remove_service(named(&job.service.spec.name, false)).await?;
        }
        Ok(())
    }

    async fn down(&self) -> Result<(), Status> {
        if !self.stage.services().await?.is_empty() {
            self.stage.api()?.remove_stack(named(STACK, false)).await?;
        }
        Ok(())
    }

    async fn down_with_volumes(&self) -> Result<(), Status> {
        self.down().await?;
        self.await_idle().await;
        lock(&self.shop).delete_rows();
        let remove = volume::Action::Remove(volume::Remove { named: vec![ORDERS.into()] });
        self.stage.change_volume(ORDERS, remove).await.map(drop)
    }

    async fn data(&self) -> Result<pb::StackDataView, Status> {
        Ok(self.stage.api()?.get_stack_data(named(STACK, false)).await?.into_inner())
    }

    async fn restore(&self) -> Result<Option<u64>, Status> {
        let pb::StackDataView { rows, removed, .. } = self.data().await?;
        let present = rows.into_iter().filter(|row| row.no_backup.is_empty()).map(|row| row.volume);
        let mut volumes: Vec<String> = present.collect();
        volumes.extend(Vec::from_iter(
            removed.into_iter().flat_map(|own| own.volumes).filter(|name| !volumes.contains(name)),
        ));
        let wanted = Vec::from_iter(volumes.into_iter().map(|name| (name, Restore::default())));
        self.ask(restore::action(&wanted, None, None, &Default::default())).await
    }

    async fn roll_back(&self) -> Result<Option<u64>, Status> {
        let state = self.stage.cluster.witness.newest();
        let point = state.stack(STACK).and_then(|stack| stack.save_points.last());
        let point = point.filter(|point| !point.backups.is_empty() && point.deploy > 0);
        let point = point.ok_or_else(|| Status::failed_precondition("the stack has no saved deploy"))?;
        let rollback = StackRollback { name: STACK.into(), to: point.deploy, with_data: true, ..Default::default() };
        self.ask(restore::action(&restore::of_save_point(point, &[]), Some(&rollback), None, &Default::default())).await
    }

    async fn ask(&self, action: Action) -> Result<Option<u64>, Status> {
        let wanted = pb::StackDataRequest { stack: STACK.into(), is_dry_run: false, action: Some(action) };
        Ok(Some(self.stage.api()?.change_stack_data(request(wanted, false)).await?.into_inner().version))
    }
}
