//! The steps that write files without a container: `COPY`, `ADD` and `WORKDIR`.

mod link;
mod owner;
mod select;
#[cfg(test)]
mod tests;
mod write;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use rswarm_dockerfile::{Copy, CopySource};
use rswarm_image::{Digest, Layer, LayerWriter, without_password};

use crate::build::Build;
use crate::context::{clean, git, web};
use crate::failure::{Failure, Result, blocking};
use crate::key::Key;
use crate::progress::StepLog;
use crate::scratch::Scratch;
use crate::stage::{Files, Snapshot, Stages};
pub use owner::Owner;
pub use select::FileDigests;
use select::{Selection, Syntax};
use write::Input;

/// A `COPY` or `ADD` instruction whose cache key is known.
pub struct Copying<'a> {
    stages: &'a Stages<'a>,
    copy: &'a Copy,
    owner: Option<(u32, u32)>,
    /// The files of each source. A download with a checksum is `None`, because the key does not need it.
    trees: Vec<Option<Tree>>,
    pub key: Digest,
    /// With `--link`, the digest of everything that the layer takes from the steps below. `None` if all of them count.
    pub linked_to: Option<Digest>,
}

/// The location of a source's files.
#[derive(Clone)]
struct Tree {
    files: Files,
    pattern: String,
    syntax: Syntax,
    unpacks: bool,
    /// Identifies the files if their content does not, e.g. because it includes `.git`.
    key: Option<String>,
    _temporary: Option<Arc<Scratch>>,
}

impl Tree {
    /// Returns the file or folder `name` in a temporary folder.
    fn temporary(scratch: Scratch, folder: PathBuf, name: String) -> Self {
        let files = Files { folders: vec![folder], key: None };
        Self {
            files,
            pattern: name,
            syntax: Syntax::Literal,
            unpacks: false,
            key: None,
            _temporary: Some(Arc::new(scratch)),
        }
    }

    fn select(&self, excludes: &[String], ended: &tokio_util::sync::CancellationToken) -> Result<Selection> {
        Selection::find(&self.files.folders, (&self.pattern, self.syntax), excludes, ended.clone())
    }

    async fn digest(&self, build: &Build, excludes: &[String]) -> Result<Digest> {
        let (tree, excludes) = (self.clone(), excludes.to_vec());
        let (shared, ended) = (Arc::clone(&build.shared), build.client.ended().clone());
        blocking(move || tree.select(&excludes, &ended)?.digest(&shared.digests, tree.files.key.is_some())).await
    }

    /// Returns the files to copy. This call blocks.
    fn input(&self, excludes: &[String], ended: &tokio_util::sync::CancellationToken) -> Result<Input> {
        Ok(Input {
            selection: self.select(excludes, ended)?,
            has_owners: self.files.key.is_some(),
            unpacks: self.unpacks,
        })
    }

    fn of_path(files: Files, path: &str) -> Self {
        Self { files, pattern: path.to_owned(), syntax: Syntax::Literal, unpacks: false, key: None, _temporary: None }
    }
}

/// Returns a digest of the file or folder at a path.
pub async fn digest(build: &Build, files: &Files, path: &str) -> Result<Digest> {
    match files.key {
        // Reading a whole image would take long.
        Some(key) if clean(path).is_empty() => Ok(key),
        _ => Tree::of_path(files.clone(), path).digest(build, &[]).await,
    }
}

/// Copies the content of the folder at `path` into a new temporary folder.
pub async fn copy_folder(build: &Build, files: &Files, path: &str) -> Result<Scratch> {
    let (tree, ended) = (Tree::of_path(files.clone(), path), build.client.ended().clone());
    let folder = build.shared.scratch.folder()?;
    blocking(move || {
        let mut writer = LayerWriter::open(folder.path(), &[])?;
        let copy = Copy { destination: "/".into(), ..Copy::default() };
        write::write(&mut writer, &copy, None, &[tree.input(&[], &ended)?])?;
        Ok(writer.finish().map(|()| folder)?)
    })
    .await
}

/// Creates a layer on top of `below`.
async fn new_layer(
    build: &Build,
    below: &Snapshot,
    fill: impl FnOnce(&mut LayerWriter) -> Result<()> + Send + 'static,
) -> Result<Layer> {
    let (folder, images, below) = (build.shared.scratch.folder()?, build.shared.config.images.clone(), below.clone());
    blocking(move || {
        let mut writer = LayerWriter::open(folder.path(), &below.folders())?;
        fill(&mut writer)?;
        writer.finish()?;
        Ok(images.add_layer(folder.path(), below.layers.last())?)
    })
    .await
}

/// Creates the layer of a `WORKDIR` instruction.
pub async fn make_folder(build: &Build, path: &str, owner: Option<(u32, u32)>, below: &Snapshot) -> Result<Layer> {
    let path = PathBuf::from(path);
    let fill = move |writer: &mut LayerWriter| {
        writer.owner = owner;
        Ok(writer.make_folder(&path)?)
    };
    new_layer(build, below, fill).await
}

