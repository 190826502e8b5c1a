//! Plays an administrator's script in the simulator. The compose loader and the managers' control API are real.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use prost::Message as _;
use rswarm_api::caller::TOKEN_KEY;
use rswarm_api::pb::change_access_request::{Allow, Change, CreateToken};
use rswarm_api::pb::change_volume_request as volume;
use rswarm_api::pb::control_api_server::ControlApi;
use rswarm_api::pb::enter_order::What;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_client::view::ServiceView;
use rswarm_client::{status, token};
use rswarm_manager::trust::ca;
use rswarm_manager::{ControlService, NodeCalls};
use rswarm_stack::{Compose, ComposeFile, Found, Home, Input, StackNetwork};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::spec::{Availability, Role, ServiceMode, ServiceSpec};
use rswarm_types::{ClusterId, NetworkId, NodeId, ServiceId};
use tokio::time::sleep;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Request, Status};

use super::cluster::Cluster;
use super::host::{Host, lock};
use super::kernel::wall;
use super::volumes::Storage;
use crate::sequences::{Command, FOLDER, File, Played, Rows, STACK, Script, Stage, Writer, play};

const TOKEN: &str = "rswarm_deployer";
const ROW_EVERY: Duration = Duration::from_millis(500);
const STOP_TAKES: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(100);
/// Number of looks after which a host that has started must be ready.
const LOOKS_MAX: usize = 300;

#[derive(Clone)]
struct Simulated {
    cluster: Arc<Cluster>,
    storage: Storage,
    credentials: Credentials,
    rows: Arc<Mutex<Rows>>,
}

