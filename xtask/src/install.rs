//! Packages that the tests and the demo need. Each name must exist in Debian 12, Debian 13 and Ubuntu 24.04; a program of
//! a certain version comes from [`crate::unpacked`] instead.

use std::path::Path;

use crate::arch::Arch;
use crate::{Result, sh};

/// Debian package, with a program or file that shows whether it is installed.
pub struct Package {
    pub name: &'static str,
    program: &'static str,
}

const fn package(name: &'static str, program: &'static str) -> Package {
    Package { name, program }
}

/// Containers in the tests are built from this package. They contain no libraries, so the dynamically linked package
/// `busybox` does not work.
const BUSYBOX: Package = package("busybox-static", "/var/lib/dpkg/info/busybox-static.list");

/// Installs the programs that Debian 12 lacks from the Python Package Index.
pub const PIP: Package = package("python3-pip", "pip3");

/// Keys that sign Debian's package lists. Ubuntu's package may lack those of Debian 13, but Debian 12's sign its lists too.
pub const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
pub const KEYRING: Package = package("debian-archive-keyring", KEYS);

/// Packages for the demo and the lab.
pub const DEMO: &[Package] = &[
    package("curl", "curl"),
    package("docker-registry", "docker-registry"),
    package("iproute2", "ip"),
    package("nftables", "nft"),
    package("procps", "ps"),
    package("util-linux", "nsenter"),
    package("xz-utils", "xz"),
    package("zstd", "zstd"),
];

/// Packages for the tests with whole clusters that `cargo xtask test` runs by default.
pub const MAIN_TESTS: &[Package] = &[
    BUSYBOX,
    package("curl", "curl"),
    package("iproute2", "ip"),
    package("nftables", "nft"),
    package("procps", "ps"),
    package("tcpdump", "tcpdump"),
    package("util-linux", "nsenter"),
];

/// Packages for the tests that any user can run.
pub const TESTS: &[Package] = &[
    package("apache2-utils", "htpasswd"),
    package("curl", "curl"),
    package("docker-registry", "docker-registry"),
    package("git", "git"),
    package("procps", "ps"),
    package("tar", "tar"),
    package("xz-utils", "xz"),
];

/// Additional packages for the tests that need the rights for namespaces.
pub const HOST_TESTS: &[Package] = &[
    package("apparmor", "apparmor_parser"),
    package("bind9-dnsutils", "dig"),
    package("btrfs-progs", "mkfs.btrfs"),
    BUSYBOX,
    package("conntrack", "conntrack"),
    package("dbus-daemon", "dbus-daemon"),
    package("e2fsprogs", "mkfs.ext4"),
    package("ethtool", "ethtool"),
    package("git", "git"),
    package("iptables", "iptables-legacy"),
    package("iputils-ping", "ping"),
    package("jq", "jq"),
    package("knot", "knotd"),
    package("libwrap0", "/usr/share/doc/libwrap0/copyright"),
    package("openssh-client", "ssh-keygen"),
    package("openssl", "openssl"),
    package("pebble", "pebble"),
    package("prometheus", "prometheus"),
    package("python3-docker", "/var/lib/dpkg/info/python3-docker.list"),
    PIP,
    package("python3-websocket", "/var/lib/dpkg/info/python3-websocket.list"),
    package("rpm", "rpmbuild"),
    package("runc", "runc"),
    package("strace", "strace"),
    package("sudo", "sudo"),
    package("tcpdump", "tcpdump"),
    package("xfsprogs", "mkfs.xfs"),
];

/// Packages that the unpacked dockerd needs.
pub const FOR_DOCKER: &[Package] =
    &[package("dmsetup", "dmsetup"), package("iptables", "iptables"), package("runc", "runc")];

/// Browser for the tests of the dashboard. Only Debian has this package.
pub const BROWSER: &[Package] = &[package("chromium", "chromium")];

/// Fonts for the browser.
pub const FONTS: &[Package] = &[
    package("fontconfig-config", "/etc/fonts/fonts.conf"),
    package("fonts-dejavu-core", "/var/lib/dpkg/info/fonts-dejavu-core.list"),
];

