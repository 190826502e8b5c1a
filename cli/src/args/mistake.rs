//! Shortens errors about the command line, and suggests the correct command or flag.

use std::ffi::OsString;

use clap::Command as Tree;
use clap::error::{ContextKind, ContextValue};
use rswarm_types::parse::nearest;

/// Commands that users of Docker expect, by group, with the replacement. `NAME` stands for the word after the command.
const ELSEWHERE: [(&str, &[&str], &str); 30] = [
    ("", &["install"], "install rswarm on a machine with: rswarm node add USER@HOST"),
    ("", &["upgrade"], "upgrade the nodes with: rswarm node upgrade"),
    (
        "",
        &["uninstall"],
        "to remove rswarm from a host, follow docs/operations/upgrades.md#remove-rswarm-from-a-host in the source, or in the package's /usr/share/doc/rswarm",
    ),
    ("", &["deploy"], "a compose file is deployed with: rswarm stack deploy -c FILE STACK"),
    ("", &["scale"], "services are scaled with: rswarm service scale SERVICE=REPLICAS"),
    (
        "",
        &["rollback", "update"],
        "a service is changed with: rswarm service update SERVICE, and back with: rswarm service rollback SERVICE",
    ),
    ("service", &["stop"], "a service is stopped with: rswarm service scale NAME=0"),
    ("service", &["start"], "a service is started with: rswarm service scale NAME=1"),
    ("service", &["restart", "redeploy"], "a service's tasks are replaced with: rswarm service update --force NAME"),
    ("service", &["exec", "attach", "sh"], "commands run in a service's container with: rswarm exec -it NAME sh"),
    (
        "service",
        &["run", "add", "deploy"],
        "a service is made with: rswarm service create IMAGE, those of a compose file with: rswarm stack deploy",
    ),
    ("service", &["rename"], "a service keeps its name: create a new one, and then run: rswarm service rm NAME"),
    ("secret", &["rotate"], "a secret gets a new content with: rswarm secret update NAME FILE"),
    ("service", &["delete"], "a service is removed with: rswarm service rm NAME"),
    ("service", &["status", "tasks", "top"], "a service's tasks are listed by: rswarm service ps NAME"),
    ("service", &["history"], "a service's earlier revisions are listed by: rswarm service inspect --pretty NAME"),
    ("stack", &["logs"], "each service of a stack has a log: rswarm service logs NAME_SERVICE"),
    ("stack", &["create", "update", "apply"], "a stack is made and changed with: rswarm stack deploy -c FILE STACK"),
    (
        "stack",
        &["start", "stop", "restart", "scale"],
        "services of a stack are scaled one by one: rswarm service scale NAME_SERVICE=REPLICAS",
    ),
    (
        "stack",
        &["inspect", "status"],
        "a stack's services are listed by: rswarm stack services NAME, its tasks by: rswarm stack ps NAME",
    ),
    ("node", &["join", "create"], "add a machine with: rswarm node add USER@HOST"),
    ("node", &["drain", "evict"], "a node is emptied with: rswarm node update --availability drain NAME"),
    (
        "node",
        &["activate", "uncordon"],
        "a node takes tasks again after: rswarm node update --availability active NAME",
    ),
    ("node", &["pause", "cordon"], "a node takes no new tasks after: rswarm node update --availability pause NAME"),
    ("node", &["label"], "a node is labelled with: rswarm node update --label-add KEY=VALUE NAME"),
    (
        "node",
        &["leave", "delete"],
        "a node leaves by: rswarm leave, typed there; one that is gone for good is removed by: rswarm node rm NAME",
    ),
    (
        "swarm",
        &["ls", "list", "status", "info", "nodes"],
        "the cluster is shown by: rswarm status, its nodes by: rswarm node ls",
    ),
    (
        "secret",
        &["cat", "show", "get", "read"],
        "nobody can read a secret back; containers have it in: /run/secrets/NAME",
    ),
    ("config", &["cat", "show", "get", "read"], "a config is shown by: rswarm config inspect --pretty NAME"),
    ("context", &["add", "set"], "a context is made with: rswarm context create NAME --docker host=ssh://USER@HOST"),
];
/// Flags of `run` with another name in `service create`.
const AT_SERVICES: [(&[&str], &str); 6] = [
    (&["-v", "--volume"], "--mount source=NAME,target=PATH"),
    (&["-m", "--memory"], "--limit-memory"),
    (&["--cpus"], "--limit-cpu"),
    (&["--net"], "--network"),
    (&["--privileged"], "--cap-add"),
    (&["--restart"], "--restart-condition"),
];
/// Short flags whose long names end with `-add` in `service update`.
const LETTERS: [(&str, &str); 4] = [("-p", "--publish"), ("-e", "--env"), ("-l", "--label"), ("-v", "--mount")];
/// Prefix of join tokens.
const TOKEN: &str = "SWMTKN-";
/// Line break and indentation, which align with the text after `error: `.
const MARGIN: &str = "\n       ";

