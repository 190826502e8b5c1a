//! Placement constraints, such as `node.labels.zone == b`, and properties for spreading tasks.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::node::Node;
use crate::spec::Role;

const ALLOWED: &str = "KEY == VALUE or KEY != VALUE with KEY one of node.id, node.hostname, node.ip, node.role, \
                       node.platform.os, node.platform.arch, node.site, node.labels.NAME, engine.labels.NAME";

const NODE_LABELS: &str = "node.labels.";
const ENGINE_LABELS: &str = "engine.labels.";

/// Error for an invalid constraint. Callers print the constraint before this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}\n       allowed: {ALLOWED}")]
pub struct ConstraintError {
    pub expression: String,
    pub problem: String,
}

/// Property of a node. Label names are case-sensitive, as in Swarm.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Key {
    Id,
    Hostname,
    Ip,
    Role,
    Site,
    Os,
    Arch,
    NodeLabel(String),
    EngineLabel(String),
}

/// Placement constraint. A node must satisfy all constraints of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    key: Key,
    is_equal: bool,
    value: String,
    /// Address or subnet for [`Key::Ip`].
    net: Option<IpNet>,
}

impl Constraint {
    /// Parses `KEY == VALUE` or `KEY != VALUE`, with optional spaces around each part.
    ///
    /// # Errors
    /// Returns an error if the operator or the key is unknown, or if the value is empty or invalid.
    pub fn parse(expression: &str) -> Result<Self, ConstraintError> {
        let error = |problem: String| ConstraintError { expression: expression.into(), problem };
        let split = |operator| expression.split_once(operator);
        let (key, value, is_equal) = match (split("=="), split("!=")) {
            (Some((a, b)), Some((c, _))) if a.len() < c.len() => (a, b, true),
            (_, Some((key, value))) => (key, value, false),
            (Some((key, value)), None) => (key, value, true),
            (None, None) => return Err(error("no \"==\" or \"!=\"".into())),
        };
        let (key, value) = (key.trim(), value.trim());
        if value.is_empty() {
            return Err(error("no value".into()));
        }
        if let Some(bad) = value.chars().find(|c| !is_value_character(*c)) {
            return Err(error(format!("the value contains \"{bad}\", which is not allowed")));
        }
        let key = read_key(key).map_err(error)?;
        let net = check_value(&key, value).map_err(error)?;
        Ok(Self { key, is_equal, value: value.into(), net })
    }

    /// Replaces [`crate::site::OF_OWNER`] with the name of a site.
    #[must_use]
    pub fn with_owner_at(mut self, site: &str) -> Self {
        if self.key == Key::Site && self.value.eq_ignore_ascii_case(crate::site::OF_OWNER) {
            crate::site::shown(site).clone_into(&mut self.value);
        }
        self
    }

    /// Returns the only role that satisfies a constraint on `node.role`.
    pub fn role(&self) -> Option<Role> {
        let is_worker = self.value.eq_ignore_ascii_case("worker") == self.is_equal;
        (self.key == Key::Role).then_some(if is_worker { Role::Worker } else { Role::Manager })
    }

    /// Returns whether the constraint selects a node by its id or its name.
    pub fn names_one_node(&self) -> bool {
        self.is_equal && matches!(self.key, Key::Id | Key::Hostname)
    }

    /// Returns whether a node satisfies the constraint. The comparison ignores case, and a missing label counts as
    /// empty.
    pub fn matches(&self, node: &Node) -> bool {
        let holds = match &self.key {
            Key::Ip => self.net.zip(node.status.address).is_some_and(|(net, address)| net.contains(&address)),
            Key::Arch => value_of(&self.key, node).eq_ignore_ascii_case(go_arch(&self.value)),
            key => value_of(key, node).eq_ignore_ascii_case(&self.value),
        };
        holds == self.is_equal
    }
}

