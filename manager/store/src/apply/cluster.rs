//! Commands for the cluster object: creation, settings, join tokens, root certificate and gossip keys.

use rswarm_types::alert::Alerts;
use rswarm_types::cluster::{Cluster, GossipKey, GossipKeys, JoinTokens, RootCa, RootChange, UnlockKey};
use rswarm_types::command::{Answer, NetworkSpecWithId};
use rswarm_types::host_network::HostNetwork;
use rswarm_types::limits::{FEATURE_LEVEL, GOSSIP_KEYS_MAX};
use rswarm_types::node::Node;
use rswarm_types::spec::ClusterSpec;
use rswarm_types::spec::Protocol;
use rswarm_types::{Refusal, TimestampMs, level};

use super::{Draft, check_version};

impl Draft {
    pub(super) fn init(
        &mut self,
        cluster: &Cluster,
        node: &Node,
        networks: &[NetworkSpecWithId],
    ) -> Result<Answer, Refusal> {
        if let Some(existing) = self.state.cluster() {
            return Err(Refusal::Conflict(format!("this manager already belongs to cluster {}", existing.id)));
        }
        if cluster.feature_level > FEATURE_LEVEL {
            return Err(Refusal::Unsupported(format!(
                "the new cluster needs feature level {}, but this version only supports {FEATURE_LEVEL}",
                cluster.feature_level,
            )));
        }
        let mut cluster = cluster.clone();
        cluster.meta = self.made();
        self.put_cluster(cluster);
        let mut node = node.clone();
        node.meta = self.made();
        node.number = self.next_node_number()?;
        node.admitted = self.at;
        node.status.since = self.at;
        if self.state.level() < 4 {
            node.description.ports_max = 0;
        }
        if self.state.level() < 3 {
            node.description.network = HostNetwork::default();
        }
        // Add the node first, because new networks avoid the addresses that it uses.
        self.put_node(node.clone());
        // Create the ingress network first, so that it gets the first subnet of the address pools.
        let (ingress, others): (Vec<_>, Vec<_>) = networks.iter().partition(|network| network.spec.ingress);
        for network in ingress.into_iter().chain(others) {
            self.make_network(network.id, &network.spec)?;
        }
        node.ingress = self.next_node_ingress()?;
        self.put_node(node);
        Ok(Answer::Done)
    }

