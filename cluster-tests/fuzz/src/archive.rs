//! Tar archives, as `pull`, `ADD` and `cp` unpack them. All paths here are those of the jail.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rswarm_image::{Destination, Digest, LayerError, LayerWriter, pack_files, unpack_files, unpack_layer};
use tar::{Builder, EntryType, Header};

use crate::target::{Target, position};

/// The input is an archive, whose checksums the target corrects.
pub const BYTES: Target = Target {
    name: "tar",
    input_bytes: 12 * BLOCK,
    is_jailed: true,
    words: WORDS,
    seeds: || SCRIPTS.iter().map(|script| archive(script.as_bytes())).collect(),
    check: |input| check(&with_checksums(input)),
    ..Target::BASE
};

/// Each line of the input is an entry: see [`archive`]. A change then never moves the headers out of their blocks.
pub const ENTRIES: Target = Target {
    name: "tar-entries",
    input_bytes: 1_024,
    seeds: || SCRIPTS.iter().map(|script| script.as_bytes().to_vec()).collect(),
    check: |input| check(&archive(input)),
    ..BYTES
};

const BLOCK: usize = 512;
const CHECKSUM: std::ops::Range<usize> = 148..156;
const INTO: &str = "/into";
const AGAIN: &str = "/again";
const LAYER_BYTES: u64 = 4 << 20;

const WORDS: &str = "../ ./ /outside ../outside /file /folder /lower absolute relative .wh. .wh..wh..opq ustar path= \
    linkpath= size= uid= gid= mtime= SCHILY.xattr.user. SCHILY.xattr.security.capability= GNU.sparse.major=1 \
    GNU.sparse.name= GNU.sparse.size= GNU.sparse.offset= GNU.sparse.numbytes= GNU.sparse.map=";

const SCRIPTS: &[&str] = &[
    "5 a\n0 a/b text\n1 c a/b\n2 d a\n0 d/e more\n6 pipe\n3 letters\n4 blocks\n0 a/b other",
    "2 a /outside\n0 a/file changed\n2 b ../outside/file\n0 b changed\n2 c ../outside/folder\n5 c\n1 d a/file",
    "2 a ../outside\n1 b a/file",
    "0 absolute/file changed\n5 relative/folder\n0 ../outside/file changed",
    "0 a/.wh.b\n5 a/b\n0 a/.wh..wh..opq\n0 .wh.a\n0 a file\n0 .wh..wh.plnk/1",
    "x - path=long/name mtime=-1.25 SCHILY.xattr.user.a=b\n0 a text\nL - long/link\nK - name\n2 a b\ng - comment=c",
    "x - GNU.sparse.size=9000 GNU.sparse.map=0,2,8192,2\n0 holes abcd",
    "x - GNU.sparse.size=9000000000000000000\n0 holes",
];

/// Converts lines `TYPE PATH TEXT` to an archive. `TYPE` is the type's byte in the header. `TEXT` is a link's target,
/// the records of a PAX header, or the content.
fn archive(script: &[u8]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for line in script.split(|byte| *byte == b'\n') {
        let mut words = line.splitn(3, |byte| *byte == b' ');
        let (Some(&[kind]), Some(path)) = (words.next(), words.next()) else { continue };
        let text = words.next().unwrap_or_default();
        if kind == b'x' {
            let text = String::from_utf8_lossy(text);
            let records = text.split(' ').filter_map(|record| record.split_once('='));
            builder.append_pax_extensions(records.map(|(key, value)| (key, value.as_bytes()))).expect("in memory");
            continue;
        }
        let (link, content) = if (b'1'..=b'6').contains(&kind) { (text, &[][..]) } else { (&[][..], text) };
        let mut header = Header::new_gnu();
        let fields = header.as_old_mut();
        // The library's own functions refuse paths with "..".
        fields.name.iter_mut().zip(path).for_each(|(to, from)| *to = *from);
        fields.linkname.iter_mut().zip(link).for_each(|(to, from)| *to = *from);
        header.set_entry_type(EntryType::new(kind));
        header.set_mode(0o4751);
        header.set_size(content.len() as u64);
        // No driver has this number.
        header.set_device_major(240).and_then(|()| header.set_device_minor(0)).expect("a GNU header");
        header.set_cksum();
        builder.append(&header, content).expect("in memory");
    }
    builder.into_inner().expect("in memory")
}

fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut all = input.to_vec();
    for block in all.as_chunks_mut::<BLOCK>().0.iter_mut().filter(|block| block[257..].starts_with(b"ustar")) {
        let mut header = Header::new_old();
        *header.as_mut_bytes() = *block;
        header.set_cksum();
        *block = *header.as_bytes();
    }
    all
}

