//! The command `node add`.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::limits::DATA_PATH_PORT;
use rswarm_types::spec::{Availability, ClusterSpec, NodeSpec, Role};
use rswarm_types::{ClusterId, NodeId, validate};
use tokio::time::Instant;

use crate::args::node::Add;
use crate::client::Client;
use crate::commands::cluster::doctor;
use crate::commands::nodes;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::install::health::{self, until_healthy};
use crate::install::{Destination, Machine, Passwords, Programs, facts, stage_all};
use crate::output::{line, note, out};
use crate::render;
use crate::render::status::OF_TWO_MANAGERS;
use crate::specs::Problems;
use crate::view::NodeView;
use crate::watch::{self, Look};

/// Time for which `doctor` is repeated if it finds a fault, because new nodes need a moment to find each other.
const SETTLE: Duration = Duration::from_secs(10);
const TO_CREATE: &str = "to create a new cluster on the first host, add --init\n       \
                         to use a cluster elsewhere, begin with: rswarm -H ssh://USER@MANAGER node add";

/// A host that has been examined.
struct NewHost {
    machine: Machine,
    advertise: String,
    site: Option<String>,
}

/// A cluster that existed when the command began.
struct Known {
    client: Client,
    id: ClusterId,
    nodes: Vec<NodeView>,
    data_path_port: u16,
}

/// The result of the checks. The new hosts have a copy of the program, but nothing is installed yet.
#[derive(Default)]
struct Plan {
    /// `None` if the first of `hosts` creates the cluster.
    known: Option<Known>,
    /// With `--init`, the first host as soon as it is a node. It is then not in `hosts`.
    founder: Option<(Destination, NodeId)>,
    hosts: Vec<NewHost>,
}

impl Known {
    async fn read(client: Client) -> Result<Self> {
        let cluster = client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await?;
        // Find out now whether this node may add others.
        client.read(pb::Empty {}, async |mut c, r| c.get_tokens(r).await).await?;
        let spec: ClusterSpec = Wire::from_pb(cluster.spec.unwrap_or_default())?;
        let (id, nodes) = (Wire::from_pb(cluster.id)?, nodes(&client).await?);
        Ok(Self { client, id, nodes, data_path_port: spec.data_path_port })
    }

    async fn of_daemon(daemon: &Host) -> Result<Self> {
        let client = Client::connect(daemon).await.map_err(|error| match error {
            Error::NoManager(why) => Error::NoManager(format!("{why}\n       {TO_CREATE}")),
            other => other,
        })?;
        if client.info().await?.swarm_state == "inactive" {
            return Err(Error::NoManager(format!("this node is not part of a swarm\n       {TO_CREATE}")));
        }
        Self::read(client).await
    }
}

/// `daemon` belongs to the cluster. With `--init`, the first host's daemon takes its place.
pub async fn run(daemon: &Host, args: &Add) -> Result<()> {
    let (destinations, labels) = read_flags(args)?;
    let Plan { known, mut founder, hosts } = plan(daemon, args, destinations).await?;
    let (mut hosts, mut added, mut problems) = (hosts.into_iter(), Vec::new(), Vec::new());
    let client = match known {
        Some(known) => known.client,
        None => {
            let first = hosts.next().ok_or_else(|| Error::Usage("--init needs a host".into()))?;
            let to = first.machine.to.clone();
            let (client, id) = create_cluster(first).await?;
            founder = Some((to, id));
            client
        }
    };
    if let Some((to, id)) = &founder {
        added.push(finish(&client, (to, *id), Role::Manager, &labels).await?);
    }
    let role = if args.manager { Role::Manager } else { Role::Worker };
    for host in hosts {
        let to = host.machine.to.clone();
        let adding = async { finish(&client, (&to, join(&client, host, role).await?), role, &labels).await };
        match adding.await {
            Ok(node) => added.push(node),
            Err(error) => problems.push(error),
        }
    }
    if !added.is_empty() {
        problems.extend(diagnose(&client, &added).await.err());
    }
    if let Some(url) = founder.and_then(|(to, _)| to.label()) {
        note(&format!("to use this cluster from here: rswarm context create NAME --docker host={url}\n"));
    }
    Error::gather(problems)
}

