//! The command `takeover`, which moves compose projects and a swarm with one node from this host's Docker to rswarm.
//!
//! Until [`Step::Starting`], Docker has the newest data. A takeover that has ended before that step is undone and
//! begins again, because anything may have happened under Docker since. A later one continues if only its wait was left.

mod differences;
mod docker;
mod dockerd;
mod images;
mod nftables;
mod plan;
mod ports;
mod projects;
mod reach;
mod record;
mod staying;
mod swarm;
mod undo;
mod undo_checks;
mod units;
mod volumes;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use rswarm_api::{Wire as _, pb};
use rswarm_client::deploy::Arriving;
use rswarm_client::human::duration;
use rswarm_client::shell;
use rswarm_types::spec::ClusterSpec;
use tokio::signal::unix::{SignalKind, signal};

use self::docker::Docker;
use self::plan::Plan;
use self::record::{Record, Records, Step};
pub use self::volumes::last_change_ns;
use super::compose;
use super::docker_project::docker_at;
use super::docker_state::{self, State};
use super::stack::home::{PROJECT_LABEL, local_node};
use crate::args::service_flags::WaitFlags;
use crate::args::takeover::Takeover;
use crate::client::Client;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::local_daemon::{self, folders};
use crate::output::{line, note, out};
use crate::patience::waits_for;
use crate::wait::{self, Awaited};
use crate::watch::{self, Look};

const WAYS_ON: &str = "continue with rswarm takeover, or go back with rswarm takeover --undo";

pub async fn run(client: &Client, args: &Takeover) -> Result<()> {
    if !local_daemon::IS_INCLUDED {
        return Err(local_daemon::refusal("\"rswarm takeover\"", "run the command on Docker's host"));
    }
    let node = local_node(client).await?.filter(|_| rustix::process::geteuid().is_root());
    let node = node.ok_or_else(|| Error::Usage("run rswarm takeover as root on Docker's host".into()))?;
    let mut records = Records::open(Path::new(&node.data_dir))?;
    match args.undo {
        true => Box::pin(go_back(client, &mut records, args)).await,
        false => Box::pin(take_over(client, &mut records, args)).await,
    }
}

/// Runs steps that change something. Without its terminal, the command goes on, and writes to a file.
async fn steadily(log: &Path, steps: impl Future<Output = Result<()>>) -> Result<()> {
    let no_signals = |error| Error::Failed(format!("cannot handle signals: {error}"));
    let (mut hangups, mut interrupts) =
        (signal(SignalKind::hangup()).map_err(no_signals)?, signal(SignalKind::interrupt()).map_err(no_signals)?);
    let file = std::fs::File::create(log).map_err(cannot("create", log))?;
    // No step may wait for an answer while the services are down.
    let nothing = Path::new("/dev/null");
    std::fs::File::open(nothing)
        .and_then(|file| Ok(rustix::stdio::dup2_stdin(file)?))
        .map_err(cannot("open", nothing))?;
    let mut steps = Box::pin(steps);
    loop {
        tokio::select! {
            biased;
            _ = hangups.recv() => {
                // Without the file, the next message fails, and the takeover is undone.
                let _ = rustix::stdio::dup2_stdout(&file).and(rustix::stdio::dup2_stderr(&file));
            }
            _ = interrupts.recv() => return Err(Error::Ended { code: 130, why: format!("interrupted; {WAYS_ON}\n") }),
            result = &mut steps => return result,
        }
    }
}

fn agrees(question: &str, args: &Takeover) -> Result<()> {
    match args.yes || is_confirmed(question, "--yes")? {
        true => Ok(()),
        false => Err(Error::Failed("nothing was changed".into())),
    }
}

