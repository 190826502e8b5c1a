//! The system call filter of containers, in the two formats that the backends need.
//!
//! The profile (`seccomp.profile`) is Docker's. It covers both the machine's native programs and its 32-bit programs.
//! Conditions check the capabilities that the container was *given*, not the larger set that the shim has while it
//! installs the filter.

pub(crate) mod custom;
mod program;

use serde_json::{Value, json};

pub(crate) use program::Program;

const PROFILE: &str = include_str!("seccomp.profile");
const EPERM: u32 = 1;
const ENOSYS: u32 = 38;
/// System call that fails with ENOSYS in containers without SYS_ADMIN, as if the kernel did not have it. C libraries
/// then use `clone`, whose flags a filter can check.
const HIDDEN: &str = "clone3";

/// System call numbers of one architecture. Each machine has two sets, because it also runs 32-bit programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Abi {
    /// The kernel's `AUDIT_ARCH_…` value.
    audit: u32,
    /// Column of the numbers in the profile.
    column: usize,
}

#[cfg(target_arch = "x86_64")]
const ABIS: [Abi; 2] = [Abi { audit: 0xc000_003e, column: 0 }, Abi { audit: 0x4000_0003, column: 1 }];
/// Names of these architectures in libseccomp, and of X32, which x86_64 also supports.
#[cfg(target_arch = "x86_64")]
const OCI_ABIS: [&str; 3] = ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"];
#[cfg(target_arch = "aarch64")]
const ABIS: [Abi; 2] = [Abi { audit: 0xc000_00b7, column: 2 }, Abi { audit: 0x4000_0028, column: 3 }];
/// Names of these architectures in libseccomp.
#[cfg(target_arch = "aarch64")]
const OCI_ABIS: [&str; 2] = ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"];

/// A condition for the first argument of a call. `is_allowed_among` tells whether the listed values are the allowed or
/// the forbidden ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Look {
    mask: u32,
    values: &'static [u32],
    is_allowed_among: bool,
}

/// Allows no `CLONE_NEW…` flag except `CLONE_NEWTIME`.
const CLONE: Look = Look { mask: 0x7e02_0000, values: &[0], is_allowed_among: true };
/// Forbids the address families for kernel crypto and hypervisor sockets, which containers do not need.
const SOCKET: Look = Look { mask: u32::MAX, values: &[38, 40], is_allowed_among: false };
/// Limit of the numbers of address families. Linux 6.17 uses those below 46.
const ADDRESS_FAMILIES_MAX: u32 = 64;
/// Allows only personalities that change the reported machine or kernel version. The last value only queries the
/// personality.
const PERSONALITY: Look =
    Look { mask: u32::MAX, values: &[0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff], is_allowed_among: true };

/// Whether a container may use a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Allowed,
    Looked(Look),
    /// Like `Looked(SOCKET)`, and sockets for the audit log fail as if the kernel had no such log. `sshd`, `login` and
    /// `sudo` then skip the log. If they may only not write to it, `sshd` ends each session that has a terminal.
    SocketWithoutAudit,
    /// The call fails as if this kernel did not have it.
    Hidden,
    Refused,
}

/// A system call in the profile.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Call {
    name: &'static str,
    /// Numbers of the call, in the order of the profile's columns.
    numbers: [Option<u32>; 4],
    verdict: Verdict,
}

/// Returns each system call of the profile, with the decision for a container with these capabilities (names without
/// `CAP_`).
fn calls(capabilities: &[String]) -> impl Iterator<Item = Call> {
    let has = |wanted: &str| capabilities.iter().any(|c| c == wanted);
    PROFILE.lines().filter(|line| !line.starts_with('#')).filter_map(move |line| {
        let mut fields = line.split_whitespace();
        let name = fields.next()?;
        let numbers = [(); 4].map(|()| fields.next().and_then(|number| number.parse().ok()));
        let verdict = match fields.next() {
            None => Verdict::Allowed,
            Some("=socket") if capabilities.iter().any(|c| c.starts_with("AUDIT_")) => Verdict::Looked(SOCKET),
            Some("=socket") => Verdict::SocketWithoutAudit,
            Some("=personality") => Verdict::Looked(PERSONALITY),
            Some(any) if any.split(',').any(has) => Verdict::Allowed,
            Some(_) if name == "clone" => Verdict::Looked(CLONE),
            Some(_) if name == HIDDEN => Verdict::Hidden,
            Some(_) => Verdict::Refused,
        };
        Some(Call { name, numbers, verdict })
    })
}

/// Compiles the filter for a container that was given these capabilities.
pub(crate) fn compile(capabilities: &[String]) -> Program {
    let calls: Vec<Call> = calls(capabilities).collect();
    let of_abi = |abi: Abi| {
        let numbered = calls.iter().filter_map(|call| Some((call.numbers[abi.column]?, call.verdict))).collect();
        (abi.audit, numbered)
    };
    Program::new(&ABIS.map(of_abi))
}

