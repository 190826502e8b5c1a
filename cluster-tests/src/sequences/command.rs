//! The administrator's commands, and actions on hosts such as a power cut.

use super::{File, STACK};

/// The lab's client serves the folder `$OPS` at this address.
const REPOSITORY: &str = "git://10.99.0.100/.git";

/// One command. Hosts and services have their full names.
#[derive(Clone, Debug)]
pub enum Command {
    Deploy(File),
    Edit(File),
    /// `Follow` and `Sync` commit the file first.
    Follow(File),
    Sync(File),
    Unfollow,
    RemoveStack,
    Down,
    RollBackStack,
    Scale(String, u64),
    Promote,
    RollBackWeb,
    Rotate(u64),
    /// A request that wakes the web server.
    Visit,
    Drain(String),
    Activate(String),
    /// Gives the host its own site.
    FormSite(String),
    RemoveNode(String),
    Move(String),
    FailOver,
    BackUp,
    Restore,
    Join(String),
    ShutDown(String),
    PowerOff(String),
    PowerOn(String),
}

impl Command {
    /// Returns the command for a shell on a manager. Work on a host is a comment.
    pub fn line(&self, is_deployer: bool) -> String {
        let rswarm = if is_deployer { "RSWARM_TOKEN=$CI rswarm" } else { "rswarm" };
        // The comment makes each text a new one.
        let save = |file: &File| format!("cd $OPS; echo '{}' \"# $(date +%s%N)\" > compose.yml", file.text());
        let commit = |file: &File| format!("{}; git add -A; git commit -qm change", save(file));
        match self {
            Self::Edit(file) => {
                format!("{}; EDITOR='cp compose.yml' {rswarm} stack edit -d --yes --prune {STACK}", save(file))
            }
            Self::Follow(file) => format!(
                "{}; {rswarm} stack deploy -d --prune --resolve-image never{} --git {REPOSITORY} --every 0s {STACK}",
                commit(file),
                if file.is_compose { " --compose" } else { "" }
            ),
            Self::Sync(file) => format!("{}; {rswarm} stack sync -d {STACK}", commit(file)),
            Self::Unfollow => format!("{rswarm} stack unfollow {STACK}"),
            Self::Deploy(file) if file.is_compose => {
                format!(
                    "echo '{}' | {rswarm} up --no-wait --remove-orphans --resolve-image never -f - -p {STACK}",
                    file.text()
                )
            }
            Self::Down => format!("{rswarm} down -p {STACK}"),
            Self::Deploy(file) => {
                format!("echo '{}' | {rswarm} stack deploy -d --prune --resolve-image never -c - {STACK}", file.text())
            }
            Self::RemoveStack => format!("{rswarm} stack rm {STACK}"),
            Self::RollBackStack => format!("{rswarm} stack rollback -d {STACK}"),
            Self::Scale(service, count) => format!("{rswarm} service scale -d {service}={count}"),
            Self::Promote => format!("{rswarm} service promote -d {STACK}_web"),
            Self::RollBackWeb => format!("{rswarm} service rollback -d {STACK}_web"),
            Self::Rotate(secret) => format!("printf {secret} | {rswarm} secret update -d {STACK}_key -"),
            Self::Visit => "curl -sm 10 http://shop.localhost/".into(),
            Self::Drain(host) => format!("{rswarm} node update --availability drain {host}"),
            Self::Activate(host) => format!("{rswarm} node update --availability active {host}"),
            Self::FormSite(host) => format!("{rswarm} node update --site {host} {host}"),
            Self::RemoveNode(host) => format!("{rswarm} node rm --force {host}"),
            Self::Move(host) => format!("{rswarm} volume move -d {STACK}_data {host}"),
            Self::FailOver => format!("{rswarm} volume failover --owner-is-off {STACK}_data"),
            Self::BackUp => format!("{rswarm} volume backup {STACK}_data"),
            Self::Restore => format!("{rswarm} volume restore {STACK}_data"),
            Self::Join(host) => format!("# {host} joins as a worker"),
            Self::ShutDown(host) => format!("# {host} shuts down"),
            Self::PowerOff(host) => format!("# {host} loses power"),
            Self::PowerOn(host) => format!("# {host} boots"),
        }
    }
}
