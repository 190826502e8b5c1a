//! The `address` commands.

use std::net::IpAddr;
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::floating::{AddressState, AddressVerb, FloatingAddress};
use rswarm_types::node::Node;

use crate::args::address::Address;
use crate::client::Client;
use crate::commands::some_nodes;
use crate::errors::{Error, Result};
use crate::json::Object;
use crate::listing::Listing;
use crate::output::{line, out};
use crate::watch::{self, Look};

/// Time for a node to take an address. A provider's hook may need a minute.
const TAKEN_WITHIN: Duration = Duration::from_secs(70);

pub async fn run(client: &Client, command: Address) -> Result<()> {
    match command {
        Address::Create(args) => place(client, AddressVerb::Create, args.address, args.constraint, None).await,
        Address::Move(args) => place(client, AddressVerb::Move, args.address, Vec::new(), args.node).await,
        Address::Ls(args) => out(&listing(&all(client).await?).show(&args)?),
        Address::Rm(args) => {
            let mut failed = Vec::new();
            for address in args.addresses {
                match change(client, AddressVerb::Remove, address, Vec::new(), None).await {
                    Ok(()) => line(&address.to_string())?,
                    Err(error) => failed.push(error),
                }
            }
            Error::gather(failed)
        }
    }
}

async fn change(
    client: &Client,
    verb: AddressVerb,
    address: IpAddr,
    constraints: Vec<String>,
    node: Option<String>,
) -> Result<()> {
    // The managers of 0.7.0 do not know the call.
    client.daemon().check_upgraded().await.map_err(|status| client.explain(status))?;
    let request = pb::AddressRequest {
        verb: verb.to_pb(),
        address: address.to_pb(),
        constraints,
        node: node.unwrap_or_default(),
    };
    client.change(request, async |mut c, r| c.change_address(r).await).await.map(drop)
}

/// Gives an address to a node, and waits until that node has it.
async fn place(
    client: &Client,
    verb: AddressVerb,
    address: IpAddr,
    constraints: Vec<String>,
    node: Option<String>,
) -> Result<()> {
    change(client, verb, address, constraints, node).await?;
    let look = async || {
        let found = all(client).await?.into_iter().find(|(own, _)| own.address == address);
        let (own, holder) = found.ok_or_else(|| Error::Conflict(format!("another command has removed {address}")))?;
        let name = holder.as_ref().map(Node::display_name).unwrap_or_default();
        match own.state(holder.as_ref()) {
            AddressState::Active => Ok(Look::Done(name)),
            AddressState::Starting => Ok(Look::Pending(format!("node {name} takes {address}"))),
            AddressState::Unavailable(why) => {
                Err(Error::Failed(format!("{address} does not answer yet: {why}\n       the cluster keeps trying")))
            }
        }
    };
    line(&format!("{address} is on {}", watch::finish(Some(TAKEN_WITHIN), look).await?))
}

/// Returns the addresses with their holders.
async fn all(client: &Client) -> Result<Vec<(FloatingAddress, Option<Node>)>> {
    let cluster = client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await?;
    let addresses = Vec::<FloatingAddress>::from_pb(cluster.addresses)?;
    let names = Vec::from_iter(addresses.iter().filter_map(|own| Some(own.holder?.to_string())));
    let nodes = match names.is_empty() {
        true => Vec::new(),
        false => some_nodes(client, pb::ListNodesRequest { names, ..Default::default() }).await?,
    };
    let holder = |own: &FloatingAddress| nodes.iter().map(|view| &view.node).find(|node| Some(node.id) == own.holder);
    Ok(addresses.iter().map(|own| (own.clone(), holder(own).cloned())).collect())
}

fn listing(all: &[(FloatingAddress, Option<Node>)]) -> Listing {
    let record = |(own, holder): &(FloatingAddress, Option<Node>)| {
        let state = match own.state(holder.as_ref()) {
            AddressState::Active => "Active".to_owned(),
            AddressState::Starting => "Starting".to_owned(),
            AddressState::Unavailable(why) => format!("Unavailable: {why}"),
        };
        Object::new()
            .with("Address", own.address.to_string())
            .with("Node", holder.as_ref().map(Node::display_name).unwrap_or_default())
            .with("State", state)
            .with("Constraints", own.constraints.join(", "))
    };
    Listing {
        headers: &[("Address", "ADDRESS"), ("Node", "NODE"), ("State", "STATE"), ("Constraints", "CONSTRAINTS")],
        table: "{{.Address}}\t{{.Node}}\t{{.State}}\t{{.Constraints}}",
        quiet: "Address",
        records: all.iter().map(record).collect(),
    }
}
