//! Shell completion: commands and flags come from the command tree, names from the daemon.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::{Arg, Command as Tree, FromArgMatches, ValueHint};
use clap_complete::engine::{
    ArgValueCandidates, ArgValueCompleter, CompletionCandidate, PathCompleter, ValueCompleter as _,
};
use clap_complete::env::{CompleteEnv, Shells};
use rswarm_api::pb;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::STACK_LABEL;

use crate::args::{self, Addressee, completion::Completion};
use crate::client::Client;
use crate::config::{self, Config};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::output;

/// Environment variable that shells set to request completions. Its value is the name of the shell.
const VARIABLE: &str = "RSWARM_COMPLETE";
const PROGRAM: &str = "rswarm";
/// Maximum time to wait for the daemon, because the user is typing.
const PATIENCE: Duration = Duration::from_millis(1_000);

/// If a shell requests completions, prints them and ends the program. Otherwise, does nothing.
pub fn answer() {
    if let Some(words) = words_for_plugin() {
        // Docker's client reads one candidate from each line. The last line tells it not to offer files.
        let lines: String = complete_words(words).into_iter().map(|word| word + "\n").collect();
        std::process::exit(i32::from(output::out(&format!("{lines}:4\n")).is_err()));
    }
    CompleteEnv::with_factory(tree).var(VARIABLE).bin(PROGRAM).complete();
}

/// Returns the words after `docker`, if Docker's client asks its plugin to complete the last one.
fn words_for_plugin() -> Option<Vec<OsString>> {
    let mut words = std::env::args_os();
    let is_link = args::compose::is_link(&words.next()?);
    let is_question = words.next().is_some_and(|word| word == "__complete" || word == "__completeNoDesc");
    // Docker's client passes the word `compose` too, but a script for `docker-compose` does not.
    let rest = words.skip_while(|word| word == "compose");
    (is_link && is_question).then(|| std::iter::once("compose".into()).chain(rest).collect())
}

fn complete_words(words: Vec<OsString>) -> Vec<String> {
    let (last, here) = (words.len(), std::env::current_dir().ok());
    let line = std::iter::once(PROGRAM.into()).chain(words).collect();
    let all = clap_complete::engine::complete(&mut tree(), line, last, here.as_deref()).unwrap_or_default();
    all.iter().map(|candidate| candidate.get_value().to_string_lossy().into_owned()).collect()
}

/// Returns the unfinished command, with the program's name.
fn typed_words() -> Vec<OsString> {
    match words_for_plugin() {
        Some(words) => std::iter::once(PROGRAM.into()).chain(words).collect(),
        // Shells pass the words after `--`.
        None => std::env::args_os().skip_while(|word| word != "--").skip(1).collect(),
    }
}

/// Prints the script that a shell must load once to use completion.
///
/// # Errors
/// Returns an error if the shell is unknown or standard output cannot be written.
pub fn print(args: &Completion) -> Result<()> {
    let shell = Shells::builtins();
    let shell =
        shell.completer(&args.shell).ok_or_else(|| Error::Usage(format!("unknown shell \"{}\"", args.shell)))?;
    let mut script = Vec::new();
    let written = shell.write_registration(VARIABLE, PROGRAM, PROGRAM, PROGRAM, &mut script);
    written.map_err(|e| Error::Failed(format!("no script for {}: {e}", args.shell)))?;
    output::out(&String::from_utf8_lossy(&script))
}

fn tree() -> Tree {
    let tree = with_names(args::command());
    tree.mut_subcommand("secret", |tree| of_kind(tree, Kind::Secret))
        .mut_subcommand("config", |tree| of_kind(tree, Kind::Config))
        .mut_subcommand("compose", with_service_keys)
}

/// Compose's commands name a service by its key in the project's files.
fn with_service_keys(tree: Tree) -> Tree {
    let keyed = |arg: Arg| match arg.get_value_names() {
        Some([name]) if name == "SERVICE" => arg.add(ArgValueCandidates::new(|| service_keys().unwrap_or_default())),
        _ => arg,
    };
    tree.mut_args(keyed).mut_subcommands(with_service_keys)
}

