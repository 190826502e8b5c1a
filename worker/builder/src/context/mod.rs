//! Gets the Dockerfile and the files of a build's contexts: from the client, a web server or a git repository.

pub mod git;
pub mod repository;
mod sync;
mod versions;
pub mod web;

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use rswarm_api::pb;
use rswarm_api::pb::build_context::{Folder, Source as Origin};
use rswarm_api::pb::channel_message::Message;
use rswarm_api::pb::open_channel::{ReadFolder, Wants};
use rswarm_dockerfile::limits::FILE_BYTES;
use rswarm_dockerfile::{Action, CopySource, GitUrl, Mount, Patterns, Plan, Sharing, Source, with_line_feeds};
use rswarm_image::{LayerWriter, Merged, is_archive};
use rswarm_stack::{decode, decode_lossy};
use rswarm_types::sort::SortExt;
use tokio::sync::OnceCell;

use crate::build::Build;
use crate::cache::{FolderKind, Lease};
use crate::client::{Pieces, unexpected};
use crate::failure::{Failure, Result, blocking};
use crate::key::Key;
use crate::limits::{PIECE_BYTES, TEXT_BYTES_MAX};
use crate::progress::{Step, StepLog};
use crate::scratch::Scratch;
use versions::Versions;

const DOCKERFILE: &str = "Dockerfile";
const CONTEXT_TRANSFER: &str = "transferring context:";
const IGNORE_FILE: &str = ".dockerignore";

pub struct Dockerfile {
    pub name: String,
    pub text: Bytes,
}

/// The contexts of a build. Their files exist as long as this value.
pub struct Contexts {
    /// The main context's files if it is a folder of the client: only the Dockerfile and the ignore files. Otherwise,
    /// all of them.
    first: OnceCell<PathBuf>,
    temporary: Mutex<Vec<Scratch>>,
    leases: Mutex<Vec<Arc<Lease>>>,
}

/// Returns the trees that a step reads, each with the path or pattern of the files in it.
pub fn sources(action: &Action) -> impl Iterator<Item = (&Source, &str)> {
    let (mounts, copied) = match action {
        Action::Run(run) => (&run.mounts[..], &[][..]),
        Action::Copy(copy) => (&[][..], &copy.sources[..]),
        Action::MakeFolder { .. } => (&[][..], &[][..]),
    };
    let mounted = mounts.iter().filter_map(|mount| match mount {
        Mount::Bind { from, path, .. } | Mount::Cache { from, path, .. } => Some((from, path.as_str())),
        _ => None,
    });
    mounted.chain(copied.iter().filter_map(|source| match source {
        CopySource::Files { from, pattern, .. } => Some((from, pattern.as_str())),
        _ => None,
    }))
}

/// Returns the components of a path in a context. `..` stops at the root.
pub fn clean(path: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts
}

/// Returns the paths of a context that a plan uses, or none if it uses everything.
fn used_paths(plan: &Plan, name: &str) -> Vec<String> {
    let of_steps = plan.stages.iter().flat_map(|stage| &stage.steps).flat_map(|step| sources(&step.action));
    let all = of_steps.chain(plan.stages.iter().map(|stage| (&stage.base, "")));
    let used = all.filter(|(source, _)| matches!(source, Source::Context(other) if other == name));
    // Clients do not know `**`, so ask for everything below the folder before it.
    let path =
        |(_, path)| clean(path).into_iter().take_while(|part| !part.contains("**")).collect::<Vec<_>>().join("/");
    let mut paths: Vec<String> = used.map(path).collect();
    paths.order();
    paths.dedup();
    if paths.iter().any(String::is_empty) { Vec::new() } else { paths }
}

/// Reads a small file from a folder, without following links out of it.
async fn read_text(folder: &Path, path: &str, bytes_max: u64) -> Result<Option<Bytes>> {
    let (folder, path) = (folder.to_owned(), path.to_owned());
    blocking(move || {
        let Some(file) = Merged::open(&[folder])?.open_file(Path::new(&path))? else { return Ok(None) };
        let mut text = Vec::new();
        if file.take(bytes_max + 1).read_to_end(&mut text)? as u64 > bytes_max {
            return Err(Failure::invalid(format!("{path} is larger than {} MiB", bytes_max >> 20)));
        }
        Ok(Some(text.into()))
    })
    .await
}

