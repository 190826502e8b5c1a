//! Lists the rights, tools and programs that tests need. Each list has parts of the names that nextest prints.

use std::collections::BTreeSet;

use super::nextest::Test;
use super::tiers::MAIN_CLUSTERS;
use crate::rights::Rights;

/// Tests that create hosts with the lab.
pub const LABS: &[&str] = &["::netns ", "::netns_tools "];

/// All tests that need rights. The others run without any, even if xtask has them. A new test that needs rights
/// therefore fails until it is listed here, unless it only creates files that belong to root.
pub const RIGHTS: &[(Rights, &[&str])] = &[
    (
        Rights::Root,
        &[
            "echo::tests::a_host_answers_its_own_probe",
            "fast::frames::tests::",
            "copy::tests::a_whole_archive_is_unpacked_into_an_existing_folder",
            "copy::tests::a_folder_is_replaced_by_a_file_only_on_request",
            "copy::tests::nothing_is_written_outside_the_destination",
            "layer::unpack::tests::",
            "layer::writer::tests::a_folder_keeps_its_access_control_lists",
            "copy::tests::a_linked_layer_depends_only_on_the_folders_at_its_destination",
            "copy::tests::existing_folders_stay_and_new_ones_are_those_of_docker",
            "copy::tests::folders_keep_their_attributes_and_only_those_with_new_entries_get_a_new_time",
            "copy::tests::of_several_files_for_one_destination_the_last_one_remains",
            "::images ",
            "links_in_lower_layers_are_followed_but_never_out_of_the_image",
            "path_mtu::tests::the_path_to_this_host_carries_the_full_size",
            "rootfs::tests::an_empty_volume_is_filled_from_the_image_once",
        ],
    ),
    (Rights::Namespaces, &["::copier ", "::kernel ", "::package ", "::process ", "::tunnel "]),
    (
        Rights::Namespaces,
        &[
            "apparmor::tests::apparmor_accepts_the_profile",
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
    ),
    (Rights::Hosts, LABS),
    (
        Rights::Hosts,
        &[
            "::containers ",
            "netd_moves_to_the_cgroups_it_is_given",
            "version_2_opens_only_the_devices_that_rules_allow",
        ],
    ),
];

/// Something that xtask installs or builds for tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Common commands that a minimal Linux lacks, such as `git`, `tar` and `curl`.
    Commands,
    /// A few packages, and the images of busybox.
    Lab,
    /// The tools of all tests with namespaces.
    HostTools,
    /// All usual images, Docker's clients and an S3 server.
    ClusterTools,
    /// The newest dockerd and Compose. Only long tests may need them.
    NewestDocker,
    Node,
    Browser,
    Postgres,
    Sops,
    /// Debian's base image, with the packages of `examples/production`.
    Debian,
    /// `rswarm` itself.
    Program,
    /// `rswarm` without the daemon.
    Client,
    /// `rswarm` of 0.5.0, from the Git history.
    OlderProgram,
    /// The programs `hollow`, `backend` and `copier`.
    Helpers,
    /// The overlay's examples `converge` and `netd`.
    Examples,
}

/// The needs that do not follow from a test's rights.
pub const NEEDS: &[(Need, &[&str])] = &[
    (
        Need::Commands,
        &[
            "::images ",
            "::replay ",
            "::docker_api port::",
            "xtask release::tests::",
            "compression::tests::streams_of_several_parts",
            "layer::changed::tests::an_export_matches",
            "layer::unpack::tests::gnu_tar_reads",
            "layer::unpack::tests::sparse_files",
            "interrupt::tests::a_cancelled_process",
        ],
    ),
    (Need::Lab, LABS),
    (Need::NewestDocker, &["::netns takeover::the_newest_docker"]),
    (Need::Node, &["::netns dashboard::", "::netns sign_in::"]),
    (Need::Browser, &["::netns dashboard::"]),
    (Need::Postgres, &["::netns volumes::postgres::", "::netns teams::story::"]),
    (Need::Sops, &["::netns teams::previews::", "::netns teams::copies::", "::netns teams::story::"]),
    (Need::Debian, &["::netns production::"]),
    (Need::Program, LABS),
    (Need::Program, &["::package "]),
    (Need::Client, &["::netns laptop::", "::netns node_add::", "::netns sign_in::"]),
    (Need::OlderProgram, &["::netns jump::"]),
    (Need::Helpers, &["::netns_tools "]),
    (Need::Examples, &["::kernel "]),
];

pub fn rights(test: &Test) -> Rights {
    RIGHTS.iter().filter(|(_, parts)| test.is_in(parts)).map(|(rights, _)| *rights).max().unwrap_or(Rights::User)
}

pub fn of(test: &Test) -> BTreeSet<Need> {
    let tools: &[Need] = match rights(test) {
        _ if test.is_in(MAIN_CLUSTERS) => &[],
        _ if test.is_in(LABS) => &[Need::Commands, Need::HostTools, Need::ClusterTools],
        Rights::Namespaces | Rights::Hosts => &[Need::Commands, Need::HostTools],
        Rights::Root | Rights::User => &[],
    };
    NEEDS.iter().filter(|(_, parts)| test.is_in(parts)).map(|(need, _)| *need).chain(tools.iter().copied()).collect()
}
