//! The emulator, and the Debian kernel that it starts. Both are unpacked into separate folders.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::lan::{Lan, SUBNET_V4, SUBNET_V6};
use super::{kernel, near};
use crate::arch::Arch;
use crate::{Result, sh, unpacked};

const INIT: &str = include_str!("../../assets/vm/init.sh");
/// Script that sets up the machine. It runs from the host's files.
const BOOT: &str = "xtask/assets/vm/boot.sh";

/// Kernel modules that `init.sh` needs to access the host's files. All others are loaded from there.
const FIRST_MODULES: &[&str] = &["virtio_pci", "9pnet_virtio", "9p", "overlay"];

pub struct Emulator {
    /// Processor of the machines.
    pub arch: Arch,
    /// Static busybox for this processor.
    pub busybox: PathBuf,
    program: PathBuf,
    /// Folder with the emulator's packages, or `/` if they are installed.
    root: PathBuf,
    kernel: PathBuf,
    modules: PathBuf,
    initrd: PathBuf,
    /// The CPUs support hardware virtualisation.
    pub has_hardware: bool,
}

impl Emulator {
    /// Unpacks the emulator and the kernel for x86-64 if they are missing. `version` selects a kernel.
    pub fn prepare(version: Option<&str>) -> Result<Emulator> {
        Emulator::prepare_for(Arch::Amd64, version)
    }

    /// Like [`Emulator::prepare`], for machines with the processor `arch`.
    pub fn prepare_for(arch: Arch, version: Option<&str>) -> Result<Emulator> {
        if !Arch::Amd64.is_own() {
            return Err("virtual machines work only on x86-64".into());
        }
        let program = format!("qemu-system-{}", arch.machine());
        let (package, folder) = match arch {
            Arch::Amd64 => ("qemu-system-x86", "qemu"),
            Arch::Arm64 => ("qemu-system-arm", "qemu-arm"),
        };
        // On machines that use backports, the installed qemu-utils is often newer than the emulator and conflicts with
        // it.
        let missing = || unpacked::with_dependencies(package, "qemu-utils");
        let packages = if sh::has(&program) { Vec::new() } else { missing()? };
        let root = match packages.as_slice() {
            [] => PathBuf::from("/"),
            names => {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                unpacked::folder_by(folder, &names, &unpacked::Lists::default())?
            }
        };
        let kernel = kernel::folder(arch, version)?;
        // Debian 13 has its modules in /usr/lib, where the `depmod` of Debian 12 does not look.
        if !kernel.join("lib").exists() {
            std::os::unix::fs::symlink("usr/lib", kernel.join("lib"))?;
        }
        let version = only_entry(&kernel.join("lib/modules"))?;
        let modules = kernel.join("lib/modules").join(&version);
        let initrd = kernel.join("initrd");
        if !modules.join("modules.dep").exists() {
            sh::output(sh::command("depmod", &["--basedir"]).arg(&kernel).arg(&version))?;
        }
        let (busybox, near) = if arch.is_own() {
            (sh::find("busybox"), near::files()?)
        } else {
            let places = ["bin/busybox", "usr/bin/busybox"].map(|place| kernel.join(place));
            (places.into_iter().find(|place| place.is_file()), BTreeSet::new())
        };
        let busybox = busybox.ok_or("no busybox")?;
        write_initrd(&modules, &busybox, &near, &initrd)?;
        Ok(Emulator {
            arch,
            busybox,
            program: root.join("usr/bin").join(program),
            root,
            kernel: kernel.join(format!("boot/vmlinuz-{version}")),
            modules,
            initrd,
            has_hardware: arch.is_own() && has_hardware(),
        })
    }

