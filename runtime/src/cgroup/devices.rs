//! Limits the devices that a cgroup can use: with a list in version 1, and with an eBPF program in version 2.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Deserialize;

use super::{Hierarchies, below};
use crate::{device, sys};

/// A rule in `config.json`. A missing value means "any".
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct DeviceRule {
    allow: bool,
    /// `b`, `c`, or `a` for both.
    #[serde(rename = "type")]
    kind: Option<char>,
    major: Option<u32>,
    minor: Option<u32>,
    /// Any of `r`, `w` and `m`.
    access: String,
}

/// One instruction of an eBPF program.
type Instruction = [u8; 8];

impl Hierarchies {
    /// Forbids all devices except those that `rules` allow and those that every container needs.
    pub fn limit_devices(&self, cgroup: &str, rules: &[DeviceRule]) -> io::Result<()> {
        let Some(allowed) = allowed(rules) else { return Ok(()) };
        match (self.v1_with("devices"), &self.v2) {
            (Some(point), _) => write_list(&below(point, cgroup), &allowed),
            // A host in a user namespace cannot load programs. It also cannot create devices or use those of images.
            (None, Some(point)) => attach(&below(point, cgroup), &program(&allowed))
                .or_else(|error| if is_in_user_namespace() { Ok(()) } else { Err(error) }),
            (None, None) => Err(io::Error::other("this host has no cgroup controller for devices")),
        }
    }
}

/// Returns everything that a container may do, or `None` if it may use all devices.
fn allowed(rules: &[DeviceRule]) -> Option<Vec<DeviceRule>> {
    let rule = |kind, major, minor, access: &str| DeviceRule {
        allow: true,
        kind: Some(kind),
        major,
        minor,
        access: access.to_owned(),
    };
    let mut all: Vec<DeviceRule> = rules.iter().filter(|rule| rule.allow).cloned().collect();
    // Version 1 ignores the numbers and the permissions of such a rule.
    if all.iter().any(|rule| matches!(rule.kind, None | Some('a'))) {
        return None;
    }
    all.extend(device::STANDARD.map(|(_, major, minor)| rule('c', Some(major), Some(minor), "rwm")));
    // Creating a device is harmless, because it cannot be opened.
    all.extend(['c', 'b'].map(|kind| rule(kind, None, None, "m")));
    // The console, the terminals, `ptmx` and `net/tun`.
    let others = [(5, Some(1)), (136, None), (5, Some(2)), (10, Some(200))];
    all.extend(others.map(|(major, minor)| rule('c', Some(major), minor, "rwm")));
    Some(all)
}

fn write_list(folder: &Path, allowed: &[DeviceRule]) -> io::Result<()> {
    fs::write(folder.join("devices.deny"), "a")?;
    let mut list = File::create(folder.join("devices.allow"))?;
    let text = |number: Option<u32>| number.map_or_else(|| "*".to_owned(), |number| number.to_string());
    for rule in allowed {
        let line = format!("{} {}:{} {}\n", rule.kind.unwrap_or('a'), text(rule.major), text(rule.minor), rule.access);
        list.write_all(line.as_bytes()).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", line.trim_end())))?;
    }
    Ok(())
}

/// Compiles a program that returns 1 if a rule allows the request in `struct bpf_cgroup_dev_ctx`, and 0 otherwise.
fn program(allowed: &[DeviceRule]) -> Vec<Instruction> {
    const LOAD: u8 = 0x61;
    const AND: u8 = 0x54;
    const SHIFT_RIGHT: u8 = 0x74;
    const SET: u8 = 0xb4;
    const COPY: u8 = 0xbc;
    const SKIP_IF_DIFFERENT: u8 = 0x56;
    const EXIT: u8 = 0x95;
    // Registers.
    const RESULT: u8 = 0;
    const REQUEST: u8 = 1;
    const KIND: u8 = 2;
    const ACCESS: u8 = 3;
    const MAJOR: u8 = 4;
    const MINOR: u8 = 5;
    let step = |code: u8, to: u8, from: u8, offset: u8, number: u32| {
        let [a, b, c, d] = number.to_le_bytes();
        [code, to | (from << 4), offset, 0, a, b, c, d]
    };
    let mut all = vec![
        step(LOAD, KIND, REQUEST, 0, 0),
        step(AND, KIND, 0, 0, 0xffff),
        step(LOAD, ACCESS, REQUEST, 0, 0),
        step(SHIFT_RIGHT, ACCESS, 0, 0, 16),
        step(LOAD, MAJOR, REQUEST, 4, 0),
        step(LOAD, MINOR, REQUEST, 8, 0),
    ];
    for rule in allowed {
        // Rules for the same device add up, as in version 1.
        let same = |other: &&DeviceRule| (other.kind, other.major, other.minor) == (rule.kind, rule.major, rule.minor);
        let has = |letter: char| allowed.iter().filter(same).any(|other| other.access.contains(letter));
        let forbidden = u32::from(!has('m')) | (u32::from(!has('r')) << 1) | (u32::from(!has('w')) << 2);
        all.extend([step(COPY, RESULT, ACCESS, 0, 0), step(AND, RESULT, 0, 0, forbidden)]);
        let kind = if rule.kind == Some('b') { 1 } else { 2 };
        let checks = [(KIND, Some(kind)), (MAJOR, rule.major), (MINOR, rule.minor), (RESULT, Some(0))];
        // A check that fails skips the remaining checks and the two instructions that allow the request.
        let mut left = checks.iter().map(|(_, wanted)| u8::from(wanted.is_some())).sum::<u8>() + 2;
        for (register, wanted) in checks {
            let Some(wanted) = wanted else { continue };
            left -= 1;
            all.push(step(SKIP_IF_DIFFERENT, register, 0, left, wanted));
        }
        all.extend([step(SET, RESULT, 0, 0, 1), step(EXIT, 0, 0, 0, 0)]);
    }
    all.extend([step(SET, RESULT, 0, 0, 0), step(EXIT, 0, 0, 0, 0)]);
    all
}

