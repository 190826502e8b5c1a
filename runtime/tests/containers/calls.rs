//! Tests system calls in containers with tiny programs, both native and 32-bit ones.
#![cfg(target_arch = "x86_64")]
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::Lab;

/// Address of programs in memory, and offset of their data.
const BASE: u32 = 0x40_0000;
const DATA: usize = 0x100;

/// Creates a program with one segment: an ELF header, a program header, code, and data at [`DATA`].
fn program(is_64_bit: bool, code: &[u8], data: &[u8]) -> Vec<u8> {
    let (class, machine, header, segment): (u8, u16, u16, u16) =
        if is_64_bit { (2, 62, 64, 56) } else { (1, 3, 52, 32) };
    let mut file = vec![0x7f, b'E', b'L', b'F', class, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let word = |file: &mut Vec<u8>, value: u32| {
        file.extend(value.to_le_bytes());
        // Addresses and sizes have the width of the architecture.
        file.resize(file.len() + if is_64_bit { 4 } else { 0 }, 0);
    };
    file.extend([2u16, machine].map(u16::to_le_bytes).concat());
    file.extend(1u32.to_le_bytes());
    let entry = BASE + u32::from(header) + u32::from(segment);
    [entry, header.into(), 0].into_iter().for_each(|value| word(&mut file, value));
    file.extend(0u32.to_le_bytes());
    file.extend([header, segment, 1, 0, 0, 0].map(u16::to_le_bytes).concat());
    let size = 0x200;
    file.extend(1u32.to_le_bytes());
    if is_64_bit {
        file.extend(5u32.to_le_bytes());
    }
    [0, BASE, BASE, size, size].into_iter().for_each(|value| word(&mut file, value));
    if !is_64_bit {
        file.extend(5u32.to_le_bytes());
    }
    word(&mut file, 0x1000);
    file.extend(code);
    assert!(file.len() <= DATA);
    file.resize(DATA, 0);
    file.extend(data);
    file.resize(size as usize, 0);
    file
}

/// Creates a program that makes a system call and exits with its error number; 0 = success.
fn call(number: u32, arguments: [u32; 5], data: &[u8]) -> Vec<u8> {
    // mov eax; mov edi, esi, edx, r10d, r8d; syscall
    let registers: [&[u8]; 6] = [&[0xb8], &[0xbf], &[0xbe], &[0xba], &[0x41, 0xba], &[0x41, 0xb8]];
    let values = [number].into_iter().chain(arguments);
    let mut code: Vec<u8> =
        registers.into_iter().zip(values).flat_map(|(r, v)| [r, &v.to_le_bytes()].concat()).collect();
    code.extend([0x0f, 0x05]);
    // xor edi, edi; test eax, eax; jns +4; neg eax; mov edi, eax; mov eax, 60 (exit); syscall
    code.extend([0x31, 0xff, 0x85, 0xc0, 0x79, 4, 0xf7, 0xd8, 0x89, 0xc7, 0xb8, 60, 0, 0, 0, 0x0f, 0x05]);
    program(true, &code, data)
}

/// Adds a program to the image, runs it, and returns its exit code.
async fn run(lab: &Lab, id: &str, program: &[u8], is_confined: bool) -> i32 {
    let path = lab.dir.path().join("layer/bin").join(id);
    fs::write(&path, program).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    let mut service = lab.service(&[id]);
    service.task.container.privileges.seccomp_unconfined = !is_confined;
    lab.run(lab.plan_of(id, &service, rswarm_runtime::NetNs::None)).await.exit.code
}

async fn unknown_syscalls_appear_missing_and_blocked_ones_are_refused(lab: Lab) {
    for (id, number, error) in [
        ("getpid", 39, 0),
        ("newest", 900, libc::ENOSYS),
        ("clone3", 435, libc::ENOSYS),
        ("swapon", 167, libc::EPERM),
        ("keyctl", 250, libc::EPERM),
    ] {
        assert_eq!(run(&lab, id, &call(number, [0; 5], &[]), true).await, error, "{id}");
    }
}

async fn programs_of_32_bits_run(lab: Lab) {
    // mov eax, 1 (exit); mov ebx, 42; int 0x80
    let code = [0xb8, 1, 0, 0, 0, 0xbb, 42, 0, 0, 0, 0xcd, 0x80];
    assert_eq!(run(&lab, "old", &program(false, &code, &[]), true).await, 42);
}

async fn each_container_has_its_own_keyring(lab: Lab) {
    const SESSION_KEYRING: u32 = -3i32 as u32;
    let (kind, name) = (BASE + DATA as u32, BASE + DATA as u32 + 5);
    let add = call(248, [kind, name, name, 6, SESSION_KEYRING], b"user\0secret\0");
    let find = call(250, [10, SESSION_KEYRING, kind, name, 0], b"user\0secret\0");
    assert_eq!(run(&lab, "add", &add, false).await, 0);
    assert_eq!(run(&lab, "find", &find, false).await, libc::ENOKEY);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_syscall_that_an_older_kernel_lacks_is_missing_in_its_containers_too() {
    const MOUNT_SETATTR: u32 = 442;
    let lab = Lab::before_5_12().await;
    assert_eq!(run(&lab, "setattr", &call(MOUNT_SETATTR, [0; 5], &[]), false).await, libc::ENOSYS);
}

macro_rules! on_both {
    ($($name:ident)*) => {
        mod embedded {
            $(#[tokio::test(flavor = "multi_thread")] async fn $name() { super::$name(super::Lab::embedded()).await; })*
        }
        mod runc {
            $(#[tokio::test(flavor = "multi_thread")] async fn $name() {
                super::$name(super::Lab::runc()).await;
            })*
        }
    };
}

on_both! {
    unknown_syscalls_appear_missing_and_blocked_ones_are_refused
    programs_of_32_bits_run
    each_container_has_its_own_keyring
}
