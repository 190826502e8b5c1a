//! Lists the tests that need rights that a normal user lacks.

use std::io::Read as _;
use std::process::Stdio;

use crate::rights::Rights;
use crate::{Result, sh};

/// Tests that need the same rights.
struct Group {
    rights: Rights,
    /// Integration tests, as file names without `.rs`. A star stands for any ending.
    programs: &'static [&'static str],
    /// Parts of the names of single tests.
    tests: &'static [&'static str],
}

/// All tests that need rights. The others run without any, even if xtask has them. A new test that needs rights
/// therefore fails until it is listed here.
const GROUPS: &[Group] = &[
    Group {
        rights: Rights::Root,
        programs: &[],
        tests: &[
            "echo::tests::a_host_answers_its_own_probe",
            "fast::frames::tests::",
            "copy::tests::a_whole_archive_is_unpacked_into_an_existing_folder",
            "layer::unpack::tests::a_layer_is_unpacked_with_owners_modes_times_links_devices_and_attributes",
            "copy::tests::a_linked_layer_depends_only_on_the_folders_at_its_destination",
            "copy::tests::existing_folders_stay_and_new_ones_are_those_of_docker",
            "copy::tests::folders_keep_their_attributes_and_only_those_with_new_entries_get_a_new_time",
            "copy::tests::of_several_files_for_one_destination_the_last_one_remains",
            "links_in_lower_layers_are_followed_but_never_out_of_the_image",
            "path_mtu::tests::the_path_to_this_host_carries_the_full_size",
            "rootfs::tests::an_empty_volume_is_filled_from_the_image_once",
        ],
    },
    Group {
        rights: Rights::Namespaces,
        programs: &["copier", "kernel", "package", "process", "tunnel"],
        tests: &[
            "tests::builds_leave_no_layer_that",
            "tests::builds_never_use_a_file_whose",
            "tests::builds_release_their_locks",
            "tests::builds_take_turns_at",
            "tests::builds_transfer_only_changed",
            "tests::builds_wait_for_a_",
            "capability::tests::adds_and_drops_combine_as_docker_does",
            "docker_archives_are_loaded_plain_and_packed_and_can_be_mounted",
            "tests::archives_pass_their_corpus_and_its_mutations",
            "layer::changed::tests::a_recreated_folder_hides_its_old_content_and_no_change_is_listed_twice",
            "layer::mount::tests::whiteouts_hide_only_their_paths_in_lower_layers",
            "layer::mount::tests::the_last_layer_is_on_top_and_writes_go_to_the_upper_folder",
            "layer::mount::tests::a_read_only_root_cannot_be_written",
            "layer::mount::tests::the_maximum_number_of_layers_can_be_mounted",
            "layer::mount::tests::a_mount_error_includes_the_kernels_message",
            "layer::mount::tests::older_kernels_use_the_old_mount_call",
            "layer::mount::tests::unmounting_is_idempotent_and_works_while_in_use",
            "net::around::tests::",
            "payload_files::tests::an_exchange_keeps_the_file_and_returns_the_signals_to_send",
            "payload_files::tests::files_are_in_memory_and_removed_with_their_container",
            "published::tests::a_port_",
            "published::tests::ports_beyond_the_limit_of_open_files_are_refused_until_others_are_released",
            "shim::attributes::tests::a_covered_mount_does_not_keep_a_folder_from_becoming_read_only",
            "shim::attributes::tests::a_detached_mount_is_executable_and_read_only_on_every_kernel",
            "shim::exec::tests::unused_streams_are_on_a_read_only_mount",
        ],
    },
    Group {
        rights: Rights::Hosts,
        programs: &["containers", LABS],
        tests: &["netd_moves_to_the_cgroups_it_is_given", "version_2_opens_only_the_devices_that_rules_allow"],
    },
];

/// Tests that create hosts with the lab.
pub const LABS: &str = "netns*";

/// Set of tests that nextest can select.
#[derive(Debug, Default, PartialEq)]
pub struct Selection {
    pub programs: Vec<&'static str>,
    pub tests: Vec<&'static str>,
}

impl Selection {
    /// Returns the tests whose rights meet a condition. All other tests need no rights.
    pub fn by_rights(is_wanted: impl Fn(Rights) -> bool) -> Selection {
        let groups = || GROUPS.iter().filter(|group| is_wanted(group.rights));
        Selection {
            programs: groups().flat_map(|group| group.programs).copied().collect(),
            tests: groups().flat_map(|group| group.tests).copied().collect(),
        }
    }

