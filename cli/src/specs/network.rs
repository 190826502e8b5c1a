//! Converts the flags of `network create` to a spec.

use std::net::IpAddr;

use ipnet::IpNet;
use rswarm_types::parse::{ParseError, parse_label};
use rswarm_types::spec::{Ipam, NetworkDriver, NetworkSpec, SubnetSpec};
use rswarm_types::validate;

use super::Problems;
use super::create::address;
use crate::args::network::Create;
use crate::errors::Result;

/// Returns the network that the flags describe.
///
/// # Errors
/// Returns all problems with the flags, including those that are not supported yet.
pub fn network_spec(args: &Create) -> Result<NetworkSpec> {
    let mut problems = Problems::default();
    let is = |given: &str, known: &str| given.eq_ignore_ascii_case(known);
    let known = [NetworkDriver::Bridge, NetworkDriver::Macvlan, NetworkDriver::Overlay];
    let driver = known.into_iter().find(|driver| is(&args.driver, &driver.to_string()));
    if driver.is_none() {
        problems.add("--driver", format!("\"{}\": must be bridge, macvlan or overlay", args.driver));
    }
    let driver = driver.unwrap_or_default();
    let is_clusterwide = driver.is_local()
        && args.config_from.is_some()
        && args.scope.as_deref().is_some_and(|given| is(given, "swarm"));
    let scope = if driver.is_local() && !is_clusterwide { "local" } else { "swarm" };
    if let Some(given) = args.scope.as_deref().filter(|given| !is(given, scope)) {
        problems.add("--scope", format!("\"{given}\": networks of driver {driver} have the scope {scope}"));
    }
    if !is(&args.ipam_driver, "default") {
        problems.say("an --ipam-driver other than default is not supported");
    }
    if !args.ipv4 {
        problems.say("--ipv4=false is not supported");
    }
    let spec = NetworkSpec {
        name: args.name.clone(),
        labels: problems.labels("--label", &args.label),
        driver: if args.config_only { NetworkDriver::Null } else { driver },
        driver_opts: NetworkSpec::normal_options(problems.labels("--opt", &args.opt)),
        ipam: Ipam { subnets: subnets(args, &mut problems), options: problems.labels("--ipam-opt", &args.ipam_opt) },
        ipv6: args.ipv6,
        internal: args.internal,
        attachable: args.attachable,
        ingress: args.ingress,
        config_only: args.config_only,
        config_from: args.config_from.clone().unwrap_or_default(),
        is_clusterwide,
    };
    problems.broken(validate::network_spec(&spec));
    problems.finish()?;
    Ok(spec)
}

/// Returns the subnets. Each gateway, range and reserved address belongs to the subnet that contains it.
fn subnets(args: &Create, problems: &mut Problems) -> Vec<SubnetSpec> {
    let mut subnets: Vec<SubnetSpec> =
        problems.each("--subnet", &args.subnet, net).into_iter().map(|subnet| subnet.trunc().into()).collect();
    for gateway in problems.each("--gateway", &args.gateway, address) {
        match subnets.iter_mut().find(|s| s.subnet.contains(&gateway)) {
            Some(subnet) if subnet.gateway.is_none() => subnet.gateway = Some(gateway),
            Some(_) => problems.add("--gateway", format!("\"{gateway}\": its subnet already has a gateway")),
            None => problems.add("--gateway", format!("\"{gateway}\": it is in none of the --subnet values")),
        }
    }
    for range in problems.each("--ip-range", &args.ip_range, net) {
        match subnets.iter_mut().find(|s| s.subnet.contains(&range)) {
            Some(subnet) if subnet.range.is_none() => subnet.range = Some(range.trunc()),
            Some(_) => problems.add("--ip-range", format!("\"{range}\": its subnet already has a range")),
            None => problems.add("--ip-range", format!("\"{range}\": it is in none of the --subnet values")),
        }
    }
    for (name, reserved) in problems.each("--aux-address", &args.aux_address, named_address) {
        match subnets.iter_mut().find(|s| s.subnet.contains(&reserved)) {
            // Names of reserved addresses must only be unique within a subnet.
            Some(subnet) => {
                if subnet.aux_addresses.insert(name.clone(), reserved).is_some() {
                    problems
                        .add("--aux-address", format!("\"{name}\": its subnet already has an address with this name"));
                }
            }
            None => {
                problems.add("--aux-address", format!("\"{name}={reserved}\": it is in none of the --subnet values"))
            }
        }
    }
    subnets
}

fn net(text: &str) -> std::result::Result<IpNet, ParseError> {
    text.parse().map_err(|_| ParseError::new(text, "not a subnet", "ADDRESS/LENGTH, e.g. 10.9.0.0/24 or fd00:9::/64"))
}

/// Parses `NAME=IP`.
fn named_address(text: &str) -> std::result::Result<(String, IpAddr), ParseError> {
    let (name, value) = parse_label(text)?;
    match value.parse() {
        Ok(address) => Ok((name, address)),
        Err(_) => Err(ParseError::new(text, format!("address is \"{value}\""), "NAME=IP, e.g. router=10.9.0.5")),
    }
}