/// Returns the paths in the main context at which the Dockerfile may be.
fn dockerfile_paths(request: &pb::BuildRequest) -> Vec<String> {
    match request.dockerfile_name.as_str() {
        _ if request.dockerfile.is_some() => Vec::new(),
        "" | DOCKERFILE => vec![DOCKERFILE.into(), DOCKERFILE.to_lowercase()],
        name => vec![clean(name).join("/")],
    }
}

/// Returns the paths in the main context at which the ignore file may be, best first.
fn ignore_paths(request: &pb::BuildRequest) -> Vec<String> {
    let own = dockerfile_paths(request).into_iter().map(|path| format!("{path}{IGNORE_FILE}"));
    own.chain([IGNORE_FILE.to_owned()]).collect()
}

/// Returns the content of the first ignore file that exists.
async fn ignore_file(folder: &Path, paths: &[String]) -> Result<Bytes> {
    for path in paths {
        if let Some(text) = read_text(folder, path, TEXT_BYTES_MAX).await? {
            return Ok(text);
        }
    }
    Ok(Bytes::new())
}

fn patterns(bytes: &[u8]) -> Result<Vec<String>> {
    let text = decode_lossy(bytes);
    // The patterns of a file in UTF-32, or in UTF-16 with damage or without a mark, would match nothing.
    if text.contains('\0') {
        return Err(Failure::invalid(format!("{IGNORE_FILE} is not a text file: save it as UTF-8")));
    }
    let lines = Patterns::lines(&text);
    Patterns::new(&lines).map_err(|error| Failure::invalid(format!("invalid {IGNORE_FILE}: {error}")))?;
    Ok(lines)
}

fn origin<'a>(request: &'a pb::BuildRequest, name: &str) -> Result<&'a Origin> {
    let context = if name.is_empty() { request.context.as_ref() } else { request.contexts.get(name) };
    let origin =
        context.and_then(|context| context.source.as_ref()).filter(|origin| !matches!(origin, Origin::Image(_)));
    origin.ok_or_else(|| Failure::invalid("the build needs a context: a folder, an archive or a URL"))
}

impl Contexts {
    pub fn new(request: &pb::BuildRequest) -> Result<Self> {
        origin(request, "")?;
        Ok(Self { first: OnceCell::new(), temporary: Mutex::default(), leases: Mutex::default() })
    }

    /// Keeps a temporary folder until the end of the build.
    fn keep(&self, folder: Scratch) -> PathBuf {
        let path = folder.path().to_owned();
        self.temporary.lock().unwrap_or_else(PoisonError::into_inner).push(folder);
        path
    }

    pub async fn dockerfile(&self, build: &Build) -> Result<Dockerfile> {
        let request = &build.request;
        let name = if request.dockerfile_name.is_empty() { DOCKERFILE } else { &request.dockerfile_name };
        let step = Step::start(&build.client, format!("[internal] load build definition from {name}"));
        let reading = async {
            if let Some(text) = request.dockerfile.clone() {
                return Ok(text);
            }
            let folder = self.first(build, &step.log).await?;
            for path in dockerfile_paths(request) {
                if let Some(text) = read_text(folder, &path, FILE_BYTES as u64).await? {
                    return Ok(text);
                }
            }
            // Scripts and Docker's libraries look for the first words.
            Err(Failure::invalid(format!("Cannot locate specified Dockerfile: {name}")))
        };
        // Clients count line feeds to show the line of an error.
        let text =
            reading.await.map(|bytes| decode(&bytes).map_or(bytes, |text| with_line_feeds(&text).into_owned().into()));
        step.end(text).map(|text| Dockerfile { name: name.to_owned(), text })
    }

    async fn first(&self, build: &Build, log: &StepLog) -> Result<&PathBuf> {
        let get = || async move {
            match origin(&build.request, "")? {
                Origin::Folder(folder) => {
                    let paths = [dockerfile_paths(&build.request), ignore_paths(&build.request)].concat();
                    self.few_files(build, folder, paths, log).await
                }
                other => self.fetch(build, other, log).await,
            }
        };
        self.first.get_or_try_init(get).await
    }

