//! Opens the source that the cluster keeps for a stack, and completes stacks whose files hide values.

use rswarm_api::{Wire, pb};
use rswarm_stack::source::hiding;
use rswarm_stack::{Home, Stack};
use rswarm_types::follow::{Follow, FollowChange, FollowVerb, GitSpec};
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::source::{HIDDEN, StackSource};
use tonic::Status;

use crate::daemon::{Daemon, reference, unreadable};
use crate::view::ServiceView;

/// The source of a stack at one moment.
#[derive(Clone, Debug)]
pub struct Opened {
    pub source: StackSource,
    /// A deploy with this basis is refused if the stack has changed since.
    pub basis: String,
    pub is_from_specs: bool,
    pub warnings: Vec<String>,
}

impl Daemon {
    /// Returns the files of a deploy; number 0 = the latest.
    ///
    /// # Errors
    /// If the stack or the deploy does not exist, or the caller may not deploy the stack.
    pub async fn stack_source(&self, name: &str, number: u64, from_specs: bool) -> Result<Opened, Status> {
        let request = pb::StackSourceRequest { name: name.to_owned(), number, from_specs };
        let view = self.read(request, |mut c, r| c.get_stack_source(r)).await?;
        let warnings = [
            (!view.drift.is_empty()).then(|| format!("these files lack later changes to {}", view.drift.join(", "))),
            (!view.follows.is_empty()).then(|| format!("the next commit to {} replaces these files", view.follows)),
        ];
        let source = Wire::from_pb(view.source.unwrap_or_default()).map_err(unreadable)?;
        Ok(Opened {
            source,
            basis: view.basis,
            is_from_specs: view.is_from_specs,
            warnings: warnings.into_iter().flatten().collect(),
        })
    }

    /// Returns what earlier deploys with Compose's meaning have decided. With `needs_node`, fails if that node is gone.
    ///
    /// # Errors
    /// Also if the caller may not deploy the stack.
    pub async fn stack_home(&self, stack: &str, needs_node: bool) -> Result<Home, Status> {
        let known = self.read(reference(stack), |mut c, r| c.get_stack_home(r)).await?;
        if needs_node && known.is_removed {
            return Err(rswarm_api::status::from_refusal(&rswarm_types::Refusal::Conflict(format!(
                "stack {stack} needs the folders or devices of a node that was removed\n       \
                 restore its folders on another node, and there: rswarm down, rswarm up --here"
            ))));
        }
        let is_limited = self.is_limited()
            && !crate::token::rights(&self.read(pb::Empty {}, |mut c, r| c.get_caller(r)).await?).is_admin();
        Ok(Home {
            is_here: false,
            node: if known.is_removed { Default::default() } else { Wire::from_pb(known.node).map_err(unreadable)? },
            node_name: known.node_name,
            folders: known.folders,
            written: known.written.into_iter().collect(),
            is_limited,
            has_deployers: known.has_deployers,
            volumes: known.volumes.into_iter().collect(),
            secrets: known.secrets.into_iter().collect(),
        })
    }

    /// Returns the record of a stack that follows a repository, and the services that differ from its last commit.
    ///
    /// # Errors
    /// If the caller may not deploy the stack.
    pub async fn follow_of(&self, stack: &str) -> Result<(Option<Follow>, Vec<String>), Status> {
        let view = self.read(reference(stack), |mut c, r| c.get_follow(r)).await?;
        Ok((Wire::from_pb(view.follow).map_err(unreadable)?, view.drift))
    }

    /// Starts, continues or stops following a repository.
    ///
    /// # Errors
    /// Returns the reason why the cluster refuses.
    pub async fn follow_stack(&self, stack: &str, verb: FollowVerb, spec: Option<GitSpec>) -> Result<(), Status> {
        self.change(FollowChange { stack: stack.to_owned(), verb, spec }.to_pb(), |mut c, r| c.follow_stack(r))
            .await
            .map(drop)
    }

    pub(crate) async fn payload(&self, kind: PayloadKind, name: &str) -> Result<Payload, Status> {
        let request = pb::PayloadRef { kind: kind.to_pb(), name: name.to_owned() };
        Wire::from_pb(self.read(request, |mut c, r| c.get_payload(r)).await?).map_err(unreadable)
    }

    /// Leaves everything with a hidden value as it is in the cluster. No placeholder may become a password.
    pub(crate) async fn keep_hidden(&self, stack: &mut Stack, present: &[ServiceView]) -> Result<(), Status> {
        let refusal = |what: &str| {
            Status::invalid_argument(format!(
                "{what} is new or changed, and needs the value behind {HIDDEN}…); write that value in its place"
            ))
        };
        let running =
            || present.iter().map(|view| &*view.service.spec).filter(|spec| spec.stack() == Some(&stack.name));
        let hidden: Vec<_> =
            stack.payloads.extract_if(.., |new| String::from_utf8_lossy(&new.content.bytes).contains(HIDDEN)).collect();
        let is_hiding = !hidden.is_empty() || stack.services.iter().any(|spec| !hiding(spec).is_empty());
        let mut unedited = Stack::default();
        if is_hiding && running().next().is_some() {
            let home = if running().any(|spec| spec.is_compose()) {
                Some(self.stack_home(&stack.name, true).await?)
            } else {
                None
            };
            let kept = self.stack_source(&stack.name, 0, false).await?.source;
            unedited = rswarm_stack::source::load(&stack.name, &kept, home).unwrap_or_default().0;
        }
        for new in hidden {
            let (kind, name) = (new.spec.kind, &new.spec.name);
            if !unedited.payloads.contains(&new) {
                return Err(refusal(&format!("{kind} {name}")));
            }
            // After a rollback, the services do not have the latest version.
            let used = running()
                .flat_map(|spec| &spec.task.container.files)
                .filter(|file| (file.kind, &file.source) == (kind, name))
                .map(|file| file.version)
                .max();
            let files = stack.services.iter_mut().flat_map(|spec| &mut spec.task.container.files);
            files
                .filter(|file| (file.kind, &file.source) == (kind, name))
                .for_each(|file| file.version = used.unwrap_or(0));
        }
        for spec in &mut stack.services {
            let known = unedited.services.iter().find(|old| old.name == spec.name).map(hiding).unwrap_or_default();
            if let Some(old) = running().find(|old| old.name == spec.name)
                && hiding(spec).iter().all(|text| known.contains(text))
            {
                rswarm_stack::source::restore(spec, old);
            }
            if format!("{:?}", spec.to_pb()).contains(HIDDEN) {
                return Err(refusal(&format!("a setting of service {}", spec.name)));
            }
        }
        match format!("{:?}", (&stack.volumes, &stack.networks)).contains(HIDDEN) {
            true => Err(refusal("a setting of a volume or network")),
            false => Ok(()),
        }
    }
}
