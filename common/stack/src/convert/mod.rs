//! Converts the merged tree of a stack to specs.

pub use ports::PORTS_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use rswarm_types::limits::PAYLOAD_NAME_LENGTH_MAX;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::spec::{path_name, short_hash};

use crate::Stack;
use crate::folder::{FileName, Folder};
use crate::keys;
use crate::report::{Report, is_extension};
use crate::selection;
use crate::tree::{Entry, Node, Value};

mod autoscale;
pub mod build;
pub mod canary;
pub mod compose;
pub mod container;
mod depend;
mod deploy;
mod devices;
mod domains;
pub mod environment;
mod firewall;
mod mount_backups;
mod networks;
mod payloads;
pub mod ports;
mod service;
mod volume_settings;
pub mod volumes;

/// The key for settings that compose files do not support. Other tools ignore all keys that start with `x-`.
const EXTENSION: &str = "x-rswarm";

/// The surroundings of the tree that is converted.
pub struct Context<'a> {
    /// The stack's name.
    pub name: &'a str,
    /// The services of the files, for those that name another one's container.
    pub services: &'a [Entry],
    /// The folder for relative paths.
    pub folder: &'a Folder,
    pub compose: Option<&'a crate::Compose<'a>>,
    /// The caller's environment variables.
    pub env: &'a BTreeMap<String, String>,
    /// The variables of included projects that are the content of their secrets and configs.
    pub for_payloads: &'a BTreeMap<String, String>,
    /// The keys of the services that the command needs; `None` = all.
    pub needed: Option<&'a BTreeSet<String>>,
    /// The keys of the secrets that only builds use.
    pub build_secrets: &'a BTreeSet<String>,
}

impl Context<'_> {
    pub fn needs(&self, service: &Entry) -> bool {
        let owner = rswarm_types::spec::owner_of_hook(&service.key);
        self.needed.is_none_or(|needed| needed.contains(&service.key) || owner.is_some_and(|key| needed.contains(key)))
    }

    /// Returns whether a top-level object must be valid. Compose checks only those that its services use.
    fn needs_object(&self, tree: &Node, settings: &[&str], key: &str) -> bool {
        let mut services = tree.get("services").map_or(&[][..], Node::entries).iter();
        self.compose.is_none() || services.any(|own| self.needs(own) && selection::mentions(&own.value, settings, key))
    }

    /// Returns the full name of one of the stack's objects.
    fn scoped(&self, name: &str) -> String {
        format!("{}_{name}", self.name)
    }

    /// Returns the full name of a service. Compose has no limit, so a long name ends with a hash.
    pub fn service_name(&self, key: &str) -> String {
        const NAME_MAX: usize = 63;
        let name = self.without_dots(self.scoped(key));
        let hash = rswarm_types::spec::short_hash(&name);
        let start = name.get(..NAME_MAX - hash.len() - 1).filter(|start| start.len() > self.name.len());
        match start.filter(|_| self.compose.is_some() && name.len() > NAME_MAX) {
            Some(start) => format!("{start}-{hash}"),
            None => name,
        }
    }

    /// Compose allows dots in the names of services and networks. In a cluster, they separate the parts of a task's name.
    fn without_dots(&self, name: String) -> String {
        if self.compose.is_some() { name.replace('.', "-") } else { name }
    }

    /// Adds the label that marks the stack's objects.
    fn labelled(&self, mut labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
        labels.insert(STACK_LABEL.into(), self.name.into());
        labels
    }

    /// Returns a file that a compose file names. `~` is the caller's home folder.
    fn file(&self, path: &str) -> FileName {
        match (path.strip_prefix('~'), self.env.get("HOME")) {
            (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => {
                self.folder.join(format!("{home}{rest}"))
            }
            _ => self.folder.join(path),
        }
    }

    /// Returns the name of the secret that carries a path of the project.
    pub fn secret_for(&self, kind: &str, path: &std::path::Path) -> String {
        let (stack, name) = (self.name, format!("{kind}.{}", path_name(path)));
        format!("{stack}_{}", if stack.len() + name.len() < PAYLOAD_NAME_LENGTH_MAX { name } else { short_hash(&name) })
    }

    /// Makes a path absolute. Relative paths are normalised, and absolute ones stay as written.
    pub fn absolute(&self, path: &str) -> PathBuf {
        if path.starts_with('/') { path.into() } else { self.file(path).full }
    }
}

