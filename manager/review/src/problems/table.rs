//! The table that says what rswarm does about each kind of problem.
//!
//! The order of the rows is the order of the messages, and the first problem that refuses a change is the one that its
//! author reads. The leader also holds a task for `data_out_of_reach` and `second_database`. These two rules take their
//! obstacles from `rswarm_reconcile::orchestrate::gate`, so a command and a start cannot disagree.

use rswarm_types::finding::Code;

use super::Reaction::{Ask, Ignore, Refuse, Warn};
use super::Rule::{Changed, Lasting, Repeated, Request, Shared};
use super::Status::{Fault, Silent, Warning};
use super::*;

#[rustfmt::skip]
pub(super) const KINDS: &[Kind] = &[
    //   rule                                           person  commit  status
    kind(Request(unmanageable_data::in_deploy),         Refuse, Refuse, Silent),
    kind(Request(taken_name::in_deploy),                Refuse, Refuse, Silent),
    kind(Request(renamed_project::on_old_data),         Refuse, Refuse, Silent),
    kind(Request(removed_home::in_removal),             Refuse, Refuse, Silent),
    kind(Changed(other_meaning::in_change),             Refuse, Refuse, Silent),
    kind(Changed(missing_sidecars::in_change),          Refuse, Refuse, Silent),
    kind(Changed(excluded_home::in_change),             Refuse, Refuse, Silent),
    kind(Changed(data_out_of_reach::in_change),         Refuse, Refuse, Silent),
    kind(Changed(second_database::in_change),           Refuse, Refuse, Silent),
    kind(Changed(stranded_data::in_change),             Refuse, Refuse, Silent),
    kind(Changed(divided_volume::in_change),            Refuse, Refuse, Silent),
    kind(Changed(volume_options::in_change),            Refuse, Refuse, Silent),
    kind(Changed(renamed_service::by_dockers_client),   Refuse, Refuse, Silent),
    kind(Request(foreign_folder::with_database),        Refuse, Refuse, Silent),
    kind(Request(outdated_folder::in_deploy),           Refuse, Refuse, Silent),
    kind(Request(incomplete_save_point::in_rollback),   Refuse, Refuse, Silent),

    kind(Request(kept_setting::in_deploy),              Warn,   Warn,   Silent),
    kind(Request(undone_by_commit::in_change),          Warn,   Warn,   Silent),
    kind(Request(skipped_deploy::in_rollback),          Warn,   Warn,   Silent),
    kind(Request(limited_deployers::in_change),         Warn,   Warn,   Silent),
    kind(Request(renamed_project::as_new_stack),        Warn,   Warn,   Silent),
    kind(Request(foreign_folder::in_deploy),            Warn,   Warn,   Silent),
    kind(Request(stopped_service::in_change),           Warn,   Warn,   Silent),
    kind(Request(ended_protection::in_change),          Warn,   Refuse, Silent),
    kind(Request(opened_domain::in_change),             Warn,   Refuse, Silent),

    kind(Changed(left_data::of_database),               Ask,    Refuse, Silent),
    kind(Changed(left_data::of_other_program),          Warn,   Refuse, Silent),
    kind(Changed(unnamed_volume::in_change),            Warn,   Refuse, Silent),
    kind(Changed(renamed_service::with_other_settings), Warn,   Refuse, Silent),
    kind(Changed(ended_canaries::in_change),            Warn,   Refuse, Silent),
    kind(Lasting(started_without_data::in_state),       Ignore, Ignore, Warning(Code::DataLeftBehind)),
    kind(Lasting(shared_folder::in_state),              Warn,   Refuse, Silent),
    kind(Changed(second_database::without_guard),       Ask,    Refuse, Silent),
    kind(Repeated(shared_volume::of_database),          Ask,    Refuse, Warning(Code::VolumeWriters)),
    kind(Repeated(shared_volume::of_other_program),     Warn,   Refuse, Silent),
    kind(Repeated(divided_volume::in_state),            Warn,   Refuse, Warning(Code::DataLeftBehind)),
    kind(Repeated(missed_volume::in_state),             Warn,   Refuse, Silent),
    kind(Repeated(split_volume::without_common_node),   Warn,   Refuse, Silent),
    kind(Changed(opened_port::in_change),               Warn,   Warn,   Silent),
    kind(Lasting(unknown_caller::in_state),             Warn,   Warn,   Silent),
    kind(Lasting(other_data::in_state),                 Ignore, Refuse, Silent),
    kind(Lasting(second_writer::of_service),            Ignore, Refuse, Silent),

    kind(Lasting(volume_options::in_state),             Ignore, Ignore, Warning(Code::VolumeOptions)),
    kind(Shared(split_volume::in_state),                Ignore, Ignore, Warning(Code::VolumeSplit)),
    kind(Lasting(second_writer::of_container),          Ignore, Ignore, Fault(Code::VolumeWriters)),
    kind(Lasting(left_data::in_state),                  Ignore, Ignore, Warning(Code::DataReplaced)),
    kind(Lasting(unnamed_volume::in_state),             Ignore, Ignore, Warning(Code::VolumeUnnamed)),
    kind(Lasting(second_database::in_state),            Ignore, Ignore, Warning(Code::VolumeWriters)),
    kind(Lasting(outdated_folder::in_state),            Ignore, Ignore, Warning(Code::FolderUnused)),
    kind(Lasting(unmanageable_data::in_state),          Ignore, Ignore, Warning(Code::VolumeUnmanageable)),
];

const fn kind(rule: Rule, person: Reaction, commit: Reaction, status: Status) -> Kind {
    assert!(matches!(status, Silent) || !matches!(rule, Request(_) | Changed(_)), "status has no change to look at");
    Kind { rule, person, commit, status }
}
