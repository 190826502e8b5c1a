//! `import --from`: copies the services of a Docker Swarm, with the networks and configs that they need.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use rswarm_api::{Wire, pb};
use rswarm_client::deploy::{self, Hidden, Options};
use rswarm_docker_api::swarm_import::{Objects, Plan};
use rswarm_stack::{Stack, StackNetwork};
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::sort::CollectExt;

use super::diff;
use crate::client::Client;
use crate::commands::docker_call::get;
use crate::commands::docker_project::Arrival;
use crate::commands::{check_support, docker_project, networks, services};
use crate::errors::{Error, Result};
use crate::host::{Host, Proofs};
use crate::output::{line, note, out};

/// Name of the import in messages. The cluster receives the whole import as one change.
const NAME: &str = "import";

async fn read(from: &str) -> Result<Plan> {
    let from = Host::parse(from, &Proofs::default())?;
    if matches!(from, Host::Ssh { .. } | Host::Domain(_)) {
        return Err(Error::Usage(
            "--from takes the socket of a manager's Docker, e.g. unix:///var/run/docker.sock, or its port, tcp://HOST:2376"
                .into(),
        ));
    }
    Ok(Plan::read(&objects(&from).await?))
}

pub async fn objects(from: &Host) -> Result<Objects> {
    Ok(Objects {
        swarm: get(from, "/swarm").await?,
        networks: get(from, "/networks").await?,
        configs: get(from, "/configs").await?,
        secrets: get(from, "/secrets").await?,
        services: get(from, "/services").await?,
        volumes: get(from, "/volumes").await?,
    })
}

/// Gives up the subnets of the plan that the cluster already uses, if Docker may have chosen them itself.
pub async fn give_way(client: &Client, plan: &mut Plan) -> Result<()> {
    let blocks = networks(client).await?.into_values().flat_map(|network| network.blocks);
    for (network, subnet) in plan.give_way(&Vec::from_iter(blocks.map(|block| block.subnet))) {
        note(&format!("warning: network {network} gets a new subnet, because this cluster already uses {subnet}\n"));
    }
    Ok(())
}

/// Removes objects from the plan if the cluster already uses their names. Returns these names.
async fn leave_out_known(client: &Client, plan: &mut Plan) -> Result<Vec<String>> {
    let networks: BTreeSet<String> =
        networks(client).await?.into_values().map(|network| network.spec.name).collect_tree();
    let services: BTreeSet<String> =
        services(client).await?.iter().map(|view| view.service.spec.name.clone()).collect_tree();
    let configs = names(client, PayloadKind::Config).await?;
    let mut known = Vec::new();
    let mut is_new = |kind: &str, name: &String, there: &BTreeSet<String>| {
        let is_known = there.contains(name);
        known.extend(is_known.then(|| format!("{kind} {name}")));
        !is_known
    };
    plan.networks.retain(|network| is_new("network", &network.name, &networks));
    plan.configs.retain(|config| is_new("config", &config.spec.name, &configs));
    plan.services.retain(|service| is_new("service", &service.name, &services));
    Ok(known)
}

async fn names(client: &Client, kind: PayloadKind) -> Result<BTreeSet<String>> {
    let wanted = pb::PayloadRef { kind: kind.to_pb(), name: String::new() };
    let list = client.read(wanted, async |mut c, r| c.list_payloads(r).await).await?;
    let all: Vec<Payload> = Wire::from_pb(list.payloads)?;
    Ok(all.into_iter().map(|payload| payload.spec.name).collect())
}

/// Returns whether a service in the plan uses this secret.
fn is_needed(plan: &Plan, secret: &str) -> bool {
    let mut files = plan.services.iter().flat_map(|service| &service.task.container.files);
    files.any(|file| file.kind == PayloadKind::Secret && file.source == secret)
}

/// Returns the steps that users must do themselves.
fn advice(plan: &Plan, missing: &[String]) -> String {
    let mut text = String::new();
    if !missing.is_empty() {
        text.push_str("Secrets to make here first, since Docker does not tell what is in them:\n");
        for name in missing {
            let unused = if is_needed(plan, name) { "" } else { "    (no service has it)" };
            let _ = writeln!(text, "  rswarm secret create {name} FILE{unused}");
        }
    }
    if !plan.volumes.is_empty() {
        text.push_str("Volumes, whose files stay on their nodes until you bring them:\n");
        for (name, users) in &plan.volumes {
            let users = if users.is_empty() { "no service".to_owned() } else { users.join(", ") };
            let _ = writeln!(text, "  {name} ({users})");
        }
    }
    if !plan.constraints.is_empty() {
        text.push_str("Constraints that nodes here must fulfil:\n");
        for constraint in &plan.constraints {
            let _ = writeln!(text, "  {constraint}");
        }
    }
    if !plan.problems.is_empty() {
        text.push_str("Cannot be made:\n");
        for problem in &plan.problems {
            let _ = writeln!(text, "  {problem}");
        }
    }
    text
}

pub fn change_of(plan: &Plan) -> Result<pb::StackChange> {
    let stack = Stack {
        name: NAME.into(),
        networks: plan.networks.iter().cloned().map(StackNetwork::Own).collect(),
        payloads: plan.configs.clone(),
        services: plan.services.clone(),
        ..Stack::default()
    };
    Ok(deploy::request(&stack, &Options::default(), super::login)?)
}

pub async fn import(client: &Client, from: &str, is_dry: bool) -> Result<()> {
    let mut plan = read(from).await?;
    let known = leave_out_known(client, &mut plan).await?;
    give_way(client, &mut plan).await?;
    let here = names(client, PayloadKind::Secret).await?;
    let missing: Vec<String> = plan.secrets.iter().filter(|name| !here.contains(*name)).cloned().collect();
    if !known.is_empty() {
        note(&format!("Here already, and left as it is: {}\n", known.join(", ")));
    }
    let import =
        Arrival { stack: "", folder: None, services: &plan.services, present: &[], accepted: &[], written: &[] };
    docker_project::warn(&docker_project::objections(client, &import).await?);
    let is_whole = plan.problems.is_empty() && !missing.iter().any(|secret| is_needed(&plan, secret));
    if is_dry {
        // The managers can only compare a complete plan. If there are problems or missing secrets, list the names
        // instead.
        match is_whole {
            true => drop(diff::show(client, change_of(&plan)?, &Hidden::default()).await?),
            false => out(&listed(&plan))?,
        }
        return out(&advice(&plan, &missing));
    }
    if !is_whole {
        plan.volumes.clear();
        plan.constraints.clear();
        let advice = advice(&plan, &missing);
        return Err(Error::Failed(format!("nothing was made\n{}", advice.trim_end())));
    }
    if plan.networks.is_empty() && plan.configs.is_empty() && plan.services.is_empty() {
        return line("Nothing to import");
    }
    check_support(client, &plan.services).await?;
    let answer = client.change(change_of(&plan)?, async |mut c, r| c.deploy_stack(r).await).await?;
    super::tell(&answer).map(drop)
}

/// Lists the names of the objects that the import would create.
fn listed(plan: &Plan) -> String {
    let networks = plan.networks.iter().map(|network| ("network", &network.name));
    let configs = plan.configs.iter().map(|config| ("config", &config.spec.name));
    let services = plan.services.iter().map(|service| ("service", &service.name));
    networks.chain(configs).chain(services).map(|(kind, name)| format!("+ {kind} {name}\n")).collect()
}
