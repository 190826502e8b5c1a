//! The `stack` commands.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_api::pb::stack_outcome::{Named, Outcome};
use rswarm_api::{Wire, pb};
use rswarm_client::deploy::{Folder, Options, Prepared};
use rswarm_client::lists::nodes_of;
use rswarm_client::project_files;
use rswarm_stack::{Compose, ComposeFile, Home, Input, StackError};
use rswarm_types::ServiceId;
use rswarm_types::command::Fate;
use rswarm_types::follow::{SET_PREFIX, SetWith};
use rswarm_types::node::Node;
use rswarm_types::payload::PayloadKind;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Task;
use tonic::Status;

use super::data_checks::{ask, can_ask, confirm_left_data, warn_of_covered};
use super::image::credentials;
use super::stack_data;
use super::stack_history::{self, Watch};
use super::{
    access, compose, edge, list_tasks, names_for, names_of, placement, services, services_of_stack, some_nodes,
    stack_diff, stack_git, stack_prepare, stack_source,
};
use crate::args::service_flags::WaitFlags;
use crate::args::stack::{Config, Deploy, Files, Ls, Ps, Rm, Services, Stack};
use crate::builder::{Building, Style};
use crate::client::{Client, reference};
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result, shortened, with_list_of};
use crate::filter::Filters;
use crate::output::{line, note, out};
use crate::patience::waits_for;
use crate::render;
use crate::view::{NodeView, Progress};
use crate::wait::Awaited;

/// Keys of `stack services --filter`.
const SERVICE_FILTERS: [&str; 5] = ["id", "label", "mode", "name", "node"];
/// Interval between checks whether the nodes of the remaining tasks are down.
pub const LOOK_PERIOD: Duration = Duration::from_secs(2);
/// Maximum size of a file in bytes. The parser has its own, lower limit for the text.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of bytes to count beyond [`FILE_BYTES_MAX`], so that the error message can name the size of the file.
/// The limit is necessary because a pipe may never end.
const REST_BYTES_MAX: u64 = 1 << 30;

pub async fn run(client: &Client, command: Stack) -> Result<()> {
    match command {
        Stack::Deploy(mut args) => {
            if let Some(url) = &args.git.git {
                return stack_git::follow(client, &args, url).await;
            }
            if let [root, folder] = &args.git.checkout[..] {
                stack_git::enter(client, root, folder).await?;
                args.wanted.files.is_checkout = true;
                if args.wanted.files.compose_file.is_empty() {
                    args.wanted.files.compose_file = stack_git::find_files(client, &args).await?;
                }
            }
            deploy(client, &args, &compose_files(&args.wanted.files.compose_file)?).await
        }
        Stack::Source(args) => stack_source::source(client, args).await,
        Stack::Edit(args) => stack_source::edit(client, args).await,
        Stack::Sync(args) => stack_git::sync(client, args).await,
        Stack::Unfollow(args) => stack_git::unfollow(client, &args.stack).await,
        Stack::Diff(args) => {
            let building =
                Building { style: Style::of(&args.wanted.progress, false)?, is_trial: true, is_checkout: false };
            let files = compose_files(&args.wanted.files.compose_file)?;
            let options = stack_prepare::options(&args.wanted);
            let prepared = stack_prepare::folder(client, &args.wanted, &files, &options, building).await?;
            match stack_diff::show(client, prepared.change, &prepared.hidden).await? {
                true => Err(Error::Differs),
                false => Ok(()),
            }
        }
        // `commands::run` has already handled this command, which needs no daemon.
        Stack::Config(args) => config(&args),
        Stack::History(args) => stack_history::history(client, args).await,
        Stack::Rollback(args) => stack_history::rollback(client, args).await,
        Stack::Data(args) => stack_data::list(client, &args).await,
        Stack::Backup(args) => stack_data::backup(client, &args).await,
        Stack::Restore(args) => super::stack_restore::restore(client, &args).await,
        Stack::Move(args) => stack_data::move_to(client, &args).await,
        Stack::Run(args) => compose::run_in_stack(client, &args.stack, &args.run).await,
        Stack::Stop(args) => compose::stop(client, &compose::Project::named(&args.stack), &args.stop).await,
        Stack::Start(args) => compose::start(client, &compose::Project::named(&args.stack), &args.start).await,
        Stack::Allow(args) => access::allow(client, &args).await,
        Stack::Ls(args) => ls(client, args).await,
        Stack::Ps(args) => ps(client, args).await,
        Stack::Services(args) => stack_services(client, args).await,
        Stack::Rm(args) => rm(client, args).await,
    }
}

