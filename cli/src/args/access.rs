//! Arguments of `rswarm user`, `token`, `role`, `stack allow` and `audit`.

use clap::{Args, Subcommand};

use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum User {
    Create(CreateUser),
    /// List users with passwords
    #[command(visible_alias = "list", after_help = "Example:\n  rswarm user ls")]
    Ls(ListArgs),
    Passwd(Passwd),
    #[command(visible_alias = "remove")]
    Rm(RemoveUsers),
}

/// Create a user who signs in with a password
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm user create --role admin ops")]
pub struct CreateUser {
    /// Read the password from standard input instead of asking for it
    #[arg(long)]
    pub password_stdin: bool,
    /// Role: viewer, deployer, admin, viewer:STACK or deployer:STACK; can be repeated
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
    pub roles: Vec<String>,
    /// Name of the user
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// Set a user's password, and end the user's sessions
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm user passwd ops")]
pub struct Passwd {
    /// Read the password from standard input; for your own, the current one comes first, on its own line
    #[arg(long)]
    pub password_stdin: bool,
    /// Name of the user; without it, change your own password
    #[arg(value_name = "USER_NAME")]
    pub name: Option<String>,
}

/// Remove one or more users, and end their sessions
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm user rm ops")]
pub struct RemoveUsers {
    /// Name of a user
    #[arg(value_name = "USER_NAME", required = true)]
    pub names: Vec<String>,
}

#[derive(Subcommand, Debug)]
pub enum Token {
    Create(CreateToken),
    /// List tokens, and the sessions of users who have signed in
    #[command(visible_alias = "list", after_help = "Example:\n  rswarm token ls")]
    Ls(ListArgs),
    #[command(visible_alias = "remove")]
    Rm(RemoveTokens),
}

/// Create an access token, and print it once
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm token create --role deployer:shop --expires 90d ci")]
pub struct CreateToken {
    /// Time until the token expires, e.g. 90d or 12h, or "never"
    #[arg(long, value_name = "DURATION", default_value = "never")]
    pub expires: String,
    /// Role: viewer, deployer, admin, viewer:STACK or deployer:STACK; can be repeated
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',', required = true)]
    pub roles: Vec<String>,
    /// Name of the token, which the audit log shows
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// Revoke one or more tokens or sessions, and end their terminals and log streams
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm token rm ci")]
pub struct RemoveTokens {
    /// Name of a token, or ID of a token or session
    #[arg(value_name = "TOKEN_NAME", required = true)]
    pub names: Vec<String>,
}

#[derive(Subcommand, Debug)]
pub enum Role {
    /// Give roles to a user, group or token
    #[command(after_help = "Example:\n  rswarm role grant --group shop-team deployer:shop")]
    Grant(Grants),
    /// List the roles of users, groups and tokens
    #[command(visible_alias = "list", after_help = "Example:\n  rswarm role ls")]
    Ls(ListArgs),
    /// Take roles from a user, group or token
    #[command(after_help = "Example:\n  rswarm role revoke --user ana deployer:shop")]
    Revoke(Grants),
}

