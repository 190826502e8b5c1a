//! `cargo xtask lab`: builds the lab program and the daemon, and passes the arguments to the lab program.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use crate::rights::Rights;
use crate::{Result, install, sh};

/// Runs the lab program with arguments such as `up`, `exec` or `down`.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    Rights::Hosts.require("the lab")?;
    let mut command = if args.first() == Some(&"up") { prepare()? } else { program()? };
    let status = sh::status(command.args(args))?;
    // Return the exit code of a command that ran on a host.
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Installs and builds everything that a lab needs. Returns the command of the lab program, without arguments.
pub fn prepare() -> Result<Command> {
    install::ensure(&[install::DEMO])?;
    build()?;
    program()
}

/// Returns the command of the lab program, and builds it only if it does not exist.
pub fn program() -> Result<Command> {
    let path = binary("lab");
    if !path.exists() {
        build()?;
    }
    let mut command = sh::command(path, &[]);
    command.env("RSWARM_BIN", binary("rswarm"));
    Ok(command)
}

/// Builds the programs that a lab needs, without the simulator and the benchmarks.
pub fn build() -> Result<()> {
    let mut cargo = sh::command("cargo", &["build", "--package=rswarm", "--package=rswarm-lab", "--package=xtask"]);
    sh::run(cargo.args(["rswarm", "lab", "xtask"].map(|name| format!("--bin={name}"))))
}

/// Returns the path of a program in the debug build.
pub fn binary(name: &str) -> PathBuf {
    sh::target_dir().join("debug").join(name)
}