pub fn compose_files(paths: &[PathBuf]) -> Result<Vec<ComposeFile>> {
    paths.iter().map(compose_file).collect()
}

fn compose_file(path: &PathBuf) -> Result<ComposeFile> {
    let failed = |error| Error::Failed(format!("compose file {} cannot be read: {error}", path.display()));
    let here = std::env::current_dir().map_err(failed)?;
    if path.as_os_str() == "-" {
        let bytes = read_all(std::io::stdin().lock()).map_err(failed)?;
        return Ok(ComposeFile { path: path.clone(), dir: here, bytes });
    }
    let bytes = read(path).map_err(failed)?;
    let full = here.join(path);
    Ok(ComposeFile { path: path.clone(), dir: full.parent().map_or(here, Path::to_owned), bytes })
}

pub fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    read_all(std::fs::File::open(path)?)
}

/// Reads a file. If it is too large, the error contains its whole size.
fn read_all(mut file: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.by_ref().take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    match std::io::copy(&mut file.take(REST_BYTES_MAX), &mut std::io::sink())? {
        0 => Ok(bytes),
        rest => {
            let (size, limit) = (FILE_BYTES_MAX + rest, rswarm_stack::FILE_BYTES_MAX);
            let or_more = if rest == REST_BYTES_MAX { " or more" } else { "" };
            Err(std::io::Error::other(format!("it has {size} bytes{or_more}; the limit is {limit}")))
        }
    }
}

/// Passes the compose files to `load`. With `home`, they have Compose's meaning.
pub fn with_files<T>(
    name: &str,
    args: &Files,
    files: &[ComposeFile],
    home: Option<Home>,
    load: impl FnOnce(&Input<'_>) -> std::result::Result<T, Vec<StackError>>,
) -> Result<T> {
    let compose = home.map(|home| Compose { home, look: &project_files::look, pack: &project_files::pack });
    load(&folder(args, files).input(name, compose.as_ref(), &read)).map_err(file_errors)
}

/// Returns a project with the variables of this process. A repository gets only those of `--set`.
pub fn folder(args: &Files, files: &[ComposeFile]) -> Folder {
    let prefix = if args.is_checkout { SET_PREFIX } else { "" };
    // Skip variables that are not valid UTF-8, because `${…}` can only insert text.
    let env = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.to_str()?.strip_prefix(prefix)?.to_owned(), value.into_string().ok()?)))
        .collect_tree();
    Folder {
        files: files.to_vec(),
        env_files: args.env_file.clone(),
        profiles: args.profile.clone(),
        is_strict: args.strict,
        env,
        is_checkout: args.is_checkout,
    }
}

pub fn file_errors(errors: Vec<StackError>) -> Error {
    Error::Several(errors.into_iter().map(|e| Error::Usage(e.to_string())).collect())
}

/// Returns the user's login for the registry of an image.
pub fn login(image: &str) -> std::result::Result<String, Status> {
    credentials(image).map_err(|error| match error {
        Error::Usage(why) => Status::invalid_argument(why),
        other => Status::unknown(other.to_string()),
    })
}

/// Runs `stack config`.
pub fn config(args: &Config) -> Result<()> {
    let is_interpolated = !args.skip_interpolation;
    let home = args.files.compose.then(|| Home { is_here: true, node_name: "this node".into(), ..Home::default() });
    let files = compose_files(&args.files.compose_file)?;
    let project = with_files("stack", &args.files, &files, None, |input| Ok(rswarm_stack::project_name(input)))?;
    let name = project.filter(|name| args.files.compose && !name.is_empty()).unwrap_or_else(|| "stack".to_owned());
    let config = with_files(&name, &args.files, &files, home, |input| rswarm_stack::config(input, is_interpolated))?;
    config.warnings.iter().for_each(|warning| note(&shortened(&format!("{warning}\n"))));
    out(&config.text)
}

