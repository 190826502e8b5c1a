//! Transfers on each file system, in loop files.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::common::sys::Page;
use crate::common::tree::noise;
use crate::common::{Fault, PAUSED, Pair, Writers, wait_until};
use rswarm_copier::{Error, Kind, create_folder, remove_folder};
use tempfile::TempDir;

const MIB: usize = 1 << 20;

struct Disk {
    path: PathBuf,
    _folder: TempDir,
}

impl Disk {
    fn new(kind: &str, mebibytes: u64) -> Disk {
        let folder = tempfile::tempdir().unwrap();
        let (image, path) = (folder.path().join("image"), folder.path().join("the disk"));
        fs::create_dir(&path).unwrap();
        if kind == "tmpfs" {
            run(Command::new("mount").args(["-t", kind, "-o", &format!("size={mebibytes}m"), kind]).arg(&path));
        } else {
            File::create(&image).unwrap().set_len(mebibytes << 20).unwrap();
            let options: &[&str] = if kind == "ext4" { &["-q", "-b4096", "-I256"] } else { &["-q"] };
            run(Command::new(format!("mkfs.{kind}")).args(options).arg(&image));
            run(Command::new("mount").args(["-t", kind, "-o", "loop"]).args([&image, &path]));
        }
        Disk { path, _folder: folder }
    }

    fn folder(&self, name: &str) -> PathBuf {
        fs::create_dir(self.path.join(name)).map(|()| self.path.join(name)).unwrap()
    }

    fn pair(&self, name: &str) -> Pair {
        let folder = self.folder(name);
        Pair::new(&folder, &folder)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.path).status();
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Random trees, and the writes that time stamps miss.
fn check(disk: &Disk) {
    let pair = disk.pair("traps");
    let path = |name: &str| pair.data.join(name);
    let (mapped, long) = (Page::create(&path("mapped")), Page::create(&path("long")));
    mapped.store(1);
    long.store(1);
    fs::write(path("reset"), "old").unwrap();
    let written = path("reset").metadata().unwrap();

    disk.pair("random").shake(&disk.folder("outside"), 14);

    let is_trusted = || UNIX_EPOCH.elapsed().unwrap().as_secs() as i64 > written.ctime() + 2;
    wait_until("the stamps are old enough", is_trusted);
    fs::write(path("young"), "old").unwrap();
    // Like the end of a long write, this store changes no time, and is over once the freeze returns.
    let mut is_first = true;
    let mut writers = Writers::new("", |_| {
        std::mem::take(&mut is_first).then(|| long.store(2));
        Ok(())
    });
    pair.run(Kind::Draft, &mut writers, Fault::None).unwrap().0.unwrap();

    for (round, kind) in [(2, PAUSED), (3, PAUSED), (4, Kind::Still)] {
        mapped.store(round);
        fs::write(path("young"), [round; 3]).unwrap();
        let reset = File::options().write(true).open(path("reset")).unwrap();
        reset.write_all_at(&[round], 0).and_then(|()| reset.set_modified(written.modified()?)).unwrap();
        pair.transfer(kind, "trap");
        pair.assert_equal();
    }

    let inner = path("inner");
    fs::create_dir(&inner).unwrap();
    run(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&inner));
    let (error, _) = pair.fail(Kind::Still, &mut Writers::idle("mounted"));
    assert!(matches!(&error, Error::MountPoint(path) if path.contains("data/inner")), "{error}");
    fs::write(inner.join("file"), "kept").unwrap();
    assert!(remove_folder(&inner).is_err() && inner.join("file").exists());
}

#[test]
fn ext4_copies_random_trees_and_misses_no_write() {
    check(&Disk::new("ext4", 200));
}

#[test]
fn xfs_copies_random_trees_and_misses_no_write() {
    check(&Disk::new("xfs", 400));
}

#[test]
fn btrfs_copies_random_trees_and_misses_no_write() {
    check(&Disk::new("btrfs", 1000));
}

#[test]
fn tmpfs_copies_random_trees_and_misses_no_write() {
    check(&Disk::new("tmpfs", 200));
}

