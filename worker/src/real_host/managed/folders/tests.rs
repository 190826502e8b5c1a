use rswarm_types::volume::FolderInPlace;

use super::*;

const GROUP: GroupId = GroupId(7);

fn disk() -> (tempfile::TempDir, Folders) {
    let dir = tempfile::tempdir().unwrap();
    let folders = Folders(dir.path().to_owned(), HostPaths(dir.path().join("containers")));
    (dir, folders)
}

fn mark(role: MarkRole, index: u64) -> Mark {
    let entry = EntryId { era: 0, index };
    Mark { group: GROUP, volumes: vec!["va".into(), "vb".into()], role, entry, ..Mark::default() }
}

fn kept(id: u128) -> KeptCopy {
    KeptCopy { id: KeptId(id), ..KeptCopy::default() }
}

fn fill(folder: &Path, text: &str) {
    fs::create_dir_all(folder).unwrap();
    fs::write(folder.join("file"), text).unwrap();
}

fn text(folder: &Path) -> String {
    fs::read_to_string(folder.join("file")).unwrap()
}

fn holding(folders: &Folders) -> Holding {
    folders.holdings().unwrap().remove(&GROUP).unwrap_or_default()
}

#[test]
fn an_owner_whose_volume_is_gone_has_no_mark_even_after_an_empty_one_appears() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "one");
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    assert_eq!(holding(&folders).mark, Some(mark(MarkRole::Owner, 1)));
    fs::remove_dir_all(folders.volume("va").0).unwrap();
    assert!(folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap_err().to_string().contains("volume va is gone"));
    fs::create_dir_all(folders.volume("va").data()).unwrap();
    assert_eq!(holding(&folders).mark, None);
}

#[test]
fn sealed_folders_become_a_copy_and_return_while_a_stranger_of_the_same_name_is_kept() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "ours");
    folders.write_mark(&mark(MarkRole::Sealed, 1)).unwrap();
    let label = CopyLabel { seal: Some(EntryId { era: 0, index: 1 }), ..CopyLabel::default() };
    folders.change(&mark(MarkRole::Standby, 2), Kind::ToCopy(label.to_pb()), &kept(1)).unwrap();
    assert!(!folders.volume("va").0.exists());
    assert_eq!((holding(&folders).copy, holding(&folders).kept.len()), (Some(label), 0));

    fill(&folders.volume("va").data(), "stranger");
    fill(&folders.volume("vb").data(), "other stranger");
    folders.change(&mark(MarkRole::Owner, 3), Kind::FromCopy(pb::Plain {}), &kept(2)).unwrap();
    assert_eq!(text(&folders.volume("va").data()), "ours");
    assert!(!folders.volume("vb").0.exists());
    let now = holding(&folders);
    assert_eq!((now.mark, now.copy), (Some(mark(MarkRole::Owner, 3)), None));
    assert_eq!(now.kept[0].volumes, ["va", "vb"]);

    folders.release(GROUP, true).unwrap();
    assert!(!folders.volume("va").0.exists());
    assert_eq!(text(&folders.kept(GROUP, KeptId(2)).join("va/_data")), "stranger");
    folders.remove_kept(GROUP, KeptId(2)).unwrap();
    assert_eq!(folders.groups().unwrap(), []);
}

#[test]
fn a_change_that_stopped_after_its_first_volume_is_completed() {
    let (_dir, folders) = disk();
    for name in ["va", "vb"] {
        fill(&folders.volume(name).data(), "old");
        fill(&folders.restore(GROUP).join("volumes").join(name), "restored");
    }
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    // A file in the place of the second volume's new folder interrupts the change.
    write(&folders.of(GROUP).join("new/vb"), b"").unwrap();
    folders.change(&mark(MarkRole::Owner, 2), Kind::FromRestore(pb::Plain {}), &kept(1)).unwrap_err();
    assert_eq!(holding(&folders).mark, None);
    fs::remove_file(folders.of(GROUP).join("new/vb")).unwrap();
    assert_eq!(holding(&folders).mark, Some(mark(MarkRole::Owner, 2)));
    for name in ["va", "vb"] {
        assert_eq!(text(&folders.volume(name).data()), "restored");
        assert_eq!(text(&folders.kept(GROUP, KeptId(1)).join(name).join("_data")), "old");
    }
}

#[test]
fn releasing_an_absorbed_group_leaves_the_volumes_of_the_other_one() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "one");
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    let other = Mark { group: GroupId(8), ..mark(MarkRole::Owner, 2) };
    folders.write_mark(&other).unwrap();
    folders.release(GROUP, true).unwrap();
    assert_eq!(folders.holdings().unwrap().into_values().map(|one| one.mark).collect::<Vec<_>>(), [Some(other)]);
}