async fn take_over(client: &Client, records: &mut Records, args: &Takeover) -> Result<()> {
    let mut has_agreed_to = None;
    let log = records.folder.join("output.log");
    if let Some(mut record) = records.all.iter().find(|record| record.step != Step::Done).cloned() {
        let subject = record.subject();
        if record.step > Step::Done {
            return Err(Error::Conflict(format!(
                "the undo for {subject} is not finished; continue it: rswarm takeover --undo"
            )));
        }
        line(&format!("The takeover of {subject} was interrupted."))?;
        if args.dry_run {
            return line(&rswarm_client::human::capital(WAYS_ON));
        }
        agrees("Continue it?", args)?;
        if can_continue(client, &record).await? {
            return steadily(&log, async {
                let started = await_services(client, records, &mut record, args).await;
                finish(client, records, &mut record, args, started).await
            })
            .await;
        }
        let first = undo_checks::first_step(client, &record, args).await?;
        steadily(&log, undo::undo(client, records, &mut record, first)).await?;
        if record.swarm.is_some() {
            swarm::await_tasks(&record.socket).await?;
        }
        has_agreed_to = Some(record);
    }
    // The interrupted takeover says what moves, whatever the flags of this command are.
    let args = &match has_agreed_to {
        Some(Record { swarm, projects, socket, port_allow, .. }) => Takeover {
            project: if swarm.is_some() { Vec::new() } else { projects },
            port_allow: if args.port_allow.is_empty() { port_allow } else { args.port_allow.clone() },
            socket,
            yes: true,
            ..args.clone()
        },
        None => args.clone(),
    };
    if let Some(done) = records.all.iter().find(|record| record.swarm.is_some()) {
        return line(&format!("Nothing to take over: rswarm has {}", done.subject()));
    }
    if !args.project.is_empty() && args.project.iter().all(|name| records.all.iter().any(|done| done.has_project(name)))
    {
        return line(&format!("Nothing to take over: rswarm has {}", args.project.join(", ")));
    }
    let docker = Docker::read(&args.socket).await?;
    let plan = Plan::survey(client, &docker, records, args).await?;
    out(&plan.text())?;
    if plan.is_empty() {
        return line("Nothing to take over: Docker has no swarm and no compose project that rswarm lacks");
    }
    let mut problems = plan.problems.clone();
    if let Some(last) = problems.last_mut()
        && let Some(command) = Plan::way_around(client, &docker, records, args).await?
    {
        *last += &format!("\n       the other projects can move: {command}");
    }
    Error::gather(problems.into_iter().map(Error::Conflict).collect())?;
    if args.dry_run {
        return Ok(());
    }
    agrees(&format!("Stop {} in Docker, and start it in rswarm?", plan.record.subject()), args)?;
    steadily(&log, async {
        let mut record = plan.record.clone();
        let started = carry_out(client, records, &mut record, (&docker, plan), args).await;
        finish(client, records, &mut record, args, started).await
    })
    .await
}

/// Returns whether a takeover has started all services, on Docker's newest data.
async fn can_continue(client: &Client, record: &Record) -> Result<bool> {
    let present = undo::members(client, record).await?;
    let is_there = |(name, runs): (&String, &bool)| {
        present.iter().any(|view| view.service.spec.name == *name && !(*runs && view.service.is_stopped()))
    };
    if record.step != Step::Starting || record.services.is_empty() || !record.services.iter().all(is_there) {
        return Ok(false);
    }
    record.volumes.iter().try_fold(true, |is_same, volume| Ok(is_same && !volume.has_changed_in_docker()?))
}

