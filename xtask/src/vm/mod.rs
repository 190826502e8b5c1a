//! `cargo xtask vm`: runs virtual machines with a Debian kernel in their own network. Uses emulation if the CPUs do not
//! support virtualisation. A single machine has no network, and needs no rights.
//!
//! The machines need no disk image. They see the files of the host, and write to an overlay in memory and to an empty
//! disk.

mod agent;
mod arm;
mod cluster;
mod emulator;
mod kernel;
mod lan;
mod machine;
mod near;
mod steps;
mod suite;
mod systemd;
mod wire;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

pub use agent::serve as agent;
pub use emulator::Emulator;
pub use lan::Lan;
pub use machine::{Machine, Size};
pub use steps::step;
pub use systemd::system;

use crate::arch::Arch;
use crate::cross::Compiler;
use crate::rights::Rights;
use crate::{Result, images, install, lab};

/// Runs all tests without arguments, and only some of them with `cluster` or `suite`. `exec …` runs a single command.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    let (mut kernel, mut arch, mut rest) = (None, Arch::Amd64, args);
    while let [flag @ ("--kernel" | "--arch"), value, more @ ..] = rest {
        match *flag {
            "--kernel" => kernel = Some(*value),
            _ => arch = Arch::parse(value)?,
        }
        rest = more;
    }
    match (arch, rest) {
        (_, ["exec", rest @ ..]) => exec(arch, kernel, rest),
        (Arch::Amd64, []) => tests(kernel, &[Part::Cluster, Part::Suite]),
        (Arch::Amd64, ["cluster"]) => tests(kernel, &[Part::Cluster]),
        (Arch::Amd64, ["suite"]) => tests(kernel, &[Part::Suite]),
        (Arch::Amd64, ["systemd"]) => systemd::run(kernel),
        (Arch::Arm64, []) => arm_tests(kernel, &[ArmPart::Cluster, ArmPart::Mixed]),
        (Arch::Arm64, ["cluster"]) => arm_tests(kernel, &[ArmPart::Cluster]),
        (Arch::Arm64, ["mixed"]) => arm_tests(kernel, &[ArmPart::Mixed]),
        _ => Err(USAGE.into()),
    }
}

const USAGE: &str = "\
usage: cargo xtask vm [--kernel 5.10|6.1|6.12] [cluster | suite]
       cargo xtask vm [--kernel 5.10|6.1|6.12] --arch arm64 [cluster | mixed]
       cargo xtask vm [--kernel 5.10|6.1|6.12] [--arch arm64] exec [--memory MIB] [--cpus N] [--] COMMAND…";

/// Part of the tests.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Cluster,
    Suite,
}

