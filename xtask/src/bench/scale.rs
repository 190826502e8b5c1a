//! `cargo xtask bench scale`: measures three managers with thousands of hollow workers. It takes long and needs the
//! whole machine, so it is no part of a run of all groups.

use std::process::ExitCode;

use super::{Report, measured_with, note_failure, print, program};
use crate::rights::Rights;
use crate::{Result, images, install, sh};

const OPTIONS: [&str; 3] = ["--nodes=", "--phases=", "--workload="];

pub fn run(args: &[&str]) -> Result<ExitCode> {
    let options: Vec<&str> = args.iter().copied().filter(|arg| *arg != "scale").collect();
    if let Some(other) = options.iter().find(|arg| !OPTIONS.iter().any(|option| arg.starts_with(option))) {
        let allowed = "--nodes=N, --phases=NAME,…, --workload=full|published";
        return Err(format!("{other} cannot be used with scale\n       allowed: {allowed}").into());
    }
    Rights::Hosts.require("the benchmark")?;
    install::ensure(&[install::DEMO])?;
    images::build()?;
    let mut build = sh::command("cargo", &["build", "--release", "--bin=rswarm", "--bin=hollow", "--bin=bench"]);
    sh::run(build.args(["--package=rswarm", "--package=rswarm-hollow", "--package=rswarm-cluster-tests"]))?;
    let mut command = sh::command(program("bench"), &["scale", "rswarm"]);
    let daemon = std::env::var_os("RSWARM_BIN").map_or_else(|| Ok(program("rswarm")), std::path::absolute)?;
    command.args(options).env("RSWARM_BIN", &daemon).env("RSWARM_HOLLOW", program("hollow"));
    command.env("RSWARM_IMAGES", images::dir());
    let mut report = Report::default();
    report.notes.push(format!("scale: the daemons are {}", daemon.display()));
    let result = measured_with(&mut report, command);
    note_failure(&mut report, "scale", "rswarm", result);
    print(&report, args)?;
    Ok(if report.not_measured.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
