//! The commands `up` and `down`: finds a project as Compose does, and deploys or removes its stack.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rswarm_client::deploy::Folder;
use rswarm_client::lists::nodes_of;
use rswarm_stack::ComposeFile;
use rswarm_types::edge::domain::{self, Tls};
use rswarm_types::spec::{PortConfig, PublishMode};
use rswarm_types::stack::Starting;

use super::deploy::{Builds, Deployment};
use crate::args::service_flags::WaitFlags;
use crate::args::stack::Files;
use crate::args::up::{Down, Project, Up};
use crate::client::Client;
use crate::commands::{compose, services_of_stack, some_nodes};
use crate::errors::{Error, Result};
use crate::output::{line, note};

/// Names of a project's file and of its override file, in Compose's order.
pub const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];
/// Maximum number of nodes and of addresses that are printed for a service.
const SHOWN_MAX: usize = 12;

pub async fn up(client: &Client, args: Up) -> Result<()> {
    args.later.refuse()?;
    let project = compose::Project::open(&args.project, &args.deploy.services)?;
    let timeout = crate::wait::compose_limit(args.wait_timeout);
    let wait = WaitFlags { detach: args.no_wait, quiet: args.quiet, timeout, only_ready: None };
    let flags = &args.deploy;
    let is_whole = flags.services.is_empty() && flags.scale.is_empty() && !flags.no_recreate;
    let mut deployment = project.deployment(flags, &args.progress, wait)?;
    deployment.options.selection.take_if(|_| is_whole);
    if args.no_start {
        deployment.options.starting = Starting::None;
    }
    if deployment.builds == Builds::Missing {
        deployment.builds = Builds::All;
    }
    compose::deploy(client, &project, flags, Deployment { is_dry_run: args.dry_run, ..deployment }).await?;
    if args.dry_run || args.no_wait { Ok(()) } else { addresses(client, &project.name).await }
}

pub async fn down(client: &Client, mut args: Down) -> Result<()> {
    let flags = &mut args.flags;
    let needs_files = flags.volumes || flags.rmi.is_some();
    let project = match &args.project.project_name {
        Some(name) if !needs_files => compose::Project::named(name),
        _ => compose::Project::open_or_named(&args.project, &flags.services, needs_files)?,
    };
    flags.remove_orphans = true;
    compose::down(client, &project, flags).await
}

/// Returns the project's name, the flags for reading its files, and those files.
pub fn open(args: &Project) -> Result<(String, Files, Vec<ComposeFile>)> {
    let absolute = |path: &Path| {
        path.canonicalize().map_err(|error| Error::Failed(format!("cannot open {}: {error}", path.display())))
    };
    let (mut env_file, profile) = (args.env_file.clone(), args.profile.clone());
    if let Some(list) = std::env::var("COMPOSE_ENV_FILES").ok().filter(|list| env_file.is_empty() && !list.is_empty()) {
        env_file = list.split(',').map(PathBuf::from).collect();
    }
    let mut flags = Files { compose_file: args.file.clone(), env_file, profile, strict: false, compose: true };
    let (here, given) = (absolute(Path::new("."))?, args.project_directory.as_deref().map(absolute).transpose()?);
    if flags.compose_file.is_empty() {
        let start = given.as_ref().unwrap_or(&here);
        let project = start.ancestors().find(|dir| FILES.iter().any(|name| dir.join(name).exists()));
        let variables = super::folder(&flags, &[]);
        let dir = if variable(&variables, start, "COMPOSE_FILE").is_some() { start } else { project.unwrap_or(start) };
        let paths = files_in(dir, &variables);
        if paths.is_empty() {
            return Err(Error::NotFound(format!(
                "no {} in {} or above it; name a file with -f",
                FILES.join(", "),
                start.display()
            )));
        }
        flags.compose_file = paths.iter().map(|path| path.strip_prefix(&here).unwrap_or(path).to_owned()).collect();
    }
    let mut files = super::compose_files(&flags.compose_file)?;
    if let Some(first) = files.first_mut() {
        first.dir = given.map_or_else(|| absolute(&first.dir), Ok)?;
    }
    let name = super::with_files("stack", &flags, &files, None, |input| {
        match args.project_name.clone().or_else(|| rswarm_stack::project_name(input)) {
            Some(name) => Ok(name),
            None => rswarm_stack::config(input, false).map(|_| String::new()),
        }
    })?;
    match rswarm_types::validate::stack_name(&name) {
        Some(violation) => Err(Error::Usage(format!("{violation}; name the project with -p"))),
        None => Ok((name, flags, files)),
    }
}

