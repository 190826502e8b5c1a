//! The filter in the kernel's format: classic BPF that checks the number, architecture and first argument of a call.

use libc::{
    BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, SECCOMP_RET_ALLOW,
    SECCOMP_RET_ERRNO, SECCOMP_RET_KILL_PROCESS, sock_filter,
};
use rswarm_types::sort::SortExt;

use super::{ENOSYS, EPERM, Look, SOCKET, Verdict};

/// Offsets in `struct seccomp_data`. For the argument, this is the lower half.
pub(super) const NUMBER: u32 = 0;
const ABI: u32 = 4;
pub(super) const FIRST_ARGUMENT: u32 = 16;
const THIRD_ARGUMENT: u32 = 32;
/// Lowest number of the calls that only 32-bit ARM has.
pub(super) const PRIVATE_CALLS: u32 = 0xf_0000;

/// A compiled filter that can be installed.
#[derive(Clone, Debug)]
pub(crate) struct Program(pub Vec<sock_filter>);

pub(super) fn step(code: u32, value: u32) -> sock_filter {
    sock_filter { code: u16::try_from(code).unwrap_or_default(), jt: 0, jf: 0, k: value }
}

/// Compares the loaded value, and then skips `if_so` steps if the comparison is true, or `if_not` steps if it is false.
pub(super) fn compare(code: u32, value: u32, if_so: usize, if_not: usize) -> sock_filter {
    let far = |steps: usize| u8::try_from(steps).unwrap_or(u8::MAX);
    sock_filter { jt: far(if_so), jf: far(if_not), ..step(BPF_JMP | code | BPF_K, value) }
}

pub(super) fn load(place: u32) -> sock_filter {
    step(BPF_LD | BPF_W | BPF_ABS, place)
}

pub(super) fn answer(action: u32) -> sock_filter {
    step(BPF_RET | BPF_K, action)
}

pub(super) fn errno(number: u32) -> sock_filter {
    answer(SECCOMP_RET_ERRNO | number)
}

impl Program {
    /// Compiles the calls of each architecture (`AUDIT_ARCH_…`). Programs of other architectures are killed.
    pub(super) fn new(abis: &[(u32, Vec<(u32, Verdict)>)]) -> Self {
        Self::of_parts(abis.iter().map(|(audit, calls)| (*audit, of_abi(calls))))
    }

    /// Joins the filters of each architecture.
    pub(super) fn of_parts(parts: impl Iterator<Item = (u32, Vec<sock_filter>)>) -> Self {
        let mut steps = vec![load(ABI)];
        for (audit, own) in parts {
            // A comparison can skip at most 255 steps, but a jump can skip any number.
            steps.push(compare(BPF_JEQ, audit, 1, 0));
            steps.push(step(BPF_JMP, u32::try_from(own.len()).unwrap_or(u32::MAX)));
            steps.extend(own);
        }
        steps.push(answer(SECCOMP_RET_KILL_PROCESS));
        Self(steps)
    }
}

fn of_abi(calls: &[(u32, Verdict)]) -> Vec<sock_filter> {
    let mut steps = vec![load(NUMBER)];
    let mut allowed = Vec::new();
    for (number, verdict) in calls {
        match verdict {
            Verdict::Allowed => allowed.push(*number),
            Verdict::Refused => {}
            Verdict::Hidden => steps.extend([compare(BPF_JEQ, *number, 0, 1), errno(ENOSYS)]),
            Verdict::Looked(look) => {
                let own = of_look(*look);
                steps.push(compare(BPF_JEQ, *number, 0, own.len()));
                steps.extend(own);
            }
            Verdict::SocketWithoutAudit => {
                let own = [&without_audit()[..], &of_look(SOCKET)].concat();
                steps.push(compare(BPF_JEQ, *number, 0, own.len()));
                steps.extend(own);
            }
        }
    }
    for (first, last) in ranges(allowed) {
        steps.extend([compare(BPF_JGE, first, 0, 2), compare(BPF_JGT, last, 1, 0), answer(SECCOMP_RET_ALLOW)]);
    }
    let newest = calls.iter().map(|(number, _)| *number).filter(|number| *number < PRIVATE_CALLS).max();
    // Newer calls must fail with ENOSYS, so that programs fall back to an older call.
    steps.extend([compare(BPF_JGT, newest.unwrap_or_default(), 0, 1), errno(ENOSYS), errno(EPERM)]);
    steps
}

