//! Handles commands for this node's standalone containers, and waits for their results.

use std::sync::Arc;

use futures::stream::BoxStream;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::host_access::{HostAccess, joined_container};
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::parse::network::{CONTAINER_PREFIX, is_exclusive};
use rswarm_types::session::{LogBatch, StreamRequest};
use rswarm_types::spec::{NetworkAttachment, NetworkDriver, ServiceSpec};
use rswarm_types::standalone::{
    ContainerNetworks, INTERFACE_OPTION, MAC_OPTION, RunEnd, Standalone, StopOrder, WantedState,
};
use rswarm_types::{NetworkId, Refusal, TaskId};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::merge::keep_addresses_only;
use super::networks::NO_PORTS_ON_MACVLAN;
use super::standing::{Mark, Phase, Standing, Standings};
use crate::agent::{Call, CallError, ContainerChange, Event};
use crate::host::VolumeRemoval;
use crate::limits::CALL_TIMEOUT;
use crate::link::PlaceError;
use crate::plan::Container;
use crate::worker::Worker;

/// Default network of a container.
const DEFAULT_NETWORK: &str = "bridge";
/// Value of `--network` for a container without a network.
const NO_NETWORK: &str = "none";

impl From<PlaceError> for CallError {
    fn from(error: PlaceError) -> Self {
        match error {
            PlaceError::Refused(refusal @ Refusal::NotFound { .. }) => Self::Invalid(refusal.to_string()),
            PlaceError::Refused(refusal) => Self::Conflict(refusal.to_string()),
            PlaceError::Unreachable(why) => Self::Unreachable(format!(
                "cannot get an address in a network of the cluster from a manager: {why}\n       \
                 networks of this node (bridge, macvlan, host, none) need no manager"
            )),
        }
    }
}

/// Networks of a container, as far as this node can resolve them: its own networks by id, and networks of the cluster
/// by the name that the user typed.
struct Resolved {
    networks: Vec<NetworkAttachment>,
    /// Indices in `networks` of the cluster's networks, which only managers know.
    of_cluster: Vec<usize>,
}

impl Worker {
    /// Returns all standalone containers of this node.
    pub fn standings(&self) -> Standings {
        self.inner.shared.board.standings.borrow().clone()
    }

    /// Creates a container, but does not start it. `record` contains the networks as the user named them.
    ///
    /// If the container has not been started when the returned mark is dropped, its attachments to the cluster's
    /// networks are released.
    ///
    /// # Errors
    /// If the name is taken, a network does not exist or cannot be joined, or the disk returns an error.
    pub async fn create_container(&self, record: Standalone) -> Result<Mark, CallError> {
        let mut spec = record.spec.as_ref().clone();
        let resolved = self.resolve(&spec.task.networks).await?;
        let has_ports = !spec.endpoint.ports.is_empty();
        let host = self.with_container_ids(&record.host).await?;
        let id = record.id;
        let place = self.place_of(id, &spec.name, &resolved);
        // Reserve the name first. The mark prevents the agent from reporting the attachments of an unfinished
        // container.
        let placing = self.inner.shared.board.place(id);
        spec.task.networks = Vec::new();
        let task = AssignedTask { id, spec: Arc::new(spec), host, ..AssignedTask::default() };
        self.call(Call::Create(Box::new(Standalone {
            spec: Arc::clone(&task.spec),
            host: Arc::clone(&task.host),
            wanted_state: WantedState::Created,
            ..record
        })))
        .await?;
        let joined = async {
            let networks = self.with_ids(resolved, place).await?;
            if has_ports && self.are_all_macvlan(&networks) {
                return Err(CallError::Invalid(NO_PORTS_ON_MACVLAN.into()));
            }
            // The start reports what is wrong with a volume, and fills it if that is still necessary.
            if task.spec.named_volumes().next().is_some()
                && let Err(error) = self.inner.host.create(&task, &Assignments::default()).await
            {
                tracing::debug!(task.id = %id, error, "cannot fill the volumes of a new container");
            }
            self.call(Call::Join(id, networks)).await
        };
        if let Err(error) = joined.await {
            // Ignore errors: the agent removes the container later.
            let _ = self.call(Call::Remove { id, force: true, volumes: true, keeps_log: false }).await;
            return Err(error);
        }
        Ok(placing)
    }

