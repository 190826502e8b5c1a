//! Tests that the commands in README and docs are valid.

use std::fs;
use std::path::Path;

use clap::error::ErrorKind;

use crate::args::{command, parse};

/// Returns the pages of the documentation by name.
fn pages() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folders = ["start", "guides", "operations", "reference", "internals"].map(|name| root.join("docs").join(name));
    let docs = folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap()).map(|entry| entry.unwrap().path());
    let all = docs.filter(|path| path.extension().is_some_and(|ending| ending == "md")).chain([root.join("README.md")]);
    // The command reference is generated from the help.
    let all = all.filter(|path| !path.ends_with("reference/commands.md"));
    all.map(|path| (path.file_name().unwrap().to_string_lossy().into_owned(), fs::read_to_string(path).unwrap()))
        .collect()
}

/// Returns the lines of a code block that are typed into a shell. Leaves out `bash` blocks, which are for commands that
/// need a variable, or that the program handles before this parser.
fn commands(block: &str) -> Vec<&str> {
    match block.split_once('\n') {
        Some(("" | "sh", text)) => text.lines().collect(),
        Some(("console", text)) => text.lines().filter_map(|line| Some(line.split_once("$ ")?.1)).collect(),
        _ => Vec::new(),
    }
}

/// Returns the arguments of each call of `rswarm` in a shell line.
fn calls(line: &str) -> Vec<Vec<String>> {
    let line = line.split("  #").next().unwrap_or_default();
    let words = rswarm_types::parse::split_words(line).unwrap_or_default();
    let ends = |word: &String| ["|", "||", "&&", ";", "&", ">", "<", ">>", "2>&1"].contains(&word.as_str());
    words.split(ends).filter(|part| part.len() > 1 && part[0] == "rswarm").map(<[String]>::to_vec).collect()
}

#[test]
fn every_command_in_a_code_block_of_the_manual_parses() {
    let (mut count, mut wrong) = (0, Vec::new());
    for (page, text) in pages() {
        for block in text.split("```").skip(1).step_by(2) {
            for line in commands(&block.replace("\\\n", " ")) {
                for words in calls(line) {
                    count += 1;
                    if let Err(error) = parse(words.iter().map(Into::into)) {
                        wrong.push(format!("{page}: {line}\n{error}"));
                    }
                }
            }
        }
    }
    assert!(count > 60, "only {count} commands were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn commands_and_flags_that_the_text_names_exist() {
    let tree = command();
    let (mut count, mut wrong) = (0, Vec::new());
    for (page, text) in pages() {
        let prose: String = text.split("```").step_by(2).collect();
        for code in prose.split('`').skip(1).step_by(2) {
            let call = code.strip_prefix("rswarm ").unwrap_or(code);
            let mut words = call.split_whitespace();
            let group = words.next().and_then(|word| tree.find_subcommand(word));
            let next = words.next().unwrap_or_default();
            let is_call =
                code != call || next.starts_with("--") || group.is_some_and(|g| g.find_subcommand(next).is_some());
            if group.is_none() || !is_call || code.contains(['|', '…', '\n']) {
                continue;
            }
            count += 1;
            let line = std::iter::once("rswarm").chain(call.split_whitespace()).map(Into::into);
            // Ignore missing values, because some commands are only mentioned.
            if let Err(error) = parse(line)
                && matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand)
            {
                wrong.push(format!("{page}: {code}\n{error}"));
            }
        }
    }
    assert!(count > 80, "only {count} were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
