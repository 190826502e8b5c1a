//! `cargo xtask bench scale`: measures three managers with thousands of hollow workers. It takes long and needs the
//! whole machine, so it is no part of a run of all groups.

use std::process::ExitCode;

use super::{Report, bench, build, measured_with, note_failure, print, program};
use crate::rights::Rights;
use crate::{Result, images, install};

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
    build()?;
    let mut command = bench(&["scale", "rswarm"])?;
    command.args(options).env("RSWARM_HOLLOW", program("hollow"));
    let mut report = Report::default();
    let result = measured_with(&mut report, command);
    note_failure(&mut report, "scale", "rswarm", result);
    print(&report, args)?;
    Ok(if report.not_measured.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
