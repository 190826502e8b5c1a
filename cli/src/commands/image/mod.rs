//! The `image` commands.

pub(super) mod build;
pub(super) mod from;
pub(super) mod login;
pub(super) mod resolve;
pub(super) mod store;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use rswarm_api::pb;
use tokio::io::AsyncRead;
use tokio::sync::oneshot;
use tokio_util::io::ReaderStream;
use tonic::Streaming;

use super::prune;
use crate::args::image::{Image, Load, Ls, Push, Rm};
use crate::client::{Client, is_missing};
use crate::config;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::{now, size};
use crate::output::{line, note, out};
use crate::patience::{hush, waits_for};
use crate::render;

/// Maximum size of one archive chunk, in bytes. Each message carries one chunk.
pub const CHUNK_BYTES: usize = 256 << 10;

pub async fn run(client: &Client, command: Image) -> Result<()> {
    match command {
        Image::Build(args) => build::build(client, &args).await,
        Image::Pull(args) => {
            args.later.refuse()?;
            args.platform.check(client).await?;
            if args.all_tags {
                store::check_untagged(&args.image)?;
            }
            let request = pb::PullImageRequest { all_tags: args.all_tags, ..transfer(args.image)? };
            line(&pull_as(client, request, args.quiet).await?)
        }
        Image::Push(args) => push(client, args).await,
        Image::History(args) => store::history(client, args).await,
        Image::Inspect(args) => store::inspect(client, args).await,
        Image::Save(args) => store::save(client, args).await,
        Image::Tag(args) => store::tag(client, args).await,
        Image::Import(args) => from::import_image(client, args).await,
        Image::Load(args) => load(client, args).await,
        Image::Ls(args) => ls(client, args).await,
        Image::Prune(args) => prune::images(client, args).await,
        Image::Rm(args) => rm(client, args).await,
    }
}

fn transfer(reference: String) -> Result<pb::PullImageRequest> {
    let registry_auth = credentials(&reference)?;
    Ok(pb::PullImageRequest { reference, registry_auth, ..Default::default() })
}

/// Returns the user's credentials for the registry of an image.
pub fn credentials(image: &str) -> Result<String> {
    config::header_for(image)
}

/// Pulls the image for a container, and returns its full name. Stacks with the same tag keep their version.
///
/// # Errors
/// Returns the error of the daemon or the registry, or says why the credentials cannot be read.
pub async fn pull(client: &Client, image: &str, quiet: bool) -> Result<String> {
    pull_as(client, pb::PullImageRequest { is_implied: true, ..transfer(image.to_owned())? }, quiet).await
}

/// Pulls an image as `rswarm pull` does, so that the next `up` takes this version.
pub async fn pull_newest(client: &Client, image: &str, quiet: bool) -> Result<String> {
    pull_as(client, transfer(image.to_owned())?, quiet).await
}

async fn pull_as(client: &Client, request: pb::PullImageRequest, quiet: bool) -> Result<String> {
    let progress = client.node(request, async |mut c, r| c.pull_image(r).await).await?;
    follow(client, progress, quiet).await
}

async fn push(client: &Client, args: Push) -> Result<()> {
    args.later.refuse()?;
    args.platform.check(client).await?;
    let names = if args.all_tags { store::tags_of(client, &args.image).await? } else { vec![args.image] };
    for name in names {
        line(&push_one(client, name, args.quiet).await?)?;
    }
    Ok(())
}

/// Pushes an image and returns its digest.
pub async fn push_one(client: &Client, name: String, quiet: bool) -> Result<String> {
    let progress = client.node(transfer(name)?, async |mut c, r| c.push_image(r).await).await?;
    follow(client, progress, quiet).await
}

/// Prints a line when the status of a layer changes. Returns the name of the pulled or pushed image.
async fn follow(client: &Client, mut progress: Streaming<pb::ImageProgress>, quiet: bool) -> Result<String> {
    if quiet {
        hush();
    }
    let mut told: BTreeMap<String, String> = BTreeMap::new();
    let mut made = String::new();
    loop {
        let Some(step) = progress.message().await.map_err(|status| client.explain(status))? else { return Ok(made) };
        if !step.done.is_empty() {
            made = step.done;
        }
        let done =
            if step.total == 0 { String::new() } else { format!(" {} of {}", size(step.current), size(step.total)) };
        waits_for(format!("{}{done}", step.status));
        if quiet || step.status.is_empty() || told.get(&step.layer) == Some(&step.status) {
            continue;
        }
        let layer = step.layer.strip_prefix("sha256:").and_then(|hex| hex.get(..12)).unwrap_or(&step.layer);
        match layer.is_empty() {
            true => note(&format!("{}\n", step.status)),
            false => note(&format!("{layer}: {}\n", step.status)),
        }
        told.insert(step.layer, step.status);
    }
}

