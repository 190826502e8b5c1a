//! Transfers in a temporary folder. They need root, because they set owners and create devices.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::time::Duration;

use crate::common::tree::{assert_same, describe, noise};
use crate::common::{Fault, PAUSED, Pair, Writers, program, wait_until};
use rswarm_copier::{Copy, Error, Kind, Order, Volume, create_folder, remove_folder, usage};
use rustix::fs::{Mode, OFlags};
use tempfile::TempDir;

const MIB: usize = 1 << 20;

fn pair() -> (TempDir, Pair) {
    let folder = tempfile::tempdir().unwrap();
    let pair = Pair::new(folder.path(), folder.path());
    (folder, pair)
}

fn patch(pair: &Pair, name: &str, at: u64, bytes: &[u8]) {
    File::options().write(true).open(pair.data.join(name)).unwrap().write_all_at(bytes, at).unwrap();
}

#[test]
fn only_changed_blocks_are_sent_and_other_files_keep_their_inodes_and_times() {
    let (_folder, pair) = pair();
    fs::write(pair.data.join("big"), noise(1, 2 * MIB)).unwrap();
    fs::write(pair.data.join("quiet"), "quiet").unwrap();
    assert!(pair.transfer(Kind::Draft, "").sent_bytes > 2 * MIB as u64);
    assert_eq!(pair.label(), None);
    assert!(
        matches!(pair.copy.read(), Err(Error::Incomplete(_))) && matches!(pair.copy.take(), Err(Error::Incomplete(_)))
    );
    assert!(pair.transfer(Kind::Still, "1").sent_bytes < 500);

    let stamp =
        || pair.copy.volume_folder("data").join("quiet").metadata().map(|it| (it.ino(), it.ctime_nsec())).unwrap();
    let before = stamp();
    patch(&pair, "big", 1_000_000, b"change");
    assert!((8192..9000).contains(&pair.transfer(PAUSED, "2").sent_bytes));
    pair.assert_equal();

    remove_folder(&pair.order.state).unwrap();
    assert!(pair.transfer(Kind::Still, "3").sent_bytes < 500);
    assert_eq!(stamp(), before);
}

#[test]
fn a_single_file_is_the_only_entry_of_its_volume_and_returns_into_the_same_inode() {
    let (folder, mut pair) = pair();
    let (file, copied) = (pair.data.join("app.db"), pair.copy.volume_folder("data").join(rswarm_copier::FILE_ENTRY));
    fs::write(&file, noise(1, MIB)).unwrap();
    pair.order.volumes[0].folder.clone_from(&file);
    pair.transfer(PAUSED, "1");
    patch(&pair, "app.db", 100_000, b"change");
    assert!(pair.transfer(Kind::Still, "2").sent_bytes < 9000);

    let before = (fs::read(&file).unwrap(), file.metadata().unwrap().ino());
    fs::write(&file, noise(2, 2 * MIB)).unwrap();
    rswarm_copier::refill(&copied, &file, &[], &folder.path().join("scratch")).unwrap();
    assert!((fs::read(&file).unwrap(), file.metadata().unwrap().ino()) == before);
}

#[test]
fn an_interrupted_transfer_continues_in_the_middle_of_a_file() {
    let (_folder, pair) = pair();
    // The first file goes straight into the folder, and the second one into a journal.
    for (seed, name) in [(1, "first"), (2, "second")] {
        let before = pair.label();
        fs::write(pair.data.join(name), noise(seed, 8 * MIB)).unwrap();
        assert!(pair.run(Kind::Still, &mut Writers::idle(name), Fault::Kill(3 * MIB as u64)).is_none());
        let (sent, _) = pair.run(Kind::Still, &mut Writers::idle(name), Fault::Cut(4 * MIB as u64)).unwrap();
        assert!(matches!(sent, Err(Error::Link(_))), "{sent:?}");
        assert_eq!(pair.label(), before);
        assert!(pair.transfer(Kind::Still, name).sent_bytes < 5 * MIB as u64);
        pair.assert_equal();
    }
}

