//! Tests `node add` and `node upgrade` on two virtual machines with a fresh Debian, which runs systemd, sshd and sudo.
//! The commands run outside of the machines, as on a laptop.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::emulator::Emulator;
use super::lan::{Lan, SUBNET_V4};
use super::machine::{Machine, Size};
use super::steps::{ensure, step, until};
use crate::rights::Rights;
use crate::{Result, images, install, lab, sh, unpacked};

const SIZE: Size = Size { memory_mib: 1024, cpus: 1, counts_instructions: false };
const HOSTS: &str = "m1:1,w1:2";
/// Release of the machines. Programs that are built on this machine must run there.
const RELEASE: &str = "bookworm";
const PACKAGES: &str = "systemd,systemd-sysv,openssh-server,sudo,kmod,apparmor";
const PASSWORD: &str = "sesame";

/// Script that shows a container's limits and profile, and opens an allowed and a forbidden device.
const PROBE: &str = "cd /sys/fs/cgroup; cat memory.max cpu.max pids.max /proc/self/attr/current
    true > /dev/kmsg && echo allowed
    [ -e /dev/other ] || busybox mknod /dev/other c 4 1; (true > /dev/other) 2>&1 | grep -o 'not permitted'";
const CONFINED: &str = "67108864\n50000 100000\n50\nrswarm-default (enforce)\nallowed\nnot permitted\n";

/// Script that prepares the system $1 in the folder $2 of a run: a key for root and for the user `admin`, and an `ssh`
/// that uses only this key.
const PREPARE: &str = r#"
cd "$2"
ssh-keygen -q -t ed25519 -N '' -f key
cp key.pub "$1/etc/ssh/allowed"
echo 'AuthorizedKeysFile /etc/ssh/allowed' > "$1/etc/ssh/sshd_config.d/test.conf"
chroot "$1" sh -c 'id admin > /dev/null 2>&1 || useradd --create-home --groups sudo admin'
echo "admin:$3" | chroot "$1" chpasswd
# Without udev, systemd would wait for the console's device.
ln -sf /dev/null "$1/etc/systemd/system/serial-getty@ttyS0.service"
echo "* $(cat "$1/etc/ssh/ssh_host_ed25519_key.pub")" > known_hosts
printf 'IdentityFile %s/key\nUserKnownHostsFile %s/known_hosts\nBatchMode yes\n' "$PWD" "$PWD" > ssh_config
mkdir bin
printf '#!/bin/sh\nexec /usr/bin/ssh -F %s/ssh_config "$@"\n' "$PWD" > bin/ssh
chmod 755 bin/ssh
"#;

pub fn run(kernel: Option<&str>) -> Result<ExitCode> {
    Rights::Namespaces.require("a network of virtual machines")?;
    install::ensure(&[install::DEMO, install::MACHINE, install::SYSTEMD_VM])?;
    images::build()?;
    lab::build()?;
    let (emulator, system, mut lan) = (Emulator::prepare(kernel)?, system(RELEASE, PACKAGES)?, Lan::new()?);
    let result = steps(&mut lan, &emulator, &system);
    if result.is_err() {
        lan.show_logs();
    }
    result.map(|()| ExitCode::SUCCESS)
}

/// Returns the folder with a Debian system, and installs it there if it is missing. `packages` has commas between its names.
pub fn system(release: &str, packages: &str) -> Result<PathBuf> {
    let root = sh::target_dir().join("unpacked").join(format!("system-{release}"));
    // This file is written last, so that an incomplete system is not used.
    let list = root.with_extension("list");
    if !std::fs::read_to_string(&list).is_ok_and(|installed| installed == packages) {
        sh::output(sh::command("rm", &["-rf", "--one-file-system"]).arg(&list).arg(&root))?;
        std::fs::create_dir_all(&root)?;
        let mut command =
            sh::command("mmdebstrap", &["--quiet", "--mode=unshare", "--variant=essential", "--include", packages]);
        sh::run(command.arg(release).arg(&root).args(unpacked::sources(release)?.lines()))?;
        std::fs::write(list, packages)?;
    }
    Ok(root)
}

