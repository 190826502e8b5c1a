//! Counts the allocations and system calls of running processes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rswarm_lab::Host;

/// Calls whose number depends on the scheduler or the clock source, and the debug build's checks of descriptors.
const UNSTEADY: &str = "trace=!futex,/epoll,sched_yield,clock_gettime,restart_syscall,madvise,mprotect,brk,fcntl";

/// Makes all later processes of a host count their allocations. The edge has no environment, so `LD_PRELOAD` would not
/// reach it; the host gets its own copy of `/etc` instead.
pub fn count_allocations(host: &Host) {
    let script = r#"cc -O2 -shared -fPIC -o /run/lab/count.so "$0"; cp -a /etc /run/lab/etc
        echo /run/lab/count.so > /run/lab/etc/ld.so.preload; mount -n --bind /run/lab/etc /etc"#;
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/netns_tools/count.c");
    host.exec(&["sh", "-ec", script, source]).unwrap().text().unwrap();
}

/// Returns the number of allocations that a process makes during `work`, and their bytes.
pub fn allocations(pid: u32, work: &dyn Fn()) -> [u64; 2] {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let line = maps.lines().find(|line| line.contains("memfd:allocations")).expect("the process counts");
    let address = u64::from_str_radix(line.split('-').next().unwrap(), 16).unwrap();
    let memory = File::open(format!("/proc/{pid}/mem")).unwrap();
    let read = |offset| {
        let mut bytes = [0; 8];
        memory.read_exact_at(&mut bytes, address + offset).unwrap();
        u64::from_ne_bytes(bytes)
    };
    let before = [read(0), read(8)];
    work();
    [read(0) - before[0], read(8) - before[1]]
}

/// Returns the number of system calls that a process and its new children make during `work`.
pub fn calls(pid: u32, work: &dyn Fn()) -> u64 {
    let summary = tempfile::NamedTempFile::new().unwrap();
    let mut tracer = strace(summary.path()).args(["-p", &pid.to_string()]).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = String::new();
    BufReader::new(tracer.stderr.as_mut().unwrap()).read_line(&mut said).unwrap();
    assert!(said.contains("attached"), "{said}");
    work();
    kill(Pid::from_raw(tracer.id().cast_signed()), Signal::SIGINT).unwrap();
    tracer.wait_with_output().unwrap();
    total(summary.path())
}

/// Returns a command that counts system calls into a file.
pub fn strace(summary: &Path) -> Command {
    let mut command = Command::new("strace");
    command.args(["-f", "-c", "-U", "calls,name", "-e", UNSTEADY, "-o"]).arg(summary);
    command
}

/// Reads the file of [`strace`].
pub fn total(summary: &Path) -> u64 {
    let table = fs::read_to_string(summary).unwrap();
    table.lines().find_map(|line| line.strip_suffix("total")?.trim().parse().ok()).expect(&table)
}

/// Returns the private memory of a process in kB.
pub fn private_kb(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok()).unwrap()
}
