//! Converts the `build:` section of a service.

use std::collections::BTreeMap;

use rswarm_types::command::NewPayload;
use rswarm_types::parse::ImageName;
use rswarm_types::payload::{Content, PayloadKind};
use rswarm_types::spec::{HostEntry, Ulimit, built_image_names};
use rswarm_types::units::Bytes;
use rswarm_types::validate;

use super::payloads::Names;
use super::{Context, container, labels};
use crate::StackError;
use crate::folder::is_remote_context;
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

/// Prefix of a context that is the image of another service.
pub const SERVICE_CONTEXT: &str = "service:";

const KEYS: [&str; 25] = [
    "additional_contexts",
    "args",
    "cache_from",
    "cache_to",
    "context",
    "dockerfile",
    "dockerfile_inline",
    "entitlements",
    "extra_hosts",
    "isolation",
    "labels",
    "network",
    "no_cache",
    "no_cache_filter",
    "platforms",
    "privileged",
    "provenance",
    "pull",
    "sbom",
    "secrets",
    "shm_size",
    "ssh",
    "tags",
    "target",
    "ulimits",
];

/// How the image of a service is built. Empty texts and zero mean the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// The service's name in the cluster.
    pub service: String,
    /// The image's name, as in the service's spec.
    pub image: String,
    /// The file names the image, so the service can also be deployed without a build.
    pub has_own_image: bool,
    /// Errors in the section of a service that names its image. They matter only if the image is built.
    pub errors: Vec<StackError>,
    /// An absolute path or a URL.
    pub context: String,
    /// A path that starts at the context, unless it is absolute.
    pub dockerfile: String,
    pub dockerfile_inline: Option<String>,
    /// Named contexts: absolute paths, URLs, `docker-image://IMAGE`, or [`SERVICE_CONTEXT`] with the `service` of
    /// another build.
    pub contexts: BTreeMap<String, String>,
    pub args: BTreeMap<String, String>,
    pub target: String,
    pub labels: BTreeMap<String, String>,
    /// Further names for the image.
    pub tags: Vec<String>,
    pub platform: String,
    /// Secrets by their id in the Dockerfile.
    pub secrets: BTreeMap<String, Content>,
    /// The sockets of ssh agents by id. `None` means the user's own agent.
    pub ssh: BTreeMap<String, Option<String>>,
    pub network: String,
    pub extra_hosts: Vec<HostEntry>,
    pub entitlements: Vec<String>,
    pub no_cache: bool,
    /// The stages that ignore the cache.
    pub no_cache_stages: Vec<String>,
    pub pull: bool,
    pub cache_from: Vec<String>,
    pub cache_to: Vec<String>,
    pub shm_size: Bytes,
    pub ulimits: Vec<Ulimit>,
}

/// The parts of the stack that a `build:` section can refer to.
pub struct Surroundings<'a> {
    pub services: &'a Node,
    pub payloads: &'a [NewPayload],
    pub names: &'a Names,
}

/// Returns the name of a built image if its service does not name it: Compose's, or else STACK_SERVICE in lower case.
pub fn default_image(context: &Context<'_>, service: &str) -> String {
    let [of_project, of_stack] = built_image_names(context.name, service);
    if context.compose.is_some() { of_project } else { of_stack }
}

/// Converts the section of a service, if it has one.
pub fn build(
    context: &Context<'_>,
    service: &Entry,
    stack: &Surroundings<'_>,
    report: &mut Report<'_>,
) -> Option<Build> {
    let node = service.value.get("build")?;
    let path = format!("services.{}.build", service.key);
    let own = |key: &str| service.value.get(key).and_then(Node::scalar).map(str::to_owned);
    let mut build = Build {
        service: context.service_name(&service.key),
        image: own("image").unwrap_or_else(|| default_image(context, &service.key)),
        has_own_image: own("image").is_some(),
        context: source(context, "."),
        platform: own("platform").unwrap_or_default(),
        ..Build::default()
    };
    let has_own_image = build.has_own_image;
    let mut read = |report: &mut Report<'_>| {
        if ImageName::of(&build.image).digest.is_some() {
            report.error(node.place, format!("{path}: the name of a built image cannot contain a digest"));
        }
        if let Value::Text(text) = &node.value {
            build.context = source(context, text);
            return;
        }
        for entry in report.map(&path, node, &KEYS) {
            key(context, &format!("{path}.{}", entry.key), entry, stack, &mut build, report);
        }
        if node.get("dockerfile").is_some() && node.get("dockerfile_inline").is_some() {
            report.error(node.place, format!("{path} has both dockerfile and dockerfile_inline; remove one"));
        }
    };
    let errors = if has_own_image {
        report.apart(read)
    } else {
        read(report);
        Vec::new()
    };
    let other_names = built_image_names(context.name, &service.key).into_iter().filter(|name| *name != build.image);
    let older_name = other_names.filter(|_| context.compose.is_some() && !has_own_image);
    Some(Build { errors, tags: build.tags.iter().cloned().chain(older_name).collect(), ..build })
}

/// Returns a context with its path made absolute.
fn source(context: &Context<'_>, text: &str) -> String {
    if is_remote_context(text) { text.to_owned() } else { context.absolute(text).display().to_string() }
}

/// Reads `args`. An argument without a value takes it from the environment, and is left out if it is not set there.
pub fn args(context: &Context<'_>, path: &str, node: &Node, report: &mut Report<'_>) -> BTreeMap<String, String> {
    let pairs = report.pairs(path, node).into_iter();
    pairs
        .filter_map(|pair| pair.value.or_else(|| context.env.get(&pair.key).cloned()).map(|it| (pair.key, it)))
        .collect()
}

