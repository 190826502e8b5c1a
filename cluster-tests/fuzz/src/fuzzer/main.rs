//! Runs the targets with libFuzzer. `cargo xtask fuzz` builds and starts this program.
#![expect(clippy::print_stdout, reason = "a tool for people at a terminal")]

mod sys;

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getegid, geteuid};
use rswarm_fuzz::{TARGETS, Target};

/// Stops an input that never stops allocating. The targets' own limits are checked only after each input.
const PROCESS_MIB: u32 = 2_048;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    run(&args.iter().map(String::as_str).collect::<Vec<_>>()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(args: &[&str]) -> Result<ExitCode> {
    let (target, mut options) = match *args {
        ["list"] => {
            TARGETS.iter().for_each(|target| println!("{}", target.name));
            return Ok(ExitCode::SUCCESS);
        }
        ["search", name, folder, ref more @ ..] => {
            let target = find(name)?;
            let mut options = prepare(target, folder).with_context(|| format!("cannot fill {folder}"))?;
            options.extend(more.iter().copied().map(str::to_owned));
            eprintln!("to repeat an input that the search saves: cargo xtask fuzz {name} FILE");
            (target, options)
        }
        ["repeat", name, file] => {
            ensure!(Path::new(file).is_file(), "{file} is not a file");
            (find(name)?, vec![file.to_owned()])
        }
        _ => bail!("usage: fuzzer list | search TARGET FOLDER [-OPTION=VALUE…] | repeat TARGET FILE"),
    };
    if target.is_jailed && !geteuid().is_root() {
        become_root().with_context(|| format!("{} needs root or user namespaces", target.name))?;
    }
    let limits = [format!("-timeout={}", target.seconds), format!("-rss_limit_mb={PROCESS_MIB}")];
    options.splice(..0, limits);
    Ok(if sys::drive(target.runner()?, &options)? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn find(name: &str) -> Result<&'static Target> {
    TARGETS.iter().find(|target| target.name == name).with_context(|| {
        let names: Vec<&str> = TARGETS.iter().map(|target| target.name).collect();
        format!("unknown target \"{name}\"; must be one of {}", names.join(", "))
    })
}

/// Adds the corpus and the dictionary to a folder, and returns the options of a search that continues there.
fn prepare(target: &Target, folder: &str) -> Result<Vec<String>> {
    let (inputs, dictionary) = (format!("{folder}/inputs"), format!("{folder}/words"));
    fs::create_dir_all(&inputs)?;
    for input in target.corpus()? {
        fs::write(format!("{inputs}/seed-{:08x}", crc32c::crc32c(&input)), input)?;
    }
    let mut options = vec![inputs, format!("-max_len={}", target.input_bytes), format!("-artifact_prefix={folder}/")];
    // Without a sanitizer, libFuzzer cannot name functions.
    options.push("-print_funcs=0".into());
    if !target.words.is_empty() {
        let line = |word: &str| {
            let escaped: Vec<String> = word.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
            format!("\"{}\"\n", escaped.concat())
        };
        fs::write(&dictionary, target.words.split(' ').map(line).collect::<String>())?;
        options.push(format!("-dict={dictionary}"));
    }
    Ok(options)
}

/// Enters a user namespace, in which this process can create the jail. Files there can have only one owner.
fn become_root() -> Result<()> {
    let (user, group) = (geteuid(), getegid());
    unshare(CloneFlags::CLONE_NEWUSER)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
    Ok(fs::write("/proc/self/gid_map", format!("0 {group} 1"))?)
}