    pub(super) fn update_cluster(
        &mut self,
        version: u64,
        spec: &ClusterSpec,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<Answer, Refusal> {
        let mut cluster = self.cluster()?;
        check_version("cluster", &cluster.spec.name, cluster.meta.version, version)?;
        let fixed = |spec: &ClusterSpec| {
            let ports =
                (spec.data_path_port, (self.state.level() < level::stored::SITES_LEVEL).then_some(spec.encrypted_port));
            (spec.name.clone(), spec.address_pools.clone(), spec.subnet_bits, ports)
        };
        if fixed(&cluster.spec) != fixed(spec) {
            return Err(Refusal::Conflict(
                "the cluster's name, address pools, subnet size and ports are fixed at init".into(),
            ));
        }
        let port = spec.encrypted_port;
        if port != cluster.spec.encrypted_port
            && let Some(service) =
                self.state.services_of_port(port, Protocol::Udp).find_map(|id| self.state.service(id))
        {
            return Err(Refusal::Conflict(format!(
                "service {} publishes port {port}/udp; choose another port",
                service.spec.name
            )));
        }
        let unlock_key = unlock_key.copied().or(cluster.unlock_key).filter(|_| spec.autolock);
        if spec.autolock && unlock_key.is_none() {
            return Err(Refusal::Conflict("managers can only be locked with an unlock key".into()));
        }
        if cluster.spec.notify.secret != spec.notify.secret {
            // Another webhook has not heard of the current problems.
            self.state.set_alerts(None);
        }
        if cluster.spec != *spec || cluster.unlock_key != unlock_key {
            cluster.spec = spec.clone();
            if cluster.unlock_key != unlock_key && self.state.level() > 1 {
                cluster.former_unlock_key = cluster.unlock_key.or(cluster.former_unlock_key);
            }
            cluster.unlock_key = unlock_key;
            self.touch(&mut cluster.meta);
            self.put_cluster(cluster);
        }
        Ok(Answer::Done)
    }

    pub(super) fn rotate_tokens(
        &mut self,
        tokens: &JoinTokens,
        worker: bool,
        manager: bool,
    ) -> Result<Answer, Refusal> {
        let mut cluster = self.cluster()?;
        if worker {
            cluster.tokens.worker.clone_from(&tokens.worker);
        }
        if manager {
            cluster.tokens.manager.clone_from(&tokens.manager);
        }
        let answer = Answer::Tokens(cluster.tokens.clone());
        self.touch(&mut cluster.meta);
        self.put_cluster(cluster);
        Ok(answer)
    }

    pub(super) fn change_root(&mut self, next: &RootCa, cross: &str) -> Result<Answer, Refusal> {
        let mut cluster = self.cluster()?;
        if cluster.root_change.as_ref().is_some_and(|change| change.next.is_some()) {
            return Err(Refusal::Conflict("the root certificate is being changed already".into()));
        }
        let count = cluster.root_change.map_or(0, |change| change.count) + 1;
        cluster.root_change = Some(RootChange { next: Some(next.clone()), cross: cross.to_owned(), count });
        self.touch(&mut cluster.meta);
        self.put_cluster(cluster);
        Ok(Answer::Done)
    }

    /// Completes the change of the root certificate. Join tokens contain the root's hash, so they change with it.
    pub(super) fn adopt_root(&mut self, tokens: &JoinTokens) -> Result<Answer, Refusal> {
        let mut cluster = self.cluster()?;
        let Some(next) = cluster.root_change.as_mut().and_then(|change| change.next.take()) else {
            return Err(Refusal::Conflict("the root certificate is not being changed".into()));
        };
        cluster.root = next;
        cluster.tokens = tokens.clone();
        self.touch(&mut cluster.meta);
        self.put_cluster(cluster);
        Ok(Answer::Done)
    }

    pub(super) fn set_gossip_keys(
        &mut self,
        since: TimestampMs,
        keys: &[GossipKey],
        primary: u32,
    ) -> Result<Answer, Refusal> {
        let mut cluster = self.cluster()?;
        if cluster.gossip.changed != since {
            return Err(Refusal::Conflict("the gossip keys have changed in the meantime".into()));
        }
        let is_keyring = !keys.is_empty()
            && keys.len() <= GOSSIP_KEYS_MAX
            && keys.windows(2).all(|pair| pair[0].id < pair[1].id)
            && keys.iter().any(|key| key.id == primary);
        if !is_keyring {
            return Err(Refusal::Conflict(format!(
                "{} gossip keys with primary key {primary}: must be 1-{GOSSIP_KEYS_MAX}, sorted by id, with the primary key",
                keys.len(),
            )));
        }
        cluster.gossip = GossipKeys { keys: keys.to_vec(), primary, changed: self.at };
        self.put_cluster(cluster);
        Ok(Answer::Done)
    }

    pub(super) fn set_alerts(&mut self, alerts: &Alerts) -> Result<Answer, Refusal> {
        if self.cluster()?.spec.notify.secret.is_empty() {
            return Err(Refusal::Conflict("alerts are turned off".into()));
        }
        check_version("record", "alerts", self.state.alerts().map_or(0, |known| known.version), alerts.version)?;
        self.state.set_alerts(Some(Alerts { version: self.index, ..alerts.clone() }));
        Ok(Answer::Done)
    }

    pub(super) fn cluster(&self) -> Result<Cluster, Refusal> {
        let cluster = self.state.cluster().ok_or_else(|| Refusal::not_found("cluster", "default"))?;
        Ok(cluster.as_ref().clone())
    }

    pub(super) fn put_cluster(&mut self, cluster: Cluster) {
        self.changed.cluster = true;
        self.state.put_cluster(cluster);
    }
}
