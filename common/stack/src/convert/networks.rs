//! Converts the networks of a stack, and the attachments of its services.

use std::collections::BTreeMap;

use ipnet::IpNet;
use rswarm_types::network::Addresses;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{ICC_OPTION, Ipam, NetworkAttachment, NetworkDriver, NetworkSpec, SubnetSpec};
use rswarm_types::standalone::{ADDRESS_OPTION, INTERFACE_OPTION, LINK_LOCAL_OPTION, MAC_OPTION, PRIORITY_OPTION};
use rswarm_types::validate;

use super::{Context, labels};
use crate::StackNetwork;
use crate::report::{Pair, Report, is_extension};
use crate::tree::{Entry, Node, Position, Value};

const NETWORK_KEYS: [&str; 10] = [
    "attachable",
    "driver",
    "driver_opts",
    "enable_ipv4",
    "enable_ipv6",
    "external",
    "internal",
    "ipam",
    "labels",
    "name",
];
const IPAM_KEYS: [&str; 3] = ["config", "driver", "options"];
const SUBNET_KEYS: [&str; 4] = ["aux_addresses", "gateway", "ip_range", "subnet"];
const ATTACHMENT_KEYS: [&str; 9] = [
    "aliases",
    "driver_opts",
    "gw_priority",
    "interface_name",
    "ipv4_address",
    "ipv6_address",
    "link_local_ips",
    "mac_address",
    "priority",
];

/// Networks that exist on every node. They have no DNS, so aliases are useless there.
const PREDEFINED: [&str; 3] = ["bridge", "host", "none"];

/// The network of services that do not name one.
const DEFAULT: &str = "default";

/// The stack's networks, by their names in the file.
pub struct Networks {
    declared: BTreeMap<String, Declared>,
    is_compose: bool,
}

struct Declared {
    network: StackNetwork,
    is_used: bool,
}

/// Reads the top-level key `networks`.
pub fn declared(context: &Context<'_>, tree: &Node, report: &mut Report<'_>) -> Networks {
    let own = NetworkSpec {
        name: context.scoped(DEFAULT),
        labels: context.labelled(BTreeMap::new()),
        ..NetworkSpec::default()
    };
    let mut declared =
        BTreeMap::from([(DEFAULT.to_owned(), Declared { network: StackNetwork::Own(own), is_used: false })]);
    if let Some(node) = tree.get("networks").filter(|node| node.value != Value::Null) {
        for entry in report.any_map("networks", node) {
            let is_needed = entry.key == DEFAULT || context.needs_object(tree, &["networks"], &entry.key);
            let network = report.only_if(is_needed, |report| network(context, entry, report));
            declared.insert(entry.key.clone(), Declared { network, is_used: false });
        }
    }
    let is_compose = context.compose.is_some();
    for Declared { network, .. } in declared.values_mut() {
        match network {
            StackNetwork::Own(spec) => spec.attachable |= is_compose,
            StackNetwork::OfHome(_) => {}
            StackNetwork::External { name } => *name = context.without_dots(name.clone()),
        }
    }
    Networks { declared, is_compose }
}

