#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, symlink};

use rustix::fs::{FileType, Mode, fstat};
use rustix::io::Errno;

use super::{linux, portable};
use crate::tarball::pack::{Found, look};
use crate::tarball::parts;

/// Returns a folder with `outside` and `root`, and the open root.
fn sample() -> (tempfile::TempDir, OwnedFd) {
    let folder = tempfile::tempdir().unwrap();
    let (root, outside) = (folder.path().join("root"), folder.path().join("outside"));
    fs::create_dir_all(root.join("a/a")).unwrap();
    fs::write(&outside, "secret").unwrap();
    let links =
        [("up", "../.."), ("deep", "/a/a/"), ("loop", "loop"), ("link", "file"), ("out", outside.to_str().unwrap())];
    for parent in [root.clone(), root.join("a")] {
        fs::write(parent.join("file"), "").unwrap();
        links.iter().for_each(|(name, target)| symlink(target, parent.join(name)).unwrap());
    }
    (folder, fs::File::open(root).unwrap().into())
}

#[test]
fn a_client_resolves_every_path_as_the_kernel_does() {
    let (_folder, root) = sample();
    let names = ["", ".", "..", "a", "file", "up", "deep", "loop", "link", "out", "outside"];
    let mut paths = names.map(str::to_owned).to_vec();
    for _ in 0..2 {
        let longer = paths.iter().flat_map(|path| names.map(|name| format!("{path}/{name}")));
        paths = longer.chain(names.map(str::to_owned)).collect();
    }
    let plain = |path: std::io::Result<Vec<u8>>| parts(&path.unwrap()).unwrap().join(&b'/');
    let depths = (portable::Depth::below(&root).unwrap(), linux::Depth::below(&root).unwrap());
    for text in &paths {
        let path = text.as_bytes();
        for follows in [false, true] {
            let own = portable::Located::find(&root, path, follows).map(|found| {
                let Found::In(parent, name) = found.to_pack() else { panic!("{text} needs /proc") };
                assert_eq!(look(parent, name).unwrap().unwrap().st_ino, found.stat.st_ino, "{text}");
                (found.stat.st_ino, plain(found.path(&root)))
            });
            let expected = linux::Located::find(&root, path, follows);
            assert_eq!(own, expected.map(|found| (found.stat.st_ino, plain(found.path(&root)))), "{text} {follows}");
        }
        let own = portable::folder_in(&root, path).map(|it| (fstat(&it).unwrap().st_ino, depths.0.of(&it)));
        assert_eq!(
            own,
            linux::folder_in(&root, path).map(|it| (fstat(&it).unwrap().st_ino, depths.1.of(&it))),
            "{text}"
        );
    }
    assert_eq!(depths.0.of(&portable::enter(&root, b"..").unwrap()), Ok(None));
}

#[test]
fn a_client_creates_pipes_but_no_devices_and_sets_nothing_through_a_link() {
    let (folder, root) = sample();
    let make = |name: &[u8], kind| portable::make_node(&root, name, kind, Mode::RUSR, 0);
    assert_eq!(make(b"pipe", FileType::Fifo), Ok(()));
    assert!(folder.path().join("root/pipe").metadata().unwrap().file_type().is_fifo());
    assert_eq!(make(b"out", FileType::Fifo), Err(Errno::EXIST));
    assert_eq!(make(b"disk", FileType::BlockDevice), Err(Errno::NOTSUP));
    assert_eq!(portable::set_attribute(&root, b"out", b"user.a", b"1"), Err(Errno::NOTSUP));
}
