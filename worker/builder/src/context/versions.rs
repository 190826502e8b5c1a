//! Records which version of each of a client's files this node has, so that the next build asks only for the others.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use prost::Message as _;
use rswarm_api::pb::ContextEntry;
use rswarm_image::Digest;

use super::sync::NS_PER_S;

/// The versions of the files in a copy of a context. By default, none is known and none is recorded.
#[derive(Default)]
pub struct Versions {
    earlier: HashSet<Digest>,
    /// One line for each complete file. If lines are lost, their files are only transferred again.
    record: Option<BufWriter<File>>,
    ignores_cache: bool,
}

fn version(entry: &ContextEntry) -> Digest {
    Digest::of(&entry.encode_to_vec())
}

impl Versions {
    /// Reads the record at `path`, and starts a new one. With `ignores_cache`, a file counts as unchanged only if the
    /// client knows for sure.
    pub fn open(path: &Path, ignores_cache: bool) -> io::Result<Self> {
        let earlier = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => HashSet::new(),
            text => text?.lines().filter_map(Digest::from_hex).collect(),
        };
        Ok(Self { earlier, record: Some(BufWriter::new(File::create(path)?)), ignores_cache })
    }

    /// Returns whether the previous build had the same content for this entry.
    pub fn had(&self, entry: &ContextEntry) -> bool {
        // Programs can set the time of modification, but not the time of change. A whole second proves nothing: it
        // comes from an archive, from a fixed date, or from a file system that cannot tell two quick changes apart.
        let time = if entry.changed_ns != 0 || self.ignores_cache { entry.changed_ns } else { entry.modified_ns };
        time % NS_PER_S != 0 && self.earlier.contains(&version(entry))
    }

    /// Notes that the copy has the complete content of this entry.
    pub fn add(&mut self, entry: &ContextEntry) -> io::Result<()> {
        self.record.as_mut().map_or(Ok(()), |record| writeln!(record, "{}", version(entry).hex()))
    }

    pub fn finish(self) -> io::Result<()> {
        self.record.map_or(Ok(()), |mut record| record.flush())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_size_and_time_do_not_prove_the_same_content() {
        let root = tempfile::tempdir().expect("a folder");
        let path = root.path().join("versions");
        let entry =
            |modified_ns, inode, changed_ns| ContextEntry { modified_ns, inode, changed_ns, ..Default::default() };
        let marked = ContextEntry { xattrs: [("user.a".into(), "1".into())].into(), ..entry(5, 0, 0) };
        for (first, second, ignores_cache, expected) in [
            (entry(NS_PER_S, 1, 7), entry(NS_PER_S, 1, 7), true, true),
            (entry(5, 1, 7), entry(5, 1, 8), false, false),
            (entry(5, 1, 7), entry(5, 2, 7), false, false),
            (entry(5, 1, NS_PER_S), entry(5, 1, NS_PER_S), false, false),
            // BuildKit's clients tell only the time of modification.
            (entry(5, 0, 0), entry(5, 0, 0), false, true),
            (entry(5, 0, 0), entry(5, 0, 0), true, false),
            (entry(NS_PER_S, 0, 0), entry(NS_PER_S, 0, 0), false, false),
            (entry(5, 0, 0), marked, false, false),
        ] {
            let mut versions = Versions::open(&path, false).expect("opened");
            versions.add(&first).and_then(|()| versions.finish()).expect("written");
            let versions = Versions::open(&path, ignores_cache).expect("opened");
            assert_eq!(versions.had(&second), expected, "{first:?} {second:?} {ignores_cache}");
        }
    }
}
