//! `cargo xtask prove`: builds what the chosen parts need, and passes the arguments to the program `prove`.

mod bugs;
pub mod release;

use std::process::ExitCode;

use crate::rights::Rights;
use crate::{Result, docker, fuzz, images, install, lab, sh, test};

/// Parts that run without hosts.
const WITHOUT_HOSTS: &[&str] = &["simulator", "sequences", "bugs", "fuzz"];

/// Runs the parts that `args` names, or all of them.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    let parts = parts(args);
    let is_help = args.iter().any(|arg| ["--help", "-h"].contains(arg));
    let is_chosen = |part: &str| parts.contains(&part) || (parts.is_empty() && !args.contains(&"--short"));
    let wants_hosts = parts.is_empty() || parts.iter().any(|part| !WITHOUT_HOSTS.contains(part));
    let mut build = sh::command("cargo", &["build", "--workspace", "--bin=prove"]);
    if std::env::var_os("RSWARM_BIN").is_none() {
        build.arg("--bin=rswarm");
    }
    sh::run(&mut build)?;
    // Let the program refuse wrong arguments before the slow steps.
    if !sh::status(sh::command(lab::binary("prove"), args).arg("--check"))?.success() {
        return Ok(ExitCode::FAILURE);
    }
    if is_help {
        return Ok(ExitCode::SUCCESS);
    }
    let mut command = sh::command(lab::binary("prove"), args);
    command.current_dir(std::env::current_dir()?).env("RSWARM_IMAGES", images::dir());
    if is_chosen("fuzz")
        && let Err(error) = fuzz::build()
    {
        eprintln!("error: cannot build the fuzzer: {error}");
    }
    command.envs(fuzz::built().map(|program| ("RSWARM_FUZZER", program)));
    if wants_hosts {
        Rights::Hosts.require("every part with real hosts")?;
        install::ensure(&[install::DEMO, install::PROVE])?;
        images::build()?;
    }
    if is_chosen("bugs")
        && let Err(error) = bugs::build()
    {
        eprintln!("error: cannot build the simulator with the known bugs: {error}");
    }
    if is_chosen("compose") {
        test::tools::for_hosts()?;
        docker::unpack_newest_docker()?;
    }
    // A single script says so if it needs the previous release.
    let draws_scripts = is_chosen("compose") && !args.iter().any(|arg| arg.starts_with("--script"));
    if std::env::var_os(release::VARIABLE).is_none() {
        if (draws_scripts || is_chosen("upgrades"))
            && let Err(error) = release::build()
        {
            eprintln!("error: cannot build the release for {}: {error}", release::VARIABLE);
        }
        // Pass the program also to other parts, because the saved progress belongs to a set of programs.
        command.envs(release::built().map(|program| (release::VARIABLE, program)));
    }
    Ok(if sh::status(&mut command)?.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the arguments that are neither options nor their values.
fn parts<'a>(args: &[&'a str]) -> Vec<&'a str> {
    let before = std::iter::once("").chain(args.iter().copied());
    let takes_value = |option: &str| option.starts_with("--") && !option.contains('=') && option != "--short";
    let named = before.zip(args).filter(|(before, arg)| !takes_value(before) && !arg.starts_with('-'));
    named.map(|(_, arg)| *arg).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_may_stand_before_between_and_after_options() {
        let args = ["a", "--minutes", "3", "b", "--seed=4", "c", "--folder", "logs", "--short", "d"];
        assert_eq!(parts(&args), ["a", "b", "c", "d"]);
    }
}