/// Returns the node's value for a property.
fn value_of<'n>(key: &Key, node: &'n Node) -> Cow<'n, str> {
    let description = &node.description;
    let label = |labels: &'n BTreeMap<String, String>, name| labels.get(name).map_or("", String::as_str).into();
    match key {
        Key::Id => node.id.to_string().into(),
        Key::Hostname => description.hostname.as_str().into(),
        Key::Ip => node.status.address.map(|address| address.to_string()).unwrap_or_default().into(),
        Key::Role => node.membership.role.to_string().into(),
        Key::Site => crate::site::shown(&node.site).into(),
        Key::Os => description.platform.os.as_str().into(),
        Key::Arch => go_arch(&description.platform.architecture).into(),
        Key::NodeLabel(name) => label(&node.spec.labels, name),
        Key::EngineLabel(name) => label(&description.engine_labels, name),
    }
}

/// Property of nodes over whose values tasks are spread evenly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spread(Key);

impl Spread {
    /// Parses a property, such as `node.labels.zone` or `node.hostname`. The names are the same as in constraints.
    ///
    /// # Errors
    /// Returns only the problem. The caller adds the complete value to the message.
    pub fn parse(descriptor: &str) -> Result<Self, String> {
        match read_key(descriptor)? {
            Key::NodeLabel(name) | Key::EngineLabel(name) if name.contains(char::is_whitespace) => {
                Err(format!("label name \"{name}\" contains white space"))
            }
            key => Ok(Self(key)),
        }
    }

    /// Returns the node's value, or an empty string if it has none.
    pub fn value<'n>(&self, node: &'n Node) -> Cow<'n, str> {
        value_of(&self.0, node)
    }

    /// Returns whether the property is a label.
    pub fn is_label(&self) -> bool {
        matches!(self.0, Key::NodeLabel(_) | Key::EngineLabel(_))
    }
}

/// Returns whether Swarm allows the character in a value.
fn is_value_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || ":-_.*()?+[]\\^$|/".contains(c)
}

fn read_key(key: &str) -> Result<Key, String> {
    let label = |prefix: &str| {
        let (head, name) = key.split_at_checked(prefix.len())?;
        (head.eq_ignore_ascii_case(prefix) && !name.is_empty()).then(|| name.to_owned())
    };
    if let Some(name) = label(NODE_LABELS) {
        return Ok(Key::NodeLabel(name));
    }
    if let Some(name) = label(ENGINE_LABELS) {
        return Ok(Key::EngineLabel(name));
    }
    match key.to_ascii_lowercase().as_str() {
        "node.id" => Ok(Key::Id),
        "node.hostname" => Ok(Key::Hostname),
        "node.ip" => Ok(Key::Ip),
        "node.role" => Ok(Key::Role),
        "node.site" => Ok(Key::Site),
        "node.platform.os" => Ok(Key::Os),
        "node.platform.arch" => Ok(Key::Arch),
        "" => Err("no key".into()),
        _ => Err(format!("unknown key \"{key}\"")),
    }
}

/// Checks the value for a property. For [`Key::Ip`], returns the subnet to compare with.
fn check_value(key: &Key, value: &str) -> Result<Option<IpNet>, String> {
    match key {
        Key::Ip => {
            let net = value.parse::<IpNet>().or_else(|_| value.parse::<IpAddr>().map(IpNet::from));
            net.map(Some).map_err(|_| format!("\"{value}\" is not an address or a subnet such as 10.0.0.0/8"))
        }
        Key::Role if !["manager", "worker"].iter().any(|role| value.eq_ignore_ascii_case(role)) => {
            Err(format!("role is \"{value}\"; must be manager or worker"))
        }
        Key::NodeLabel(name) | Key::EngineLabel(name) => check_label_name(name).map(|()| None),
        _ => Ok(None),
    }
}

fn check_label_name(name: &str) -> Result<(), String> {
    let is_good = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_good { Ok(()) } else { Err(format!("label name is \"{name}\"; must consist of letters, digits and - _ . /")) }
}