async fn carry_out(
    client: &Client,
    records: &mut Records,
    record: &mut Record,
    (docker, mut plan): (&Docker, Plan),
    args: &Takeover,
) -> Result<()> {
    let swarm_address = docker.info["Swarm"]["NodeAddr"].as_str().filter(|_| plan.swarm.is_some());
    let address = args.advertise_addr.as_deref().or(swarm_address).unwrap_or_default();
    if plan.swarm.is_none() {
        init(client, address).await?;
    }
    record.nodes = undo::node_ids(client).await?;
    records.begin(record, Step::Copying)?;
    let images = images::bring(client, &docker.host, &plan).await?;
    if let Some(swarm) = &mut plan.swarm {
        swarm.adapt(&images, &plan.port_allow);
        swarm.read_secrets(docker).await?;
    }
    for volume in plan.reused.into_values().flatten() {
        client.node(volume, async |mut c, r| c.create_volume(r).await).await?;
    }
    let images = images.into_iter().map(|(service, image)| (service, image.exact)).collect();
    let mut arriving = Arriving { images, port_allow: plan.port_allow, ailing: record.ailing.clone(), is_early: false };
    // A swarm has the ports that a cluster needs, so nothing can be created beside it.
    let (early, late) = plan.projects.split_at(if plan.swarm.is_some() { 0 } else { plan.projects.len() });
    for project in early {
        Box::pin(project.create(client, &arriving)).await?;
    }
    note("Copying the volumes while Docker serves\n");
    volumes::draft(record, &records.work()).await?;
    note_restarts(docker, record).await?;
    arriving.ailing.clone_from(&record.ailing);
    let sound = plan.services.iter().filter(|spec| !record.ailing.contains(&spec.name));
    record.ports = ports::answering(sound, swarm_address.and_then(|own| own.parse().ok())).await;

    records.begin(record, Step::Stopping)?;
    note("Stopping Docker's containers\n");
    let stopped_at = Instant::now();
    docker::stop(&docker.host, &record.containers).await?;
    if let Some(dockerd) = &record.swarm {
        dockerd.stop(&record.socket).await?;
    }
    note("Copying the last changes\n");
    volumes::fill(client, record, &records.work()).await?;
    init(client, address).await?;

    records.begin(record, Step::Starting)?;
    let copied = Vec::from_iter(record.volumes.iter().map(volumes::Volume::as_copied));
    if let Some(swarm) = plan.swarm {
        swarm.create(client, &copied).await?;
    }
    for project in late {
        Box::pin(project.create(client, &arriving)).await?;
    }
    // Stopped projects report their data first, because `can_continue` checks only the services that must run.
    let (stopped, running): (Vec<_>, Vec<_>) = plan.projects.iter().partition(|project| project.started.is_empty());
    for project in stopped.into_iter().chain(running) {
        Box::pin(project.start(client, &arriving, &copied)).await?;
    }
    await_services(client, records, record, args).await?;
    note(&format!("The services were healthy again after {}\n", duration(stopped_at.elapsed()).to_lowercase()));
    Ok(())
}

/// Lets nothing wait for the services whose containers have crashed since the plan.
async fn note_restarts(planned: &Docker, record: &mut Record) -> Result<()> {
    for now in Docker::read(&record.socket).await?.containers {
        let Some(then) = planned.containers.iter().find(|then| then.id() == now.id()) else { continue };
        if let Some(service) = record.containers.iter().find(|own| own.id == now.id()).map(|own| own.service.clone())
            && now.json["RestartCount"] != then.json["RestartCount"]
            && record.ailing.insert(service.clone())
        {
            note(&format!("Service {service} has failed under Docker, so nothing waits for it\n"));
        }
    }
    Ok(())
}

/// Fails if something has started a project in Docker again.
async fn check_no_copy(client: &Client, record: &Record) -> Result<()> {
    if record.swarm.is_some() {
        return Ok(());
    }
    let mut copies = match Docker::read(&record.socket).await {
        Ok(docker) => Vec::from_iter(docker.containers.into_iter().map(|it| it.facts)),
        // dockerd may not have returned after a reboot. Its data folder still shows what runs.
        Err(error) => {
            let docker = docker_state::Docker::on_this_host().await;
            if !docker.gaps.is_empty() {
                let gaps = docker.gaps.join("; ");
                note(&format!("warning: cannot tell whether Docker runs a project again: {error}; {gaps}\n"));
            }
            docker.containers
        }
    };
    let project_of = |it: &docker_state::Container| it.labels.get(PROJECT_LABEL).cloned().unwrap_or_default();
    copies.retain(|it| matches!(it.state, State::Running { .. }) && record.has_project(&project_of(it)));
    if copies.is_empty() {
        return Ok(());
    }
    // The undo may refuse, and two copies must not go on writing meanwhile.
    for name in BTreeSet::from_iter(copies.iter().map(project_of)) {
        let project = compose::Project::named(&name);
        let services = project.services(client).await?;
        compose::stop_services(client, &project, &Vec::from_iter(&services), &Default::default()).await?;
    }
    Err(Error::Conflict(format!(
        "Docker runs {} again; turn off the unit, cron job or program that starts it",
        Vec::from_iter(copies.into_iter().map(|it| it.name)).join(", ")
    )))
}

