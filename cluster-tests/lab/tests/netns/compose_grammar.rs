//! Compares the commands, flags and variables of `rswarm compose` with those of the stock program.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;

const MANUAL: &str = include_str!("../../../../docs/reference/differences.md");

fn stock() -> PathBuf {
    rswarm_lab::docker::newer_clients().unwrap().join("usr/bin/docker-compose")
}

/// Returns all output of a program with these words and `--help`, which keeps it from doing anything.
fn help(program: &Path, words: &[&str]) -> String {
    let output =
        Command::new(program).args(words.iter().filter(|word| !word.is_empty())).arg("--help").output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn own_help(words: &[&str]) -> String {
    help(&rswarm_lab::binary().unwrap(), &[&["compose"], words].concat())
}

fn found(pattern: &str, text: &str) -> BTreeSet<String> {
    let pattern = Regex::new(pattern).unwrap();
    let groups = pattern.captures_iter(text).map(|all| all.iter().skip(1).flatten().collect::<Vec<_>>());
    groups.flatten().map(|group| group.as_str().to_owned()).collect()
}

fn flags(help: &str) -> BTreeSet<String> {
    found(r"(?m)^(?:  (-\w), | {6})(--[\w-]+)", help)
}

fn commands(help: &str) -> BTreeSet<String> {
    found(r"(?m)^  ([a-z]+)  ", help.split_once("Commands:").unwrap().1.split("\n\n").next().unwrap())
}

/// Returns the words in backticks in the first column of a table of the manual.
fn listed(title: &str) -> BTreeSet<String> {
    let section = MANUAL.split_once(title).unwrap().1.split("\n#").next().unwrap();
    let cells = section.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    found("`([^`]+)`", &cells.collect::<String>())
}

#[test]
fn every_command_and_flag_of_compose_is_accepted_or_on_the_list_of_refusals() {
    let (stock, listed) = (stock(), listed("## What `rswarm compose` refuses"));
    let (mut unknown, mut count) = (Vec::new(), 0);
    for command in commands(&help(&stock, &[])).iter().map(String::as_str).chain([""]) {
        if own_help(&[command]).starts_with("error") {
            unknown.extend((!listed.contains(command)).then(|| command.to_owned()));
            continue;
        }
        for flag in flags(&help(&stock, &[command])) {
            count += 1;
            if own_help(&[command, &flag]).contains("unexpected argument") {
                unknown.push(format!("{command} {flag}"));
            }
        }
    }
    assert!(count > 150, "the stock program's help has only {count} flags");
    assert_eq!(unknown, [""; 0]);
}

#[test]
fn the_manual_lists_exactly_the_refused_commands_and_flags() {
    let mut refused = BTreeSet::new();
    for command in commands(&own_help(&[])).iter().map(String::as_str).chain([""]) {
        let help = own_help(&[command]);
        let section = help.split_once("Not supported:").map_or("", |(_, section)| section);
        refused.extend(
            flags(section).iter().filter(|flag| flag.starts_with("--")).map(|flag| format!("compose {command} {flag}")),
        );
    }
    let (flags, commands): (BTreeSet<_>, BTreeSet<_>) =
        listed("## What `rswarm compose` refuses").into_iter().partition(|name| name.contains("--"));
    assert_eq!(refused, flags);
    for command in commands {
        assert!(own_help(&[&command]).contains("is not supported"), "{command}");
    }
}

#[test]
fn the_manual_says_what_each_variable_of_compose_does() {
    let (program, listed) = (std::fs::read(stock()).unwrap(), listed("## Compose's variables"));
    let names = found("(COMPOSE_[A-Z_]+)", &String::from_utf8_lossy(&program));
    assert!(names.len() > 10, "{names:?}");
    // The program's strings have no separators, so a name may go on with the start of another string.
    let names = names.iter().flat_map(|run| run.match_indices("COMPOSE_").map(|(at, _)| &run[at..]));
    let unknown = names.filter(|name| listed.iter().all(|known| !name.starts_with(known.trim_end_matches('*'))));
    assert_eq!(Vec::from_iter(unknown), [""; 0]);
}