/// Packages for any virtual machine. The emulator and the kernel are only unpacked, not installed.
pub const MACHINE: &[Package] = &[
    BUSYBOX,
    package("e2fsprogs", "mkfs.ext4"),
    package("iproute2", "ip"),
    package("kmod", "modprobe"),
    package("xz-utils", "xz"),
];

/// Additional packages for the tests with virtual machines.
pub const VM: &[Package] = &[package("wireguard-tools", "wg")];

/// Additional packages for virtual machines with systemd.
pub const SYSTEMD_VM: &[Package] =
    &[package("binutils", "strip"), package("mmdebstrap", "mmdebstrap"), package("openssh-client", "ssh")];

/// Additional packages for the benchmark.
pub const BENCH: &[Package] = &[BUSYBOX, package("nghttp2-client", "h2load"), package("strace", "strace")];

/// Additional packages for `cargo xtask prove`.
pub const PROVE: &[Package] =
    &[BUSYBOX, package("e2fsprogs", "mkfs.ext4"), package("strace", "strace"), package("xfsprogs", "xfs_io")];

/// Package that brings the libraries for the unpacked clients of PostgreSQL.
pub const DATABASE: &[Package] = &[package("postgresql-client", "/usr/bin/psql")];

/// Additional packages for the test of `examples/production`.
pub const EXAMPLE: &[Package] =
    &[package("apt-utils", "apt-ftparchive"), package("mmdebstrap", "mmdebstrap"), package("socat", "socat")];

/// Packages that download and unpack a program from conda-forge.
pub const CONDA: &[Package] = &[package("curl", "curl"), package("python3", "python3"), package("zstd", "zstd")];

/// Additional packages for the benchmark of volumes.
pub const VOLUME_BENCH: &[Package] = &[package("btrfs-progs", "mkfs.btrfs"), package("time", "/usr/bin/time")];

/// Programs that the benchmark compares rswarm with, unless it finds newer ones.
pub const PEERS: &[Package] =
    &[package("crun", "crun"), package("openssl", "openssl"), package("rsync", "rsync"), package("runc", "runc")];

/// Packages for building rswarm's own packages.
pub const PACKAGING: &[Package] =
    &[package("binutils", "strip"), package("dpkg", "dpkg-deb"), package("rpm", "rpmbuild")];

/// Returns the packages that compile, link and strip programs for another processor.
pub fn cross_compiler(arch: Arch) -> &'static [Package] {
    const AMD64: &[Package] = &[
        package("gcc-x86-64-linux-gnu", "x86_64-linux-gnu-gcc"),
        package("libc6-dev-amd64-cross", "/usr/x86_64-linux-gnu/lib/libc.a"),
    ];
    const ARM64: &[Package] = &[
        package("gcc-aarch64-linux-gnu", "aarch64-linux-gnu-gcc"),
        package("libc6-dev-arm64-cross", "/usr/aarch64-linux-gnu/lib/libc.a"),
    ];
    match arch {
        Arch::Amd64 => AMD64,
        Arch::Arm64 => ARM64,
    }
}

/// The distribution's MkDocs. Another one in `PATH` would not find the distribution's Python modules.
pub const MKDOCS: &str = "/usr/bin/mkdocs";

/// Packages for the manual's site.
pub const DOCS: &[Package] = &[
    package("mkdocs", MKDOCS),
    package("python3-markdown-it", "/var/lib/dpkg/info/python3-markdown-it.list"),
    package("python3-pygments", "/usr/bin/pygmentize"),
];

/// Packages for publishing a release.
pub const PUBLISHING: &[Package] = &[package("curl", "curl")];

/// Packages for the fuzzer.
pub const FUZZ: &[Package] = &[package("g++", "g++")];

/// Linker for static arm64 programs.
pub const LLD: &[Package] = &[package("lld", "ld.lld")];

/// Emulator for single programs of another processor.
pub const EMULATOR: &[Package] = &[package("qemu-user", "qemu-aarch64")];

