//! Simulation of a whole cluster in one process, with virtual time. A seed determines everything that happens.
//!
//! The managers are real (consensus, store, reconcilers, dispatcher), and so are the workers (session, ledger rules,
//! plan, agent) and the decisions about each node's place in the cluster. Only the disk, the network, the kernel, the
//! containers and the users are simulated. Clients change objects while faults occur. After that, all faults end, and the
//! cluster must converge.

mod run;
pub use run::{Outcome, Story, absence, backups, command, failover, loss, recovery, run, scaling, sequence, volumes};
pub use sequences::backups::{Loss, Order, Sequence, Verdict};
pub use trace::{Event, Events};
pub use volumes::{Act, Moment};

pub mod dice;
pub mod trace;

mod clients;
mod cluster;
mod failover;
mod faults;
mod gossip;
mod host;
mod kernel;
mod link;
mod loss;
mod manager;
mod mounts;
mod moves;
mod network;
mod owner;
mod recovery;
mod registry;
mod scaling;
mod sequences;
mod user;
mod volumes;
mod witness;