/// Checks all hosts, and reports all their problems at once.
async fn plan(daemon: &Host, args: &Add, destinations: Vec<(Destination, String)>) -> Result<Plan> {
    let (programs, mut passwords) = (Programs::read(&args.ssh.program)?, Passwords::new(args.ssh.sudo_password_stdin)?);
    let (mut plan, mut problems) = (Plan::default(), Vec::new());
    if !args.init {
        plan.known = Some(Known::of_daemon(daemon).await?);
    }
    for (position, (to, advertise)) in destinations.into_iter().enumerate() {
        let is_first = args.init && position == 0;
        let data_path_port = plan.known.as_ref().map_or(DATA_PATH_PORT, |known| known.data_path_port);
        let ports = facts::ports(args.manager || is_first, data_path_port);
        match Machine::open(to.to_string(), to, &mut passwords, &ports).await {
            Ok(machine) if is_first && machine.facts.member.is_some() => {
                plan.founder = machine.facts.member.map(|(_, id)| (machine.to.clone(), id));
                plan.known = Some(existing_cluster(machine).await?);
            }
            Ok(machine) => {
                let mut found = check(&machine, plan.known.as_ref(), &plan.hosts, &programs);
                found.extend(machine.facts.problem_to_advertise(&advertise).filter(|_| machine.facts.member.is_none()));
                problems.extend(found.into_iter().map(|problem| machine.error(problem)));
                plan.hosts.push(NewHost { machine, advertise, site: args.site.clone() });
            }
            // Without the first host, nobody can tell whether the others are in its cluster.
            Err(error) if is_first => return Err(error),
            Err(error) => problems.push(error),
        }
    }
    if problems.is_empty() {
        let new = plan.hosts.iter_mut().map(|host| &mut host.machine).filter(|machine| machine.facts.member.is_none());
        problems = stage_all(new.collect(), &programs).await;
    }
    let Err(error) = Error::gather(problems) else { return Ok(plan) };
    for host in plan.hosts {
        host.machine.close().await;
    }
    note("no host was changed\n");
    Err(error)
}

/// Each destination with its advertised address, and the labels.
type Flags = (Vec<(Destination, String)>, BTreeMap<String, String>);

fn read_flags(args: &Add) -> Result<Flags> {
    let mut problems = Problems::default();
    let labels = problems.labels("--label", &args.label);
    problems.broken(validate::node_spec(&NodeSpec { labels: labels.clone(), ..NodeSpec::default() }));
    problems.take("--site", args.site.as_deref().map(rswarm_types::site::parse_name).transpose());
    let count = args.destinations.len();
    let addresses = match &args.advertise_addr[..] {
        [] => vec![String::new(); count],
        all if all.len() == count => all.to_vec(),
        [interface] if !rswarm_types::machine::is_address(interface) => vec![interface.clone(); count],
        _ => {
            problems.add(
                "--advertise-addr",
                format!("for {count} hosts: give one interface for all, or repeat the flag for each host"),
            );
            Vec::new()
        }
    };
    let mut destinations = Vec::new();
    for text in &args.destinations {
        problems.keep(Destination::parse(text).map(|to| destinations.push(to)));
    }
    problems.finish().map(|()| (destinations.into_iter().zip(addresses).collect(), labels))
}

/// Returns the reasons why a machine cannot be added after `earlier` ones. Without `known`, the cluster is new.
fn check(machine: &Machine, known: Option<&Known>, earlier: &[NewHost], programs: &Programs) -> Vec<String> {
    let facts = &machine.facts;
    if let Some(twin) = earlier.iter().find(|host| host.machine.facts.machine == facts.machine) {
        return vec![format!("it is the same machine as {}", twin.machine.name)];
    }
    let nodes = known.map_or(&[][..], |known| &known.nodes[..]);
    let problem = match facts.member {
        Some((cluster, _)) if known.is_none_or(|known| known.id != cluster) => {
            "it is a node of another cluster\n       to take it out of that cluster, run there: rswarm leave"
        }
        Some((_, id)) if nodes.iter().all(|view| view.node.id != id) => {
            "it was removed from this cluster\n       run there first: rswarm leave --force"
        }
        Some((_, id)) if nodes.iter().any(|view| view.node.id == id && facts.is_copy_of(&view.node)) => {
            "it is a copy of a node that runs elsewhere\n       run there first: rswarm leave --force"
        }
        Some(_) if !facts.answers => {
            "it is a node of this cluster, but its daemon does not answer\n       run there: systemctl start rswarm"
        }
        Some(_) => return Vec::new(),
        None => {
            let names = nodes.iter().filter(|view| !view.node.is_lost()).map(|view| &view.node.description.hostname);
            if names.chain(earlier.iter().map(|host| &host.machine.facts.hostname)).any(|name| *name == facts.hostname)
            {
                note(&format!(
                    "warning: {}: another node is also called {}; to rename it, run there: hostnamectl set-hostname NAME\n",
                    machine.name, facts.hostname
                ));
            }
            let processor = programs.for_processor(&facts.processor).err();
            return facts.problems_to_install().into_iter().chain(processor).chain(facts.problems_to_join()).collect();
        }
    };
    vec![problem.to_owned()]
}

