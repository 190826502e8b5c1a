use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;

use tar::{Builder, EntryType, Header};

use super::*;

/// A directory tree to copy from or to.
struct Sample {
    dir: tempfile::TempDir,
}

impl Sample {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join("root").join(path);
        fs::create_dir_all(at("data/sub")).unwrap();
        fs::create_dir_all(at("empty")).unwrap();
        fs::write(at("data/sub/file"), "content").unwrap();
        fs::set_permissions(at("data/sub/file"), fs::Permissions::from_mode(0o640)).unwrap();
        fs::hard_link(at("data/sub/file"), at("data/again")).unwrap();
        symlink("sub/file", at("data/link")).unwrap();
        symlink("/data", at("short")).unwrap();
        symlink("../../../../outside", at("up")).unwrap();
        fs::write(dir.path().join("outside"), "secret").unwrap();
        rustix::fs::mknodat(rustix::fs::CWD, at("pipe"), FileType::Fifo, 0o644.into(), 0).unwrap();
        Self { dir }
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    fn pack(&self, path: &str, follows: bool) -> Result<Vec<u8>, CopyError> {
        let mut archive = Vec::new();
        pack_files(&self.root(), path, follows, &mut archive).map(|()| archive)
    }

    fn names(&self, path: &str, follows: bool) -> Vec<String> {
        let archive = self.pack(path, follows).unwrap_or_else(|e| panic!("{path}: {e}"));
        let mut archive = tar::Archive::new(archive.as_slice());
        archive.entries().unwrap().map(|e| e.unwrap().path().unwrap().display().to_string()).collect()
    }

    /// Copies `from` to `path`, and returns the content of the file `then` or the error.
    fn put(&self, from: &str, path: &str, then: &str) -> Result<String, String> {
        let archive = Self::new().pack(from, false).unwrap();
        let to = Destination { root: &self.root(), path, is_whole: false, owner: None, replaces_folders: false };
        unpack_files(to, archive.as_slice()).map_err(|e| e.to_string())?;
        Ok(fs::read_to_string(self.root().join(then)).unwrap_or_else(|e| format!("{then}: {e}")))
    }
}

#[test]
fn an_archive_begins_with_the_last_name_of_the_path() {
    let sample = Sample::new();
    assert_eq!(sample.names("/data", false), ["data/", "data/again", "data/link", "data/sub/", "data/sub/file"]);
    assert_eq!(sample.names("data/sub/.", false), ["./", "./file"], "clients replace the point");
    assert_eq!(sample.names("/data/sub/file", false), ["file"]);
    // A link is copied as a link, unless the path means its target.
    assert_eq!(sample.names("short", false), ["short"]);
    assert_eq!(sample.names("short", true).len(), 5);
    assert_eq!(sample.names("short/", false).len(), 5);
    assert!(matches!(sample.pack("/nope", false), Err(CopyError::NotFound(_))));
    assert!(matches!(sample.pack("/data/again/", false), Err(CopyError::NotFolder(_))));
    // A path that would leave the tree does not exist.
    assert!(matches!(sample.pack("/up", true), Err(CopyError::NotFound(_))));
}

#[test]
fn a_destination_is_checked_as_in_docker() {
    let check = |from: &str, to: &str, then: &str, expected: Result<&str, &str>| {
        let got = Sample::new().put(from, to, then);
        assert_eq!(got, expected.map(str::to_owned).map_err(str::to_owned), "{from} to {to}");
    };
    let content = Ok("content");
    check("/data/sub/file", "/new", "new", content);
    check("/data/sub/file", "/empty", "empty/file", content);
    check("/data/sub/file", "/empty/", "empty/file", content);
    check("/data/sub/file", "/empty/as", "empty/as", content);
    check("/data/sub/file", "/new/", "new", Err("not a directory: /new/"));
    check("/data/sub/file", "/no/where", "no", Err("no such file or directory: /no"));
    check("/data/sub", "/new", "new/file", content);
    check("/data/sub", "/empty", "empty/sub/file", content);
    check("/data/sub/.", "/empty", "empty/file", content);
    check("/data/sub/.", "/new", "new/file", content);
    check("/data/sub", "/data/again", "data/again", Err("cannot copy a directory to a file: /data/again"));
    check("/data", "/new", "new/again", content);
    check("/data/sub/file", "/pipe", "pipe", Err("neither a directory nor a regular file: /pipe"));
    // Links are followed within the tree. The target of a link that would leave it is created below the root.
    check("/data/sub/file", "/short", "data/file", content);
    check("/data/sub/file", "/short/x", "data/x", content);
}

#[test]
fn nothing_is_written_outside_the_destination() {
    let sample = Sample::new();
    let _ = sample.put("/data/sub/file", "/up", "up");
    let _ = sample.put("/data/sub/file", "/../../outside", "outside");
    assert_eq!(fs::read_to_string(sample.dir.path().join("outside")).unwrap(), "secret");
    // This archive creates a link to the outside, and then writes through it.
    let mut evil = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_size(0);
    header.set_entry_type(EntryType::Symlink);
    evil.append_link(&mut header, "way", sample.dir.path()).unwrap();
    let mut header = Header::new_gnu();
    header.set_size(3);
    header.set_mode(0o644);
    evil.append_data(&mut header, "way/outside", &b"bad"[..]).unwrap();
    let to = Destination { root: &sample.root(), path: "/empty", is_whole: true, owner: None, replaces_folders: true };
    unpack_files(to, evil.into_inner().unwrap().as_slice()).unwrap();
    assert_eq!(fs::read_to_string(sample.dir.path().join("outside")).unwrap(), "secret");
}

#[test]
fn a_whole_archive_is_unpacked_into_an_existing_folder() {
    let sample = Sample::new();
    let archive = sample.pack("/data", false).unwrap();
    let root = sample.root();
    let to = |path| Destination { root: &root, path, is_whole: true, owner: Some((5, 6)), replaces_folders: false };
    unpack_files(to("/empty"), archive.as_slice()).unwrap();
    let file = fs::metadata(root.join("empty/data/sub/file")).unwrap();
    assert_eq!((file.uid(), file.gid(), file.mode() & 0o777), (5, 6, 0o640));
    assert_eq!(file.ino(), fs::metadata(root.join("empty/data/again")).unwrap().ino());
    for path in ["/new", "/data/again"] {
        assert!(unpack_files(to(path), archive.as_slice()).is_err(), "{path}");
    }
}

#[test]
fn a_folder_is_replaced_by_a_file_only_on_request() {
    let sample = Sample::new();
    let mut archive = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_size(1);
    header.set_mode(0o644);
    archive.append_data(&mut header, "sub", &b"x"[..]).unwrap();
    let archive = archive.into_inner().unwrap();
    let root = sample.root();
    let put = |replaces_folders| {
        let to = Destination { root: &root, path: "/data", is_whole: true, owner: None, replaces_folders };
        unpack_files(to, archive.as_slice()).map_err(|error| error.to_string())
    };
    assert_eq!(put(false), Err("cannot overwrite directory with non-directory: sub".into()));
    assert!(root.join("data/sub/file").exists());
    assert_eq!(put(true), Ok(()));
    assert!(root.join("data/sub").is_file());
}
