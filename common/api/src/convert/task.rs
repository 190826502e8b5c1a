//! Conversions for tasks. The spec is most of a task and many tasks share it, so lists convert it separately.

use std::sync::Arc;

use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Task;

use crate::pb;
use crate::wire::{Wire, WireError, required};

impl Wire for Task {
    type Pb = pb::Task;
    fn to_pb(&self) -> pb::Task {
        pb::Task { spec: Some(self.spec.to_pb()), ..without_spec(self) }
    }
    fn from_pb(mut pb: pb::Task) -> Result<Self, WireError> {
        let spec = required(pb.spec.take(), "pb::Task.spec")?;
        with_spec(pb, spec)
    }
}

/// Converts everything of a task except its spec.
pub fn without_spec(task: &Task) -> pb::Task {
    pb::Task {
        id: task.id.to_pb(),
        service: task.service.to_pb(),
        node: task.node.to_pb(),
        spec_version: task.spec_version.to_pb(),
        desired: task.desired.to_pb(),
        desired_reason: task.desired_reason.to_pb(),
        stop_at: task.stop_at.to_pb(),
        attachments: task.attachments.to_pb(),
        ingress: task.ingress.to_pb(),
        allocated: task.allocated.to_pb(),
        start_after: task.start_after.to_pb(),
        reason_kind: task.reason_kind.to_pb(),
        remark_kind: None,
        cause_kind: task.cause_kind.to_pb(),
        failover: task.failover.to_pb(),
        cause: task.cause.clone(),
        leader: task.leader.to_pb(),
        replaces: task.replaces.to_pb(),
        created: task.created.to_pb(),
        running_since: task.running_since.to_pb(),
        meta: Some(task.meta.to_pb()),
        slot: Some(task.slot.to_pb()),
        status: Some(task.status.to_pb()),
        spec: None,
    }
}

/// Converts a message to a task with this spec.
///
/// # Errors
/// If another required field is missing or has an unknown value.
pub fn with_spec(pb: pb::Task, spec: Arc<ServiceSpec>) -> Result<Task, WireError> {
    Ok(Task {
        id: Wire::from_pb(pb.id)?,
        service: Wire::from_pb(pb.service)?,
        node: Wire::from_pb(pb.node)?,
        spec_version: Wire::from_pb(pb.spec_version)?,
        desired: Wire::from_pb(pb.desired)?,
        desired_reason: Wire::from_pb(pb.desired_reason)?,
        stop_at: Wire::from_pb(pb.stop_at)?,
        attachments: Wire::from_pb(pb.attachments)?,
        ingress: Wire::from_pb(pb.ingress)?,
        allocated: Wire::from_pb(pb.allocated)?,
        start_after: Wire::from_pb(pb.start_after)?,
        reason_kind: Wire::from_pb(pb.remark_kind.or(pb.reason_kind))?,
        cause_kind: Wire::from_pb(pb.cause_kind)?,
        failover: Wire::from_pb(pb.failover)?,
        cause: pb.cause,
        leader: Wire::from_pb(pb.leader)?,
        replaces: Wire::from_pb(pb.replaces)?,
        created: Wire::from_pb(pb.created)?,
        running_since: Wire::from_pb(pb.running_since)?,
        meta: required(pb.meta, "pb::Task.meta")?,
        slot: required(pb.slot, "pb::Task.slot")?,
        status: required(pb.status, "pb::Task.status")?,
        spec,
    })
}