fn tests(kernel: Option<&str>, parts: &[Part]) -> Result<ExitCode> {
    let began = Instant::now();
    Rights::Namespaces.require("a network of virtual machines")?;
    install::ensure(&[install::TESTS, install::MACHINE, install::VM])?;
    crate::test::tools::for_hosts()?;
    images::build()?;
    lab::build()?;
    let programs = if parts.contains(&Part::Suite) { suite::build()? } else { Vec::new() };
    let emulator = Emulator::prepare(kernel)?;
    let mut lan = Lan::new()?;
    let mut run = |part: &Part| match part {
        Part::Cluster => cluster::run(&mut lan, &emulator),
        Part::Suite => suite::run(&mut lan, &emulator, &programs),
    };
    match parts.iter().try_for_each(&mut run) {
        Ok(()) => {
            println!("all steps succeeded after {} s", began.elapsed().as_secs());
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => {
            lan.show_logs();
            Err(error)
        }
    }
}

/// Part of the tests with arm64 machines.
#[derive(Clone, Copy)]
enum ArmPart {
    Cluster,
    Mixed,
}

fn arm_tests(kernel: Option<&str>, parts: &[ArmPart]) -> Result<ExitCode> {
    let began = Instant::now();
    Rights::Namespaces.require("a network of virtual machines")?;
    install::ensure(&[install::TESTS, install::MACHINE])?;
    let emulator = Emulator::prepare_for(Arch::Arm64, kernel)?;
    let compiler = Compiler::prepare(Arch::Arm64)?;
    let (agent, daemon) = (compiler.build_static("xtask", false)?, compiler.build_static("rswarm", false)?);
    for part in parts {
        let mut lan = Lan::new()?;
        link(&agent, &lan.agent_for(Arch::Arm64))?;
        link(&daemon, &lan.daemon_for(Arch::Arm64))?;
        let result = match part {
            ArmPart::Cluster => arm::cluster(&mut lan, &emulator),
            ArmPart::Mixed => {
                link(&own_daemon()?, &lan.daemon())?;
                arm::mixed(&mut lan, &Emulator::prepare(kernel)?, &emulator)
            }
        };
        result.inspect_err(|_| lan.show_logs())?;
    }
    println!("all steps succeeded after {} s", began.elapsed().as_secs());
    Ok(ExitCode::SUCCESS)
}

/// Returns the program for this machine's processor: the one that `RSWARM_BIN` names, as in the lab, or the debug build.
fn own_daemon() -> Result<PathBuf> {
    match std::env::var_os("RSWARM_BIN") {
        Some(program) => Ok(program.into()),
        None => lab::build().map(|()| lab::binary("rswarm")),
    }
}

/// Gives a program a second name, which stays valid if cargo rebuilds it. Copies a program on another file system.
fn link(program: &Path, name: &Path) -> Result<()> {
    let linked = program.canonicalize().and_then(|program| std::fs::hard_link(program, name));
    let result = linked.or_else(|_| std::fs::copy(program, name).map(drop));
    Ok(result.map_err(|error| format!("cannot copy {}: {error}", program.display()))?)
}

/// Boots a machine and runs a command in the current folder with the same environment. Returns the command's exit code.
fn exec(arch: Arch, kernel: Option<&str>, args: &[&str]) -> Result<ExitCode> {
    let (size, command) = exec_args(args)?;
    install::ensure(&[install::MACHINE])?;
    let emulator = Emulator::prepare_for(arch, kernel)?;
    alone(&emulator, size, None, |machine| Ok(ExitCode::from(machine.show_here(command)?)))
}

/// Boots a machine without a network, and calls `body` with it. If `body` fails, prints the machine's logs.
///
/// `forwarded_port` has the meaning of [`Machine::forwarded_port`].
pub fn alone<T>(
    emulator: &Emulator,
    size: Size,
    forwarded_port: Option<u16>,
    body: impl FnOnce(&Machine) -> Result<T>,
) -> Result<T> {
    let mut lan = Lan::without_network()?;
    if !emulator.arch.is_own() {
        link(&Compiler::prepare(emulator.arch)?.build_static("xtask", false)?, &lan.agent_for(emulator.arch))?;
    }
    let result = boot(&mut lan, emulator, size, forwarded_port).and_then(|machine| body(&machine));
    if result.is_err() {
        lan.show_logs();
    }
    result
}

fn boot(lan: &mut Lan, emulator: &Emulator, size: Size, forwarded_port: Option<u16>) -> Result<Machine> {
    let mut machine = Machine::new(lan, "vm", 1, size)?;
    machine.forwarded_port = forwarded_port;
    let took = machine.turn_on(lan, emulator, "vm:1")?.wait()?;
    let kernel = machine.ask(&["uname", "-r"])?;
    eprintln!("Linux {} up after {:.0} s", kernel.trim(), took.as_secs_f32());
    Ok(machine)
}

fn exec_args<'a>(args: &'a [&'a str]) -> Result<(Size, &'a [&'a str])> {
    let mut size = Size { memory_mib: 1024, cpus: 1, counts_instructions: false };
    let mut rest = args;
    loop {
        let number = |text: &str| text.parse().map_err(|_| format!("invalid number {text:?}"));
        rest = match rest {
            ["--memory", mib, rest @ ..] => {
                size.memory_mib = number(mib)?;
                rest
            }
            ["--cpus", cpus, rest @ ..] => {
                size.cpus = number(cpus)?;
                rest
            }
            [] | ["--"] => return Err("no command; example: cargo xtask vm exec -- uname -a".into()),
            ["--", command @ ..] | command => return Ok((size, command)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_is_described_before_the_command() {
        let read = |args: &'static [&'static str]| {
            exec_args(args).map(|(size, command)| (size.memory_mib, size.cpus, command.join(" "))).ok()
        };
        assert_eq!(read(&["uname", "--memory", "1"]), Some((1024, 1, "uname --memory 1".into())));
        assert_eq!(read(&["--cpus", "2", "--memory", "512", "--", "--odd"]), Some((512, 2, "--odd".into())));
        assert_eq!(read(&["--cpus", "two", "--", "ls"]), None);
        assert_eq!(read(&["--"]), None);
    }
}