/// Packages for the checks of `vagrant/`, which need Debian 12.
pub const VAGRANT: &[Package] = &[
    package("python3", "python3"),
    package("rubocop", "rubocop"),
    package("shellcheck", "shellcheck"),
    package("vagrant", "vagrant"),
    package("vagrant-libvirt", "/var/lib/dpkg/info/vagrant-libvirt.list"),
];

/// Services in these packages. They must not start automatically at the next boot.
const SERVICES: &[(&str, &[&str])] =
    &[("docker-registry", &["docker-registry"]), ("knot", &["knot"]), ("prometheus", &["prometheus"])];

/// Returns the names of the packages that are not installed.
pub fn missing(packages: &[&[Package]]) -> Vec<&'static str> {
    let mut missing: Vec<&str> =
        packages.iter().flat_map(|list| list.iter()).filter(|p| !sh::has(p.program)).map(|p| p.name).collect();
    missing.sort_unstable();
    missing.dedup();
    missing
}

/// Installs missing packages without starting their services.
///
/// # Errors
/// Returns an error if a package is missing and the process does not run as root, or if apt fails.
pub fn ensure(packages: &[&[Package]]) -> Result<()> {
    let missing = missing(packages);
    if missing.is_empty() {
        // Dropping the guard removes the file of an interrupted run.
        drop(NoServices { is_ours: is_policy_ours() });
        return Ok(());
    }
    let names = missing.join(" ");
    if !sh::is_root() {
        return Err(format!("missing: {names}\n       as root: apt-get install -y {names}").into());
    }
    if !sh::has("apt-get") {
        return Err(
            format!("missing: {names}\n       install them yourself, because this machine has no apt-get").into()
        );
    }
    let _no_services = NoServices::begin()?;
    if sh::run(&mut apt(&missing)).is_err() {
        // The package lists may be older than the mirror, so update them and retry.
        sh::run(&mut sh::command("apt-get", &["-o", LOCK, "update", "-qq"]))?;
        sh::run(&mut apt(&missing))?;
    }
    if sh::has("systemctl") {
        for (_, services) in SERVICES.iter().filter(|(name, _)| missing.contains(name)) {
            sh::run(sh::command("systemctl", &["disable", "--quiet"]).args(*services))?;
        }
    }
    Ok(())
}

/// Wait for up to 300 seconds if another apt process is running.
const LOCK: &str = "DPkg::Lock::Timeout=300";

fn apt(names: &[&str]) -> std::process::Command {
    let mut command = sh::command("apt-get", &["-o", LOCK, "install", "-y", "-qq", "--no-install-recommends"]);
    command.args(names).env("DEBIAN_FRONTEND", "noninteractive");
    // Ubuntu would restart the machine's services after the installation.
    command.env("NEEDRESTART_SUSPEND", "1");
    command
}

/// Prevents new packages from starting their services, until dropped (Debian's policy-rc.d).
struct NoServices {
    is_ours: bool,
}

const POLICY: &str = "/usr/sbin/policy-rc.d";
/// The comment tells the file of an interrupted run from the user's own policy.
const POLICY_TEXT: &str =
    "#!/bin/sh\n# Written by rswarm's xtask while it installs packages. Remove it afterwards.\nexit 101\n";

fn is_policy_ours() -> bool {
    std::fs::read_to_string(POLICY).is_ok_and(|text| text == POLICY_TEXT)
}

impl NoServices {
    fn begin() -> Result<NoServices> {
        use std::os::unix::fs::PermissionsExt as _;
        if Path::new(POLICY).exists() && !is_policy_ours() {
            return Ok(NoServices { is_ours: false });
        }
        let guard = NoServices { is_ours: true };
        std::fs::write(POLICY, POLICY_TEXT).map_err(|e| format!("cannot write {POLICY}: {e}"))?;
        std::fs::set_permissions(POLICY, std::fs::Permissions::from_mode(0o755))?;
        Ok(guard)
    }
}

impl Drop for NoServices {
    fn drop(&mut self) {
        if self.is_ours
            && let Err(error) = std::fs::remove_file(POLICY)
        {
            eprintln!("warning: cannot remove {POLICY}: {error}");
        }
    }
}
