//! The daemon's flags and its configuration file. The command line imports them without the daemon itself.

mod config_file;
mod options;

pub use config_file::{Converted, FileError};
pub use options::DaemonOptions;
