//! The bytes of a deploy, with its files and networks.

use rswarm_types::access::audit::FieldChange;
use rswarm_types::command::NetworkSpecWithId;
use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin};
use rswarm_types::source::{StackSource, TrackedPath};
use rswarm_types::spec::{Ipam, NetworkDriver, NetworkSpec, SubnetSpec};

use super::Canonical;

unit_enums! {
    Origin { Deploy = 0, Rollback = 1, Other = 2 }
    DeployState { Unwatched = 0, Watched = 1, Succeeded = 2, RolledBack = 3, Failed = 4, Replaced = 5 }
    NetworkDriver { Overlay = 0, Host = 1, Null = 2, Bridge = 3, Macvlan = 4 }
}

records! {
    Deploy {
        stack, number, index, started, at, author, origin, restores, state, reason, services, networks, changes;
        source; is_auto_update; commit
    }
    DeployedService { spec, auth }
    FieldChange { object, field, before, after }
    StackSource { folder, compose, env_files, profiles, files, variables, mounted, packed, is_at_home;;; edited, tracked }
    TrackedPath { path, target, accepted, latest }
    NetworkSpecWithId { id, spec }
    NetworkSpec {
        name, labels, driver, driver_opts, ipam, ipv6, internal, attachable, ingress, config_only, config_from,
        is_clusterwide,
    }
    Ipam { subnets, options }
    SubnetSpec { subnet, gateway, range, aux_addresses }
}
