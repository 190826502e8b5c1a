//! Unpacks a file or folder that travels with a compose project. A deployer may have made the archive by hand.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use rswarm_runtime::UserMap;
use rswarm_types::limits::PROJECT_PATH_BYTES_MAX;
use rswarm_types::spec::ARCHIVE_ROOT;
use tar::{Archive, EntryType};

/// Unpacks the archive into a new volume's folder, unless its disk is too full.
pub fn fill_volume(packed: &[u8], folder: &Path) -> io::Result<()> {
    let bytes = io::copy(&mut GzDecoder::new(packed).take(PROJECT_PATH_BYTES_MAX), &mut io::sink())?;
    rswarm_image::rootfs::check_space(folder, bytes)?;
    unpack(packed, folder, None)
}

/// Creates the archive's file or folder at `to`, which nobody else may write. If `to` is an empty folder, it becomes
/// the archive's folder, or gets its file. `users` is the map of the container's user namespace.
pub fn unpack(packed: &[u8], to: &Path, users: Option<&UserMap>) -> io::Result<()> {
    let mut archive = Archive::new(GzDecoder::new(packed).take(PROJECT_PATH_BYTES_MAX));
    let (mut folders, mut is_first) = (BTreeSet::<PathBuf>::new(), true);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let (name, header) = (entry.path()?.into_owned(), entry.header().clone());
        let refused = || io::Error::other(format!("the archive has the invalid entry {}", name.display()));
        // Each entry goes into a folder that was created here, so no path leads through a link.
        let path = match name.strip_prefix(ARCHIVE_ROOT).map_err(|_| refused())? {
            rest if !is_first && name.file_name().is_some() && name.parent().is_some_and(|up| folders.contains(up)) => {
                to.join(rest)
            }
            rest if !is_first || rest != Path::new("") => return Err(refused()),
            _ if header.entry_type().is_file() && to.is_dir() => to.join(ARCHIVE_ROOT),
            _ => to.to_owned(),
        };
        match header.entry_type() {
            EntryType::Directory => {
                if is_first { fs::create_dir_all(&path) } else { fs::create_dir(&path) }?;
                folders.insert(name.clone());
            }
            EntryType::Regular => drop(io::copy(&mut entry, &mut File::create_new(&path)?)?),
            // A mount would follow the outermost link.
            EntryType::Symlink if !is_first => symlink(entry.link_name()?.ok_or_else(refused)?, &path)?,
            _ => return Err(refused()),
        }
        let [user, group] = [header.uid()?, header.gid()?].map(|id| u32::try_from(id).unwrap_or_default());
        let (user, group) =
            users.map_or(Ok((user, group)), |users| users.owner(user, group)).map_err(io::Error::other)?;
        lchown(&path, Some(user), Some(group))?;
        if !header.entry_type().is_symlink() {
            fs::set_permissions(&path, Permissions::from_mode(header.mode()? & 0o7777))?;
        }
        is_first = false;
    }
    if is_first { Err(io::Error::other("the archive is empty")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use flate2::write::GzEncoder;

    use super::*;

    #[test]
    fn no_entry_leaves_its_folder_or_is_a_device() {
        use EntryType::{Char, Directory, Regular, Symlink};
        for (entries, is_valid) in [
            (&[("item", Directory), ("item/link", Symlink), ("item/file", Regular)][..], true),
            (&[("item", Symlink)], false),
            (&[("item", Directory), ("item/link", Symlink), ("item/link/file", Regular)], false),
            (&[("item", Directory), ("item/link", Symlink), ("item/link", Directory)], false),
            (&[("item", Directory), ("item/../file", Regular)], false),
            (&[("item", Directory), ("item/null", Char)], false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Default::default()));
            for (name, kind) in entries {
                let mut header = tar::Header::new_gnu();
                header.set_metadata(&folder.path().metadata().unwrap());
                header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
                header.set_entry_type(*kind);
                header.set_link_name("..").unwrap();
                header.set_cksum();
                builder.append(&header, io::empty()).unwrap();
            }
            let packed = builder.into_inner().unwrap().finish().unwrap();
            assert_eq!(unpack(&packed, &folder.path().join("to"), None).is_ok(), is_valid, "{entries:?}");
            assert!(!folder.path().join("file").exists());
        }
    }
}
