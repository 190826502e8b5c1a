//! Commands for containers, such as `run`, `stop` and `logs`.

pub(super) mod copy;
pub(super) mod enter;
pub(super) mod forward;
pub(super) mod inspect_running;

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use rswarm_api::pb::AttachOrder;
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Reason, Wire, pb};
use rswarm_client::CALLS_AT_ONCE;
use rswarm_types::log::details_text;
use rswarm_types::parse::parse_publish;
use rswarm_types::session::LogLine;
use rswarm_types::spec::{MountKind, PortConfig, PublishMode};
use rswarm_types::standalone::{RestartRule, Standalone};
use rswarm_types::task::Task;
use tonic::Streaming;

use super::volume::cluster_volume;
use super::{image, names, service_named};
use crate::args::container::{Kill, Logs, Names, Rm, Run, Start, Stop};
use crate::client::{Client, is_missing, reference};
use crate::docker_json;
use crate::enter::{
    AttachEnd, AttachOptions, ContainerCall, Hidden, Keys, Signals, attach_terminal, check_terminal, result, window,
};
use crate::errors::{Error, Result};
use crate::files;
use crate::human::log_time;
use crate::json::Json;
use crate::logs::{moment, tail};
use crate::output::{line, note, write};
use crate::patience::hush;
use crate::specs::{self, Pull, RunSpec, Surroundings, not_run};

/// Commands to suggest if the user gives the name of a service instead of a container. See [`not_here`].
const START: &str = "rswarm service scale NAME=1";
const STOP: &str = "rswarm service scale NAME=0";
pub(super) const TASKS: &str = "rswarm service ps NAME";
/// Maximum time to ask managers about a name that this node does not know. After that, the error has no suggestion.
const LOOK_PATIENCE: Duration = Duration::from_secs(1);

pub async fn run(client: &Client, args: Run) -> Result<()> {
    match run_new(client, &args).await {
        Err(Error::OutputClosed) => Err(Error::OutputClosed),
        done => done.map_err(not_run),
    }
}

async fn run_new(client: &Client, args: &Run) -> Result<()> {
    let around = Surroundings { env: &|name| std::env::var(name).ok(), read: &files::read_text };
    let mut run = specs::run_spec(args, &around)?;
    make_absolute(&mut run)?;
    let mut id_file = args.host.cidfile.as_deref().map(IdFile::create).transpose()?;
    let has_input = args.interactive && !args.detach;
    check_terminal(has_input, args.tty)?;
    args.platform.check(client).await?;
    let options = AttachOptions {
        has_input,
        keys: Keys::read(args.detach_keys.as_deref())?,
        hands_signals: args.sig_proxy.unwrap_or(true),
        hidden: Hidden::beside(&args.host.attach)?,
    };
    // If the container may restart, show its log instead of attaching to it. Input and terminals always need attaching.
    let is_attached = !args.detach && (args.tty || has_input || run.restart == RestartRule::No);
    publish_exposed(client, &mut run, args).await?;
    let request = pb::RunContainerRequest { follow: !args.detach, is_attached, ..request_of(&run, args) };
    let mut progress = begin(client, run, request, args.quiet).await?;
    follow(client, &mut progress, args, is_attached.then_some(&options), id_file.as_mut()).await
}

/// The file for `--cidfile`. It is removed again if no container is created.
struct IdFile<'a> {
    path: &'a Path,
    is_written: bool,
}

impl<'a> IdFile<'a> {
    fn create(path: &'a Path) -> Result<Self> {
        let made = std::fs::File::create_new(path);
        made.map_err(|error| Error::Usage(format!("invalid --cidfile \"{}\": {error}", path.display())))?;
        Ok(Self { path, is_written: false })
    }

    fn write(&mut self, id: &str) -> Result<()> {
        self.is_written = true;
        let written = std::fs::write(self.path, id);
        written.map_err(|error| Error::Failed(format!("cannot write {}: {error}", self.path.display())))
    }
}

impl Drop for IdFile<'_> {
    fn drop(&mut self) {
        if !self.is_written {
            // Ignore errors, because `drop` cannot return them.
            let _ = std::fs::remove_file(self.path);
        }
    }
}