/// Returns the cluster of a first host that already is a node.
async fn existing_cluster(machine: Machine) -> Result<Known> {
    if !machine.facts.answers {
        return Err(machine
            .error("it is in a cluster, but its daemon does not answer\n       run there: systemctl start rswarm"));
    }
    machine.say("is already in a cluster");
    let name = machine.name.clone();
    let client = machine.into_client().await?;
    let reading = async {
        let info = client.info().await?;
        match (info.is_manager, info.swarm_state.as_str()) {
            (true, _) => Known::read(client).await,
            (_, "locked") => Err(Error::Failed("it is locked\n       run there: rswarm unlock".into())),
            _ => Err(Error::Failed("it is no manager\n       name a manager first, or run there: rswarm leave".into())),
        }
    };
    reading.await.map_err(|error| at(&name, &error))
}

fn at(name: &str, error: &Error) -> Error {
    Error::Failed(format!("{name}: {error}"))
}

fn warn(name: &str, warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {name}: {warning}\n")));
}

async fn create_cluster(NewHost { mut machine, advertise, site }: NewHost) -> Result<(Client, NodeId)> {
    machine.install(true).await?;
    machine.say("creating the cluster");
    let name = machine.name.clone();
    let client = machine.into_client().await?;
    let spec = Some(ClusterSpec::default().to_pb());
    let request = pb::InitRequest { advertise_address: advertise, spec, site, ..Default::default() };
    let reply = client.node(request, async |mut c, r| c.init(r).await).await.map_err(|error| at(&name, &error))?;
    warn(&name, &reply.warnings);
    Ok((client, Wire::from_pb(reply.node)?))
}

/// Installs rswarm and joins the cluster, unless the host is already a node.
async fn join(cluster: &Client, NewHost { mut machine, advertise, site }: NewHost, role: Role) -> Result<NodeId> {
    if let Some((_, id)) = machine.facts.member {
        machine.say("is already in the cluster");
        machine.close().await;
        return Ok(id);
    }
    machine.install(true).await?;
    machine.say(&format!("joining as a {role}"));
    let name = machine.name.clone();
    let daemon = machine.into_client().await?.waiting_for(format!("{name}: joining"));
    let joining = async {
        let tokens = cluster.read(pb::Empty {}, async |mut c, r| c.get_tokens(r).await).await?;
        let managers = nodes(cluster).await?.into_iter().filter(|view| view.is_reachable || view.is_leader);
        let manager = managers
            .max_by_key(|view| view.is_leader)
            .and_then(|view| Some((view.node.description.control_address?, view.node)));
        let (control, manager) = manager.ok_or_else(|| Error::NoManager("no manager is reachable".into()))?;
        // From another site, the manager may only answer where SSH has reached it.
        let ssh =
            manager.spec.labels.get(Destination::LABEL).and_then(|label| match Destination::parse(label).ok()? {
                Destination::Ssh { target, .. } => target.rsplit('@').next().map(str::to_owned),
                Destination::Local => None,
            });
        let with_port = |host: String| {
            if host.contains(':') {
                format!("[{host}]:{}", control.port())
            } else {
                format!("{host}:{}", control.port())
            }
        };
        let request = pb::JoinRequest {
            remote: control.to_string(),
            other_remotes: manager.public().map(|own| own.to_string()).into_iter().chain(ssh).map(with_port).collect(),
            site,
            token: if role == Role::Manager { tokens.manager } else { tokens.worker },
            advertise_address: advertise,
            availability: Availability::Active.to_pb(),
            ..Default::default()
        };
        daemon.node(request, async |mut c, r| c.join(r).await).await
    };
    let reply = joining.await.map_err(|error| at(&name, &error))?;
    if !reply.site_note.is_empty() {
        note(&format!("{name}: {}\n", reply.site_note));
    }
    warn(&name, &reply.warnings);
    Ok(Wire::from_pb(reply.node)?)
}

