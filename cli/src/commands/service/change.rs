//! The commands `service create`, `update`, `promote`, `rollback` and `scale`.

use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_client::new_service_name;
use rswarm_client::service::Action;
use rswarm_types::ServiceId;
use rswarm_types::conflict::NameInUse;
use rswarm_types::edge::domain::{self, Domain};
use rswarm_types::network::DEFAULT_BRIDGE;
use rswarm_types::parse::parse_network;
use rswarm_types::spec::{PublishMode, ServiceSpec};

use crate::args::service::{Create, Scale};
use crate::args::service_flags::WaitFlags;
use crate::args::service_update::Update;
use crate::client::{Client, reference, retry_stale};
use crate::commands::image::{credentials, resolve};
use crate::commands::network::edge;
use crate::commands::{check_support, networks, service_named};
use crate::errors::{Error, Result};
use crate::files;
use crate::output::{line, note};
use crate::questions::ask_about_service;
use crate::specs::{self, Surroundings};
use crate::view::ServiceView;
use crate::wait::Awaited;

/// Maximum time to look up a network if the command line already has errors.
const LOOK_DEADLINE: Duration = Duration::from_secs(1);

pub fn surroundings() -> Surroundings<'static> {
    Surroundings { env: &|name| std::env::var(name).ok(), read: &files::read_text }
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
}

/// Waits for services and for the domains in `specs`, unless `--detach` is given.
async fn wait(client: &Client, services: &[Awaited], specs: &[ServiceSpec], flags: &WaitFlags) -> Result<()> {
    if flags.detach {
        return Ok(());
    }
    let converged = edge::converge(client, services, specs, flags).await;
    warn_of_lost_data(client, specs).await;
    converged.map(drop)
}

/// Names the data that these services lack, or will lose with their tasks. Only nodes know, so
/// call this after the tasks have started.
pub async fn warn_of_lost_data(client: &Client, specs: &[ServiceSpec]) {
    let services: Vec<String> =
        specs.iter().filter(|spec| spec.writes_data() || spec.is_compose()).map(|spec| spec.name.clone()).collect();
    if services.is_empty() {
        return;
    }
    let request = pb::TroublesRequest { services };
    match client.read(request, async |mut c, r| c.list_troubles(r).await).await {
        Ok(list) => {
            let lasting = list.troubles.iter().filter(|finding| {
                ["volume-unnamed", "volume-unmanageable", "data-left-behind"].contains(&&*finding.code)
            });
            for finding in lasting {
                note(&format!("warning: {}\n         {}\n", finding.problem, finding.advice));
            }
        }
        Err(error) => note(&format!("warning: cannot check the volumes: {error}\n")),
    }
}

pub async fn create(client: &Client, mut args: Create) -> Result<()> {
    if args.name.is_empty() {
        args.name = new_service_name().map_err(|e| Error::Failed(format!("no random bits: {e}")))?;
    }
    let mut spec = match specs::service_spec(&args, &surroundings()) {
        Ok(spec) => spec,
        Err(error) => return Err(with_unknown_networks(client, error, &args.network).await),
    };
    check_support(client, std::slice::from_ref(&spec)).await?;
    let image = spec.task.container.image.clone();
    if !args.flags.no_resolve_image {
        resolve::pin(client, &mut spec, None).await?;
    }
    let registry_auth = if args.flags.with_registry_auth { credentials(&image)? } else { String::new() };
    let is_chosen = spec.endpoint.ports.iter().any(|port| port.published == 0 && port.mode == PublishMode::Ingress);
    if !spec.task.container.mounts.is_empty() {
        let (spec, registry_auth) = (Some(spec.to_pb()), Some(registry_auth.clone()));
        ask_about_service(client, &pb::UpdateServiceRequest { spec, registry_auth, ..Default::default() }).await?;
    }
    let request = pb::CreateServiceRequest { spec: Some(spec.to_pb()), registry_auth };
    let answer = client.change(request, async |mut c, r| c.create_service(r).await).await;
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => return Err(of_this_node(client, explain_conflict(error, &args.name), &args.network).await),
    };
    warn(&answer.warnings);
    let id: ServiceId = Wire::from_pb(answer.id)?;
    line(&id.to_string())?;
    if is_chosen {
        say_ports(client, &id).await;
    }
    wait(
        client,
        &[Awaited { id: id.to_string(), name: args.name, version: Some(answer.version) }],
        &[spec],
        &args.flags.wait,
    )
    .await
}

/// If the service name is taken, adds the commands that update or remove the existing service.
fn explain_conflict(error: Error, name: &str) -> Error {
    match error {
        Error::Conflict(why) if NameInUse::parse(&why).is_some() => Error::Conflict(format!(
            "{why}\n       change that one: rswarm service update {name}; or remove it first: rswarm service rm {name}"
        )),
        other => other,
    }
}

