//! Runs tests in isolated namespaces.

use std::process::{Command, Output};

const INSIDE: &str = "OVERLAY_TEST_INSIDE";

/// Factor for all timeouts, from `RSWARM_TEST_PATIENCE`. Emulated machines need more time.
pub fn patience() -> u32 {
    std::env::var("RSWARM_TEST_PATIENCE").ok().and_then(|times| times.parse().ok()).unwrap_or(1)
}

/// Runs `body` in a new process with its own network, mount and PID namespaces, which are removed at the end. The
/// bridge `lan` connects the hosts of the test. Programs that the test puts into `/run/bin` hide those of the machine.
pub fn alone(test: &str, body: impl FnOnce()) {
    alone_for(120, test, body);
}

/// Like [`alone`], with a timeout in seconds.
pub fn alone_for(seconds: u32, test: &str, body: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        set_up();
        body();
        return;
    }
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    // If `test` was not the name of this test, the new process would run no test at all and always succeed.
    let thread = std::thread::current();
    assert!(thread.name().is_none_or(|name| name == test || name == "main"), "{thread:?} calls itself {test}");
    let exe = std::env::current_exe().unwrap();
    let status = Command::new("unshare")
        .args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "timeout"])
        .arg((seconds * patience()).to_string())
        .arg(exe)
        .args([test, "--exact", "--nocapture", "--test-threads=1"])
        .env(INSIDE, "1")
        .env("PATH", format!("/run/bin:{}", std::env::var("PATH").unwrap()))
        .status()
        .unwrap();
    assert!(status.success(), "{test} failed inside: {status}");
}

/// Prepares the namespaces. The benchmark also uses this function.
pub fn set_up() {
    // Check this first, because the following commands would break the network of the real machine.
    assert_eq!(sh("ip -o link | wc -l").trim(), "1", "not in a fresh network namespace");
    sh("mount -t tmpfs tmpfs /run && mkdir -p /run/netns && ip link set lo up");
    sh("ip link add lan type bridge && ip addr add 10.99.0.254/24 dev lan && ip link set lan up");
    sh("ip -6 addr add fd99::fe/64 dev lan nodad");
    for table in ["arptables", "iptables", "ip6tables"] {
        let _ = std::fs::write(format!("/proc/sys/net/bridge/bridge-nf-call-{table}"), "0");
    }
}

/// Runs a shell command in the namespace of `lan` and returns its output. Panics if the command fails.
pub fn sh(command: &str) -> String {
    checked(command, Command::new("sh").args(["-c", command]).output().unwrap())
}

/// Returns the output of a command. Panics if the command failed.
pub fn checked(command: &str, output: Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command}: {}\n{text}{errors}", output.status);
    text
}
