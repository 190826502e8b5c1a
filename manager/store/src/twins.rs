//! Finds services that would run a second instance of one program on the same data.
//!
//! An application and its worker often share an image and a volume on purpose, so services from one file are twins only
//! if they are databases.

use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, Risk};
use rswarm_types::spec::{Mount, ServiceSpec};
use rswarm_types::volume::Writers;

use crate::volumes::SLOT;
use crate::{Obstacle, ObstacleKind, State};

/// A service that runs the same program on one of another service's paths. Replicas are their own service's twins.
pub struct Twin<'a> {
    pub service: &'a Service,
    pub obstacle: Obstacle,
    /// The data is on a file server, so tasks on different nodes meet too.
    pub is_on_server: bool,
    /// Both ran before the cluster had the gate, so it lets them start.
    pub is_tolerated: bool,
    /// The two services are database servers with their files in one folder. Other twins may share data on purpose.
    pub has_same_database: bool,
}

impl State {
    /// Returns the twins of a service that nobody has agreed to.
    pub fn twins(&self, service: &Service) -> Vec<Twin<'_>> {
        if written(&service.spec).next().is_none() || service.spec.tasks_at_most() == 0 {
            return Vec::new();
        }
        let is_related =
            |other: &ServiceSpec| other.image_name() == service.spec.image_name() || other.is_database_server();
        let near = self.services_near(&Vec::from_iter(places(&service.spec)));
        let others = near.into_iter().filter(|other| other.spec.tasks_at_most() > 0 && is_related(&other.spec));
        // Users stop a database in order to run a second server on its files, for example for a repair.
        let has_ended = |own: &Service| {
            let mut tasks = self.tasks_of_service(own.id).peekable();
            own.spec.is_one_off() && tasks.peek().is_some() && tasks.all(|task| task.status.state.is_terminal())
        };
        let has_stopped =
            |own: &Service| own.is_stopped() && !self.tasks_of_service(own.id).any(|task| task.is_active());
        let take_turns = |other: &Service| {
            let pair = [service, other];
            pair.iter().any(|own| own.spec.is_one_off()) && pair.iter().any(|own| has_stopped(own) || has_ended(own))
        };
        others.filter(|other| !take_turns(other)).filter_map(|other| self.twin(&service.spec, other)).collect()
    }

    fn twin<'a>(&self, own: &ServiceSpec, service: &'a Service) -> Option<Twin<'a>> {
        let other = &*service.spec;
        let pairs = written(own).flat_map(|mount| written(other).map(move |theirs| (mount, theirs)));
        let shared: Vec<(&Mount, &Mount)> = pairs
            .filter(|(mount, theirs)| {
                place(mount) == place(theirs)
                    && self.writers(mount.volume_source()) != Some(Writers::Many)
                    && self.is_second_instance((own, mount), (other, theirs))
            })
            .collect();
        let &(mount, theirs) = shared.first()?;
        let has_agreed = |risk| {
            self.has_consent(own, &Consent::new(&mount.target, risk, &other.name))
                || self.has_consent(other, &Consent::new(&theirs.target, risk, &own.name))
        };
        // On two nodes, one name stands for different data, except on a file server.
        let is_on_server = mount.is_named_volume()
            && own.data().all(|kept| kept != mount)
            && own.written_folders().all(|path| mount.volume.options.get("device").is_none_or(|device| device != path));
        let can_meet = is_on_server || self.nodes().any(|node| own.allows(node) && other.allows(node));
        if has_agreed(Risk::SecondWriter) || !can_meet {
            return None;
        }
        // Deployers must not learn the names in other stacks.
        let is_hidden = own.stack() != other.stack() && own.stack().is_some_and(|stack| self.has_allowances(stack));
        let (problem, remedy) = words(own, other, &mount.data_name(), is_hidden);
        let is_database =
            shared.iter().any(|(mount, theirs)| own.may_have_database_in(mount) || other.may_have_database_in(theirs));
        let kind = if is_database { ObstacleKind::SecondDatabase } else { ObstacleKind::SecondWriter };
        let obstacle =
            Obstacle { kind, consent: Consent::new(&mount.target, Risk::SecondWriter, &other.name), problem, remedy };
        let has_same_database = shared.iter().any(|&(mount, theirs)| {
            // Other templates may give each service its own volume.
            let is_one_place = !place(mount).replace(SLOT, "").contains("{{");
            is_one_place && own.database_in(mount).is_some_and(|folder| other.database_in(theirs) == Some(folder))
        });
        Some(Twin {
            service,
            obstacle,
            is_on_server,
            is_tolerated: has_agreed(Risk::OldSecondWriter),
            has_same_database,
        })
    }

    /// Decides about two services that write the same data.
    fn is_second_instance(
        &self,
        (own, mount): (&ServiceSpec, &Mount),
        (other, theirs): (&ServiceSpec, &Mount),
    ) -> bool {
        let is_same_program = own.program() == other.program();
        let are_servers = own.is_database_server() && other.is_database_server();
        let is_database = |mount: &Mount| {
            let is_usual = mount.is_at_database_folder();
            is_usual && (is_same_program || are_servers) || mount.is_at("/data") && are_servers
        };
        if own.name == other.name {
            return is_database(mount) && own.tasks_at_most() > 1 && !place(mount).contains("{{");
        }
        if is_database(mount) && is_database(theirs) {
            return true;
        }
        if !is_same_program || own.mode.is_job() || other.mode.is_job() || place(mount).contains(".Service") {
            return false;
        }
        if own.stack().is_some() && own.stack() == other.stack() {
            // After a rename without `--prune`, the files have only one of them.
            return self.stack_of(own).is_some_and(|stack| stack.lists(&own.name) != stack.lists(&other.name));
        }
        is_copy(own, other, mount)
    }
}

