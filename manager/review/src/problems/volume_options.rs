//! A volume exists with other options than a service asks for. Only a file server's volume takes new ones.

use rswarm_types::spec::data::is_file_server;

use rswarm_store::State;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::spec::{Mount, STACK_LABEL};
use rswarm_types::task::Slot;
use rswarm_types::volume::{VolumeLocation, storage};

use super::Problem;
use crate::Change;

/// Checks the mounts of a new or changed service against the volumes that the nodes had before.
pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let mut mounts = service.spec.named_volumes().filter(|_| !change.is_rollback());
    Vec::from_iter(mounts.find_map(|mount| find_other_options(change, service, mount)))
}

pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let describe = |mount: &Mount| {
        let (name, wanted) =
            (service.spec.volume_name(mount, service.id, Slot::Number(1))?, storage(&mount.volume.options));
        // A mount that only names its volume takes it as it is.
        let is_defined = !wanted.is_empty() || mount.volume.labels.contains_key(STACK_LABEL);
        let mut reports = state.reports_of(&name).take_while(|_| is_defined && !wanted.contains("{{"));
        let node = state.node_name(reports.find(|held| held.storage != wanted && !is_renewed(mount, held))?.node);
        let text = format!(
            "volume {name} exists on {node} with another type, device or server; the new options do not apply there, and move no data"
        );
        let remedy = format!("save its files, and then use a volume with a new name, or remove {name} on {node}");
        Some(Problem::of_service(service, &text).with_remedy(remedy))
    };
    service.spec.named_volumes().filter_map(describe).collect()
}

fn find_other_options(change: &Change, service: &Service, mount: &Mount) -> Option<Problem> {
    let (before, new, wanted) = (&change.before, &mount.volume, storage(&mount.volume.options));
    let former =
        change.old_version(service).and_then(|old| old.spec.named_volumes().find(|old| old.source == mount.source));
    let name = service.spec.volume_name(mount, service.id, Slot::Number(1))?;
    if former.is_some_and(|old| (&old.volume.driver, &old.volume.options) == (&new.driver, &new.options)) {
        return None;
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
    let node = before.node_name(before.reports_of(&name).find(is_kept)?.node);
    let text = format!("volume {name} exists on {node} with other options, which cannot change");
    Some(Problem::of_service(service, &text).with_remedy(format!(
        "restore the options; or save its files, and then use a volume with a new name, or remove {name} on {node}"
    )))
}

/// Returns whether a node gives its volume the options of the mount when a task starts.
fn is_renewed(mount: &Mount, held: &VolumeLocation) -> bool {
    mount.volume.driver.is_empty() && is_file_server(&storage(&mount.volume.options)) && is_file_server(&held.storage)
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::Body;

    use rswarm_types::NodeId;
    use rswarm_types::spec::STACK_LABEL;
    use rswarm_types::volume::HeldVolume;

    use crate::harness::{Lab, replicated};
    use crate::problems::tests::*;

    /// Returns whether a service may change the options of its volume, which a node has with the storage `held`.
    fn may_change(held: &str, old: &str, new: &str) -> bool {
        let spec = |options: &str| {
            let options: String = options.split_whitespace().map(|option| format!(",volume-opt={option}")).collect();
            let mut spec = replicated("shop_web", 1);
            spec.task.container.mounts = vec![
                rswarm_types::parse::parse_mount(&format!(
                    "src=data,dst=/data,volume-label={STACK_LABEL}=shop{options}"
                ))
                .unwrap(),
            ];
            spec
        };
        let mut lab = Lab::new(1);
        let mut description = Box::new(lab.node(NodeId(2)).description.clone());
        let volume =
            HeldVolume { name: "data".into(), stack: "shop".into(), storage: held.into(), ..Default::default() };
        description.volumes = Some(vec![volume]);
        lab.run(Body::DescribeNode { node: NodeId(2), description }).unwrap();
        let id = lab.create(50, spec(old));
        admits(&lab, update(&lab, id, |old| *old = spec(new)))
    }

    #[test]
    fn only_a_file_servers_volume_takes_new_options() {
        let (nfs, tmpfs) = ("type=nfs device=:/a o=addr=one", "type=tmpfs device=tmpfs");
        assert!(may_change("nfs :/a addr=one", nfs, "type=nfs4 device=:/b o=addr=two"));
        assert!(!may_change("nfs :/a addr=one", nfs, ""));
        assert!(!may_change("", "", nfs));
        assert!(!may_change("", "size=1g", "size=2g"));
        assert!(!may_change("tmpfs tmpfs", tmpfs, "type=tmpfs device=tmpfs o=size=1m"));
    }

    #[test]
    fn options_that_never_applied_can_stay_or_go() {
        let tmpfs = "type=tmpfs device=tmpfs";
        assert!(may_change("", tmpfs, tmpfs) && may_change("", tmpfs, ""));
    }

    #[test]
    fn a_volume_whose_new_options_do_not_apply_is_reported() {
        let mut lab = Lab::new(1);
        let mut description = Box::new(lab.node(NodeId(2)).description.clone());
        let held = HeldVolume { name: "data".into(), storage: "tmpfs tmpfs".into(), ..Default::default() };
        description.volumes = Some(vec![held]);
        lab.run(Body::DescribeNode { node: NodeId(2), description }).unwrap();
        let db = lab.create(50, with_mount("src=data,dst=/data"));
        assert_eq!(findings(&lab), "");
        lab.update(db, |spec| *spec = with_mount(&format!("src=data,dst=/data,volume-label={STACK_LABEL}=shop")));
        assert!(findings(&lab).starts_with("volume-options"), "{:?}", findings(&lab));
    }
}
