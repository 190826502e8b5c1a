//! Finds out whether this node can run the steps of a build for another processor.

use std::fs;

use rswarm_dockerfile::{Action, Plan};
use rswarm_image::{can_run, is_same_platform};

use crate::failure::{Failure, Result};

/// The kernel's list of interpreters for foreign programs.
const INTERPRETERS: &str = "/proc/sys/fs/binfmt_misc";
/// The field `e_machine` of ELF headers, as the hex digits of its bytes.
const MACHINES: [(&str, &str); 10] = [
    ("linux/386", "0300"),
    ("linux/amd64", "3e00"),
    ("linux/arm", "2800"),
    ("linux/arm64", "b700"),
    ("linux/loong64", "0201"),
    ("linux/mips64", "0008"),
    ("linux/mips64le", "0800"),
    ("linux/ppc64le", "1500"),
    ("linux/riscv64", "f300"),
    ("linux/s390x", "0016"),
];

/// Refuses a plan with a `RUN` step for a processor that this node neither has nor emulates.
pub fn check(plan: &Plan) -> Result<()> {
    for stage in plan.stages.iter().filter(|stage| !can_run(&stage.platform)) {
        let Some(step) = stage.steps.iter().find(|step| matches!(step.action, Action::Run(_))) else { continue };
        let files = fs::read_dir(INTERPRETERS).into_iter().flatten().flatten();
        if !files.filter_map(|file| fs::read_to_string(file.path()).ok()).any(|text| emulates(&text, &stage.platform)) {
            let message = format!(
                "this node cannot run programs for {}\n       \
                 add a node with that platform, install an emulator (qemu-user-static), or compile in a stage with \
                 FROM --platform=$BUILDPLATFORM",
                stage.platform
            );
            return Err(Failure::new(message).at(step.lines));
        }
    }
    Ok(())
}

/// Returns whether an entry of [`INTERPRETERS`] runs the programs of a platform.
fn emulates(entry: &str, platform: &str) -> bool {
    let magic =
        entry.lines().find_map(|line| line.strip_prefix("magic ")).filter(|magic| magic.starts_with("7f454c46"));
    let machine = magic.and_then(|magic| magic.get(36..40)).filter(|_| entry.starts_with("enabled"));
    MACHINES.iter().any(|(name, digits)| machine == Some(digits) && is_same_platform(name, platform))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_emulator_is_known_by_the_programs_that_it_accepts() {
        let entry =
            "enabled\ninterpreter /usr/bin/any\nflags: POF\noffset 0\nmagic 7f454c460201010000000000000000000200b700\n";
        assert!(emulates(entry, "linux/arm64") && emulates(entry, "linux/arm64/v8"));
        assert!(!emulates(entry, "linux/arm/v7"));
        assert!(!emulates(&entry.replace("enabled", "disabled"), "linux/arm64"));
        assert!(!emulates("enabled\n", "linux/arm64"));
    }
}
