//! The bytes of alerts and their settings.

use rswarm_types::alert::{Alert, Alerts, NotifySpec};

use super::Canonical;

records! {
    Alerts { version, alerts, rested_at, error, delivered_at }
    Alert { code, object, nodes, is_fault, problem, advice, is_measured, began_at, ended_at, is_sent }
}

/// The default has no bytes, so that older states keep their digests.
impl Canonical for NotifySpec {
    fn write(&self, out: &mut Vec<u8>) {
        if *self == Self::default() {
            return;
        }
        let Self { secret, format, after, ignored } = self;
        // No log has this many entries, so the next field cannot be mistaken for these settings.
        u64::MAX.write(out);
        secret.write(out);
        format.name().write(out);
        after.write(out);
        ignored.write(out);
    }
}