    /// Returns the folder with the files of a context. The main context has an empty name.
    pub async fn load(&self, build: &Build, name: &str, plan: &Plan) -> Result<PathBuf> {
        let title =
            if name.is_empty() { "[internal] load build context".to_owned() } else { format!("[context {name}] load") };
        let step = Step::start(&build.client, title);
        let loading = async {
            match origin(&build.request, name)? {
                Origin::Folder(folder) => {
                    let excludes = self.excludes(build, name, folder, &step.log).await?;
                    let wanted = ReadFolder { name: folder.name.clone(), paths: used_paths(plan, name), excludes };
                    match folder.key.as_str() {
                        "" => self.copy_once(build, wanted, (&step.log, CONTEXT_TRANSFER)).await,
                        _ => self.update(build, folder, wanted, &step.log).await,
                    }
                }
                Origin::Archive(_) if name.is_empty() => {
                    let folder = self.first(build, &step.log).await?;
                    remove_ignored_definition(folder, &build.request).await.map(|()| folder.clone())
                }
                _ if name.is_empty() => self.first(build, &step.log).await.cloned(),
                other => self.fetch(build, other, &step.log).await,
            }
        };
        let loaded = loading.await;
        step.end(loaded)
    }

    async fn excludes(&self, build: &Build, name: &str, folder: &Folder, log: &StepLog) -> Result<Vec<String>> {
        match &build.request.dockerignore {
            _ if !name.is_empty() => {
                let paths = vec![IGNORE_FILE.to_owned()];
                patterns(&ignore_file(&self.few_files(build, folder, paths.clone(), log).await?, &paths).await?)
            }
            Some(text) => patterns(text),
            None => patterns(&ignore_file(self.first(build, log).await?, &ignore_paths(&build.request)).await?),
        }
    }

    /// Copies some files of a client's folder to a temporary folder.
    async fn few_files(&self, build: &Build, folder: &Folder, paths: Vec<String>, log: &StepLog) -> Result<PathBuf> {
        let literal = |path: &String| {
            path.chars().flat_map(|c| "*?[\\".contains(c).then_some('\\').into_iter().chain([c])).collect()
        };
        let wanted =
            ReadFolder { name: folder.name.clone(), paths: paths.iter().map(literal).collect(), excludes: Vec::new() };
        self.copy_once(build, wanted, (log, "transferring definition:")).await
    }

    /// Copies a client's folder to a temporary folder.
    async fn copy_once(
        &self,
        build: &Build,
        wanted: ReadFolder,
        (log, transfer): (&StepLog, &'static str),
    ) -> Result<PathBuf> {
        let (channel, copy) = (build.client.open(Wants::Folder(wanted)), build.shared.scratch.folder()?);
        let (images, log) = (build.shared.config.images.clone(), log.clone());
        let none = || Ok(Versions::default());
        let copied =
            blocking(move || sync::update(copy.path(), none, channel, &images, (&log, transfer)).map(|()| copy));
        Ok(self.keep(copied.await?))
    }

    /// Brings this node's copy of a client's folder up to date.
    async fn update(&self, build: &Build, folder: &Folder, wanted: ReadFolder, log: &StepLog) -> Result<PathBuf> {
        // Builds with other Dockerfiles use other files of the folder, so each of them has its own copy.
        let key = Key::new("context").with(&(folder, &build.request.dockerfile_name, &build.request.target)).finish();
        let description = format!("local source for {}", folder.name);
        let lease = Arc::new(build.shared.cache.lease(FolderKind::Context, key, &description, Sharing::Private).await?);
        self.leases.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&lease));
        let (channel, images, log) =
            (build.client.open(Wants::Folder(wanted)), build.shared.config.images.clone(), log.clone());
        let ignores_cache = build.request.no_cache || !build.request.no_cache_stages.is_empty();
        blocking(move || {
            let root = lease.path();
            let versions = || Versions::open(&root.with_file_name("versions"), ignores_cache);
            sync::update(&root, versions, channel, &images, (&log, CONTEXT_TRANSFER)).map(|()| root)
        })
        .await
    }

    /// Gets a context that is an archive or a URL.
    async fn fetch(&self, build: &Build, origin: &Origin, log: &StepLog) -> Result<PathBuf> {
        if let Origin::Url(url) = origin
            && let Some(repository) = GitUrl::parse(url)
        {
            let keeps_git_dir =
                build.request.args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR").is_some_and(|v| v == "1" || v == "true");
            let checkout = git::clone(build, &repository, keeps_git_dir, log).await?;
            self.keep(checkout.scratch);
            return Ok(checkout.folder);
        }
        let (download, files) = (build.shared.scratch.folder()?, build.shared.scratch.folder()?);
        let path = download.path().join("context");
        match origin {
            Origin::Url(url) => drop(web::download(build, url, &path, log).await?),
            Origin::Archive(name) => receive_archive(build, name, &path, log).await?,
            Origin::Folder(_) | Origin::Image(_) => return Err(unexpected()),
        }
        let name = dockerfile_paths(&build.request).first().and_then(|path| path.rsplit('/').next().map(str::to_owned));
        let unpacked = blocking(move || {
            let (_download, archive) = (download, File::open(&path)?);
            if is_archive(&archive)? {
                let mut writer = LayerWriter::open(files.path(), &[])?;
                let unpacked = writer.unpack(archive, Path::new("")).and_then(|()| writer.finish());
                unpacked.map_err(|error| Failure::invalid(format!("cannot unpack the context: {error}")))?;
            } else if let Some(name) = name.filter(|name| !name.is_empty()) {
                // As in Docker, anything but an archive is the Dockerfile of an empty context.
                fs::rename(&path, files.path().join(name))?;
            }
            Ok(files)
        });
        Ok(self.keep(unpacked.await?))
    }
}

