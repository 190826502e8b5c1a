use rswarm_types::volume::{FolderInPlace, Move, Replica, Restore, VolumeOrders};
use rswarm_types::{ClusterId, GroupId};

use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

fn entry(index: u64) -> EntryId {
    EntryId { era: 0, index }
}

fn id(since: u64, number: u64) -> CopyId {
    CopyId { owned_since: entry(since), number }
}

/// Returns a group that `A` owns since entry 10, with `B` as its standby.
fn group() -> VolumeGroup {
    VolumeGroup {
        id: GroupId(1),
        name: "db".into(),
        volumes: vec!["db".into()],
        owner: Some(A),
        owned_since: entry(10),
        entry: entry(10),
        is_marked: true,
        sent: id(10, 3),
        replicas: vec![Replica { node: B, ..Replica::default() }],
        holders: vec![A, B],
        ..VolumeGroup::default()
    }
}

/// Returns the group after entry 30 has given it to `B`.
fn handed(origin: Origin) -> VolumeGroup {
    let (owned_since, replicas) = (entry(30), Vec::new());
    VolumeGroup { owner: Some(B), owned_since, entry: owned_since, origin, is_marked: false, replicas, ..group() }
}

fn holding(role: MarkRole, at: u64, number: u64) -> Holding {
    Holding { mark: Some(Mark { entry: entry(at), ..new_mark(&group(), role, id(10, number)) }), ..Holding::default() }
}

fn sealed(stop: u64) -> CopyLabel {
    CopyLabel { id: id(10, 4), seal: Some(entry(stop)), ..CopyLabel::default() }
}

#[test]
fn a_new_volume_starts_only_after_managers_know_its_mark() {
    let new = VolumeGroup { is_marked: false, sent: CopyId::default(), ..group() };
    let marked = holding(MarkRole::Owner, 10, 0);
    assert_eq!(plan(A, &new, &Holding::default()).change, marked.mark.clone().map(Change::Mark));
    assert!(!plan(A, &new, &marked).may_start);
    assert!(plan(A, &VolumeGroup { is_marked: true, ..new }, &marked).may_start);
}

#[test]
fn an_owner_seals_before_the_last_pass_and_ignores_earlier_orders_then() {
    let stopping =
        VolumeGroup { phase: Phase::Stopping(Move { to: B, ..Move::default() }), entry: entry(20), ..group() };
    let (open, closed) = (holding(MarkRole::Owner, 10, 3), holding(MarkRole::Sealed, 20, 4));
    let first = plan(A, &stopping, &open);
    assert_eq!((first.change, first.jobs, first.may_start), (closed.mark.clone().map(Change::Seal), vec![], false));
    assert_eq!(plan(A, &stopping, &closed).jobs, [Job::LastPass { to: B, seal: entry(20) }]);
    assert_eq!(plan(A, &group(), &closed), Plan { is_outdated: true, ..Plan::default() });
    let cancelled = VolumeGroup { entry: entry(21), ..group() };
    assert_eq!(plan(A, &cancelled, &closed).change, holding(MarkRole::Owner, 21, 4).mark.map(Change::Mark));
}

#[test]
fn an_empty_or_rolled_back_owner_starts_and_sends_nothing() {
    for disk in [Holding::default(), holding(MarkRole::Owner, 10, 2), holding(MarkRole::Standby, 5, 0)] {
        let plan = plan(A, &group(), &disk);
        assert!(!plan.doubt.is_empty() && !plan.may_start && plan.change.is_none() && plan.jobs.is_empty(), "{disk:?}");
        assert_eq!(plan.kills, ["db"]);
    }
}