/// Returns the commands that remove what Docker still has of the projects. After `compose link`, `docker compose down -v`
/// would delete the live data instead.
fn cleaning(record: &Record) -> String {
    let command = |verb: &str, names: Vec<&String>| {
        let words = Vec::from_iter(names.into_iter().map(|name| shell::word(name))).join(" ");
        if words.is_empty() { words } else { format!("\n  {} {verb} {words}", docker_at(&record.socket)) }
    };
    let containers = record.containers.iter().filter(|own| !own.is_orphan).map(|own| &own.name);
    command("rm", containers.collect())
        + &command("volume rm", record.volumes.iter().map(|own| &own.docker_name).collect())
}

/// Creates a cluster, unless this node is in one.
async fn init(client: &Client, address: &str) -> Result<()> {
    if !is_in_cluster(&node_info(client).await?) {
        let request = pb::InitRequest {
            advertise_address: address.into(),
            spec: Some(ClusterSpec::default().to_pb()),
            ..Default::default()
        };
        let reply =
            client.waiting_for("creating the cluster".into()).node(request, async |mut c, r| c.init(r).await).await?;
        reply.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    }
    Ok(())
}

/// Waits until the services are healthy and their ports answer, which completes the takeover.
async fn await_services(client: &Client, records: &mut Records, record: &mut Record, args: &Takeover) -> Result<()> {
    let mut all = undo::members(client, record).await?;
    all.retain(|view| !view.service.is_stopped() && !record.ailing.contains(&view.service.spec.name));
    let awaited = all.iter().map(|view| &view.service);
    let awaited = awaited.map(|own| Awaited { id: own.id.to_string(), name: own.spec.name.clone(), version: None });
    let flags = WaitFlags { quiet: true, timeout: Some(args.wait_timeout), ..WaitFlags::default() };
    let started = wait::converge(client, &Vec::from_iter(awaited), &flags).await;
    // A copy that has the ports also explains why the services do not start.
    check_no_copy(client, record).await.and(started)?;
    ports::check(&record.ports).await?;
    (record.nodes, record.images) = (undo::node_ids(client).await?, undo::images(client, record).await?);
    let volumes = undo::members(client, record).await?.into_iter().map(|view| view.service.spec);
    record.mounted =
        volumes.flat_map(|spec| Vec::from_iter(spec.named_volumes().map(|mount| mount.source.clone()))).collect();
    record.mounted.extend(record.volumes.iter().map(|volume| volume.name.clone()));
    records.begin(record, Step::Done)
}

