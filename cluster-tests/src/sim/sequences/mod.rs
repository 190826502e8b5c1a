//! Plays an administrator's script in the simulator. The clients' `prepare` and the managers' control API are real.

pub mod backups;
mod calls;
mod deploy;
mod hosts;
mod tags;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use prost::Message as _;
use rswarm_api::caller::TOKEN_KEY;
use rswarm_api::pb::change_access_request::{Allow, Change, CreateToken};
use rswarm_api::pb::control_api_server::ControlApi;
use rswarm_api::pb::enter_order::What;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_client::view::ServiceView;
use rswarm_client::{Behalf, Daemon, status, token};
use rswarm_manager::cluster::trust::ca;
use rswarm_manager::{ControlService, NodeCalls};
use rswarm_types::node::Node;
use rswarm_types::spec::Role;
use rswarm_types::volume::RECOVERY_KEY_DIGITS;
use rswarm_types::{ClusterId, NodeId};
use tokio::time::sleep;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Request, Status};

use super::cluster::Cluster;
use super::host::{Host, lock};
use super::kernel::wall;
use super::mounts;
use super::registry::Registry;
use super::volumes::Storage;
use crate::sequences::{
    Command, FOLDER, Finding, LOCALTIME, Place, Played, Rows, STACK, Script, Stage, Store, TARGET, Typed, Writer, play,
};

const TOKEN: &str = "rswarm_deployer";
const ROW_EVERY: Duration = Duration::from_millis(500);
const STOP_TAKES: Duration = Duration::from_secs(3);
const TARGET_FOLDER: &str = "/backups";

#[derive(Clone)]
struct Simulated {
    cluster: Arc<Cluster>,
    storage: Storage,
    registry: Registry,
    credentials: Credentials,
    rows: Arc<Mutex<Rows>>,
}

pub async fn run(cluster: &Arc<Cluster>, script: &Script) -> Played {
    let stage = Simulated::form(cluster, cluster.hosts.len() - 1).await;
    let writing = async {
        loop {
            sleep(ROW_EVERY).await;
            cluster.hosts.iter().for_each(|host| stage.write_rows(host));
        }
    };
    tokio::select! {
        biased;
        played = play(&stage, script) => played,
        never = writing => never,
    }
}

/// Returns a certificate for the control API, which never gets to use it here.
fn credentials(cluster: &Cluster) -> anyhow::Result<Credentials> {
    let now = wall(cluster.network.trace());
    let (root, request, life) = (ca::new_root(now)?, ca::request()?, Duration::from_secs(3_600));
    let grant = ca::Grant {
        cluster: ClusterId(1),
        node: NodeId(1),
        role: Role::Manager,
        now,
        life,
        serial: 1,
        as_of: Default::default(),
    };
    let chain = ca::sign(&root, &ca::check_request(&request.csr)?, grant)?;
    Ok(Credentials::from_pem(&root.certificate, &chain, &request.key)?)
}

/// Returns a request as it arrives from the manager's own host.
fn request<T>(message: T, is_deployer: bool) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(UdsConnectInfo { peer_addr: None, peer_cred: None });
    if is_deployer {
        request.metadata_mut().insert(TOKEN_KEY, format!("Bearer {TOKEN}").parse().expect("plain text"));
    }
    request
}

fn named(name: &str, is_deployer: bool) -> Request<pb::Ref> {
    request(pb::Ref { name: name.into() }, is_deployer)
}

fn read<T: Wire>(message: Option<T::Pb>) -> T {
    T::from_pb(message.expect("a complete answer")).expect("a valid answer")
}

impl Simulated {
    /// Forms a cluster of the first hosts, with a deployer and a backup target.
    async fn form(cluster: &Arc<Cluster>, hosts: usize) -> Self {
        let (witness, trace) = (cluster.witness.clone(), cluster.network.trace().clone());
        let storage = Storage::new(cluster.hosts.iter().map(|host| host.id), cluster.dice.fork(), witness, trace);
        let registry = Registry::default();
        for host in &cluster.hosts {
            host.kernel.attach(storage.clone());
            host.kernel.use_registry(registry.clone());
            host.kernel.linger(STOP_TAKES);
        }
        cluster.form_of(hosts).await;
        let credentials = credentials(cluster).expect("a certificate");
        let stage = Self { cluster: Arc::clone(cluster), storage, registry, credentials, rows: Arc::default() };
        stage.admit_deployer().await.expect("a new cluster accepts a token");
        stage.create_target().await.expect("a new cluster accepts a backup target");
        stage
    }

    fn host(&self, name: &str) -> &Arc<Host> {
        self.cluster.hosts.iter().find(|host| host.name == name).expect("a host of the script")
    }

    /// Returns the host with the projects' folders.
    fn desk(&self) -> &Arc<Host> {
        &self.cluster.hosts[0]
    }

