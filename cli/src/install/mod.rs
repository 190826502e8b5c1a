//! Installs rswarm on other machines, for `node add` and `node upgrade`.
//!
//! Each machine gets one SSH connection with a root shell. The shell examines the machine and installs the program, and
//! then becomes a connection to the daemon. Passwords, tokens and keys travel only inside this connection.

mod destination;
pub mod facts;
pub mod health;
mod machine;
mod program;
mod shell;

pub use destination::Destination;
pub use machine::{Machine, stage_all};
pub use program::Programs;
pub use shell::Passwords;
