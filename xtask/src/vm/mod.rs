//! `cargo xtask vm`: runs virtual machines with a Debian kernel in their own network. Uses emulation if the CPUs do not
//! support virtualisation. A single machine has no network, and needs no rights.
//!
//! The machines need no disk image. They see the files of the host, and write to an overlay in memory and to an empty
//! disk.

mod agent;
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

use std::process::ExitCode;
use std::time::Instant;

use lan::Lan;

pub use agent::serve as agent;
pub use emulator::Emulator;
pub use machine::{Machine, Size};

use crate::rights::Rights;
use crate::{Result, images, install, lab};

/// Runs all tests without arguments, and only some of them with `cluster` or `suite`. `exec …` runs a single command.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    let (kernel, rest) = match args {
        ["--kernel", version, rest @ ..] => (Some(*version), rest),
        rest => (None, rest),
    };
    match rest {
        [] => tests(kernel, &[Part::Cluster, Part::Suite]),
        ["cluster"] => tests(kernel, &[Part::Cluster]),
        ["suite"] => tests(kernel, &[Part::Suite]),
        ["systemd"] => systemd::run(kernel),
        ["exec", rest @ ..] => exec(kernel, rest),
        _ => Err("usage: cargo xtask vm [--kernel 5.10|6.1|6.12] \
                  [cluster | suite | systemd | exec [--memory MIB] [--cpus N] [--] COMMAND…]"
            .into()),
    }
}

/// Part of the tests.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Cluster,
    Suite,
}

fn tests(kernel: Option<&str>, parts: &[Part]) -> Result<ExitCode> {
    let began = Instant::now();
    Rights::Namespaces.require("a network of virtual machines")?;
    install::ensure(&[install::DEMO, install::TESTS, install::HOST_TESTS, install::MACHINE, install::VM])?;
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

/// Boots a machine and runs a command in the current folder with the same environment. Returns the command's exit code.
fn exec(kernel: Option<&str>, args: &[&str]) -> Result<ExitCode> {
    let (size, command) = exec_args(args)?;
    install::ensure(&[install::MACHINE])?;
    let emulator = Emulator::prepare(kernel)?;
    alone(&emulator, size, |machine| Ok(ExitCode::from(machine.show_here(command)?)))
}

/// Boots a machine without a network, and calls `body` with it. If `body` fails, prints the machine's logs.
pub fn alone<T>(emulator: &Emulator, size: Size, body: impl FnOnce(&Machine) -> Result<T>) -> Result<T> {
    let mut lan = Lan::without_network()?;
    let result = boot(&mut lan, emulator, size).and_then(|machine| body(&machine));
    if result.is_err() {
        lan.show_logs();
    }
    result
}

fn boot(lan: &mut Lan, emulator: &Emulator, size: Size) -> Result<Machine> {
    let mut machine = Machine::new(lan, "vm", 1, size)?;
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