    fn api(&self) -> Result<ControlService, Status> {
        let manager = self.cluster.managers().find_map(|host| Some((host.serving()?, host.node())));
        let (serving, node) = manager.ok_or_else(|| Status::unavailable("no manager runs"))?;
        Ok(ControlService::simulated(serving.core.clone(), self.credentials.clone(), node, Arc::new(self.clone())))
    }

    /// Returns a real client, for the code that all clients share.
    fn daemon(&self, is_deployer: bool) -> Result<Daemon, Status> {
        let (channel, server) = rswarm_client::in_process(self.api()?);
        // The server ends with its client, which also gets its errors.
        self.desk().tasks.spawn(server);
        let daemon = Daemon::new(channel);
        Ok(daemon.on_behalf(Behalf { token: is_deployer.then(|| TOKEN.into()), address: None, client: "" }))
    }

    async fn create_target(&self) -> Result<(), Status> {
        let target = pb::SetBackupTargetRequest {
            name: TARGET.into(),
            is_new: true,
            url: Some(TARGET_FOLDER.into()),
            recovery_key: "0".repeat(RECOVERY_KEY_DIGITS),
            ..Default::default()
        };
        self.api()?.set_backup_target(request(target, false)).await.map(drop)
    }

    async fn admit_deployer(&self) -> Result<(), Status> {
        let (orders, mails) = (format!("{FOLDER}/orders"), format!("{FOLDER}/mails"));
        let add =
            [("image", "busybox"), ("image", "postgres"), ("bind", &orders), ("bind", &mails), ("bind", LOCALTIME)]
                .map(|(kind, value)| pb::Allowed { kind: kind.into(), value: value.into() });
        let (hash, grants) = (token::hash(TOKEN).to_vec().into(), vec![format!("deployer:{STACK}")]);
        for change in [
            Change::Allow(Allow { stack: STACK.into(), add: add.into(), remove: Vec::new() }),
            Change::CreateToken(CreateToken { name: "ci".into(), hash, grants, lifetime_ms: 86_400_000 }),
        ] {
            self.api()?.change_access(request(pb::ChangeAccessRequest { change: Some(change) }, false)).await?;
        }
        Ok(())
    }

    /// Does what the program in each container of a host does.
    fn write_rows(&self, host: &Host) {
        for (task, secret, mounts) in host.kernel.running() {
            let container = &task.spec.task.container;
            let env: BTreeMap<&str, &str> = container.env.iter().filter_map(|entry| entry.split_once('=')).collect();
            // The stacks whose tag moves write nothing.
            if !env.contains_key("VERSION") {
                continue;
            }
            if env.contains_key("BROKEN") {
                host.kernel.end(task.id, 1);
                continue;
            }
            if mounts.iter().any(|mount| self.storage.is_frozen(host.id, &mount.source)) {
                continue;
            }
            let variable = |name| env.get(name).copied().unwrap_or_default();
            let mut rows = lock(&self.rows);
            let row = rows.begin(Writer {
                task: task.id.short(),
                service: task.spec.name.rsplit('_').next().unwrap_or_default().to_owned(),
                slot: task.slot.to_string().parse().unwrap_or(0),
                host: host.name.clone(),
                version: env["VERSION"].parse().unwrap_or(0),
                secret: String::from_utf8_lossy(&secret).parse().unwrap_or(0),
                is_compose: variable("MEANING") == "compose" || task.spec.is_compose(),
                store: Store::parse(variable("STORE")),
                mark: variable("MARK").into(),
            });
            for place in variable("WRITES").split(' ').filter_map(Place::named_in) {
                let around = mounts.iter().filter(|mount| Path::new(place.path()).starts_with(&mount.target));
                let source = match around.max_by_key(|mount| mount.target.len()) {
                    Some(mount) => mount.source.clone(),
                    None => mounts::private(&task, place.path()),
                };
                rows.wrote(row, place, &self.storage.append(host.id, &source, row));
            }
        }
    }

    async fn node(&self, name: &str) -> Result<Node, Status> {
        Ok(read(self.api()?.get_node(named(name, false)).await?.into_inner().node))
    }

    async fn services(&self) -> Result<Vec<ServiceView>, Status> {
        let list = self.api()?.list_services(request(Default::default(), false)).await?.into_inner();
        Ok(list.services.into_iter().map(|view| ServiceView::read(view).expect("a valid answer")).collect())
    }

    async fn troubles(&self) -> Result<Vec<pb::Finding>, Status> {
        Ok(self.api()?.list_troubles(request(pb::TroublesRequest::default(), false)).await?.into_inner().troubles)
    }

    async fn status(&self) -> Result<Vec<String>, Status> {
        let of_services = self.services().await?.into_iter().filter_map(|view| status::of_service(&view, None));
        Ok(of_services.chain(self.troubles().await?.into_iter().map(|finding| finding.problem)).collect())
    }