#[test]
fn only_the_hashes_of_former_receivers_are_deleted() {
    let (_dir, folders) = disk();
    folders.forget_receivers(GROUP, &[]).unwrap();
    for node in [1, 2] {
        fill(&folders.sent(GROUP, NodeId(node)), "hashes");
    }
    folders.forget_receivers(GROUP, &[NodeId(2)]).unwrap();
    assert_eq!(names(&folders.of(GROUP).join("sent")).unwrap(), [NodeId(2).to_string()]);
}

#[test]
fn the_volumes_of_an_unreadable_mark_are_still_known() {
    let (_dir, folders) = disk();
    for name in ["va", "ordinary"] {
        fill(&folders.volume(name).data(), "one");
    }
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    assert_eq!(folders.all_marked().unwrap()[&GROUP].mark, mark(MarkRole::Owner, 1));
    fs::write(folders.of(GROUP).join(MARK), [0xff; 3]).unwrap();
    let found = folders.all_marked().unwrap().remove(&GROUP).unwrap().mark;
    assert_eq!((found.role, found.volumes), (MarkRole::Sealed, vec!["va".to_owned()]));
    assert_eq!(holding(&folders).mark, None);
}

#[test]
fn a_copy_that_was_taken_just_before_a_crash_is_usable_again() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "one");
    folders.write_mark(&mark(MarkRole::Sealed, 1)).unwrap();
    folders.change(&mark(MarkRole::Standby, 2), Kind::ToCopy(CopyLabel::default().to_pb()), &kept(1)).unwrap();
    folders.copy(GROUP).take().unwrap();
    assert!(folders.copy(GROUP).read().is_err());
    assert_eq!(holding(&folders).copy, Some(CopyLabel::default()));
    assert!(folders.copy(GROUP).read().is_ok());
}

#[test]
fn a_restore_that_cannot_be_recorded_leaves_no_unfinished_file() {
    let (_dir, folders) = disk();
    fill(&folders.restore(GROUP), "saved");
    // Every write to this device fails as on a full disk.
    std::os::unix::fs::symlink("/dev/full", folders.of(GROUP).join("restored.tmp")).unwrap();
    let error = folders.finish_restore(GROUP, EntryId { era: 0, index: 1 }).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    assert_eq!(names(&folders.of(GROUP)).unwrap(), ["restore"]);
}

#[test]
fn the_unfinished_files_of_a_killed_daemon_are_removed_with_their_group() {
    let (_dir, folders) = disk();
    folders.write_mark(&mark(MarkRole::Standby, 1)).unwrap();
    for name in ["mark.tmp", "change.tmp", "restored.tmp", "hook.tmp"] {
        fs::write(folders.of(GROUP).join(name), "half").unwrap();
    }
    folders.release(GROUP, false).unwrap();
    assert_eq!(folders.groups().unwrap(), []);
}

#[test]
fn an_interrupted_release_is_noticed_and_can_be_completed() {
    let (_dir, folders) = disk();
    for name in ["va", "vb"] {
        fill(&folders.volume(name).data(), "one");
    }
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    // A file in the place of the second volume interrupts the release.
    write(&folders.of(GROUP).join("former/vb"), b"").unwrap();
    folders.release(GROUP, true).unwrap_err();
    assert_eq!(holding(&folders), Holding { invalid_mark: Some(EntryId { era: 0, index: 1 }), ..Holding::default() });
    fs::remove_file(folders.of(GROUP).join("former/vb")).unwrap();
    folders.release(GROUP, true).unwrap();
    assert_eq!((names(&folders.0).unwrap(), folders.groups().unwrap()), (vec![GROUPS.to_owned()], vec![]));
}

#[test]
fn only_empty_folders_are_leftovers() {
    let (_dir, folders) = disk();
    fill(&folders.kept(GROUP, KeptId(1)), "old");
    fs::create_dir_all(folders.kept(GroupId(8), KeptId(2))).unwrap();
    folders.remove_leftovers().unwrap();
    assert_eq!(folders.groups().unwrap(), [GROUP]);
    assert_eq!(text(&folders.kept(GROUP, KeptId(1))), "old");
}

