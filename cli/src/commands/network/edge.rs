//! The `edge` commands, and the wait for a service's domains.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_api::pb::domain_view::State;
use rswarm_api::{Wire, pb};
use rswarm_types::edge::domain::{self, covers};
use rswarm_types::edge::guards::guards;
use rswarm_types::edge::rule::{self, url_host};
use rswarm_types::edge::settings::{DEFAULT_DIRECTORY, EdgeSpec};
use rswarm_types::session::LogLine;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{Refusal, validate};
use tokio::time::Instant;

use crate::args::edge::{Edge, Logs, Retry, Rule, SetRule};
use crate::args::service_flags::WaitFlags;
use crate::client::{Client, reference, retry_stale};
use crate::commands::cluster::{send_settings, settings};
use crate::commands::names;
use crate::errors::{Error, Result};
use crate::human::{log_time, now};
use crate::logs::{moment, tail};
use crate::output::{line, note, out};
use crate::patience::hush;
use crate::render;
use crate::visible::visible;
use crate::wait::{Awaited, converge_tasks};
use crate::watch::{self, Look};

/// Maximum time to wait for the last nodes after the domains are ready.
const NODES_WITHIN: Duration = Duration::from_secs(15);
const LETS_ENCRYPT_TERMS: &str = "https://letsencrypt.org/repository/";

pub async fn run(client: &Client, command: Edge) -> Result<()> {
    match command {
        Edge::Ls(args) => {
            let list = domains(client, args.service.as_deref().unwrap_or_default()).await?;
            out(&render::edge::domains(list.domains, now()).show(&args.list)?)?;
            list.problems.iter().for_each(|problem| note(&format!("warning: {problem}\n")));
            Ok(())
        }
        Edge::Logs(args) => logs(client, args).await,
        Edge::Retry(args) => retry(client, args).await,
        Edge::Ca(_) => out(&client.read(pb::Empty {}, async |mut c, r| c.get_edge_root(r).await).await?.certificate),
        Edge::Rule(Rule::Ls(args)) => out(&render::edge::rules(&settings(client).await?.1.edge.rules).show(&args)?),
        Edge::Rule(Rule::Create(args)) => set_rule(client, &args, true).await,
        Edge::Rule(Rule::Update(args)) => set_rule(client, &args, false).await,
        Edge::Rule(Rule::Rm(args)) => {
            let missing = || Refusal::not_found("rule", &args.name).into();
            change_settings(client, |edge| edge.rules.remove(&args.name).map(drop).ok_or_else(missing)).await?;
            line(&args.name)
        }
    }
}

async fn domains(client: &Client, service: &str) -> Result<pb::DomainList> {
    client.read(reference(service), async |mut c, r| c.list_domains(r).await).await
}

async fn logs(client: &Client, args: Logs) -> Result<()> {
    let request = pb::LogsRequest {
        name: args.domain.unwrap_or_default(),
        follow: args.follow,
        tail: tail(&args.tail)?,
        since_ns: args.since.as_deref().map_or(Ok(0), |text| moment("--since", text, jiff::Timestamp::now()))?,
        ..Default::default()
    };
    let (mut nodes, mut problems) = (names(client).await?, BTreeSet::new());
    let mut stream = client.read(request, async |mut c, r| c.edge_logs(r).await).await?;
    hush();
    while let Some(data) = stream.message().await.map_err(|status| client.explain(status))? {
        if !data.error.is_empty() && problems.insert(data.error.clone()) {
            note(&format!("warning: {}\n", data.error));
        }
        let lines: Vec<LogLine> = Wire::from_pb(data.lines)?;
        if lines.iter().any(|line| !nodes.contains_key(&line.node)) {
            nodes = names(client).await?;
        }
        let shown = |line: &LogLine| {
            let node = nodes.get(&line.node).cloned().unwrap_or_else(|| line.node.short());
            format!("{} {} {}\n", log_time(line.at_ns), visible(&node), visible(&String::from_utf8_lossy(&line.text)))
        };
        out(&lines.iter().map(shown).collect::<String>())?;
    }
    if problems.is_empty() { Ok(()) } else { Err(Error::Failed("the logs are incomplete".into())) }
}