#[test]
fn drafts_and_readers_leave_the_folders_at_a_complete_instant() {
    let (_folder, pair) = pair();
    let write = |text: &str| fs::write(pair.data.join("file"), text).map(|()| describe(&pair.data)).unwrap();
    let first = write("one");
    pair.transfer(Kind::Still, "1");
    write("draft");
    pair.transfer(Kind::Draft, "");
    let guard = pair.copy.read().unwrap();
    let second = write("two");
    pair.transfer(PAUSED, "2");
    write("another draft");
    pair.transfer(Kind::Draft, "");
    pair.copy.recover().unwrap();
    assert_eq!((guard.label(), pair.label().as_deref()), (&b"1"[..], Some("2")));
    assert_same(&first, &pair.copied());

    drop(guard);
    for _ in 0..2 {
        let (label, volumes) = pair.copy.take().unwrap();
        assert_eq!((&*label, volumes.len(), &*volumes[0].metadata), (&b"2"[..], 1, &b"{}"[..]));
        assert_same(&second, &describe(&volumes[0].folder));
    }
    assert!(matches!(pair.fail(Kind::Still, &mut Writers::idle("3")), (Error::Peer(_), Error::Taken(_))));
    assert!(matches!(pair.copy.read(), Err(Error::Taken(_))));
    pair.copy.remove().unwrap();
    assert!(!pair.copy_folder.exists());
}

#[test]
fn a_reader_that_has_seen_a_label_gets_that_copy() {
    let (_folder, pair) = pair();
    for label in (0..20).map(|round| round.to_string()) {
        std::thread::scope(|scope| {
            let transfer = scope.spawn(|| pair.transfer(Kind::Still, &label));
            while pair.copy.label().unwrap().as_deref() != Some(label.as_bytes()) && !transfer.is_finished() {
                std::thread::yield_now();
            }
            assert_eq!(pair.copy.read().unwrap().label(), label.as_bytes());
        });
    }
}

#[test]
fn a_journal_can_be_applied_again_after_a_crash() {
    let (folder, pair) = pair();
    let mut dice = common::tree::dice();
    common::tree::change(&pair.data, folder.path(), &mut dice, 100);
    pair.transfer(Kind::Still, "1");
    let guard = pair.copy.read().unwrap();
    common::tree::change(&pair.data, folder.path(), &mut dice, 60);
    pair.transfer(Kind::Still, "2");
    drop(guard);
    let journal = fs::read_dir(pair.copy_folder.join("journals")).unwrap().next().unwrap().unwrap().path();
    let bytes = fs::read(&journal).unwrap();
    for _ in 0..2 {
        fs::write(&journal, &bytes).unwrap();
        pair.copy.recover().unwrap();
        assert!(!journal.exists());
        pair.assert_equal();
    }
}

#[test]
fn a_former_owner_becomes_a_standby_and_gets_only_the_differences() {
    let (folder, pair) = pair();
    fs::write(pair.data.join("big"), noise(1, MIB)).unwrap();
    pair.transfer(Kind::Still, "moved");
    let other = folder.path().join("other");
    fs::create_dir(&other).unwrap();
    let back = Pair::new(&other, &other);
    fs::rename(&pair.copy.take().unwrap().1[0].folder, &back.data).unwrap();
    assert_eq!(pair.copy.take().unwrap().1, []);

    for _ in 0..2 {
        Copy::from_folders(&back.copy_folder, &pair.order.volumes, b"sealed").unwrap();
    }
    assert_eq!(back.copy.read().unwrap().label(), b"sealed");
    assert!(Copy::from_folders(&back.copy_folder, &back.order.volumes, b"other data").is_err());
    patch(&back, "big", 5, b"change");
    assert!(back.transfer(PAUSED, "new").sent_bytes < 9000);
    back.assert_equal();
}

#[test]
fn volumes_join_and_leave_a_group() {
    let (folder, mut pair) = pair();
    pair.transfer(Kind::Still, "1");
    let added =
        Volume { name: "added".to_owned(), folder: folder.path().join("added"), metadata: vec![1], except: Vec::new() };
    create_folder(&added.folder).unwrap();
    fs::write(added.folder.join("file"), "text").unwrap();
    pair.order.volumes.push(added.clone());
    pair.order.volumes[0].metadata = vec![2];
    pair.transfer(Kind::Still, "2");
    let listed = |copy: &Copy| copy.volumes().unwrap().into_iter().map(|it| (it.name, it.metadata)).collect::<Vec<_>>();
    assert_eq!(listed(&pair.copy), [("added".to_owned(), vec![1]), ("data".to_owned(), vec![2])]);
    assert_same(&describe(&added.folder), &describe(&pair.copy.volume_folder("added")));

    pair.order.volumes.remove(0);
    pair.transfer(Kind::Still, "3");
    assert_eq!(listed(&pair.copy), [("added".to_owned(), vec![1])]);
    assert!(!pair.copy.metadata_file("data").exists());

    remove_folder(&added.folder).unwrap();
    assert!(matches!(pair.fail(Kind::Still, &mut Writers::idle("4")), (Error::Io { .. }, Error::Peer(_))));
    pair.order.volumes[0].name = "../up".to_owned();
    assert!(matches!(pair.fail(Kind::Still, &mut Writers::idle("4")).0, Error::Invalid(_)));
    assert_eq!(pair.label().as_deref(), Some("3"));
}

