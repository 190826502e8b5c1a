//! Lists a folder in sorted order, with little memory however large it is.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::rc::Rc;

use rustix::fs::Dir;

use crate::folder;
use crate::limits::SORTED_NAMES_MAX;

pub struct Listing {
    /// The next name of each run on disk, and all names of the last run, which stays in memory.
    names: BinaryHeap<Reverse<(Vec<u8>, Option<usize>)>>,
    runs: Vec<BufReader<Part>>,
}

impl Listing {
    pub fn new(folder: &File, scratch: &Path) -> io::Result<Listing> {
        Listing::in_runs(folder, scratch, SORTED_NAMES_MAX)
    }

    fn in_runs(folder: &File, scratch: &Path, run_names: usize) -> io::Result<Listing> {
        let mut listing = Listing { names: BinaryHeap::new(), runs: Vec::new() };
        let (mut names, mut spill) = (Vec::new(), None);
        for entry in Dir::new(folder.try_clone()?)? {
            let name = entry?.file_name().to_bytes().to_vec();
            if !folder::is_dot(&name) {
                names.push(name);
            }
            if names.len() == run_names {
                let file = match &spill {
                    Some(file) => file,
                    None => spill.insert(Rc::new(folder::scratch_file(scratch).map_err(io::Error::other)?)),
                };
                listing.spill(file, &mut names)?;
            }
        }
        listing.names.extend(names.into_iter().map(|name| Reverse((name, None))));
        Ok(listing)
    }

    pub fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let name = self.pop()?;
        // A folder that changes while it is read can return a name twice.
        while self.names.peek().is_some_and(|Reverse((next, _))| Some(next) == name.as_ref()) {
            self.pop()?;
        }
        Ok(name)
    }

    fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(Reverse((name, run))) = self.names.pop() else { return Ok(None) };
        run.map(|run| self.advance(run)).transpose()?;
        Ok(Some(name))
    }

    fn spill(&mut self, file: &Rc<File>, names: &mut Vec<Vec<u8>>) -> io::Result<()> {
        names.sort_unstable();
        let mut out = BufWriter::new(&**file);
        let at = out.stream_position()?;
        for name in names.drain(..) {
            out.write_all(&name)?;
            out.write_all(&[0])?;
        }
        let end = out.stream_position()?;
        self.runs.push(BufReader::with_capacity(4 << 10, Part { file: Rc::clone(file), at, end }));
        self.advance(self.runs.len() - 1)
    }

    fn advance(&mut self, run: usize) -> io::Result<()> {
        let mut name = Vec::new();
        self.runs[run].read_until(0, &mut name)?;
        if name.pop().is_some() {
            self.names.push(Reverse((name, Some(run))));
        }
        Ok(())
    }
}

/// A range of a file.
struct Part {
    file: Rc<File>,
    at: u64,
    end: u64,
}

impl Read for Part {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.end - self.at).min(buffer.len() as u64) as usize;
        self.file.read_exact_at(&mut buffer[..length], self.at)?;
        self.at += length as u64;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_is_sorted_on_disk_is_complete_and_in_order() {
        let (folder, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut wanted: Vec<Vec<u8>> = (0..1000).map(|number| number.to_string().into_bytes()).collect();
        wanted.sort();
        let opened = File::open(folder.path()).unwrap();
        wanted.iter().for_each(|name| rustix::fs::symlinkat("target", &opened, &**name).unwrap());
        let mut listing = Listing::in_runs(&opened, scratch.path(), 300).unwrap();
        assert_eq!(listing.runs.len(), 3);
        assert_eq!(std::iter::from_fn(|| listing.next().unwrap()).collect::<Vec<_>>(), wanted);
    }
}
