//! The administrator's commands, and actions on hosts such as a power cut.

use rswarm_types::stack::StackVerb;

use super::tags::{TagVerb, Weather};
use super::{File, STACK, TARGET};

/// The lab's client serves the folder `$OPS` at this address.
const REPOSITORY: &str = "git://10.99.0.100/.git";
/// Limits each wait of a command that copies data.
const TIMEOUT: &str = "--timeout 90s";

/// A way to deploy a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    StackDeploy,
    /// `up`, which names the stack after the folder.
    Up,
    /// `up -p shop`.
    UpAsShop,
    /// `up -p shop --to-volume ./orders`.
    ToVolume,
    /// `up -p shop` or `stack deploy`, with `--backup`.
    WithBackup,
    Edit,
    /// The dashboard's upload.
    Upload,
    /// `Follow` and `Sync` commit the file first.
    Follow,
    Sync,
}

#[derive(Clone, Debug)]
pub struct Deploy {
    pub way: Way,
    /// The project's folder, below `$PROJECTS`.
    pub folder: &'static str,
    pub file: File,
}

impl Deploy {
    pub fn stack(&self) -> &'static str {
        match self.folder.rsplit_once('/') {
            Some((_, name)) if self.way == Way::Up => name,
            _ => STACK,
        }
    }
}