    /// Starts a container, and waits until it runs or has failed to start.
    ///
    /// # Errors
    /// If the container does not exist or does not start.
    pub async fn start_container(&self, id: TaskId) -> Result<(), CallError> {
        self.call(Call::Start(id)).await?;
        match self.started(id).await? {
            None => Ok(()),
            Some(end) if matches!(end.code, 126 | 127) => Err(CallError::NotExecutable(end.error)),
            Some(end) => Err(CallError::Conflict(end.error)),
        }
    }

    /// Starts a container, and waits until it runs or has failed to start. Returns the failure, if there is one.
    ///
    /// # Errors
    /// If the container does not exist, or the disk returns an error.
    pub async fn run_container(&self, id: TaskId) -> Result<Option<RunEnd>, CallError> {
        self.call(Call::Start(id)).await?;
        self.started(id).await
    }

    /// Waits for a start that was requested before, and returns its failure if there is one.
    ///
    /// # Errors
    /// If the worker stops, or the start takes too long.
    pub async fn started(&self, id: TaskId) -> Result<Option<RunEnd>, CallError> {
        let wanted = |s: &Standing| {
            let is_this_run = s.run == s.record.runs;
            match s.phase {
                Phase::Running if is_this_run => Some(None),
                Phase::Restarting | Phase::Exited | Phase::Removing if is_this_run => {
                    Some(s.record.last.clone().filter(|end| end.is_failed_start))
                }
                _ => None,
            }
        };
        // `None` means that the container has already run and was removed automatically.
        Ok(self.until(id, wanted).await?.flatten())
    }

    /// Stops a container, kills it after the grace period, and waits until it has exited.
    ///
    /// # Errors
    /// If the container does not exist, or the disk returns an error.
    pub async fn stop_container(&self, id: TaskId, stop: StopOrder) -> Result<(), CallError> {
        self.call(Call::Stop(id, stop)).await?;
        if !self.is_standalone(id) {
            return self.until_container(id, |container| !container.is_some_and(Container::is_running)).await;
        }
        self.until(id, |s| matches!(s.phase, Phase::Created | Phase::Exited).then_some(())).await?;
        Ok(())
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the container does not exist or does not run, or the disk returns an error.
    pub async fn kill_container(&self, id: TaskId, signal: i32) -> Result<(), CallError> {
        self.call(Call::Kill(id, signal)).await
    }

    /// Changes the stored settings of a standalone container.
    ///
    /// # Errors
    /// If the container does not exist, its new name is taken, or the disk returns an error.
    pub async fn change_container(&self, id: TaskId, change: ContainerChange) -> Result<(), CallError> {
        self.call(Call::Change(id, Box::new(change))).await
    }

    /// Removes a container and, if requested, its anonymous volumes. Waits until nothing is left of it. Only `force`
    /// removes a running container.
    ///
    /// # Errors
    /// If the container does not exist or runs, or the disk returns an error.
    pub async fn remove_container(&self, id: TaskId, force: bool, volumes: bool) -> Result<(), CallError> {
        let is_standalone = self.is_standalone(id);
        self.call(Call::Remove { id, force, volumes, keeps_log: false }).await?;
        if !is_standalone {
            return self.until_container(id, |container| container.is_none()).await;
        }
        self.await_removal(id).await?;
        // A container that was never started may still have files.
        self.inner.host.remove(id, VolumeRemoval::none()).await.map_err(CallError::Disk)
    }

    /// Removes the ended container of a task, but keeps its log and its volumes.
    ///
    /// # Errors
    /// Like [`Self::remove_container`].
    pub async fn remove_replaced(&self, id: TaskId) -> Result<(), CallError> {
        self.call(Call::Remove { id, force: false, volumes: false, keeps_log: true }).await?;
        self.until_container(id, |container| container.is_none()).await
    }

    /// Waits until a container has exited and will not restart automatically.
    ///
    /// # Errors
    /// If the container does not exist.
    pub async fn await_end(&self, id: TaskId) -> Result<RunEnd, CallError> {
        self.await_end_after(id, 0, false).await
    }

    /// Like [`Self::await_end`], but ignores the first `runs` runs. With `is_any`, also returns if the restart policy
    /// starts the container again.
    ///
    /// # Errors
    /// If the container does not exist.
    pub async fn await_end_after(&self, id: TaskId, runs: u64, is_any: bool) -> Result<RunEnd, CallError> {
        if !self.is_standalone(id) {
            return self.await_end_of_task(id).await;
        }
        let mut standings = self.inner.shared.board.standings.subscribe();
        let (mut last, mut awaited) = (None, None);
        loop {
            let standing = standings.borrow_and_update().get(&id).cloned();
            match standing {
                None => return last.ok_or_else(|| CallError::NotFound(id.to_string())),
                Some(s) => {
                    let is_over = s.phase == Phase::Removing || (s.phase == Phase::Exited && s.record.runs > runs);
                    let mut has_ended = is_over && s.run == s.record.runs;
                    if is_any && s.record.runs > runs {
                        // The next run may have started since the last check.
                        let run = *awaited.get_or_insert(s.record.runs);
                        has_ended |= s.record.runs > run || (s.phase == Phase::Restarting && s.run == run);
                    }
                    last = s.record.last.clone().or(last);
                    if has_ended && let Some(end) = last {
                        return Ok(end);
                    }
                }
            }
            if standings.changed().await.is_err() {
                return Err(CallError::NotFound(id.to_string()));
            }
        }
    }

    /// Waits until nothing is left of a container that is being removed, either automatically or on request.
    ///
    /// # Errors
    /// If this takes too long.
    pub async fn await_removal(&self, id: TaskId) -> Result<(), CallError> {
        self.until(id, |_| None::<()>).await.map(|_| ())
    }

    /// Prevents the automatic removal of a container until the mark is dropped.
    pub fn hold(&self, id: TaskId) -> Mark {
        self.inner.shared.board.hold(id)
    }

    /// Returns the lines of a container's log in batches.
    pub fn container_logs(&self, request: &StreamRequest) -> BoxStream<'static, LogBatch> {
        self.inner.host.logs(request)
    }