fn network(context: &Context<'_>, entry: &Entry, report: &mut Report<'_>) -> StackNetwork {
    let path = format!("networks.{}", entry.key);
    let node = &entry.value;
    let mut spec = NetworkSpec { name: context.without_dots(context.scoped(&entry.key)), ..NetworkSpec::default() };
    if node.value == Value::Null {
        spec.labels = context.labelled(BTreeMap::new());
        return StackNetwork::Own(spec);
    }
    let entries = report.map(&path, node, &NETWORK_KEYS);
    if let Some(name) = external_name(&path, entry, report) {
        return StackNetwork::External { name };
    }
    if context.compose.is_some() && node.get("driver").and_then(Node::scalar) == Some("macvlan") {
        spec.driver = NetworkDriver::Macvlan;
    }
    let mut own_labels = BTreeMap::new();
    for Entry { key, value, .. } in entries {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "name" => spec.name = context.without_dots(own_name(&path, value, report).unwrap_or(spec.name)),
            "driver" if context.compose.is_some() && matches!(value.scalar(), Some("bridge" | "macvlan")) => {}
            "driver" => driver(&path, value, report),
            "driver_opts" => {
                let mut pairs = report.pairs(&path, value);
                let isolates = |pair: &mut Pair| pair.key == ICC_OPTION && pair.value.as_deref().is_some_and(is_false);
                let is_isolated = context.compose.is_some() && pairs.extract_if(.., isolates).count() > 0;
                pairs.retain(|pair| context.compose.is_none() || !is_of_bridge(&path, pair, report));
                if is_isolated && spec.driver == NetworkDriver::Overlay {
                    spec.driver = NetworkDriver::Bridge;
                }
                for pair in pairs.extract_if(.., |pair| validate::is_ignored_option(spec.driver, &pair.key)) {
                    report.warn_at(pair.place, &format!("{path}: the option \"{}\" has no effect", pair.key));
                }
                let options = pairs.into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default()));
                spec.driver_opts = NetworkSpec::normal_options(options.collect());
                spec.driver_opts.extend(is_isolated.then(|| (ICC_OPTION.to_owned(), "false".to_owned())));
            }
            "enable_ipv4" if report.boolean(&path, value) == Some(false) => {
                report.error(value.place, format!("{path}: networks without IPv4 are not supported"));
            }
            "enable_ipv6" => spec.ipv6 = report.boolean(&path, value).unwrap_or_default(),
            "internal" => spec.internal = report.boolean(&path, value).unwrap_or_default(),
            "attachable" => spec.attachable = report.boolean(&path, value).unwrap_or_default(),
            "labels" => own_labels = labels(&path, value, report),
            "ipam" => spec.ipam = ipam(&path, value, report),
            _ => {}
        }
    }
    spec.labels = context.labelled(own_labels);
    // Docker ignores the IPv6 subnets of a network without IPv6.
    spec.ipam.subnets.retain(|own| context.compose.is_none() || spec.ipv6 || own.subnet.addr().is_ipv4());
    for violation in validate::network_spec(&spec) {
        let (field, _) = violation.parts();
        let (key, parent) = match field {
            "opt" => ("driver_opts", node),
            "subnet" | "gateway" | "ip-range" | "aux-address" => ("ipam", node),
            "label" => ("labels", node),
            "ipv6" => ("enable_ipv6", node),
            _ => (field, node),
        };
        let place = parent.key_place(key).unwrap_or(entry.place);
        report.violation(&format!("{path}.{key}"), place, &violation);
    }
    if spec.driver.is_local() { StackNetwork::OfHome(spec) } else { StackNetwork::Own(spec) }
}

/// Reads a name that replaces an object's default one. An empty name, for example from a variable that is not set, does
/// not count.
pub fn own_name(path: &str, node: &Node, report: &mut Report<'_>) -> Option<String> {
    report.text(path, node).filter(|name| !name.is_empty())
}

/// Returns the name of an external object. The file can contain `external: true`, with or without `name`, or `external:
/// {name: …}`. Reports other settings as errors, because they would have no effect.
pub fn external_name(path: &str, entry: &Entry, report: &mut Report<'_>) -> Option<String> {
    let node = &entry.value;
    let external = node.get("external")?;
    let given = node.get("name").and_then(|name| own_name(&format!("{path}.name"), name, report));
    let name = match &external.value {
        Value::Map(_) => {
            let path = format!("{path}.external");
            report.map(&path, external, &["name"]);
            let inner = external.get("name").and_then(|name| own_name(&format!("{path}.name"), name, report));
            if inner.is_some() && given.is_some() && inner != given {
                report.error(external.place, format!("{path}.name and name are both set; use name"));
            }
            inner.or(given)
        }
        _ => {
            if !report.boolean(&format!("{path}.external"), external)? {
                return None;
            }
            given
        }
    };
    for other in node.entries() {
        // Some tools write null, false or empty values for settings that are not set. Ignore these.
        let is_set = match &other.value.value {
            Value::Null | Value::Bool(false) => false,
            Value::List(items) => !items.is_empty(),
            Value::Map(entries) => !entries.is_empty(),
            _ => true,
        };
        if is_set && !matches!(other.key.as_str(), "external" | "name") && !is_extension(&other.key) {
            report.error(other.place, format!("{path}: \"external\" and \"{}\" cannot be used together", other.key));
        }
    }
    Some(name.unwrap_or_else(|| entry.key.clone()))
}

/// Returns whether an option is for a bridge. Reports it unless an overlay network behaves as it says.
fn is_of_bridge(path: &str, pair: &Pair, report: &mut Report<'_>) -> bool {
    let Some(option) = pair.key.strip_prefix("com.docker.network.bridge.") else { return false };
    match (option, pair.value.as_deref().unwrap_or_default()) {
        ("enable_icc" | "enable_ip_masquerade", "true" | "True" | "TRUE" | "1")
        | ("gateway_mode_ipv4" | "gateway_mode_ipv6", "nat")
        | ("host_binding_ipv4", "0.0.0.0") => {}
        ("default_bridge", value) if is_false(value) => {}
        ("name", _) => report.warn_at(pair.place, "bridges are in a namespace of their own, so the host gets none with this name"),
        _ => report.error(
            pair.place,
            format!("{path}: a network that spans nodes has no {option}; use internal: true, separate networks, or addresses in ports"),
        ),
    }
    true
}

