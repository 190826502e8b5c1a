//! Arguments of `rswarm image`, `login` and `logout`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::later::{Later, later};
use crate::listing::ListArgs;
use crate::platform::PlatformFlag;

#[derive(Subcommand, Debug)]
pub enum Image {
    #[command(after_help = "Example:\n  rswarm image build --tag web:1 .")]
    Build(Box<super::build::Build>),
    History(History),
    Import(super::image_from::ImportImage),
    Inspect(InspectImages),
    Load(Load),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Prune(super::prune::Images),
    Pull(Pull),
    Push(Push),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Save(Save),
    Tag(Tag),
}

/// Show the history of an image
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image history --no-trunc nginx:1.27")]
pub struct History {
    #[command(flatten)]
    pub list: ListArgs,
    /// Print sizes and dates in human-readable format
    #[arg(
        long,
        short = 'H',
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true",
        action = clap::ArgAction::Set,
        value_name = "BOOL"
    )]
    pub human: bool,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    #[command(flatten)]
    pub platform: PlatformFlag,
    /// Name or ID of an image
    #[arg(value_name = "IMAGE")]
    pub image: String,
}

/// Display detailed information on one or more images
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image inspect --format '{{.Config.Env}}' nginx:1.27")]
pub struct InspectImages {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    #[command(flatten)]
    pub platform: PlatformFlag,
    /// Names or ids of images
    #[arg(value_name = "IMAGE", required = true)]
    pub images: Vec<String>,
}

/// Save one or more images to a tar archive
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image save --output web.tar web:1")]
pub struct Save {
    /// Write to a file [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    #[command(flatten)]
    pub platform: PlatformFlag,
    /// Names or IDs of images; a name without a tag means all its tags
    #[arg(value_name = "IMAGE", required = true)]
    pub images: Vec<String>,
}

/// Create a tag TARGET that refers to SOURCE
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image tag web:1 registry:5000/web:1")]
pub struct Tag {
    /// Name or ID of an image
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// New name of the image [default tag: latest]
    #[arg(value_name = "TARGET")]
    pub target: String,
}

later!(LaterPull { "disable-content-trust" });

/// Download an image from a registry
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image pull nginx:1.27")]
pub struct Pull {
    /// Download all tags of the image
    #[arg(long, short)]
    pub all_tags: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    #[command(flatten)]
    pub later: Later<LaterPull>,
    #[command(flatten)]
    pub platform: PlatformFlag,
    /// Name of the image [default tag: latest]
    #[arg(value_name = "IMAGE")]
    pub image: String,
}

later!(LaterPush { "disable-content-trust" });

/// Upload an image to a registry
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image push registry:5000/web:1")]
pub struct Push {
    /// Upload all tags of the image
    #[arg(long, short)]
    pub all_tags: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    #[command(flatten)]
    pub later: Later<LaterPush>,
    #[command(flatten)]
    pub platform: PlatformFlag,
    /// Name of the image [default tag: latest]
    #[arg(value_name = "IMAGE")]
    pub image: String,
}

/// Load images from a tar archive, e.g. from `docker save` or skopeo
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image load --input web.tar")]
pub struct Load {
    /// Read from a file, which may be compressed [default: standard input]
    #[arg(long, short, value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    #[command(flatten)]
    pub platform: PlatformFlag,
}

later!(LaterLs { "tree" });

/// List images
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image ls --digests nginx")]
pub struct Ls {
    /// No effect: there are no intermediate images (accepted for compatibility with Docker)
    #[arg(long, short)]
    pub all: bool,
    /// Show digests
    #[arg(long)]
    pub digests: bool,
    /// Filter by before=IMAGE, dangling, label, reference, since=IMAGE or until=TIME
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
    /// Do not truncate IDs
    #[arg(long)]
    pub no_trunc: bool,
    #[command(flatten)]
    pub later: Later<LaterLs>,
    /// Only show this repository or image; * matches any text except slashes
    #[arg(value_name = "REPOSITORY[:TAG]")]
    pub repository: Option<String>,
}

later!(LaterRm { "no-prune" });

/// Remove one or more images
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image rm nginx:1.26")]
pub struct Rm {
    /// Also remove images with several names, and the last name of an image that containers use
    #[arg(long, short)]
    pub force: bool,
    #[command(flatten)]
    pub later: Later<LaterRm>,
    #[command(flatten)]
    pub platform: PlatformFlag,
    /// Name or ID of an image
    #[arg(value_name = "IMAGE", required = true)]
    pub images: Vec<String>,
}

/// Log in to a registry
///
/// The credentials are stored in ~/.rswarm/config.json.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm login --username me --password-stdin registry:5000 < password.txt")]
pub struct Login {
    /// User name
    #[arg(long, short, value_name = "NAME")]
    pub username: Option<String>,
    /// Password; other users of this machine may see it, so prefer --password-stdin
    #[arg(long, short, value_name = "PASSWORD", conflicts_with = "password_stdin")]
    pub password: Option<String>,
    /// Read the password from standard input
    #[arg(long)]
    pub password_stdin: bool,
    /// Registry [default: Docker Hub]
    #[arg(value_name = "HOST[:PORT]")]
    pub server: Option<String>,
    /// Store the login in the cluster, for these stacks; "*" = all services
    #[arg(long, value_name = "STACK", value_delimiter = ',')]
    pub stack: Vec<String>,
}

/// Log out from a registry
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm logout registry:5000")]
pub struct Logout {
    /// Registry [default: Docker Hub]
    #[arg(value_name = "HOST[:PORT]")]
    pub server: Option<String>,
}
