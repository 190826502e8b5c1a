//! Installs and removes the packages with dpkg and rpm, on a copy of this machine's files.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::process::Command;

use rswarm_lab as lab;

/// Script that creates the copy below $1 and runs the script $2 in it. A fake systemctl only records its arguments.
const COPY: &str = r#"
set -e
mount -t tmpfs tmpfs "$1"
mkdir "$1/upper" "$1/work" "$1/root"
mount -t overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" overlay "$1/root"
cd "$1/root"
mount -t proc proc proc
mkdir -p packages
mount --bind "$3" packages
rm -f usr/bin/systemctl bin/systemctl usr/sbin/policy-rc.d
printf '#!/bin/sh\necho "$*" >> /asked\ncase "$*" in *is-enabled*) echo enabled ;; *is-active*) test ! -e /stopped ;; esac\n' \
    > usr/bin/systemctl
chmod 755 usr/bin/systemctl
ln -sf false usr/bin/systemd-detect-virt
mount -t tmpfs tmpfs run
mkdir -p run/systemd/system
chroot . /bin/bash -ec "$2"
"#;

/// Runs a script on a new copy of this machine's files and returns its output. The packages are in /packages.
fn on_a_copy(packages: &Path, script: &str) -> String {
    let place = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-c", COPY, "sh"]);
    let output = command.arg(place.path()).arg(script).arg(packages).output().unwrap();
    let (said, why) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{said}{why}");
    said.into_owned()
}

const DEB: &str = r#"
export DEBIAN_FRONTEND=noninteractive
asked() { echo "$1:"; grep -o 'start rswarm.*\|stop rswarm.*\|restart rswarm.*' /asked || true; : > /asked; }
: > /asked
dpkg -i /packages/*.deb > /dev/null
asked installed
rswarm --version | cut -d' ' -f1
. /usr/share/bash-completion/completions/rswarm
COMP_WORDS=(rswarm service sca) COMP_CWORD=2 COMP_TYPE=9
_clap_complete_rswarm rswarm sca service
echo "completed: ${COMPREPLY[*]}"
zcat /usr/share/man/man1/rswarm-service-scale.1.gz | grep -c '^\.SH'
page=$(rswarm uninstall 2>&1 | grep -o 'docs/[a-z/]*.md')
dpkg -L rswarm | grep -qx "/usr/share/doc/rswarm/$page" || echo "the package lacks $page"
dpkg -L rswarm | grep -qx /usr/share/doc/rswarm/README.md || echo "the package lacks the quick start"
echo 'log-level = "debug"' >> /etc/rswarm/config.toml
dpkg -i /packages/*.deb > /dev/null
asked again
dpkg -r rswarm > /dev/null
asked removed
ls /usr/bin/rswarm 2> /dev/null || true
tail -n 1 /etc/rswarm/config.toml
dpkg -P rswarm > /dev/null
ls /etc/rswarm 2> /dev/null || true
"#;

const RPM: &str = r#"
rpm -i --nodeps /packages/*.rpm
rswarm --version | cut -d' ' -f1
rpm -q --configfiles rswarm
grep -o 'enable rswarm.*\|start rswarm.*' /asked
: > /asked
rpm -e rswarm
grep 'stop rswarm' /asked
ls /usr/bin/rswarm 2> /dev/null || true
"#;

/// Upgrades from a stand-in for an old package, whose `rswarm info` prints the file /info if its daemon runs.
const JUMP: &str = r#"
mkdir -p /old/DEBIAN /old/usr/bin
printf 'Package: rswarm\nVersion: 0.7.0\nArchitecture: all\nMaintainer: test\nDescription: test\n' > /old/DEBIAN/control
printf '#!/bin/sh\ncat /info\n' > /old/usr/bin/rswarm
chmod -R 755 /old
dpkg-deb --build /old /old.deb > /dev/null
dpkg -i /old.deb > /dev/null
dpkg-deb --control /packages/*.deb /new
rpm -qp --queryformat '%{PREIN}' /packages/*.rpm > /new/pre
for info in '0.5.0\nSwarm: active\n Nodes: 3' '0.6.1\nSwarm: active' '0.5.0\nSwarm: locked' \
    '0.7.0\nSwarm: active\n Nodes: 2\n Feature Level: 6, until' '0.7.0\nSwarm: active\n Nodes: 2\n Feature Level: 7' \
    '0.10.0\nSwarm: active' '0.1.0\nSwarm: inactive' '0.5.0\nSwarm: active\n Nodes: 1'; do
    printf "Server Version: $info\n" > /info
    for script in preinst pre; do sh /new/$script 2> /dev/null && printf 'yes ' || printf 'no '; done
done
echo
printf 'Server Version: 0.5.0\nSwarm: active\n' > /info
dpkg -i /packages/*.deb 2>&1 | grep -o 'systemctl stop rswarm'
rswarm | head -n 1
rm /info; touch /stopped; : > /asked
dpkg -i /packages/*.deb 2>&1 | grep -o 'systemctl start rswarm'
grep 'start rswarm' /asked || rswarm --version | cut -d' ' -f1
"#;

#[test]
fn packages_are_installed_upgraded_and_removed_by_the_hosts_own_tools() {
    let out = tempfile::tempdir().unwrap();
    let program = lab::binary().unwrap();
    let made = Command::new(lab::built("xtask").unwrap().unwrap())
        // xtask finds the project through this variable, but cargo has set it to the lab's folder.
        .env_remove("CARGO_MANIFEST_DIR")
        .args(["package", "--level", "1", "--program"])
        .arg(&program)
        .arg("--out")
        .arg(out.path())
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    assert_eq!(std::fs::read_dir(out.path()).unwrap().count(), 5, "{}", String::from_utf8_lossy(&made.stdout));
    let checked = Command::new("sha256sum")
        .args(["--check", "SHA256SUMS"])
        .env("LC_ALL", "C")
        .current_dir(out.path())
        .output()
        .unwrap();
    let checked = String::from_utf8_lossy(&checked.stdout);
    assert_eq!(
        checked.lines().filter(|line| line.starts_with("rswarm") && line.ends_with(": OK")).count(),
        4,
        "{checked}"
    );
    assert_eq!(
        on_a_copy(out.path(), DEB).lines().collect::<Vec<_>>(),
        [
            "installed:",
            "start rswarm.service",
            "rswarm",
            "completed: scale",
            "5",
            "again:",
            "restart rswarm.service",
            "removed:",
            "stop rswarm.service rswarm-ports.service rswarm-shutdown.service",
            "log-level = \"debug\"",
        ]
    );
    assert_eq!(
        on_a_copy(out.path(), JUMP).lines().collect::<Vec<_>>(),
        [
            &("no ".repeat(8) + &"yes ".repeat(8)),
            "systemctl stop rswarm",
            "Server Version: 0.5.0",
            "systemctl start rswarm",
            "rswarm",
        ]
    );
    assert_eq!(
        on_a_copy(out.path(), RPM).lines().collect::<Vec<_>>(),
        [
            "rswarm",
            "/etc/rswarm/config.toml",
            "enable rswarm.service",
            "start rswarm.service",
            "stop rswarm.service rswarm-ports.service rswarm-shutdown.service"
        ]
    );
}
