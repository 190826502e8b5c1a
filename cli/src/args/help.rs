//! Formats the output of `--help`, and supports Docker's other ways to request it.

use std::ffi::OsString;
use std::fmt::Write as _;

use clap::Command as Tree;

/// Common commands by topic, in the order in which new users need them.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "First steps",
        &["init", "node add", "join", "join-token", "up", "down", "compose", "takeover", "status", "doctor", "leave"],
    ),
    (
        "The cluster",
        &[
            "service",
            "stack",
            "edge",
            "secret",
            "config",
            "node",
            "network",
            "address",
            "swarm",
            "backup",
            "backup-target",
            "ca",
            "unlock",
            "unlock-key",
        ],
    ),
    ("Dashboard and teams", &["ui", "audit", "user", "token", "role", "whoami", "sign-in", "sign-out"]),
    (
        "Containers",
        &[
            "run",
            "ps",
            "logs",
            "exec",
            "attach",
            "cp",
            "port-forward",
            "port",
            "top",
            "stats",
            "start",
            "stop",
            "restart",
            "kill",
            "pause",
            "unpause",
            "wait",
            "rename",
            "update",
            "rm",
            "create",
            "diff",
            "commit",
            "export",
            "container",
        ],
    ),
    (
        "Images and volumes",
        &[
            "build", "images", "pull", "push", "load", "save", "import", "tag", "rmi", "history", "search", "login",
            "logout", "image", "builder", "volume",
        ],
    ),
    (
        "This program and its daemon",
        &["daemon", "info", "version", "events", "inspect", "system", "context", "completion"],
    ),
];
/// Suffix that clap shows for switches with an optional value. It is removed, because users rarely need it.
const SWITCH: &str = "[=<BOOL>]";

/// Returns the help template of the program, with the commands in groups.
pub fn template(tree: &Tree) -> String {
    let widest = GROUPS.iter().flat_map(|(_, names)| names.iter()).map(|name| name.len()).max().unwrap_or_default();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        // Writing to a String cannot fail.
        let _ = write!(text, "\n{title}:\n");
        for name in names {
            let command = name.split(' ').try_fold(tree, |parent, word| parent.find_subcommand(word));
            let about = command.and_then(Tree::get_about).map(ToString::to_string);
            let _ = writeln!(text, "  {name:<widest$}  {}", about.unwrap_or_default());
        }
    }
    text + "\nOptions:\n{options}{after-help}"
}

/// Converts Docker's other ways to request help or the version: `help service ls`, `service help`, `-v`.
pub fn asked(mut line: Vec<OsString>) -> Vec<OsString> {
    let is_word = |word: &OsString| word.to_str().is_some_and(|word| !word.starts_with('-'));
    match &line[..] {
        [_, first, rest @ ..] if first == "help" && rest.iter().all(is_word) => {
            line.remove(1);
            line.push("--help".into());
        }
        [_, _, last] if last == "help" => line[2] = "--help".into(),
        _ => {}
    }
    line
}

/// Returns help texts and versions in their printed form.
pub fn shown(text: &clap::builder::StyledStr, is_coloured: bool) -> String {
    let text = if is_coloured { text.ansi().to_string() } else { text.to_string() };
    text.lines().map(|line| without_switch(line) + "\n").collect()
}

/// Removes the suffix from a line, and keeps the alignment of the following column.
fn without_switch(line: &str) -> String {
    let (mut shown, mut rest) = (String::with_capacity(line.len()), line);
    while let Some((flag, about)) = rest.split_once(SWITCH) {
        shown.push_str(flag);
        let pad = if about.contains("  ") { SWITCH.len() } else { 0 };
        shown.extend(std::iter::repeat_n(' ', pad));
        rest = about;
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{command, parse};

    fn help(line: &str) -> String {
        let error = parse(line.split(' ').map(Into::into)).unwrap_err();
        assert!(!error.use_stderr(), "{error}");
        shown(&error.render(), false)
    }

    #[test]
    fn every_command_is_in_one_group() {
        let tree = command();
        let mut there: Vec<&str> =
            tree.get_subcommands().filter(|sub| !sub.is_hide_set()).map(Tree::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.retain(|name| !name.contains(' '));
        there.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, there);
    }

    #[test]
    fn every_way_to_ask_for_help_shows_it() {
        let first = help("rswarm --help");
        assert_eq!(help("rswarm help"), first);
        let steps = "First steps:\n  init           Create a cluster, with this node as its first manager\n";
        assert!(first.contains(steps) && first.contains("\nOptions:\n  -H, --host"), "{first}");
        let create = help("rswarm service create --help");
        assert_eq!(help("rswarm help service create"), create);
        assert_eq!(help("rswarm service help"), help("rswarm service --help"));
        assert!(create.contains("-q, --quiet\n") && !create.contains("BOOL"), "{create}");
        assert_eq!(help("rswarm -v"), help("rswarm --version"));
        let bare = parse(["rswarm", "-H", "unix:///x"].map(Into::into)).unwrap_err();
        let said = shown(&bare.render(), false);
        assert!(said.contains(steps) && bare.exit_code() == 2, "no command is a question, too: {said}");
        assert!(parse(["rswarm", "run", "-v"].map(Into::into)).unwrap_err().use_stderr(), "a volume is missing");
    }
}
