//! Guards against slower code. These tests count work, and never measure time.

#[test]
fn a_container_needs_few_system_calls() {
    /// The goal is 1,500. A debug build also checks each descriptor before it closes it.
    const CALLS_MAX: f64 = 1_800.0;
    let output =
        std::process::Command::new(env!("CARGO_BIN_EXE_bench")).args(["containers", "rswarm"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let results = String::from_utf8(output.stdout).unwrap();
    let calls = results.lines().find_map(|line| line.strip_prefix("result\tcontainer-calls\trswarm\tcalls\t"));
    let calls: f64 = calls.unwrap().parse().unwrap();
    assert!((100.0..=CALLS_MAX).contains(&calls), "{calls} system calls from creation to removal");
}