#[test]
fn btrfs_reads_a_snapshot_after_the_only_freeze() {
    let disk = Disk::new("btrfs", 1000);
    let pair = disk.pair("group");
    let file = File::create(pair.data.join("big")).unwrap();
    file.write_all_at(&noise(1, 8 * MIB), 0).unwrap();
    pair.transfer(PAUSED, "1");
    assert_eq!(pair.copy.volume_folder("data").metadata().unwrap().ino(), 256, "the copy is a subvolume");

    // More extents than one call returns.
    (0..300).for_each(|page| file.write_all_at(&noise(page + 2, 4096), page * 24_576).unwrap());
    let mut writers = Writers::idle("2");
    let sent = pair.run(PAUSED, &mut writers, Fault::None).unwrap().0.unwrap();
    assert_eq!(writers.calls, ["before", "freeze", "label", "thaw", "after"]);
    assert!(sent.sent_bytes < 301 * 8300);
    file.write_all_at(b"change", 7_000_000).unwrap();
    pair.transfer(PAUSED, "3");
    pair.assert_equal();
    let names = fs::read_dir(&pair.order.state).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with("snapshots-")).count(), 1);

    create_folder(&pair.data.join("nested")).unwrap();
    assert!(matches!(pair.fail(PAUSED, &mut Writers::idle("4")).0, Error::MountPoint(_)));
    remove_folder(&disk.path.join("group")).unwrap();
    assert_eq!(fs::read_dir(&disk.path).unwrap().count(), 0);
}

fn assert_reserve(disk: &Path) {
    let disk = rustix::fs::statvfs(disk).unwrap();
    assert!(disk.f_bavail * 100 >= disk.f_blocks * 5, "{} of {} blocks are free", disk.f_bavail, disk.f_blocks);
}

#[test]
fn a_full_target_is_reported_and_keeps_its_complete_copy() {
    let (source, target) = (Disk::new("tmpfs", 100), Disk::new("tmpfs", 8));
    let pair = Pair::new(&source.path, &target.path);
    let fill = |mebibytes| fs::write(pair.data.join("file"), noise(mebibytes as u64, mebibytes * MIB)).unwrap();
    fill(9);
    let (told, error) = pair.fail(Kind::Draft, &mut Writers::idle(""));
    assert!(matches!(error, Error::NoSpace { needed_bytes, .. } if needed_bytes > 8 << 20), "{error}");
    assert_eq!((told, pair.copy.volumes().unwrap()), (Error::Peer(error.to_string()), Vec::new()));

    // The last pass of a move checks only while it writes.
    assert!(matches!(pair.fail(Kind::Still, &mut Writers::idle("0")).1, Error::NoSpace { .. }));
    assert_reserve(&target.path);
    fill(2);
    pair.transfer(Kind::Still, "1");
    let complete = pair.copied();
    fill(5);
    assert!(matches!(pair.fail(PAUSED, &mut Writers::idle("2")).1, Error::NoSpace { .. }));
    assert_eq!(pair.copy.read().unwrap().label(), b"1");
    common::tree::assert_same(&complete, &pair.copied());
    fill(1);
    pair.transfer(PAUSED, "3");
    pair.assert_equal();
}

#[test]
fn a_refused_volume_is_measured_again_after_files_have_moved_out_of_it() {
    let (source, target) = (Disk::new("tmpfs", 100), Disk::new("tmpfs", 8));
    let pair = Pair::new(&source.path, &target.path);
    pair.transfer(PAUSED, "1");
    fs::write(pair.data.join("file"), noise(1, 9 * MIB)).unwrap();
    assert!(matches!(pair.fail(PAUSED, &mut Writers::idle("2")).1, Error::NoSpace { .. }));
    fs::rename(pair.data.join("file"), source.path.join("elsewhere")).unwrap();
    pair.transfer(PAUSED, "3");
}

#[test]
fn a_full_spool_is_reported_after_the_thaw() {
    let (source, target) = (Disk::new("tmpfs", 8), Disk::new("tmpfs", 100));
    let pair = Pair::new(&source.path, &target.path);
    let mut writers = Writers::new("1", |call| {
        (call == "before").then(|| fs::write(pair.data.join("file"), noise(1, 5 * MIB)).unwrap());
        Ok(())
    });
    assert!(matches!(pair.fail(PAUSED, &mut writers), (Error::NoSpace { .. }, Error::Peer(_))));
    assert!(writers.calls.ends_with(&["thaw", "after"]));
    assert_eq!(pair.label(), None);
}
