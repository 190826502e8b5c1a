//! Refuses new options for an existing volume. Only a file server's volume can take them, when its tasks restart.

use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::spec::data::is_file_server;
use rswarm_types::spec::{Mount, STACK_LABEL};
use rswarm_types::task::Slot;
use rswarm_types::volume::{VolumeLocation, storage};

/// Checks the mounts of a new or changed service against the volumes that the nodes had before.
pub(super) fn check(before: &State, service: &Service) -> Result<(), Refusal> {
    let (spec, old) = (&service.spec, before.service(service.id).map(|old| &old.spec));
    for mount in spec.named_volumes() {
        let (own, wanted) = (&mount.volume, storage(&mount.volume.options));
        let former = old.and_then(|old| old.named_volumes().find(|other| other.source == mount.source));
        let Some(name) = spec.volume_name(mount, service.id, Slot::Number(1)) else { continue };
        if former.is_some_and(|old| (&old.volume.driver, &old.volume.options) == (&own.driver, &own.options)) {
            continue;
        }
        let is_kept = |held: &&VolumeLocation| {
            let defines = |mount: &Mount| {
                let is_creator = mount.volume.labels.get(STACK_LABEL) == Some(&held.stack);
                is_creator || !mount.volume.driver.is_empty() || !mount.volume.options.is_empty()
            };
            let is_template = wanted.contains("{{");
            // Nodes report only a volume's storage. Its other options are those of the mount that has described it.
            let had_others =
                former.is_some_and(|old| defines(old) && (is_template || storage(&old.volume.options) == held.storage));
            let is_renewed = before.level() >= SAFE_DEFAULTS_LEVEL && is_renewed(mount, held);
            defines(mount) && !is_renewed && (had_others || !is_template && held.storage != wanted)
        };
        if let Some(node) = before.reports_of(&name).find(is_kept).map(|held| before.node_name(held.node)) {
            return Err(Refusal::Conflict(format!(
                "service {}: volume {name} exists on {node} with other options, which cannot change\n       \
                 restore the options; or save its files, and then use a volume with a new name, or remove {name} on {node}",
                spec.name
            )));
        }
    }
    Ok(())
}

/// Returns whether a node gives its volume the options of the mount when a task starts.
pub(crate) fn is_renewed(mount: &Mount, held: &VolumeLocation) -> bool {
    mount.volume.driver.is_empty() && is_file_server(&storage(&mount.volume.options)) && is_file_server(&held.storage)
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::Body;
    use rswarm_types::parse::parse_mount;
    use rswarm_types::volume::HeldVolume;
    use rswarm_types::{NodeId, ServiceId, TimestampMs};

    use super::*;
    use crate::harness::{Lab, replicated};

    /// Returns whether a service may change the options of its volume, which a node has with the storage `held`.
    fn admits(held: &str, old: &str, new: &str) -> bool {
        let spec = |options: &str| {
            let options: String = options.split_whitespace().map(|option| format!(",volume-opt={option}")).collect();
            let mut spec = replicated("shop_web", 1);
            spec.task.container.mounts =
                vec![parse_mount(&format!("src=data,dst=/data,volume-label={STACK_LABEL}=shop{options}")).unwrap()];
            spec
        };
        let mut lab = Lab::new(1);
        let mut description = Box::new(lab.node(NodeId(2)).description.clone());
        let volume =
            HeldVolume { name: "data".into(), stack: "shop".into(), storage: held.into(), ..Default::default() };
        description.volumes = Some(vec![volume]);
        lab.run(Body::DescribeNode { node: NodeId(2), description }).unwrap();
        let (id, spec) = (lab.create(50, spec(old)), spec(new).into());
        assert_eq!(id, ServiceId(50));
        let version = lab.service(id).meta.version;
        let body = Body::UpdateService {
            id,
            version,
            spec,
            auth: None,
            rollback: false,
            revision: 0,
            accept_data: Vec::new(),
        };
        crate::admit(&lab.state, body, TimestampMs(lab.now)).is_ok()
    }

    #[test]
    fn only_a_file_servers_volume_takes_new_options() {
        let (nfs, tmpfs) = ("type=nfs device=:/a o=addr=one", "type=tmpfs device=tmpfs");
        assert!(admits("nfs :/a addr=one", nfs, "type=nfs4 device=:/b o=addr=two"));
        assert!(!admits("nfs :/a addr=one", nfs, ""));
        assert!(!admits("", "", nfs));
        assert!(!admits("", "size=1g", "size=2g"));
        assert!(!admits("tmpfs tmpfs", tmpfs, "type=tmpfs device=tmpfs o=size=1m"));
    }

    #[test]
    fn options_that_never_applied_can_stay_or_go() {
        let tmpfs = "type=tmpfs device=tmpfs";
        assert!(admits("", tmpfs, tmpfs) && admits("", tmpfs, ""));
    }
}