pub async fn load(client: &Client, args: Load) -> Result<()> {
    args.platform.check(client).await?;
    let archive: Box<dyn AsyncRead + Send + Unpin> = match &args.input {
        Some(path) => Box::new(open(path).await?),
        None if std::io::IsTerminal::is_terminal(&std::io::stdin()) => {
            return Err(Error::Usage("no archive: name one with --input FILE, or pipe it in".into()));
        }
        None => Box::new(tokio::io::stdin()),
    };
    for name in load_archive(client, archive).await? {
        line(&format!("Loaded image: {name}"))?;
    }
    Ok(())
}

/// Returns the name or the id of each image in the archive.
pub async fn load_archive(client: &Client, archive: Box<dyn AsyncRead + Send + Unpin>) -> Result<Vec<String>> {
    let (chunks, failure) = until_failure(ReaderStream::with_capacity(archive, CHUNK_BYTES));
    let chunks = chunks.map(|data| pb::ImageChunk { data });
    let client = &client.waiting_for("unpacking the archive".into());
    Ok(while_read(failure, client.node(chunks, async |mut c, r| c.load_image(r).await)).await?.loaded)
}

/// Returns the chunks of an archive until a read fails. After a failure, the stream stays open without data, so that
/// the daemon cannot mistake a partial archive for a complete one. The error goes to the receiver: see [`while_read`].
pub fn until_failure<S>(chunks: S) -> (impl Stream<Item = Bytes> + Send + 'static, oneshot::Receiver<io::Error>)
where
    S: Stream<Item = io::Result<Bytes>> + Send + 'static,
{
    let (failed, failure) = oneshot::channel();
    let chunks = chunks.scan(Some(failed), |failed, chunk| {
        let failed = if chunk.is_err() { failed.take() } else { None };
        async move {
            match chunk {
                Ok(data) => Some(data),
                Err(error) => {
                    // Ignore errors: if the call has already ended, nobody needs this one.
                    let _ = failed.map(|failed| failed.send(error));
                    std::future::pending().await
                }
            }
        }
    });
    (chunks, failure)
}

/// Runs a call that uploads an archive. Cancels the call if the archive cannot be read.
pub async fn while_read<T>(failure: oneshot::Receiver<io::Error>, call: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        answer = call => answer,
        Ok(error) = failure => Err(Error::Failed(format!("cannot read the archive: {error}"))),
    }
}

/// Returns an error if an archive would be written to a terminal.
pub fn check_not_terminal(is_stdout: bool) -> Result<()> {
    if is_stdout && io::IsTerminal::is_terminal(&io::stdout()) {
        return Err(Error::Usage(
            "an archive cannot be written to a terminal: use --output FILE, or redirect standard output".into(),
        ));
    }
    Ok(())
}

pub async fn open(path: &PathBuf) -> Result<tokio::fs::File> {
    let file = tokio::fs::File::open(path).await;
    file.map_err(|e| Error::Failed(format!("{} cannot be opened: {e}", path.display())))
}

pub async fn ls(client: &Client, args: Ls) -> Result<()> {
    args.later.refuse()?;
    let filters = Filters::parse(&args.filter, &render::image::FILTERS)?;
    let images = client.node(pb::Empty {}, async |mut c, r| c.list_images(r).await).await?.images;
    let shown = render::image::Shown {
        no_trunc: args.no_trunc,
        digests: args.digests,
        repository: args.repository.as_deref(),
        now: now(),
    };
    out(&render::image::listing(images, &filters, shown)?.show(&args.list)?)
}

pub async fn rm(client: &Client, args: Rm) -> Result<()> {
    args.later.refuse()?;
    args.platform.check(client).await?;
    let mut failed = Vec::new();
    for reference in args.images {
        let request = pb::RemoveImageRequest { reference, force: args.force };
        match client.node(request, async |mut c, r| c.remove_image(r).await).await {
            Ok(reply) => {
                reply.untagged.iter().try_for_each(|name| line(&format!("Untagged: {name}")))?;
                reply.deleted.iter().try_for_each(|id| line(&format!("Deleted: {id}")))?;
            }
            Err(error) if args.force && is_missing(&error) => {}
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}
