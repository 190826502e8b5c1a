//! Finds out what the layer of `COPY --link` takes from the layers below it.
//!
//! `--link` never changes the result. It lets a build use the same layer on top of other steps, if they have left the
//! same folders at the destination.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_dockerfile::Copy;
use rswarm_image::{Digest, Kind, Merged};
use rswarm_types::sort::CollectExt;

use super::write::Input;
use crate::key::Key;

/// Returns a digest of everything in the layers `below` that reaches the new layer. Returns `None` if files could also
/// go through folders or links inside the destination. `downloads` are the names of further files. This call blocks.
pub fn surroundings(
    copy: &Copy,
    (inputs, downloads): (&[Input], Vec<OsString>),
    below: &[PathBuf],
) -> io::Result<Option<Digest>> {
    let mut names = downloads;
    for input in inputs {
        for found in &input.selection.matches {
            let kept = input.selection.kept_path(found);
            match kept.as_ref().and_then(|path| path.iter().next()) {
                _ if input.archive(found)?.is_some() => return Ok(None),
                Some(first) => names.push(first.to_owned()),
                None if found.is_folder => names.extend(input.selection.files.names(&found.path)?),
                None => names.extend(found.named.file_name().map(ToOwned::to_owned)),
            }
        }
    }
    // One source could write through a link that another one has brought.
    if names.iter().collect_tree::<BTreeSet<_>>().len() < names.len() {
        return Ok(None);
    }
    let below = Merged::open(below)?;
    let destination = below.resolve(Path::new(&copy.destination))?;
    let mut key = Key::new("surroundings").with(&destination);
    for path in destination.ancestors() {
        key = key.with(&below.member(path)?.map(|is| (is.kind, is.mode, is.uid, is.gid, is.xattrs)));
    }
    for name in names {
        match below.member(&destination.join(name))?.map(|is| is.kind) {
            Some(Kind::Directory | Kind::Symlink) => return Ok(None),
            kind => key = key.with(&kind),
        }
    }
    Ok(Some(key.finish()))
}