fn check(entries: &[u8]) -> bool {
    // With a first header of our own, the archive never looks compressed. The decompressors are libraries.
    let whole = [&archive(b"5 ./")[..BLOCK], entries].concat();
    let is_pulled = confined(|| {
        // The digest is compared last, so a wrong one leaves out no work.
        match unpack_layer(&whole[..], Digest::of(b""), Path::new(INTO), LAYER_BYTES) {
            Ok(_) => panic!("a layer with another digest is accepted"),
            Err(LayerError::DiffId { actual, .. }) => {
                assert_eq!(actual, Digest::of(&whole));
                true
            }
            Err(_) => false,
        }
    });
    let is_added = confined(|| {
        let mut writer = LayerWriter::open(Path::new(INTO), &["/lower".into()]).expect("the layers exist");
        writer.unpack(&whole[..], Path::new("")).and_then(|()| writer.finish()).is_ok()
    });
    let is_accepted = confined(|| {
        let is_accepted = copy(&whole, INTO);
        if is_accepted {
            check_round_trip();
        }
        is_accepted
    });
    let at = position(entries, BLOCK);
    if is_accepted && !CHECKSUM.contains(&at) && entries.iter().take(BLOCK).any(|byte| *byte != 0) {
        let mut damaged = whole;
        damaged[BLOCK + at] ^= 1;
        assert!(!confined(|| copy(&damaged, INTO)), "a header is accepted after byte {at} has changed");
    }
    is_pulled && is_added && is_accepted
}

fn copy(archive: &[u8], root: &str) -> bool {
    let to = Destination { root: Path::new(root), path: "/", is_whole: true, owner: None, replaces_folders: true };
    unpack_files(to, archive).is_ok()
}

/// Checks that the unpacked files are the same after they are packed and unpacked again.
fn check_round_trip() {
    let Some(first) = listing(INTO, &[]) else { return };
    let mut packed = Vec::new();
    pack_files(Path::new(INTO), "/.", false, &mut packed).expect("unpacked files can be packed");
    assert!(copy(&packed, AGAIN), "our own archive is refused");
    assert_eq!(Some(first), listing(AGAIN, &[]));
}

/// Runs `unpack` with empty destinations, and checks that nothing else changes.
fn confined<T>(unpack: impl FnOnce() -> T) -> T {
    const OWN: [&str; 2] = [INTO, AGAIN];
    let outside = || {
        let files = listing("/", &[INTO, AGAIN, "/proc"]).expect("the files outside the destination have grown");
        let times = |path: &Path| {
            let file = Path::new("/").join(path).symlink_metadata().expect("listed");
            (file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec())
        };
        let times: Vec<_> = files.keys().map(PathBuf::as_path).chain([Path::new("")]).map(times).collect();
        (files, times)
    };
    OWN.iter().try_for_each(fs::create_dir).expect("the jail has room");
    let before = outside();
    let result = unpack();
    assert_eq!(before, outside(), "files outside the destination have changed");
    OWN.iter().try_for_each(fs::remove_dir_all).expect("the destinations can be removed");
    result
}

#[derive(Debug, PartialEq)]
struct File {
    mode: u32,
    owner: (u32, u32),
    device: u64,
    /// Number of hard links; 0 for folders.
    links: u64,
    /// Content, or the target of a symbolic link.
    content: Vec<u8>,
}

/// Returns the files below a folder, or `None` if they are so many, large or deep that a copy could reach a limit.
fn listing(root: &str, skipped: &[&str]) -> Option<BTreeMap<PathBuf, File>> {
    let (mut all, mut folders, mut bytes) = (BTreeMap::new(), vec![PathBuf::from(root)], 0);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if skipped.iter().any(|other| path == Path::new(other)) {
                continue;
            }
            let file = path.symlink_metadata().expect("listed");
            bytes += file.len();
            if all.len() > 200 || bytes > 256 << 10 || path.as_os_str().len() > 400 {
                return None;
            }
            let content = if file.is_file() {
                fs::read(&path).expect("a file")
            } else {
                fs::read_link(&path).unwrap_or_default().into_os_string().into_encoded_bytes()
            };
            let links = if file.is_dir() { 0 } else { file.nlink() };
            let found =
                File { mode: file.mode(), owner: (file.uid(), file.gid()), device: file.rdev(), links, content };
            all.insert(path.strip_prefix(root).expect("below the root").to_owned(), found);
            folders.extend(file.is_dir().then_some(path));
        }
    }
    Some(all)
}