    /// Connects a container to another network. The container may be running.
    ///
    /// # Errors
    /// If the container is already connected or cannot be, or the network does not exist.
    pub async fn connect(&self, id: TaskId, wanted: NetworkAttachment) -> Result<(), CallError> {
        let record = self.record(id)?;
        let mut spec = record.spec.as_ref().clone();
        let name = wanted.target.clone();
        if spec.task.networks.iter().all(|network| network.target == NO_NETWORK) {
            spec.task.networks.clear();
        }
        let mut resolved = self.resolve(std::slice::from_ref(&wanted)).await?;
        let (Some(added), true) = (resolved.networks.pop(), is_open(&spec)) else {
            return Err(exclusive(&record));
        };
        if is_exclusive(&added.target) {
            let text =
                format!("an existing container cannot be connected to network {name}; use rswarm run --network {name}");
            return Err(CallError::Invalid(text));
        }
        if record.wanted_state != WantedState::Running {
            resolved.networks.push(added);
            return self.connect_stopped(&record, spec.task.networks, resolved).await;
        }
        let of_cluster = self.of_cluster(&spec);
        spec.task.networks.push(added);
        let mut all = Resolved { of_cluster, networks: spec.task.networks.clone() };
        if !resolved.of_cluster.is_empty() {
            all.of_cluster.push(all.networks.len() - 1);
        }
        let _placing = self.inner.shared.board.place(id);
        let place = self.place_of(id, record.name(), &all);
        let networks = self.with_ids(all, place).await?;
        let joined = networks.last().map(|added| added.target.clone()).unwrap_or_default();
        if networks.iter().filter(|network| network.target == joined).count() > 1 {
            let text = format!("container \"{}\" is on network \"{name}\" already", record.name());
            return Err(CallError::Conflict(text));
        }
        self.call(Call::Join(id, networks)).await?;
        self.settled(id, |s| s.attachments.iter().any(|a| a.network.to_string() == joined)).await
    }

    /// Connects a container that does not run. If it is already connected, the new settings replace the old ones, as in
    /// Docker.
    async fn connect_stopped(
        &self,
        record: &Standalone,
        mut networks: Vec<NetworkAttachment>,
        added: Resolved,
    ) -> Result<(), CallError> {
        let _placing = self.inner.shared.board.place(record.id);
        // The container has no addresses now, so it is sufficient to ask for the new network.
        let place = self.place_of(record.id, record.name(), &added);
        for mut added in self.with_targets(added, place).await? {
            match networks.iter_mut().find(|known| known.target == added.target) {
                Some(known) => {
                    if let Some((option, interface)) = known.driver_opts.remove_entry(INTERFACE_OPTION) {
                        added.driver_opts.entry(option).or_insert(interface);
                    }
                    *known = added;
                }
                None => networks.push(added),
            }
        }
        name_interfaces(&mut networks);
        self.call(Call::Join(record.id, networks)).await
    }