fn service_keys() -> Option<Vec<CompletionCandidate>> {
    let matches = args::command().ignore_errors(true).try_get_matches_from(typed_words()).ok()?;
    let flags = args::up::Project::from_arg_matches(matches.subcommand_matches("compose")?).ok()?;
    let keys = crate::commands::compose::service_keys(&flags).ok()?;
    Some(keys.into_iter().filter(|key| is_plain(key, "")).map(CompletionCandidate::new).collect())
}

/// Completes the `NAME` argument of `secret` or `config` with existing names. Both commands have the same subcommands,
/// so the caller passes the kind. `create` takes a new name, so it gets no suggestions.
fn of_kind(tree: Tree, kind: Kind) -> Tree {
    let named = move |arg: Arg| match arg.get_value_names() {
        Some([name]) if arg.is_positional() && name == "NAME" => {
            arg.add(ArgValueCandidates::new(move || kind.candidates()))
        }
        _ => arg,
    };
    tree.mut_subcommands(move |verb| if verb.get_name() == "create" { verb } else { verb.mut_args(named) })
}

fn with_names(tree: Tree) -> Tree {
    tree.mut_args(|arg: Arg| {
        let kinds: Vec<Kind> = arg.get_value_names().into_iter().flatten().filter_map(|name| Kind::of(name)).collect();
        match kinds.first() {
            None if choices(&arg).is_some() => {
                let words = choices(&arg).unwrap_or_default();
                arg.add(ArgValueCandidates::new(move || {
                    words.iter().map(|word| CompletionCandidate::new(*word)).collect()
                }))
            }
            Some(kind) => {
                let kind = *kind;
                arg.add(ArgValueCandidates::new(move || kind.candidates()))
            }
            // Some flags exist only to be rejected with an explanation. Do not suggest them.
            None if arg.get_help_heading() == Some(args::later::HEADING) => arg.hide(true),
            None if arg.get_value_hint() == ValueHint::AnyPath => arg.add(ArgValueCompleter::new(paths)),
            None => arg,
        }
    })
    .mut_subcommands(with_names)
}

/// Returns whether a word is safe in a shell without quotes: it contains only letters, digits, `-`, `_`, `.` and the
/// characters in `others`. Shells insert completions without quotes, so they would run a part of `n3$(reboot)` as a
/// command.
fn is_plain(word: &str, others: &str) -> bool {
    let is_known = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c) || others.contains(c);
    !word.is_empty() && !word.starts_with('-') && word.chars().all(is_known)
}

/// Returns the paths that complete `typed` and are safe without quotes. bash completes all other paths itself, with
/// quotes.
fn paths(typed: &OsStr) -> Vec<CompletionCandidate> {
    let mut found = PathCompleter::any().complete(typed);
    // Letters such as `ü` have no special meaning in shells.
    let is_letter = |c: char| !c.is_ascii() && c.is_alphanumeric();
    let is_safe = |path: &str| is_plain(&path.replace(is_letter, "x"), "/,+=:@%~");
    found.retain(|path| path.get_value().to_str().is_some_and(is_safe));
    found
}

/// Allowed values of arguments, by the argument's id.
const CHOICES: [(&str, &[&str]); 18] = [
    ("drain_policy", &["move", "wait", "leave"]),
    ("backup_consistency", &["pause", "none"]),
    ("availability", &["active", "pause", "drain"]),
    ("role", &["worker", "manager"]),
    ("roles", &["viewer", "deployer", "admin"]),
    ("control", &["none", "read", "full"]),
    ("mode", &["replicated", "global", "replicated-job", "global-job"]),
    ("endpoint_mode", &["vip", "dnsrr"]),
    ("endpoint_prefer", &["any", "local"]),
    ("restart_condition", &["none", "on-failure", "any"]),
    ("update_failure_action", &["pause", "continue", "rollback"]),
    ("rollback_failure_action", &["pause", "continue"]),
    ("update_order", &["stop-first", "start-first"]),
    ("rollback_order", &["stop-first", "start-first"]),
    ("schedule_overlap", &["wait", "replace"]),
    ("log_level", &["error", "warn", "info", "debug", "trace", "off"]),
    ("log_driver", &["json-file", "local", "journald", "syslog", "gelf", "fluentd", "none"]),
    ("pull", &["missing", "always", "never"]),
];

