//! Checks published ports for conflicts, and allocates numbers for ports without one.

use std::sync::Arc;

use rswarm_types::conflict::PortInUse;
use rswarm_types::limits::DYNAMIC_PORTS;
use rswarm_types::service::Service;
use rswarm_types::spec::{PortConfig, PublishMode, ServiceSpec};
use rswarm_types::{Refusal, ServiceId};

use crate::apply::Draft;

/// Returns the wanted ports. Ports without a number keep the one that the service already has for them.
///
/// A port keeps its number if its target, protocol, mode and address are the same, unless another wanted port asks for
/// that number.
pub(crate) fn with_kept_numbers(wanted: &[PortConfig], old: &[PortConfig]) -> Vec<PortConfig> {
    let mut out: Vec<PortConfig> = wanted.to_vec();
    for at in 0..out.len() {
        if out[at].published != 0 || out[at].mode == PublishMode::Host {
            continue;
        }
        let is_same = |p: &&PortConfig| p.published != 0 && PortConfig { published: 0, ..**p } == out[at];
        let is_free = |p: &&PortConfig| !out.iter().any(|other| other.meets(p));
        if let Some(kept) = old.iter().filter(is_same).find(is_free) {
            out[at].published = kept.published;
        }
    }
    out
}

/// Returns whether ports of two services cannot both be published. Two host-mode ports never clash here, because the
/// scheduler places their tasks on different nodes.
pub(crate) fn clash(a: &PortConfig, b: &PortConfig) -> bool {
    a.meets(b) && (a.mode == PublishMode::Ingress || b.mode == PublishMode::Ingress)
}

impl Draft {
    /// Returns the service's ports, each ingress port with a number.
    pub(crate) fn published_ports(
        &self,
        service: ServiceId,
        spec: &ServiceSpec,
        old: &[PortConfig],
    ) -> Result<Vec<PortConfig>, Refusal> {
        let mut ports = with_kept_numbers(&spec.endpoint.ports, old);
        let is_checked_at_start =
            spec.is_compose() && self.state.service(service).is_some_and(|own| own.has_freed_ports(self.state.level()));
        for (at, port) in ports.iter().enumerate().filter(|(_, port)| port.published != 0) {
            if ports[..at].iter().any(|other| other.meets(port)) {
                return Err(Refusal::invalid(
                    "publish",
                    format!("port {}/{} is published twice", port.published, port.protocol),
                ));
            }
            if !is_checked_at_start {
                self.check_port(service, port)?;
            }
            let of_tunnels =
                self.state.cluster().map(|cluster| (cluster.spec.encrypted_port, rswarm_types::spec::Protocol::Udp));
            let is_reserved = rswarm_types::spec::cluster::is_reserved(port.published, self.state.has_far_nodes());
            if is_reserved && of_tunnels == Some((port.published, port.protocol)) {
                return Err(Refusal::Conflict(rswarm_types::spec::cluster::port_of_tunnels(port.published)));
            }
        }
        for at in 0..ports.len() {
            if ports[at].published == 0 && ports[at].mode == PublishMode::Ingress {
                ports[at].published = self.free_port(&ports, ports[at])?;
            }
        }
        Ok(ports)
    }

    pub(crate) fn check_port(&self, service: ServiceId, port: &PortConfig) -> Result<(), Refusal> {
        let users = self.state.services_of_port(port.published, port.protocol).filter(|other| *other != service);
        let holds_ports = |own: &&Arc<Service>| !own.has_freed_ports(self.state.level());
        for other in users.filter_map(|other| self.state.service(other)).filter(holds_ports) {
            let Some(taken) = other.ports.iter().find(|taken| clash(taken, port)) else { continue };
            let name = &other.spec.name;
            let on = port.address.map_or_else(String::new, |address| format!(" on {address}"));
            let port = format!("{}/{}{on}", port.published, port.protocol);
            return Err(Refusal::Conflict(format!(
                "{} ({})\n       publish another port, or remove it: rswarm service update --publish-rm {} {name}",
                PortInUse { port: &port, service: name },
                other.id.short(),
                taken.target,
            )));
        }
        Ok(())
    }

    fn free_port(&self, own: &[PortConfig], port: PortConfig) -> Result<u16, Refusal> {
        let cluster = self.state.cluster().filter(|_| self.state.level() >= rswarm_types::level::stored::SITES_LEVEL);
        let is_free = |number: &u16| {
            self.state.services_of_port(*number, port.protocol).next().is_none()
                && cluster.is_none_or(|cluster| cluster.spec.encrypted_port != *number)
                && !own.iter().any(|p| (p.published, p.protocol) == (*number, port.protocol))
        };
        DYNAMIC_PORTS.clone().find(is_free).ok_or_else(|| {
            Refusal::Exhausted(format!(
                "no {} port is free between {} and {}: publish port {} with a number of your own",
                port.protocol,
                DYNAMIC_PORTS.start(),
                DYNAMIC_PORTS.end(),
                port.target,
            ))
        })
    }
}