/// Returns whether a service looks like one of another stack under a new name. Unrelated instances of a program often
/// share a host's folder with media, so a host path counts only if they have no other data.
fn is_copy(own: &ServiceSpec, other: &ServiceSpec, shared: &Mount) -> bool {
    let has_own_data = written(own).any(|mount| written(other).all(|theirs| place(theirs) != place(mount)));
    let is_alike = own.name_in_stack() == other.name_in_stack() || own.task.container.env == other.task.container.env;
    let has_same_path = other.mount_at(&shared.target).is_some_and(|theirs| place(theirs) == place(shared));
    is_alike
        && has_same_path
        && !(matches!(DataKind::of(own, shared), Some(DataKind::Host | DataKind::Foreign)) && has_own_data)
}

/// Returns a text that is equal for mounts of the same files. Volumes with different names can have one device.
fn place(mount: &Mount) -> String {
    let options = &mount.volume.options;
    let source = match options.get("device") {
        Some(folder) if options.get("type").is_none_or(|kind| kind == "none") => folder.clone(),
        Some(_) => rswarm_types::volume::storage(options),
        None => return mount.data_name(),
    };
    Mount { source, ..mount.clone() }.data_name()
}

/// Returns the [`place`] of each mount that a service writes.
pub(crate) fn places(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    written(spec).map(place)
}

fn written(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task.container.mounts.iter().filter(|mount| !mount.source.is_empty() && DataKind::of(spec, mount).is_some())
}

/// Returns the problem and its remedy.
fn words(own: &ServiceSpec, other: &ServiceSpec, data: &str, is_hidden: bool) -> (String, String) {
    if is_hidden {
        return (
            format!("a service of another stack runs the same program on {data}"),
            "remove that service first".to_owned(),
        );
    }
    if own.name == other.name {
        let problem = format!("its replicas would each run a database on {data}");
        return (problem, "use one replica, or give each its own volume with stateful".to_owned());
    }
    let remedy = match other.stack() {
        Some(stack) if own.is_one_off() || other.is_one_off() => match other.is_one_off() {
            true => format!("wait for its end, or: rswarm service rm {}", other.name),
            false => format!("first: rswarm stack stop {stack} {}", other.key()),
        },
        Some(stack) if own.stack() == Some(stack) => {
            "give each its own data; or to rename it, deploy with --prune".to_owned()
        }
        Some(stack) if other.is_compose() => {
            format!("update that project with -p {stack}, or first: rswarm down -p {stack}")
        }
        _ => format!("give each its own data; or to replace it, first: rswarm service rm {}", other.name),
    };
    (format!("{} runs the same program on {data}, and two writers can destroy that data", other.name), remedy)
}