    /// Disconnects a container from a network. The container may be running.
    ///
    /// # Errors
    /// If the container is not connected to the network.
    pub async fn disconnect(&self, id: TaskId, network: &str) -> Result<(), CallError> {
        let record = self.record(id)?;
        let known = self.network_ids(network).await;
        let is_it = |n: &NetworkAttachment| n.target == network || known.contains(&n.target);
        let mut networks = record.spec.task.networks.clone();
        if networks.iter().any(|n| is_exclusive(&n.target) && n.target != NO_NETWORK) {
            return Err(exclusive(&record));
        }
        let before = networks.len();
        networks.retain(|n| !is_it(n));
        if networks.len() == before {
            let text = format!("container \"{}\" is not connected to the network {network}", record.name());
            return Err(CallError::Conflict(text));
        }
        let left: Vec<String> = networks.iter().map(|n| n.target.clone()).collect();
        if networks.is_empty() {
            // An empty list would mean the default network, as in records of the first release.
            networks.push(NetworkAttachment { target: NO_NETWORK.into(), ..Default::default() });
        }
        self.call(Call::Join(id, networks)).await?;
        self.settled(id, |s| s.attachments.iter().all(|a| left.contains(&a.network.to_string()))).await
    }

    /// Waits until a change of the networks has reached a running container.
    async fn settled(&self, id: TaskId, is_so: impl Fn(&Standing) -> bool) -> Result<(), CallError> {
        let runs = |s: &Standing| s.phase == Phase::Running;
        let is_done = |s: &Standing| (!runs(s) || is_so(s)).then(|| runs(s).then(|| s.attachments.clone()));
        let Some(attachments) = self.until(id, is_done).await?.flatten() else { return Ok(()) };
        let addresses: Vec<_> = attachments.iter().flat_map(|attachment| attachment.addresses.iter()).collect();
        if let Err(error) = self.inner.host.name_addresses(id, &addresses) {
            tracing::warn!(task.id = %id, %error, "cannot update the container's addresses in its /etc/hosts");
        }
        Ok(())
    }

    fn record(&self, id: TaskId) -> Result<Standalone, CallError> {
        let standings = self.standings();
        standings.get(&id).map(|s| s.record.clone()).ok_or_else(|| CallError::NotFound(id.to_string()))
    }

    /// Returns the ids of all networks that a name may refer to, as far as this node knows them.
    async fn network_ids(&self, name: &str) -> Vec<String> {
        let networks = self.table_networks().await;
        let is_name = networks.iter().any(|network| network.name == name);
        let ids = networks.iter().map(|network| (network.id.to_string(), &network.name));
        ids.filter(|(id, known)| *known == name || (!is_name && id.starts_with(name))).map(|(id, _)| id).collect()
    }

    /// Returns the indices of the cluster's networks in a container's spec.
    fn of_cluster(&self, spec: &ServiceSpec) -> Vec<usize> {
        let here: Vec<String> = self.local_networks().into_iter().map(|n| n.network.id.to_string()).collect();
        let networks = spec.task.networks.iter().enumerate();
        networks.filter(|(_, n)| !is_exclusive(&n.target) && !here.contains(&n.target)).map(|(at, _)| at).collect()
    }

    /// Returns the names of all standalone containers that are connected to networks of the cluster.
    pub fn on_cluster_networks(&self) -> Vec<String> {
        let standings = self.standings();
        let records = standings.values().map(|standing| &standing.record);
        records.filter(|record| !self.of_cluster(&record.spec).is_empty()).map(|r| r.name().to_owned()).collect()
    }

    fn local_networks(&self) -> Vec<rswarm_types::network::LocalNetwork> {
        self.inner.networks.as_ref().map(|networks| networks.list()).unwrap_or_default()
    }

    fn are_all_macvlan(&self, networks: &[NetworkAttachment]) -> bool {
        let here = self.local_networks();
        let is_macvlan = |target: &String| {
            let found = here.iter().find(|local| local.network.id.to_string() == *target);
            found.is_some_and(|local| local.network.spec.driver == NetworkDriver::Macvlan)
        };
        !networks.is_empty() && networks.iter().all(|network| is_macvlan(&network.target))
    }

