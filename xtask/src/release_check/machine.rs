//! Tests the .deb in a virtual machine with Debian 13, systemd and Docker. The machine has no network.

use std::path::Path;

use super::readme;
use crate::vm::{self, Emulator, Lan, Machine, Size, step};
use crate::{Result, images, install, sh};

/// Script with a function for each step.
pub const SCRIPT: &str = "xtask/assets/vm/release.sh";
const REBOOT: &str = "reboot";

/// Steps that run on one new machine.
pub type Story = &'static [&'static str];

pub const INSTALL: Story = &[
    "install_the_package",
    "follow_the_readme",
    "add_a_user_and_a_domain",
    "sign_in_at_the_domain",
    "start_databases",
    "share_ports_with_docker",
    "move_the_data_to_a_late_disk",
    REBOOT,
    "everything_is_back",
    "sign_in_at_the_domain",
    "ports_have_their_owners",
    "dockers_containers_are_closed",
    "the_journal_has_the_warning",
    "remove_the_package_beside_another_host",
];

pub const UPGRADE: Story = &[
    "install_the_previous_package",
    "follow_the_readme",
    "add_a_user_and_a_domain",
    "start_databases",
    "upgrade_without_restarting_containers",
    "sign_in_at_the_domain",
    "share_ports_with_docker",
    "let_docker_start_late",
    "stop_the_daemon",
    REBOOT,
    "everything_is_back",
    "ports_have_their_owners",
    "dockers_containers_are_closed",
    "stop_the_daemon",
    "purge_the_package",
];

pub const TAKEOVER: Story = &[
    "install_the_package",
    "run_a_project_under_docker",
    "the_takeover_names_its_obstacles",
    "take_over_and_remove_docker",
    REBOOT,
    "the_project_is_back",
    "save_the_firewall_and_stop_the_unit_last",
    REBOOT,
    "the_project_is_back",
    "the_saved_firewall_is_loaded",
];

const SIZE: Size = Size { memory_mib: 2048, cpus: 1, counts_instructions: false };
const RELEASE: &str = "trixie";
const KERNEL: &str = "6.12";
const PACKAGES: &str = "apt,systemd,systemd-sysv,dbus,kmod,mount,apparmor,linux-sysctl-defaults,docker.io,docker-cli,\
                        docker-compose,iptables,nftables,iproute2,procps,curl,ca-certificates";
/// Maximum time for one step, in seconds.
const STEP_TIMEOUT_S: &str = "900";

/// Script that spares the system $1 needless work in the emulator: a console without udev, timers, and AppArmor's profiles
/// of desktop programs.
const PREPARE: &str = r#"
chroot "$1" systemctl --quiet mask serial-getty@ttyS0 getty-static getty@tty1 timers.target
find "$1/etc/apparmor.d" -maxdepth 1 -type f ! -name runc ! -name busybox ! -name unprivileged_userns -delete
"#;

/// Runs a story with today's .deb and that of the previous release.
pub fn run(story: Story, new: &Path, old: &Path) -> Result<()> {
    install::ensure(&[install::MACHINE, install::SYSTEMD_VM, install::DATABASE])?;
    images::build()?;
    images::build_postgres()?;
    let (emulator, system) = (Emulator::prepare(Some(KERNEL))?, vm::system(RELEASE, PACKAGES)?);
    sh::output(sh::command("sh", &["-ec", PREPARE, "sh"]).arg(&system))?;
    let mut lan = Lan::without_network()?;
    let mut machine = Machine::new(&mut lan, "server", 1, SIZE)?;
    sh::output(sh::command("mkfs.ext4", &["-q", "-F", "-d"]).arg(&system).arg(machine.disk(&lan)))?;
    let readme = lan.folder.join("readme.sh");
    std::fs::write(&readme, readme::script(&std::fs::read_to_string(sh::root().join("README.md"))?)?)?;
    // The machine has this machine's files in /host.
    let inside = |path: &Path| Result::Ok(format!("/host{}", path.canonicalize()?.display()));
    let files = [&sh::root().join(SCRIPT), new, old, &images::dir(), &readme].map(inside);
    let files = files.into_iter().collect::<Result<Vec<_>>>()?;
    let call = |machine: &Machine, function: &str| {
        let words = ["timeout", STEP_TIMEOUT_S, "bash"].into_iter().chain(files.iter().map(String::as_str));
        machine.ask(&words.chain([function]).collect::<Vec<_>>()).map(drop)
    };
    let boot = |machine: &mut Machine| {
        machine.turn_on(&lan, &emulator, "server:1")?.wait()?;
        call(machine, "await_systemd")
    };
    let result = step("boot", || boot(&mut machine)).and_then(|()| {
        story.iter().try_for_each(|name| match *name {
            REBOOT => step(name, || machine.shut_down().and_then(|()| boot(&mut machine))),
            _ => step(&name.replace('_', " "), || call(&machine, name)),
        })
    });
    if result.is_err() {
        if let Ok(journal) = machine.ask(&["timeout", "60", "journalctl", "--no-pager"]) {
            std::fs::write(lan.folder.join("journal.log"), journal)?;
        }
        lan.show_logs();
    }
    result
}