#[test]
fn a_new_owner_takes_over_only_the_copy_that_the_record_names_and_only_once() {
    let moved = handed(Origin::Moved { copy: sealed(20) });
    let with = |copy| Holding { copy: Some(copy), ..holding(MarkRole::Standby, 10, 0) };
    assert!(matches!(plan(B, &moved, &with(sealed(20))).change, Some(Change::TakeOver(_, Source::Copy))));
    assert!(!plan(B, &moved, &with(sealed(15))).doubt.is_empty());
    // The disk has returned to the time before the node took over and wrote.
    assert!(!plan(B, &VolumeGroup { is_marked: true, ..moved }, &with(sealed(20))).doubt.is_empty());
}

#[test]
fn a_former_owner_keeps_its_folders_unless_its_seal_was_confirmed() {
    let moved = Origin::Moved { copy: sealed(20) };
    for (origin, disk, is_kept) in [
        (moved, holding(MarkRole::Sealed, 20, 4), false),
        (moved, holding(MarkRole::Sealed, 15, 4), true),
        (moved, holding(MarkRole::Owner, 20, 4), true),
        (Origin::Promoted { copy: id(10, 3) }, holding(MarkRole::Sealed, 20, 4), true),
    ] {
        let Some(Change::StepDown(_, leftover)) = plan(A, &handed(origin), &disk).change else { panic!("{disk:?}") };
        assert_eq!(matches!(leftover, Leftover::Kept(_)), is_kept, "{origin:?} {disk:?}");
    }
}

#[test]
fn a_receiver_takes_only_newer_copies_from_the_owner() {
    let disk = Holding { copy: Some(sealed(20)), ..holding(MarkRole::Standby, 10, 0) };
    assert_eq!(refusal(&group(), &disk, A, id(10, 5)), None);
    for (from, copy) in [(A, id(10, 4)), (A, id(11, 1)), (NodeId(3), id(10, 5))] {
        assert!(refusal(&group(), &disk, from, copy).is_some(), "{from} {copy:?}");
    }
}

#[test]
fn an_unconfirmed_group_lets_only_the_newest_data_run_on_and_overwrites_nothing() {
    let phase = Phase::Unconfirmed { reason: String::new(), answers: Vec::new() };
    let doubted = VolumeGroup { phase, entry: entry(40), ..group() };
    assert_eq!(plan(A, &doubted, &holding(MarkRole::Owner, 10, 3)), Plan::default());
    assert_eq!(plan(A, &doubted, &holding(MarkRole::Owner, 10, 2)).kills, ["db"]);
    assert_eq!(plan(B, &doubted, &holding(MarkRole::Standby, 10, 0)), Plan::default());
}

#[test]
fn a_fenced_owner_neither_renews_nor_ends_its_lease() {
    let leased = VolumeGroup { needs_lease: true, ..group() };
    let disk = Holding { mark: Some(new_mark(&leased, MarkRole::Owner, id(10, 3))), ..Holding::default() };
    assert_eq!(plan(A, &leased, &disk).lease, LeaseWish::Renew(entry(10)));
    let fenced = VolumeGroup { phase: Phase::Fencing { to: B }, entry: entry(20), ..leased };
    assert_eq!(plan(A, &fenced, &disk).lease, LeaseWish::Leave);
    let superseded = plan(A, &handed(Origin::Promoted { copy: id(10, 3) }), &disk);
    assert_eq!((superseded.lease, superseded.kills), (LeaseWish::Leave, vec!["db".to_owned()]));
}

#[test]
fn an_unknown_group_loses_no_data_and_waits_for_its_record_in_a_new_era() {
    let owner = holding(MarkRole::Owner, 10, 3);
    assert!(plan_unknown(&owner, 0, false).may_start);
    assert_eq!(plan_unknown(&owner, 7, false), Plan::default());
    assert_eq!(plan_unknown(&owner, 0, true), Plan::default());
    let standby = Holding { copy: Some(sealed(20)), ..holding(MarkRole::Standby, 10, 0) };
    assert_eq!(plan_unknown(&standby, 0, false), Plan::default());
    assert!(is_unsettled(&owner, 7, false));
    assert!(!is_unsettled(&owner, 0, false) && !is_unsettled(&owner, 7, true) && !is_unsettled(&standby, 0, false));
}

