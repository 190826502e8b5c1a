//! Conversions for the history of stacks.

use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin, StackRollback};

use rswarm_types::follow::{
    Attempt, Follow, FollowChange, FollowReport, FollowVerb, GitOption, GitSpec, ImageReport, ImageWatch, OneDeploy,
};
use rswarm_types::source::{StackSource, TrackedPath};

use crate::pb;
use crate::wire::{Wire, WireError, wire_enum, wire_struct};

wire_enum!(Origin { Deploy = 0, Rollback = 1, Other = 2 });
wire_enum!(DeployState { Unwatched = 0, Watched = 1, Succeeded = 2, RolledBack = 3, Failed = 4, Replaced = 5 });
wire_struct!(DeployedService => pb::DeployedService { auth; spec });
wire_struct!(Deploy => pb::Deploy {
    stack, number, index, started, at, author, origin, restores, state, reason, services, networks, changes,
    source, commit, is_auto_update
});
wire_struct!(StackRollback => pb::StackRollback { name, to, basis, accept_data, with_data, skipped_volumes });
wire_struct!(StackSource => pb::StackSource {
    folder, compose, env_files, profiles, files, variables, mounted, packed, is_at_home, edited, tracked
});
wire_struct!(TrackedPath => pb::TrackedPath { path, target, accepted, latest });
wire_struct!(GitSpec => pb::GitSpec { url, every, credentials, webhook, files, env_files, profiles, flags, data_from });
wire_struct!(Attempt => pb::FollowAttempt { commit, token });
wire_struct!(Follow => pb::Follow {
    stack, author, owner, host_keys, commit, failed, attempt, notes, refusal, poll_error, pause, version, asked,
    answered, replaced, rejection, once, reference, plan, variables, inherits_variables, is_set_up; spec
});
wire_enum!(FollowVerb { Start = 0, Sync = 1, Stop = 2, Poll = 3 });
wire_struct!(FollowChange => pb::FollowChange { stack, verb, spec, once });
wire_struct!(OneDeploy => pb::OneDeploy { accept_data, keep_data, expires, backup, variables, is_dry_run, removed, has_consent });
wire_struct!(FollowReport => pb::FollowReport {
    stack, version, answered, attempt, token_hash, host_keys, notes, refusal, poll_error, reference, plan
});
wire_struct!(ImageWatch => pb::ImageWatch { rejected, spec_version, checked, available, error });
wire_struct!(ImageReport => pb::ImageReport { service, version, available, platforms, updates, error });

impl Wire for GitOption {
    type Pb = String;
    fn to_pb(&self) -> String {
        self.flag().to_owned()
    }
    fn from_pb(pb: String) -> Result<Self, WireError> {
        Self::of_flag(&pb).ok_or(WireError::Unknown { what: "flag of a deploy", value: pb })
    }
}
