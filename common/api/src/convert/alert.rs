//! Conversions for alerts and their settings.

use rswarm_types::alert::{Alert, Alerts, NotifyFormat, NotifySpec};

use crate::pb;
use crate::wire::{Wire, WireError, wire_enum, wire_struct};

wire_enum!(NotifyFormat { Auto = 0, Json = 1, Slack = 2, Discord = 3, Ntfy = 4 });
wire_struct!(Alerts => pb::Alerts { version, alerts, rested_at, error, delivered_at });
wire_struct!(Alert => pb::Alert {
    code, object, nodes, is_fault, problem, advice, is_measured, began_at, ended_at, is_sent
});

/// The default value is omitted from the message.
impl Wire for NotifySpec {
    type Pb = Option<pb::NotifySpec>;
    fn to_pb(&self) -> Self::Pb {
        let Self { secret, format, after, ignored } = self.clone();
        (*self != Self::default()).then_some(pb::NotifySpec {
            secret,
            format: format.to_pb(),
            after: after.to_pb(),
            ignored,
        })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::NotifySpec { secret, format, after, ignored } = pb.unwrap_or_default();
        Ok(Self { secret, format: Wire::from_pb(format)?, after: Wire::from_pb(after)?, ignored })
    }
}