    /// Adds the emulator and the options that are the same for all machines to a command.
    ///
    /// `counts_instructions` has the meaning of [`super::machine::Size::counts_instructions`].
    pub fn add_to(&self, command: &mut Command, counts_instructions: bool) {
        let share = self.root.join("usr/share");
        let libraries = self.root.join("usr/lib/x86_64-linux-gnu");
        if self.root != Path::new("/") {
            command.env(
                "LD_LIBRARY_PATH",
                format!("{}:{}", libraries.display(), self.root.join("lib/x86_64-linux-gnu").display()),
            );
        }
        command.arg(&self.program);
        for folder in ["qemu", "seabios"] {
            command.arg("-L").arg(share.join(folder));
        }
        let (board, emulated_cpu) = match self.arch {
            Arch::Amd64 => ("pc", "max,la57=off"),
            // This is the processor of a Raspberry Pi 4, which has none of the later instructions.
            Arch::Arm64 => ("virt", "cortex-a72"),
        };
        command.args(["-M", board, "-cpu", if self.has_hardware { "host" } else { emulated_cpu }]);
        command.args(match (self.has_hardware, counts_instructions) {
            (true, _) => &["-accel", "kvm"][..],
            (false, false) => &["-accel", "tcg,thread=multi"],
            // One instruction takes a nanosecond.
            (false, true) => &["-accel", "tcg,thread=single", "-icount", "shift=0"],
        });
        command.args(["-nodefaults", "-display", "none", "-no-reboot", "-device", "virtio-rng-pci"]);
        command.args(["-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"]);
        command.arg("-kernel").arg(&self.kernel).arg("-initrd").arg(&self.initrd);
    }

    /// Returns the kernel's command line. The kernel passes words that it does not know to `init.sh` as environment
    /// variables.
    pub fn kernel_words(&self, name: &str, number: u8, hosts: &str, lan: &Lan) -> String {
        let (boot, modules) = (sh::root().join(BOOT), &self.modules);
        // If all processes use the same addresses, the emulator translates each program only once. `tsc=reliable` makes
        // the kernel read the time without a device.
        let speed = if self.has_hardware { "" } else { "norandmaps tsc=reliable " };
        let words = match self.arch {
            Arch::Amd64 => "console=ttyS0",
            Arch::Arm64 => "console=ttyAMA0 vm_is_foreign=1",
        };
        format!(
            "{speed}{words} loglevel=4 panic=-1 mitigations=off vm_name={name} vm_number={number} vm_hosts={hosts} \
             vm_v4={SUBNET_V4} vm_v6={SUBNET_V6} vm_boot={} vm_agent={} vm_modules={} vm_daemon={}",
            boot.display(),
            lan.agent_for(self.arch).display(),
            modules.display(),
            lan.daemon_for(self.arch).display()
        )
    }
}

/// Returns whether KVM works with hardware virtualisation from Intel or AMD.
///
/// Some clouds offer a KVM without it (PVM), which runs only specially built kernels. Debian's kernels do not start
/// there and print nothing.
fn has_hardware() -> bool {
    let has_driver = ["kvm_intel", "kvm_amd"].iter().any(|name| Path::new("/sys/module").join(name).exists());
    has_driver && File::options().read(true).write(true).open("/dev/kvm").is_ok()
}

fn only_entry(folder: &Path) -> Result<String> {
    let entry = std::fs::read_dir(folder)?.next().ok_or_else(|| format!("{} is empty", folder.display()))??;
    Ok(entry.file_name().to_string_lossy().into_owned())
}

/// Writes the initial RAM disk: busybox, the first script, the modules that it needs, and copies of the host's `files`.
fn write_initrd(modules: &Path, busybox: &Path, files: &BTreeSet<PathBuf>, initrd: &Path) -> Result<()> {
    let dependencies = std::fs::read_to_string(modules.join("modules.dep"))?;
    let mut archive = Cpio::default();
    let mut order = String::new();
    archive.folder("bin");
    archive.folder("modules");
    archive.file("bin/busybox", &std::fs::read(busybox)?);
    archive.file("init", INIT.as_bytes());
    let built_in = std::fs::read_to_string(modules.join("modules.builtin"))?;
    let is_module = |name: &&str| !built_in.lines().any(|path| path.ends_with(&format!("/{name}.ko")));
    for path in load_order(&dependencies, &FIRST_MODULES.iter().copied().filter(is_module).collect::<Vec<_>>())? {
        let name = path.rsplit('/').next().unwrap_or(path).trim_end_matches(".xz");
        // With `--force`, xz copies files that are not compressed.
        let module = sh::command("xz", &["--decompress", "--stdout", "--force"]).arg(modules.join(path)).output()?;
        if !module.status.success() {
            return Err(format!("cannot unpack the kernel module {path}").into());
        }
        archive.file(&format!("modules/{name}"), &module.stdout);
        order.push_str(name);
        order.push('\n');
    }
    archive.file("modules/order", order.as_bytes());
    // Folders come before their content.
    let folders: BTreeSet<&Path> = files.iter().flat_map(|file| file.ancestors().skip(1)).collect();
    let name = |path: &Path| format!("upper{}", path.display());
    folders.iter().for_each(|folder| archive.folder(name(folder).trim_end_matches('/')));
    for file in files {
        archive.file(&name(file), &std::fs::read(file)?);
    }
    std::fs::write(initrd, archive.finish())?;
    Ok(())
}

