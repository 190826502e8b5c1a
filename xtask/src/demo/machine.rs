//! Runs the demo in a virtual machine. This needs no rights.

use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::Instant;

use super::{dashboard, examples, step};
use crate::vm::{self, Emulator, Machine, Size};
use crate::{Result, images, install, lab, sh};

const SIZE: Size = Size { memory_mib: 2048, cpus: 1, counts_instructions: true };

/// Script that prints the logs of the demo's hosts as an archive. If the hosts could not start, the lab has already
/// collected them.
const LOGS: &str = r#""$0" collect > /dev/null 2>&1; tar --create --gzip --directory "$TMPDIR" rswarm-lab-logs"#;

/// Runs the demo, and then lets the user explore the cluster. `reason` says why this machine cannot create the hosts
/// itself.
///
/// If a step fails, saves the logs. The user can then explore the cluster only if `is_kept` is set.
pub fn up(reason: &str, is_kept: bool) -> Result<ExitCode> {
    println!("The demo runs in a virtual machine, because {reason}.");
    install::ensure(&[install::DEMO, install::MACHINE])?;
    let emulator = Emulator::prepare(None)?;
    if !emulator.has_hardware {
        println!("It is emulated, because KVM is not available. After building, this takes 15 minutes or more.");
    }
    step("building the daemon, the lab and the images");
    lab::build()?;
    images::build_for_demo()?;
    step("starting the virtual machine");
    let began = Instant::now();
    let port = dashboard::free_port()?;
    vm::alone(&emulator, SIZE, Some(port), |machine| {
        let xtask = lab::binary("xtask").display().to_string();
        let has_succeeded = machine.show_here(&[&xtask, "vm-demo", &port.to_string()])? == 0;
        let mut link = None;
        if has_succeeded {
            dashboard::check(link.insert(machine.ask(&[&xtask, "demo", "--link"])?).trim())?;
            println!("\nThe demo took {} s.", began.elapsed().as_secs());
        } else {
            println!("\nThe step above failed; the logs are in {}.", save_logs(machine)?);
        }
        if has_succeeded || is_kept {
            explore(machine, link.as_deref())?;
        }
        Ok(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

fn save_logs(machine: &Machine) -> Result<String> {
    let program = lab::binary("lab").display().to_string();
    let archive = machine.run(&["env", "RSWARM_LAB=demo", "sh", "-c", LOGS, &program])?;
    let path = sh::target_dir().join("demo-logs.tar.gz");
    std::fs::write(&path, archive.out)?;
    Ok(path.display().to_string())
}

/// Shows the dashboard's link, and runs the commands that the user types, until the end of the input. Does nothing if
/// nobody can type.
fn explore(machine: &Machine, link: Option<&str>) -> Result<()> {
    if !std::io::stdin().is_terminal() || !std::io::stdout().is_terminal() {
        return Ok(());
    }
    println!("The cluster stays up until you type `exit`. What you could type before that:\n");
    examples("lab", "");
    if let Some(link) = link {
        dashboard::show(link.trim(), "xtask");
    }
    let folder = lab::binary("lab").with_file_name("").display().to_string();
    let path = format!("PATH={}:{folder}", std::env::var("PATH").unwrap_or_default());
    let program = format!("RSWARM_BIN={}", lab::binary("rswarm").display());
    loop {
        print!("\ndemo$ ");
        std::io::stdout().flush()?;
        let mut line = String::new();
        if std::io::stdin().read_line(&mut line)? == 0 || line.trim() == "exit" {
            return Ok(());
        }
        machine.show(&["env", "RSWARM_LAB=demo", &path, &program, "sh", "-c", &line])?;
    }
}