/// Gives a node its labels and its role, and waits until it is healthy. Returns its id and its name.
async fn finish(
    cluster: &Client,
    (to, id): (&Destination, NodeId),
    role: Role,
    labels: &BTreeMap<String, String>,
) -> Result<(NodeId, String)> {
    let finishing = async {
        let change = |view: &NodeView, spec: &mut NodeSpec| {
            spec.labels.extend(to.label().map(|label| (Destination::LABEL.to_owned(), label)));
            spec.labels.extend(labels.clone());
            Ok(*spec != view.node.spec)
        };
        // The manager that answers may not have applied the node's admission yet.
        let is_known = async || Ok(health::view(cluster, id).await.err().map(|error| error.to_string()));
        until_healthy(&to.to_string(), Duration::ZERO, is_known).await?;
        super::change(cluster, &id.to_string(), change).await?;
        if role == Role::Manager && super::set_role(cluster, &id.to_string(), role).await? {
            super::until_it_votes(cluster, &id.to_string()).await?;
        }
        let look = async || Ok(health::problem(&health::view(cluster, id).await?));
        until_healthy(&to.to_string(), Duration::ZERO, look).await?;
        health::view(cluster, id).await
    };
    let node = finishing.await.map_err(|error| at(&to.to_string(), &error))?.node;
    line(&format!("Node {} is ready as a {}.", node.display_name(), node.spec.role))?;
    Ok((id, node.display_name()))
}

/// Returns whether a finding is a fault of one of these ready nodes. A machine that has joined again shares its name
/// with its former node, which is down.
fn is_fault_of(finding: &pb::Finding, names: &[String]) -> bool {
    finding.is_fault && finding.code != "node-down" && finding.nodes.iter().any(|name| names.contains(name))
}

/// Runs `doctor`, and fails if it finds a fault of one of these nodes.
async fn diagnose(cluster: &Client, added: &[(NodeId, String)]) -> Result<()> {
    let names: Vec<String> = added.iter().map(|(_, name)| name.clone()).collect();
    let is_added = |id: NodeId| added.iter().any(|(other, _)| *other == id);
    let began = Instant::now();
    let look = async || {
        let diagnosis = doctor::examine(&cluster.waiting_for("checking the nodes".into()), &|_| {}).await?;
        let views = nodes(cluster).await?;
        let are_ready = views.iter().filter(|view| is_added(view.node.id)).all(|view| health::problem(view).is_none());
        let is_healthy = are_ready && !diagnosis.findings.iter().any(|finding| is_fault_of(finding, &names));
        if is_healthy || began.elapsed() > SETTLE {
            out(&render::doctor::text(&diagnosis))?;
            if views.iter().filter(|view| view.node.membership.is_voter).count() == 2 {
                note(&format!("{OF_TWO_MANAGERS}\n"));
            }
            let failure = "the nodes are in the cluster, but have faults\n       fix them, and then run: rswarm doctor";
            return if is_healthy { Ok(Look::Done(())) } else { Err(Error::Failed(failure.into())) };
        }
        // Each look makes all nodes work.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(Look::Pending("checking the nodes".into()))
    };
    watch::finish(None, look).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::node::Node;
    use crate::args::{Command, Lazy, parse};

    fn addresses(flags: &str) -> Result<Vec<String>> {
        let line = format!("rswarm node add {flags}");
        let Command::Node(Lazy(Node::Add(args))) = parse(line.split(' ').map(Into::into)).unwrap().command else {
            panic!()
        };
        Ok(read_flags(&args)?.0.into_iter().map(|(_, address)| address).collect())
    }

    #[test]
    fn the_former_node_of_a_machine_is_no_fault_of_the_new_one() {
        let counts = |code: &str, node: &str| {
            let finding =
                pb::Finding { code: code.into(), nodes: vec![node.into()], is_fault: true, ..Default::default() };
            is_fault_of(&finding, &["w1".to_owned()])
        };
        assert!(counts("disk", "w1") && !counts("disk", "w2") && !counts("node-down", "w1"));
    }

    #[test]
    fn an_interface_is_for_all_hosts_and_an_address_for_one() {
        assert_eq!(addresses("a b").unwrap(), ["", ""]);
        assert_eq!(addresses("--advertise-addr eth1 a b").unwrap(), ["eth1", "eth1"]);
        assert_eq!(addresses("--advertise-addr 10.0.0.1 --advertise-addr eth1 a b").unwrap(), ["10.0.0.1", "eth1"]);
        for flags in ["--advertise-addr 10.0.0.1 a b", "--advertise-addr [fd00::1]:99 a b", "--label =1 a", "-- -v"] {
            assert_eq!(addresses(flags).unwrap_err().code(), 2, "{flags}");
        }
    }
}
