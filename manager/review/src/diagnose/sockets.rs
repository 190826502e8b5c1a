//! Finds services that mount Docker's socket with `ro`, which does not limit the requests that they can send.

use rswarm_types::finding::Code;
use rswarm_types::spec::{Mount, MountKind};

use super::{Check, Diagnosis, Finding, Observed};

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    let is_socket = |mount: &&Mount| {
        let is_docker = ["/run/docker.sock", "/run/rswarm/docker.sock"].iter().any(|path| mount.source.ends_with(path));
        mount.kind == MountKind::Bind && mount.read_only && is_docker
    };
    for service in &observed.services {
        let Some(Mount { source, target, .. }) = service.spec.task.container.mounts.iter().find(is_socket) else {
            continue;
        };
        diagnosis.findings.push(Finding {
            code: Code::SocketNotReadOnly,
            check: Check::Services,
            object: format!("service {}", service.spec.name),
            is_fault: false,
            nodes: Vec::new(),
            problem: format!(
                "service {}: mounts {source} as read-only, but can still change everything through it",
                service.spec.name
            ),
            advice: format!("if the service only reads, mount /run/rswarm/docker-read.sock at {target} instead"),
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rswarm_types::parse::mount::parse_volume;
    use rswarm_types::service::Service;
    use rswarm_types::spec::ServiceSpec;

    use super::*;

    #[test]
    fn only_a_read_only_mount_of_the_full_socket_gets_the_advice() {
        for (mount, findings) in [
            ("/var/run/docker.sock:/var/run/docker.sock:ro", 1),
            ("/run/rswarm/docker.sock:/sock:ro", 1),
            ("/run/rswarm/docker.sock:/sock", 0),
            ("/run/rswarm/docker-read.sock:/var/run/docker.sock:ro", 0),
        ] {
            let mut spec = ServiceSpec::default();
            spec.task.container.mounts.push(parse_volume(mount).unwrap().mount);
            let services = vec![Arc::new(Service { spec: Arc::new(spec), ..Service::default() })];
            let mut diagnosis = Diagnosis::default();
            judge(&Observed { services, ..Observed::default() }, &mut diagnosis);
            assert_eq!(diagnosis.findings.len(), findings, "{mount}");
        }
    }
}
