//! Conversions for the session between a worker and a manager.

use rswarm_types::NetworkId;
use rswarm_types::examination::*;
use rswarm_types::load::LoadQuestion;
use rswarm_types::session::*;
use rswarm_types::volume::Lease;

use crate::pb;
use crate::wire::{Wire, WireError, required, wire_enum, wire_struct};

wire_enum!(Leaving { Restart = 0, Shutdown = 1 });
wire_enum!(CloseReason { Stale = 0, Superseded = 1, Clone = 2, Removed = 3 });
wire_struct!(Open => pb::Open { node, boot_id, dialled, sandboxes, raft_lost, digests; applied, description });
wire_struct!(Settled => pb::Settled { everywhere, networks });
wire_enum!(KernelKind {
    Setting = 0,
    Interface = 1,
    Address = 2,
    Route = 3,
    Neighbour = 4,
    Forwarding = 5,
    Ruleset = 6,
    Namespace = 7,
    Netd = 8
});
wire_struct!(LoadQuestion => pb::LoadQuestion { steps, is_long, is_of_host, is_of_all, services, has_tasks, is_of_splits, incidents_since, is_of_logs });
wire_struct!(ExamineRequest => pb::ExamineRequest { run, node, peers, managers, site_peers, only_links });
wire_struct!(ExaminePeer => pb::ExaminePeer { node, address, ingress });
wire_struct!(Examination => pb::Examination {
    reaches_site, at, took_ms, managers, paths, kernel, unseen, has_foreign_drop, gossip, certificate, network, fast_path;
    sizes, disk, names
});
wire_struct!(FastPathState => pb::FastPathState { why_off, why_no_hooks, containers_with_tables, detours, counts });
wire_struct!(Detour => pb::Detour { node, reason });
wire_struct!(FrameCount => pb::FrameCount { name, is_fast, frames });
wire_struct!(ProbeSizes => pb::ProbeSizes { underlay, overlay });
wire_struct!(ManagerReach => pb::ManagerReach { address, error });
wire_struct!(GossipState => pb::GossipState { is_running, dead });
wire_struct!(Validity => pb::Validity { from, to });
wire_struct!(PathProbe => pb::PathProbe { node, gossip, gossip_stream, tunnel, narrow, site; underlay, overlay });
wire_struct!(Echoes => pb::Echoes { ; small, full });
wire_struct!(Echo => pb::Echo { is_answered, is_heard });
wire_struct!(DiskProbe => pb::DiskProbe { path, sync_us, free_bytes, size_bytes, error });
wire_struct!(KernelDifference => pb::KernelDifference { kind, what, repaired_ms, refused });
wire_struct!(NamesProbe => pb::NamesProbe { asked, problems });
wire_struct!(NameProblem => pb::NameProblem { task, name, reason, is_answered });
wire_struct!(StreamRequest => pb::StreamRequest { id, task, follow, tail, since_ns, sources, to, is_entry, until_ns, with_details, edge_domain, grep });
wire_struct!(Lease => pb::VolumeLease { group; owned_since });
wire_struct!(LogSource => pb::LogSource { task, tail, since_ns, known });

/// The log index up to which a network has settled.
impl Wire for (NetworkId, u64) {
    type Pb = pb::NetworkSettled;
    fn to_pb(&self) -> pb::NetworkSettled {
        pb::NetworkSettled { network: self.0.to_pb(), index: self.1 }
    }
    fn from_pb(pb: pb::NetworkSettled) -> Result<Self, WireError> {
        Ok((Wire::from_pb(pb.network)?, pb.index))
    }
}

impl Wire for LogLine {
    type Pb = pb::LogLine;
    fn to_pb(&self) -> pb::LogLine {
        pb::LogLine {
            task: self.task.to_pb(),
            node: self.node.to_pb(),
            is_stderr: self.is_stderr,
            at_ns: self.at_ns,
            text: self.text.clone().into(),
            is_unended: self.is_unended,
        }
    }
    fn from_pb(pb: pb::LogLine) -> Result<Self, WireError> {
        Ok(Self {
            task: Wire::from_pb(pb.task)?,
            node: Wire::from_pb(pb.node)?,
            is_stderr: pb.is_stderr,
            at_ns: pb.at_ns,
            text: pb.text.into(),
            is_unended: pb.is_unended,
        })
    }
}