    /// Returns the reason that `status` gives for a service's missing tasks, and their explanations.
    async fn explanation(&self, service: &str) -> Result<String, Status> {
        let wanted = pb::ListTasksRequest { service: service.into(), ..Default::default() };
        let mut lines = Vec::from_iter(status::reason(&self.daemon(false)?.tasks(wanted.clone()).await?));
        for one in self.api()?.explain_tasks(request(wanted, false)).await?.into_inner().explanations {
            lines.extend([vec![one.summary], one.details, one.advice].concat());
        }
        Ok(lines.join("\n    "))
    }
}

#[async_trait]
impl NodeCalls for Simulated {
    async fn order(&self, node: NodeId, what: What) -> Result<Vec<u8>, String> {
        let host = self.cluster.hosts.iter().find(|host| host.node() == node && host.daemon().is_some());
        match (host, what) {
            (Some(host), What::ListVolumes(order)) => {
                let mut names = self.storage.names(host.id);
                names.retain(|name| order.names.is_empty() || order.names.contains(name));
                let volumes = names.into_iter().map(|name| pb::NodeVolume { name, ..Default::default() }).collect();
                Ok(pb::NodeVolumes { volumes }.encode_to_vec())
            }
            (Some(_), What::Repository(order)) => {
                let backups = self.storage.backups(&order.access.unwrap_or_default().path);
                Ok(pb::StoredBackupList { backups, ..Default::default() }.encode_to_vec())
            }
            (Some(_), What::ResolveImage(order)) => {
                let reference = format!("{}@{}", order.image, self.registry.look_up()?);
                Ok(pb::ResolvedImage { reference, ..Default::default() }.encode_to_vec())
            }
            (Some(_), What::Upkeep(pb::UpkeepOrder { image: Some(wanted), .. })) => {
                let image =
                    crate::sequences::Image::ALL.into_iter().find(|image| wanted.image.starts_with(image.name()));
                let image_volumes = Vec::from_iter(image.and_then(|image| image.volume()).map(str::to_owned));
                Ok(pb::NodeContents { image_volumes, ..Default::default() }.encode_to_vec())
            }
            // The simulated hosts lose no folders and no disks.
            (Some(_), What::Upkeep(order)) if !order.paths.is_empty() => Ok(Vec::new()),
            _ => Err("it does not answer".into()),
        }
    }
}

#[async_trait(?Send)]
impl Stage for Simulated {
    async fn run(&self, typed: &Typed) -> Result<String, String> {
        if let Command::ListDigests(stack) = typed.command {
            return Ok(self.digests(stack).join("\n"));
        }
        // Typing takes a moment.
        sleep(self.cluster.dice.millis(1, 800)).await;
        let mut lines = Vec::new();
        match &typed.command {
            Command::ShutDown(name) => self.host(name).shut_down().await,
            Command::PowerOff(name) => self.host(name).cut_power(),
            Command::Join(name) | Command::PowerOn(name) => self.boot(name).await,
            Command::Rejoin { host, is_removed_first } => self.rejoin(host, *is_removed_first).await,
            Command::RenameFolder { from, to } => self.rename_folder(from, to),
            Command::LoseAll(names) => lines = self.lose_all(names).await,
            Command::SetWeather(weather) => self.registry.set_weather(*weather),
            Command::Prune(name) => lines = self.prune(name),
            _ => lines = self.call(typed).await.map_err(|status| format!("error: {}", status.message()))?,
        }
        Ok(lines.join("\n"))
    }

    fn hosts(&self) -> Vec<String> {
        self.cluster.hosts.iter().map(|host| host.name.clone()).collect()
    }

    async fn problems(&self) -> Vec<String> {
        self.status().await.unwrap_or_else(|status| vec![status.message().to_owned()])
    }

    async fn findings(&self) -> Vec<Finding> {
        let troubles = self.troubles().await.unwrap_or_default().into_iter();
        troubles.map(|pb::Finding { code, problem, advice, .. }| Finding { code, problem, advice }).collect()
    }

    async fn explain(&self, service: &str) -> String {
        self.explanation(service).await.unwrap_or_else(|status| status.message().to_owned())
    }

    async fn leftovers(&self) -> Vec<String> {
        let Ok(services) = self.services().await else { return vec!["the managers do not answer".into()] };
        let hosts = self.cluster.hosts.iter().filter(|host| host.daemon().is_some());
        let containers = hosts.flat_map(|host| host.kernel.actual().containers).map(|id| format!("container {id}"));
        services.iter().map(|view| view.service.spec.name.clone()).chain(containers).collect()
    }

    async fn sleep(&self, time: Duration) {
        sleep(time).await;
    }

    fn rows(&self) -> &Arc<Mutex<Rows>> {
        &self.rows
    }
}
