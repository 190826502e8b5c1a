//! The services that hollow workers run.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use rswarm_hollow::LABEL;
use rswarm_types::spec::{NetworkAttachment, PortConfig, ServiceMode, ServiceSpec, UpdateConfig};

use super::Api;
use rswarm_lab::cluster::BUSYBOX;

/// Number of clients that make changes at the same time.
const CLIENTS: usize = 8;

/// Services on overlay networks, services with a published port, and one global service.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Start of all names.
    pub name: String,
    /// Number of services on overlay networks.
    pub services: u32,
    pub services_per_network: u32,
    pub published: u32,
    /// Number of tasks of each service, except the global one.
    pub replicas: u32,
}

/// Returns the spec of a service whose tasks run only on hollow workers. An update replaces all of them at once.
pub fn hollow_service(name: &str, replicas: u32, network: Option<String>) -> ServiceSpec {
    let mode = ServiceMode::Replicated { replicas: replicas.into() };
    let update = Some(UpdateConfig { parallelism: 0, ..UpdateConfig::default() });
    let mut spec = ServiceSpec { name: name.to_owned(), mode, update, ..ServiceSpec::default() };
    BUSYBOX.clone_into(&mut spec.task.container.image);
    spec.task.placement.constraints.push(format!("engine.labels.{LABEL}==true"));
    spec.task.networks.extend(network.map(|target| NetworkAttachment { target, ..NetworkAttachment::default() }));
    spec
}

impl Workload {
    /// Returns the number of all tasks on this many hollow workers.
    pub fn tasks(&self, nodes: u32) -> u64 {
        u64::from(self.replicated()) * u64::from(self.replicas) + u64::from(nodes)
    }

    pub fn network(&self, number: u32) -> String {
        format!("{}-net-{number}", self.name)
    }

    /// Returns the name of a service. The published ones follow those on networks, and the global one is the last.
    pub fn service(&self, number: u32) -> String {
        format!("{}-{number}", self.name)
    }

    fn replicated(&self) -> u32 {
        self.services + self.published
    }

    fn spec(&self, number: u32) -> ServiceSpec {
        let network = (number < self.services).then(|| self.network(number / self.services_per_network));
        let mut spec = hollow_service(&self.service(number), self.replicas, network);
        if number == self.replicated() {
            spec.mode = ServiceMode::Global;
        } else if number >= self.services {
            spec.endpoint.ports.push(PortConfig { target: 80, ..PortConfig::default() });
        }
        spec
    }

    /// Creates the networks and the services, without waiting for their tasks.
    pub fn create(&self, api: &Api, until: Instant) -> Result<()> {
        let networks = self.services.div_ceil(self.services_per_network);
        for_each(networks, until, &|number| api.create_network(&self.network(number)))?;
        for_each(self.replicated() + 1, until, &|number| api.create_service(&self.spec(number)))
    }

    /// Starts to replace the tasks of one in `every` replicated services, and returns the number of these tasks.
    pub fn update(&self, api: &Api, every: u32, until: Instant) -> Result<u64> {
        let updated = self.replicated().div_ceil(every);
        for_each(updated, until, &|number| {
            let service = api.service(&self.service(number * every))?;
            let mut spec = ServiceSpec::clone(&service.spec);
            spec.task.force_update += 1;
            api.update_service(&spec, service.meta.version).map(drop)
        })?;
        Ok(u64::from(updated) * u64::from(self.replicas))
    }

    /// Starts to remove the services.
    pub fn remove(&self, api: &Api, until: Instant) -> Result<()> {
        for_each(self.replicated() + 1, until, &|number| api.remove_service(&self.service(number)))
    }
}

/// Makes a change for each number below `count`, with several clients.
fn for_each(count: u32, until: Instant, change: &(dyn Fn(u32) -> Result<()> + Sync)) -> Result<()> {
    let next = AtomicU32::new(0);
    let client = || -> Result<()> {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return Ok(());
            }
            ensure!(Instant::now() < until, "only {number} of {count} changes were made in time");
            change(number)?;
        }
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(client)).collect();
        clients.into_iter().try_for_each(|client| client.join().unwrap_or_else(|_| bail!("a client panicked")))
    })
}