#[test]
fn the_copy_shows_the_instant_of_the_freeze() {
    let (_folder, pair) = pair();
    let (mut count, mut frozen) = (0, None);
    let mut writers = Writers::new("1", |call| {
        count += 1;
        match call {
            "label" => frozen = Some(describe(&pair.data)),
            _ if call != "thaw" || frozen.is_none() => fs::write(pair.data.join("file"), noise(count, 50_000)).unwrap(),
            _ => fs::remove_file(pair.data.join("file")).unwrap(),
        }
        Ok(())
    });
    pair.run(PAUSED, &mut writers, Fault::None).unwrap().0.unwrap();
    assert!(writers.calls.ends_with(&["before", "freeze", "label", "thaw", "after"]), "{:?}", writers.calls);
    drop(writers);
    assert_same(&frozen.unwrap(), &pair.copied());

    for kind in [Kind::Still, Kind::Unpaused] {
        let mut writers = Writers::idle("2");
        pair.run(kind, &mut writers, Fault::None).unwrap().0.unwrap();
        assert_eq!(writers.calls, ["before", "label", "after"]);
    }
}

#[test]
fn a_failed_pause_completes_no_copy_and_leaves_nothing_frozen() {
    let (_folder, pair) = pair();
    pair.transfer(Kind::Still, "good");
    fs::write(pair.data.join("file"), "new").unwrap();
    let all = ["before", "freeze", "label", "thaw", "after"];
    for (failing, calls) in [
        ("before", &["before", "after"][..]),
        ("freeze", &["before", "freeze", "after"]),
        ("thaw", &all),
        ("after", &all),
    ] {
        let mut is_last = false;
        let mut writers = Writers::new("bad", |call| {
            is_last |= call == "before";
            if is_last && call == failing { Err(format!("{call} failed")) } else { Ok(()) }
        });
        assert_eq!(pair.fail(PAUSED, &mut writers).0, Error::Pause(format!("{failing} failed")));
        assert!(writers.calls.ends_with(calls), "{:?}", writers.calls);
    }
    let (max_pause, mut writers) = (Duration::from_nanos(1), Writers::idle("bad"));
    assert_eq!(pair.fail(Kind::Paused { max_pause }, &mut writers).0, Error::PauseTooLong { max_pause });
    assert!(writers.calls.ends_with(&all));
    assert_eq!(pair.copy.read().unwrap().label(), b"good");
    assert_eq!(pair.copied().len(), 1);
}

#[test]
fn damage_at_either_end_is_reported_and_then_repaired() {
    let (folder, pair) = pair();
    fs::write(pair.data.join("file"), "one").unwrap();
    pair.transfer(Kind::Still, "1");
    let mut state = fs::read_dir(&pair.order.state).unwrap().map(|entry| entry.unwrap());
    let index = state.find(|entry| entry.file_name().to_string_lossy().starts_with("index-")).unwrap();
    File::options().write(true).open(index.path()).unwrap().write_all_at(b"damage", 20).unwrap();
    assert!(matches!(pair.fail(Kind::Still, &mut Writers::idle("2")).0, Error::Invalid(_)));
    pair.transfer(Kind::Still, "2");

    let (copied, outside) = (pair.copy.volume_folder("data").join("file"), folder.path().join("outside"));
    fs::rename(&copied, &outside).unwrap();
    symlink(&outside, &copied).unwrap();
    fs::write(pair.data.join("file"), "two").unwrap();
    assert!(matches!(pair.fail(Kind::Still, &mut Writers::idle("3")).1, Error::Damaged(_)));
    assert_eq!((pair.label(), fs::read_to_string(outside).unwrap().as_str()), (None, "one"));
    pair.transfer(Kind::Still, "3");
    pair.assert_equal();
}