impl Wire for LogBatch {
    type Pb = pb::StreamData;
    fn to_pb(&self) -> pb::StreamData {
        let data = pb::StreamData::default();
        match self {
            Self::Lines(lines) => pb::StreamData { lines: lines.to_pb(), ..data },
            Self::Problem { task, why } => pb::StreamData { error: why.clone(), task: task.to_pb(), ..data },
            Self::Gone { task, node, why } => pb::StreamData {
                error: why.clone(),
                task: Some(task.to_pb()),
                is_gone: true,
                node: node.to_pb(),
                ..data
            },
            Self::Details { task, details } => {
                pb::StreamData { task: Some(task.to_pb()), details: details.clone(), has_details: true, ..data }
            }
            Self::Current => pb::StreamData { is_current: true, ..data },
            Self::Last => pb::StreamData { is_last: true, ..data },
        }
    }
    fn from_pb(pb: pb::StreamData) -> Result<Self, WireError> {
        Ok(match pb {
            pb::StreamData { is_last: true, .. } => Self::Last,
            pb::StreamData { is_current: true, .. } => Self::Current,
            pb::StreamData { has_details: true, task, details, .. } => {
                Self::Details { task: required(task, "StreamData.task")?, details }
            }
            pb::StreamData { is_gone: true, task, node, error, .. } => {
                Self::Gone { task: required(task, "StreamData.task")?, node: Wire::from_pb(node)?, why: error }
            }
            pb if pb.error.is_empty() => Self::Lines(Wire::from_pb(pb.lines)?),
            pb => Self::Problem { task: Wire::from_pb(pb.task)?, why: pb.error },
        })
    }
}

impl Wire for Up {
    type Pb = pb::UpMessage;
    fn to_pb(&self) -> pb::UpMessage {
        use pb::up_message::{Applied, Heartbeat, Statuses, Up as Pb, Volumes};
        let up = match self {
            Self::Open(open) => Pb::Open(open.to_pb()),
            Self::Heartbeat => Pb::Heartbeat(Heartbeat { volumes: None }),
            Self::Volumes { number, reports } => {
                Pb::Heartbeat(Heartbeat { volumes: Some(Volumes { number: *number, reports: reports.to_pb() }) })
            }
            Self::AskLeases { uptime } => Pb::AskLeases(uptime.to_pb()),
            Self::Applied { index } => Pb::Applied(Applied { index: *index }),
            Self::Statuses { number, statuses } => {
                Pb::Statuses(Statuses { number: *number, statuses: statuses.to_pb() })
            }
            Self::Describe(description) => Pb::Describe(description.to_pb()),
            Self::EdgeVersion(version) => Pb::EdgeVersion(*version),
            Self::GoingAway(leaving) => Pb::GoingAway(leaving.to_pb()),
        };
        pb::UpMessage { up: Some(up) }
    }
    fn from_pb(pb: pb::UpMessage) -> Result<Self, WireError> {
        use pb::up_message::Up as Pb;
        Ok(match pb.up.ok_or(WireError::Missing("UpMessage.up"))? {
            Pb::Open(open) => Self::Open(Wire::from_pb(open)?),
            Pb::Heartbeat(heartbeat) => match heartbeat.volumes {
                Some(sent) => Self::Volumes { number: sent.number, reports: Wire::from_pb(sent.reports)? },
                None => Self::Heartbeat,
            },
            Pb::AskLeases(uptime) => Self::AskLeases { uptime: Wire::from_pb(uptime)? },
            Pb::Applied(applied) => Self::Applied { index: applied.index },
            Pb::Statuses(s) => Self::Statuses { number: s.number, statuses: Wire::from_pb(s.statuses)? },
            Pb::Describe(description) => Self::Describe(Wire::from_pb(description)?),
            Pb::EdgeVersion(version) => Self::EdgeVersion(version),
            Pb::GoingAway(leaving) => Self::GoingAway(Wire::from_pb(leaving)?),
        })
    }
}