#[test]
fn a_full_disk_during_a_change_is_reported_as_such_with_the_kept_copies() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "old");
    fill(&folders.restore(GROUP).join("volumes/va"), "restored");
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    let fail_next_mark = || std::os::unix::fs::symlink("/dev/full", folders.of(GROUP).join("mark.tmp")).unwrap();
    fail_next_mark();
    folders.change(&mark(MarkRole::Owner, 2), Kind::FromRestore(pb::Plain {}), &kept(1)).unwrap_err();
    fail_next_mark();
    let Holding { stuck: Some(stuck), kept, .. } = holding(&folders) else { panic!("the change is not stuck") };
    assert!(stuck.problem.contains("No space left"), "{stuck:?}");
    assert_eq!((stuck.volumes.len(), kept.len()), (2, 1));
    let done = holding(&folders);
    assert_eq!((done.mark, done.stuck), (Some(mark(MarkRole::Owner, 2)), None));
    // Without a stored change, a shortage that has passed hides nothing.
    assert_eq!(folders.stuck_holding(GROUP, &ErrorKind::OutOfMemory.into()).unwrap(), holding(&folders));
}

#[test]
fn a_lack_of_file_descriptors_or_memory_does_not_count_as_lost_data() {
    let read = |code| unless_damaged::<Holding>(GROUP, Err(io::Error::other(io::Error::from_raw_os_error(code))));
    assert!([libc::EMFILE, libc::ENFILE, libc::ENOMEM].into_iter().all(|code| read(code).is_err()));
    assert_eq!(read(libc::EIO).unwrap(), Holding::default());
}

#[test]
fn a_copy_becomes_a_kept_copy_and_the_mark_stays() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "newest");
    folders.write_mark(&mark(MarkRole::Sealed, 1)).unwrap();
    folders.change(&mark(MarkRole::Standby, 2), Kind::ToCopy(CopyLabel::default().to_pb()), &kept(1)).unwrap();
    folders.change(&mark(MarkRole::Standby, 0), Kind::CopyToKept(pb::Plain {}), &kept(2)).unwrap();
    let now = holding(&folders);
    assert_eq!((now.mark, now.copy, now.kept.len()), (Some(mark(MarkRole::Standby, 2)), None, 1));
    assert_eq!(text(&folders.kept(GROUP, KeptId(2)).join("va/_data")), "newest");
}

#[test]
fn a_restore_leaves_the_volumes_that_it_does_not_contain() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "old");
    fill(&folders.volume("vb").data(), "old");
    fill(&folders.restore(GROUP).join("volumes/va"), "restored");
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    folders.change(&mark(MarkRole::Owner, 2), Kind::FromRestore(pb::Plain {}), &kept(1)).unwrap();
    assert_eq!(["va", "vb"].map(|name| text(&folders.volume(name).data())), ["restored", "old"]);
}

#[test]
fn a_removal_deletes_files_only_in_the_part_that_needs_no_lock() {
    let (_dir, folders) = disk();
    fill(&folders.volume("va").data(), "many");
    folders.write_mark(&mark(MarkRole::Owner, 1)).unwrap();
    folders.detach(GROUP, true).unwrap();
    assert_eq!(text(&folders.of(GROUP).join("former/va/_data")), "many");
    folders.purge(GROUP).unwrap();
    assert!(!folders.of(GROUP).join("former").exists());
    assert!(holding(&folders).invalid_mark.is_some(), "the next daemon would not complete the removal");
}

/// Returns a mark whose volume `va` is a folder in place.
fn mark_with(path: &Path, role: MarkRole, index: u64) -> Mark {
    let folder =
        FolderInPlace { volume: "va".into(), path: path.display().to_string(), is_file: false, is_of_host: false };
    Mark { in_place: vec![folder], ..mark(role, index) }
}

/// Does what the last pass of a restore does for `va`.
fn save(folders: &Folders, content: &str) {
    let folder = folders.0.join("draft");
    fill(&folder, content);
    let volume = rswarm_copier::Volume { name: "va".into(), folder, metadata: Vec::new(), except: Vec::new() };
    Copy::from_folders(folders.saved(GROUP), &[volume], &[]).unwrap();
}

