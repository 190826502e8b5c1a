//! Parsers for values on command lines and in compose files.
//!
//! All parsers are pure. If a value may come from the environment, the caller passes a lookup function.

pub mod autoscale;
pub mod canary;
pub mod choice;
pub mod cron;
pub mod csv;
pub mod duration;
pub mod env;
pub mod file;
pub mod generic;
pub mod host;
pub mod image;
pub mod label;
pub mod mount;
pub mod nearest;
pub mod network;
pub mod pattern;
pub mod placement_pref;
pub mod port;
pub mod size;
pub mod ulimit;
pub mod user;
pub mod words;

pub use autoscale::parse_autoscale;
pub use canary::parse_canary;
pub use duration::{format_duration, parse_duration, parse_go_duration};
pub use env::{EnvFileError, parse_env, parse_env_file};
pub use file::parse_file;
pub use generic::parse_generic;
pub use host::parse_host;
pub use image::{ImageName, image_name, service_image, with_tag};
pub use label::parse_label;
pub use mount::{ShortVolume, parse_compose_volume, parse_mount, parse_tmpfs, parse_volume};
pub use nearest::nearest;
pub use network::parse_network;
pub use pattern::{fits_container, fits_name};
pub use placement_pref::parse_placement_pref;
pub use port::parse_publish;
pub use size::{parse_bytes, parse_cpus, parse_ratio};
pub use ulimit::parse_ulimit;
pub use user::parse_user;
pub use words::split_words;

/// Error for an invalid value.
///
/// The text follows the name of the field: `invalid --publish "8080:99999": target port is "99999"`, then a line with
/// the allowed values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{value}\": {problem}\n       allowed: {allowed}")]
pub struct ParseError {
    /// The invalid value.
    pub value: String,
    /// Description of the problem.
    pub problem: String,
    /// Description of the allowed values.
    pub allowed: String,
}

impl ParseError {
    pub fn new(value: impl Into<String>, problem: impl Into<String>, allowed: impl Into<String>) -> Self {
        Self { value: value.into(), problem: problem.into(), allowed: allowed.into() }
    }
}

/// Parses a boolean like Go's `strconv.ParseBool`, which Docker uses for option values.
pub fn parse_go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
