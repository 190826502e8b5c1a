//! Arguments of `rswarm context`.

use clap::{Args, Subcommand};

use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum Context {
    Create(Create),
    Inspect(Inspect),
    #[command(visible_alias = "list")]
    Ls(Ls),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Show(Show),
    Update(Update),
    Use(Use),
}

/// Settings of a context.
#[derive(Args, Debug)]
pub struct Settings {
    /// Description of the context
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Endpoint: host=unix:///PATH, host=ssh://[USER@]HOST[:PORT], host=https://DOMAIN[,ca=FILE], or
    /// host=tcp://HOST[:PORT],ca=FILE,cert=FILE,key=FILE
    #[arg(long, value_name = "KEY=VALUE")]
    pub docker: Vec<String>,
}

/// Create a context
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm context create prod --docker host=ssh://root@m1.example.com")]
pub struct Create {
    #[command(flatten)]
    pub settings: Settings,
    /// Name of the context
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// Update a context
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm context update prod --docker host=ssh://root@m2.example.com")]
pub struct Update {
    #[command(flatten)]
    pub settings: Settings,
    /// Name of the context
    #[arg(value_name = "CONTEXT")]
    pub name: String,
}

/// Display detailed information on one or more contexts
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm context inspect prod")]
pub struct Inspect {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Names of contexts
    #[arg(value_name = "CONTEXT")]
    pub names: Vec<String>,
}

/// List contexts
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm context ls")]
pub struct Ls {
    #[command(flatten)]
    pub list: ListArgs,
}

/// Remove one or more contexts
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm context rm prod")]
pub struct Rm {
    /// Also remove the current context
    #[arg(long, short)]
    pub force: bool,
    /// Names of contexts
    #[arg(value_name = "CONTEXT", required = true)]
    pub names: Vec<String>,
}

/// Print the name of the current context
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm context show")]
pub struct Show {}

/// Set the current context
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm context use prod")]
pub struct Use {
    /// Name of the context; "default" means this machine
    #[arg(value_name = "CONTEXT")]
    pub name: String,
}