#[test]
fn a_restore_waits_for_its_folder_in_place_and_writes_through_its_link() {
    let ((_dir, folders), project) = (disk(), tempfile::tempdir().unwrap());
    let (link, real) = (project.path().join("data"), project.path().join("real"));
    std::os::unix::fs::symlink(&real, &link).unwrap();
    folders.write_mark(&mark_with(&link, MarkRole::Sealed, 1)).unwrap();
    fill(&folders.restored_data(GROUP, "va"), "restored");
    save(&folders, "present");
    let next = mark_with(&link, MarkRole::Owner, 2);
    folders.change(&next, Kind::FromRestore(pb::Plain {}), &kept(1)).unwrap_err();
    assert!(holding(&folders).stuck.unwrap().problem.contains("put it back"));

    fill(&real.join("later"), "present");
    assert_eq!(holding(&folders).mark, Some(next));
    assert_eq!((text(&real), names(&real).unwrap().len(), link.is_symlink()), ("restored".into(), 1, true));
    assert_eq!(text(&folders.kept(GROUP, KeptId(1)).join("va/_data")), "present");
    folders.release(GROUP, true).unwrap();
    assert_eq!(text(&link), "restored");
}

#[test]
fn a_repeated_restore_does_not_clear_what_it_has_written_back() {
    let ((_dir, folders), project) = (disk(), tempfile::tempdir().unwrap());
    fill(project.path(), "present");
    save(&folders, "present");
    for name in ["va", "vb"] {
        fill(&folders.restored_data(GROUP, name), "restored");
    }
    write(&folders.of(GROUP).join("new/vb"), b"").unwrap();
    let next = mark_with(project.path(), MarkRole::Owner, 2);
    folders.change(&next, Kind::FromRestore(pb::Plain {}), &kept(1)).unwrap_err();
    fs::remove_file(folders.of(GROUP).join("new/vb")).unwrap();
    assert_eq!((holding(&folders).mark, text(project.path())), (Some(next), "restored".into()));
}

#[test]
fn a_folder_that_a_failover_leaves_is_a_kept_copy_and_outlives_its_removal() {
    let ((_dir, folders), project) = (disk(), tempfile::tempdir().unwrap());
    fill(project.path(), "newest");
    folders.write_mark(&mark_with(project.path(), MarkRole::Owner, 1)).unwrap();
    folders.change(&mark(MarkRole::Standby, 2), Kind::ToKept(pb::Plain {}), &kept(1)).unwrap();
    assert_eq!(holding(&folders).kept[0].volumes, ["va"]);
    let (_, opened) = folders.open_kept(&folders.kept(GROUP, KeptId(1)), "va").unwrap().unwrap();
    assert_eq!(text(&opened.path), "newest");
    folders.remove_kept(GROUP, KeptId(1)).unwrap();
    assert_eq!((text(project.path()), holding(&folders).kept.len()), ("newest".into(), 0));
}

#[test]
fn a_converted_folder_stays_with_a_hint() {
    let ((_dir, folders), project) = (disk(), tempfile::tempdir().unwrap());
    fill(project.path(), "ours");
    folders.write_mark(&mark_with(project.path(), MarkRole::Sealed, 1)).unwrap();
    save(&folders, "ours");
    folders.change(&mark(MarkRole::Owner, 2), Kind::FromRestore(pb::Plain {}), &kept(1)).unwrap();
    assert_eq!((text(&folders.volume("va").data()), holding(&folders).kept.len()), ("ours".into(), 0));
    assert_eq!(names(project.path()).unwrap(), [".rswarm-moved", "file"]);
    let refusal = crate::real_host::outdated::problem(project.path()).unwrap();
    assert!(refusal.contains("has moved to volume va;"), "{refusal}");
}

#[test]
fn a_missing_folder_or_disk_gives_no_copy_but_leaves_the_mark() {
    let ((_dir, folders), project) = (disk(), tempfile::tempdir().unwrap());
    let path = project.path().canonicalize().unwrap().join("data");
    let own = mark_with(&path, MarkRole::Owner, 1);
    let problem = || folders.open_source(&own.in_place[0]).err().map(|error| error.to_string());
    fill(&path, "ours");
    folders.write_mark(&own).unwrap();
    assert_eq!(problem(), None);
    fs::rename(&path, project.path().join("renamed")).unwrap();
    assert!(problem().unwrap().contains("does not exist"));
    assert_eq!(holding(&folders).mark.as_ref(), Some(&own));
    fs::create_dir(&path).unwrap();
    assert_eq!(problem(), None, "the user may start over");

    let records = folders.1.0.join(".disks");
    fs::create_dir_all(&records).unwrap();
    fs::write(records.join(format!("{}.json", rswarm_types::spec::path_name(&path))), "{}").unwrap();
    assert!(problem().unwrap().contains("is not mounted"));
}

#[test]
fn copies_have_a_single_file_where_containers_mount_it() {
    assert_eq!(rswarm_copier::FILE_ENTRY, rswarm_types::spec::ARCHIVE_ROOT);
}
