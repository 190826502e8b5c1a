use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::Command;

use rustix::fs::{CWD, Mode, XattrFlags, mknodat, setxattr};

use super::*;

/// Two layers of an image, and a container's own layer.
struct Sample(tempfile::TempDir);

impl Sample {
    fn new() -> Self {
        let sample = Self(tempfile::tempdir().unwrap());
        for (layer, files) in [
            ("low", &["etc/passwd", "etc/old", "usr/bin/tool", "gone/a", "gone/b"][..]),
            ("high", &["etc/passwd", "usr/lib/so"]),
        ] {
            for file in files {
                sample.write(layer, file, layer);
            }
        }
        sample.whiteout("high", "etc/old");
        fs::create_dir(sample.at("own", "")).unwrap();
        sample
    }

    fn at(&self, layer: &str, path: &str) -> PathBuf {
        self.0.path().join(layer).join(path)
    }

    fn write(&self, layer: &str, path: &str, text: &str) {
        let path = self.at(layer, path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn whiteout(&self, layer: &str, path: &str) {
        let path = self.at(layer, path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    }

    fn layers(&self) -> Vec<PathBuf> {
        ["low", "high"].map(|layer| self.at(layer, "")).to_vec()
    }

    fn changes(&self) -> Vec<String> {
        let letter = |kind| match kind {
            ChangeKind::Modified => 'C',
            ChangeKind::Added => 'A',
            ChangeKind::Deleted => 'D',
        };
        let found = changes(&self.layers(), &self.at("own", "")).unwrap();
        found.iter().map(|change| format!("{} /{}", letter(change.kind), change.path.display())).collect()
    }
}

/// Returns the paths in an archive, as `tar` prints them.
fn listed(archive: &[u8], dir: &Path) -> Vec<String> {
    let file = dir.join("archive.tar");
    fs::write(&file, archive).unwrap();
    let output = Command::new("tar").arg("tf").arg(&file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn changes_match_docker_diff() {
    let sample = Sample::new();
    assert_eq!(sample.changes(), Vec::<String>::new());
    // Simulate a file that was opened for writing but not changed: overlayfs copies it with its old time.
    let copied = Command::new("cp").arg("-a").args([sample.at("high", "usr"), sample.at("own", "usr")]).status();
    assert!(copied.unwrap().success());
    assert_eq!(sample.changes(), Vec::<String>::new());
    sample.write("own", "etc/passwd", "longer than before");
    // `/etc/hosts` is mounted in every container, so it is not a change.
    sample.write("own", "etc/hosts", "");
    // The image's upper layer had deleted this file.
    sample.write("own", "etc/old", "new");
    sample.whiteout("own", "usr/bin/tool");
    sample.write("own", "new/deep/file", "x");
    let expected = [
        "C /etc",
        "A /etc/old",
        "C /etc/passwd",
        "A /new",
        "A /new/deep",
        "A /new/deep/file",
        "C /usr",
        "C /usr/bin",
        "D /usr/bin/tool",
    ];
    assert_eq!(sample.changes(), expected);
}

#[test]
fn a_folder_that_was_made_for_mounts_is_no_change() {
    let sample = Sample::new();
    fs::create_dir(sample.at("empty", "")).unwrap();
    sample.write("own", "etc/hosts", "");
    let changes = || changes(&[sample.at("empty", "")], &sample.at("own", "")).unwrap().len();
    assert_eq!(changes(), 0);
    sample.write("own", "etc/motd", "");
    assert_eq!(changes(), 2);
}

#[test]
fn a_recreated_folder_hides_its_old_content_and_no_change_is_listed_twice() {
    let sample = Sample::new();
    sample.write("own", "gone/b", "again");
    setxattr(sample.at("own", "gone"), crate::tarball::tree::OPAQUE, b"y", XattrFlags::empty()).unwrap();
    assert_eq!(sample.changes(), ["C /gone", "D /gone/a", "C /gone/b"]);
    let found = changes(&sample.layers(), &sample.at("own", "")).unwrap();
    let mut layer = Vec::new();
    pack_changes(&sample.at("own", ""), &found, &mut layer).unwrap();
    assert_eq!(listed(&layer, sample.0.path()), ["gone/", "gone/.wh.a", "gone/b"]);
}

#[test]
fn an_export_matches_what_overlayfs_shows() {
    let sample = Sample::new();
    sample.whiteout("own", "gone");
    symlink("passwd", sample.at("own", "link")).unwrap();
    let mut whole = Vec::new();
    pack_whole(&sample.layers(), &sample.at("own", ""), &mut whole).unwrap();
    let expected = ["etc/", "etc/passwd", "link", "usr/", "usr/bin/", "usr/bin/tool", "usr/lib/", "usr/lib/so"];
    assert_eq!(listed(&whole, sample.0.path()), expected);
    let into = sample.0.path().join("out");
    fs::create_dir(&into).unwrap();
    let unpacked = Command::new("tar").arg("xf").arg(sample.0.path().join("archive.tar")).arg("-C").arg(&into).status();
    assert!(unpacked.unwrap().success());
    assert_eq!(fs::read_to_string(into.join("etc/passwd")).unwrap(), "high");
    // A container that was never started has no layer of its own.
    let mut whole = Vec::new();
    pack_whole(&sample.layers(), &sample.at("none", ""), &mut whole).unwrap();
    assert!(listed(&whole, sample.0.path()).contains(&"gone/a".to_owned()));
}

#[test]
fn links_attributes_and_holes_are_kept() {
    let sample = Sample::new();
    let big = sample.at("own", "big");
    fs::File::create(&big).unwrap().set_len(64 << 20).unwrap();
    sample.write("own", "one", "x");
    fs::hard_link(sample.at("own", "one"), sample.at("own", "two")).unwrap();
    setxattr(sample.at("own", "one"), "user.colour", b"red", XattrFlags::empty()).unwrap();
    let found = changes(&sample.layers(), &sample.at("own", "")).unwrap();
    let mut layer = Vec::new();
    pack_changes(&sample.at("own", ""), &found, &mut layer).unwrap();
    let diff_id = crate::Digest::of(&layer);
    let (blob, into) = (sample.0.path().join("blob"), sample.0.path().join("unpacked"));
    fs::write(&blob, &layer).unwrap();
    fs::create_dir(&into).unwrap();
    crate::layer::unpack::unpack(&blob, diff_id, &into, u64::MAX).unwrap();
    let stat = |name: &str| fs::metadata(into.join(name)).unwrap();
    assert_eq!(stat("one").ino(), stat("two").ino());
    assert!(stat("big").len() == 64 << 20 && stat("big").blocks() < 100, "{} blocks", stat("big").blocks());
    let folder = openat_folder(&into);
    assert_eq!(
        attribute(&crate::tarball::pack::open(&folder, c"one", OFlags::empty()).unwrap(), "user.colour").unwrap(),
        b"red"
    );
}

fn openat_folder(path: &Path) -> OwnedFd {
    rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty()).unwrap()
}