    /// Replaces the names of containers in `--ipc` and `--pid` with their ids.
    async fn with_container_ids(&self, host: &Arc<HostAccess>) -> Result<Arc<HostAccess>, CallError> {
        let mut found = Arc::clone(host);
        if let Some(name) = joined_container(&host.ipc) {
            Arc::make_mut(&mut found).ipc = format!("{CONTAINER_PREFIX}{}", self.find(name).await?);
        }
        if let Some(name) = joined_container(&host.pid) {
            Arc::make_mut(&mut found).pid = format!("{CONTAINER_PREFIX}{}", self.find(name).await?);
        }
        Ok(found)
    }

    /// Finds the networks that the user named.
    async fn resolve(&self, networks: &[NetworkAttachment]) -> Result<Resolved, CallError> {
        let mut resolved = Resolved { networks: networks.to_vec(), of_cluster: Vec::new() };
        let has_default = self.inner.networks.as_ref().is_some_and(|here| here.find(DEFAULT_NETWORK).is_ok());
        if resolved.networks.is_empty() && has_default {
            resolved.networks.push(NetworkAttachment { target: DEFAULT_NETWORK.into(), ..Default::default() });
        }
        for (at, network) in resolved.networks.iter_mut().enumerate() {
            if let Some(other) = network.target.strip_prefix(CONTAINER_PREFIX) {
                network.target = format!("{CONTAINER_PREFIX}{}", self.find(other).await?);
            } else if !is_exclusive(&network.target) {
                let found = self.inner.networks.as_ref().map(|here| here.find(&network.target));
                let is_name = matches!(&found, Some(Ok(local)) if local.network.spec.name == network.target);
                // A few characters, such as "db", may begin an id here and still be the name of a network of the
                // cluster. Only managers know these names, so ask them first.
                if !is_name && network.target.len() < SHORT_ID_LENGTH && !network.driver_opts.contains_key(MAC_OPTION) {
                    resolved.of_cluster.push(at);
                    continue;
                }
                match found {
                    Some(Ok(local)) => network.target = local.network.id.to_string(),
                    Some(Err(refusal @ Refusal::Conflict(_))) => return Err(CallError::Conflict(refusal.to_string())),
                    Some(Err(_)) | None if network.driver_opts.contains_key(MAC_OPTION) => {
                        return Err(CallError::Invalid(format!(
                            "invalid network {}: this node has no such network, and in networks of the cluster, the IP address \
                             determines the MAC address: leave out mac-address",
                            network.target
                        )));
                    }
                    Some(Err(_)) | None => resolved.of_cluster.push(at),
                }
            }
        }
        Ok(resolved)
    }

    fn place_of(&self, task: TaskId, name: &str, resolved: &Resolved) -> ContainerNetworks {
        let mut networks: Vec<NetworkAttachment> =
            resolved.of_cluster.iter().filter_map(|at| resolved.networks.get(*at)).cloned().collect();
        networks.iter_mut().for_each(keep_addresses_only);
        ContainerNetworks { task, node: self.inner.shared.node, name: name.to_owned(), networks }
    }

    /// Returns the networks with their ids and interface names. Asks the managers for attachments to the cluster's
    /// networks.
    async fn with_ids(
        &self,
        resolved: Resolved,
        place: ContainerNetworks,
    ) -> Result<Vec<NetworkAttachment>, CallError> {
        let mut networks = self.with_targets(resolved, place).await?;
        name_interfaces(&mut networks);
        Ok(networks)
    }

    /// Like [`Worker::with_ids`], but does not name the interfaces.
    async fn with_targets(
        &self,
        resolved: Resolved,
        mut place: ContainerNetworks,
    ) -> Result<Vec<NetworkAttachment>, CallError> {
        let Resolved { mut networks, mut of_cluster } = resolved;
        while !of_cluster.is_empty() {
            let error = match self.inner.placing.ask(&place).await {
                Ok(ids) => {
                    for (at, id) in of_cluster.iter().zip(ids) {
                        if let Some(network) = networks.get_mut(*at) {
                            network.target = id.to_string();
                        }
                    }
                    break;
                }
                Err(error) => error,
            };
            let (index, id) = self.local_instead(&place, error)?;
            place.networks.remove(index);
            if let Some(network) = networks.get_mut(of_cluster.remove(index)) {
                network.target = id.to_string();
            }
        }
        Ok(networks)
    }