fn key(
    context: &Context<'_>,
    path: &str,
    entry: &Entry,
    stack: &Surroundings<'_>,
    build: &mut Build,
    report: &mut Report<'_>,
) {
    let node = &entry.value;
    let texts =
        |report: &mut Report<'_>| report.texts(path, node).into_iter().map(|(_, text)| text).collect::<Vec<_>>();
    match entry.key.as_str() {
        "context" => build.context = source(context, &report.text(path, node).unwrap_or_default()),
        "dockerfile" => build.dockerfile = report.text(path, node).unwrap_or_default(),
        "dockerfile_inline" => build.dockerfile_inline = report.text(path, node),
        "additional_contexts" => build.contexts = contexts(context, path, node, stack.services, report),
        "args" => build.args = args(context, path, node, report),
        "target" => build.target = report.text(path, node).unwrap_or_default(),
        "labels" => build.labels = labels(path, node, report),
        "tags" => {
            build.tags = texts(report);
            for violation in build.tags.iter().filter_map(|tag| validate::image_reference(tag)) {
                report.violation(path, node.place, &violation);
            }
        }
        "platforms" => match &texts(report)[..] {
            [] => {}
            [platform] => build.platform.clone_from(platform),
            _ => report.error(node.place, format!("{path}: an image for several platforms is not supported; name one")),
        },
        "secrets" => {
            build.secrets =
                report.list(path, node).iter().filter_map(|item| secret(path, item, stack, report)).collect();
        }
        "ssh" => {
            for pair in report.pairs(path, node) {
                let socket = pair.value.filter(|socket| !socket.is_empty());
                build.ssh.insert(pair.key, socket.map(|socket| context.absolute(&socket).display().to_string()));
            }
        }
        "network" => build.network = report.text(path, node).unwrap_or_default(),
        "extra_hosts" => build.extra_hosts = container::hosts(path, node, report),
        "entitlements" => build.entitlements = texts(report),
        "no_cache" => build.no_cache = report.boolean(path, node).unwrap_or_default(),
        "no_cache_filter" => {
            build.no_cache_stages = report.one_or_more(path, node).into_iter().map(|(_, stage)| stage).collect();
        }
        "pull" => build.pull = report.boolean(path, node).unwrap_or_default(),
        "cache_from" => build.cache_from = texts(report),
        "cache_to" => build.cache_to = texts(report),
        "shm_size" => build.shm_size = report.bytes(path, node).unwrap_or_default(),
        "ulimits" => build.ulimits = container::ulimits(path, node, report),
        "privileged" | "provenance" | "sbom" if node.value == Value::Bool(false) => {}
        "isolation" if node.scalar() == Some("default") => {}
        other if KEYS.contains(&other) => report.error(entry.place, format!("{path} is not supported")),
        _ => {}
    }
}

fn contexts(
    context: &Context<'_>,
    path: &str,
    node: &Node,
    services: &Node,
    report: &mut Report<'_>,
) -> BTreeMap<String, String> {
    let mut contexts = BTreeMap::new();
    for pair in report.pairs(path, node) {
        let (path, text) = (format!("{path}.{}", pair.key), pair.value.unwrap_or_default());
        match text.strip_prefix(SERVICE_CONTEXT) {
            None if text.is_empty() => report.error(pair.place, format!("{path} has no value")),
            None => drop(contexts.insert(pair.key, source(context, &text))),
            Some(name) if services.get(name).is_some_and(|service| service.get("build").is_some()) => {
                contexts.insert(pair.key, format!("{SERVICE_CONTEXT}{}", context.service_name(name)));
            }
            Some(name) => {
                report.error(pair.place, format!("{path}: no enabled service \"{name}\" has a build section"))
            }
        }
    }
    contexts
}

/// Reads an item of `secrets`, and returns the secret's id in the Dockerfile with its content.
fn secret(path: &str, item: &Node, stack: &Surroundings<'_>, report: &mut Report<'_>) -> Option<(String, Content)> {
    let is_long = matches!(item.value, Value::Map(_));
    if is_long {
        for entry in report.map(path, item, &["source", "target", "uid", "gid", "mode"]) {
            if matches!(entry.key.as_str(), "uid" | "gid" | "mode") {
                // As with Docker, the Dockerfile's `--mount` sets the owner and the mode.
                report.ignore(&format!("{path}.{}", entry.key), entry.place);
            }
        }
    }
    let Some(source) = (if is_long { item.get("source") } else { Some(item) }) else {
        report.error(item.place, format!("{path}: an item has no source"));
        return None;
    };
    let key = report.text(path, source)?;
    let name = stack.names.get(&(PayloadKind::Secret, key.clone()));
    let is_it = |new: &&NewPayload| new.spec.kind == PayloadKind::Secret && Some(&new.spec.name) == name;
    let Some(new) = stack.payloads.iter().find(is_it) else {
        let advice = "declare it under the top-level secrets with file, environment or content";
        let problem = if name.is_some() { "a build cannot read the external secret" } else { "undefined secret" };
        report.error(source.place, format!("{path}: {problem} \"{key}\"; {advice}"));
        return None;
    };
    Some((item.get("target").and_then(|target| report.text(path, target)).unwrap_or(key), new.content.clone()))
}