/// Returns the files of these modules and their dependencies, in the order in which they must be loaded.
fn load_order<'a>(dependencies: &'a str, names: &[&str]) -> Result<Vec<&'a str>> {
    let mut order = Vec::new();
    for name in names {
        let ending = format!("/{name}.ko");
        let mut lines = dependencies.lines().filter_map(|line| line.split_once(':'));
        let (path, needs) = lines
            .find(|(path, _)| path.trim_end_matches(".xz").ends_with(&ending))
            .ok_or_else(|| format!("the kernel has no module {name}"))?;
        // modules.dep lists direct dependencies first.
        for path in needs.split_whitespace().rev().chain([path]) {
            if !order.contains(&path) {
                order.push(path);
            }
        }
    }
    Ok(order)
}

/// Archive in the format of the kernel's initial RAM disk (Documentation/driver-api/early-userspace/buffer-format.rst).
#[derive(Default)]
struct Cpio {
    bytes: Vec<u8>,
    count: u32,
}

impl Cpio {
    fn folder(&mut self, path: &str) {
        self.add(path, 0o040_755, &[]);
    }

    fn file(&mut self, path: &str, content: &[u8]) {
        self.add(path, 0o100_755, content);
    }

    fn finish(mut self) -> Vec<u8> {
        self.add("TRAILER!!!", 0, &[]);
        self.bytes
    }

    fn add(&mut self, path: &str, mode: u32, content: &[u8]) {
        self.count += 1;
        let (owner, group, links, time, device) = (0, 0, 1, 0, 0);
        let head = [self.count, mode, owner, group, links, time];
        let size = [content.len(), device, device, device, device, path.len() + 1, 0];
        self.bytes.extend(b"070701");
        for number in head {
            self.bytes.extend(format!("{number:08x}").into_bytes());
        }
        for number in size {
            self.bytes.extend(format!("{number:08x}").into_bytes());
        }
        self.bytes.extend(path.as_bytes());
        self.bytes.push(0);
        self.pad();
        self.bytes.extend(content);
        self.pad();
    }

    fn pad(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_listed_once_and_after_their_dependencies() {
        let dependencies = "kernel/a/9p.ko: kernel/a/9pnet.ko kernel/a/fscache.ko kernel/a/netfs.ko\n\
                            kernel/a/9pnet.ko:\n\
                            kernel/a/9pnet_virtio.ko: kernel/a/9pnet.ko\n";
        let wanted = ["9pnet", "9pnet_virtio", "netfs", "fscache", "9p"].map(|name| format!("kernel/a/{name}.ko"));
        assert_eq!(load_order(dependencies, &["9pnet_virtio", "9p"]).unwrap(), wanted);
        assert!(load_order(dependencies, &["9", "p"]).is_err());
    }

    #[test]
    fn the_archive_is_aligned_and_says_its_sizes() {
        let mut archive = Cpio::default();
        archive.file("init", b"hello");
        let bytes = archive.finish();
        assert_eq!(&bytes[..14], b"07070100000001");
        assert_eq!(&bytes[54..62], b"00000005");
        assert_eq!(&bytes[94..102], b"00000005");
        assert_eq!(&bytes[110..124], b"init\0\0hello\0\0\0");
        assert_eq!(bytes.len() % 4, 0);
    }
}
