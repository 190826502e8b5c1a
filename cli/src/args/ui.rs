//! Arguments of `rswarm ui`, `sign-in`, `sign-out` and `whoami`, and the dashboard's flags of `rswarm swarm update`.

use std::path::PathBuf;

use clap::Args;

/// Open the dashboard in a browser
///
/// The dashboard runs in this command, with its rights. Each link works once; press Enter for another one.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm ui\n  rswarm --context prod ui --no-open --listen 9000")]
pub struct Ui {
    /// Address to listen on [default: 127.0.0.1:7380, or a free port if that one is in use]
    #[arg(long, value_name = "[IP:]PORT")]
    pub listen: Option<String>,
    /// Only print the link, without opening a browser
    #[arg(long)]
    pub no_open: bool,
}

/// Sign in at the dashboard's domain, and store the session for later commands
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm sign-in https://swarm.example.org")]
pub struct SignIn {
    /// Only print the address of the sign-in page, without opening a browser
    #[arg(long)]
    pub no_open: bool,
    /// With --user, read the password from standard input instead of asking for it
    #[arg(long)]
    pub password_stdin: bool,
    /// Root certificate of the domain's private authority; later commands use this file too
    #[arg(long, value_name = "FILE")]
    pub tlscacert: Option<PathBuf>,
    /// Sign in with this user's password instead of a browser
    #[arg(long, short, value_name = "NAME")]
    pub user: Option<String>,
    /// The dashboard's address [default: that of the current context]
    #[arg(value_name = "URL")]
    pub url: Option<String>,
}

/// End the session that sign-in has stored
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm sign-out https://swarm.example.org")]
pub struct SignOut {
    /// The dashboard's address [default: that of the current context, or of the only session]
    #[arg(value_name = "URL")]
    pub url: Option<String>,
}

/// Show the name and roles that the cluster gives this command
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm whoami")]
pub struct Whoami {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
}

/// Flags for the dashboard's domain and its sign-ins. An empty value restores the default.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct UiSettings {
    /// ID of the client at the OIDC provider
    #[arg(long, value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// Name of the secret that contains the client's secret; "" selects a public client
    #[arg(long, value_name = "SECRET")]
    pub oidc_client_secret: Option<String>,
    /// Claim with a user's groups; "" selects the default, groups
    #[arg(long, value_name = "CLAIM")]
    pub oidc_groups_claim: Option<String>,
    /// OIDC provider with which users sign in; "" turns OIDC off
    #[arg(long, value_name = "URL")]
    pub oidc_issuer: Option<String>,
    /// Scope in addition to openid and profile, e.g. groups; can be repeated; "" removes all
    #[arg(long, value_name = "SCOPE", value_delimiter = ',')]
    pub oidc_scope: Vec<String>,
    /// Domain at which the managers serve the dashboard, and the APIs for tokens; "" turns it off
    #[arg(long, value_name = "DOMAIN")]
    pub ui_domain: Option<String>,
    /// Certificate of --ui-domain: acme, internal or the name of a secret; "" selects it by the name
    #[arg(long, value_name = "SOURCE")]
    pub ui_tls: Option<String>,
}
