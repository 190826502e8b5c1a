//! Orders on the wire. A manager encodes each service, endpoint and peer once, and concatenates the bytes for each
//! node. The result travels in small parts, and the worker applies it to its last orders.

mod parts;
mod received;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use prost::Message;
use rswarm_types::assignment::{AssignedService, Endpoint, Peer};
use rswarm_types::delta::{Delta, EncodedOrders};
use rswarm_types::{NodeId, ServiceId, TaskId};

use crate::pb;
use crate::wire::{Wire, WireError, required};

pub use parts::{Joiner, PART_BYTES, split};
pub use received::Received;

/// Id of a row that many nodes get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowId {
    Service(ServiceId),
    Endpoint(TaskId),
    Peer(NodeId),
}

impl RowId {
    /// Returns the bytes for [`EncodedOrders::shared`] that remove the row.
    pub fn removal(self) -> [u8; 18] {
        // The numbers are those of the fields in `SharedRows`.
        let (field, id) = match self {
            Self::Service(id) => (4, id.to_bytes()),
            Self::Endpoint(id) => (5, id.to_bytes()),
            Self::Peer(id) => (6, id.to_bytes()),
        };
        let mut bytes = [0; 18];
        // A key of the wire type 2 is followed by a length.
        bytes[..2].copy_from_slice(&[(field << 3) | 2, 16]);
        bytes[2..].copy_from_slice(&id);
        bytes
    }
}

/// Returns the bytes for [`EncodedOrders::shared`] that add or replace a service.
pub fn service_row(row: &AssignedService) -> Vec<u8> {
    pb::SharedRows { services: vec![row.to_pb()], ..Default::default() }.encode_to_vec()
}

/// Like [`service_row`], for an endpoint.
pub fn endpoint_row(row: &Endpoint) -> Vec<u8> {
    pb::SharedRows { endpoints: vec![row.to_pb()], ..Default::default() }.encode_to_vec()
}

/// Like [`service_row`], for a peer.
pub fn peer_row(row: &Peer) -> Vec<u8> {
    pb::SharedRows { peers: vec![row.to_pb()], ..Default::default() }.encode_to_vec()
}

/// Decodes the shared rows, and returns them together with the node's own changes.
fn changes(orders: EncodedOrders) -> Result<Delta, WireError> {
    let rows = pb::SharedRows::decode(Bytes::from(orders.shared.concat())).map_err(|error| unreadable(&error))?;
    let mut delta = orders.own;
    delta.changed.services = Wire::from_pb(rows.services)?;
    delta.changed.endpoints = Wire::from_pb(rows.endpoints)?;
    delta.changed.peers = Wire::from_pb(rows.peers)?;
    delta.gone.services = Wire::from_pb(rows.gone_services)?;
    delta.gone.endpoints = Wire::from_pb(rows.gone_endpoints)?;
    delta.gone.peers = Wire::from_pb(rows.gone_peers)?;
    Ok(delta)
}

fn encode_own(orders: &EncodedOrders) -> Vec<u8> {
    let (changes, digests) = (Some(orders.own.to_pb()), Some(orders.digests.to_pb()));
    pb::OwnOrders { changes, digests, kept: orders.kept.to_pb() }.encode_to_vec()
}

fn unreadable(error: &prost::DecodeError) -> WireError {
    WireError::Unknown { what: "encoding of orders", value: format!("({error})") }
}

/// Complete orders in a single part.
impl Wire for EncodedOrders {
    type Pb = pb::OrdersPart;
    fn to_pb(&self) -> pb::OrdersPart {
        pb::OrdersPart { shared: self.shared.concat().into(), own: encode_own(self).into(), is_last: true }
    }
    fn from_pb(part: pb::OrdersPart) -> Result<Self, WireError> {
        if !part.is_last {
            return Err(WireError::Missing("OrdersPart.is_last"));
        }
        let own = pb::OwnOrders::decode(part.own).map_err(|error| unreadable(&error))?;
        Ok(Self {
            own: required(own.changes, "OwnOrders.changes")?,
            shared: if part.shared.is_empty() { Vec::new() } else { vec![part.shared[..].into()] },
            digests: required(own.digests, "OwnOrders.digests")?,
            kept: Wire::from_pb(own.kept)?,
        })
    }
}
