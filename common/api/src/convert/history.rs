//! Conversions for the history of stacks.

use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin, StackRollback};

use crate::pb;
use crate::wire::{wire_enum, wire_struct};

wire_enum!(Origin { Deploy = 0, Rollback = 1, Other = 2 });
wire_enum!(DeployState { Unwatched = 0, Watched = 1, Succeeded = 2, RolledBack = 3, Failed = 4, Replaced = 5 });
wire_struct!(DeployedService => pb::DeployedService { auth; spec });
wire_struct!(Deploy => pb::Deploy {
    stack, number, index, started, at, author, origin, restores, state, reason, services, networks, changes
});
wire_struct!(StackRollback => pb::StackRollback { name, to, basis });
