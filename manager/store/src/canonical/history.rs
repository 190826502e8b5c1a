//! The bytes of the history of stacks.

use rswarm_types::command::NetworkSpecWithId;
use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin};

use super::Canonical;

unit_enums! {
    Origin { Deploy = 0, Rollback = 1, Other = 2 }
    DeployState { Unwatched = 0, Watched = 1, Succeeded = 2, RolledBack = 3, Failed = 4, Replaced = 5 }
}

records! {
    NetworkSpecWithId { id, spec }
    DeployedService { spec, auth }
    Deploy { stack, number, index, started, at, author, origin, restores, state, reason, services, networks, changes }
}
