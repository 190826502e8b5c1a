//! The confined process in which the leader deploys a commit. It reads its order from a socket, and answers there.

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use prost::Message as _;
use rswarm_api::pb::commit_outcome::Outcome;
use rswarm_api::{Wire as _, pb};
use rswarm_client::deploy::{Folder, Lookup, Meaning, Options, meaning};
use rswarm_stack::Pull;
use rswarm_types::follow::{Follow, GitOption, GitSpec};
use rswarm_types::stack::Starting;

use super::deploy::{Builds, Deployment};
use super::{files, up};
use crate::args::build::ProgressFlag;
use crate::args::service_flags::WaitFlags;
use crate::builder::Style;
use crate::client::Client;
use crate::commands::services_of_stack;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::output::note;

pub async fn serve(host: &Host) -> Result<()> {
    let broken = |error: io::Error| Error::Failed(format!("cannot talk to the leader: {error}"));
    let mut leader = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().map_err(broken)?);
    let mut bytes = Vec::new();
    leader.read_to_end(&mut bytes).map_err(broken)?;
    let order = pb::CommitOrder::decode(&bytes[..]).map_err(|error| broken(error.into()))?;
    let result = deploy(host, order).await;
    let outcome = match &result {
        Ok(()) => Outcome::Deployed(pb::Empty {}),
        Err(error) if error.is_passing() => Outcome::Retry(error.to_string()),
        Err(_) => Outcome::Refused(pb::Empty {}),
    };
    leader.write_all(&pb::CommitOutcome { outcome: Some(outcome) }.encode_to_vec()).map_err(broken)?;
    result
}

async fn deploy(host: &Host, order: pb::CommitOrder) -> Result<()> {
    let (client, follow) = (&Client::connect(host).await?, Follow::from_pb(order.follow.unwrap_or_default())?);
    enter(client, Path::new(&order.root), Path::new(&order.folder)).await?;
    let (spec, options) = (&follow.spec, options_of(&follow, order.has_consent));
    let mut folder = Folder {
        files: Vec::new(),
        env_files: spec.env_files.iter().map(PathBuf::from).collect(),
        profiles: spec.profiles.clone(),
        selected: Vec::new(),
        is_strict: spec.flags.contains(&GitOption::Strict),
        env: follow.variables.clone(),
        is_checkout: true,
    };
    // As in --compose-file, a comma separates files.
    let mut paths: Vec<PathBuf> = spec.files.iter().flat_map(|list| list.split(',')).map(PathBuf::from).collect();
    if paths.is_empty() {
        paths = find_files(client, spec, &options, &folder).await?;
    }
    folder.files = files::compose_files(&paths)?;
    let wait = WaitFlags { detach: true, quiet: true, ..WaitFlags::default() };
    let deployment = Deployment {
        builds: if spec.flags.contains(&GitOption::NoBuild) { Builds::None } else { Builds::All },
        is_dry_run: follow.is_dry_run(),
        ..Deployment::new(options, folder, Style::of(&ProgressFlag { progress: None }, wait.quiet)?, wait)
    };
    deployment.run(client).await
}

fn options_of(follow: &Follow, has_consent: bool) -> Options {
    let once = follow.once.clone().unwrap_or_default();
    let mut options = Options {
        stack: follow.stack.clone(),
        rolls_back_on_failure: true,
        is_unattended: !follow.is_asked(),
        lacks_consent: !has_consent,
        inherits_variables: follow.inherits_variables,
        new_variables: once.variables.into_keys().collect(),
        set_with: follow.set_with(),
        // After an interrupted attempt, the branch may have a commit that the user has not seen.
        accept_data: if follow.attempt.is_none() { once.accept_data } else { Vec::new() },
        keep_data: if follow.attempt.is_none() { once.keep_data } else { Vec::new() },
        backup: Some(once.backup).filter(|target| !target.is_empty()),
        data_from: follow.spec.data_from.clone(),
        expires: once.expires,
        // A commit changes only what it names.
        starting: Starting::Keep,
        ..Options::default()
    };
    for flag in &follow.spec.flags {
        match flag {
            GitOption::Compose => options.compose = true,
            GitOption::Prune => options.prune = true,
            GitOption::PullAlways => options.pull = Some(Pull::Always),
            GitOption::PullNever => options.pull = Some(Pull::Never),
            GitOption::ResolveAlways => options.lookup = Some(Lookup::Always),
            GitOption::ResolveChanged => options.lookup = Some(Lookup::Changed),
            GitOption::ResolveNever => options.lookup = Some(Lookup::Never),
            GitOption::NoBuild | GitOption::Strict | GitOption::FilesOfUp => {}
        }
    }
    options
}

/// Makes a checkout this process's whole file system, so that no path or link in it leads to the host.
async fn enter(client: &Client, root: &Path, folder: &Path) -> Result<()> {
    // The leader stores all messages, and users read them after the wait.
    crate::patience::hush();
    // Connect to the daemon now, because `chroot` hides its socket.
    client.read(pb::Empty {}, async |mut c, r| c.get_caller(r).await).await?;
    rswarm_files::change_root(root).map_err(|error| Error::Failed(format!("cannot confine the deploy: {error}")))?;
    std::env::set_current_dir(folder)
        .map_err(|error| Error::Failed(format!("cannot open the folder {}: {error}", folder.display())))
}

/// Chooses the compose files of a checkout for which the user has named none.
async fn find_files(client: &Client, spec: &GitSpec, options: &Options, folder: &Folder) -> Result<Vec<PathBuf>> {
    let mut of_up = Vec::new();
    let meaning = meaning(client.daemon(), options, &services_of_stack(client, &options.stack).await?).await;
    if meaning.map_err(|status| client.explain(status))? == Meaning::Compose {
        of_up = up::files_in(Path::new(""), folder);
    }
    if spec.flags.contains(&GitOption::FilesOfUp) && !of_up.is_empty() {
        return Ok(of_up);
    }
    let names = [&up::FILES[..], &["stack.yml", "stack.yaml"]].concat();
    let file = up::first(Path::new(""), &names)
        .ok_or_else(|| Error::NotFound(format!("the folder has no {}; name a file with -c", names.join(", "))))?;
    for other in of_up.iter().filter(|other| **other != file) {
        note(&format!(
            "warning: {} is ignored, although rswarm up reads it; to choose the files, repeat stack deploy --git with -c for each\n",
            other.display()
        ));
    }
    Ok(vec![file])
}