fn steps(lan: &mut Lan, emulator: &Emulator, system: &Path) -> Result<()> {
    sh::output(sh::command("sh", &["-ec", PREPARE, "sh"]).arg(system).arg(&lan.folder).arg(PASSWORD))?;
    let (mut manager, mut worker) = (Machine::new(lan, "m1", 1, SIZE)?, Machine::new(lan, "w1", 2, SIZE)?);
    for machine in [&manager, &worker] {
        sh::output(sh::command("mkfs.ext4", &["-q", "-F", "-d"]).arg(system).arg(machine.disk(lan)))?;
    }
    // Emulated machines copy and check a program slowly, so make it small.
    let (lan, program) = (&*lan, lan.folder.join("bin/rswarm"));
    sh::output(sh::command("strip", &["-o"]).arg(&program).arg(lab::binary("rswarm")))?;
    let (m1, w1) = (format!("root@{SUBNET_V4}1"), format!("admin@{SUBNET_V4}2"));
    let laptop = |line: &str| {
        let script = format!("PATH=$0/bin:$PATH; echo {PASSWORD} | rswarm --config \"$0\" --host ssh://{m1} {line}");
        sh::output(lan.command("sh").args(["-c", &script]).arg(&lan.folder))
    };
    let has_sshd = |machine: &Machine| until(|| machine.ask(&["systemctl", "is-active", "ssh"]).map(|_| true));
    let are_ready = || until(|| Ok(laptop("node ls --format {{.Status}}")? == "Ready\nReady\n"));
    let daemon = |machine: &Machine| machine.ask(&["systemctl", "show", "--value", "--property", "MainPID", "rswarm"]);

    step("two machines start with systemd and without rswarm", || {
        let booting = [manager.turn_on(lan, emulator, HOSTS)?, worker.turn_on(lan, emulator, HOSTS)?];
        booting.into_iter().try_for_each(|machine| machine.wait().map(drop))?;
        has_sshd(&manager).and_then(|()| has_sshd(&worker))
    })?;
    step("one command creates a cluster, as root and with a password for sudo", || {
        laptop(&format!("node add --init --sudo-password-stdin {m1} {w1}")).and_then(|_| are_ready())
    })?;
    let container = || worker.ask(&["rswarm", "inspect", "--format", "{{.State.Pid}} {{.State.Status}}", "idle"]);
    step("the worker warns while it lacks AppArmor's parser", || {
        let script = "mv /usr/sbin/apparmor_parser /root; rswarm info 2>&1; mv /root/apparmor_parser /usr/sbin";
        let said = worker.ask(&["sh", "-c", script])?;
        ensure(said.contains("apparmor_parser is missing"), || said.clone())
    })?;
    let before = step("the worker runs a container", || {
        worker.ask(&["rswarm", "load", "--input", &format!("/host{}", images::archive("busybox").display())])?;
        let line = "rswarm run --detach --name idle --memory 64m --cpus 0.5 --pids-limit 50 --cap-add MKNOD \
                    --device /dev/kmsg busybox:1.35 sleep 100000";
        worker.ask(&["sh", "-c", line])?;
        container()
    })?;
    let is_confined = || {
        let seen = worker.ask(&["rswarm", "exec", "idle", "sh", "-c", PROBE])?;
        ensure(seen == CONFINED, || format!("the container sees {seen:?}"))
    };
    step("its limits, device rules and AppArmor profile survive a reload of systemd", || {
        is_confined()?;
        // systemd writes the settings of its cgroups again when a unit starts after the reload.
        worker.ask(&["sh", "-ec", "systemctl daemon-reload; systemctl restart ssh; systemctl daemon-reexec"])?;
        is_confined()?;
        let profile = worker.ask(&["rswarm", "exec", "--privileged", "idle", "cat", "/proc/self/attr/current"])?;
        ensure(profile.starts_with("rswarm-default"), || format!("exec --privileged has the profile {profile:?}"))
    })?;
    step("an upgrade replaces both daemons, unlocks the manager, and keeps the container", || {
        laptop("swarm update --autolock")?;
        std::fs::OpenOptions::new().append(true).open(&program)?.write_all(b"another build")?;
        laptop("node upgrade --sudo-password-stdin")?;
        for machine in [&manager, &worker] {
            let end = machine.ask(&["tail", "-c", "13", &format!("/proc/{}/exe", daemon(machine)?.trim())])?;
            ensure(end == "another build", || format!("{} runs the previous program", machine.name))?;
        }
        is_confined()?;
        let after = container()?;
        ensure(after == before, || format!("the container was {before:?}, and is {after:?}"))
    })?;
    step("systemd starts the worker's daemon after a power failure", || {
        worker.cut_power()?;
        worker.turn_on(lan, emulator, HOSTS)?.wait()?;
        until(|| Ok(worker.ask(&["rswarm", "info", "--format", "{{.Swarm.LocalNodeState}}"])? == "active\n"))?;
        are_ready()
    })
}
