//! The commands `build` and `builder`.

use std::path::Path;

use rswarm_api::pb;
use rswarm_types::parse::parse_bytes;

use crate::args::build::{Build, Builder, Prune};
use crate::builder::{self, Progress, Style};
use crate::client::Client;
use crate::confirm::is_confirmed;
use crate::enter::Signals;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::{now, size};
use crate::output::{line, note, out};
use crate::render;

const PRUNE_FILTERS: [&str; 4] = ["id", "type", "until", "unused-for"];
const RECORD_KINDS: [&str; 3] = ["regular", "source.local", "exec.cachemount"];

pub async fn run(client: &Client, command: Builder) -> Result<()> {
    match command {
        Builder::Build(args) => build(client, &args).await,
        Builder::Du(args) => {
            let records = cache(client).await?;
            out(&render::build_cache::listing(&records, now()).show(&args.list)?)?;
            if args.list.is_table() { out(&render::build_cache::totals(&records)) } else { Ok(()) }
        }
        Builder::Prune(args) => prune(client, &args).await,
    }
}

pub async fn build(client: &Client, args: &Build) -> Result<()> {
    let style = Style::of(&args.progress, args.quiet)?;
    let job = builder::job_of(args)?;
    let request = job.request.clone();
    for path in [&args.iidfile, &args.metadata_file].into_iter().flatten() {
        prepare(path)?;
    }
    let mut signals = Signals::ends()?;
    let progress = Progress::new(style);
    let built = Progress::show(&progress, until(&mut signals, builder::run(client, job, "", &progress))).await;
    if args.check {
        built?;
        let (report, has_warnings) = progress.borrow().check_report();
        out(&report)?;
        return if has_warnings { Err(Error::Ended { code: 1, why: String::new() }) } else { Ok(()) };
    }
    note(&progress.borrow().warnings());
    let result = built?;
    if let Some(pushed) = result.pushed.as_ref().filter(|_| style != Style::Quiet) {
        request.pushes.iter().for_each(|name| note(&format!("{name}: digest: {}\n", pushed.digest)));
    }
    for (path, text) in
        [(&args.iidfile, result.id.clone()), (&args.metadata_file, builder::metadata(&request, &result))]
    {
        if let Some(path) = path {
            std::fs::write(path, text).map_err(|e| Error::Failed(format!("cannot write {}: {e}", path.display())))?;
        }
    }
    if args.quiet && request.keeps_image { line(&result.id) } else { Ok(()) }
}

/// Checks the path of a file for the result before the build starts, and removes the file. A script must not find the
/// result of an earlier build after this one has failed.
fn prepare(path: &Path) -> Result<()> {
    if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty() && !folder.is_dir()) {
        return Err(Error::Failed(format!("cannot write {}: {} is not a folder", path.display(), folder.display())));
    }
    // Links such as /dev/stdout must stay.
    match path.symlink_metadata().is_ok_and(|found| found.is_file()) {
        true => std::fs::remove_file(path).map_err(|e| Error::Failed(format!("cannot remove {}: {e}", path.display()))),
        false => Ok(()),
    }
}

/// Runs `work` until a signal arrives. Dropping it then ends its call, and the node stops the work.
async fn until<T>(signals: &mut Signals, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        number = signals.next() => Err(Error::Ended { code: 128 + number, why: "error: the build was cancelled\n".into() }),
        result = work => result,
    }
}

/// Returns the records of this node's build cache.
pub async fn cache(client: &Client) -> Result<Vec<pb::BuildCacheRecord>> {
    Ok(client.node(pb::Empty {}, async |mut c, r| c.list_build_cache(r).await).await?.records)
}

/// Removes records from this node's build cache, and returns their ids and the bytes that this has freed.
pub async fn remove_cache(client: &Client, request: pb::PruneBuildCacheRequest) -> Result<(Vec<String>, u64)> {
    let removed = client.node(request, async |mut c, r| c.prune_build_cache(r).await).await?.records;
    let bytes = removed.iter().filter(|record| !record.is_shared).map(|record| record.size).sum();
    Ok((removed.into_iter().map(|record| record.id).collect(), bytes))
}

async fn prune(client: &Client, args: &Prune) -> Result<()> {
    let filters = Filters::parse(&args.filter, &PRUNE_FILTERS)?;
    filters.check("type", &RECORD_KINDS)?;
    let until = filters.values("unused-for").chain(filters.values("until")).last();
    let keep = args.keep_storage.as_deref().map(parse_bytes).transpose();
    let request = pb::PruneBuildCacheRequest {
        all: args.all,
        until: until.map(|text| render::network::until(text, jiff::Timestamp::now())).transpose()?.unwrap_or(0),
        keep_bytes: keep.map_err(|error| Error::Usage(format!("invalid --keep-storage {error}")))?.map_or(0, |it| it.0),
        ids: filters.values("id").map(str::to_owned).collect(),
        kinds: filters.values("type").map(str::to_owned).collect(),
    };
    let what = if args.all { "all build cache" } else { "all build cache that no image uses" };
    if !args.force
        && !is_confirmed(&format!("WARNING! This will remove {what}.\nAre you sure you want to continue?"), "--force")?
    {
        return Ok(());
    }
    let (ids, bytes) = remove_cache(client, request).await?;
    if !ids.is_empty() {
        line(&format!("Deleted build cache objects:\n{}\n", ids.join("\n")))?;
    }
    line(&format!("Total reclaimed space: {}", size(bytes)))
}