#[derive(Args, Debug)]
pub struct Grants {
    #[command(flatten)]
    pub holder: Holder,
    /// Role: viewer, deployer, admin, viewer:STACK or deployer:STACK
    #[arg(value_name = "ROLE", required = true)]
    pub roles: Vec<String>,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct Holder {
    /// Group of the OIDC provider
    #[arg(long, value_name = "NAME")]
    pub group: Option<String>,
    /// User of the OIDC provider, by the claim "sub"
    #[arg(long, value_name = "SUBJECT")]
    pub oidc_user: Option<String>,
    /// Token, by its name or ID
    #[arg(long, value_name = "TOKEN_NAME")]
    pub token: Option<String>,
    /// User with a password
    #[arg(long, value_name = "USER_NAME")]
    pub user: Option<String>,
}

/// Let a stack's deployers use more than the defaults, or list the allowances
///
/// Most flags with a value can be repeated. Without such flags, the command lists the allowances of one stack or of all,
/// and the use of each quota.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack allow --domain '*.shop.example.org' --port 8000-8099 shop")]
pub struct Allow {
    /// Bind mounts of exactly this path
    #[arg(long, value_name = "PATH[:ro]")]
    pub bind: Vec<String>,
    /// Linux capability, e.g. NET_ADMIN
    #[arg(long, value_name = "NAME")]
    pub cap: Vec<String>,
    /// Config outside the stack
    #[arg(long, value_name = "CONFIG")]
    pub config: Vec<String>,
    /// Stack whose data a deploy may copy; the deployers can read all of it
    #[arg(long, value_name = "STACK")]
    pub data_from: Vec<String>,
    /// Limit of CPUs for tasks that have none
    #[arg(long, value_name = "NUMBER")]
    pub default_cpus: Option<String>,
    /// Limit of memory for tasks that have none
    #[arg(long, value_name = "BYTES")]
    pub default_memory: Option<String>,
    /// Device by its path or as VENDOR/CLASS[=NAME], or a kind of generic resource
    #[arg(long, value_name = "DEVICE")]
    pub device: Vec<String>,
    /// Domain; *.example.org covers one level
    #[arg(long, value_name = "DOMAIN")]
    pub domain: Vec<String>,
    /// Limit for what the tasks reach outside their networks: none, public, an address or a CIDR
    #[arg(long, value_name = "DESTINATION[:PORTS]", value_delimiter = ',')]
    pub egress: Vec<String>,
    /// Repository whose images may come from the nodes instead of a registry, or a prefix that ends with /, - or _
    #[arg(long, value_name = "REPOSITORY")]
    pub image: Vec<String>,
    /// Log driver, e.g. journald
    #[arg(long, value_name = "DRIVER")]
    pub log_driver: Vec<String>,
    /// Tasks may run on managers
    #[arg(long)]
    pub managers: bool,
    /// Quota for the CPU limits of all tasks together
    #[arg(long, value_name = "NUMBER")]
    pub max_cpus: Option<String>,
    /// Quota for the memory limits of all tasks together
    #[arg(long, value_name = "BYTES")]
    pub max_memory: Option<String>,
    /// Overlay network outside the stack
    #[arg(long, value_name = "NETWORK")]
    pub network: Vec<String>,
    /// Published port, or a range of them
    #[arg(long, value_name = "PORT[-LAST]")]
    pub port: Vec<String>,
    /// Clients that lists of ports may admit beyond the cluster's default: an address, a CIDR, private or any
    #[arg(long, value_name = "CLIENT")]
    pub port_allow: Vec<String>,
    /// Let services have the priority high
    #[arg(long, value_name = "high")]
    pub priority: Vec<String>,
    /// Secret outside the stack
    #[arg(long, value_name = "SECRET")]
    pub secret: Vec<String>,
    /// Security option: seccomp=unconfined, apparmor=PROFILE, userns=host, oom-score-adj=LOWEST, or access to the host, such as privileged, pid=host or network=host
    #[arg(long, value_name = "OPTION")]
    pub security_opt: Vec<String>,
    /// Sysctl, without a value
    #[arg(long, value_name = "NAME")]
    pub sysctl: Vec<String>,
    /// Ulimit, without a value
    #[arg(long, value_name = "NAME")]
    pub ulimit: Vec<String>,
    /// Volume with exactly these settings: NAME[,driver=DRIVER][,OPTION=VALUE...]
    #[arg(long, value_name = "VOLUME")]
    pub volume: Vec<String>,
    /// Remove the given allowances instead of adding them
    #[arg(long)]
    pub rm: bool,
    #[command(flatten)]
    pub list: ListArgs,
    /// Name of the stack, or a pattern such as 'pr-*'
    #[arg(value_name = "STACK")]
    pub stack: Option<String>,
}

/// Print the age recipient for a stack's SOPS files, or change its keys
///
/// Give the recipient to "sops encrypt --age". The first call creates the key. The managers keep its private half, also
/// after stack rm.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack key shop")]
pub struct Key {
    /// List all keys that decrypt the stack's files
    #[arg(long, short, conflicts_with_all = ["rm", "rotate"])]
    pub all: bool,
    /// Remove the key with this recipient
    #[arg(long, value_name = "RECIPIENT", conflicts_with = "rotate")]
    pub rm: Vec<String>,
    /// Create a new key; the old ones decrypt until they are removed
    #[arg(long)]
    pub rotate: bool,
    /// Name of the stack, or a pattern such as 'pr-*'
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Show who changed what
///
/// Admins see all entries, including sign-ins and refusals. Other callers see the changes of their stacks.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm audit --stack shop --since 24h")]
pub struct Audit {
    /// Only show the entries of this user or token
    #[arg(long, value_name = "NAME")]
    pub caller: Option<String>,
    /// Leave out sign-ins, refusals and other entries that changed nothing
    #[arg(long)]
    pub changes: bool,
    /// Keep printing new entries
    #[arg(long, short)]
    pub follow: bool,
    #[command(flatten)]
    pub list: ListArgs,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Only show the entries about this service or other object
    #[arg(long, value_name = "NAME")]
    pub object: Option<String>,
    /// Show entries since this time, e.g. 2026-01-02T13:23:37Z or 42m for 42 minutes ago
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only show the entries about this stack
    #[arg(long, value_name = "STACK")]
    pub stack: Option<String>,
    /// Number of entries to show from the end of the log [default: all]
    #[arg(long, short = 'n', value_name = "N")]
    pub tail: Option<u64>,
    /// Show entries until this time
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
}