impl Wire for Down {
    type Pb = pb::DownMessage;
    fn to_pb(&self) -> pb::DownMessage {
        use pb::down_message::{
            AskLoad, Behind, Closed, Down as Pb, Heartbeat, Leases, NodeChange, Opened, Reported, VolumesReported,
        };
        let down = match self {
            Self::Opened { epoch, size_factor } => Pb::Opened(Opened { epoch: *epoch, size_factor: *size_factor }),
            Self::Heartbeat { size_factor } => Pb::Heartbeat(Heartbeat { size_factor: *size_factor }),
            Self::Behind { at } => Pb::Behind(Behind { at: Some(at.to_pb()) }),
            Self::Closed { reason, message, retry_after } => Pb::Closed(Closed {
                reason: reason.to_pb(),
                message: message.clone(),
                retry_after: retry_after.to_pb(),
            }),
            Self::Orders(orders) => Pb::Orders(orders.to_pb()),
            Self::Node { role, member, control, heartbeat, is_leaving, roots } => Pb::Node(NodeChange {
                role: role.to_pb(),
                member: member.to_pb(),
                control: control.to_pb(),
                heartbeat: heartbeat.to_pb(),
                is_leaving: *is_leaving,
                roots: roots.to_pb(),
            }),
            Self::Settled(settled) => Pb::Settled(settled.to_pb()),
            Self::GossipKeys(keys) => Pb::GossipKeys(keys.to_pb()),
            Self::Reported { number } => Pb::Reported(Reported { number: *number }),
            Self::Stream(request) => Pb::Stream(request.to_pb()),
            Self::Examine(request) => Pb::Examine(request.to_pb()),
            Self::AskLoad { run, question } => {
                Pb::AskLoad(AskLoad { run: run.to_pb(), question: Some(question.to_pb()) })
            }
            Self::VolumesReported { number, at } => {
                Pb::VolumesReported(VolumesReported { number: *number, at: at.to_pb() })
            }
            Self::Leases { uptime, leases } => Pb::Leases(Leases { uptime: uptime.to_pb(), leases: leases.to_pb() }),
        };
        pb::DownMessage { down: Some(down) }
    }
    fn from_pb(pb: pb::DownMessage) -> Result<Self, WireError> {
        use pb::down_message::Down as Pb;
        Ok(match pb.down.ok_or(WireError::Missing("DownMessage.down"))? {
            Pb::Opened(opened) => Self::Opened { epoch: opened.epoch, size_factor: opened.size_factor },
            Pb::Heartbeat(answer) => Self::Heartbeat { size_factor: answer.size_factor },
            Pb::Behind(behind) => Self::Behind { at: required(behind.at, "Behind.at")? },
            Pb::Closed(closed) => Self::Closed {
                reason: Wire::from_pb(closed.reason)?,
                message: closed.message,
                retry_after: Wire::from_pb(closed.retry_after)?,
            },
            Pb::Orders(orders) => Self::Orders(Wire::from_pb(orders)?),
            Pb::Node(node) => Self::Node {
                role: Wire::from_pb(node.role)?,
                member: Wire::from_pb(node.member)?,
                control: Wire::from_pb(node.control)?,
                heartbeat: Wire::from_pb(node.heartbeat)?,
                is_leaving: node.is_leaving,
                roots: Wire::from_pb(node.roots)?,
            },
            Pb::Settled(settled) => Self::Settled(Wire::from_pb(settled)?),
            Pb::GossipKeys(keys) => Self::GossipKeys(Wire::from_pb(keys)?),
            Pb::Reported(reported) => Self::Reported { number: reported.number },
            Pb::Stream(request) => Self::Stream(Wire::from_pb(request)?),
            Pb::Examine(request) => Self::Examine(Wire::from_pb(request)?),
            Pb::AskLoad(asked) => Self::AskLoad {
                run: Wire::from_pb(asked.run)?,
                question: required(asked.question, "AskLoad.question")?,
            },
            Pb::VolumesReported(stored) => {
                Self::VolumesReported { number: stored.number, at: Wire::from_pb(stored.at)? }
            }
            Pb::Leases(granted) => {
                Self::Leases { uptime: Wire::from_pb(granted.uptime)?, leases: Wire::from_pb(granted.leases)? }
            }
        })
    }
}