fn without_audit() -> [sock_filter; 5] {
    [
        load(FIRST_ARGUMENT),
        compare(BPF_JEQ, libc::AF_NETLINK.cast_unsigned(), 0, 3),
        load(THIRD_ARGUMENT),
        compare(BPF_JEQ, libc::NETLINK_AUDIT.cast_unsigned(), 0, 1),
        errno(libc::EPROTONOSUPPORT.cast_unsigned()),
    ]
}

fn of_look(look: Look) -> Vec<sock_filter> {
    let mut steps = vec![load(FIRST_ARGUMENT), step(BPF_ALU | BPF_AND | BPF_K, look.mask)];
    // The comparisons are followed by two answers: first the one for other values, then the one for the listed values.
    let count = look.values.len();
    steps.extend(look.values.iter().enumerate().map(|(place, value)| compare(BPF_JEQ, *value, count - place, 0)));
    let answers = [errno(EPERM), answer(SECCOMP_RET_ALLOW)];
    steps.extend(answers);
    if !look.is_allowed_among {
        let last = steps.len() - 1;
        steps.swap(last - 1, last);
    }
    steps
}

/// Combines consecutive numbers into ranges, each with its first and last number.
pub(super) fn ranges(mut numbers: Vec<u32>) -> Vec<(u32, u32)> {
    numbers.order();
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if number <= *last + 1 => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::super::{ABIS, Call, calls, compile, custom};
    use super::*;

    /// Returns the kernel's answer to a call.
    fn run(program: &Program, audit: u32, number: u32, argument: u32) -> u32 {
        run_with(program, audit, number, [argument, 0])
    }

    fn run_with(program: &Program, audit: u32, number: u32, [first, third]: [u32; 2]) -> u32 {
        let (mut place, mut value) = (0, 0);
        loop {
            let sock_filter { code, jt, jf, k } = program.0[place];
            place += 1;
            let code = u32::from(code);
            let mut go = |holds: bool| place += usize::from(if holds { jt } else { jf });
            match code {
                _ if code == BPF_LD | BPF_W | BPF_ABS => {
                    value = [(NUMBER, number), (ABI, audit), (FIRST_ARGUMENT, first), (THIRD_ARGUMENT, third)]
                        .iter()
                        .find(|p| p.0 == k)
                        .map_or(0, |p| p.1);
                }
                _ if code == BPF_ALU | BPF_AND | BPF_K => value &= k,
                _ if code == BPF_JMP | BPF_JEQ | BPF_K => go(value == k),
                _ if code == BPF_JMP | BPF_JGE | BPF_K => go(value >= k),
                _ if code == BPF_JMP | BPF_JGT | BPF_K => go(value > k),
                BPF_JMP => place += k as usize,
                _ if code == BPF_RET | BPF_K => return k,
                _ => panic!("step {place} is unknown: {code:#x}"),
            }
        }
    }

    #[test]
    fn the_filter_matches_the_profile_for_32_and_64_bit_programs() {
        let (none, admin) = (Vec::new(), vec!["SYS_ADMIN".to_owned(), "AUDIT_WRITE".to_owned()]);
        for capabilities in [none, admin] {
            let program = compile(&capabilities);
            assert!(program.0.len() < 4_096, "the kernel takes no more");
            for abi in ABIS {
                let answered = |number, argument| run(&program, abi.audit, number, argument);
                for Call { name, numbers, verdict } in calls(&capabilities) {
                    let Some(number) = numbers[abi.column] else { continue };
                    let expected = match verdict {
                        Verdict::Allowed => SECCOMP_RET_ALLOW,
                        Verdict::Hidden => SECCOMP_RET_ERRNO | ENOSYS,
                        Verdict::Refused => SECCOMP_RET_ERRNO | EPERM,
                        Verdict::SocketWithoutAudit => {
                            let sockets = [[16, 9], [16, 0], [2, 9], [38, 0]];
                            let [hidden, refused] = [93, EPERM].map(|error| SECCOMP_RET_ERRNO | error);
                            let answers = sockets.map(|socket| run_with(&program, abi.audit, number, socket));
                            assert_eq!(answers, [hidden, SECCOMP_RET_ALLOW, SECCOMP_RET_ALLOW, refused]);
                            continue;
                        }
                        Verdict::Looked(look) => {
                            let (good, bad) = match name {
                                "clone" => (0x11, 0x1000_0011),
                                "socket" => (2, 38),
                                _ => (8, 0x4_0000),
                            };
                            assert_eq!(answered(number, bad), SECCOMP_RET_ERRNO | EPERM, "{name} {look:?}");
                            assert_eq!(answered(number, good), SECCOMP_RET_ALLOW, "{name} {look:?}");
                            continue;
                        }
                    };
                    assert_eq!(answered(number, 0), expected, "{name} {abi:?}");
                }
                for newer in [467, 600, 0x4000_0001] {
                    assert_eq!(answered(newer, 0), SECCOMP_RET_ERRNO | ENOSYS, "{newer}");
                }
            }
            assert_eq!(run(&program, 0x1234, 1, 0), SECCOMP_RET_KILL_PROCESS);
        }
    }

    #[test]
    fn a_custom_profile_compares_arguments_and_honours_capabilities() {
        let (abi, high) = (&ABIS[0], (1_u64 << 32) + 5);
        let number = |name| calls(&[]).find(|call| call.name == name).unwrap().numbers[abi.column].unwrap();
        let profile = |rule: &str| {
            format!(
                r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{{"names": ["socket"], "action": "SCMP_ACT_ERRNO", {rule}}}]}}"#
            )
        };
        let cases: [(&str, u64, &[u32]); 9] = [
            ("EQ", 5, &[5]),
            ("NE", 5, &[4, 6]),
            ("LT", 5, &[4]),
            ("LE", 5, &[4, 5]),
            ("GT", 5, &[6]),
            ("GE", 5, &[5, 6]),
            ("MASKED_EQ", 1, &[4, 6]),
            ("EQ", high, &[]),
            ("LT", high, &[4, 5, 6]),
        ];
        for (operator, value, expected) in cases {
            let rule = format!(r#""args": [{{"index": 0, "op": "SCMP_CMP_{operator}", "value": {value}}}]"#);
            let program = custom::compile(&profile(&rule), &[]);
            let is_refused = |one: &u32| run(&program, abi.audit, number("socket"), *one) == SECCOMP_RET_ERRNO | EPERM;
            assert_eq!((4..=6).filter(is_refused).collect::<Vec<_>>(), expected, "{rule}");
            assert_eq!(run(&program, abi.audit, number("read"), 5), SECCOMP_RET_ALLOW);
        }
        let answer = |text: &str, held: &[String]| run(&custom::compile(text, held), abi.audit, number("socket"), 0);
        let unless = profile(r#""errnoRet": 13, "excludes": {"caps": ["CAP_NET_ADMIN"]}"#);
        assert_eq!(answer(&unless, &[]), SECCOMP_RET_ERRNO | 13);
        assert_eq!(answer(&unless, &["NET_ADMIN".into()]), SECCOMP_RET_ALLOW);
        assert_ne!(answer("damaged", &[]), SECCOMP_RET_ALLOW);
    }

    #[test]
    fn consecutive_syscall_numbers_become_one_range() {
        assert_eq!(ranges(vec![5, 1, 2, 3, 9, 4]), [(1, 5), (9, 9)]);
        assert_eq!(ranges(Vec::new()), []);
    }
}