fn choices(arg: &Arg) -> Option<&'static [&'static str]> {
    CHOICES.iter().find(|(id, _)| arg.get_id() == id).map(|(_, words)| *words)
}

/// The kind of object that an argument names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    BackupTarget,
    Config,
    Container,
    Context,
    Image,
    Network,
    Node,
    Secret,
    Service,
    /// A service, followed by its number of replicas.
    Scaled,
    Stack,
    Token,
    User,
    Volume,
}

impl Kind {
    /// Returns the kind of object for an argument's placeholder in the help, such as `SERVICE`.
    fn of(value_name: &str) -> Option<Self> {
        Some(match value_name {
            "BACKUP_TARGET" => Self::BackupTarget,
            "CONFIG" => Self::Config,
            "CONTAINER" => Self::Container,
            "CONTEXT" => Self::Context,
            "IMAGE" => Self::Image,
            "NETWORK" => Self::Network,
            "NODE" => Self::Node,
            "SECRET" => Self::Secret,
            "SERVICE" | "SERVICE|TASK" => Self::Service,
            "SERVICE=REPLICAS" => Self::Scaled,
            "STACK" => Self::Stack,
            "TOKEN_NAME" => Self::Token,
            "USER_NAME" => Self::User,
            "VOLUME" => Self::Volume,
            _ => return None,
        })
    }

    /// Returns the additional characters that names of this kind may contain. All of them are safe in a shell.
    fn own_characters(self) -> &'static str {
        match self {
            Self::Image => ":/@",
            Self::Scaled => "=",
            Self::Context => "+",
            Self::Token | Self::User => "@",
            _ => "",
        }
    }

    /// Returns the names that the daemon knows. If it does not answer in time, returns none.
    fn candidates(self) -> Vec<CompletionCandidate> {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
            return Vec::new();
        };
        let asked = runtime.block_on(async { tokio::time::timeout(PATIENCE, self.names()).await });
        let mut names = asked.ok().and_then(Result::ok).unwrap_or_default();
        names.retain(|name| is_plain(name, self.own_characters()));
        names.order();
        names.dedup();
        names.into_iter().map(CompletionCandidate::new).collect()
    }

    async fn names(self) -> Result<Vec<String>> {
        if self == Self::Context {
            return Ok(Config::load(&config::path()?)?.contexts.into_keys().collect());
        }
        let client = Client::connect(&host_in(typed_words())?).await?;
        Ok(match self {
            Self::Context => Vec::new(),
            Self::BackupTarget => {
                crate::commands::backup_targets(&client).await?.into_iter().map(|target| target.name).collect()
            }
            Self::Config => payloads(&client, pb::PayloadKind::Config).await?,
            Self::Secret => payloads(&client, pb::PayloadKind::Secret).await?,
            Self::Container => {
                let containers =
                    client.list_containers(pb::ContainersRequest { all: true, size: false, ids: Vec::new() }).await?;
                containers.iter().flat_map(|container| container.names()).map(str::to_owned).collect()
            }
            Self::Image => {
                let list = client.node(pb::Empty {}, async |mut node, request| node.list_images(request).await).await?;
                list.images.into_iter().flat_map(|image| image.tags).collect()
            }
            Self::Network => {
                let ours =
                    client.read(pb::ListNetworksRequest::default(), async |mut c, r| c.list_networks(r).await).await;
                let of_node = client.node(pb::Empty {}, async |mut node, r| node.list_networks(r).await).await?;
                let of_node = of_node.networks.into_iter().filter_map(|network| network.network);
                let all = ours.map(|list| list.networks).unwrap_or_default().into_iter().chain(of_node);
                all.filter_map(|network| Some(network.spec?.name)).collect()
            }
            Self::Node => {
                let request = pb::ListNodesRequest { without_images: true, ..Default::default() };
                let list = client.read(request, async |mut c, r| c.list_nodes(r).await).await?;
                let nodes = list.nodes.into_iter().filter_map(|view| view.node?.description);
                nodes.map(|description| description.hostname).collect()
            }
            Self::Service => services(&client).await?.into_iter().map(|spec| spec.name).collect(),
            Self::Scaled => services(&client).await?.into_iter().map(|spec| spec.name + "=").collect(),
            Self::Stack => {
                let label = |spec: pb::ServiceSpec| spec.labels.get(STACK_LABEL).cloned();
                services(&client).await?.into_iter().filter_map(label).collect()
            }
            Self::Token => {
                let tokens = crate::commands::access_list(&client).await?.tokens.into_iter();
                tokens.filter(|token| !token.is_session).map(|token| token.name).collect()
            }
            Self::User => {
                let subjects = crate::commands::access_list(&client).await?.subjects.into_iter();
                subjects.filter(|subject| subject.kind == "user").map(|user| user.name).collect()
            }
            Self::Volume => {
                let list = client.node(pb::Empty {}, async |mut node, r| node.list_volumes(r).await).await?;
                // This node's volumes are completed even if the managers are slow or deny access.
                let (mut control, known) =
                    (client.daemon().control(), pb::ListClusterVolumesRequest { skips_nodes: true });
                let asked = tokio::time::timeout(PATIENCE / 2, control.list_cluster_volumes(known)).await;
                let others = asked.ok().and_then(|answer| answer.ok()).map(|answer| answer.into_inner().volumes);
                let others = others.unwrap_or_default().into_iter().map(|volume| volume.name);
                list.volumes.into_iter().map(|volume| volume.name).chain(others).collect()
            }
        })
    }
}