fn attach(folder: &Path, program: &[Instruction]) -> io::Result<()> {
    // Before Linux 5.11, the programs of all containers count as locked memory of root.
    let limit = getrlimit(Resource::Memlock);
    let is_raised = setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None }).is_ok();
    let attached = File::open(folder).and_then(|folder| sys::filter_devices(folder.as_fd(), program));
    if is_raised {
        setrlimit(Resource::Memlock, limit)?;
    }
    attached.map_err(|e| io::Error::new(e.kind(), format!("the kernel refuses the filter (CONFIG_CGROUP_BPF): {e}")))
}

fn is_in_user_namespace() -> bool {
    fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn rules(texts: &[&str]) -> Vec<DeviceRule> {
        texts.iter().map(|text| serde_json::from_value(device::rule(text).unwrap()).unwrap()).collect()
    }

    #[test]
    fn version_1_gets_a_list_unless_all_devices_are_allowed() {
        let root = tempfile::tempdir().unwrap();
        let hierarchies = Hierarchies { v1: vec![("devices".into(), root.path().to_owned())], v2: None };
        hierarchies.limit_devices("/", &rules(&["a *:* rwm"])).unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        hierarchies.limit_devices("/", &rules(&["b 7:* r"])).unwrap();
        let text = |name: &str| fs::read_to_string(root.path().join(name)).unwrap();
        assert_eq!(text("devices.deny"), "a");
        assert!(text("devices.allow").starts_with("b 7:* r\nc 1:3 rwm\n"));
        assert!(Hierarchies::default().limit_devices("/", &[]).is_err());
    }

    #[test]
    fn version_2_opens_only_the_devices_that_rules_allow() {
        let unified = Hierarchies { v1: Vec::new(), ..Hierarchies::of_this_machine().unwrap() };
        let cgroup = format!("/rswarm-test-devices-{}", std::process::id());
        let folder = below(unified.v2.as_ref().expect("cgroup v2 is not mounted"), &cgroup);
        // These numbers are reserved for local use. Without a driver, a permitted open fails with another error.
        let nodes = tempfile::tempdir_in("/dev").unwrap();
        let is_permitted = |texts: &[&str], open: &str| {
            fs::create_dir(&folder).unwrap();
            unified.limit_devices(&cgroup, &rules(texts)).unwrap();
            let line = format!("echo 0 > {}/cgroup.procs && mknod n c 60 5 && true {open} n; rm n", folder.display());
            let mut shell = Command::new("sh");
            let output = shell.args(["-c", &line]).current_dir(nodes.path()).env("LC_ALL", "C").output().unwrap();
            fs::remove_dir(&folder).unwrap();
            assert!(output.status.success(), "{output:?}");
            !String::from_utf8_lossy(&output.stderr).contains("not permitted")
        };
        for (texts, open, expected) in [
            (&[][..], "<", false),
            (&["c 60:5 r"], "<", true),
            (&["c 60:5 r"], ">", false),
            (&["c 60:* w"], ">", true),
            (&["c 60:5 r", "c 60:5 w"], "<>", true),
            (&["b 60:5 rw", "c 60:6 rw", "c 61:5 rw"], "<", false),
        ] {
            assert_eq!(is_permitted(texts, open), expected, "{texts:?} {open}");
        }
    }
}
