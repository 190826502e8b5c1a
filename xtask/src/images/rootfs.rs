//! Builds the folder of a layer: unpacks the packages, removes the documentation and adds other files.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Stdio;

use super::debs;
use super::recipes::{Image, Layer};
use crate::{Result, sh};

/// Folders that are links into /usr in Debian 12. The packages still use the old paths.
const MERGED: &[&str] = &["bin", "lib", "lib32", "lib64", "libx32", "sbin"];

/// Files that are not needed in a container.
const PRUNED: &[&str] = &[
    "usr/share/bug",
    "usr/share/doc",
    "usr/share/doc-base",
    "usr/share/info",
    "usr/share/lintian",
    "usr/share/locale",
    "usr/share/man",
    "usr/share/menu",
    "usr/share/common-licenses",
];

/// Fills `root` with the content of a layer. Only the lowest layer contains the links of [`MERGED`].
pub fn fill(work: &Path, root: &Path, layer: &Layer) -> Result<()> {
    for name in MERGED {
        std::fs::create_dir_all(root.join("usr").join(name))?;
        symlink(format!("usr/{name}"), root.join(name))?;
    }
    for deb in debs::fetch(work, layer)? {
        unpack(&deb, root)?;
    }
    for path in PRUNED {
        let _ = std::fs::remove_dir_all(root.join(path));
    }
    for triplet in std::fs::read_dir(root.join("usr/lib"))? {
        // Remove character sets that only iconv uses.
        let _ = std::fs::remove_dir_all(triplet?.path().join("gconv"));
    }
    for (path, mode) in layer.folders {
        std::fs::create_dir_all(root.join(path))?;
        chmod(&root.join(path), *mode)?;
    }
    for (path, mode, text) in layer.files {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap_or(root))?;
        // Debian's file may be a link. Replace the link instead of writing to its target.
        let _ = std::fs::remove_file(&path);
        std::fs::write(&path, text)?;
        chmod(&path, *mode)?;
    }
    for (path, source) in layer.programs {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap_or(root))?;
        std::fs::copy(sh::target_dir().join("unpacked").join(source), path)?;
    }
    for (path, target) in layer.links {
        let path = root.join(path);
        let _ = std::fs::remove_file(&path);
        symlink(target, &path)?;
    }
    if layer.has_busybox_links {
        busybox_links(root)?;
    }
    for name in MERGED {
        // This removes the folder only if it is empty.
        let _ = std::fs::remove_dir(root.join("usr").join(name));
        let is_lowest = layer.below.is_empty() && !layer.packages.is_empty();
        if !is_lowest || !root.join("usr").join(name).exists() {
            std::fs::remove_file(root.join(name))?;
        }
    }
    let _ = std::fs::remove_dir(root.join("usr"));
    Ok(())
}

/// Runs the image's `verify` command in a folder with all its layers. Only root can do this.
pub fn verify(work: &Path, image: &Image) -> Result<()> {
    if !sh::is_root() {
        return Ok(());
    }
    let root = work.join("verify");
    let _ = std::fs::remove_dir_all(&root);
    std::fs::create_dir_all(&root)?;
    for layer in &image.layers {
        let from = format!("{}/.", work.join("layers").join(layer.name).display());
        sh::output(&mut sh::command("cp", &["-a", &from, &root.display().to_string()]))?;
    }
    let mut command = sh::command("chroot", &[&root.display().to_string()]);
    command.args(image.verify).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    sh::output(&mut command).map_err(|e| format!("image {} is incomplete: {e}", image.name))?;
    Ok(())
}

/// Creates links to busybox for all its programs that no package provides.
fn busybox_links(root: &Path) -> Result<()> {
    let list = sh::output(&mut sh::command(root.join("usr/bin/busybox"), &["--list-full"]))?;
    for path in list.lines().filter(|path| !path.ends_with("/busybox")) {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap_or(root))?;
        if !path.exists() && !path.is_symlink() {
            symlink("/bin/busybox", &path)?;
        }
    }
    Ok(())
}

/// Unpacks a package without replacing the links of the merged /usr.
fn unpack(deb: &Path, root: &Path) -> Result<()> {
    let mut reader = sh::command("dpkg-deb", &["--fsys-tarfile"])
        .arg(deb)
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|e| format!("cannot run dpkg-deb: {e}"))?;
    let stream = reader.stdout.take().ok_or("no pipe from dpkg-deb")?;
    let options = ["-x", "--no-same-owner", "--preserve-permissions", "--keep-directory-symlink", "-C"];
    let mut tar = sh::command("tar", &options);
    let unpacked = tar.arg(root).stdin(stream).status()?;
    let read = reader.wait()?;
    if unpacked.success() && read.success() { Ok(()) } else { Err(format!("cannot unpack {}", deb.display()).into()) }
}

fn chmod(path: &Path, mode: u32) -> Result<()> {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    Ok(())
}
