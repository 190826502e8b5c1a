//! Arguments of `rswarm build` and `rswarm builder`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::later::{Later, later};
use crate::listing::ListArgs;

later!(LaterBuild {
    "annotation" = VALUE,
    "call" = VALUE,
    "isolation" = VALUE,
    "security-opt" = VALUE,
    "squash",
});

#[derive(Subcommand, Debug)]
pub enum Builder {
    #[command(after_help = "Example:\n  rswarm builder build --tag web:1 .")]
    Build(Box<Build>),
    Du(Du),
    Prune(Prune),
}

/// Build an image from a Dockerfile
#[derive(Args, Debug, Default)]
pub struct Build {
    /// Add a host-to-IP mapping for RUN steps
    #[arg(long, value_name = "HOST:ADDRESS")]
    pub add_host: Vec<String>,
    /// Allow RUN --network=host (network.host) or RUN --security=insecure (security.insecure)
    #[arg(long, value_name = "ENTITLEMENT", value_delimiter = ',', value_parser = ["network.host", "security.insecure"], hide_possible_values = true)]
    pub allow: Vec<String>,
    /// Set a build-time variable; without a value, take it from the environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Add a named context: a folder, a URL, or docker-image://IMAGE
    #[arg(long, value_name = "NAME=SOURCE")]
    pub build_context: Vec<String>,
    /// Also use this cache: IMAGE, type=registry,ref=IMAGE or type=local,src=FOLDER
    #[arg(long, value_name = "CACHE")]
    pub cache_from: Vec<String>,
    /// Export the cache: type=inline, type=registry,ref=IMAGE or type=local,dest=FOLDER; mode=max includes all stages
    #[arg(long, value_name = "CACHE")]
    pub cache_to: Vec<String>,
    /// Check the Dockerfile for errors and warnings, without building it
    #[arg(long)]
    pub check: bool,
    /// Path of the Dockerfile, or "-" for standard input [default: Dockerfile in the context]
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<String>,
    /// Write the image ID to a file
    #[arg(long, value_name = "FILE")]
    pub iidfile: Option<PathBuf>,
    /// Set metadata for the image
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Store the image on the node, also if --output is given
    #[arg(long)]
    pub load: bool,
    /// Write the image's digests and names to a JSON file
    #[arg(long, value_name = "FILE")]
    pub metadata_file: Option<PathBuf>,
    /// Network for RUN steps: default, none, host, or a network of the node
    #[arg(long, value_name = "NETWORK")]
    pub network: Option<String>,
    /// Do not use the cache
    #[arg(long)]
    pub no_cache: bool,
    /// Do not use the cache for these stages
    #[arg(long, value_name = "STAGE", value_delimiter = ',', conflicts_with = "no_cache")]
    pub no_cache_filter: Vec<String>,
    /// Build on another node of the cluster
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// Send the result to a folder, or to type=local|tar|docker|oci|image|cacheonly[,dest=PATH]
    #[arg(long, short, value_name = "OUTPUT")]
    pub output: Vec<String>,
    /// Platforms of the image, e.g. linux/amd64,linux/arm64; a node with each platform builds it
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Vec<String>,
    #[command(flatten)]
    pub progress: ProgressFlag,
    /// Always pull the base images
    #[arg(long)]
    pub pull: bool,
    /// Push the image to the registries in its names
    #[arg(long)]
    pub push: bool,
    /// Suppress the build output and print the image ID on success
    #[arg(long, short)]
    pub quiet: bool,
    /// Offer a secret to RUN --mount=type=secret: id=ID,src=FILE or id=ID,env=VARIABLE
    #[arg(long, value_name = "SECRET")]
    pub secret: Vec<String>,
    /// Offer an SSH agent to RUN --mount=type=ssh: default, or ID=SOCKET
    #[arg(long, value_name = "AGENT")]
    pub ssh: Vec<String>,
    /// Name of the image; can be repeated
    #[arg(long, short, value_name = "NAME[:TAG]")]
    pub tag: Vec<String>,
    /// Stage to build [default: the last one]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    #[command(flatten)]
    pub limits: Limits,
    #[command(flatten)]
    pub without_effect: WithoutEffect,
    #[command(flatten)]
    pub later: Later<LaterBuild>,
    /// Folder with the files for the build, URL of a git repository or archive, or "-" for standard input
    #[arg(value_name = "CONTEXT")]
    pub context: String,
}