fn is_false(value: &str) -> bool {
    matches!(value, "false" | "False" | "FALSE" | "0")
}

fn driver(path: &str, node: &Node, report: &mut Report<'_>) {
    let Some(name) = report.text(path, node) else { return };
    if !name.is_empty() && name != NetworkDriver::Overlay.to_string() {
        let why = match name.as_str() {
            "bridge" | "macvlan" => {
                "which does not connect different nodes; deploy with --compose, or remove the key, or use"
            }
            "host" | "none" | "ipvlan" => "which does not connect different nodes; remove the key, or use",
            _ => "which is not supported for stacks; use",
        };
        report.error(node.place, format!("{path} is \"{name}\", {why} overlay"));
    }
}

fn ipam(path: &str, node: &Node, report: &mut Report<'_>) -> Ipam {
    let mut ipam = Ipam::default();
    for Entry { key, value, .. } in report.map(path, node, &IPAM_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "driver" => {
                if let Some(name) = report.text(&path, value).filter(|name| name != "default") {
                    report.error(value.place, format!("{path} is \"{name}\", which is not supported; use default"));
                }
            }
            "config" => {
                for item in report.list(&path, value) {
                    ipam.subnets.extend(subnet(&path, item, report));
                }
            }
            "options" => {
                let pairs = report.pairs(&path, value);
                ipam.options = pairs.into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default())).collect();
            }
            _ => {}
        }
    }
    ipam
}

fn subnet(path: &str, node: &Node, report: &mut Report<'_>) -> Option<SubnetSpec> {
    report.map(path, node, &SUBNET_KEYS);
    let Some(value) = node.get("subnet") else {
        report.error(node.place, format!("{path} has no subnet"));
        return None;
    };
    let subnet = net(&format!("{path}.subnet"), value, report)?;
    let range = node.get("ip_range").and_then(|value| net(&format!("{path}.ip_range"), value, report));
    let gateway = node.get("gateway").and_then(|value| {
        let path = format!("{path}.gateway");
        let text = report.text(&path, value)?;
        report.address(&path, value.place, &text)
    });
    let mut aux_addresses = BTreeMap::new();
    if let Some(value) = node.get("aux_addresses") {
        let path = format!("{path}.aux_addresses");
        for pair in report.pairs(&path, value) {
            let text = pair.value.unwrap_or_default();
            let path = format!("{path}.{}", pair.key);
            aux_addresses.extend(report.address(&path, pair.place, &text).map(|address| (pair.key, address)));
        }
    }
    Some(SubnetSpec { subnet, gateway, range, aux_addresses })
}

fn net(path: &str, node: &Node, report: &mut Report<'_>) -> Option<IpNet> {
    let text = report.text(path, node)?;
    let net = text.parse().ok().as_ref().map(IpNet::trunc);
    if net.is_none() {
        report.error(node.place, format!("{path} is \"{text}\"; expected a network such as 10.1.0.0/24 or fd00::/64"));
    }
    net
}

/// A network attachment of a service, as written in the file.
struct Wanted {
    place: Position,
    name: String,
    aliases: Vec<String>,
    driver_opts: BTreeMap<String, String>,
    priority: i64,
}

impl Wanted {
    fn new(place: Position, name: String) -> Self {
        Self { place, name, aliases: Vec::new(), driver_opts: BTreeMap::new(), priority: 0 }
    }
}

impl Networks {
    /// Returns the networks of a service, sorted by name. A service without networks uses the default one.
    pub fn of_service(&mut self, service: &Entry, report: &mut Report<'_>) -> Vec<NetworkAttachment> {
        let path = format!("services.{}.networks", service.key);
        let node = service.value.get("networks");
        let mut wanted = node.map_or_else(Vec::new, |node| wanted(&path, node, self.is_compose, report));
        if wanted.is_empty() {
            wanted.push(Wanted::new(service.place, DEFAULT.into()));
        }
        // As in Compose, the service's own `mac_address` is for the network with the highest priority, or the first one.
        let first = wanted.iter_mut().min_by_key(|own| (-own.priority, own.name.clone())).filter(|_| self.is_compose);
        if let Some((first, node)) = first.zip(service.value.get("mac_address"))
            && let Some((option, mac)) = mac_option(&format!("services.{}.mac_address", service.key), node, report)
        {
            first.driver_opts.entry(option).or_insert(mac);
        }
        let mut attachments: Vec<NetworkAttachment> = Vec::new();
        for Wanted { place, name, mut aliases, driver_opts, .. } in wanted {
            let Some(declared) = self.declared.get_mut(&name) else {
                report.error(
                    place,
                    format!("{path}: undefined network \"{name}\"; declare it under the top-level networks"),
                );
                continue;
            };
            declared.is_used = true;
            // On an overlay network, the IP address determines the MAC address.
            if let StackNetwork::Own(spec) = &declared.network
                && driver_opts.contains_key(MAC_OPTION)
            {
                if self.is_compose && !spec.is_encrypted() {
                    let bridge = NetworkSpec { driver: NetworkDriver::Bridge, attachable: false, ..spec.clone() };
                    declared.network = StackNetwork::OfHome(bridge);
                } else {
                    let text = format!("services.{}: network {name}: {}", service.key, validate::NO_MAC_ADDRESS);
                    report.error(place, text);
                }
            }
            let target = declared.network.name().to_owned();
            if !PREDEFINED.contains(&target.as_str()) && !aliases.contains(&service.key) {
                aliases.push(service.key.clone());
            }
            attachments.push(NetworkAttachment { target, aliases, driver_opts });
        }
        attachments.order_by(|a, b| a.target.cmp(&b.target));
        attachments
    }