/// Returns Go's name for an architecture, as images use it.
pub fn go_arch(name: &str) -> &str {
    if name.eq_ignore_ascii_case("x86_64") {
        "amd64"
    } else if name.eq_ignore_ascii_case("aarch64") {
        "arm64"
    } else {
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::spec::Role;

    fn node() -> Node {
        let mut node = Node { id: NodeId(7), ..Node::default() };
        node.spec.labels = [("zone".to_string(), "B".to_string()), ("a.b/c".to_string(), "x y".to_string())].into();
        node.description.hostname = "Host1".into();
        node.description.platform.os = "linux".into();
        node.description.platform.architecture = "amd64".into();
        node.description.engine_labels = [("disk".to_string(), "ssd".to_string())].into();
        node.status.address = Some([10, 1, 2, 3].into());
        node.membership.role = Role::Manager;
        node
    }

    #[test]
    fn expressions_match_as_swarms_do() {
        let id = NodeId(7).to_string();
        for (expression, holds) in [
            (format!("node.id=={id}"), true),
            (format!("node.id != {id}"), false),
            ("node.hostname == host1".into(), true),
            ("NODE.HOSTNAME==HOST1".into(), true),
            ("node.ip == 10.1.2.3".into(), true),
            ("node.ip == 10.1.0.0/16".into(), true),
            ("node.ip != 10.1.0.0/16".into(), false),
            ("node.ip == 10.2.0.0/16".into(), false),
            ("node.role == Manager".into(), true),
            ("node.role!=worker".into(), true),
            ("node.platform.os==linux".into(), true),
            ("node.platform.arch == x86_64".into(), true),
            ("node.platform.arch == arm64".into(), false),
            ("node.labels.zone == b".into(), true),
            ("node.labels.Zone == b".into(), false),
            ("node.labels.zone != a".into(), true),
            ("node.labels.none != a".into(), true),
            ("node.labels.none == a".into(), false),
            ("node.labels.a.b/c == X Y".into(), true),
            ("engine.labels.disk == SSD".into(), true),
        ] {
            assert_eq!(Constraint::parse(&expression).unwrap().matches(&node()), holds, "{expression}");
        }
    }

    #[test]
    fn tasks_are_spread_over_any_key() {
        let id = NodeId(7).to_string();
        for (descriptor, value) in [
            ("node.id", id.as_str()),
            ("node.hostname", "Host1"),
            ("node.ip", "10.1.2.3"),
            ("node.role", "manager"),
            ("node.platform.os", "linux"),
            ("node.platform.arch", "amd64"),
            ("node.labels.zone", "B"),
            ("node.labels.none", ""),
            ("engine.labels.disk", "ssd"),
        ] {
            assert_eq!(Spread::parse(descriptor).unwrap().value(&node()), value, "{descriptor}");
        }
        assert_eq!(Spread::parse("node.colour"), Err("unknown key \"node.colour\"".into()));
        assert!(Spread::parse("node.labels.").is_err());
    }

    #[test]
    fn a_node_without_address_is_in_no_network() {
        let mut node = node();
        node.status.address = None;
        assert!(!Constraint::parse("node.ip == 0.0.0.0/0").unwrap().matches(&node));
    }

    #[test]
    fn bad_expressions_say_what_is_wrong() {
        for (expression, problem) in [
            ("", "no \"==\" or \"!=\""),
            ("node.id = 5", "no \"==\" or \"!=\""),
            ("node.id == ", "no value"),
            ("== b", "no key"),
            ("node.colour == red", "unknown key \"node.colour\""),
            ("node.labels. == red", "unknown key \"node.labels.\""),
            ("node.labels.a b == red", "label name is \"a b\"; must consist of letters, digits and - _ . /"),
            ("node.labels.zone == b;c", "the value contains \";\", which is not allowed"),
            ("node.labels.zone != a == b", "the value contains \"=\", which is not allowed"),
            ("node.role == boss", "role is \"boss\"; must be manager or worker"),
            ("node.ip == 10.0.0.0/99", "\"10.0.0.0/99\" is not an address or a subnet such as 10.0.0.0/8"),
        ] {
            assert_eq!(Constraint::parse(expression).unwrap_err().problem, problem, "{expression}");
        }
    }
}