/// With `--publish-all`, publishes the ports from the image and `--expose` on free ports of this node.
async fn publish_exposed(client: &Client, run: &mut RunSpec, args: &Run) -> Result<()> {
    if !args.host.publish_all {
        return Ok(());
    }
    let image = run.spec.task.container.image.clone();
    let known = match image::store::details(client, &image).await {
        Err(Error::NotFound(_)) if run.pull != Pull::Never => {
            image::pull(client, &image, args.quiet).await?;
            image::store::details(client, &image).await?
        }
        known => known?,
    };
    let document: serde_json::Value = serde_json::from_slice(&known.config).unwrap_or_default();
    let of_image = document.pointer("/config/ExposedPorts").and_then(serde_json::Value::as_object);
    let of_image = of_image.into_iter().flat_map(|ports| ports.keys());
    let ports = &mut run.spec.endpoint.ports;
    for port in of_image.chain(&run.host.exposed).filter_map(|text| parse_publish(text).ok()).flatten() {
        if ports.iter().all(|other| (other.target, other.protocol) != (port.target, port.protocol)) {
            ports.push(PortConfig { mode: PublishMode::Host, ..port });
        }
    }
    Ok(())
}

fn request_of(run: &RunSpec, args: &Run) -> pb::RunContainerRequest {
    pb::RunContainerRequest {
        spec: Some(run.spec.to_pb()),
        restart: Some(run.restart.to_pb()),
        auto_remove: args.rm,
        host: run.host.to_pb(),
        ..pb::RunContainerRequest::default()
    }
}

/// Warns if the user reserves memory on a node whose kernel ignores that.
pub(super) async fn warn_of_reservation(client: &Client, bytes: u64) -> Result<()> {
    if bytes > 0 && client.brief_info().await?.ignores_memory_reservation {
        note(
            "warning: --memory-reservation has no effect, because this node lacks the memory controller of cgroup version 2\n",
        );
    }
    Ok(())
}

/// Asks the daemon to create or run a container, and pulls the image if `--pull` requires it.
async fn begin(
    client: &Client,
    run: RunSpec,
    request: pb::RunContainerRequest,
    quiet: bool,
) -> Result<Streaming<pb::RunProgress>> {
    if run.host.keeps_out_of_memory {
        let info = client.brief_info().await?;
        if info.cgroup_version != "1" {
            note("warning: --oom-kill-disable has no effect, because this node uses cgroup version 2\n");
        }
    }
    warn_of_reservation(client, run.spec.task.resources.reserve_memory.0).await?;
    let volumes: Vec<String> = run.spec.named_volumes().map(|mount| mount.source.clone()).collect();
    cluster_volume::warn_if_elsewhere(client, &volumes).await;
    let image = run.spec.task.container.image;
    if run.pull == Pull::Always {
        image::pull(client, &image, quiet).await?;
    }
    let begin = async || client.daemon().node(request.clone(), async |mut c, r| c.run_container(r).await).await;
    match begin().await {
        Err(status) if run.pull == Pull::Missing && Reason::of(&status) == Some(Reason::NoImage) => {
            if !quiet {
                note(&format!("Unable to find image '{image}' locally\n"));
            }
            image::pull(client, &image, quiet).await?;
            begin().await
        }
        begun => begun,
    }
    .map_err(|status| client.explain(status))
}

/// Creates a container without starting it, and returns its id.
///
/// # Errors
/// If the flags are invalid, the image cannot be pulled, or the container cannot be created.
pub async fn make(client: &Client, args: &Run) -> Result<String> {
    let around = Surroundings { env: &|name| std::env::var(name).ok(), read: &files::read_text };
    let mut run = specs::run_spec(args, &around)?;
    make_absolute(&mut run)?;
    let mut id_file = args.host.cidfile.as_deref().map(IdFile::create).transpose()?;
    publish_exposed(client, &mut run, args).await?;
    let request = pb::RunContainerRequest { is_only_made: true, ..request_of(&run, args) };
    let mut progress = begin(client, run, request, args.quiet).await?;
    let made = progress.message().await.map_err(|status| client.explain(status))?;
    match made.and_then(|step| step.progress) {
        Some(pb::run_progress::Progress::Made(made)) => {
            id_file.as_mut().map_or(Ok(()), |file| file.write(&made.id))?;
            Ok(made.id)
        }
        _ => Err(Error::Failed("the daemon did not return the new object".into())),
    }
}