    /// Returns the other networks, except the default one.
    pub fn unused(&self) -> Vec<StackNetwork> {
        let unused = self.declared.iter().filter(|(key, declared)| !declared.is_used && *key != DEFAULT);
        unused.map(|(_, declared)| declared.network.clone()).collect()
    }

    /// Returns the networks that are used by at least one service, sorted by name.
    pub fn used(self) -> Vec<StackNetwork> {
        let used = self.declared.into_values().filter(|declared| declared.is_used);
        let mut networks: Vec<StackNetwork> = used.map(|declared| declared.network).collect();
        networks.order_by(|a, b| a.name().cmp(b.name()));
        networks
    }
}

/// Reads `mac_address` as an option of an attachment.
pub fn mac_option(path: &str, node: &Node, report: &mut Report<'_>) -> Option<(String, String)> {
    report.text(path, node).map(|text| (MAC_OPTION.to_owned(), text))
}

fn wanted(path: &str, node: &Node, is_compose: bool, report: &mut Report<'_>) -> Vec<Wanted> {
    if let Value::List(_) = node.value {
        let names = report.texts(path, node).into_iter();
        return names.map(|(place, name)| Wanted::new(place, name)).collect();
    }
    let mut found = Vec::new();
    for entry in report.any_map(path, node) {
        let mut wanted = Wanted::new(entry.place, entry.key.clone());
        let (mut fixed, mut chosen) = (Vec::new(), Vec::new());
        if entry.value.value != Value::Null {
            let path = format!("{path}.{}", entry.key);
            for Entry { key, value, place } in report.map(&path, &entry.value, &ATTACHMENT_KEYS) {
                let path = format!("{path}.{key}");
                match key.as_str() {
                    "aliases" => {
                        wanted.aliases = report.texts(&path, value).into_iter().map(|(_, alias)| alias).collect()
                    }
                    "driver_opts" => {
                        let pairs = report.pairs(&path, value).into_iter();
                        wanted.driver_opts = pairs.map(|pair| (pair.key, pair.value.unwrap_or_default())).collect();
                    }
                    "ipv4_address" | "ipv6_address" if is_compose => {
                        let text = report.text(&path, value).filter(|text| !text.is_empty());
                        fixed.extend(text.and_then(|text| report.address(&path, value.place, &text)));
                    }
                    "ipv4_address" | "ipv6_address" => report.needs_compose(&path, *place),
                    "gw_priority" if is_compose => {
                        let priority = report.integer(&path, value).filter(|priority| *priority != 0);
                        chosen.extend(priority.map(|priority| (PRIORITY_OPTION.to_owned(), priority.to_string())));
                    }
                    "priority" if is_compose => wanted.priority = report.integer(&path, value).unwrap_or_default(),
                    "interface_name" if is_compose => {
                        chosen.extend(own_name(&path, value, report).map(|name| (INTERFACE_OPTION.to_owned(), name)));
                    }
                    "mac_address" if is_compose => chosen.extend(mac_option(&path, value, report)),
                    "link_local_ips" if is_compose => {
                        let texts = report.texts(&path, value).into_iter();
                        let all = texts.filter_map(|(place, text)| report.address(&path, place, &text));
                        let all = Vec::from_iter(all.map(|address| address.to_string()));
                        chosen.extend((!all.is_empty()).then(|| (LINK_LOCAL_OPTION.to_owned(), all.join(","))));
                    }
                    // Ignore these settings, as Docker does, because the cluster chooses the addresses.
                    _ if ATTACHMENT_KEYS.contains(&key.as_str()) => report.ignore(&path, *place),
                    _ => {}
                }
            }
        }
        wanted.driver_opts.extend(chosen);
        if !fixed.is_empty() {
            wanted.driver_opts.insert(ADDRESS_OPTION.into(), fixed.into_iter().collect::<Addresses>().to_string());
        }
        found.push(wanted);
    }
    found
}
