//! The bytes of services and tasks, without their specs.

use rswarm_types::command::{Home, RestartHistory};
use rswarm_types::message::{StopReason, TaskFailure};
use rswarm_types::service::{
    KeptAddresses, Rebalance, Revision, Scaling, Service, SlotFailure, UpdateState, VirtualIp,
};
use rswarm_types::task::{Attachment, Slot, Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::Canonical;
use crate::digest::RowHash;

unit_enums! {
    DesiredState { Ready = 0, Running = 1, Shutdown = 2, Remove = 3 }
    StopReason {
        Other = 0, Replaced = 1, Volume = 2, VolumeDrained = 3, NodeDrained = 4,
        NodeUnavailable = 5, WaitsForData = 6, WaitsForServices = 7, Held = 8, WaitsForBackup = 9,
        WaitsForImage = 10, StoppedByUser = 11, RestartedByUser = 12, UpdateWaitsForServices = 13
    }
    TaskFailure {
        Other = 0, Exit = 1, HostRestarted = 2, Unhealthy = 3, Held = 4
    }
    UpdateState { Updating = 0, Paused = 1, Completed = 2, RollbackStarted = 3, RollbackPaused = 4, RollbackCompleted = 5 }
}

records! {
    Scaling { at, from, to, reason }
    SlotFailure { slot, at }
    Rebalance { started, limit, moved, is_over, message }
    VirtualIp { network, addresses }
    KeptAddresses { slot, network, addresses }
    Attachment { network, addresses, aliases }
    TaskStatus {
        state, message, error, exit_code, pid, at, applied, host_ports, sandbox_gone, lacks_space, image_port;
        fetch, error_kind, container, switched;; image_volumes, shared_mounts, disk_mounts
    }
    Home { node, at, sources }
    RestartHistory { service, slot, spec_version, attempts, times, failures, full_nodes, home, succeeded_at, failed_at }
}

impl Canonical for rswarm_types::task::Switch {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u16).write(out);
    }
}

impl Canonical for TaskState {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u16).write(out);
    }
}

impl Canonical for Slot {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Number(number) => {
                out.push(0);
                number.write(out);
            }
            Self::Node(node) => {
                out.push(1);
                node.write(out);
            }
        }
    }
}

impl Canonical for Revision {
    fn write(&self, out: &mut Vec<u8>) {
        // The service writes the authors of its revisions.
        let Self { number, spec, replaced_at, was_up, author: _ } = self;
        number.write(out);
        spec.write(out);
        replaced_at.write(out);
        was_up.write(out);
    }
}

/// A record that is written with the hash of its spec instead of the spec itself, because many records share one spec.
pub(crate) struct WithSpec<'a, T>(pub &'a T, pub &'a RowHash);

impl Canonical for WithSpec<'_, Service> {
    fn write(&self, out: &mut Vec<u8>) {
        let Service {
            id,
            meta,
            spec: _,
            previous,
            spec_version,
            revision,
            author,
            revisions,
            last_run,
            skips_run,
            is_unchanged,
            scalings,
            ports,
            vips,
            kept_addresses,
            image_port,
            update,
            rebalance,
            removing,
            registry_auth,
            login_registries,
            image_watch,
            run_state,
        } = self.0;
        id.write(out);
        meta.write(out);
        self.1.write(out);
        previous.write(out);
        spec_version.write(out);
        revision.write(out);
        revisions.write(out);
        last_run.write(out);
        ports.write(out);
        vips.write(out);
        update.write(out);
        rebalance.write(out);
        removing.write(out);
        registry_auth.write(out);
        // Only services of feature level 4 have this port.
        if *image_port != 0 {
            image_port.write(out);
        }
        // Authors come last and only if there are any, so that older services keep their digests.
        let authors = || revisions.iter().map(|revision| &revision.author).chain([author]);
        if authors().any(|name| !name.is_empty()) {
            authors().for_each(|name| name.write(out));
        }
        if !scalings.is_empty() {
            "scalings".write(out);
            scalings.write(out);
        }
        if !kept_addresses.is_empty() {
            "kept_addresses".write(out);
            kept_addresses.write(out);
        }
        if !login_registries.is_empty() {
            "login_registries".write(out);
            login_registries.write(out);
        }
        if let Some(watch) = image_watch {
            "image_watch".write(out);
            watch.write(out);
        }
        if *is_unchanged {
            "is_unchanged".write(out);
        }
        if *skips_run {
            "skips_run".write(out);
        }
        if *run_state != Default::default() {
            let rswarm_types::service::RunState { is_stopped, restarted, order, is_restart } = run_state;
            "run_state".write(out);
            is_stopped.write(out);
            restarted.write(out);
            order.signal.write(out);
            order.grace.write(out);
            if *is_restart {
                "is_restart".write(out);
            }
        }
    }
}

impl Canonical for WithSpec<'_, Task> {
    fn write(&self, out: &mut Vec<u8>) {
        let Task {
            id,
            meta,
            service,
            slot,
            node,
            spec: _,
            spec_version,
            status,
            desired,
            desired_reason,
            stop_at,
            attachments,
            ingress,
            allocated,
            start_after,
            replaces,
            cause,
            reason_kind,
            cause_kind,
            failover,
            leader,
            created,
            running_since,
        } = self.0;
        id.write(out);
        meta.write(out);
        service.write(out);
        slot.write(out);
        node.write(out);
        self.1.write(out);
        spec_version.write(out);
        status.write(out);
        desired.write(out);
        desired_reason.write(out);
        stop_at.write(out);
        attachments.write(out);
        ingress.write(out);
        allocated.write(out);
        start_after.write(out);
        replaces.write(out);
        created.write(out);
        running_since.write(out);
        if let Some(leader) = leader {
            "leader".write(out);
            leader.write(out);
        }
        if !cause.is_empty() {
            "cause".write(out);
            cause.write(out);
        }
        if reason_kind.or(*cause_kind).is_some() {
            "kinds".write(out);
            reason_kind.write(out);
            cause_kind.write(out);
        }
        if let Some(failover) = failover {
            "failover".write(out);
            (*failover as u16).write(out);
        }
    }
}
