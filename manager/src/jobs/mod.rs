//! Services whose tasks run to an end: their schedules and their results.

pub(crate) mod runs;
pub(crate) mod schedule;