#[derive(Args, Clone, Debug, Default)]
pub struct ProgressFlag {
    /// Type of the build's progress output: auto, plain, tty or quiet [default: BUILDKIT_PROGRESS, or auto]
    #[arg(long, value_name = "TYPE")]
    pub progress: Option<String>,
}

/// Limits for `RUN` steps.
#[derive(Args, Debug, Default)]
pub struct Limits {
    /// Parent cgroup for RUN steps
    #[arg(long, value_name = "CGROUP")]
    pub cgroup_parent: Option<String>,
    /// Length of a CPU scheduler period in microseconds
    #[arg(long, value_name = "N")]
    pub cpu_period: Option<u64>,
    /// CPU time in each period in microseconds
    #[arg(long, value_name = "N")]
    pub cpu_quota: Option<u64>,
    /// CPU shares (relative weight)
    #[arg(long, short, value_name = "N")]
    pub cpu_shares: Option<u64>,
    /// CPUs in which to allow execution, e.g. 0-3 or 0,1
    #[arg(long, value_name = "LIST")]
    pub cpuset_cpus: Option<String>,
    /// Memory nodes in which to allow execution, e.g. 0-3 or 0,1
    #[arg(long, value_name = "LIST")]
    pub cpuset_mems: Option<String>,
    /// Memory limit for each RUN step
    #[arg(long, short, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Limit for memory plus swap; -1 allows unlimited swap
    #[arg(long, value_name = "SIZE")]
    pub memory_swap: Option<String>,
    /// Size of /dev/shm
    #[arg(long, value_name = "SIZE")]
    pub shm_size: Option<String>,
    /// Ulimit for RUN steps
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit: Vec<String>,
}

/// Docker's flags that ask for what rswarm does anyway. They are accepted so that existing scripts work.
#[derive(Args, Debug, Default)]
pub struct WithoutEffect {
    /// Only with "disabled=true": images have no attestations
    #[arg(long, hide = true, value_parser = no_attestation)]
    attest: Vec<String>,
    /// Only "default": the node itself builds
    #[arg(long, hide = true, value_parser = ["default"])]
    builder: Option<String>,
    /// No effect: only changed files are sent
    #[arg(long, hide = true)]
    compress: bool,
    /// No effect: steps leave no containers
    #[arg(long, hide = true)]
    force_rm: bool,
    /// No effect: steps leave no containers
    #[arg(long, hide = true)]
    rm: bool,
    /// Only "false": images have no attestations
    #[arg(long, hide = true, value_parser = ["false", "0"])]
    provenance: Option<String>,
    /// Only "false": images have no attestations
    #[arg(long, hide = true, value_parser = ["false", "0"])]
    sbom: Option<String>,
}

fn no_attestation(text: &str) -> Result<String, &'static str> {
    let is_disabled = text.split(',').any(|field| matches!(field, "disabled=true" | "disabled=1"));
    is_disabled.then(|| text.to_owned()).ok_or("attestations are not supported; add disabled=true")
}

/// Show the disk usage of this node's build cache
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm builder du")]
pub struct Du {
    #[command(flatten)]
    pub list: ListArgs,
}

/// Remove unused build cache of this node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm builder prune --force --filter until=24h")]
pub struct Prune {
    /// Also remove the cache of steps whose layers are part of an image
    #[arg(long, short)]
    pub all: bool,
    /// Filter by until=TIME (last used before), id=ID, or type=regular|source.local|exec.cachemount
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    pub force: bool,
    /// Amount of the most recently used cache to keep
    #[arg(long, alias = "reserved-space", value_name = "SIZE")]
    pub keep_storage: Option<String>,
}