#[test]
fn a_sealed_mark_without_a_record_never_becomes_an_owners_mark_and_its_data_is_kept() {
    let voided = holding(MarkRole::Sealed, 0, 4);
    let first = plan_unknown(&holding(MarkRole::Sealed, 20, 4), 0, false);
    assert_eq!((first.change, first.may_start), (voided.mark.clone().map(Change::Mark), false));
    assert_eq!(plan_unknown(&voided, 0, false).change, None);
    let moved = handed(Origin::Moved { copy: sealed(20) });
    assert!(matches!(plan(A, &moved, &voided).change, Some(Change::StepDown(_, Leftover::Kept(_)))));
}

#[test]
fn an_owner_repeats_an_interrupted_release_unless_the_orders_are_outdated() {
    let interrupted = Holding { invalid_mark: Some(entry(10)), ..Holding::default() };
    let newer = Holding { invalid_mark: Some(EntryId { era: 1, index: 1 }), ..Holding::default() };
    for removes_data in [true, false] {
        let releasing = VolumeGroup { phase: Phase::Releasing { removes_data }, ..group() };
        assert_eq!(plan(A, &releasing, &interrupted), changing(Change::Release { removes_data }));
        assert_eq!(plan(A, &releasing, &Holding::default()).change, None);
        assert_eq!(plan(A, &releasing, &newer), Plan { is_outdated: true, ..Plan::default() });
    }
}

#[test]
fn a_protected_copy_is_neither_overwritten_nor_deleted() {
    let disk = Holding { copy: Some(sealed(20)), ..holding(MarkRole::Standby, 10, 0) };
    let group = VolumeGroup { protected: Some(id(10, 3)), ..group() };
    assert_eq!(plan(B, &group, &disk).change, Some(Change::KeepCopy));
    assert_eq!(plan(B, &VolumeGroup { is_marked: false, ..group.clone() }, &disk).jobs, [Job::RemoveRestore]);
    let releasing = VolumeGroup { phase: Phase::Releasing { removes_data: false }, ..group };
    assert_eq!(plan(A, &releasing, &holding(MarkRole::Owner, 10, 4)).change, None);
    assert_eq!(plan(B, &VolumeGroup { owner: None, ..releasing }, &disk).change, Some(Change::KeepCopy));
}

fn folder(path: &str) -> Vec<FolderInPlace> {
    vec![FolderInPlace { volume: "db".into(), path: path.into(), is_file: false, is_of_host: false }]
}

fn with_folder(path: &str, holding: Holding) -> Holding {
    Holding { mark: holding.mark.map(|mark| Mark { in_place: folder(path), ..mark }), ..holding }
}

#[test]
fn a_mark_follows_a_renamed_folder_but_never_just_forgets_it() {
    let [old, new] = ["/old", "/new"].map(|path| with_folder(path, holding(MarkRole::Owner, 10, 3)));
    let change =
        |in_place| plan_with_folders(A, &VolumeOrders { group: group(), in_place, ..Default::default() }, &old).change;
    assert_eq!(change(folder("/new")), new.mark.map(Change::Mark));
    assert_eq!([change(folder("/old")), change(Vec::new())], [None, None]);
}

#[test]
fn a_sealed_owner_saves_its_folders_before_a_restore_replaces_them() {
    let began = entry(15);
    let phase = Phase::Restoring(Restore { to: A, began, is_filled: true, ..Restore::default() });
    let group = VolumeGroup { phase, entry: entry(20), ..group() };
    let orders = VolumeOrders { group, in_place: folder("/data"), ..VolumeOrders::default() };
    let sealed = Holding { restored: Some(began), ..with_folder("/data", holding(MarkRole::Sealed, 20, 4)) };
    assert_eq!(plan_with_folders(A, &orders, &sealed).jobs, [Job::SaveFolders { began }]);
}