pub async fn deploy(client: &Client, args: &Deploy, files: &[ComposeFile]) -> Result<()> {
    let (style, is_checkout) = (Style::of(&args.wanted.progress, args.wait.quiet)?, args.wanted.files.is_checkout);
    let building = Building { style, is_trial: args.dry_run, is_checkout };
    let options = Options {
        is_unattended: args.git.unattended,
        lacks_consent: args.git.without_consent,
        inherits_variables: args.git.inherit_variables,
        new_variables: args.git.new_variable.clone(),
        set_with: if args.git.set_up { SetWith::SetUp } else { SetWith::Sync },
        rolls_back_on_failure: args.rollback_on_failure,
        can_ask: !args.dry_run && can_ask(),
        ..stack_prepare::options(&args.wanted)
    };
    let prepared = stack_prepare::folder(client, &args.wanted, files, &options, building).await?;
    let folders = &args.wanted.project.to_volume;
    if args.dry_run {
        folders.iter().for_each(|path| note(&format!("{} would become a volume\n", path.display())));
        return stack_diff::show(client, prepared.change, &prepared.hidden).await.map(drop);
    }
    let project = files.first().map_or(Path::new("/"), |file| &file.dir);
    let folders: Vec<PathBuf> =
        folders.iter().map(|path| Path::new(".").join(path.strip_prefix(project).unwrap_or(path))).collect();
    let mut wait = args.wait.clone();
    if args.wanted.scope.is_start_enough {
        wait.only_ready = Some(compose::awaited_by(&specs_of(&prepared.change)?));
    }
    send(client, prepared, &folders, &wait).await
}

pub fn specs_of(change: &pb::StackChange) -> Result<Vec<ServiceSpec>> {
    Ok(Wire::from_pb(change.services.iter().filter_map(|s| s.spec.clone()).collect())?)
}

/// Asks the questions of a deploy, turns these folders into volumes, sends it, and waits for its services.
pub async fn send(client: &Client, prepared: Prepared, folders: &[PathBuf], wait: &WaitFlags) -> Result<()> {
    let mut change = prepared.change;
    if let Some(ports) = prepared.public_ports
        && !is_confirmed(&ports.question, "x-rswarm: {port_site: ...}")?
    {
        ports.decline(&mut change);
    }
    ask(&prepared.questions)?;
    let plan = async { Ok(client.read(change.clone(), async |mut c, r| c.plan_stack(r).await).await?.services) };
    let answers = confirm_left_data(plan, &change.accept_data).await?;
    change.accept_data.extend(answers);
    let watch = match change.rolls_back_on_failure {
        true => Some(Watch::prepare(client, &change.name).await?),
        false => None,
    };
    let client = &client.making(change.networks.iter().filter_map(|network| network.spec.as_ref()));
    let specs = specs_of(&change)?;
    let (name, protects) =
        (change.name.clone(), !["", rswarm_types::stack::NO_BACKUP].contains(&change.backup.as_str()));
    for folder in folders {
        // The plan comes first, so that a refused deploy copies no folder.
        client.read(change.clone(), async |mut c, r| c.plan_stack(r).await).await?;
        stack_data::convert(client, &name, folder, wait.quiet).await?;
    }
    let answer = client.change(change, async |mut c, r| c.deploy_stack(r).await).await?;
    answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    let awaited = tell(&answer)?;
    answer.notes.iter().for_each(|text| note(&format!("note: {text}\n")));
    if !answer.unprotected.is_empty() {
        note(&format!(
            "note: these volumes have no backup: {}\n      \
             create a target with rswarm backup-target create, and deploy with --backup TARGET\n",
            answer.unprotected.join(", ")
        ));
    }
    if wait.detach {
        return Ok(());
    }
    let converged = match watch {
        Some(watch) => watch.follow(client, answer.version, &awaited, &specs, wait).await,
        None => edge::converge(client, &awaited, &specs, wait).await,
    };
    warn_of_covered(client, &specs).await;
    // After Ctrl-C, a backup could save a migration halfway.
    if converged? { stack_data::after_deploy(client, &name, &specs, protects, wait).await } else { Ok(()) }
}

