//! Managed volumes: the cluster records which node has their data, and moves, copies and backs them up.
//!
//! Volumes that share a task form a [`VolumeGroup`]. Managers turn each record into [`VolumeOrders`] for the nodes that
//! it names. Each node keeps a [`Mark`] on its disk and answers with a [`VolumeReport`]. All of this needs feature level
//! 4. `docs/internals/design/volumes.md` explains the protocol.

mod settings;
pub use settings::*;

mod group;
pub use group::*;

mod backup;
pub use backup::*;

mod round;
pub use round::*;

mod operation;
pub use operation::*;

mod change;
pub use change::*;

mod orders;
pub use orders::*;

mod location;
pub use location::*;
mod host_path;
pub use host_path::*;

mod invariant;
pub use invariant::Invariant;