async fn retry(client: &Client, args: Retry) -> Result<()> {
    client.change(reference(&args.domain), async |mut c, r| c.retry_certificate(r).await).await?;
    line(&args.domain)?;
    if args.wait.detach {
        return Ok(());
    }
    let host = |name: &str| name.split('/').next().unwrap_or_default().to_ascii_lowercase();
    let is_awaited = |view: &pb::DomainView| covers(&host(&args.domain), &host(&view.name));
    Wait { is_awaited: &is_awaited, is_needed: &|_| true, is_retry: true }.run(client, &args.wait, Instant::now()).await
}

async fn set_rule(client: &Client, args: &SetRule, is_new: bool) -> Result<()> {
    let SetRule { name, options } = args;
    let change = |edge: &mut EdgeSpec| match edge.rules.insert(name.clone(), rule::join(options.iter().cloned())) {
        Some(_) if is_new => {
            Err(Error::Conflict(format!("rule \"{name}\" already exists; change it with: rswarm edge rule update")))
        }
        None if !is_new => Err(Refusal::not_found("rule", name).into()),
        _ => Ok(()),
    };
    let is_guard = |text: &String| rule::Rule::parse(text).is_ok_and(|rule| guards(&rule));
    let was_guard = settings(client).await?.1.edge.rules.get(name).is_some_and(is_guard);
    change_settings(client, change).await?;
    if was_guard && !is_guard(&rule::join(options.iter().cloned())) {
        note(&format!("warning: rule {name} has no allow list or login any more; an update replaces all options\n"));
    }
    line(name)
}

async fn change_settings(client: &Client, change: impl Fn(&mut EdgeSpec) -> Result<()>) -> Result<()> {
    retry_stale(async || {
        let (version, mut spec) = settings(client).await?;
        change(&mut spec.edge)?;
        Error::gather(validate::cluster_spec(&spec).iter().map(|wrong| Error::Usage(wrong.to_string())).collect())?;
        send_settings(client, version, &spec).await
    })
    .await
}

/// Waits until services have converged, and then until the edges serve the routes of `specs`.
///
/// Only rswarm's own domains make the command fail. Routes in Traefik's labels cause warnings, because Traefik itself
/// may still serve them. Returns `false` if Ctrl-C has ended the wait for the tasks.
pub async fn converge(client: &Client, services: &[Awaited], specs: &[ServiceSpec], flags: &WaitFlags) -> Result<bool> {
    let began = Instant::now();
    let any_labels = EdgeSpec { reads_traefik_labels: true, ..EdgeSpec::default() };
    let routed: Vec<&ServiceSpec> = specs.iter().filter(|s| rswarm_types::edge::has_routes(s, &any_labels)).collect();
    let has_converged = converge_tasks(client, services, flags).await?;
    if !has_converged || routed.is_empty() || flags.until.is_started() {
        return Ok(has_converged);
    }
    let own: Vec<String> = routed.iter().flat_map(|s| domain::of_labels(&s.labels)).map(|d| d.to_string()).collect();
    if own.is_empty() && !settings(client).await?.1.edge.reads_traefik_labels {
        return Ok(true);
    }
    let is_awaited = |view: &pb::DomainView| routed.iter().any(|spec| spec.name == view.service);
    let is_needed = |view: &pb::DomainView| own.contains(&view.name);
    Wait { is_awaited: &is_awaited, is_needed: &is_needed, is_retry: false }.run(client, flags, began).await?;
    Ok(true)
}

/// The domains that a command waits for.
struct Wait<'a> {
    is_awaited: &'a dyn Fn(&pb::DomainView) -> bool,
    /// Selects the domains whose failure makes the command fail.
    is_needed: &'a dyn Fn(&pb::DomainView) -> bool,
    /// Also wait for renewals, during which a domain is served.
    is_retry: bool,
}

