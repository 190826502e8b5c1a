//! Runs the network tests, compiled on the host, on the kernel of the virtual machine.

use std::path::PathBuf;

use super::emulator::Emulator;
use super::lan::Lan;
use super::machine::{Machine, Size};
use super::steps::step;
use crate::{Result, sh};

/// With two emulated CPUs, one can run into a stale breakpoint after the kernel has patched its code, and the kernel panics.
const SIZE: Size = Size { memory_mib: 1536, cpus: 1, counts_instructions: false };
/// Factor for the tests' timeouts, because the machine may be emulated.
const PATIENCE: &str = "RSWARM_TEST_PATIENCE=10";

/// Maximum duration of a test in seconds, so that a hanging test does not block the others.
const TEST_MAX: &str = "600";

/// Test programs, with the tests that depend most on the kernel. Running all tests would take hours.
const TESTS: &[(&str, &[&str])] = &[
    ("containers", &["older::mounts_are_as_restricted_as_on_newer_kernels"]),
    ("containers", &["enter::files_are_copied_to_and_from_running_and_stopped_containers"]),
    (
        "containers",
        &[
            "host::embedded::a_device_needs_a_rule",
            "host::embedded::cgroups_are_read_only",
            "host::embedded::swap_is_limited_with_memory",
        ],
    ),
    (
        "kernel",
        &[
            "a_published_port_answers_on_every_node_and_shows_the_clients_address",
            "a_flushed_ruleset_and_lost_interfaces_come_back",
            "lists::strangers_get_no_answer_while_lists_change_and_rules_are_flushed",
            "older::replies_find_their_way_back_when_the_mesh_gets_another_interface",
            "older::replies_find_their_way_back_without_an_egress_hook",
            "dual::a_published_port_answers_on_ipv4_and_ipv6_loopback",
            "encrypted::kernel_wireguard_is_used_if_available_and_works_with_user_space_peers",
            "fast::tcp_and_udp_take_the_fast_path_and_arrive_unchanged",
            "fast::the_fast_path_works_with_uplinks_that_split_and_merge_frames",
            "fast::nodes_turn_the_fast_path_on_and_off_without_losing_a_connection",
            "fast::frames_follow_the_routes_and_the_ipsec_policies_of_the_host",
            "hooks::containers_reach_virtual_addresses_without_rules_and_without_a_daemon",
            "hooks::connections_through_a_virtual_address_end_with_their_backend",
            "hooks::a_udp_socket_keeps_its_backend_and_gets_another_one_when_that_ends",
            "sctp::sctp_reaches_a_virtual_address_even_if_no_port_is_published",
            "local::containers_on_macvlan_are_in_the_lan",
            "sctp::associations_reach_a_container_through_any_node_with_the_clients_address",
        ],
    ),
];

/// Builds the test programs and the programs that they start. Returns their paths in the order of [`TESTS`].
pub fn build() -> Result<Vec<PathBuf>> {
    // Build the whole workspace, like all other builds. Building a single package would compile its dependencies again
    // with other features.
    let mut command = sh::command("cargo", &["test", "--workspace", "--no-run", "--message-format", "json"]);
    command.arg("--examples");
    for (program, _) in TESTS {
        command.args(["--test", program]);
    }
    let messages = sh::output(&mut command)?;
    let find = |program| messages.lines().find_map(|line| executable_of(line, program));
    let missing = |program| format!("cargo did not print the path of the test program {program}");
    TESTS.iter().map(|(program, _)| Ok(find(program).ok_or_else(|| missing(program))?.into())).collect()
}

/// Runs the tests in a separate machine. Each test creates its hosts there as network namespaces.
pub fn run(lan: &mut Lan, emulator: &Emulator, programs: &[PathBuf]) -> Result<()> {
    let mut machine = Machine::new(lan, "t1", 3, SIZE)?;
    step("a machine for the network tests starts", || machine.turn_on(lan, emulator, "t1:3")?.wait())?;
    let mut failed = Vec::new();
    for ((program, tests), path) in TESTS.iter().zip(programs) {
        let path = path.display().to_string();
        for test in *tests {
            let outcome = step(&format!("{program}: {test}"), || {
                let command = ["timeout", TEST_MAX, "env", PATIENCE, &path, "--exact", "--nocapture", test];
                let output = machine.run(&command)?;
                // A name that matches no test also ends with 0.
                if output.code == 0 && String::from_utf8_lossy(output.out.as_ref()).contains(" 1 passed") {
                    return Ok(());
                }
                let log = lan.folder.join(format!("{program}.{}.log", test.replace("::", ".")));
                std::fs::write(log, [output.out, output.err].concat())?;
                Err(format!("ended with {}", output.code).into())
            });
            if let Err(error) = outcome {
                println!("failed  {error}");
                failed.push(*test);
            }
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("failed on this kernel: {}", failed.join(", ")).into()) }
}

/// Returns the path of a program from cargo's message about it.
fn executable_of(message: &str, program: &str) -> Option<String> {
    let message: serde_json::Value = serde_json::from_str(message).ok()?;
    let is_it = message["target"]["name"] == program;
    if is_it { Some(message["executable"].as_str()?.to_owned()) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_by_its_name() {
        let message = r#"{"reason":"compiler-artifact","target":{"name":"kernel"},"executable":"/t/kernel-1"}"#;
        assert_eq!(executable_of(message, "kernel").as_deref(), Some("/t/kernel-1"));
        assert_eq!(executable_of(message, "tunnel"), None);
        assert_eq!(executable_of(r#"{"target":{"name":"kernel"},"executable":null}"#, "kernel"), None);
        assert_eq!(executable_of("warning: words", "kernel"), None);
    }
}