/// Reports a takeover that has succeeded, and undoes one that has failed.
async fn finish(
    client: &Client,
    records: &mut Records,
    record: &mut Record,
    args: &Takeover,
    result: Result<()>,
) -> Result<()> {
    let Err(error) = result else {
        folders::remove_folder(&records.work()).map_err(cannot("remove", &records.work()))?;
        line(&format!(
            "rswarm now runs {}. Docker's data stays; to go back: rswarm takeover --undo",
            record.subject()
        ))?;
        if !record.projects.is_empty() {
            line("From now on, use rswarm compose. To let docker compose mean the same: rswarm compose link")?;
        }
        if record.swarm.is_none() {
            line(&format!("When you no longer need the way back, remove Docker's copies:{}", cleaning(record)))?;
        }
        return line(
            "Scripts with docker exec or docker run -v would see only the old containers and data. \
             Give them DOCKER_HOST=unix:///run/rswarm/docker.sock",
        );
    };
    if records.all.iter().all(|known| known.id != record.id) {
        return Err(error);
    }
    note(&format!("{}The takeover has failed, so Docker gets {} back\n", error.report(), record.subject()));
    let undoing = async {
        let first = undo_checks::first_step(client, record, args).await?;
        undo::undo(client, records, record, first).await
    };
    match undoing.await {
        Ok(()) => Err(Error::Failed(format!("the takeover was undone: {error}"))),
        Err(second) => {
            Err(Error::Failed(format!("the undo has failed too: {second}\n       repeat it: rswarm takeover --undo")))
        }
    }
}

async fn go_back(client: &Client, records: &mut Records, args: &Takeover) -> Result<()> {
    let is_named = |at: &usize| args.project.iter().all(|name| records.all[*at].has_project(name));
    let named = || (0..records.all.len()).filter(is_named);
    let found = named().find(|at| records.all[*at].step != Step::Done).or(named().next_back());
    let whole = &mut records.all[found.ok_or_else(|| Error::NotFound("there is no such takeover to undo".into()))?];
    let is_part = !args.project.is_empty()
        && (whole.swarm.is_some() || whole.projects.iter().any(|it| !args.project.contains(it)));
    if is_part && (whole.swarm.is_some() || whole.step != Step::Done) {
        return Err(Error::Usage(format!("only one undo can give back {}; leave out --project", whole.subject())));
    }
    // The split stays in memory until the undo begins, so a refusal or a dry run changes no record.
    let mut record = if is_part { whole.split_off(&args.project) } else { whole.clone() };
    if args.force && record.step <= Step::CopyingBack {
        for volume in std::mem::take(&mut record.volumes) {
            match volume.folder(client).await? {
                Some(_) => record.volumes.push(volume),
                None => line(&format!("rswarm lacks volume {}, so Docker keeps its older files.", volume.name))?,
            }
        }
    }
    let subject = record.subject();
    let first = undo_checks::first_step(client, &record, args).await?;
    line(&format!("rswarm stops {subject}, and Docker starts it again."))?;
    if first == Step::CopyingBack && !record.volumes.is_empty() {
        let names: Vec<&str> = record.volumes.iter().map(|volume| volume.name.as_str()).collect();
        line(&format!("Docker gets the files of these volumes, and rswarm then removes them: {}", names.join(", ")))?;
    }
    if record.swarm.is_some() {
        line("This node leaves its cluster, with all services, secrets and settings.")?;
    }
    if args.dry_run {
        return Ok(());
    }
    agrees("Continue?", args)?;
    steadily(&records.folder.join("output.log"), undo::undo(client, records, &mut record, first)).await?;
    line(&format!("Docker runs {subject} again. If docker compose means rswarm here: rswarm compose link --remove"))
}

async fn node_info(client: &Client) -> Result<pb::NodeInfo> {
    client.info().await
}

fn is_in_cluster(node: &pb::NodeInfo) -> bool {
    node.swarm_state != "inactive"
}

/// Waits for a condition, which `what` describes.
async fn until(what: &str, patience: Duration, mut holds: impl AsyncFnMut() -> bool) -> Result<()> {
    let look = async || Ok(if holds().await { Look::Done(()) } else { Look::Pending(format!("until {what}")) });
    // A look may hang, because it asks Docker.
    waits_for(format!("until {what}"));
    watch::within(Some(patience), watch::finish(None, look)).await
}

fn cannot<'a>(verb: &'a str, path: &'a Path) -> impl Fn(std::io::Error) -> Error + 'a {
    move |error| Error::Failed(format!("cannot {verb} {}: {error}", path.display()))
}