/// Adds suggestions for Docker's commands, flags of `run`, and misplaced arguments.
pub fn translated(mut error: clap::Error, line: &[OsString], tree: &Tree) -> clap::Error {
    let words: Vec<&str> = line.iter().skip(1).map(|word| word.to_str().unwrap_or_default()).collect();
    let named = |kind| match error.get(kind) {
        Some(ContextValue::String(name)) => name.clone(),
        _ => String::new(),
    };
    let (command, flag) = (named(ContextKind::InvalidSubcommand), named(ContextKind::InvalidArg));
    if let Some(instead) = elsewhere(&words, &command).or_else(|| misplaced(&words, &flag)) {
        return clap::Error::raw(error.kind(), format!("{instead}\n"));
    }
    if let Some(ContextValue::Strings(names)) = error.get(ContextKind::SuggestedSubcommand) {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        if let Some(near) = nearest(&command, &names) {
            let near = vec![near.to_owned()];
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(near));
        }
        return error;
    }
    if words.first() == Some(&"service")
        && let Some(instead) = at_services(&words, &flag, tree)
    {
        error.insert(ContextKind::SuggestedArg, ContextValue::String(instead));
    }
    error
}

/// Returns the replacement for an unknown command.
fn elsewhere(words: &[&str], command: &str) -> Option<String> {
    let place = words.iter().position(|word| *word == command && !command.is_empty())?;
    let is_group = |word: &&&str| ELSEWHERE.iter().any(|(of, _, _)| of == *word);
    let group = words[..place].iter().rfind(is_group).copied().unwrap_or_default();
    let is_it = |of: &str, names: &[&str]| names.contains(&command) && of == group;
    let (_, _, instead) = ELSEWHERE.iter().find(|(of, names, _)| is_it(of, names))?;
    let name = words.get(place + 1).filter(|word| !word.starts_with('-'));
    Some(name.map_or_else(|| (*instead).to_owned(), |name| instead.replace("NAME", name)))
}

/// Returns a suggestion for arguments that must follow a flag.
fn misplaced(words: &[&str], argument: &str) -> Option<String> {
    let is_flag = |word: &&&str| word.starts_with('-');
    let is_compose = |word: &&&str| word.ends_with(".yml") || word.ends_with(".yaml");
    match words {
        ["join", rest @ ..] | ["swarm", "join", rest @ ..]
            if !rest.iter().any(|word| word.starts_with("--token"))
                && rest.iter().any(|word| word.starts_with(TOKEN)) =>
        {
            let address = rest.iter().find(|word| !word.starts_with(TOKEN) && !is_flag(word)).unwrap_or(&"HOST:PORT");
            Some(format!("the token goes behind a flag: rswarm join --token TOKEN {address}"))
        }
        ["stack", "deploy" | "up", rest @ ..] if !argument.is_empty() => {
            let file = rest.iter().find(is_compose)?;
            let stack = rest.iter().find(|word| !is_flag(word) && !is_compose(word)).unwrap_or(&"STACK");
            let is_named = rest.iter().any(|word| word.starts_with("-c") || word.starts_with("--compose-file"));
            (!is_named).then(|| format!("the file goes behind a flag: rswarm stack deploy -c {file} {stack}"))
        }
        ["context", "create", rest @ ..] if !argument.is_empty() => {
            let host = rest.iter().find(|word| word.contains("://") && !word.contains('='))?;
            let name = rest.iter().find(|word| !is_flag(word) && !word.contains("://")).unwrap_or(&"NAME");
            Some(format!("the host goes behind a flag: rswarm context create {name} --docker host={host}"))
        }
        _ => None,
    }
}

/// Returns the name of a flag in `service create` or `service update`.
fn at_services(words: &[&str], flag: &str, tree: &Tree) -> Option<String> {
    if words.get(1) == Some(&"update") {
        let long = LETTERS.iter().find(|(letter, _)| *letter == flag).map_or(flag, |(_, long)| *long);
        let added = format!("{}-add", long.trim_start_matches("--"));
        let update = tree.find_subcommand("service")?.find_subcommand("update")?;
        if update.get_arguments().any(|arg| arg.get_long() == Some(added.as_str())) {
            return Some(format!("--{added}"));
        }
    }
    AT_SERVICES.iter().find(|(names, _)| names.contains(&flag)).map(|(_, instead)| (*instead).to_owned())
}