impl<'a> Copying<'a> {
    /// Gets the sources, and computes the cache key from their content.
    pub async fn prepare(stages: &'a Stages<'a>, copy: &'a Copy, below: &Snapshot, log: &StepLog) -> Result<Self> {
        let owner = match &copy.owner {
            Some(text) => {
                let Owner { ids: (uid, gid), unknown } = Owner::of(text, below).await?;
                if !unknown.is_empty() {
                    log.warn(format!("--chown={text} gives the files to {uid}:{gid}: {}", unknown.join(", and ")));
                }
                Some((uid, gid))
            }
            None => None,
        };
        let mut key = Key::new("copy").with(&Copy { sources: Vec::new(), owner: None, ..copy.clone() }).with(&owner);
        let mut trees = Vec::new();
        for source in &copy.sources {
            if let CopySource::Url { url, checksum: Some(checksum), unpacks } = source {
                key = key.with(&(web::file_name(url), checksum, unpacks));
                trees.push(None);
                continue;
            }
            let tree = fetch(stages, copy, source, log).await?;
            key = match &tree.key {
                Some(known) => key.with(known),
                None => key.with(&(&tree.pattern, tree.unpacks, tree.digest(stages.build, &copy.excludes).await?)),
            };
            trees.push(Some(tree));
        }
        let linked_to = if copy.is_link { surroundings(stages.build, copy, &trees, below).await? } else { None };
        Ok(Self { stages, copy, owner, trees, key: key.finish(), linked_to })
    }

    pub async fn copy(self, below: &Snapshot, log: &StepLog) -> Result<Layer> {
        let (build, mut trees) = (self.stages.build, Vec::new());
        for (source, tree) in self.copy.sources.iter().zip(self.trees) {
            trees.push(match tree {
                Some(tree) => tree,
                None => fetch(self.stages, self.copy, source, log).await?,
            });
        }
        let (copy, owner, ended) = (self.copy.clone(), self.owner, build.client.ended().clone());
        let log = log.clone();
        let fill = move |writer: &mut LayerWriter| {
            let inputs = trees.iter().map(|tree| tree.input(&copy.excludes, &ended)).collect::<Result<Vec<_>>>()?;
            if let files @ 2.. = write::write(writer, &copy, owner, &inputs)? {
                log.warn(format!(
                    "{files} files were copied to the file \"{0}\", and only the last one remains: to copy them into a \
                     folder, write \"{0}/\"",
                    copy.destination
                ));
            }
            Ok(())
        };
        new_layer(build, below, fill).await
    }
}

/// Returns the result of [`link::surroundings`].
async fn surroundings(build: &Build, copy: &Copy, trees: &[Option<Tree>], below: &Snapshot) -> Result<Option<Digest>> {
    let mut downloads = Vec::new();
    for (source, _) in copy.sources.iter().zip(trees).filter(|(_, tree)| tree.is_none()) {
        let CopySource::Url { url, unpacks: false, .. } = source else { return Ok(None) };
        downloads.push(web::file_name(url).into());
    }
    let (copy, trees, below, ended) = (copy.clone(), trees.to_vec(), below.folders(), build.client.ended().clone());
    blocking(move || {
        let inputs = trees.iter().flatten().map(|tree| tree.input(&copy.excludes, &ended));
        Ok(link::surroundings(&copy, (&inputs.collect::<Result<Vec<_>>>()?, downloads), &below)?)
    })
    .await
}

/// Returns the files of a source, after writing or downloading them if necessary.
async fn fetch(stages: &Stages<'_>, copy: &Copy, source: &CopySource, log: &StepLog) -> Result<Tree> {
    let build = stages.build;
    match source {
        CopySource::Files { from, pattern, unpacks } => {
            let syntax = if copy.keeps_parents { Syntax::DeepWildcards } else { Syntax::Wildcards };
            Ok(Tree { syntax, unpacks: *unpacks, ..Tree::of_path(stages.files(from).await?, pattern) })
        }
        CopySource::Text { name, content } => {
            let (scratch, name) = (build.shared.scratch.folder()?, clean(name).pop().unwrap_or("heredoc"));
            let (folder, path) = (scratch.path().to_owned(), scratch.path().join(name));
            fs::write(&path, content).and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)))?;
            Ok(Tree::temporary(scratch, folder, name.to_owned()))
        }
        CopySource::Url { url, checksum, unpacks } => {
            let (scratch, name) = (build.shared.scratch.folder()?, web::file_name(url));
            let folder = scratch.path().to_owned();
            let actual = web::download(build, url, &folder.join(&name), log).await?.to_string();
            if let Some(expected) = checksum.as_ref().filter(|expected| **expected != actual) {
                let url = without_password(url);
                return Err(Failure::new(format!("digest mismatch: {url} has {actual}, but --checksum is {expected}")));
            }
            Ok(Tree { unpacks: *unpacks, ..Tree::temporary(scratch, folder, name) })
        }
        CopySource::Git { repository, keeps_git_dir, checksum } => {
            let git::Checkout { scratch, folder, commit } = git::clone(build, repository, *keeps_git_dir, log).await?;
            if let Some(expected) = checksum.as_ref().filter(|expected| !commit.starts_with(*expected)) {
                return Err(Failure::new(format!(
                    "the repository is at commit {commit}, but --checksum is {expected}"
                )));
            }
            let remote = keeps_git_dir.then(|| without_password(&repository.remote));
            let key = Some(format!("git {commit} {remote:?} {}", repository.subfolder));
            Ok(Tree { key, ..Tree::temporary(scratch, folder, "/".into()) })
        }
    }
}