fn variable(project: &Folder, dir: &Path, name: &str) -> Option<String> {
    rswarm_stack::variable(&project.input("", None, &super::read), dir, name)
}

/// Returns the files that Compose reads in a folder: those of `COMPOSE_FILE`, or else the usual file and its override.
pub fn files_in(dir: &Path, project: &Folder) -> Vec<PathBuf> {
    if let Some(list) = variable(project, dir, "COMPOSE_FILE") {
        let separator = variable(project, dir, "COMPOSE_PATH_SEPARATOR");
        return list.split(separator.as_deref().unwrap_or(":")).map(|name| dir.join(name)).collect();
    }
    let Some(main) = first(dir, &FILES) else { return Vec::new() };
    [main].into_iter().chain(first(dir, &OVERRIDES)).collect()
}

pub fn first(dir: &Path, names: &[&str]) -> Option<PathBuf> {
    let mut found = names.iter().filter(|name| dir.join(name).exists());
    let name = found.next()?;
    found.for_each(|other| note(&format!("warning: {other} is ignored, because {name} exists\n")));
    Some(dir.join(name))
}

/// Returns whether `name:` or a variable names the project.
pub fn is_named_in_files(flags: &Files, files: &[ComposeFile]) -> Result<bool> {
    super::with_files("stack", flags, files, None, |input| Ok(rswarm_stack::names_project(input)))
}

/// Prints the nodes and the addresses of each service that runs.
async fn addresses(client: &Client, name: &str) -> Result<()> {
    let (mut services, mut tasks) = tokio::try_join!(services_of_stack(client, name), super::tasks_of(client, name))?;
    tasks.retain(|task| task.is_live() && task.has_run());
    services.sort_by(|a, b| a.service.spec.name.cmp(&b.service.spec.name));
    let nodes = some_nodes(client, nodes_of(&tasks)).await?;
    for service in services.iter().map(|view| &view.service).filter(|service| !service.spec.is_one_off()) {
        let (mut names, mut all) = (BTreeSet::new(), BTreeSet::new());
        for task in tasks.iter().filter(|task| task.service == service.id).take(SHOWN_MAX) {
            let Some(node) = nodes.iter().map(|view| &view.node).find(|node| Some(node.id) == task.node) else {
                continue;
            };
            let of_mesh = service.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
            let shown = |port: &PortConfig| {
                Some(format!(
                    "{}/{}",
                    SocketAddr::new(port.address.or(node.status.address)?, port.published),
                    port.protocol
                ))
            };
            all.extend(of_mesh.chain(&task.status.host_ports).take(SHOWN_MAX).filter_map(shown));
            names.insert(node.display_name());
        }
        for one in domain::of_labels(&service.spec.labels) {
            all.insert(format!("{}://{one}", if one.tls == Tls::Off { "http" } else { "https" }));
        }
        let [names, all] = [names, all].map(|texts| Vec::from_iter(texts).join(", "));
        let state = if service.is_stopped() {
            "is stopped".to_owned()
        } else if names.is_empty() {
            if service.spec.mode.is_job() { "is a job" } else { "has no running task" }.to_owned()
        } else {
            format!("runs on {names}")
        };
        line(&format!("{} {state}{}{all}", service.spec.name, if all.is_empty() { "" } else { ": " }))?;
        if !service.ports.is_empty() {
            let reach = crate::commands::service_named(client, &service.id.to_string()).await?.reach;
            reach.iter().for_each(|text| note(&format!("  {text}\n")));
        }
    }
    Ok(())
}