fn id_of(named: &Named) -> Result<String> {
    let id: ServiceId = Wire::from_pb(named.id.clone())?;
    Ok(id.to_string())
}

/// Prints what was done, in Docker's words, and returns the services to wait for.
pub fn tell(answer: &pb::StackAnswer) -> Result<Vec<Awaited>> {
    let version = Some(answer.version).filter(|version| *version > 0);
    let mut awaited = Vec::new();
    for outcome in answer.outcomes.iter().filter_map(|o| o.outcome.as_ref()) {
        match outcome {
            Outcome::NetworkCreated(named) => line(&format!("Creating network {}", named.name))?,
            Outcome::ServiceCreated(named) => {
                line(&format!("Creating service {}", named.name))?;
                awaited.push(Awaited { id: id_of(named)?, name: named.name.clone(), version });
            }
            Outcome::ServiceUpdated(named) => {
                let id = id_of(named)?;
                line(&format!("Updating service {} (id: {id})", named.name))?;
                // Also wait for services that did not change, because they may never have started.
                awaited.push(Awaited { id, name: named.name.clone(), version });
            }
            Outcome::ServiceRemoved(named) => line(&format!("Removing service {}", named.name))?,
            Outcome::NetworkRemoved(named) => line(&format!("Removing network {}", named.name))?,
            Outcome::Payload(payload) => {
                let fate = match Wire::from_pb(payload.fate)? {
                    Fate::Created => "Creating",
                    Fate::Updated => "Updating",
                    Fate::Removed => "Removing",
                };
                let kind: PayloadKind = Wire::from_pb(payload.kind)?;
                line(&format!("{fate} {kind} {}", payload.name))?;
            }
        }
    }
    Ok(awaited)
}

async fn ls(client: &Client, args: Ls) -> Result<()> {
    out(&render::stack::listing(&services(client).await?).show(&args.list)?)
}

fn nothing_found(stack: &str) -> Error {
    Error::NotFound(with_list_of("stack", format!("nothing found in stack: {stack}")))
}

pub async fn tasks_of(client: &Client, stack: &str) -> Result<Vec<Task>> {
    let request = pb::ListTasksRequest { stack: stack.to_owned(), ..Default::default() };
    list_tasks(client, request).await
}

async fn ps(client: &Client, args: Ps) -> Result<()> {
    let filters = Filters::parse(&args.tasks.filter, &render::task::FILTERS)?;
    let tasks = tasks_of(client, &args.stack).await?;
    if tasks.is_empty() {
        return Err(nothing_found(&args.stack));
    }
    if args.tasks.explain {
        let request = pb::ListTasksRequest { stack: args.stack, ..Default::default() };
        return placement::explain(client, [request]).await;
    }
    let (nodes, filters) = names_for(client, &tasks, &filters, &render::task::FILTERS).await?;
    let shown = render::task::Shown::new(&args.tasks, &nodes);
    out(&render::task::listing(tasks, &filters, shown)?.show(&args.tasks.list)?)
}

async fn stack_services(client: &Client, args: Services) -> Result<()> {
    let filters = Filters::parse(&args.filter, &SERVICE_FILTERS)?;
    let mut all = services_of_stack(client, &args.stack).await?;
    if all.is_empty() {
        return Err(nothing_found(&args.stack));
    }
    if args.filter.iter().any(|filter| filter.starts_with("node=")) {
        let tasks = tasks_of(client, &args.stack).await?;
        let nodes = names_of(client, &tasks).await?;
        all.retain(|view| {
            tasks.iter().filter(|task| task.service == view.service.id && task.is_live()).any(|task| {
                let id = task.node.map(|id| id.to_string()).unwrap_or_default();
                let name = task.node.and_then(|id| nodes.get(&id)).cloned().unwrap_or_default();
                filters.any("node", |value| !id.is_empty() && (id.starts_with(value) || name == value))
            })
        });
    }
    out(&render::service::listing(all, &filters)?.show(&args.list)?)
}

