//! The tools for the examples in each kind's file. The texts of a result are joined, and empty if there are none.

mod records;

use std::sync::Arc;
use std::time::Duration;

use rswarm_types::command::{Body, StackChange, StackService};
use rswarm_types::spec::{COMPOSE_LABEL, FOREVER, Mount, MountKind, STACK_LABEL, ServiceSpec};
use rswarm_types::{NodeId, ServiceId, TimestampMs};

use crate::harness::{Lab, database, replicated};
use crate::{Asker, Change, admit, troubles};

pub const DB: ServiceId = ServiceId(50);
pub const PATH: &str = "/var/lib/postgresql/data";

/// Returns a service of the project `shop` with a volume, or with a folder if `source` is a path.
pub fn service(name: &str, source: &str, target: &str) -> ServiceSpec {
    let mut spec = replicated(&format!("shop_{name}"), 1);
    spec.labels = [(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), NodeId(2).to_string())].into();
    let kind = if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
    spec.task.container.mounts = vec![Mount { kind, source: source.into(), target: target.into(), ..Mount::default() }];
    spec.task.placement.volume_wait = Some(FOREVER);
    spec
}

pub fn deploy(specs: &[ServiceSpec], accepted: &[&str]) -> Body {
    let listed = |(spec, id): (&ServiceSpec, u128)| StackService {
        id: ServiceId(id),
        spec: Arc::new(spec.clone()),
        auth: Default::default(),
    };
    let first = if specs[0].name == "shop_db" { DB.0 } else { 60 };
    let (services, accept_data) =
        (specs.iter().zip(first..).map(listed).collect(), accepted.iter().map(|path| (*path).into()).collect());
    Body::DeployStack(Box::new(StackChange { name: "shop".into(), services, accept_data, ..StackChange::default() }))
}

pub fn running(spec: ServiceSpec) -> Lab {
    let mut lab = Lab::new(1);
    force(&mut lab, deploy(&[spec], &[]));
    lab
}

/// Deploys services as a project in `/srv/NAME`, with ids from `first` on. The folders of `vanished` are gone.
pub fn project_in(name: &str, specs: &[ServiceSpec], first: u128, vanished: &[&str]) -> StackChange {
    use rswarm_types::stack::{ProjectFacts, ProjectOrigin};
    let listed = |(spec, id): (&ServiceSpec, u128)| {
        let mut spec = ServiceSpec { name: spec.name.replace("shop", name), ..spec.clone() };
        spec.labels.insert(STACK_LABEL.into(), name.into());
        StackService { id: ServiceId(id), spec: Arc::new(spec), auth: Default::default() }
    };
    let origin = ProjectOrigin { folder: format!("/srv/{name}"), ..ProjectOrigin::default() };
    let vanished = vanished.iter().map(|stack| (*stack).into()).collect();
    let project = Some(ProjectFacts { origin, vanished, ..ProjectFacts::default() });
    let services = specs.iter().zip(first..).map(listed).collect();
    StackChange { name: name.into(), services, project, ..StackChange::default() }
}

/// Returns a deploy of the stack `shop`, whose service has the volume `pgdata` at /data before `edit`.
pub fn shop(edit: impl FnOnce(&mut ServiceSpec)) -> StackChange {
    let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
    let mut spec = ServiceSpec { name: "shop_db".into(), labels, ..database(1) };
    edit(&mut spec);
    let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }];
    StackChange { name: "shop".into(), services, ..StackChange::default() }
}

pub fn with_mount(mount: &str) -> ServiceSpec {
    let mut spec = database(1);
    spec.task.container.mounts = vec![rswarm_types::parse::parse_mount(mount).unwrap()];
    spec
}

pub fn update(lab: &Lab, id: ServiceId, edit: impl FnOnce(&mut ServiceSpec)) -> Body {
    let (version, mut spec) = (lab.service(id).meta.version, ServiceSpec::clone(&lab.service(id).spec));
    edit(&mut spec);
    Body::UpdateService {
        id,
        version,
        spec: spec.into(),
        auth: None,
        rollback: false,
        revision: 0,
        accept_data: Vec::new(),
    }
}

/// A command, or a deploy.
pub trait IntoBody {
    fn into_body(self) -> Body;
}

impl IntoBody for Body {
    fn into_body(self) -> Body {
        self
    }
}

impl IntoBody for StackChange {
    fn into_body(self) -> Body {
        Body::DeployStack(Box::new(self))
    }
}

/// Applies a command without `admit`, as after a race between two commands.
pub fn force(lab: &mut Lab, body: impl IntoBody) {
    lab.run(body.into_body()).unwrap();
    lab.run_for(Duration::from_secs(30));
}

/// Tries a command that the log would accept.
pub fn try_out(lab: &Lab, body: impl IntoBody) -> Change {
    let change = Change::try_out(&lab.state, body.into_body(), TimestampMs(lab.now), TimestampMs(0));
    change.result.as_ref().unwrap();
    change
}

pub fn refusal(lab: &Lab, body: impl IntoBody) -> String {
    admit(try_out(lab, body), Asker::Person).err().map(|refusal| refusal.to_string()).unwrap_or_default()
}

pub fn admits(lab: &Lab, body: impl IntoBody) -> bool {
    refusal(lab, body).is_empty()
}

/// Returns why the leader refuses a commit.
pub fn objection(lab: &Lab, body: impl IntoBody) -> String {
    admit(try_out(lab, body), Asker::Commit).err().map(|refusal| refusal.to_string()).unwrap_or_default()
}

/// Returns the warnings of a command, which must be admitted.
pub fn warnings(lab: &Lab, body: impl IntoBody) -> String {
    admit(try_out(lab, body), Asker::Person).unwrap().warnings().join("\n")
}

pub fn findings(lab: &Lab) -> String {
    let all = troubles::all(&lab.state, TimestampMs(lab.now)).into_iter();
    Vec::from_iter(all.map(|finding| format!("{} {}", finding.code.as_str(), finding.problem))).join("\n")
}
