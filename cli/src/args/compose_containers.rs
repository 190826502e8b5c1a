//! Arguments of the commands of `rswarm compose` that watch or copy existing containers.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Debug)]
pub struct Services {
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// One container of a service.
#[derive(Args, Debug)]
pub struct Replica {
    /// Replica that is meant [default: the first one]
    #[arg(long, value_name = "NUMBER")]
    pub index: Option<u64>,
    /// Service by its name in the files
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

/// Wait until the containers of services have ended, and exit with their code
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose wait tests")]
pub struct Wait {
    /// Then remove the project, like down
    #[arg(long)]
    pub down_project: bool,
    /// Services by their names in the files
    #[arg(value_name = "SERVICE", required = true)]
    pub services: Vec<String>,
}

/// Show the resource usage of the project's containers
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose stats --no-stream")]
pub struct Stats {
    /// Also show stopped containers
    #[arg(long, short)]
    pub all: bool,
    /// Format output with "table", "table TEMPLATE", "json" (one record per line), or a Go template
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Show only the first result
    #[arg(long)]
    pub no_stream: bool,
    /// Show ids in full
    #[arg(long)]
    pub no_trunc: bool,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Show the events of the project's containers on this node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose events --json")]
pub struct Events {
    /// Print each event as a JSON object
    #[arg(long)]
    pub json: bool,
    /// Show events since this time, e.g. 10m or 2026-01-02T13:23:37Z
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Stop at this time
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Attach standard input, output and error to a running container of a service
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose attach console")]
pub struct Attach {
    /// Keys that detach from the container and leave it running [default: ctrl-p,ctrl-q]
    #[arg(long, value_name = "KEYS")]
    pub detach_keys: Option<String>,
    /// Do not attach standard input
    #[arg(long)]
    pub no_stdin: bool,
    /// Forward received signals to the container [default: true]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub sig_proxy: Option<bool>,
    #[command(flatten)]
    pub replica: Replica,
}

/// Export the files of a service's container on this node as a tar archive, without its volumes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose export --output web.tar web")]
pub struct Export {
    /// Write to this file [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    #[command(flatten)]
    pub replica: Replica,
}

/// Create an image from the changes in a service's container on this node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose commit web web:debug")]
pub struct Commit {
    /// Author, e.g. "Ada <ada@example.org>"
    #[arg(long, short, value_name = "AUTHOR")]
    pub author: Option<String>,
    /// Apply a Dockerfile instruction to the new image; can be repeated
    #[arg(long, short, value_name = "INSTRUCTION")]
    pub change: Vec<String>,
    /// Commit message
    #[arg(long, short, value_name = "TEXT")]
    pub message: Option<String>,
    /// Pause the container during the commit [default: true]
    #[arg(long, short, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub pause: Option<bool>,
    #[command(flatten)]
    pub replica: Replica,
    /// Name of the new image [default: none; default tag: latest]
    #[arg(value_name = "REPOSITORY[:TAG]")]
    pub reference: Option<String>,
}