/// Makes the host paths in `--volume` absolute. They are relative to the current folder, or to the home folder after
/// `~`.
fn make_absolute(run: &mut RunSpec) -> Result<()> {
    let mounts = run.spec.task.container.mounts.iter_mut();
    for mount in mounts.filter(|mount| mount.kind == MountKind::Bind && !mount.source.starts_with('/')) {
        let path = match mount.source.strip_prefix('~') {
            Some(rest) => std::env::home_dir().map(|home| home.join(rest.trim_start_matches('/'))),
            None => std::path::absolute(Path::new(&mount.source)).ok(),
        };
        let path = path.and_then(|path| path.to_str().map(str::to_owned));
        let unusable =
            || Error::Usage(format!("invalid --volume \"{}\": the path cannot be made absolute", mount.source));
        mount.source = path.ok_or_else(unusable)?;
    }
    Ok(())
}

/// Shows the container's output until it exits, and forwards signals to the container.
async fn follow(
    client: &Client,
    progress: &mut Streaming<pb::RunProgress>,
    args: &Run,
    attached: Option<&AttachOptions>,
    mut id_file: Option<&mut IdFile<'_>>,
) -> Result<()> {
    use pb::run_progress::Progress;
    let mut signals = Signals::proxied(!args.detach && args.sig_proxy.unwrap_or(true))?;
    let mut id = String::new();
    loop {
        let step = tokio::select! {
            biased;
            number = signals.next() => {
                // Ignore errors: the container may not be running yet, or may have just exited.
                let request = pb::KillContainerRequest { name: id.clone(), signal: number.to_string() };
                let _ = client.node(request, async |mut c, r| c.kill_container(r).await).await;
                continue;
            }
            step = progress.message() => step.map_err(|status| client.explain(status))?,
        };
        match step.and_then(|step| step.progress) {
            None => {
                return Err(Error::Failed(
                    "the daemon closed the connection; the container may still be running".into(),
                ));
            }
            Some(Progress::Made(made)) => {
                id = made.id;
                id_file.take().map_or(Ok(()), |file| file.write(&id))?;
            }
            Some(Progress::Started(_)) if args.detach => return line(&id),
            Some(Progress::Started(_)) => {
                // Stop showing progress messages, because the container's output starts here.
                hush();
                if let Some(options) = attached {
                    let order =
                        AttachOrder { has_input: options.has_input, closes_input: true, window: Some(window()) };
                    let call = ContainerCall::open(client, &id, What::Attach(order)).await?;
                    if attach_terminal(call, options).await? == AttachEnd::Left {
                        return Ok(());
                    }
                }
            }
            Some(Progress::Output(output)) => show(output, &LogStyle::default())?,
            Some(Progress::End(end)) => return ended(&end),
        }
    }
}

fn ended(end: &pb::ContainerEnd) -> Result<()> {
    if !end.is_failed_start {
        let why = if end.error.is_empty() { String::new() } else { format!("error: {}\n", end.error) };
        return match end.code {
            0 => Ok(()),
            code => Err(Error::Ended { code: u8::try_from(code).unwrap_or(255), why }),
        };
    }
    let code = if matches!(end.code, 126 | 127) { end.code } else { 125 };
    Err(Error::Ended { code: u8::try_from(code).unwrap_or(125), why: format!("error: {}\n", end.error) })
}

/// Format of a container's log lines.
#[derive(Default)]
struct LogStyle {
    with_times: bool,
    /// Text before each line, with `--details`.
    details: Option<String>,
    /// Show only lines until this time, in Unix nanoseconds.
    until_ns: Option<u64>,
}

/// Prints each line to standard output or standard error, like the container did.
fn show(output: pb::StreamData, style: &LogStyle) -> Result<()> {
    if !output.error.is_empty() {
        note(&format!("error: {}\n", output.error));
    }
    let lines: Vec<LogLine> = Wire::from_pb(output.lines)?;
    let wanted = lines.into_iter().filter(|line| style.until_ns.is_none_or(|until| line.at_ns <= until));
    for LogLine { is_stderr, at_ns, text, is_unended, .. } in wanted {
        let mut bytes = if style.with_times { format!("{} ", log_time(at_ns)).into_bytes() } else { Vec::new() };
        if let Some(details) = &style.details {
            bytes.extend_from_slice(details.as_bytes());
            bytes.push(b' ');
        }
        bytes.extend_from_slice(&text);
        if !is_unended {
            bytes.push(b'\n');
        }
        if is_stderr {
            // Ignore errors: there is no other place to report them.
            let _ = std::io::stderr().lock().write_all(&bytes);
        } else {
            write(&bytes)?;
        }
    }
    Ok(())
}