/// Returns the daemon that a command is for. The command may be incomplete.
fn host_in(typed: impl IntoIterator<Item = OsString>) -> Result<Host> {
    let matches = args::command().ignore_errors(true).try_get_matches_from(typed);
    let matches = matches.map_err(|error| Error::Usage(error.to_string()))?;
    let to = Addressee::from_arg_matches(&matches).map_err(|error| Error::Usage(error.to_string()))?;
    to.host()
}

async fn services(client: &Client) -> Result<Vec<pb::ServiceSpec>> {
    let list = client.read(pb::ListServicesRequest::default(), async |mut c, r| c.list_services(r).await).await?;
    Ok(list.services.into_iter().filter_map(|view| Some(*view.service?.spec?)).collect())
}

async fn payloads(client: &Client, kind: pb::PayloadKind) -> Result<Vec<String>> {
    let of = pb::PayloadRef { kind: kind.into(), name: String::new() };
    let list = client.read(of, async |mut c, r| c.list_payloads(r).await).await?;
    Ok(list.payloads.into_iter().filter_map(|payload| Some(payload.spec?.name)).collect())
}

/// Writes a man page for every command to a folder.
///
/// # Errors
/// Returns an error if the folder cannot be written.
pub fn write_manual(folder: &std::path::Path) -> Result<()> {
    let failed = |e: std::io::Error| Error::Failed(format!("cannot write the manual to {}: {e}", folder.display()));
    std::fs::create_dir_all(folder).map_err(failed)?;
    let tree = without_refused(args::command().name(PROGRAM));
    clap_mangen::generate_to(tree, folder).map_err(failed)
}

