//! Reads the body of `POST /networks/create`.

use bollard_stubs::models::{IpamConfig, NetworkCreateRequest};
use ipnet::IpNet;
use rswarm_types::spec::{Ipam, NetworkDriver, NetworkSpec, SubnetSpec};

use super::{Read, later, map, parsed};
use crate::answer::ApiError;

/// Reads a network's spec.
///
/// # Errors
/// If a field has an invalid value, or rswarm does not support it.
pub fn network_spec(given: NetworkCreateRequest) -> Read<NetworkSpec> {
    let driver = match given.driver.as_deref().unwrap_or_default() {
        "" | "bridge" => NetworkDriver::Bridge,
        "overlay" => NetworkDriver::Overlay,
        "macvlan" => NetworkDriver::Macvlan,
        name @ ("host" | "null") => {
            let text = format!("only one instance of \"{name}\" network is allowed");
            return Err(ApiError::new(http::StatusCode::FORBIDDEN, text));
        }
        "ipvlan" => return Err(ApiError::not_yet("network driver ipvlan is not supported")),
        name => return Err(ApiError::not_found(format!("plugin \"{name}\" not found"))),
    };
    let scope = given.scope.unwrap_or_default();
    let config_only = given.config_only.unwrap_or_default();
    let config_from = given.config_from.and_then(|from| from.network).unwrap_or_default();
    let is_clusterwide = driver.is_local() && scope == "swarm" && !config_from.is_empty();
    let usual = if driver.is_local() && !is_clusterwide { "local" } else { "swarm" };
    let is_other = !scope.is_empty() && scope != usual;
    later(is_other, &format!("Scope \"{scope}\" for a network with driver {driver}"))?;
    if given.enable_ipv4 == Some(false) && !driver.is_local() {
        return Err(ApiError::invalid("IPv4 cannot be disabled in a Swarm scoped network (EnableIPv4=false)"));
    }
    later(given.enable_ipv4 == Some(false), "a network without IPv4 (EnableIPv4=false)")?;
    let ipam = given.ipam.unwrap_or_default();
    later(!matches!(ipam.driver.as_deref(), None | Some("" | "default")), "an IPAM driver other than default")?;
    Ok(NetworkSpec {
        name: given.name,
        labels: map(given.labels),
        driver: if config_only { NetworkDriver::Null } else { driver },
        driver_opts: NetworkSpec::normal_options(map(given.options)),
        ipam: Ipam {
            subnets: ipam.config.unwrap_or_default().into_iter().map(subnet).collect::<Read<_>>()?,
            options: map(ipam.options),
        },
        ipv6: given.enable_ipv6.unwrap_or_default(),
        internal: given.internal.unwrap_or_default(),
        attachable: given.attachable.unwrap_or_default(),
        ingress: given.ingress.unwrap_or_default(),
        config_only,
        config_from,
        is_clusterwide,
    })
}

fn subnet(given: IpamConfig) -> Read<SubnetSpec> {
    let some = |text: Option<String>| text.filter(|text| !text.is_empty());
    let net: IpNet = parsed("subnet", &given.subnet.unwrap_or_default())?;
    let mut subnet = SubnetSpec::from(net.trunc());
    subnet.gateway = some(given.gateway).map(|text| parsed("gateway", &text)).transpose()?;
    let range: Option<IpNet> = some(given.ip_range).map(|text| parsed("ip-range", &text)).transpose()?;
    subnet.range = range.map(|range| range.trunc());
    for (name, address) in given.auxiliary_addresses.unwrap_or_default() {
        subnet.aux_addresses.insert(name, parsed("auxiliary address", &address)?);
    }
    Ok(subnet)
}