/// Converts the tree. Problems are added to the report. If there are errors, the returned stack must not be used.
pub fn stack(context: &Context<'_>, tree: &Node, report: &mut Report<'_>) -> Stack {
    let expanded = compose::pre_start::expand(context, tree, report);
    let tree = expanded.as_ref().unwrap_or(tree);
    for entry in report.map("", tree, &keys::TOP) {
        match entry.key.as_str() {
            "version" if context.compose.is_none() => version(&entry.value, report),
            "models" => report.error(entry.place, "models are not supported"),
            _ => {}
        }
    }
    let mut networks = networks::declared(context, tree, report);
    let volumes = volumes::declared(context, tree.get("volumes"), report);
    let (mut payloads, mut names) = payloads::declared(context, tree, report);
    let (mut services, mut builds, mut pulls) = (Vec::new(), Vec::new(), BTreeMap::new());
    let (mut data_paths, mut optional_builds) = (Vec::new(), Vec::new());
    if let Some(node) = tree.get("services") {
        let mut env_files = Vec::new();
        let surroundings = build::Surroundings { services: node, payloads: &payloads, names: &names };
        for entry in report.any_map("services", node) {
            if !is_extension(&entry.key) {
                // Without this error, the service would count as an orphan.
                let has_no_settings = !matches!(entry.value.value, Value::Map(_));
                report.only_if(context.needs(entry) || has_no_settings, |report| {
                    let secrets = (&names, &mut env_files);
                    services.extend(service::service(context, entry, &mut networks, &volumes, secrets, report));
                    builds.extend(build::build(context, entry, &surroundings, report));
                });
            }
        }
        payloads.extend(env_files);
        depend::connect(context, node, &mut services, report);
        if let Some(compose) = context.compose {
            pulls = compose::pulls(context, node, (&mut builds, &mut optional_builds), report);
            let archives;
            (archives, data_paths) = compose::finish(context, compose, node, &mut services, report);
            payloads.extend(archives);
        }
        firewall::read(context, node, &mut services, report);
    } else {
        report.error(tree.place, "no services; expected a mapping of services at the top level");
    }
    payloads::leave_out_build_secrets(context, &mut payloads, &mut names);
    let backup = volume_settings::stack_backup(tree, report);
    let mut without_backup = volume_settings::without_backup(tree, &volumes, &services);
    let unused_volumes = volumes::unused(&volumes, &services);
    let mut volumes = volume_settings::policies(context, tree, &volumes, &services, report);
    let settings = mount_backups::Settings { without_backup: &mut without_backup, policies: &mut volumes };
    let mount_backups = mount_backups::read(context, tree, (&services, &data_paths), settings, report);
    let (name, unused_networks, networks) = (context.name.into(), networks.unused(), networks.used());
    Stack {
        name,
        networks,
        unused_networks,
        unused_volumes,
        payloads,
        source_files: payloads::source_files(context, tree, &names),
        services,
        volumes,
        backup,
        without_backup,
        mount_backups,
        data_paths,
        own_files: Vec::new(),
        builds,
        optional_builds,
        pulls,
        warnings: Vec::new(),
        skipped: Vec::new(),
        unset: Default::default(),
    }
}

/// Checks the version. The Compose Specification ignores it, but a version that never existed is probably a mistake.
fn version(node: &Node, report: &mut Report<'_>) {
    let (Value::Text(text) | Value::Number(text)) = &node.value else {
        report.error(node.place, format!("version is {}; expected a string such as \"3.8\"", node.kind()));
        return;
    };
    let is_known = match text.split_once('.') {
        None => matches!(text.as_str(), "" | "2" | "3"),
        Some((major, minor)) => {
            let last = if major == "3" { 13 } else { 4 };
            matches!(major, "2" | "3") && minor.parse::<u8>().is_ok_and(|minor| minor <= last)
        }
    };
    if !is_known {
        report.error(
            node.place,
            format!("unsupported compose file version \"{text}\"; must be 2 to 2.4, 3 to 3.13, or no version"),
        );
    }
}

/// Reads labels from a mapping or a list. A key without a value gets an empty one.
fn labels(path: &str, node: &Node, report: &mut Report<'_>) -> BTreeMap<String, String> {
    report.pairs(path, node).into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default())).collect()
}
