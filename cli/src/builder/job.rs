//! A build's request, with the files and secrets that the client offers to the node.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rswarm_api::pb;
use rswarm_api::pb::build_context::{Folder, Source};
use rswarm_dockerfile::{GitUrl, limits};

use super::export::Export;
use crate::errors::{Error, Result};
use crate::files;

/// The name of standard input, on the command line and as an archive of the build.
pub const STDIN: &str = "-";

#[derive(Default)]
pub struct Job {
    pub request: pb::BuildRequest,
    pub(super) offer: Offer,
    /// About options that have no effect.
    pub(super) warnings: Vec<String>,
}

/// Everything that the node may ask for, apart from registry credentials.
#[derive(Default)]
pub(super) struct Offer {
    /// The contexts that are folders, by the names in the request.
    pub(super) folders: BTreeMap<String, PathBuf>,
    /// The folders come from a stack's repository, and the leader runs the build.
    pub(super) is_checkout: bool,
    pub(super) has_stdin: bool,
    pub(super) secrets: BTreeMap<String, Bytes>,
    /// The sockets of ssh agents, by id.
    pub(super) agents: BTreeMap<String, PathBuf>,
    /// Destinations for the request's `exports`, in the same order.
    pub(super) exports: Vec<Export>,
    /// The folders of caches that the node may read.
    pub(super) cache_sources: BTreeSet<String>,
    /// The folders of caches that the node may write, with their tags, by their position in the request's `cache_exports`.
    pub(super) cache_targets: BTreeMap<usize, (String, String)>,
    /// The reader of standard output has ended before it had the whole export.
    pub(super) is_output_closed: AtomicBool,
}

/// The source of a build's Dockerfile.
#[derive(Clone, Copy)]
pub enum Dockerfile<'a> {
    /// `Dockerfile` or `dockerfile` in the context.
    Default,
    /// A path on this machine. If the context is not a folder, a path in the context.
    Path(&'a Path),
    Text(&'a [u8]),
}

impl Job {
    /// Creates a build of `context`, which is a folder, a URL or [`STDIN`].
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the folder or the Dockerfile does not exist.
    pub fn new(context: &str, dockerfile: Dockerfile<'_>) -> Result<Self> {
        let mut job = Self::default();
        job.offer.has_stdin = context == STDIN;
        let source = if job.offer.has_stdin { Source::Archive(STDIN.into()) } else { job.source("context", context)? };
        let is_folder = matches!(source, Source::Folder(_));
        job.request.context = Some(pb::BuildContext { source: Some(source) });
        match dockerfile {
            Dockerfile::Text(text) => job.request.dockerfile = Some(Bytes::copy_from_slice(text)),
            Dockerfile::Path(path) if is_folder => job.read_dockerfile(path)?,
            Dockerfile::Path(path) => job.request.dockerfile_name = path.to_string_lossy().into_owned(),
            Dockerfile::Default if is_folder => {
                let [usual, lower] = ["Dockerfile", "dockerfile"].map(|name| Path::new(context).join(name));
                job.read_dockerfile(if !usual.exists() && lower.exists() { &lower } else { &usual })?;
            }
            Dockerfile::Default => {}
        }
        Ok(job)
    }

    /// Adds a named context: a folder, a URL, or `docker-image://IMAGE`.
    pub fn add_context(&mut self, name: &str, text: &str) -> Result<()> {
        let source = match text.strip_prefix("docker-image://") {
            Some(image) => Source::Image(image.to_owned()),
            None => self.source(&format!("context:{name}"), text)?,
        };
        self.request.contexts.insert(name.to_owned(), pb::BuildContext { source: Some(source) });
        Ok(())
    }

    /// Offers the ssh agent at `socket`. Without a socket, offers the user's own agent.
    pub fn add_agent(&mut self, id: &str, socket: Option<&str>) -> Result<()> {
        let own = || std::env::var_os("SSH_AUTH_SOCK").filter(|path| !path.is_empty()).map(PathBuf::from);
        let problem = |problem: &str| Error::Usage(format!("ssh agent \"{id}\": {problem}"));
        let path = socket.map(PathBuf::from).or_else(own);
        let path = path.ok_or_else(|| problem("SSH_AUTH_SOCK is not set; start an agent with: eval $(ssh-agent)"))?;
        let found = path.metadata().map_err(|error| problem(&format!("cannot open {}: {error}", path.display())))?;
        if !found.file_type().is_socket() {
            let path = path.display();
            return Err(problem(&format!("key files are not supported; add the key to an agent: ssh-add {path}")));
        }
        self.offer.agents.insert(id.to_owned(), path);
        Ok(())
    }

    /// Sets the network of `RUN` steps. Choosing the host's network also allows it.
    pub fn set_network(&mut self, network: &str) {
        network.clone_into(&mut self.request.network);
        self.request.entitlements.extend((network == "host").then(|| "network.host".to_owned()));
    }

    fn source(&mut self, name: &str, text: &str) -> Result<Source> {
        let is_url = text.starts_with("http://") || text.starts_with("https://") || GitUrl::parse(text).is_some();
        if is_url && !Path::new(text).is_dir() {
            return Ok(Source::Url(text.to_owned()));
        }
        if text.contains("://") {
            return Err(Error::Usage(format!("the context \"{text}\" is not supported: use a folder, git or HTTP")));
        }
        let path = Path::new(text).canonicalize().map_err(|error| unreadable("context", Path::new(text), &error))?;
        if !path.is_dir() {
            let advice = "for an archive, use: rswarm build - < FILE";
            return Err(Error::Usage(format!("the context {text} is not a folder\n       {advice}")));
        }
        // The node keeps the files under this key, so it must differ between machines and users.
        let (host, user) = (rustix::system::uname(), rustix::process::geteuid().as_raw().to_be_bytes());
        let identity = [host.nodename().to_bytes_with_nul(), &user, path.as_os_str().as_bytes()].concat();
        let key = hex::encode(digest(&SHA256, &identity));
        self.offer.folders.insert(name.to_owned(), path);
        Ok(Source::Folder(Folder { name: name.to_owned(), key }))
    }

    fn read_dockerfile(&mut self, path: &Path) -> Result<()> {
        let read = |path: &Path| files::read(path, limits::FILE_BYTES as u64).map(Bytes::from);
        self.request.dockerfile = Some(read(path).map_err(|error| unreadable("Dockerfile", path, &error))?);
        self.request.dockerfile_name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let ignore_file = path.with_added_extension("dockerignore");
        self.request.dockerignore = match read(&ignore_file) {
            Ok(content) => Some(content),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(unreadable("ignore file", &ignore_file, &error)),
        };
        Ok(())
    }
}

fn unreadable(what: &str, path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::NotFound(format!("the {what} {} does not exist", path.display())),
        _ => Error::Failed(format!("cannot read the {what} {}: {error}", path.display())),
    }
}
