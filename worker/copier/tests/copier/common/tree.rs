//! Random trees, random changes, and a description of a tree that does not use the copier.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rustix::fs::{AtFlags, CWD, FallocateFlags, FileType, Mode, Timespec, Timestamps, XattrFlags};

pub type Tree = BTreeMap<PathBuf, String>;

/// Names that are prefixes of each other, sort around `/`, or are not UTF-8.
const NAMES: &[&[u8]] = &[b"a", b"a.b", b"a0", b"b", b"c", b" ", b"\xff\xfe", b"new\nline", b"...", &[b'n'; 255]];
/// Read access for user 7, besides the three usual entries and the mask.
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x04\0\x07\0\0\0\x04\0\x05\0\xff\xff\xff\xff\
                     \x10\0\x05\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
/// `CAP_NET_BIND_SERVICE`
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// Returns a generator for `SEED`, or for a new seed.
pub fn dice() -> StdRng {
    let seed = std::env::var("SEED").map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    eprintln!("SEED={seed}");
    StdRng::seed_from_u64(seed)
}

/// Returns bytes that cannot be compressed.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn paths(root: &Path) -> Vec<PathBuf> {
    let mut found = vec![root.to_owned()];
    let mut next = 0;
    while let Some(path) = found.get(next).cloned() {
        if path.symlink_metadata().unwrap().is_dir() {
            found.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        }
        next += 1;
    }
    found.sort();
    found
}

pub fn describe(root: &Path) -> Tree {
    let mut first_names = BTreeMap::new();
    let describe = |path: PathBuf| {
        let (stat, name) = (path.symlink_metadata().unwrap(), path.strip_prefix(root).unwrap().to_owned());
        let first = first_names.entry(stat.ino()).or_insert(name.clone());
        let mut content = DefaultHasher::new();
        stat.is_file().then(|| fs::read(&path).unwrap()).hash(&mut content);
        let mut buffer = [0; 1024];
        let length = rustix::fs::llistxattr(&path, &mut buffer[..]).unwrap();
        let mut xattrs = BTreeMap::new();
        for name in
            buffer[..length].split(|byte| *byte == 0).filter(|it| !it.is_empty() && !it.starts_with(b"trusted.SGI"))
        {
            let mut value = [0; 256];
            let length = rustix::fs::lgetxattr(&path, name, &mut value[..]).unwrap();
            xattrs.insert(name.escape_ascii().to_string(), value[..length].escape_ascii().to_string());
        }
        let numbers = (stat.uid(), stat.gid(), stat.mtime(), stat.mtime_nsec(), stat.rdev());
        let (size, target) = (stat.is_file().then_some(stat.len()), fs::read_link(&path).ok());
        (name, format!("{:o} {numbers:?} {size:?} {:x} {target:?} {first:?} {xattrs:?}", stat.mode(), content.finish()))
    };
    paths(root).into_iter().map(describe).collect()
}

#[track_caller]
pub fn assert_same(wanted: &Tree, found: &Tree) {
    for path in wanted.keys().chain(found.keys()) {
        assert_eq!(wanted.get(path), found.get(path), "{path:?}");
    }
}

/// Makes random changes. Symbolic links may lead to `outside`.
pub fn change(root: &Path, outside: &Path, dice: &mut StdRng, count: usize) {
    for _ in 0..count {
        let all = paths(root);
        let mut pick = |is_wanted: fn(&fs::Metadata) -> bool| {
            let fitting: Vec<_> = all.iter().filter(|path| is_wanted(&path.symlink_metadata().unwrap())).collect();
            fitting.choose(dice).map(|path| (*path).clone())
        };
        let (folder, any) = (pick(|it| it.is_dir()).unwrap(), pick(|_| true).unwrap());
        let (file, leaf) = (pick(|it| it.is_file()), pick(|it| !it.is_dir()));
        let new = folder.join(OsStr::from_bytes(NAMES.choose(dice).unwrap()));
        let clear = |path: &Path| drop(fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)));
        let open = |path: &Path| File::options().write(true).open(path).unwrap();
        let bytes = noise(dice.random(), *[0, 1, 700, 8192, 8193, 40_000, 300_000].choose(dice).unwrap());
        let at = dice.random_range(0..40) * 4096 + *[0, 0, 77].choose(dice).unwrap();
        let set = |path: &Path, name: &str, value: &[u8]| {
            rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()).unwrap()
        };
        match (dice.random_range(0..22), file, leaf) {
            (0..3, ..) => {
                clear(&new);
                fs::write(&new, bytes).unwrap();
            }
            (3..5, ..) if new.as_os_str().len() < 1500 => {
                clear(&new);
                fs::create_dir(&new).unwrap();
            }
            (5, ..) => {
                clear(&new);
                symlink([outside, Path::new("../.."), Path::new("a")].choose(dice).unwrap(), &new).unwrap();
            }
            (6, ..) => {
                clear(&new);
                let kind = *[FileType::Fifo, FileType::Socket, FileType::CharacterDevice].choose(dice).unwrap();
                rustix::fs::mknodat(CWD, &new, kind, Mode::from_raw_mode(0o640), rustix::fs::makedev(1, 3)).unwrap();
            }
            (7..9, _, Some(leaf)) if !leaf.starts_with(&new) => {
                clear(&new);
                fs::hard_link(leaf, &new).unwrap();
            }
            (9, ..) if !new.starts_with(&any) && !any.starts_with(&new) => {
                clear(&new);
                fs::rename(&any, &new).unwrap();
            }
            (10, ..) if any != root => clear(&any),
            (11..14, Some(file), _) => open(&file).write_all_at(&bytes, at).unwrap(),
            (14, Some(file), _) => open(&file).set_len(at).unwrap(),
            (15, Some(file), _) => {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                rustix::fs::fallocate(open(&file), flags, at, bytes.len() as u64 + 1).unwrap();
            }
            (16, ..) => lchown(&any, Some(dice.random_range(0..3)), Some(dice.random_range(0..60_000))).unwrap(),
            (17, ..) if !any.is_symlink() => {
                fs::set_permissions(&any, Permissions::from_mode(dice.random_range(0..0o10000))).unwrap()
            }
            (18, ..) => {
                let time = Timespec {
                    tv_sec: dice.random_range(-1000..2_000_000_000),
                    tv_nsec: dice.random_range(0..1_000_000_000),
                };
                let times = Timestamps { last_access: time, last_modification: time };
                rustix::fs::utimensat(CWD, &any, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
            }
            (19, Some(file), _) => {
                let xattrs =
                    [("security.capability", CAPABILITY), ("system.posix_acl_access", ACL), ("user.empty", &[])];
                let (name, value) = xattrs.choose(dice).unwrap();
                set(&file, name, value);
            }
            (20, ..) => set(&folder, "system.posix_acl_default", ACL),
            (21, ..) if rustix::fs::lremovexattr(&any, "trusted.note").is_err() => {
                set(&any, "trusted.note", &at.to_le_bytes())
            }
            _ => {}
        }
    }
}