pub async fn run(cluster: &Arc<Cluster>, script: &Script) -> Played {
    let (witness, trace) = (cluster.witness.clone(), cluster.network.trace().clone());
    let storage = Storage::new(cluster.hosts.iter().map(|host| host.id), cluster.dice.fork(), witness, trace);
    for host in &cluster.hosts {
        host.kernel.attach(storage.clone());
        host.kernel.linger(STOP_TAKES);
    }
    cluster.form_of(cluster.hosts.len() - 1).await;
    let credentials = credentials(cluster).expect("a certificate");
    let stage = Simulated { cluster: Arc::clone(cluster), storage, credentials, rows: Arc::default() };
    stage.admit_deployer().await.expect("a new cluster accepts a token");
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
        level: 1,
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

fn stack_change(file: &File, home: Option<Home>) -> pb::StackChange {
    let files = &[ComposeFile { path: "compose.yml".into(), dir: "/".into(), bytes: file.text().into_bytes() }];
    let (env, read) = (&File::variables(), &|_: &std::path::Path| Err(std::io::ErrorKind::NotFound.into()));
    // The file mounts no path of its project.
    let compose = home.map(|home| Compose { home, look: &|_, _| Ok(Found::Nothing), pack: &|_, _| Ok(Vec::new()) });
    let input = Input {
        compose: compose.as_ref(),
        name: STACK,
        files,
        env_files: &[],
        profiles: &[],
        is_strict: false,
        env,
        read,
    };
    let stack = rswarm_stack::load(&input).expect("a valid compose file");
    let network = |network: &StackNetwork| match network {
        StackNetwork::Own(spec) => Some(pb::NetworkSpecWithId { id: NetworkId(0).to_pb(), spec: Some(spec.to_pb()) }),
        StackNetwork::External { .. } => None,
    };
    let service = |spec: &ServiceSpec| pb::StackService {
        id: ServiceId(0).to_pb(),
        spec: Some(spec.to_pb()),
        auth: String::new(),
    };
    pb::StackChange {
        networks: stack.networks.iter().filter_map(network).collect(),
        services: stack.services.iter().map(service).collect(),
        payloads: stack.payloads.to_pb(),
        volumes: stack.volumes.to_pb(),
        name: stack.name,
        prune: true,
        ..Default::default()
    }
}

impl Simulated {
    fn host(&self, name: &str) -> &Arc<Host> {
        self.cluster.hosts.iter().find(|host| host.name == name).expect("a host of the script")
    }

    fn api(&self) -> Result<ControlService, Status> {
        let manager = self.cluster.managers().find_map(|host| Some((host.serving()?, host.node())));
        let (serving, node) = manager.ok_or_else(|| Status::unavailable("no manager runs"))?;
        Ok(ControlService::simulated(serving.core.clone(), self.credentials.clone(), node, Arc::new(self.clone())))
    }

    async fn admit_deployer(&self) -> Result<(), Status> {
        let add = [("image", "busybox"), ("bind", FOLDER)]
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
        for (task, secret) in host.kernel.running() {
            let container = &task.spec.task.container;
            let env: BTreeMap<&str, &str> = container.env.iter().filter_map(|entry| entry.split_once('=')).collect();
            if env.contains_key("BROKEN") {
                host.kernel.end(task.id, 1);
                continue;
            }
            if container.mounts.iter().any(|mount| self.storage.is_frozen(host.id, &mount.source)) {
                continue;
            }
            let mut rows = lock(&self.rows);
            let row = rows.begin(Writer {
                task: task.id.short(),
                service: task.spec.name[STACK.len() + 1..].to_owned(),
                slot: task.slot.to_string().parse().unwrap_or(0),
                host: host.name.clone(),
                version: env["VERSION"].parse().unwrap_or(0),
                secret: String::from_utf8_lossy(&secret).parse().unwrap_or(0),
            });
            for mount in &container.mounts {
                rows.wrote(
                    row,
                    mount.target.trim_start_matches("/v/"),
                    &self.storage.append(host.id, &mount.source, row),
                );
            }
        }
    }

    async fn node(&self, name: &str) -> Result<Node, Status> {
        Ok(read(self.api()?.get_node(named(name, false)).await?.into_inner().node))
    }

    /// Makes the calls of a command, and returns their warnings and notes.
    async fn call(&self, command: &Command, is_deployer: bool) -> Result<Vec<String>, Status> {
        let (api, web) = (self.api()?, format!("{STACK}_web"));
        let change_volume = async |action| {
            let change =
                pb::ChangeVolumeRequest { name: format!("{STACK}_data"), is_dry_run: false, action: Some(action) };
            Ok(api.change_volume(request(change, false)).await?.into_inner().notes)
        };
        let update = async |name: &str, replicas: Option<u64>| {
            let service: Service = read(api.get_service(named(name, is_deployer)).await?.into_inner().service);
            let mut spec = ServiceSpec::clone(&service.spec);
            spec.mode = replicas.map_or(spec.mode, |replicas| ServiceMode::Replicated { replicas });
            let (name, version, spec) = (name.into(), service.meta.version, Some(spec.to_pb()));
            let update =
                pb::UpdateServiceRequest { name, version, spec, rollback: replicas.is_none(), ..Default::default() };
            Ok(api.update_service(request(update, is_deployer)).await?.into_inner().warnings)
        };
        match command {
            Command::Deploy(file) => {
                let known = api.get_stack_home(named(STACK, is_deployer)).await?.into_inner();
                if known.is_removed {
                    return Err(Status::failed_precondition("the stack's home was removed"));
                }
                let home = file.is_compose.then(|| Home { node: read(Some(known.node)), ..Home::default() });
                Ok(api.deploy_stack(request(stack_change(file, home), is_deployer)).await?.into_inner().warnings)
            }
            Command::RemoveStack | Command::Down => {
                Ok(api.remove_stack(named(STACK, is_deployer)).await?.into_inner().warnings)
            }
            Command::RollBackStack => {
                let rollback = pb::StackRollback { name: STACK.into(), ..Default::default() };
                Ok(api.roll_back_stack(request(rollback, is_deployer)).await?.into_inner().warnings)
            }
            Command::Scale(service, count) => update(service, Some(*count)).await,
            Command::RollBackWeb => update(&web, None).await,
            Command::Promote => {
                let promotion = pb::PromoteServiceRequest { name: web, revision: 0 };
                Ok(api.promote_service(request(promotion, is_deployer)).await?.into_inner().warnings)
            }
            Command::Rotate(secret) => {
                let payload = Some(pb::PayloadRef { name: format!("{STACK}_key"), ..Default::default() });
                let content = Some(pb::PayloadContent { bytes: secret.to_string().into(), is_template: false });
                let known =
                    api.get_payload(request(payload.clone().unwrap_or_default(), is_deployer)).await?.into_inner();
                let known: rswarm_types::payload::Payload = read(Some(known));
                let (version, labels) = (known.meta.version, known.spec.labels.to_pb());
                let update = pb::UpdatePayloadRequest { payload, version, labels, content, is_deploy: false };
                api.update_payload(request(update, is_deployer)).await.map(|_| Vec::new())
            }
            Command::Drain(name) | Command::Activate(name) => {
                let Node { mut spec, meta, .. } = self.node(name).await?;
                spec.availability =
                    if matches!(command, Command::Drain(_)) { Availability::Drain } else { Availability::Active };
                let update = pb::UpdateNodeRequest {
                    name: name.clone(),
                    version: meta.version,
                    spec: Some(spec.to_pb()),
                    site: None,
                };
                api.update_node(request(update, false)).await.map(|_| Vec::new())
            }
            Command::RemoveNode(name) => api
                .remove_node(request(pb::RemoveNodeRequest { name: name.clone(), force: true }, false))
                .await
                .map(|_| Vec::new()),
            Command::Move(node) => {
                change_volume(volume::Action::BeginMove(volume::Move { node: node.clone(), limit: 0 })).await
            }
            Command::FailOver => {
                change_volume(volume::Action::Failover(volume::Failover { node: String::new(), is_owner_off: true }))
                    .await
            }
            _ => panic!("the simulator cannot run {command:?}"),
        }
    }

    async fn services(&self) -> Result<Vec<ServiceView>, Status> {
        let list = self.api()?.list_services(request(Default::default(), false)).await?.into_inner();
        Ok(list.services.into_iter().map(|view| ServiceView::read(view).expect("a valid answer")).collect())
    }

    async fn status(&self) -> Result<Vec<String>, Status> {
        let troubles = self.api()?.list_troubles(request(pb::Empty {}, false)).await?.into_inner().troubles;
        let of_services = self.services().await?.into_iter().filter_map(|view| status::of_service(&view, None));
        Ok(of_services.chain(troubles.into_iter().map(|finding| finding.problem)).collect())
    }
}

#[async_trait]
impl NodeCalls for Simulated {
    async fn order(&self, node: NodeId, what: What) -> Result<Vec<u8>, String> {
        let host = self.cluster.hosts.iter().find(|host| host.node() == node && host.daemon().is_some());
        let (Some(host), What::ListVolumes(order)) = (host, what) else { return Err("it does not answer".into()) };
        let names =
            self.storage.names(host.id).into_iter().filter(|name| order.names.is_empty() || order.names.contains(name));
        let volumes = names.map(|name| pb::NodeVolume { name, ..Default::default() }).collect();
        Ok(pb::NodeVolumes { volumes }.encode_to_vec())
    }
}

#[async_trait(?Send)]
impl Stage for Simulated {
    async fn run(&self, command: &Command, is_deployer: bool) -> Result<String, String> {
        // Typing takes a moment.
        sleep(self.cluster.dice.millis(1, 800)).await;
        match command {
            Command::ShutDown(name) => self.host(name).shut_down().await,
            Command::PowerOff(name) => self.host(name).cut_power(),
            Command::Join(name) | Command::PowerOn(name) => {
                self.host(name).start().await;
                for _ in 0..LOOKS_MAX {
                    sleep(LOOK).await;
                    if self.node(name).await.is_ok_and(|node| node.status.state == NodeState::Ready) {
                        break;
                    }
                }
            }
            _ => {
                let answer = self.call(command, is_deployer).await;
                return answer.map(|lines| lines.join("\n")).map_err(|status| format!("error: {}", status.message()));
            }
        }
        Ok(String::new())
    }

    fn hosts(&self) -> Vec<String> {
        self.cluster.hosts.iter().map(|host| host.name.clone()).collect()
    }

    async fn problems(&self) -> Vec<String> {
        self.status().await.unwrap_or_else(|status| vec![status.message().to_owned()])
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
