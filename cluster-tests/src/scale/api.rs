//! Calls the managers' API without starting a process for each call.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rswarm_api::pb::control_api_client::ControlApiClient;
use rswarm_api::{Wire, pb};
use rswarm_types::RequestId;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::spec::{NetworkSpec, ServiceSpec};
use rswarm_types::task::Task;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

/// Time limit for one attempt. It is longer than the daemon's own limit.
const TIMEOUT: Duration = Duration::from_secs(25);
const ANSWER_BYTES_MAX: usize = 256 << 20;

type Control = ControlApiClient<Channel>;

/// Connections to the sockets of all managers.
pub struct Api {
    runtime: Runtime,
    managers: Vec<Control>,
}

impl Api {
    pub(super) fn new(sockets: [PathBuf; 3]) -> Result<Api> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut managers = Vec::new();
        for socket in sockets {
            let _inside = runtime.enter();
            let channel = Endpoint::try_from(format!("unix://{}", socket.display()))?.connect_lazy();
            managers.push(Control::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX));
        }
        Ok(Api { runtime, managers })
    }

    /// Makes a call to the first manager that answers. All attempts have the same request id, so a change takes effect
    /// only once.
    fn call<Q: Clone, A, F>(&self, question: Q, call: impl Fn(Control, Request<Q>) -> F) -> Result<A>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).context("no random bits")?;
        let id = RequestId(u128::from_be_bytes(bytes)).to_string();
        let mut last = Status::unavailable("there is no manager");
        for manager in &self.managers {
            let mut request = Request::new(question.clone());
            request.metadata_mut().insert("rswarm-request", id.parse()?);
            let answer = call(manager.clone(), request);
            last = match self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, answer).await }) {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded(format!("no answer within {TIMEOUT:?}")),
            };
            if !matches!(last.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled) {
                break;
            }
        }
        Err(last.into())
    }

    pub fn nodes(&self) -> Result<Vec<Node>> {
        let list = self.call(pb::ListNodesRequest::default(), |mut c, r| async move { c.list_nodes(r).await })?;
        list.nodes.into_iter().filter_map(|view| view.node).map(|node| Ok(Node::from_pb(node)?)).collect()
    }

    fn service_views(&self) -> Result<Vec<pb::ServiceView>> {
        let all = pb::ListServicesRequest::default();
        Ok(self.call(all, |mut c, r| async move { c.list_services(r).await })?.services)
    }

    pub fn services(&self) -> Result<Vec<Service>> {
        let listed = self.service_views()?.into_iter().filter_map(|view| view.service);
        listed.map(|service| Ok(Service::from_pb(service)?)).collect()
    }

    /// Returns by how many tasks the services differ from their wanted numbers.
    pub fn missing_tasks(&self) -> Result<u64> {
        Ok(self.service_views()?.iter().map(|view| view.desired.abs_diff(view.running)).sum())
    }

    /// Returns the tasks of a service or of a node. An empty text matches everything.
    pub fn tasks(&self, service: &str, node: &str) -> Result<Vec<Task>> {
        let filter = pb::ListTasksRequest { service: service.to_owned(), node: node.to_owned(), ..Default::default() };
        let list = self.call(filter, |mut c, r| async move { c.list_tasks(r).await })?;
        Ok(Wire::from_pb(list.tasks)?)
    }

    pub fn create_network(&self, name: &str) -> Result<()> {
        let spec = NetworkSpec { name: name.to_owned(), ..NetworkSpec::default() };
        self.call(spec.to_pb(), |mut c, r| async move { c.create_network(r).await }).map(drop)
    }

    pub fn create_service(&self, spec: &ServiceSpec) -> Result<()> {
        let create = pb::CreateServiceRequest { spec: Some(spec.to_pb()), ..Default::default() };
        self.call(create, |mut c, r| async move { c.create_service(r).await }).map(drop)
    }

    pub fn service(&self, name: &str) -> Result<Service> {
        let view = self.call(pb::Ref { name: name.to_owned() }, |mut c, r| async move { c.get_service(r).await })?;
        Ok(Service::from_pb(view.service.context("a service without content")?)?)
    }

    /// Replaces the spec of a service that has this version, and returns the new version.
    pub fn update_service(&self, spec: &ServiceSpec, version: u64) -> Result<u64> {
        let name = spec.name.clone();
        let update = pb::UpdateServiceRequest { name, version, spec: Some(spec.to_pb()), ..Default::default() };
        Ok(self.call(update, |mut c, r| async move { c.update_service(r).await })?.version)
    }

    pub fn remove_service(&self, name: &str) -> Result<()> {
        self.call(pb::Ref { name: name.to_owned() }, |mut c, r| async move { c.remove_service(r).await }).map(drop)
    }
}
