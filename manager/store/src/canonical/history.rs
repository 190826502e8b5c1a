//! The bytes of the history of stacks.

use rswarm_types::command::NetworkSpecWithId;
use rswarm_types::follow::{Attempt, Follow, GitOption, GitSpec, ImageWatch, OneDeploy};
use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin};
use rswarm_types::source::{StackSource, TrackedPath};

use super::Canonical;

unit_enums! {
    Origin { Deploy = 0, Rollback = 1, Other = 2 }
    DeployState { Unwatched = 0, Watched = 1, Succeeded = 2, RolledBack = 3, Failed = 4, Replaced = 5 }
}

records! {
    NetworkSpecWithId { id, spec }
    DeployedService { spec, auth }
    Deploy {
        stack, number, index, started, at, author, origin, restores, state, reason, services, networks, changes;
        source; is_auto_update; commit
    }
    StackSource { folder, compose, env_files, profiles, files, variables, mounted, packed, is_at_home;;; edited, tracked }
    TrackedPath { path, target, accepted, latest }
    GitSpec { url, every, credentials, webhook, files, env_files, profiles, flags }
    Attempt { commit, token }
    Follow {
        stack, author, owner, host_keys, commit, failed, attempt, notes, refusal, poll_error, pause, version, asked,
        answered, spec, replaced, rejection; once; inherits_variables, is_set_up; reference, plan, variables
    }
    OneDeploy { accept_data, backup;; is_dry_run, has_consent; variables, removed, keep_data }
    ImageWatch { rejected, spec_version, checked, available, error }
}

impl Canonical for GitOption {
    fn write(&self, out: &mut Vec<u8>) {
        self.flag().write(out);
    }
}
