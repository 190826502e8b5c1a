//! Compiles a user's own profile. The plan has checked it; if it cannot be read anyway, the filter allows nothing.

use std::collections::BTreeMap;

use libc::{
    BPF_ALU, BPF_AND, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_K, SECCOMP_RET_KILL_PROCESS, SECCOMP_RET_TRACE, sock_filter,
};
use rswarm_types::seccomp::{Condition, Profile};
use serde_json::{Value, json};

use super::program::{FIRST_ARGUMENT, NUMBER, PRIVATE_CALLS, answer, compare, errno, load, ranges, step};
use super::{ABIS, Abi, ENOSYS, OCI_ABIS, Program, calls};

/// Lowest number of the calls of x32. They would otherwise pass a profile that only lists forbidden calls.
const X32_CALLS: u32 = 0x4000_0000;
/// Number of steps of one condition.
const STEPS: usize = 8;

/// Returns a profile with only the rules for this container. Like runc, drops those with the default action.
fn selected(text: &str, capabilities: &[String]) -> Profile {
    let mut profile = Profile::parse(text).unwrap_or(Profile { default: SECCOMP_RET_KILL_PROCESS, rules: Vec::new() });
    let (arch, system) = (if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" }, rustix::system::uname());
    let kernel = system.release().to_string_lossy();
    profile.rules.retain(|rule| rule.action != profile.default && rule.applies(arch, &kernel, capabilities));
    profile
}

pub(crate) fn compile(text: &str, capabilities: &[String]) -> Program {
    let profile = selected(text, capabilities);
    Program::of_parts(ABIS.iter().map(|abi| (abi.audit, of_abi(&profile, abi))))
}

fn of_abi(profile: &Profile, abi: &Abi) -> Vec<sock_filter> {
    let known: BTreeMap<&str, u32> =
        calls(&[]).filter_map(|call| Some((call.name, call.numbers[abi.column]?))).collect();
    let mut steps = vec![load(NUMBER), compare(BPF_JGE, X32_CALLS, 0, 1), errno(ENOSYS)];
    let (mut conditional, mut newest) = (Vec::new(), 0);
    for rule in &profile.rules {
        let numbers: Vec<u32> = rule.names.iter().filter_map(|name| known.get(name.as_str()).copied()).collect();
        newest = numbers.iter().copied().filter(|number| *number < PRIVATE_CALLS).fold(newest, u32::max);
        let all = &rule.conditions;
        if all.is_empty() {
            for (first, last) in ranges(numbers) {
                steps.extend([compare(BPF_JGE, first, 0, 2), compare(BPF_JGT, last, 1, 0), answer(rule.action)]);
            }
            continue;
        }
        // As in runc, one condition is enough if two concern the same argument.
        let has_twins = (1..all.len()).any(|at| all[..at].iter().any(|other| other.index == all[at].index));
        for (number, group) in numbers
            .iter()
            .flat_map(|number| all.chunks(if has_twins { 1 } else { all.len() }).map(move |group| (*number, group)))
        {
            conditional.push(compare(BPF_JEQ, number, 0, group.len() * STEPS + 2));
            conditional
                .extend(group.iter().enumerate().flat_map(|(at, one)| check(one, (group.len() - at - 1) * STEPS + 1)));
            conditional.extend([answer(rule.action), load(NUMBER)]);
        }
    }
    steps.extend(conditional);
    // Calls that are newer than a list of allowed ones fail with ENOSYS, so that programs fall back to older calls.
    if profile.default.cast_signed() < SECCOMP_RET_TRACE.cast_signed() {
        steps.extend([compare(BPF_JGT, newest, 0, 1), errno(ENOSYS)]);
    }
    steps.push(answer(profile.default));
    steps
}

/// Compares the upper and then the lower half of an argument. Skips `rest` further steps if the condition fails.
fn check(&Condition { index, mask, value, holds }: &Condition, rest: usize) -> [sock_filter; STEPS] {
    let halves = |whole: u64| [whole >> 32, whole & 0xffff_ffff].map(|half| u32::try_from(half).unwrap_or_default());
    let (mask, value, place) = (halves(mask), halves(value), FIRST_ARGUMENT + 8 * index);
    let [less, equal, greater] = holds.map(|holds| if holds { 0 } else { rest });
    [
        load(place + 4),
        step(BPF_ALU | BPF_AND | BPF_K, mask[0]),
        compare(BPF_JGT, value[0], 5 + greater, 0),
        compare(BPF_JEQ, value[0], 0, 4 + less),
        load(place),
        step(BPF_ALU | BPF_AND | BPF_K, mask[1]),
        compare(BPF_JGT, value[1], 1 + greater, 0),
        compare(BPF_JEQ, value[1], equal, less),
    ]
}

/// Returns the profile as `linux.seccomp` of an OCI `config.json`.
pub(crate) fn oci(text: &str, capabilities: &[String]) -> Value {
    let whole: Value = serde_json::from_str(text).unwrap_or_default();
    let with = |mut object: Value, from: &Value, keys: &[&str]| {
        keys.iter().filter(|key| !from[**key].is_null()).for_each(|key| object[*key] = from[*key].clone());
        object
    };
    let rules = selected(text, capabilities).rules;
    let rules: Vec<Value> = rules
        .iter()
        .map(|rule| with(json!({"names": rule.names}), &rule.source, &["action", "errnoRet", "args"]))
        .collect();
    let frame = json!({"defaultAction": "SCMP_ACT_KILL", "architectures": OCI_ABIS, "syscalls": rules});
    with(frame, &whole, &["defaultAction", "defaultErrnoRet"])
}