/// Shortens clap's error messages, and keeps other texts.
pub fn brief(text: &str) -> String {
    let mut paragraphs = text.trim_end().split("\n\n");
    let message = paragraphs.next().unwrap_or_default();
    let rest: Vec<&str> = paragraphs.collect();
    if !rest.last().is_some_and(|last| last.starts_with("For more information")) {
        return text.to_owned();
    }
    let usage = rest.iter().find_map(|paragraph| paragraph.strip_prefix("Usage: "));
    let tips: Vec<&str> = rest.iter().filter_map(|paragraph| paragraph.trim_start().strip_prefix("tip: ")).collect();
    let mut said = in_plain_words(message);
    for tip in &tips {
        said.push_str(&match tip.split_once("similar ").and_then(|(_, tip)| tip.split_once(": ")) {
            Some((_, near)) => format!("; did you mean {}?", near.replace(", ", " or ")),
            None => format!("{MARGIN}{tip}"),
        });
    }
    match usage {
        Some(usage) if message.contains("required arguments") => {
            let usage = usage.lines().next().unwrap_or_default();
            said.push_str(&format!("{MARGIN}usage: {usage}"));
        }
        Some(usage) if tips.is_empty() => {
            let is_command = |word: &&str| word.starts_with(|c: char| c.is_ascii_lowercase());
            let command: Vec<&str> = usage.split_whitespace().take_while(is_command).collect();
            said.push_str(&format!("{MARGIN}see: {} --help", command.join(" ")));
        }
        _ => {}
    }
    said.push('\n');
    said
}

/// Replaces the parser's own terms, and moves missing or allowed values to the same line.
fn in_plain_words(message: &str) -> String {
    let mut said = message.to_owned();
    for (term, words) in [
        ("invalid digit found in string", "it is no whole number"),
        ("cannot parse integer from empty string", "it is empty"),
        ("number too large to fit in target type", "the number is too large"),
        ("number too small to fit in target type", "the number is too small"),
        ("the following required arguments were not provided:\n  ", "missing: "),
        ("\n  [possible values: ", "\n       allowed: "),
    ] {
        said = said.replace(term, words);
    }
    let allowed = said.contains(&format!("{MARGIN}allowed: "));
    let said = if allowed { said.trim_end_matches(']') } else { &said };
    // There can be several missing arguments.
    said.replace("\n  <", " <").replace("\n  -", " -")
}

#[cfg(test)]
mod tests {
    use crate::args::parse;

    #[test]
    fn a_wrong_command_line_is_explained_in_a_line_or_two() {
        for (line, expected) in [
            (
                "service create --replcas 2 nginx",
                "error: unexpected argument '--replcas' found; did you mean '--replicas'?\n",
            ),
            ("servise ls", "error: unrecognized subcommand 'servise'; did you mean 'service'?\n"),
            (
                "service ls --colour",
                "error: unexpected argument '--colour' found\n       see: rswarm service ls --help\n",
            ),
            ("service rm", "error: missing: <SERVICE>...\n       usage: rswarm service rm <SERVICE>...\n"),
            (
                "service create --replicas many nginx",
                "error: invalid value 'many' for '--replicas <N>': it is no whole number\n",
            ),
            ("plugin ls", "error: \"rswarm plugin\" is not supported\n"),
            (
                "service create -v a:/b nginx",
                "error: unexpected argument '-v' found; did you mean '--mount source=NAME,target=PATH'?\n",
            ),
            (
                "service update --publish 80:80 web",
                "error: unexpected argument '--publish' found; did you mean '--publish-add'?\n",
            ),
            ("service update -e A=1 web", "error: unexpected argument '-e' found; did you mean '--env-add'?\n"),
            ("service update --env A=1 web", "error: unexpected argument '--env' found; did you mean '--env-add'?\n"),
            (
                "uninstall",
                "error: to remove rswarm from a host, follow docs/operations/upgrades.md#remove-rswarm-from-a-host in the source, or in the package's /usr/share/doc/rswarm\n",
            ),
            ("service stop web", "error: a service is stopped with: rswarm service scale web=0\n"),
            ("stack logs shop", "error: each service of a stack has a log: rswarm service logs shop_SERVICE\n"),
            ("node drain", "error: a node is emptied with: rswarm node update --availability drain NAME\n"),
            (
                "join SWMTKN-1-a-b 10.0.0.1:2377",
                "error: the token goes behind a flag: rswarm join --token TOKEN 10.0.0.1:2377\n",
            ),
            (
                "stack deploy compose.yml shop",
                "error: the file goes behind a flag: rswarm stack deploy -c compose.yml shop\n",
            ),
            (
                "context create prod ssh://root@m1",
                "error: the host goes behind a flag: rswarm context create prod --docker host=ssh://root@m1\n",
            ),
        ] {
            let words = std::iter::once("rswarm").chain(line.split(' ')).map(Into::into);
            assert_eq!(super::brief(&parse(words).unwrap_err().to_string()), expected, "{line}");
        }
    }

    #[test]
    fn an_invalid_choice_lists_all_valid_values() {
        let text = "error: invalid value 'x' for '--pull <PULL>'\n  [possible values: always, never]\n\n\
                    For more information, try '--help'.\n";
        let expected = "error: invalid value 'x' for '--pull <PULL>'\n       allowed: always, never\n";
        assert_eq!(super::brief(text), expected);
        assert_eq!(super::brief("error: other\n"), "error: other\n");
    }
}