    pub fn without(mut self, program: &str) -> Selection {
        self.programs.retain(|other| *other != program);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.programs.is_empty() && self.tests.is_empty()
    }

    /// Returns a filterset for nextest.
    pub fn filter(&self) -> String {
        let programs = self.programs.iter().map(|name| format!("binary({name})"));
        let terms: Vec<String> = programs.chain(self.tests.iter().map(|name| format!("test({name})"))).collect();
        if terms.is_empty() { "none()".to_owned() } else { terms.join(" | ") }
    }
}

/// Returns the names of all tests that need more than `rights`, as `PROGRAM::TEST`. Builds the tests if necessary.
pub fn beyond(rights: Rights) -> Result<Vec<String>> {
    // Both streams use one pipe: cargo announces each program in one, and the program prints its tests to the other.
    let (mut reader, writer) = std::io::pipe()?;
    let mut command = sh::command("cargo", &["test", "--workspace", "--lib", "--bins", "--tests", "--", "--list"]);
    let mut child = command
        .env("CARGO_TERM_COLOR", "never")
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()?;
    drop(command);
    let mut text = String::new();
    reader.read_to_string(&mut text)?;
    if child.wait()?.success() {
        Ok(listed(&text, rights))
    } else {
        Err(format!("cannot list the tests:\n{text}").into())
    }
}

/// Reads the output of `cargo test -- --list`.
fn listed(text: &str, rights: Rights) -> Vec<String> {
    let mut program = "";
    let mut found = Vec::new();
    for line in text.lines() {
        if let Some(path) = line.trim_start().strip_prefix("Running ") {
            // The path ends with the name of the program and a checksum.
            program = path.rsplit('/').next().and_then(|file| file.rsplit_once('-')).map_or("", |(name, _)| name);
        } else if let Some(test) = line.strip_suffix(": test")
            && needed(program, test) > rights
        {
            found.push(format!("{program}::{test}"));
        }
    }
    found
}

fn needed(program: &str, test: &str) -> Rights {
    let is_in = |group: &&Group| {
        group.programs.iter().any(|pattern| matches(pattern, program))
            || group.tests.iter().any(|part| test.contains(part))
    };
    GROUPS.iter().filter(is_in).map(|group| group.rights).max().unwrap_or(Rights::User)
}

fn matches(pattern: &str, program: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == program, |start| program.starts_with(start))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Returns the names of the workspace's integration tests: `tests/NAME.rs` and `tests/NAME/main.rs` of each crate.
    fn programs() -> Result<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        for path in sh::files(&sh::root(), &[".rs"])? {
            let Some(folder) = path.parent() else { continue };
            let is_tests = |folder: &Path| folder.ends_with("tests") && folder.with_file_name("Cargo.toml").exists();
            let name = if is_tests(folder) {
                path.file_stem()
            } else if path.ends_with("main.rs") && folder.parent().is_some_and(is_tests) {
                folder.file_name()
            } else {
                None
            };
            found.extend(name.map(|name| name.to_string_lossy().into_owned()));
        }
        Ok(found)
    }

    #[test]
    fn a_selection_becomes_a_filterset() {
        let some = Selection { programs: vec!["kernel", "netns_*"], tests: vec!["echo::tests::"] };
        assert_eq!(some.filter(), "binary(kernel) | binary(netns_*) | test(echo::tests::)");
        assert_eq!(Selection::default().filter(), "none()");
    }

    #[test]
    fn skipped_tests_are_listed_with_their_program() {
        let text = "    Finished `test` profile\n     Running unittests src/lib.rs (target/debug/deps/rswarm_types-1a)\na::b: test\n\n\
                    1 test, 0 benchmarks\n     Running tests/netns_run.rs (/t/debug/deps/netns_run-2b)\nc: test\n";
        assert_eq!(listed(text, Rights::Namespaces), ["netns_run::c"]);
        assert!(listed(text, Rights::Hosts).is_empty());
    }

    #[test]
    fn all_groups_exist() {
        let all = Selection::by_rights(|_| true);
        let programs = programs().unwrap();
        for pattern in all.programs {
            assert!(programs.iter().any(|program| matches(pattern, program)), "no test is called {pattern}");
        }
    }
}
