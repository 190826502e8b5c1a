//! The commands `create`, `commit`, `diff`, `export`, `import` and `search`.

use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;

use futures::{StreamExt as _, stream};
use rswarm_api::pb;
use rswarm_api::pb::import_part::Part;
use rswarm_api::pb::path_change::Kind;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use super::CHUNK_BYTES;
use super::store::write_archive;
use crate::args::image_from::{Commit, Create, Diff, Export, Import, ImportImage, Search};
use crate::client::{Client, reference};
use crate::commands::container;
use crate::commands::stack::swarm_import;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::listing::ListArgs;
use crate::output::{line, out};
use crate::render;
use crate::specs::not_run;
use crate::visible::visible;

/// Returns the file that `--from` names, or `None` if it names the socket or port of a swarm's manager.
pub fn settings_file(args: &Import) -> Option<PathBuf> {
    let path = PathBuf::from(args.from.as_deref()?);
    let is_socket = std::fs::metadata(&path).is_ok_and(|data| data.file_type().is_socket());
    let is_json = path.extension().is_some_and(|extension| extension == "json");
    let is_address = args.from.as_ref()?.contains("://");
    (!is_address && !is_socket && (is_json || path.is_file())).then_some(path)
}

pub async fn create(client: &Client, args: Create) -> Result<()> {
    let of_run = [
        ("--detach", args.run.detach),
        ("--detach-keys", args.run.detach_keys.is_some()),
        ("--sig-proxy", args.run.sig_proxy.is_some()),
    ];
    let unknown = of_run.into_iter().filter(|(_, is_given)| *is_given);
    let unknown = unknown.map(|(flag, _)| Error::Usage(format!("unknown flag: {flag}: the container is not started")));
    let made = match Error::gather(unknown.collect()) {
        Ok(()) => container::make(client, &args.run).await,
        Err(error) => Err(error),
    };
    line(&made.map_err(not_run)?)
}

pub async fn commit(client: &Client, args: Commit) -> Result<()> {
    let image = pb::NewImage {
        reference: args.reference.unwrap_or_default(),
        author: args.author,
        comment: args.message,
        changes: args.change,
        ..pb::NewImage::default()
    };
    let runs_on = args.no_pause || !args.pause;
    let client = &client.waiting_for(format!("packing the files of {}", args.container));
    let request = pb::CommitRequest { container: args.container, image: Some(image), runs_on };
    line(&client.node(request, async |mut c, r| c.commit_container(r).await).await?.id)
}

pub async fn diff(client: &Client, args: Diff) -> Result<()> {
    let changes = client.node(reference(&args.container), async |mut c, r| c.container_changes(r).await).await?;
    let shown = changes.changes.iter().map(|change| {
        let letter = match change.kind() {
            Kind::Modified => 'C',
            Kind::Added => 'A',
            Kind::Deleted => 'D',
        };
        format!("{letter} /{}\n", visible(&change.path))
    });
    out(&shown.collect::<String>())
}

pub async fn export(client: &Client, args: Export) -> Result<()> {
    super::check_not_terminal(args.output.is_none())?;
    let chunks = client.node(reference(&args.container), async |mut c, r| c.export_container(r).await).await?;
    write_archive(client, chunks, args.output).await
}

pub async fn import(client: &Client, args: Import) -> Result<()> {
    match args.from {
        Some(from) if args.image.archive.is_none() => swarm_import::import(client, &from, args.dry_run).await,
        Some(_) => Err(Error::Usage("--from imports services, and FILE imports an image: use only one of them".into())),
        None if args.dry_run => Err(Error::Usage("--dry-run needs --from".into())),
        None => import_image(client, args.image).await,
    }
}

pub async fn import_image(client: &Client, args: ImportImage) -> Result<()> {
    let Some(source) = args.archive else {
        return Err(Error::Usage("no archive: name a file, a URL, or - for standard input".into()));
    };
    let is_url = source.starts_with("http://") || source.starts_with("https://");
    let archive: Box<dyn AsyncRead + Send + Unpin> = match source.as_str() {
        _ if is_url => Box::new(tokio::io::empty()),
        "-" => Box::new(tokio::io::stdin()),
        path => Box::new(super::open(&path.into()).await?),
    };
    let from = if is_url { &source } else { "-" };
    let comment = if args.message.is_empty() { format!("Imported from {from}") } else { args.message };
    let new = pb::NewImage {
        reference: args.reference.unwrap_or_default(),
        comment,
        changes: args.change,
        ..pb::NewImage::default()
    };
    let url = if is_url { source } else { String::new() };
    let request = pb::ImportRequest { image: Some(new), platform: args.platform, url };
    let first = pb::ImportPart { part: Some(Part::Request(request)) };
    let (chunks, failure) = super::until_failure(ReaderStream::with_capacity(archive, CHUNK_BYTES));
    let parts = stream::iter([first]).chain(chunks.map(|data| pb::ImportPart { part: Some(Part::Data(data)) }));
    let client = &client.waiting_for("unpacking the archive".into());
    let made = super::while_read(failure, client.node(parts, async |mut c, r| c.import_image(r).await)).await?;
    line(&made.id)
}

pub async fn search(client: &Client, args: Search) -> Result<()> {
    let filters = Filters::parse(&args.filter, &render::search::FILTERS)?;
    let registry_auth = super::credentials(&args.term)?;
    let request = pb::SearchRequest { term: args.term, limit: args.limit, registry_auth };
    let found = client.node(request, async |mut c, r| c.search_images(r).await).await?.images;
    let list = ListArgs { format: args.format, quiet: false };
    out(&render::search::listing(found, &filters, args.no_trunc)?.show(&list)?)
}