/// If the cluster does not know a network but this node has one with that name, adds this to the error.
async fn of_this_node(client: &Client, error: Error, networks: &[String]) -> Error {
    let Error::Usage(why) = &error else { return error };
    let Ok(known) = self::networks(client).await else { return error };
    let is_known = |name: &String| known.values().any(|network| network.spec.name == *name);
    let mut wanted = networks.iter().filter_map(|text| parse_network(text).ok()).map(|network| network.target);
    let Some(name) = wanted.find(|name| !is_known(name)) else { return error };
    let list = client.node(pb::Empty {}, async |mut node, r| node.list_networks(r).await).await.unwrap_or_default();
    let mut there = list.networks.into_iter().filter_map(|one| one.network?.spec);
    match there.any(|spec| spec.name == name) {
        true => Error::Usage(format!(
            "{why}\n       the one that is there is of this node alone; first: rswarm network rm {name}"
        )),
        false => error,
    }
}

/// Prints the published ports that the cluster chose.
async fn say_ports(client: &Client, id: &ServiceId) {
    // Ignore errors: the service has already been created.
    let Ok(view) = service_named(client, &id.to_string()).await else { return };
    for port in view.service.ports.iter().filter(|port| port.mode == PublishMode::Ingress) {
        let at = port.address.map(|address| match address.is_unspecified() {
            true => format!(", over IPv{} alone", if address.is_ipv4() { 4 } else { 6 }),
            false => format!(", at {address} alone"),
        });
        let at = at.unwrap_or_default();
        note(&format!("port {}/{} answers as {} on every node{at}\n", port.target, port.protocol, port.published));
    }
}

/// Adds an error for each network that does not exist, so that the user sees all problems at once. Only the managers
/// know the networks. If they do not answer, the other errors are still returned.
async fn with_unknown_networks(client: &Client, error: Error, networks: &[String]) -> Error {
    let mut all = match error {
        Error::Several(all) => all,
        one => vec![one],
    };
    for wanted in networks.iter().filter_map(|text| parse_network(text).ok()) {
        let name = &wanted.target;
        if name == DEFAULT_BRIDGE {
            continue;
        }
        let look = client.read(reference(name), async |mut c, r| c.get_network(r).await);
        match tokio::time::timeout(LOOK_DEADLINE, look).await {
            Ok(Err(Error::NotFound(why))) => all.push(Error::Usage(format!(
                "invalid --network: {why}; create it with: rswarm network create --driver overlay {name}"
            ))),
            Ok(_) => {}
            Err(_) => break,
        }
    }
    Error::Several(all)
}

/// Sends a spec that replaces the version in `view`. Returns the new version of the service.
async fn send(
    client: &Client,
    view: &ServiceView,
    spec: &ServiceSpec,
    auth: Option<String>,
    accept_data: &[String],
) -> Result<u64> {
    check_support(client, std::slice::from_ref(spec)).await?;
    let mut spec = spec.to_pb();
    // Without this field, managers keep the present lists of ports.
    spec.endpoint.get_or_insert_default().access.get_or_insert_default();
    let request = pb::UpdateServiceRequest {
        accept_data: accept_data.to_vec(),
        name: view.service.id.to_string(),
        version: view.service.meta.version,
        spec: Some(spec),
        registry_auth: auth,
        rollback: false,
        revision: 0,
    };
    send_update(client, view, request).await
}

/// Sends an update, after the questions about its data. Returns the new version.
async fn send_update(client: &Client, view: &ServiceView, mut request: pb::UpdateServiceRequest) -> Result<u64> {
    let new = Option::<ServiceSpec>::from_pb(request.spec.clone())?;
    let has_mounts = new.iter().chain([&*view.service.spec]).any(|spec| !spec.task.container.mounts.is_empty());
    if request.rollback || has_mounts {
        let answers = ask_about_service(client, &request).await?;
        request.accept_data.extend(answers);
    }
    let answer = client.change(request, async |mut c, r| c.update_service(r).await).await?;
    warn(&answer.warnings);
    Ok(answer.version)
}