fn without_refused(tree: Tree) -> Tree {
    let hide = |arg: Arg| if arg.get_help_heading() == Some(args::later::HEADING) { arg.hide(true) } else { arg };
    tree.mut_args(hide).mut_subcommands(without_refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(tree: &Tree, path: &str, out: &mut Vec<(String, Kind)>) {
        for arg in tree.get_arguments() {
            let names = arg.get_value_names().into_iter().flatten();
            out.extend(names.filter_map(|name| Some((format!("{path} {}", arg.get_id()), Kind::of(name)?))));
        }
        for sub in tree.get_subcommands() {
            kinds(sub, &format!("{path} {}", sub.get_name()), out);
        }
    }

    #[test]
    fn arguments_that_name_objects_are_recognised_for_completion() {
        let mut all = Vec::new();
        kinds(&args::command(), "rswarm", &mut all);
        for (place, kind) in [
            ("rswarm service rm services", Kind::Service),
            ("rswarm node update node", Kind::Node),
            ("rswarm attach container", Kind::Container),
            ("rswarm network rm networks", Kind::Network),
            ("rswarm run network", Kind::Network),
            ("rswarm user passwd name", Kind::User),
            ("rswarm role grant token", Kind::Token),
        ] {
            assert!(all.contains(&(place.to_owned(), kind)), "{place} is not among {all:#?}");
        }
    }

    #[test]
    fn completion_asks_the_daemon_that_the_command_targets() {
        let host = |line: &str| host_in(line.split(' ').map(OsString::from)).unwrap().to_string();
        assert_eq!(host("rswarm -H ssh://root@m1 service rm "), "ssh://root@m1");
        assert_eq!(host("rswarm --host=unix:///tmp/x service update --image"), "/tmp/x");
        assert_eq!(host("rswarm -H tcp://m1 stack deploy -c a.yml "), "tcp://m1:2376");
        let unknown = host_in(["rswarm", "--context", "nowhere", "node", "rm", ""].map(OsString::from));
        assert!(unknown.unwrap_err().to_string().contains("nowhere"));
    }

    #[test]
    fn completion_suggests_nothing_that_a_shell_would_run_or_expand() {
        for (kind, name) in [
            (Kind::Node, "n3.example.com"),
            (Kind::Stack, "my-stack_1"),
            (Kind::Image, "registry:5000/a/web:1.0"),
            (Kind::Image, "web@sha256:00"),
            (Kind::Scaled, "web="),
            (Kind::Context, "a+b"),
        ] {
            assert!(is_plain(name, kind.own_characters()), "{name}");
        }
        for name in
            ["n3$(reboot)", "n3`x`", "a b", "a;b", "a\nb", "a\u{b}b", "*", "a'b", "a&b", "--force", "a>b", "web=", ""]
        {
            assert!(!is_plain(name, Kind::Node.own_characters()), "{name}");
        }
        let folder = tempfile::tempdir().unwrap();
        for name in ["a.yml", "aü.yml", "a$(reboot).yml", "a b.yml"] {
            std::fs::write(folder.path().join(name), "").unwrap();
        }
        let found = paths(folder.path().join("a").as_os_str());
        let found: Vec<_> = found.iter().map(CompletionCandidate::get_value).collect();
        assert_eq!(found, [folder.path().join("a.yml"), folder.path().join("aü.yml")]);
        // `--compose-file` must complete paths with this function.
        let tree = tree();
        let deploy = tree.find_subcommand("stack").and_then(|stack| stack.find_subcommand("deploy")).unwrap();
        let files = deploy.get_arguments().find(|arg| arg.get_id() == "compose_file").unwrap();
        assert!(files.get::<ArgValueCompleter>().is_some());
    }

    #[test]
    fn suggested_values_match_the_help_text() {
        let tree = args::command();
        let (service, node) = (tree.find_subcommand("service").unwrap(), tree.find_subcommand("node").unwrap());
        let commands = [
            service.find_subcommand("create").unwrap(),
            node.find_subcommand("update").unwrap(),
            tree.find_subcommand("join-token").unwrap(),
            tree.find_subcommand("role").and_then(|role| role.find_subcommand("grant")).unwrap(),
            tree.find_subcommand("daemon").unwrap(),
            tree.find_subcommand("run").unwrap(),
            tree.find_subcommand("volume").and_then(|volume| volume.find_subcommand("update")).unwrap(),
        ];
        for (id, words) in CHOICES {
            let arg = commands.iter().flat_map(|command| command.get_arguments()).find(|arg| arg.get_id() == id);
            let help = arg.and_then(|arg| arg.get_help()).map(ToString::to_string).unwrap_or_default();
            // Log drivers have their own page in the documentation, so the help need not list them.
            let is_named = id == "log_driver" && !help.is_empty() || words.iter().all(|word| help.contains(word));
            assert!(is_named, "{id}: {help}");
        }
    }

    #[test]
    fn man_pages_cover_every_command_except_unsupported_ones() {
        let folder = tempfile::tempdir().unwrap();
        write_manual(folder.path()).unwrap();
        let page = std::fs::read_to_string(folder.path().join("rswarm-service-create.1")).unwrap();
        assert!(page.contains("replicas") && !page.contains(args::later::HEADING), "{page}");
        assert!(folder.path().join("rswarm.1").exists());
    }
}
