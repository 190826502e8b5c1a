//! The names in a project's files, for commands that need no specs.

use rswarm_types::spec::{HOOK_LABEL, built_image_names, owner_of_hook};

use crate::convert::compose::pre_start;
use crate::report::{Report, is_extension};
use crate::tree::{Entry, Node};
use crate::{Input, StackError, project};

/// The services of all profiles, in the order of the files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    pub services: Vec<OutlinedService>,
    pub volumes: Vec<OutlinedVolume>,
    /// The keys of the networks.
    pub networks: Vec<String>,
    pub models: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutlinedVolume {
    pub key: String,
    /// The name in the cluster.
    pub name: String,
    pub is_external: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutlinedService {
    pub key: String,
    /// The name in the cluster.
    pub name: String,
    pub profiles: Vec<String>,
    /// The service has no profile, or one that is enabled.
    pub is_enabled: bool,
    /// Empty if the files name none.
    pub image: String,
    pub has_build: bool,
    /// The names of the image that a service without `image` builds.
    pub built_names: [String; 2],
    pub pull_policy: String,
    /// The key of the service whose `pre_start` this job runs.
    pub hook_owner: Option<String>,
    /// `attach: false` hides the service's logs in `up`.
    pub is_attached: bool,
    /// The files set the monitor period of updates.
    pub has_monitor: bool,
}

/// Reads the outline of a project.
///
/// # Errors
/// Returns the errors in the syntax and in the variables of the files.
pub fn outline(input: &Input<'_>) -> Result<Outline, Vec<StackError>> {
    let mut report = Report::new(input.read, false);
    let Some(mut project) = project::load(input, true, &mut report) else { return Err(report.into_errors()) };
    let mut expanded = None;
    // The errors in hooks concern only the commands that convert the files.
    report.apart(|report| expanded = pre_start::expand(&project.context(input), &project.tree, report));
    project.tree = expanded.unwrap_or(project.tree);
    let tree = project.tree.clone();
    let skipped = project::choose_profiles(&mut project, input.profiles, &mut report);
    let section = |key: &str| tree.get(key).map_or(&[][..], Node::entries).iter().filter(|it| !is_extension(&it.key));
    let text = |entry: &Entry, key: &str| entry.value.get(key).and_then(Node::scalar).unwrap_or_default().to_owned();
    let is_off =
        |entry: &Entry, key: &str| entry.value.get(key).map(|node| node.value == crate::tree::Value::Bool(false));
    let service = |entry: &Entry| OutlinedService {
        key: entry.key.clone(),
        name: project.context(input).service_name(&entry.key),
        profiles: (entry.value.get("profiles").map_or(&[][..], Node::items).iter())
            .filter_map(|item| Some(item.scalar()?.to_owned()))
            .collect(),
        is_enabled: !skipped.contains(&entry.key),
        image: text(entry, "image"),
        has_build: entry.value.get("build").is_some(),
        pull_policy: text(entry, "pull_policy"),
        hook_owner: (entry.value.get("labels").and_then(|labels| labels.get(HOOK_LABEL)))
            .and_then(|_| Some(owner_of_hook(&entry.key)?.to_owned())),
        built_names: built_image_names(input.name, &entry.key),
        is_attached: is_off(entry, "attach") != Some(true),
        has_monitor: ["deploy", "update_config", "monitor"]
            .iter()
            .try_fold(&entry.value, |node, key| node.get(key))
            .is_some(),
    };
    let volume = |entry: &Entry| {
        let (key, is_external) = (entry.key.clone(), is_off(entry, "external") == Some(false));
        let named = |node: &Node| Some(node.get("name")?.scalar()?.to_owned());
        let given = named(&entry.value).or_else(|| named(entry.value.get("external")?));
        let name = given.unwrap_or_else(|| if is_external { key.clone() } else { format!("{}_{key}", input.name) });
        OutlinedVolume { key, name, is_external }
    };
    let outline = Outline {
        services: section("services").map(service).collect(),
        volumes: section("volumes").map(volume).collect(),
        networks: section("networks").map(|entry| entry.key.clone()).collect(),
        models: section("models").filter_map(|entry| Some(entry.value.get("model")?.scalar()?.to_owned())).collect(),
    };
    report.into_warnings().map(|_| outline)
}
