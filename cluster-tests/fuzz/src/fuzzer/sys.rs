//! Calls libFuzzer.

use std::cell::RefCell;
use std::ffi::{CString, c_char, c_int};

use anyhow::Result;
use rswarm_fuzz::Runner;

#[link(name = "Fuzzer")]
#[link(name = "stdc++")]
unsafe extern "C" {
    fn LLVMFuzzerRunDriver(
        count: *mut c_int,
        args: *mut *mut *mut c_char,
        check: unsafe extern "C" fn(*const u8, usize) -> c_int,
    ) -> c_int;
}

thread_local! {
    static RUNNER: RefCell<Option<Runner>> = const { RefCell::new(None) };
}

/// Runs libFuzzer on this thread, and returns whether it succeeded. libFuzzer usually ends the process itself.
pub fn drive(runner: Runner, options: &[String]) -> Result<bool> {
    RUNNER.set(Some(runner));
    let mut args = Vec::new();
    for arg in std::iter::once("fuzzer").chain(options.iter().map(String::as_str)) {
        args.push(CString::new(arg)?.into_raw());
    }
    let mut count = c_int::try_from(args.len())?;
    args.push(std::ptr::null_mut());
    let mut args = args.leak().as_mut_ptr();
    // SAFETY: `args` points to `count` C strings and a null pointer, which are never freed.
    Ok(unsafe { LLVMFuzzerRunDriver(&raw mut count, &raw mut args, check) } == 0)
}

/// # Safety
/// `start` must point to `length` bytes.
unsafe extern "C" fn check(start: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer passes a copy of the input, which is never null and stays unchanged during the call.
    let input = unsafe { std::slice::from_raw_parts(start, length) };
    if RUNNER.with_borrow(|runner| runner.as_ref().and_then(|runner| runner(input))).is_none() {
        // libFuzzer handles the signal, and saves the input.
        std::process::abort();
    }
    0
}
