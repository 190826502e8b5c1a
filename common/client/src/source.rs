//! Opens the source that the cluster keeps for a stack.

use rswarm_api::{Wire, pb};
use rswarm_stack::Home;
use rswarm_types::follow::{Follow, FollowChange, FollowVerb, GitOption};
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::source::StackSource;
use rswarm_types::stack::{FolderState, StackRecord};
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference, unreadable};

/// The source of a stack at one moment.
#[derive(Clone, Debug, Default)]
pub struct Opened {
    pub source: StackSource,
    /// A deploy with this basis is refused if the stack has changed since.
    pub basis: String,
    pub is_from_specs: bool,
    pub is_from_commit: bool,
    /// The services that other commands have changed since these files were deployed.
    pub drift: Vec<String>,
    pub warnings: Vec<String>,
}

/// A stack that follows a repository.
#[derive(Clone, Debug)]
pub struct Following {
    pub record: Follow,
    /// The commit whose files the services have. The record's commit may have failed.
    pub running: String,
    /// The services that differ from that commit.
    pub drift: Vec<String>,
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
            is_from_commit: view.is_from_commit,
            drift: view.drift,
            warnings: warnings.into_iter().flatten().collect(),
        })
    }

    /// Like [`Self::stack_source`], for callers that can do without the files.
    pub async fn kept_source(&self, name: &str, number: u64) -> Result<Option<Opened>, Status> {
        match self.stack_source(name, number, false).await {
            // A Compose project's files may have been too large.
            Err(error) if matches!(error.code(), Code::NotFound | Code::FailedPrecondition) => Ok(None),
            // The deploy itself explains a lack of rights.
            Err(error) if error.code() == Code::PermissionDenied => Ok(None),
            answer => answer.map(Some),
        }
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
                 restore its backups: rswarm stack restore {stack}; or copy its folders to another node, and there: rswarm down, rswarm up --here"
            ))));
        }
        let is_limited = self.is_limited()
            && !crate::token::rights(&self.read(pb::Empty {}, |mut c, r| c.get_caller(r)).await?).is_admin();
        let records: Vec<StackRecord> =
            Wire::from_pb(known.others.into_iter().chain(known.record).collect()).map_err(unreadable)?;
        let own = records.iter().find(|record| record.name == stack).into_iter();
        let tracked = own.clone().flat_map(|record| record.tracked.clone()).collect();
        let folders = own.clone().flat_map(|record| &record.folders);
        let follows_project =
            folders.filter_map(|folder| Some((folder.path.clone(), folder.follows_project?))).collect();
        let away = own.flat_map(|record| {
            let folders = record.folders.iter().filter(|folder| folder.state == FolderState::Away);
            folders.map(|folder| record.volume_of(folder))
        });
        Ok(Home {
            away: away.collect(),
            follows_project,
            origins: records.into_iter().filter_map(|record| Some((record.name, record.origin?))).collect(),
            is_relocated: false,
            mounts_originals: known.stays_together && !known.has_deployers,
            tracked,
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

    /// Returns `None` if the stack follows no repository.
    ///
    /// # Errors
    /// If the caller may not deploy the stack.
    pub async fn follow_of(&self, stack: &str) -> Result<Option<Following>, Status> {
        let pb::FollowView { follow, drift, running } = self.read(reference(stack), |mut c, r| c.get_follow(r)).await?;
        let record: Option<Follow> = Wire::from_pb(follow).map_err(unreadable)?;
        Ok(record.map(|record| Following { record, running, drift }))
    }

    /// Returns whether a new record gets [`GitOption::FilesOfUp`]. A stack that follows one file stays with that file.
    ///
    /// # Errors
    /// If the caller may not deploy the stack.
    pub async fn follows_files_of_up(&self, stack: &str) -> Result<bool, Status> {
        let old = self.follow_of(stack).await?.map(|old| old.record.spec);
        Ok(old.is_none_or(|old| !old.files.is_empty() || old.flags.contains(&GitOption::FilesOfUp)))
    }

    /// Continues or stops following a repository.
    ///
    /// # Errors
    /// Returns the reason why the cluster refuses.
    pub async fn follow_stack(&self, stack: &str, verb: FollowVerb) -> Result<(), Status> {
        let change = FollowChange { stack: stack.to_owned(), verb, ..FollowChange::default() };
        self.change(change.to_pb(), |mut c, r| c.follow_stack(r)).await.map(drop)
    }

    pub(crate) async fn payload(&self, kind: PayloadKind, name: &str) -> Result<Payload, Status> {
        let request = pb::PayloadRef { kind: kind.to_pb(), name: name.to_owned() };
        Wire::from_pb(self.read(request, |mut c, r| c.get_payload(r)).await?).map_err(unreadable)
    }
}
