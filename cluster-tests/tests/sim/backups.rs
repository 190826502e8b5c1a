//! The short sequences of commands on a project with backups. `swarmsim --backups 3` plays the longer ones, with all losses.
#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_cluster_tests::sim::{self, Loss, Sequence};

fn check(sequences: impl IntoIterator<Item = Sequence>) {
    let mut failed = Vec::new();
    for sequence in sequences {
        let violation = sim::backups(1, &sequence, None).violation;
        failed.extend(violation.map(|violation| format!("{violation}: swarmsim --orders '{sequence}'")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Plays one loss at each entry. The kinds of loss take turns.
fn check_losses(text: &str) {
    let sequence: Sequence = text.parse().unwrap();
    let entries = sim::backups(1, &sequence, None).entries;
    assert!(entries > 5, "{text} begins no operation");
    let all: Vec<_> = sequence.with_losses(entries).collect();
    check(all.chunks(Loss::ALL.len()).enumerate().map(|(entry, losses)| losses[entry % losses.len()].clone()));
}

#[test]
fn no_two_commands_lose_a_row_or_keep_the_project_down() {
    check(Sequence::all(2));
}

#[test]
fn a_rollback_with_data_survives_a_loss_at_each_entry() {
    check_losses("UpNew RollBackWithData");
}

#[test]
fn a_restore_of_a_deleted_database_survives_a_loss_at_each_entry() {
    check_losses("DownWithVolumes Restore");
}

#[test]
fn a_move_back_to_the_folder_survives_a_loss_at_each_entry() {
    check_losses("Move Move");
}

/// A release build cannot switch barriers off.
#[cfg(debug_assertions)]
#[test]
fn without_any_one_barrier_there_is_a_violation() {
    use rswarm_types::volume::Invariant;
    for barrier in Invariant::BARRIERS {
        let (text, harm) = match barrier {
            Invariant::RoundPausesTogether => ("BackUp Restore", "two instants"),
            Invariant::RestoreFillsAll => ("FailTarget Restore", "needless stop"),
            _ => ("BackUp Restore", "half a restore"),
        };
        let sequence: Sequence = text.parse().unwrap();
        let all = [sequence.clone()].into_iter().chain(sequence.with_losses(sim::backups(1, &sequence, None).entries));
        let mut found = all.filter_map(|sequence| sim::backups(1, &sequence, Some(barrier)).violation);
        assert!(found.any(|violation| [harm, "two instants"].contains(&violation.invariant)), "{barrier:?}");
    }
}