/// Writes an archive of the client to a file.
async fn receive_archive(build: &Build, name: &str, path: &Path, log: &StepLog) -> Result<()> {
    let mut channel = build.client.open(Wants::Archive(name.to_owned()));
    let (file, images, log) = (File::create(path)?, build.shared.config.images.clone(), log.clone());
    blocking(move || {
        let mut meter = sync::Meter::new(&images, (&log, CONTEXT_TRANSFER), 0);
        let mut pieces = Pieces::new(|| match channel.blocking_next()? {
            Message::Data(data) => meter.add(data.len()).map(|()| Some(data)),
            Message::End(_) => Ok(None),
            Message::Missing(_) => Err(Failure::invalid("the client sent no context")),
            _ => Err(unexpected()),
        });
        store(&mut pieces, file)?;
        meter.finish();
        Ok(())
    })
    .await
}

fn store(content: &mut impl Read, file: impl Write) -> io::Result<()> {
    let mut file = io::BufWriter::with_capacity(PIECE_BYTES, file);
    io::copy(content, &mut file)?;
    file.flush()
}

/// Fails for an ignore file whose patterns Docker's clients cannot read, so that their archive has the ignored files.
fn check_readable_for_clients(text: &[u8]) -> Result<()> {
    if text.contains(&0) || matches!(with_line_feeds(&String::from_utf8_lossy(text)), Cow::Owned(_)) {
        return Err(Failure::invalid(format!(
            "{IGNORE_FILE} is in UTF-16, or its lines end with CR alone, so the client may have sent ignored files: \
             save it as UTF-8 with LF"
        )));
    }
    Ok(())
}

/// Removes the Dockerfile and the ignore file from an archive's files if they are ignored. Clients leave out all other
/// ignored files themselves.
async fn remove_ignored_definition(folder: &Path, request: &pb::BuildRequest) -> Result<()> {
    let text = ignore_file(folder, &ignore_paths(request)).await?;
    check_readable_for_clients(&text)?;
    let patterns = Patterns::new(&patterns(&text)?)?;
    let (folder, paths) = (folder.to_owned(), [dockerfile_paths(request), ignore_paths(request)].concat());
    blocking(move || {
        let files = Merged::open(std::slice::from_ref(&folder))?;
        for path in paths.iter().filter(|path| patterns.excludes(path)).map(Path::new) {
            let parent = files.resolve(path.parent().unwrap_or(path))?;
            // The archive need not contain the file.
            let absent = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::IsADirectory];
            match fs::remove_file(folder.join(parent).join(path.file_name().unwrap_or_default())) {
                Err(error) if !absent.contains(&error.kind()) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignore_file_in_any_encoding_excludes_its_files_or_fails() {
        for bytes in [&b"\xff\xfea\0\r\0\n\0"[..], b"\xfe\xff\0a", b"\xef\xbb\xbfa", b"# caf\xe9\na"] {
            assert_eq!(patterns(bytes).ok(), Some(vec!["a".to_owned()]), "{bytes:?}");
        }
        assert!(patterns(b"\xff\xfe\0\0a\0\0\0").is_err() && patterns(b"\xff\xfea\0b").is_err());
        let is_readable = |bytes: &[u8]| check_readable_for_clients(bytes).is_ok();
        assert_eq!([&b"a\r\nb"[..], b"a\rb", b"\xff\xfea\0"].map(is_readable), [true, false, false]);
    }

    #[test]
    fn a_disk_that_is_full_for_the_last_bytes_of_an_archive_is_an_error() {
        let mut disk = [0; 3];
        assert_eq!(store(&mut &b"four"[..], &mut disk[..]).map_err(|error| error.kind()), Err(ErrorKind::WriteZero));
    }
}
