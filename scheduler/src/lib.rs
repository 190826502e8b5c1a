//! The scheduler: decides which node gets each pending task, or explains why no node can take it. Pure, without I/O.
//!
//! The leader keeps a [`Cluster`], the scheduler's view of the nodes and their tasks, and updates it with each log
//! entry. A view built from scratch gives the same decisions. Ties are broken by node id.

mod request;
pub use request::{Decision, Group, Outcome};

mod cluster;
pub use cluster::Cluster;

mod place;

mod better;

mod spread;

mod judge;

mod explain;

mod refusals;
pub use refusals::{Refusal, Shortage};