pub async fn update(client: &Client, args: Update) -> Result<()> {
    if args.rollback {
        // A rollback would ignore all other changes, so reject them.
        let plain = Update {
            rollback: true,
            consent: args.consent.clone(),
            service: args.service.clone(),
            flags: crate::args::service_flags::SpecFlags { wait: args.flags.wait.clone(), ..Default::default() },
            ..Default::default()
        };
        if format!("{args:?}") != format!("{plain:?}") {
            return Err(Error::Usage("--rollback goes with no other change: leave the other flags out".into()));
        }
        return rollback(client, &args.service, None, &args.consent.accept_data, &args.flags.wait).await;
    }
    let changes_networks = !args.network_add.is_empty() || !args.network_rm.is_empty();
    let networks = if changes_networks { networks(client).await? } else { Default::default() };
    let network_id = |name: &str| {
        networks.values().find(|n| n.spec.name == name || n.id.to_string() == name).map(|n| n.id.to_string())
    };
    let (id, version, relabelled) = retry_stale(async || {
        let view = service_named(client, &args.service).await?;
        let mut spec = view.service.spec.as_ref().clone();
        warn(&specs::removes_nothing(&args, &spec, &network_id));
        specs::change_service(&args, &mut spec, &network_id, &surroundings())?;
        if args.image.is_some() {
            // The new image may support other platforms than the old one.
            spec.task.placement.platforms.clear();
            if !args.flags.no_resolve_image {
                resolve::pin(client, &mut spec, Some(&view.service)).await?;
            }
        }
        let auth = match args.flags.with_registry_auth {
            true => Some(credentials(&spec.task.container.image)?),
            false => None,
        };
        let version = send(client, &view, &spec, auth, &args.consent.accept_data).await?;
        // A domain that had a problem before must not make other updates fail.
        let has_new_labels = spec.labels != view.service.spec.labels || !args.domain_add.is_empty();
        let known = domain::of_labels(&view.service.spec.labels);
        let named: Vec<Domain> = args.domain_add.iter().filter_map(|text| domain::parse(text).ok()).flatten().collect();
        domain::remove(&mut spec.labels, |domain| known.contains(domain) && !named.contains(domain));
        Ok((view.service.id, version, has_new_labels.then_some(spec)))
    })
    .await?;
    line(&args.service)?;
    let awaited = Awaited { id: id.to_string(), name: args.service.clone(), version: Some(version) };
    wait(client, &[awaited], relabelled.as_slice(), &args.flags.wait).await
}

/// Applies an action to the latest version of a service. Returns the service's id and its new version.
pub async fn act(client: &Client, service: &str, action: Action, accept_data: &[String]) -> Result<(ServiceId, u64)> {
    retry_stale(async || {
        let view = service_named(client, service).await?;
        let request = action.request(&view.service).map_err(Error::Usage)?;
        let request = pb::UpdateServiceRequest { accept_data: accept_data.to_vec(), ..request };
        Ok((view.service.id, send_update(client, &view, request).await?))
    })
    .await
}

pub async fn promote(client: &Client, service: &str, flags: &WaitFlags) -> Result<()> {
    let request = pb::PromoteServiceRequest { name: service.to_owned(), revision: 0 };
    let answer = client.change(request, async |mut c, r| c.promote_service(r).await).await?;
    let id: ServiceId = Wire::from_pb(answer.id)?;
    line(service)?;
    let awaited = Awaited { id: id.to_string(), name: service.to_owned(), version: Some(answer.version) };
    wait(client, &[awaited], &[], flags).await
}

pub async fn rollback(
    client: &Client,
    service: &str,
    to: Option<u64>,
    accept_data: &[String],
    flags: &WaitFlags,
) -> Result<()> {
    let (id, version) = act(client, service, Action::Rollback(to.unwrap_or_default()), accept_data).await?;
    line(service)?;
    wait(client, &[Awaited { id: id.to_string(), name: service.to_owned(), version: Some(version) }], &[], flags).await
}

/// Parses `SERVICE=REPLICAS`.
fn wanted(text: &str) -> Result<(String, u64)> {
    let wrong = |problem: &str| {
        Error::Usage(format!("invalid scale \"{text}\": {problem}\n       allowed: SERVICE=REPLICAS, e.g. web=3"))
    };
    let (name, replicas) = text.split_once('=').ok_or_else(|| wrong("no \"=\""))?;
    let replicas = replicas.parse().map_err(|_| wrong("the number of replicas is not a whole number from 0"))?;
    if name.is_empty() { Err(wrong("no service")) } else { Ok((name.to_owned(), replicas)) }
}

pub async fn scale(client: &Client, args: Scale) -> Result<()> {
    if let [name, count] = &args.services[..]
        && !name.contains('=')
        && count.parse::<u64>().is_ok()
    {
        return Err(Error::Usage(format!("name and number are one word: rswarm service scale {name}={count}")));
    }
    let (mut all, mut failed) = (Vec::new(), Vec::new());
    for text in &args.services {
        match wanted(text) {
            Ok((name, _)) if all.iter().any(|(other, _)| *other == name) => {
                failed.push(Error::Usage(format!("service \"{name}\" is named twice")));
            }
            Ok(one) => all.push(one),
            Err(error) => return Err(error),
        }
    }
    Error::gather(failed)?;
    let (mut awaited, mut failed) = (Vec::new(), Vec::new());
    for (name, replicas) in all {
        match act(client, &name, Action::Scale(replicas), &[]).await {
            Ok((id, version)) => {
                line(&format!("{name} scaled to {replicas}"))?;
                awaited.push(Awaited { id: id.to_string(), name, version: Some(version) });
            }
            Err(error) => failed.push(error),
        }
    }
    if let Err(error) = wait(client, &awaited, &[], &args.wait).await {
        failed.push(error);
    }
    Error::gather(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_reads_service_and_number() {
        assert_eq!(wanted("web=3").unwrap(), ("web".into(), 3));
        for wrong in ["web", "web=", "web=-1", "=3", "web=x"] {
            let error = wanted(wrong).unwrap_err();
            assert!(error.code() == 2 && error.to_string().contains(wrong), "{error}");
        }
    }
}
