//! Assigns generic resources and counted devices to containers, and tells each container which ones it has.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::device::is_class;
use rswarm_types::node::GenericResource;
use rswarm_types::sort::CollectExt;

/// Prefix of the environment variables for generic resources, as in Docker.
const PREFIX: &str = "DOCKER_RESOURCE_";

/// Resources of one kind that are assigned to a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    kind: String,
    count: u64,
    /// Names of the resources, if they have names.
    names: Vec<String>,
}

impl Claim {
    /// Returns the environment variable for the container.
    pub fn variable(&self) -> String {
        let value = if self.names.is_empty() { self.count.to_string() } else { self.names.join(",") };
        format!("{}={value}", variable(&self.kind))
    }

    /// Returns the CDI names, if the resources are CDI devices.
    pub fn devices(&self) -> Vec<String> {
        let names = self.names.iter().filter(|_| is_class(&self.kind));
        names.map(|name| format!("{}={name}", self.kind)).collect()
    }
}

fn variable(kind: &str) -> String {
    let name = kind.to_uppercase();
    // Replace the characters of CDI device classes that are not allowed in names of shell variables.
    let name = if is_class(kind) { name.replace(|c: char| !c.is_ascii_alphanumeric(), "_") } else { name };
    format!("{PREFIX}{name}")
}

/// Selects the resources for a container. `has` lists the node's resources, and `others` has the environment variables
/// of the running containers, which show the resources in use.
///
/// # Errors
///
/// If there are not enough free devices. Other generic resources cause no error, because the container only gets them
/// as environment variables.
pub fn claims(
    wanted: &BTreeMap<String, u64>,
    has: &[GenericResource],
    others: &[Vec<String>],
) -> Result<Vec<Claim>, String> {
    let claim = |(kind, count): (&String, &u64)| {
        let variable = variable(kind);
        let all = has.iter().find(|resource| resource.kind == *kind).map_or(&[][..], |resource| &resource.names);
        let taken = others.iter().flatten().filter_map(|text| text.strip_prefix(&variable)?.strip_prefix('='));
        let taken: BTreeSet<&str> = taken.flat_map(|names| names.split(',')).collect_tree();
        let free = all.iter().filter(|name| !taken.contains(name.as_str()));
        let names: Vec<String> = free.take(usize::try_from(*count).unwrap_or(usize::MAX)).cloned().collect();
        if is_class(kind) && (names.len() as u64) < *count {
            return Err(format!("not enough {kind} devices on this node: {count} needed, {} free", names.len()));
        }
        Ok(Claim { kind: kind.clone(), count: *count, names })
    };
    wanted.iter().map(claim).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resource(kind: &str, names: &[&str], count: u64) -> GenericResource {
        GenericResource { kind: kind.into(), names: names.iter().map(|name| (*name).to_owned()).collect(), count }
    }

    fn variables(wanted: &[(&str, u64)], has: &[GenericResource], others: &[Vec<String>]) -> Vec<String> {
        let wanted = wanted.iter().map(|(kind, count)| ((*kind).to_owned(), *count)).collect();
        claims(&wanted, has, others).unwrap().iter().map(Claim::variable).collect()
    }

    #[test]
    fn each_container_claims_its_own_named_resources() {
        let has = [resource("gpu", &["a", "b", "c"], 0), resource("ssd", &[], 4)];
        let wanted = [("gpu", 2), ("ssd", 3)];
        let first = variables(&wanted, &has, &[]);
        assert_eq!(first, ["DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SSD=3"]);
        assert_eq!(variables(&wanted, &has, &[first])[0], "DOCKER_RESOURCE_GPU=c");
    }

    #[test]
    fn a_container_starts_only_with_the_devices_that_it_needs() {
        let has = [resource("nvidia.com/gpu", &["0", "1"], 0)];
        let wanted = BTreeMap::from([("nvidia.com/gpu".to_owned(), 1)]);
        let first = claims(&wanted, &has, &[]).unwrap().remove(0);
        assert_eq!(
            (first.variable(), first.devices()),
            ("DOCKER_RESOURCE_NVIDIA_COM_GPU=0".into(), vec!["nvidia.com/gpu=0".into()])
        );
        let second = claims(&wanted, &has, &[vec![first.variable()]]).unwrap().remove(0);
        assert_eq!(second.devices(), ["nvidia.com/gpu=1"]);
        let others = [vec![first.variable()], vec![second.variable()]];
        assert_eq!(
            claims(&wanted, &has, &others),
            Err("not enough nvidia.com/gpu devices on this node: 1 needed, 0 free".into())
        );
    }
}
