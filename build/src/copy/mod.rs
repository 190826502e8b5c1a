//! The steps that write files without a container: `COPY`, `ADD` and `WORKDIR`.

mod select;
mod write;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_dockerfile::{Copy, CopySource};
use rswarm_image::{Digest, Layer, LayerWriter, Merged, without_password};
use rswarm_runtime::resolve_user;

use crate::build::Build;
use crate::context::{clean, git, web};
use crate::failure::{Failure, Result, blocking};
use crate::key::Key;
use crate::limits::TEXT_BYTES_MAX;
use crate::progress::StepLog;
use crate::scratch::Scratch;
use crate::stage::{Files, Snapshot, Stages};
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
}

/// Where the files of a source are.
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
            skipped_parents: self.pattern.split_once("/./").map_or(0, |(skipped, _)| clean(skipped).len()),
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

/// Looks up `USER[:GROUP]` in the files of a stage. A number without a group is also the group.
pub async fn owner(text: &str, files: &Snapshot) -> Result<(u32, u32)> {
    if let Ok(id) = if text.is_empty() { Ok(0) } else { text.parse() } {
        return Ok((id, id));
    }
    let (text, folders) = (text.to_owned(), files.folders());
    blocking(move || {
        let files = Merged::open(&folders)?;
        let read = |path| -> Result<String> {
            let mut bytes = Vec::new();
            if let Some(file) = files.open_file(Path::new(path))? {
                std::io::Read::read_to_end(&mut std::io::Read::take(file, TEXT_BYTES_MAX), &mut bytes)?;
            }
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        // An image without these files still has root.
        let (passwd, group) = (read("etc/passwd")? + "\nroot:x:0:0:::", read("etc/group")? + "\nroot:x:0:");
        let user = resolve_user(&text, &[], &passwd, &group)?;
        Ok((user.uid, user.gid))
    })
    .await
}

/// Creates a layer on top of `below`. With `is_alone`, `fill` does not see the files below.
async fn new_layer(
    build: &Build,
    below: &Snapshot,
    is_alone: bool,
    fill: impl FnOnce(&mut LayerWriter) -> Result<()> + Send + 'static,
) -> Result<Layer> {
    let (folder, images, below) = (build.shared.scratch.folder()?, build.shared.config.images.clone(), below.clone());
    blocking(move || {
        let mut writer = LayerWriter::open(folder.path(), &if is_alone { Vec::new() } else { below.folders() })?;
        fill(&mut writer)?;
        writer.finish()?;
        Ok(images.add_layer(folder.path(), below.layers.last())?)
    })
    .await
}

/// Creates the layer of a `WORKDIR` instruction.
pub async fn make_folder(build: &Build, path: &str, owner: (u32, u32), below: &Snapshot) -> Result<Layer> {
    let path = PathBuf::from(path);
    let fill = move |writer: &mut LayerWriter| {
        writer.owner = owner;
        Ok(writer.make_folder(&path)?)
    };
    new_layer(build, below, false, fill).await
}

impl<'a> Copying<'a> {
    /// Gets the sources, and computes the cache key from their content.
    pub async fn prepare(stages: &'a Stages<'a>, copy: &'a Copy, below: &Snapshot, log: &StepLog) -> Result<Self> {
        let owner = match &copy.owner {
            Some(text) => {
                Some(owner(text, below).await.map_err(|failure| Failure::new(format!("invalid --chown: {failure}")))?)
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
        Ok(Self { stages, copy, owner, trees, key: key.finish() })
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
        let fill = move |writer: &mut LayerWriter| {
            let inputs = trees.iter().map(|tree| tree.input(&copy.excludes, &ended)).collect::<Result<Vec<_>>>()?;
            write::write(writer, &copy, owner, &inputs)
        };
        new_layer(build, below, self.copy.is_link, fill).await
    }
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