/// As in Docker, it is not an error to remove a stack that does not exist.
fn note_nothing(stack: &str) {
    note(&format!("Nothing found in stack: {stack}\n"));
}

pub async fn rm(client: &Client, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    for stack in &args.stacks {
        match client.change(reference(stack), async |mut c, r| c.remove_stack(r).await).await {
            Ok(answer) if answer.outcomes.is_empty() => note_nothing(stack),
            Ok(answer) => {
                tell(&answer)?;
                if !args.detach {
                    gone(client, &answer.outcomes).await?;
                }
            }
            Err(Error::NotFound(_)) if args.forget => {}
            Err(Error::NotFound(_)) => note_nothing(stack),
            Err(error) => failed.push(error),
        }
        if args.forget {
            failed.extend(stack_data::forget(client, stack).await.err());
        }
    }
    Error::gather(failed)
}

/// Waits until the removed services are gone, which means that their tasks have stopped.
pub async fn gone(client: &Client, outcomes: &[pb::StackOutcome]) -> Result<()> {
    for outcome in outcomes {
        let Some(Outcome::ServiceRemoved(named)) = &outcome.outcome else { continue };
        let id = id_of(named)?;
        let mut tasks = Vec::new();
        'watch: loop {
            let mut watcher = match client.watch_service(&id).await {
                Ok(watcher) => watcher,
                Err(Error::NotFound(_)) => break,
                Err(error) => return Err(error),
            };
            waits_for(format!("the tasks of {} stop", named.name));
            loop {
                match tokio::time::timeout(LOOK_PERIOD, watcher.message()).await {
                    Ok(Ok(Some(message))) if message.removed => break 'watch,
                    Ok(Ok(Some(message))) => tasks = Progress::read(message)?.tasks,
                    // The manager has stopped or lost its leader. Continue with another one.
                    Ok(_) => break,
                    Err(_) => {
                        let nodes = some_nodes(client, nodes_of(&tasks)).await.unwrap_or_default();
                        if let Some(away) = only_on_lost_nodes(&tasks, &nodes) {
                            note(&format!("tasks of {} on {away} will stop when the node is back\n", named.name));
                            break 'watch;
                        }
                    }
                }
            }
        }
    }
    Ok(())
}

/// Returns the names of the tasks' nodes if all of these nodes are down.
pub fn only_on_lost_nodes(tasks: &[Task], nodes: &[NodeView]) -> Option<String> {
    let node_of = |task: &Task| nodes.iter().map(|view| &view.node).find(|node| Some(node.id) == task.node);
    let lost: Option<BTreeSet<String>> =
        tasks.iter().map(|task| node_of(task).filter(|node| node.is_lost()).map(Node::display_name)).collect();
    lost.filter(|names| !names.is_empty()).map(|names| names.into_iter().collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;
    use rswarm_types::node::{NodeDescription, NodeState, NodeStatus};

    use super::*;

    #[test]
    fn a_file_that_is_too_large_is_refused_with_its_own_size() {
        assert_eq!(read_all(std::io::repeat(b' ').take(FILE_BYTES_MAX)).unwrap().len() as u64, FILE_BYTES_MAX);
        let error = read_all(std::io::repeat(b' ').take(40_000_000)).unwrap_err();
        assert_eq!(error.to_string(), "it has 40000000 bytes; the limit is 4194304");
    }

    #[test]
    fn a_removal_does_not_wait_for_nodes_that_are_down() {
        let node = |id, state| {
            let description = NodeDescription { hostname: format!("w{id}"), ..Default::default() };
            let status = NodeStatus { state, ..Default::default() };
            NodeView { node: Node { id: NodeId(id), description, status, ..Default::default() }, ..Default::default() }
        };
        let nodes = [node(1, NodeState::Down), node(2, NodeState::Ready)];
        let on = |ids: &[u128]| {
            let task = |id: &u128| Task { node: Some(NodeId(*id)), ..Default::default() };
            only_on_lost_nodes(&ids.iter().map(task).collect::<Vec<_>>(), &nodes)
        };
        assert_eq!((on(&[1, 1]), on(&[1, 2]), on(&[])), (Some("w1".into()), None, None));
    }
}
