//! `cargo xtask images`: builds real images from Debian packages, as `docker save` archives in target/images.

mod archive;
pub mod debian;
mod debs;
mod recipes;
mod rootfs;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub use recipes::{BUSYBOX_FILES, REGISTRY};
use recipes::{Image, Layer};

use crate::unpacked::{self, Lists};
use crate::{Result, sh};

/// Returns the folder with the archives.
pub fn dir() -> PathBuf {
    sh::target_dir().join("images")
}

/// Returns the path of an image's archive.
pub fn archive(name: &str) -> PathBuf {
    dir().join(format!("{name}.tar"))
}

/// Returns the names of these images in the demo's registry.
pub fn references(names: &[&str]) -> Vec<String> {
    let images = recipes::all().into_iter().filter(|image| names.contains(&image.name));
    images.filter_map(|image| image.tags().into_iter().next()).collect()
}

/// Returns the configuration of docker-registry for [`REGISTRY`], with its data in the folder `blobs`.
pub fn registry_config(blobs: &Path) -> String {
    let storage = format!("storage:\n  filesystem:\n    rootdirectory: {}\n", blobs.display());
    format!("version: 0.1\nlog:\n  level: warn\n{storage}http:\n  addr: :5000\n")
}

/// Builds missing or outdated images and lists all of them.
pub fn run() -> Result<ExitCode> {
    build()?;
    for image in recipes::all() {
        let path = archive(image.name);
        let megabytes = std::fs::metadata(&path)?.len() / 1_000_000;
        println!("{:>4} MB  {}  {}", megabytes, path.display(), image.tags().join(" "));
    }
    Ok(ExitCode::SUCCESS)
}

/// Builds all archives whose recipe or packages have changed.
pub fn build() -> Result<()> {
    crate::backup::unpack_restic()?;
    build_if_stale(recipes::all())
}

/// Like [`build`], without restic, which needs the package lists of another Debian release.
pub fn build_for_demo() -> Result<()> {
    build_if_stale(recipes::all().into_iter().filter(|image| image.name != "restic").collect())
}

/// Builds only the images of busybox, which most tests with clusters use.
pub fn build_busybox() -> Result<()> {
    build_if_stale(recipes::all().into_iter().filter(|image| image.name.starts_with("busybox")).collect())
}

/// Builds the image of PostgreSQL, and unpacks its clients for the lab. Only the long tests and the benchmark need them.
pub fn build_postgres() -> Result<()> {
    // Debian has pgbench only in the server's package.
    unpacked::folder("postgres", &["postgresql-15", "postgresql-client-15"])?;
    build_if_stale(vec![recipes::postgres()])
}

fn build_if_stale(images: Vec<Image>) -> Result<()> {
    let stale = stale(images)?;
    if stale.is_empty() {
        return Ok(());
    }
    let work = WorkFolder::make(dir().join("work"))?;
    let mut layers = Vec::new();
    for (image, key) in stale {
        eprintln!("building image {} from Debian packages", image.name);
        let _ = std::fs::remove_file(key_file(image.name));
        for layer in &image.layers {
            if !layers.iter().any(|(name, _)| *name == layer.name) {
                layers.push((layer.name, build_layer(&work.path, layer)?));
            }
        }
        rootfs::verify(&work.path, &image)?;
        let files: Vec<&archive::Blob> = image
            .layers
            .iter()
            .filter_map(|layer| layers.iter().find(|(name, _)| *name == layer.name).map(|(_, blob)| blob))
            .collect();
        archive::write(&work.path, &image, &files, &archive(image.name))?;
        std::fs::write(key_file(image.name), key)?;
    }
    Ok(())
}

/// Returns the images to build, each with the content of its key file.
///
/// The first line of a key is the state of apt's package lists. If neither this state nor the recipe has changed, the
/// image is up to date, and apt need not resolve the packages again.
fn stale(images: Vec<Image>) -> Result<Vec<(Image, String)>> {
    std::fs::create_dir_all(dir())?;
    let lists = || Lists::stamp(unpacked::RELEASE);
    let mut found = Vec::new();
    for image in images {
        let is_there = archive(image.name).exists();
        let old = std::fs::read_to_string(key_file(image.name)).unwrap_or_default();
        if is_there && old.starts_with(&format!("{}\n{image:?}\n", lists())) {
            continue;
        }
        match key(&image).map(|key| format!("{}\n{key}", lists())) {
            Ok(key) if is_there && old.split_once('\n').is_some_and(|(_, old)| key.ends_with(&format!("\n{old}"))) => {
                std::fs::write(key_file(image.name), key)?;
            }
            Ok(key) => found.push((image, key)),
            Err(error) if is_there => eprintln!("warning: {}: using the existing archive: {error}", image.name),
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn key_file(name: &str) -> PathBuf {
    dir().join(format!("{name}.key"))
}

/// Returns everything that determines the content of an image: its recipe, and its packages with their versions.
fn key(image: &Image) -> Result<String> {
    let mut text = format!("{image:?}\n");
    for layer in &image.layers {
        for deb in debs::closure(layer)? {
            text.push_str(&deb);
            text.push('\n');
        }
    }
    Ok(text)
}

/// Builds the folder of a layer and packs it.
fn build_layer(work: &Path, layer: &Layer) -> Result<archive::Blob> {
    let root = work.join("layers").join(layer.name);
    std::fs::create_dir_all(&root)?;
    rootfs::fill(work, &root, layer)?;
    archive::pack(&root, &work.join(format!("{}.tar", layer.name)))
}

/// Temporary folder for the build. It is removed when dropped.
struct WorkFolder {
    path: PathBuf,
}

impl WorkFolder {
    fn make(path: PathBuf) -> Result<WorkFolder> {
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).map_err(|e| format!("cannot create {}: {e}", path.display()))?;
        Ok(WorkFolder { path })
    }
}

impl Drop for WorkFolder {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("warning: cannot remove {}: {error}", self.path.display());
        }
    }
}
