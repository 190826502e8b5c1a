//! Commands for the edge's certificates, and the rule that each domain belongs to one service.

use rswarm_types::command::Answer;
use rswarm_types::edge::certificate::{EdgeChange, EdgeKeys, ManagedCertificate};
use rswarm_types::edge::rule::Rule;
use rswarm_types::edge::{domain, has_routes};
use rswarm_types::service::Service;
use rswarm_types::task::Task;
use rswarm_types::{Refusal, level};

use super::{Draft, check_version};
use crate::state::State;

impl Draft {
    pub(super) fn change_edge(&mut self, change: &EdgeChange) -> Result<Answer, Refusal> {
        let check = |name: &str, from: u64| {
            check_version("certificate", name, self.state.certificate(name).map_or(0, |known| known.version), from)
        };
        match change {
            EdgeChange::SetCertificate(certificate) => {
                check(&certificate.name, certificate.version)?;
                self.state.put_certificate(ManagedCertificate { version: self.index, ..certificate.as_ref().clone() });
            }
            EdgeChange::RemoveCertificate { name, version } => {
                check(name, *version)?;
                self.state.remove_certificate(name);
            }
            EdgeChange::SetKeys(keys) => {
                check_version("keys", "edge", self.state.edge_keys().map_or(0, |known| known.version), keys.version)?;
                self.state.put_edge_keys(EdgeKeys { version: self.index, ..keys.as_ref().clone() });
            }
        }
        self.changed.certificates = true;
        Ok(Answer::Done)
    }

    /// Refuses domains that this entry gives to a service while another service has them. The check runs after the
    /// whole entry, so that services of a stack can swap domains.
    pub(super) fn check_domains(&self, before: &State) -> Result<(), Refusal> {
        if self.state.level() < level::stored::EDGE_LEVEL {
            return Ok(());
        }
        let domains = |service: &Service| match service.removing {
            true => Vec::new(),
            false => domain::of_labels(&service.spec.labels),
        };
        self.check_dashboard_domain()?;
        for service in self.changed.services.iter().filter_map(|id| self.state.service(*id)) {
            let old = before.service(service.id).map(|old| domains(old)).unwrap_or_default();
            let mut new = domains(service);
            new.retain(|domain| !old.iter().any(|known| known.meets(domain)));
            if new.is_empty() {
                continue;
            }
            for other in self.state.edge_services().filter(|other| other.id != service.id) {
                if let Some(taken) = domains(other).iter().find(|taken| new.iter().any(|domain| domain.meets(taken))) {
                    let (name, id) = (&other.spec.name, other.id.short());
                    return Err(Refusal::Conflict(format!(
                        "domain {taken} already belongs to service \"{name}\" ({id})\n       \
                         use another name or path, or remove it: rswarm service update --domain-rm {taken} {name}"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Refuses an entry after which a service would share the dashboard's name, and with it the cookies of its users.
    fn check_dashboard_domain(&self) -> Result<(), Refusal> {
        let Some(name) = self.dashboard_domain() else { return Ok(()) };
        let taken = |service: &Service| {
            let mut domains = domain::of_labels(&service.spec.labels).into_iter();
            Some((domains.find(|domain| domain.name == name && !service.removing)?, service.spec.name.clone()))
        };
        if self.changed.cluster
            && let Some((domain, service)) = self.state.edge_services().find_map(|service| taken(service))
        {
            return Err(Refusal::Conflict(format!(
                "domain {domain} already belongs to service \"{service}\"\n       \
                 use another name, or remove it: rswarm service update --domain-rm {domain} {service}"
            )));
        }
        match self.changed.services.iter().any(|id| self.state.service(*id).is_some_and(|s| taken(s).is_some())) {
            true => Err(Refusal::Conflict(format!("domain {name} belongs to the dashboard; use another name"))),
            false => Ok(()),
        }
    }

    pub(super) fn dashboard_domain(&self) -> Option<&str> {
        Some(self.state.cluster()?.spec.ui.domain.as_str()).filter(|name| !name.is_empty())
    }

    /// Reports a service as changed when the first task of its spec runs, because its routes may use the image's port.
    pub(super) fn note_image_port(&mut self, task: &Task) {
        let Some((cluster, service)) = self.state.cluster().zip(self.state.service(task.service)) else { return };
        let has_run = |other: &Task| other.spec_version == task.spec_version && other.running_since.0 != 0;
        if has_routes(&service.spec, &cluster.spec.edge)
            && !self.state.tasks_of_service(service.id).any(|other| has_run(other))
        {
            self.changed.services.insert(service.id);
            self.changed.routes = true;
        }
    }

    /// Keeps the image's port of a task whose record is removed, because a sleeping service has no other task to tell it.
    pub(super) fn remember_image_port(&mut self, task: &Task) {
        let Some(service) = self.state.service(task.service).filter(|service| service.spec.can_sleep()) else { return };
        let image_port = task.status.image_port;
        if task.running_since.0 != 0 && task.spec_version == service.spec_version && image_port != service.image_port {
            let service = Service { image_port, ..Service::clone(service) };
            self.put_service(service);
        }
    }

    /// Refuses the removal of a secret that the edge or one of the cluster's settings needs.
    pub(super) fn check_edge_secret(&self, name: &str) -> Result<(), Refusal> {
        let Some(cluster) = self.state.cluster().filter(|_| self.state.level() >= level::stored::EDGE_LEVEL) else {
            return Ok(());
        };
        let edge = &cluster.spec.edge;
        let settings = [
            ("--acme-eab", edge.acme.eab.as_str()),
            ("--acme-dns", edge.acme.dns.as_str()),
            ("--notify", cluster.spec.notify.secret.as_str()),
        ];
        let settings = settings.into_iter().chain(cluster.spec.ui.secrets()).filter(|(_, secret)| *secret == name);
        let rules = edge.rules.iter().filter(|(_, text)| Rule::parse(text).is_ok_and(|rule| rule.auth == name));
        let services = self.state.edge_services().filter(|service| !service.removing).filter_map(|service| {
            let mut domains = domain::of_labels(&service.spec.labels).into_iter();
            let user = domains.find(|domain| domain.secrets().any(|secret| secret == name))?;
            Some(format!("domain {user} of service \"{}\"", service.spec.name))
        });
        let mut users = (settings.map(|(flag, _)| format!("the cluster's setting {flag}")))
            .chain(rules.map(|(rule, _)| format!("edge rule \"{rule}\"")))
            .chain(services);
        users.next().map_or(Ok(()), |user| Err(Refusal::Conflict(format!("secret \"{name}\" is in use by {user}"))))
    }
}