/// Returns the same filter as `linux.seccomp` of an OCI `config.json`. The OCI runtime itself hides calls that are
/// newer than the profile.
pub(crate) fn oci(capabilities: &[String]) -> Value {
    let (mut names, mut special) = (Vec::new(), Vec::new());
    for Call { name, verdict, .. } in calls(capabilities) {
        match verdict {
            Verdict::Allowed => names.push(name),
            Verdict::Refused => {}
            // OCI runtimes differ in how they combine overlapping rules, so the audit log stays visible.
            Verdict::SocketWithoutAudit => special.extend(allow_others(name, SOCKET)),
            Verdict::Hidden => special.push(json!({"names": [name], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS})),
            // A call is allowed if one of its rules matches, and a rule matches if all of its conditions do. So create
            // one rule for each allowed value.
            Verdict::Looked(look) if look.is_allowed_among => special.extend(look.values.iter().map(|value| {
                let argument = match look.mask {
                    u32::MAX => json!({"index": 0, "value": value, "op": "SCMP_CMP_EQ"}),
                    mask => json!({"index": 0, "value": mask, "valueTwo": value, "op": "SCMP_CMP_MASKED_EQ"}),
                };
                json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": [argument]})
            })),
            Verdict::Looked(look) => special.extend(allow_others(name, look)),
        }
    }
    special.push(json!({"names": names, "action": "SCMP_ACT_ALLOW"}));
    json!({"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": EPERM, "architectures": OCI_ABIS, "syscalls": special})
}

/// Returns rules that allow the values which are not listed. Each has one condition, because runc accepts a call if any of
/// a rule's conditions for one argument holds.
///
/// No rule says "greater than": runtimes compare 64 bits, and the kernel ignores the upper 32.
fn allow_others(name: &str, look: Look) -> impl Iterator<Item = Value> {
    let lowest = look.values.iter().copied().min().unwrap_or_default();
    let above = (lowest..ADDRESS_FAMILIES_MAX).filter(move |value| !look.values.contains(value));
    let conditions = [(lowest, "SCMP_CMP_LT")].into_iter().chain(above.map(|value| (value, "SCMP_CMP_EQ")));
    conditions.map(move |(value, op)| {
        json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": [{"index": 0, "value": value, "op": op}]})
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(capabilities: &[&str], name: &str) -> Verdict {
        let capabilities: Vec<String> = capabilities.iter().map(|c| (*c).to_owned()).collect();
        calls(&capabilities).find(|call| call.name == name).map_or(Verdict::Refused, |call| call.verdict)
    }

    #[test]
    fn every_syscall_of_the_profile_has_its_numbers() {
        let mut seen = std::collections::BTreeSet::new();
        for line in PROFILE.lines().filter(|l| !l.starts_with('#')) {
            let fields: Vec<_> = line.split_whitespace().collect();
            assert!((5..=6).contains(&fields.len()), "{line}");
            assert!(fields[1..5].iter().all(|f| *f == "-" || f.parse::<u32>().is_ok()), "{line}");
            assert!(seen.insert(fields[0]), "{line} is there twice");
        }
        let number = |name| calls(&[]).find(|call| call.name == name).and_then(|call| call.numbers[ABIS[0].column]);
        for (name, expected) in [("openat2", libc::SYS_openat2), ("execve", libc::SYS_execve)] {
            assert_eq!(number(name).map(i64::from), Some(expected), "{name}");
        }
    }

    #[test]
    fn capabilities_allow_their_syscalls() {
        for closed in ["mount", "unshare", "setns", "bpf", "reboot", "kexec_load", "chroot", "mbind"] {
            assert_eq!(verdict(&[], closed), Verdict::Refused, "{closed}");
        }
        // The kernel's keyrings are not isolated between containers.
        for closed in ["add_key", "keyctl", "request_key"] {
            assert_eq!(verdict(&["SYS_ADMIN"], closed), Verdict::Refused, "{closed}");
        }
        assert_eq!(
            (verdict(&[], "clone"), verdict(&[], "socket")),
            (Verdict::Looked(CLONE), Verdict::SocketWithoutAudit)
        );
        assert_eq!(verdict(&["AUDIT_WRITE"], "socket"), Verdict::Looked(SOCKET));
        assert_eq!(verdict(&[], "clone3"), Verdict::Hidden);
        assert_eq!(verdict(&["SYS_CHROOT"], "chroot"), Verdict::Allowed);
        for open in ["mount", "clone", "clone3", "bpf", "syslog"] {
            assert_eq!(verdict(&["SYS_ADMIN"], open), Verdict::Allowed, "{open}");
        }
    }

    #[test]
    fn the_oci_form_of_the_profile_is_equivalent() {
        let form = oci(&[]);
        let calls = form["syscalls"].as_array().unwrap();
        let of = |name: &str| {
            calls.iter().filter(|c| c["names"].as_array().unwrap().iter().any(|n| n == name)).collect::<Vec<_>>()
        };
        assert_eq!(of("clone3")[0]["errnoRet"], 38);
        assert_eq!(
            of("clone")[0]["args"][0],
            json!({"index": 0, "value": CLONE.mask, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"})
        );
        assert_eq!(of("personality").len(), 5);
        assert!(calls.iter().all(|call| call["args"].as_array().is_none_or(|all| all.len() == 1)));
        let is_allowed = |family: &u64| {
            of("socket").iter().map(|rule| &rule["args"][0]).any(|one| match one["op"].as_str().unwrap() {
                "SCMP_CMP_LT" => *family < one["value"].as_u64().unwrap(),
                "SCMP_CMP_EQ" => *family == one["value"],
                other => panic!("{other}"),
            })
        };
        let families = (0..46).chain([(1 << 32) + 38]);
        assert_eq!(Vec::from_iter(families.filter(|family| !is_allowed(family))), [38, 40, (1 << 32) + 38]);
        assert_eq!(of("read")[0]["action"], "SCMP_ACT_ALLOW");
        assert!(of("mount").is_empty() && of("keyctl").is_empty());
    }
}
