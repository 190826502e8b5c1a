//! Services whose tasks run to an end: their schedules and their results.

pub mod runs;
pub mod schedule;
