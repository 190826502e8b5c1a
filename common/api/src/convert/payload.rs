//! Conversions for secrets and configs.

use rswarm_types::PayloadId;
use rswarm_types::assignment::AssignedPayload;
use rswarm_types::command::{Fate, NewPayload};
use rswarm_types::payload::{Content, Payload, PayloadKind, PayloadSpec, Version};
use rswarm_types::spec::FileRef;

use crate::pb;
use crate::wire::{Wire, WireError, wire_enum, wire_struct};

wire_enum!(PayloadKind { Secret = 0, Config = 1 });
wire_enum!(Fate { Created = 0, Updated = 1, Removed = 2 });
wire_struct!(FileRef => pb::FileRef { kind, source, id, version, target, uid, gid, mode, on_update, is_archive, fills, original, env });
wire_struct!(rswarm_types::spec::Original => pb::Original { node, path, is_writable });
wire_struct!(PayloadSpec => pb::PayloadSpec { kind, name, labels });
wire_struct!(Version => pb::PayloadVersion { number, made_at; content });
wire_struct!(Payload => pb::Payload { id, versions, replaced_deploy, updated_by_hand; meta, spec });
wire_struct!(NewPayload => pb::NewPayload { id; spec, content });
wire_struct!(AssignedPayload => pb::AssignedPayload { id, version; content });

impl Wire for Content {
    type Pb = pb::PayloadContent;
    fn to_pb(&self) -> pb::PayloadContent {
        pb::PayloadContent { bytes: bytes::Bytes::copy_from_slice(&self.bytes), is_template: self.is_template }
    }
    fn from_pb(pb: pb::PayloadContent) -> Result<Self, WireError> {
        Ok(Self { bytes: pb.bytes[..].into(), is_template: pb.is_template })
    }
}

/// The id and version number of a secret or config.
impl Wire for (PayloadId, u64) {
    type Pb = pb::PayloadVersionId;
    fn to_pb(&self) -> pb::PayloadVersionId {
        pb::PayloadVersionId { id: self.0.to_pb(), version: self.1 }
    }
    fn from_pb(pb: pb::PayloadVersionId) -> Result<Self, WireError> {
        Ok((Wire::from_pb(pb.id)?, pb.version))
    }
}