/// Calls `act` for each container, prints the names for which it succeeded, and returns the other errors. For
/// `instead`, see [`not_here`].
pub(super) async fn each(
    client: &Client,
    (names, at_once): (&[String], usize),
    instead: &str,
    act: impl AsyncFn(&str) -> Result<()>,
) -> Result<()> {
    let one = async |name: &String| not_here(client, name, instead, act(name).await).await.map(|()| name.clone());
    let (mut failed, mut answers) = (Vec::new(), stream::iter(names).map(one).buffered(at_once));
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(name) => line(&name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

pub async fn start(client: &Client, args: Start) -> Result<()> {
    let start = async |name: &str, is_attached| {
        let request = pb::StartContainerRequest { name: name.to_owned(), is_attached };
        client.node(request, async |mut c, r| c.start_container(r).await).await.map(drop)
    };
    if !args.attach && !args.interactive {
        return each(client, (&args.containers, 1), START, async |name: &str| start(name, false).await).await;
    }
    let [name] = args.containers.as_slice() else {
        return Err(Error::Usage("only one container can be started and attached to at once".into()));
    };
    let options = AttachOptions {
        has_input: args.interactive,
        keys: Keys::read(args.detach_keys.as_deref())?,
        hands_signals: true,
        ..AttachOptions::default()
    };
    let known = client.node(reference(name), async |mut c, r| c.inspect_container(r).await).await;
    let record = not_here(client, name, START, known).await?.record.unwrap_or_default();
    let record: Standalone = Wire::from_pb(record)?;
    check_terminal(options.has_input, record.spec.task.container.tty)?;
    // `true`: the container's output waits until this command attaches, so that no output is lost.
    start(name, true).await?;
    let order = AttachOrder { has_input: options.has_input, closes_input: true, window: Some(window()) };
    let call = ContainerCall::open(client, name, What::Attach(order)).await?;
    let over = attach_terminal(call, &options).await?;
    if matches!(over, AttachEnd::Ended(_)) && record.restart == RestartRule::No {
        // Wait until the daemon knows about the exit, so that the next command does not see a running container. Ignore
        // errors: the container may already be removed.
        let request = pb::WaitContainerRequest { name: name.clone(), ..Default::default() };
        let _ = client.node(request, async |mut c, r| c.wait_container(r).await).await;
    }
    result(over)
}

fn stop_request(args: &Stop, name: &str) -> pb::StopContainerRequest {
    let grace = args.timeout.map(|seconds| u64::from(seconds) * 1_000_000_000);
    let stop = pb::StopOrder { signal: args.signal.clone().unwrap_or_default(), grace };
    pb::StopContainerRequest { name: name.to_owned(), stop: Some(stop) }
}

pub async fn stop(client: &Client, args: Stop) -> Result<()> {
    let stop = async |name: &str| {
        let request = stop_request(&args, name);
        client
            .waiting_for(format!("{name} stops"))
            .node(request, async |mut c, r| c.stop_container(r).await)
            .await
            .map(drop)
    };
    each(client, (&args.containers, CALLS_AT_ONCE), STOP, stop).await
}

pub async fn restart(client: &Client, args: Stop) -> Result<()> {
    let restart = async |name: &str| {
        let request = stop_request(&args, name);
        client
            .waiting_for(format!("{name} stops and starts again"))
            .node(request, async |mut c, r| c.restart_container(r).await)
            .await
            .map(drop)
    };
    each(client, (&args.containers, 1), "rswarm service update --force NAME", restart).await
}

pub async fn kill(client: &Client, args: Kill) -> Result<()> {
    let kill = async |name: &str| {
        let request = pb::KillContainerRequest { name: name.to_owned(), signal: args.signal.clone() };
        client.node(request, async |mut c, r| c.kill_container(r).await).await.map(drop)
    };
    each(client, (&args.containers, CALLS_AT_ONCE), STOP, kill).await
}

pub async fn rm(client: &Client, args: Rm) -> Result<()> {
    let remove = async |name: &String| {
        let request = pb::RemoveContainerRequest { name: name.clone(), force: args.force, volumes: args.volumes };
        let client = client.waiting_for(format!("{name} is being removed"));
        client.node(request, async |mut c, r| c.remove_container(r).await).await
    };
    let (mut failed, names) = (Vec::new(), || stream::iter(&args.containers));
    let mut answers = names().zip(names().map(remove).buffered(CALLS_AT_ONCE));
    while let Some((name, answer)) = answers.next().await {
        match answer {
            Ok(_) => line(name)?,
            Err(error) if args.force && is_missing(&error) => {}
            Err(error) => {
                let there = not_here(client, name, "rswarm service rm NAME", Err::<(), _>(error)).await;
                failed.extend(there.err());
            }
        }
    }
    Error::gather(failed)
}

pub async fn wait(client: &Client, args: Names) -> Result<()> {
    // Show no progress messages: users expect only exit codes, and containers may run for any length of time.
    hush();
    let mut failed = Vec::new();
    for name in &args.containers {
        let request = pb::WaitContainerRequest { name: name.clone(), ..Default::default() };
        let end = client.node(request, async |mut c, r| c.wait_container(r).await).await;
        match not_here(client, name, TASKS, end).await {
            Ok(end) => line(&end.code.to_string())?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

pub async fn logs(client: &Client, args: Logs) -> Result<()> {
    let now = jiff::Timestamp::now();
    let mut style = LogStyle {
        with_times: args.timestamps,
        details: args.details.then(String::new),
        until_ns: args.until.as_deref().map(|text| moment("--until", text, now)).transpose()?,
    };
    let request = pb::LogsRequest {
        with_history: false,
        grep: String::new(),
        name: args.container.clone(),
        follow: args.follow,
        tail: tail(&args.tail)?,
        since_ns: args.since.as_deref().map_or(Ok(0), |text| moment("--since", text, now))?,
        until_ns: style.until_ns,
        with_details: args.details,
    };
    let here = client.node(reference(&args.container), async |mut c, r| c.inspect_container(r).await).await;
    let successor = match &here {
        Ok(here) => client.daemon().successor(&args.container, here).await,
        Err(_) => None,
    };
    let lines = match successor {
        Some(task) => {
            let request = pb::LogsRequest { name: task.to_string(), ..request };
            client.read(request, async |mut c, r| c.logs(r).await).await
        }
        None => client.node(request, async |mut c, r| c.container_logs(r).await).await,
    };
    let mut lines = not_here(client, &args.container, "rswarm service logs NAME", lines).await?;
    hush();
    while let Some(output) = lines.message().await.map_err(|status| client.explain(status))? {
        if output.has_details {
            style.details = Some(details_text(&output.details));
        }
        show(output, &style)?;
    }
    Ok(())
}

/// Returns the output of `inspect` for a container, and its task's id if it belongs to a service.
///
/// # Errors
/// If this node has no container with this name.
pub async fn details(client: &Client, name: &str) -> Result<(Json, Option<String>)> {
    let details = client.node(reference(name), async |mut c, r| c.inspect_container(r).await).await;
    let details = not_here(client, name, TASKS, details).await?;
    let record: Standalone = Wire::from_pb(details.record.clone().unwrap_or_default())?;
    let image = reference(&record.spec.task.container.image);
    // Ignore errors: the image may have been removed.
    let image = client.node(image, async |mut c, r| c.inspect_image(r).await).await;
    let image = image.map(|image| image.config).unwrap_or_default();
    let task = rswarm_client::slot::task_of(&details).map(|id| id.to_string());
    let display_name = details.display_name().to_owned();
    Ok((docker_json::standalone(details, &image)?.changing(&["Name"], |_| format!("/{display_name}")), task))
}

/// Adds a suggestion to the error for an unknown container, if managers know the name. For a container on another node,
/// it names that node. For a service, it is the command `instead`, in which `NAME` stands for the service.
pub(super) async fn not_here<T>(client: &Client, name: &str, instead: &str, answer: Result<T>) -> Result<T> {
    let Err(Error::NotFound(why)) = answer else { return answer };
    let elsewhere = async {
        let task = client.read(reference(name), async |mut c, r| c.get_task(r).await).await.ok()?;
        let task: Task = Wire::from_pb(task).ok()?;
        let node = names(client).await.ok()?.get(&task.node?)?.clone();
        Some(format!(
            "container {name} is on node {node}, not here: {}\n       run the command there; its log is here too: rswarm service logs {}",
            task.status.state, task.id
        ))
    };
    let looking = async {
        let service = service_named(client, name).await.ok().map(|view| view.service.spec.name.clone());
        // A service's whole name wins over the beginning of a task's id.
        if service.as_deref() != Some(name)
            && let Some(found) = elsewhere.await
        {
            return Some(found);
        }
        let service = service?;
        Some(format!("{service} is a service, not a container\n       try: {}", instead.replace("NAME", &service)))
    };
    let found = tokio::time::timeout(LOOK_PATIENCE, looking).await.ok().flatten();
    Err(Error::NotFound(found.unwrap_or(why)))
}