#[test]
fn the_source_of_a_first_move_offers_no_copy_that_lacks_its_folders() {
    let source = with_folder("/data", holding(MarkRole::Sealed, 20, 4));
    let change = plan(A, &handed(Origin::Moved { copy: sealed(20) }), &source).change;
    let Some(Change::StepDown(mark, Leftover::Copy(copy))) = change else { panic!("{change:?}") };
    assert!(mark.in_place.is_empty() && copy.is_unpaused);
}

const OURS: ClusterId = ClusterId(1);
const THEIRS: ClusterId = ClusterId(2);

/// Returns the group in era 9, restored from a backup of the era `saved`.
fn restored(saved: u64) -> VolumeGroup {
    let owned_since = EntryId { era: saved, index: 10 };
    let phase = Phase::Unconfirmed { reason: String::new(), answers: Vec::new() };
    let sent = CopyId { owned_since, number: 3 };
    VolumeGroup { phase, entry: EntryId { era: 9, index: 40 }, owned_since, sent, ..group() }
}

/// Returns the disk of a node that became the owner in this cluster and era, with its copy for backups.
fn owner_in(cluster: Option<ClusterId>, era: u64) -> Holding {
    let sent = CopyId { owned_since: EntryId { era, index: 50 }, number: 1 };
    let mark = Mark { cluster, entry: sent.owned_since, ..new_mark(&group(), MarkRole::Owner, sent) };
    Holding { mark: Some(mark), copy: Some(CopyLabel { id: sent, ..CopyLabel::default() }), ..Holding::default() }
}

fn arrived(group: &VolumeGroup, mut disk: Holding) -> Holding {
    for _ in 0..3 {
        match plan_arrival(OURS, group, &disk).and_then(|plan| plan.written_by(OURS).change) {
            Some(Change::KeepCopy) => disk.copy = None,
            Some(Change::Mark(mark)) => disk.mark = Some(mark),
            Some(other) => panic!("{other:?}"),
            None => return disk,
        }
    }
    panic!("the mark is still another cluster's: {disk:?}")
}

#[test]
fn a_rehearsals_data_outdates_nothing_and_runs_only_if_a_user_confirms_it() {
    for record in [restored(0), restored(3), group()] {
        let disk = arrived(&record, owner_in(Some(THEIRS), 5));
        let mark = disk.mark.clone().unwrap();
        assert_eq!((mark.role, mark.sent, disk.copy), (MarkRole::Sealed, CopyId::default(), None));
        let ready = VolumeGroup { phase: Phase::Ready, ..record };
        assert!(matches!(plan(B, &ready, &disk).change, Some(Change::StepDown(_, Leftover::Kept(_)))));
        let confirmed = VolumeGroup { entry: ready.entry, sent: mark.sent, ..handed(Origin::Confirmed) };
        assert!(matches!(plan(B, &confirmed, &disk).change, Some(Change::Mark(Mark { role: MarkRole::Owner, .. }))));
    }
}

#[test]
fn data_from_this_cluster_its_ancestor_or_an_earlier_release_keeps_its_rank() {
    for era in [0, 3] {
        assert_eq!(arrived(&restored(era), owner_in(Some(THEIRS), era)), owner_in(Some(OURS), era));
    }
    for cluster in [Some(OURS), None] {
        assert_eq!(plan_arrival(OURS, &restored(0), &owner_in(cluster, 5)), None);
    }
}

#[test]
fn managers_never_see_the_numbers_or_the_id_of_another_cluster() {
    let facts = |cluster| crate::volumes::group::facts(&owner_in(cluster, 5));
    assert_eq!(for_managers(OURS, facts(Some(OURS))), facts(None));
    let report = for_managers(OURS, facts(Some(THEIRS)));
    let (mark, copy) = (report.mark.unwrap(), report.copy.unwrap());
    assert_eq!(
        (mark.cluster, mark.sent, copy.id, copy.is_unpaused),
        (None, CopyId::default(), CopyId::default(), true)
    );
}
