//! The commands `up` and `down`: finds a project as Compose does, and deploys or removes its stack.

use std::path::{Path, PathBuf};

use rswarm_client::deploy::Folder;
use rswarm_types::stack::Starting;

use super::deploy::{Builds, Deployment};
use crate::args::service_flags::WaitFlags;
use crate::args::stack::Files;
use crate::args::up::{Down, Project, Up};
use crate::client::Client;
use crate::commands::compose;
use crate::errors::{Error, Result};
use crate::output::note;
use crate::wait::{UP_WATCHES, Until};

/// Names of a project's file and of its override file, in Compose's order.
pub const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

pub async fn up(client: &Client, args: Up) -> Result<()> {
    args.later.refuse()?;
    let project = compose::Project::open(&args.project, &args.deploy.services)?;
    let timeout = crate::wait::compose_limit(args.wait_timeout);
    let until = Until::Settled(UP_WATCHES, Vec::new());
    let wait = WaitFlags { detach: args.no_wait, quiet: args.quiet, timeout, until, ..WaitFlags::default() };
    let flags = &args.deploy;
    let is_whole = flags.services.is_empty() && flags.scale.is_empty() && !flags.no_recreate;
    let mut deployment = project.deployment(flags, &args.progress, wait)?;
    deployment.options.prune = project.removes_orphans(flags.remove_orphans);
    // A selection keeps the services of other profiles, which the variable for orphans does not mean.
    let is_whole = is_whole && deployment.options.prune == flags.remove_orphans;
    deployment.options.selection.take_if(|_| is_whole);
    if args.no_start {
        deployment.options.starting = Starting::None;
    }
    if deployment.builds == Builds::Missing {
        deployment.builds = Builds::All;
    }
    // The summary at a terminal has the addresses.
    let prints_addresses = !args.dry_run && !args.no_wait && !super::summary::is_wanted(&deployment.wait);
    compose::deploy(client, &project, flags, Deployment { is_dry_run: args.dry_run, ..deployment }).await?;
    if args.no_start && !args.dry_run && !args.no_wait {
        compose::until_created(client, &project, flags).await?;
    }
    if prints_addresses { super::addresses::print(client, &project.name).await } else { Ok(()) }
}

pub async fn down(client: &Client, mut args: Down) -> Result<()> {
    let flags = &mut args.flags;
    let project = match &args.project.project_name {
        Some(name) if !flags.volumes && flags.rmi.is_none() => compose::Project::named(name),
        _ => compose::Project::running(&args.project, &flags.services)?,
    };
    flags.remove_orphans = true;
    compose::down(client, &project, flags).await
}

/// Returns the project's name, and its files with the environment in which they are read.
pub fn open(args: &Project) -> Result<(String, Folder)> {
    let absolute = |path: &Path| {
        path.canonicalize().map_err(|error| Error::Failed(format!("cannot open {}: {error}", path.display())))
    };
    let (mut env_file, profile) = (args.env_file.clone(), args.profile.clone());
    if let Some(list) = std::env::var("COMPOSE_ENV_FILES").ok().filter(|list| env_file.is_empty() && !list.is_empty()) {
        env_file = list.split(',').map(PathBuf::from).collect();
    }
    let mut folder =
        super::folder(&Files { compose_file: Vec::new(), env_file, profile, strict: false, compose: true }, &[]);
    if args.compatibility {
        folder.env.insert(rswarm_stack::COMPATIBILITY.into(), "true".into());
    }
    let (here, given) = (absolute(Path::new("."))?, args.project_directory.as_deref().map(absolute).transpose()?);
    let start = given.as_ref().unwrap_or(&here);
    let paths = if args.file.is_empty() { find_files(start, &here, &folder)? } else { args.file.clone() };
    folder.files = super::compose_files(&paths)?;
    if let Some(first) = folder.files.first_mut() {
        first.dir = given.clone().map_or_else(|| absolute(&first.dir), Ok)?;
        // As in Compose, the `.env` where the search for the files began comes before that of the project.
        if args.file.is_empty() && folder.env_files.is_empty() && first.dir != *start {
            folder.env = rswarm_stack::variables(&folder.input("", None, &super::read), start);
        }
    }
    let name = super::with_files("stack", &folder, None, |input| {
        match args.project_name.clone().or_else(|| rswarm_stack::project_name(input)) {
            Some(name) => Ok(name),
            None => rswarm_stack::config(input, false).map(|_| String::new()),
        }
    })?;
    match rswarm_types::validate::stack_name(&name) {
        Some(violation) => Err(Error::Usage(format!("{violation}; name the project with -p"))),
        None => Ok((name, folder)),
    }
}

/// Returns the compose files in `start` or above it. Their paths begin at `here` if they are inside it.
fn find_files(start: &Path, here: &Path, folder: &Folder) -> Result<Vec<PathBuf>> {
    let project = start.ancestors().find(|dir| FILES.iter().any(|name| dir.join(name).exists()));
    let dir = if variable(folder, start, "COMPOSE_FILE").is_some() { start } else { project.unwrap_or(start) };
    let paths = files_in(dir, folder);
    if paths.is_empty() {
        let (names, start) = (FILES.join(", "), start.display());
        return Err(Error::NotFound(format!("no {names} in {start} or above it; name a file with -f")));
    }
    Ok(paths.iter().map(|path| path.strip_prefix(here).unwrap_or(path).to_owned()).collect())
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