#[test]
fn holes_stay_holes() {
    let (_folder, pair) = pair();
    let file = File::create(pair.data.join("sparse")).unwrap();
    file.set_len(100 << 30).unwrap();
    file.write_all_at(&noise(1, MIB), 70 << 30).unwrap();
    pair.transfer(Kind::Still, "1");
    let copied = File::open(pair.copy.volume_folder("data").join("sparse")).unwrap();
    let mut bytes = vec![0; MIB];
    copied.read_exact_at(&mut bytes, 70 << 30).unwrap();
    assert!(bytes == noise(1, MIB) && copied.metadata().unwrap().len() == 100 << 30);
    assert!((MIB..2 * MIB).contains(&(usage(&pair.copy.root()).unwrap() as usize)));

    file.set_len(0).and_then(|()| file.set_len(100 << 30)).unwrap();
    pair.transfer(Kind::Still, "2");
    assert!(copied.metadata().unwrap().blocks() < 64);
}

#[test]
fn paths_may_be_longer_than_the_kernels_limit() {
    let (_folder, pair) = pair();
    let name = "n".repeat(200);
    let descend = |root: &std::path::Path, creates: bool| {
        (0..100).fold(File::open(root).unwrap(), |folder, _| {
            creates.then(|| rustix::fs::mkdirat(&folder, &name, Mode::RWXU).unwrap());
            rustix::fs::openat(&folder, &name, OFlags::DIRECTORY, Mode::empty()).unwrap().into()
        })
    };
    let deepest = descend(&pair.data, true);
    rustix::fs::openat(&deepest, "file", OFlags::CREATE | OFlags::WRONLY, Mode::RUSR).unwrap();
    rustix::fs::linkat(&deepest, "file", rustix::fs::CWD, pair.data.join("z"), rustix::fs::AtFlags::empty()).unwrap();
    pair.transfer(Kind::Still, "1");
    let copied = pair.copy.volume_folder("data");
    let inode = rustix::fs::statat(descend(&copied, false), "file", rustix::fs::AtFlags::empty()).unwrap().st_ino;
    assert_eq!(copied.join("z").metadata().unwrap().ino(), inode);

    remove_folder(&pair.data.join(&name)).unwrap();
    pair.transfer(Kind::Still, "2");
    pair.assert_equal();
}

#[test]
fn the_limit_spreads_a_transfer_over_several_progress_reports() {
    let (_folder, pair) = pair();
    fs::write(pair.data.join("zeros"), vec![0; 300_000]).unwrap();
    let order = Order { kind: Kind::Still, limit_bytes_per_s: Some(1000), is_compressed: false, ..pair.order.clone() };
    let (near, far) = tokio::io::duplex(MIB);
    let ((seen, mut reports), mut writers) = (tokio::sync::mpsc::unbounded_channel(), Writers::idle("1"));
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let report = |progress| seen.send(progress).unwrap();
        let midway = async {
            while let Some(rswarm_copier::Progress { sent_bytes, total_bytes, .. }) = reports.recv().await {
                if (200..100_000).contains(&sent_bytes) && total_bytes >= 300_000 {
                    return;
                }
            }
        };
        tokio::select! {
            sent = rswarm_copier::send(program(), &order, near, &mut writers, report) => panic!("{sent:?}"),
            received = rswarm_copier::receive(program(), &pair.copy_folder, far) => panic!("{received:?}"),
            () = midway => {}
        }
    });
    // Both processes have ended with their futures, or they would still hold their locks.
    assert!(pair.transfer(Kind::Still, "1").sent_bytes < 1000);
}

#[test]
fn the_process_ends_with_its_daemon() {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    let ((mut daemon, input), (_link, output)) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
    let mut child = program().as_std_mut().stdin(OwnedFd::from(input)).stdout(OwnedFd::from(output)).spawn().unwrap();
    std::io::Write::write_all(&mut daemon, b"{\"Receive\":\"unused\"}\n").unwrap();
    drop(daemon);
    wait_until("the process exits", || child.try_wait().unwrap().is_some());
    assert!(!child.wait().unwrap().success());
}
