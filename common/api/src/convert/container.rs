//! The messages that describe containers.

use rswarm_types::TaskId;
use rswarm_types::standalone::Standalone;

use crate::container::{ContainerState, ContainerView, Health, JoinedNetwork, MountPoint};
use crate::wire::wire_struct;
use crate::{Wire, WireError, pb};

wire_struct!(MountPoint => pb::MountPoint { path; mount });
wire_struct!(JoinedNetwork => pb::JoinedNetwork {
    id, name, aliases, addresses, blocks, interface, driver_opts, mac_address
});

impl Wire for ContainerState {
    type Pb = String;
    fn to_pb(&self) -> String {
        self.as_str().into()
    }
    fn from_pb(pb: String) -> Result<Self, WireError> {
        let found = Self::ALL.into_iter().find(|state| state.as_str() == pb);
        found.ok_or(WireError::Unknown { what: "container state", value: pb })
    }
}

impl Wire for Health {
    type Pb = String;
    fn to_pb(&self) -> String {
        self.as_str().into()
    }
    fn from_pb(pb: String) -> Result<Self, WireError> {
        let found = Self::ALL.into_iter().find(|health| health.as_str() == pb);
        found.or(pb.is_empty().then_some(Self::None)).ok_or(WireError::Unknown { what: "health", value: pb })
    }
}

impl Wire for ContainerView {
    type Pb = pb::Container;
    fn to_pb(&self) -> pb::Container {
        pb::Container {
            id: self.id.to_string(),
            name: self.name.clone(),
            compose_name: self.compose_name.clone(),
            image: self.image.clone(),
            image_id: self.image_id.clone(),
            command: self.command.clone(),
            created_at: self.created_at.0,
            state: self.state.to_pb(),
            status: self.status.clone(),
            health: self.health.to_pb(),
            failed_checks: self.failed_checks,
            pid: self.pid,
            started_at: self.started_at.0,
            exit_code: self.exit_code,
            ports: self.ports.to_pb(),
            service: self.service.clone(),
            labels: self.labels.clone(),
            annotations: self.annotations.clone(),
            mounts: self.mounts.iter().map(|point| point.mount.to_pb()).collect(),
            mounted: self.mounts.to_pb(),
            networks: self.networks.clone(),
            joined: self.attachments.to_pb(),
            size_written: self.size_written,
            size_whole: self.size_whole,
        }
    }
    fn from_pb(pb: pb::Container) -> Result<Self, WireError> {
        let id: TaskId =
            pb.id.parse().map_err(|_| WireError::Unknown { what: "container id", value: pb.id.clone() })?;
        Ok(Self {
            id,
            task: id,
            run: 0,
            name: pb.name,
            compose_name: pb.compose_name,
            image: pb.image,
            image_id: pb.image_id,
            command: pb.command,
            created_at: Wire::from_pb(pb.created_at)?,
            state: Wire::from_pb(pb.state)?,
            status: pb.status,
            health: Wire::from_pb(pb.health)?,
            failed_checks: pb.failed_checks,
            pid: pb.pid,
            started_at: Wire::from_pb(pb.started_at)?,
            exit_code: pb.exit_code,
            ports: Wire::from_pb(pb.ports)?,
            service: pb.service,
            labels: pb.labels,
            annotations: pb.annotations,
            mounts: Wire::from_pb(pb.mounted)?,
            networks: pb.networks,
            attachments: Wire::from_pb(pb.joined)?,
            size_written: pb.size_written,
            size_whole: pb.size_whole,
        })
    }
}

impl ContainerView {
    /// Returns the answer to `inspect`, without the fields that lists do not need. `record` has the container's settings.
    pub fn to_details(&self, record: &Standalone) -> pb::ContainerDetails {
        pb::ContainerDetails {
            record: Some(record.to_pb()),
            task: if record.id == self.task { String::new() } else { self.task.to_string() },
            compose_name: self.compose_name.clone(),
            state: self.state.to_pb(),
            health: self.health.to_pb(),
            failed_checks: self.failed_checks,
            pid: self.pid,
            started_at: self.started_at.0,
            networks: self.attachments.to_pb(),
            mounted: self.mounts.to_pb(),
            ..Default::default()
        }
    }
}

impl pb::ContainerDetails {
    /// Returns the name that lists show.
    pub fn display_name(&self) -> &str {
        let spec = self.record.as_ref().and_then(|record| record.spec.as_ref());
        spec.filter(|_| self.compose_name.is_empty()).map_or(&self.compose_name, |spec| &spec.name)
    }

    /// Returns the container's state. An unknown state counts as dead, because this version cannot act on it.
    pub fn state(&self) -> ContainerState {
        Wire::from_pb(self.state.clone()).unwrap_or(ContainerState::Dead)
    }

    pub fn health(&self) -> Health {
        Wire::from_pb(self.health.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_carries_states_and_health_as_dockers_words() {
        let words = ["created", "running", "paused", "restarting", "removing", "exited", "dead"];
        assert_eq!(ContainerState::ALL.to_vec().to_pb(), words);
        assert_eq!(Health::ALL.to_vec().to_pb(), ["starting", "healthy", "unhealthy", "none"]);
        let (mounts, attachments) = (vec![MountPoint::default()], vec![JoinedNetwork::default()]);
        let view = ContainerView { state: ContainerState::Paused, mounts, attachments, ..ContainerView::default() };
        let message = view.to_pb();
        assert_eq!((message.mounts.len(), message.mounted.len()), (1, 1));
        assert_eq!(ContainerView::from_pb(message.clone()), Ok(view));
        assert!(ContainerView::from_pb(pb::Container { state: "asleep".into(), ..message }).is_err());
    }
}