    /// Finds this node's network whose id begins with a name that the cluster does not have. Returns the name's index
    /// in the request and the id, or the error if it has another cause.
    fn local_instead(&self, place: &ContainerNetworks, error: PlaceError) -> Result<(usize, NetworkId), CallError> {
        let index = match &error {
            PlaceError::Refused(Refusal::NotFound { name, .. }) => {
                place.networks.iter().position(|network| network.target == *name)
            }
            _ => None,
        };
        let (Some(index), Some(here)) = (index, self.inner.networks.as_ref()) else { return Err(error.into()) };
        match here.find(&place.networks[index].target) {
            Ok(local) => Ok((index, local.network.id)),
            Err(refusal @ Refusal::Conflict(_)) => Err(CallError::Conflict(refusal.to_string())),
            Err(_) => Err(error.into()),
        }
    }

    pub(super) async fn call(&self, call: Call) -> Result<(), CallError> {
        let gone = || CallError::Unreachable("this node's worker has stopped".into());
        let (answer, answered) = oneshot::channel();
        self.inner.agent.send(Event::Call(call, answer)).await.map_err(|_| gone())?;
        answered.await.map_err(|_| gone())?
    }

    /// Waits until `wanted` returns a value for a container. Returns `None` if the container was removed.
    async fn until<T>(&self, id: TaskId, wanted: impl Fn(&Standing) -> Option<T>) -> Result<Option<T>, CallError> {
        let mut standings = self.inner.shared.board.standings.subscribe();
        let waiting = async {
            loop {
                {
                    let now = standings.borrow_and_update();
                    let standing = now.get(&id)?;
                    if let Some(found) = wanted(standing) {
                        return Some(found);
                    }
                }
                if standings.changed().await.is_err() {
                    return None;
                }
            }
        };
        let found =
            timeout(CALL_TIMEOUT, self.inner.stop.run_until_cancelled(waiting)).await.map_err(|_| too_long(id))?;
        found.ok_or_else(|| CallError::Unreachable("this node's worker has stopped; try again".into()))
    }
}

pub(super) fn too_long(id: TaskId) -> CallError {
    CallError::Conflict(format!(
        "container {} did not reach the expected state within {} s",
        id.short(),
        CALL_TIMEOUT.as_secs()
    ))
}

/// Returns whether the container can be connected to more networks.
fn is_open(spec: &ServiceSpec) -> bool {
    spec.task.networks.iter().all(|network| !is_exclusive(&network.target))
}

fn exclusive(record: &Standalone) -> CallError {
    let network = record.spec.task.networks.iter().map(|n| n.target.as_str()).find(|t| is_exclusive(t)).unwrap_or("");
    let kind = network.split(':').next().unwrap_or(network);
    CallError::Conflict(format!(
        "container \"{}\" is on network \"{kind}\", so it cannot be on any other network",
        record.name()
    ))
}

/// Names the interface for each network. The names stay the same when other networks are added or removed.
fn name_interfaces(networks: &mut [NetworkAttachment]) {
    let mut taken: Vec<String> = networks.iter().filter_map(|n| n.driver_opts.get(INTERFACE_OPTION).cloned()).collect();
    for network in networks.iter_mut().filter(|network| !is_exclusive(&network.target)) {
        if network.driver_opts.contains_key(INTERFACE_OPTION) {
            continue;
        }
        let free = (0..).map(|n| format!("eth{n}")).find(|name| !taken.contains(name)).unwrap_or_default();
        taken.push(free.clone());
        network.driver_opts.insert(INTERFACE_OPTION.into(), free);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_keep_their_names_when_others_go() {
        let network = |target: &str| NetworkAttachment { target: target.into(), ..NetworkAttachment::default() };
        let names = |networks: &[NetworkAttachment]| -> Vec<String> {
            networks.iter().filter_map(|n| n.driver_opts.get(INTERFACE_OPTION).cloned()).collect()
        };
        let mut networks = vec![network("a"), network("b"), network("c")];
        name_interfaces(&mut networks);
        assert_eq!(names(&networks), ["eth0", "eth1", "eth2"]);
        networks.remove(1);
        networks.push(network("d"));
        name_interfaces(&mut networks);
        assert_eq!(names(&networks), ["eth0", "eth2", "eth1"]);
        let mut none = vec![network("host")];
        name_interfaces(&mut none);
        assert!(names(&none).is_empty());
    }
}