/// One command. Hosts, services and volumes have their full names.
#[derive(Clone, Debug)]
pub enum Command {
    Deploy(Deploy),
    RenameFolder {
        from: &'static str,
        to: &'static str,
    },
    Unfollow,
    RemoveStack(&'static str),
    Down(&'static str),
    RollBackStack,
    /// The number is the deploy that `--to` names.
    RollBackWithData(Option<u64>),
    BackUpStack,
    RestoreStack,
    MoveStack(String),
    /// The leader finds a new digest for the tag of a service.
    AutoUpdate(String),
    /// `docker service update`, to the image and the version of this file.
    DockerUpdate {
        service: String,
        file: File,
    },
    /// `service update`, with nothing but `--accept-data`.
    Accept(String),
    Scale(String, u64),
    /// Limits the ports of this service to private addresses.
    Limit(String),
    /// Gives this service a high priority.
    Prioritize(String),
    /// `system prune --cluster`.
    Clean,
    /// Prints the id of this service, and its lists of clients.
    ShowLists(String),
    /// Stops, starts or restarts all services of the stack.
    Switch(StackVerb),
    /// A one-off job with the settings of this service of the file.
    Run(&'static str),
    Promote,
    RollBack(String),
    Rotate(u64),
    /// A request that wakes the web server.
    Visit,
    Drain(String),
    Activate(String),
    /// Gives the host its own site.
    FormSite(String),
    RemoveNode(String),
    Move {
        volume: String,
        to: String,
    },
    FailOver(String),
    BackUp(String),
    Restore(String),
    RestoreAll,
    ResumeTarget,
    /// `volume prune --all` on this host.
    Prune(String),
    Join(String),
    /// The host leaves, and joins again with its disk. Its old node is removed before or after the join.
    Rejoin {
        host: String,
        is_removed_first: bool,
    },
    ShutDown(String),
    PowerOff(String),
    PowerOn(String),
    /// Saves the cluster, replaces these hosts with empty ones, restores the cluster on the first, and joins the others.
    LoseAll(Vec<String>),
    Tag(TagVerb),
    SetWeather(Weather),
    /// Prints the digest of each container that runs for this stack.
    ListDigests(&'static str),
}

/// A command, and how the user types it.
#[derive(Clone, Debug)]
pub struct Typed {
    pub command: Command,
    pub is_deployer: bool,
    /// The values of `--accept-data`.
    pub accepted: Vec<String>,
}

impl From<Command> for Typed {
    fn from(command: Command) -> Self {
        Self { command, is_deployer: false, accepted: Vec::new() }
    }
}

impl Command {
    /// Returns whether the command changes neither a service nor the content of its data.
    pub fn leaves_stack_alone(&self) -> bool {
        use Command::*;
        matches!(self, Move { .. } | MoveStack(_) | BackUp(_) | BackUpStack)
            || matches!(self, Drain(_) | Activate(_) | Join(_) | ShutDown(_) | PowerOn(_))
            || matches!(self, Tag(_) | SetWeather(_) | Clean)
    }

    /// Returns whether the command has the flag `--accept-data`.
    pub fn can_accept(&self) -> bool {
        match self {
            Self::Deploy(deploy) => ![Way::Follow, Way::Sync].contains(&deploy.way),
            _ => matches!(self, Self::RollBackStack | Self::RollBack(_) | Self::Accept(_)),
        }
    }
}

impl Typed {
    /// Returns the command for a shell on a manager. Work on a host is a comment.
    pub fn line(&self) -> String {
        let Command::Deploy(Deploy { way, folder, file }) = &self.command else { return self.words() };
        // The comment makes each text a new one.
        let save = format!("echo '{}' \"# $(date +%s%N)\" > compose.yml", file.text());
        match way {
            Way::Follow | Way::Sync => format!("cd $OPS; {save}; git add -A; git commit -qm change; {}", self.words()),
            _ => format!("mkdir -p $PROJECTS/{folder}; cd $PROJECTS/{folder}; {save}; {}", self.words()),
        }
    }

    /// Returns the command for a report, with a summary in the place of its file.
    pub fn short(&self) -> String {
        let words = self.words().replace(" --resolve-image never", "");
        match &self.command {
            Command::Deploy(Deploy { folder, file, .. }) => format!("{words}  # in {folder}: {{{}}}", file.summary()),
            _ => words,
        }
    }

    fn words(&self) -> String {
        let rswarm = if self.is_deployer { "RSWARM_TOKEN=$CI rswarm" } else { "rswarm" };
        let accept = self.accepted.iter().map(|path| format!(" --accept-data {path}")).collect::<Vec<_>>().concat();
        match &self.command {
            Command::Deploy(deploy) => deploy_words(deploy, rswarm, &accept),
            Command::RenameFolder { from, to } => format!("mv $PROJECTS/{from} $PROJECTS/{to}"),
            Command::Unfollow => format!("{rswarm} stack unfollow {STACK}"),
            Command::Down(stack) => format!("{rswarm} down -p {stack}"),
            Command::RemoveStack(stack) => format!("{rswarm} stack rm {stack}"),
            Command::RollBackStack => format!("{rswarm} stack rollback -d{accept} {STACK}"),
            Command::RollBackWithData(to) => {
                let to = to.map(|number| format!(" --to {number}")).unwrap_or_default();
                format!("{rswarm} stack rollback --with-data{to} -q {TIMEOUT} {STACK}")
            }
            Command::BackUpStack => format!("{rswarm} stack backup -q {TIMEOUT} {STACK}"),
            Command::RestoreStack => format!("{rswarm} stack restore -q {TIMEOUT} {STACK}"),
            Command::MoveStack(host) => format!("{rswarm} stack move -q {TIMEOUT} {STACK} {host}"),
            Command::AutoUpdate(service) => format!("# the leader updates the image of {service}"),
            Command::DockerUpdate { service, file } => format!(
                "docker -H unix:///run/rswarm/docker.sock service update -d --no-resolve-image --image {} \
                 --env-add VERSION={} --env-add MARK={} {service}",
                file.image_name(),
                file.database_version,
                file.data_mark()
            ),
            Command::Accept(service) => format!("{rswarm} service update -d{accept} {service}"),
            Command::Limit(service) => {
                format!("{rswarm} service update -d --no-resolve-image --port-allow-add private {service}")
            }
            Command::Prioritize(service) => {
                format!("{rswarm} service update -d --no-resolve-image --priority high {service}")
            }
            Command::Clean => format!("{rswarm} system prune --cluster --force"),
            Command::ShowLists(service) => {
                format!("rswarm service inspect --format '{{{{.ID}}}} {{{{json .Spec.EndpointSpec}}}}' {service}")
            }
            Command::Scale(service, count) => format!("{rswarm} service scale -d {service}={count}"),
            Command::Switch(StackVerb::Stop) => format!("timeout 60 {rswarm} stack stop {STACK}"),
            Command::Switch(StackVerb::Start) => format!("{rswarm} stack start --wait-timeout 20 {STACK}"),
            Command::Switch(_) => format!("cd /; timeout 20 {rswarm} compose -p {STACK} restart"),
            Command::Run(service) => {
                format!("timeout 30 {rswarm} stack run --rm -T --entrypoint true {STACK} {service}")
            }
            Command::Promote => format!("{rswarm} service promote -d {STACK}_web"),
            Command::RollBack(service) => format!("{rswarm} service rollback -d{accept} {service}"),
            Command::Rotate(secret) => format!("printf {secret} | {rswarm} secret update -d {STACK}_key -"),
            Command::Visit => "curl -sm 10 http://shop.localhost/".into(),
            Command::Drain(host) => format!("{rswarm} node update --availability drain {host}"),
            Command::Activate(host) => format!("{rswarm} node update --availability active {host}"),
            Command::FormSite(host) => format!("{rswarm} node update --site {host} {host}"),
            Command::RemoveNode(host) => format!("{rswarm} node rm --force {host}"),
            Command::Move { volume, to } => format!("{rswarm} volume move -d {volume} {to}"),
            Command::FailOver(volume) => format!("{rswarm} volume failover --owner-is-off {volume}"),
            Command::BackUp(volume) => format!("{rswarm} volume backup {volume}"),
            Command::Restore(volume) => format!("{rswarm} volume restore {volume}"),
            Command::RestoreAll => format!("{rswarm} volume restore --all {TIMEOUT}"),
            Command::ResumeTarget => format!("{rswarm} backup-target resume {TARGET}"),
            Command::Prune(host) => format!("{rswarm} volume prune --all --force # on {host}"),
            Command::Join(host) => format!("# {host} joins"),
            Command::Rejoin { host, is_removed_first: true } => format!("# {host} is removed, and joins again"),
            Command::Rejoin { host, .. } => format!("# {host} leaves and joins again; then its old node is removed"),
            Command::ShutDown(host) => format!("# {host} shuts down"),
            Command::PowerOff(host) => format!("# {host} loses power"),
            Command::PowerOn(host) => format!("# {host} boots"),
            Command::Tag(verb) => verb.words(),
            Command::SetWeather(weather) => format!("# the registry is now: {weather:?}"),
            Command::ListDigests(stack) => format!("rswarm stack ps --no-trunc {stack}"),
            Command::LoseAll(_) => "# all hosts are lost; `backup restore --from` and the joins follow".into(),
        }
    }
}

fn deploy_words(deploy: &Deploy, rswarm: &str, accept: &str) -> String {
    let up = format!("{rswarm} up --no-wait --remove-orphans --resolve-image never{accept}");
    let stack_deploy = format!("{rswarm} stack deploy -d --prune --resolve-image never{accept}");
    let meaning = if deploy.file.is_compose { " --compose" } else { "" };
    match deploy.way {
        Way::StackDeploy => format!("{stack_deploy} -c compose.yml {STACK}"),
        Way::Up => up,
        Way::UpAsShop => format!("{up} -p {STACK}"),
        Way::ToVolume => format!("{up} -p {STACK} --to-volume ./orders"),
        Way::WithBackup if deploy.file.is_compose => format!("{up} -p {STACK} --backup {TARGET}"),
        Way::WithBackup => format!("{stack_deploy} --backup {TARGET} -c compose.yml {STACK}"),
        Way::Edit => format!("EDITOR='cp compose.yml' {rswarm} stack edit -d --yes --prune{accept} {STACK}"),
        Way::Upload => format!("# the dashboard of {rswarm} ui uploads the file{accept}"),
        Way::Follow => format!("{stack_deploy}{meaning} --git {REPOSITORY} --every 0s {STACK}"),
        Way::Sync => format!("{rswarm} stack sync -d {STACK}"),
    }
}