impl Wait<'_> {
    async fn run(&self, client: &Client, flags: &WaitFlags, began: Instant) -> Result<()> {
        let mut told = BTreeSet::new();
        let mut tell = |text: String| {
            if !flags.quiet && told.insert(text.clone()) {
                note(&format!("{text}\n"));
            }
        };
        let mut ready_since = None;
        let look = async || {
            let mut list = domains(client, "").await?;
            list.domains.retain(self.is_awaited);
            if !list.new_authority.is_empty() && list.domains.iter().any(|view| view.certificate == "acme") {
                tell(terms(&list.new_authority));
            }
            let pending: Vec<&pb::DomainView> = list.domains.iter().filter(|view| self.is_pending(view)).collect();
            pending.iter().for_each(|view| tell(format!("{}: {}", view.name, view.detail)));
            let is_late = flags.timeout.is_some_and(|timeout| began.elapsed() >= timeout);
            let is_served = |view: &pb::DomainView| view.state() == State::Serving;
            if let Some(first) = pending.first() {
                if is_late {
                    return Err(Error::Failed(format!(
                        "{} is not ready after --timeout: {}",
                        first.name, first.detail
                    )));
                }
                Ok(Look::Pending(format!("the domain {}", first.name)))
            } else if list.lagging.is_empty() || !list.domains.iter().any(is_served) {
                Ok(Look::Done(list))
            } else if is_late || ready_since.get_or_insert_with(Instant::now).elapsed() > NODES_WITHIN {
                note(&format!("warning: the edge does not have the latest routes on {}\n", list.lagging.join(", ")));
                Ok(Look::Done(list))
            } else {
                Ok(Look::Pending(format!("the edge gets the latest routes on {}", list.lagging.join(", "))))
            }
        };
        let list = tokio::select! {
            list = watch::finish(None, look) => list?,
            _ = tokio::signal::ctrl_c() => {
                note("\nOperation continuing in background.\nUse `rswarm edge ls` to check progress.\n");
                return Ok(());
            }
        };
        list.problems.iter().for_each(|problem| note(&format!("warning: {problem}\n")));
        let mut failed = Vec::new();
        for view in &list.domains {
            let pb::DomainView { name, detail, .. } = view;
            view.notes.iter().for_each(|text| tell(format!("note: {name}: {text}")));
            match view.state() {
                State::Serving if detail.is_empty() || !self.is_retry => tell(served(view)),
                State::Serving | State::Failed if (self.is_needed)(view) => failed.push(failure(view)),
                _ => note(&format!("warning: {name} is not served: {detail}\n")),
            }
        }
        Error::gather(failed)
    }

    fn is_pending(&self, view: &pb::DomainView) -> bool {
        let is_renewing = view.state() == State::Serving && view.detail.starts_with("waiting");
        view.state() == State::Pending || self.is_retry && is_renewing
    }
}

fn terms(directory: &str) -> String {
    let (host, place) = match directory {
        DEFAULT_DIRECTORY => ("Let's Encrypt", LETS_ENCRYPT_TERMS.to_owned()),
        _ => (url_host(directory).unwrap_or(directory), format!("see termsOfService in {directory}")),
    };
    format!("certificates come from {host}; using them accepts its terms: {place}")
}

fn served(view: &pb::DomainView) -> String {
    let name = view.name.trim_start_matches("http://");
    match view.certificate.as_str() {
        // Rules from Traefik's labels are not URLs.
        _ if name.contains('(') => format!("{name} is served"),
        "off" => format!("http://{name} is served"),
        "internal" => format!("https://{name} is served; clients must trust the root from: rswarm edge ca"),
        _ => format!("https://{name} is served"),
    }
}

fn failure(view: &pb::DomainView) -> Error {
    let pb::DomainView { name, detail, .. } = view;
    let what = if view.state() == State::Serving { "keeps its old certificate" } else { "is not served" };
    let next = match render::edge::relative(view.next_attempt_at, now()).as_str() {
        "" => "the domain stays, and is served when this is solved".to_owned(),
        next => format!("the next attempt is {next}; rswarm doctor checks the name, rswarm edge retry tries at once"),
    };
    Error::Failed(format!("{name} {what}: {detail}\n       {next}"))
}
