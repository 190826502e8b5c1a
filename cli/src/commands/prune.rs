//! `prune`: removes unused objects, and prints how much disk space this has freed.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use rswarm_api::container::ContainerView;
use rswarm_api::pb;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_client::CALLS_AT_ONCE;
use rswarm_client::selection::may_prune;
use rswarm_types::TimestampMs;
use rswarm_types::parse::mount::LOCAL_DRIVER;
use rswarm_types::spec::ANONYMOUS_LABEL;

use super::image::build;
use super::{network, volume};
use crate::args::prune::{Containers, Everything, Images, PruneFlags, Volumes};
use crate::client::Client;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::size;
use crate::output::{line, note, out};
use crate::render;
use crate::view::NodeView;

/// Removed objects of one kind: their names, and their total size in bytes.
#[derive(Default)]
struct Gone {
    names: Vec<String>,
    bytes: u64,
}

impl Gone {
    /// Runs removals, which return a name and a size. Ignores objects that no longer exist or are now in use.
    async fn of(removals: impl Iterator<Item: Future<Output = Result<(String, u64)>>>) -> Result<Self> {
        let (mut gone, mut removals) = (Self::default(), stream::iter(removals).buffered(CALLS_AT_ONCE));
        while let Some(removed) = removals.next().await {
            match removed {
                Ok((name, bytes)) => {
                    gone.names.push(name);
                    gone.bytes += bytes;
                }
                Err(Error::Conflict(_) | Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(gone)
    }
}

/// Selects the objects to remove.
struct Chosen {
    filters: Filters,
    /// Only remove objects that were created before this time, in Unix nanoseconds.
    until: Option<u64>,
}

impl Chosen {
    fn read(flags: &PruneFlags) -> Result<Self> {
        let filters = Filters::parse(&flags.filter, &render::network::PRUNE_FILTERS)?;
        let until = filters.values("until").last().map(|text| render::network::until(text, jiff::Timestamp::now()));
        Ok(Self { until: until.transpose()?, filters })
    }

    fn takes(&self, labels: &BTreeMap<String, String>, created_at_ms: u64) -> bool {
        self.until.is_none_or(|until| created_at_ms.saturating_mul(1_000_000) < until)
            && self.filters.allows_prune(labels)
    }
}

/// Asks for confirmation, unless `--force` is given.
fn may_go_on(flags: &PruneFlags, what: &str) -> Result<bool> {
    let question = format!("WARNING! This will remove{what}\nAre you sure you want to continue?");
    Ok(flags.force || is_confirmed(&question, "--force")?)
}

/// Prints the removed objects of one kind in Docker's format.
fn tell(kind: &str, gone: &Gone) -> Result<()> {
    if gone.names.is_empty() { Ok(()) } else { out(&format!("Deleted {kind}:\n{}\n\n", gone.names.join("\n"))) }
}

fn total(bytes: u64) -> Result<()> {
    line(&format!("Total reclaimed space: {}", size(bytes)))
}

pub async fn containers(client: &Client, args: Containers) -> Result<()> {
    let chosen = Chosen::read(&args.prune)?;
    if !may_go_on(&args.prune, " all stopped containers.")? {
        return Ok(());
    }
    let gone = remove_containers(client, &chosen).await?;
    tell("Containers", &gone)?;
    total(gone.bytes)
}

async fn remove_containers(client: &Client, chosen: &Chosen) -> Result<Gone> {
    let containers = client.list_containers(pb::ContainersRequest { all: true, size: true, ids: Vec::new() }).await?;
    let until = chosen.until.map(|until_ns| TimestampMs(until_ns.div_ceil(1_000_000)));
    let remove = async |container: &ContainerView| {
        let request = pb::RemoveContainerRequest { name: container.id.to_string(), force: false, volumes: false };
        let removed = client.node(request, async |mut c, r| c.remove_container(r).await).await;
        removed.map(|_| (container.id.to_string(), container.size_written))
    };
    Gone::of(containers.iter().filter(|container| may_prune(container, &chosen.filters, until)).map(remove)).await
}

pub async fn images(client: &Client, args: Images) -> Result<()> {
    let chosen = Chosen::read(&args.prune)?;
    let what = if args.all {
        " all images without at least one container associated to them."
    } else {
        " all dangling images."
    };
    if !may_go_on(&args.prune, what)? {
        return Ok(());
    }
    let (gone, still_cached) = remove_images(client, &chosen, args.all).await?;
    tell("Images", &gone)?;
    if still_cached > 0 {
        note(&format!(
            "The build cache still holds {} of these images; to free it: rswarm builder prune\n",
            size(still_cached)
        ));
    }
    total(gone.bytes)
}

/// Also returns the bytes of the removed images that the build cache still holds.
async fn remove_images(client: &Client, chosen: &Chosen, is_all: bool) -> Result<(Gone, u64)> {
    let values = |key: &str| chosen.filters.values(key).map(str::to_owned).collect();
    let request = pb::PruneImagesRequest {
        all: is_all,
        until: chosen.until.unwrap_or_default(),
        labels: values("label"),
        without_labels: values("label!"),
    };
    let reply = client.node(request, async |mut c, r| c.prune_images(r).await).await?;
    if !reply.kept.is_empty() {
        note(&format!(
            "Kept, since services name them, or did before their stack's removal: {}\n",
            reply.kept.join(", ")
        ));
    }
    let untagged = reply.untagged.iter().map(|name| format!("untagged: {name}"));
    let deleted = reply.deleted.iter().map(|id| format!("deleted: {id}"));
    Ok((Gone { names: untagged.chain(deleted).collect(), bytes: reply.reclaimed }, reply.still_cached))
}

pub async fn volumes(client: &Client, args: Volumes) -> Result<()> {
    let chosen = Chosen::read(&args.prune)?;
    let kind = if args.all { "all" } else { "anonymous" };
    if !may_go_on(&args.prune, &format!(" {kind} local volumes not used by at least one container."))? {
        return Ok(());
    }
    let gone = remove_volumes(client, &chosen, args.all).await?;
    tell("Volumes", &gone)?;
    total(gone.bytes)
}

/// Removes volumes that no container and no service uses. Named volumes are removed only with `is_all`.
async fn remove_volumes(client: &Client, chosen: &Chosen, is_all: bool) -> Result<Gone> {
    let mut volumes = client.node(pb::Empty {}, async |mut c, r| c.measure_volumes(r).await).await?.volumes;
    let used = volume::used(client).await?;
    // Keep the volumes of plugins, because containers on other nodes may use them.
    let is_free = |volume: &pb::Volume| {
        volume.driver == LOCAL_DRIVER
            && (is_all || volume.labels.contains_key(ANONYMOUS_LABEL))
            && !used.contains(&volume.name)
    };
    volumes.retain(|volume| is_free(volume) && chosen.takes(&volume.labels, volume.created_at));
    let needed = volume::needed(client, volumes.iter().map(|volume| volume.name.clone()).collect()).await?;
    if !needed.is_empty() {
        note(&format!("Kept, since services name them: {}\n", needed.join(", ")));
    }
    let remove = async |volume: pb::Volume| {
        let request = pb::RemoveVolumeRequest { name: volume.name.clone(), force: false };
        let removed = client.node(request, async |mut c, r| c.remove_volume(r).await).await;
        removed.map(|_| (volume.name, volume.size.unwrap_or_default()))
    };
    Gone::of(volumes.into_iter().filter(|volume| !needed.contains(&volume.name)).map(remove)).await
}

pub async fn everything(client: &Client, args: Everything) -> Result<()> {
    if args.cluster {
        return leftovers(client, &args).await;
    }
    let chosen = Chosen::read(&args.prune)?;
    let images =
        if args.all { "all images without at least one container associated to them" } else { "all dangling images" };
    let volumes = if args.volumes { "\n  - all anonymous volumes not used by at least one container" } else { "" };
    let what = format!(
        ":\n  - all stopped containers\n  - all networks not used by at least one container{volumes}\n  - {images}\n  - unused build cache\n"
    );
    if !may_go_on(&args.prune, &what)? {
        return Ok(());
    }
    let containers = remove_containers(client, &chosen).await?;
    tell("Containers", &containers)?;
    let networks = network::remove_unused(client, &chosen.filters, chosen.until).await?;
    tell("Networks", &Gone { names: networks, bytes: 0 })?;
    let volumes = if args.volumes { remove_volumes(client, &chosen, false).await? } else { Gone::default() };
    tell("Volumes", &volumes)?;
    let (images, _) = remove_images(client, &chosen, args.all).await?;
    tell("Images", &images)?;
    let cache = remove_build_cache(client, &chosen, args.all).await?;
    tell("build cache objects", &cache)?;
    total(containers.bytes + volumes.bytes + images.bytes + cache.bytes)
}

/// Lets each node remove its leftovers, or list them.
async fn leftovers(client: &Client, args: &Everything) -> Result<()> {
    const NODES_AT_ONCE: usize = 16;
    let what = " from every node:\n  - unused images that a registry has, or that were built for services and that no \
                revision needs\n  - unused build cache\n";
    if !args.dry_run && !may_go_on(&args.prune, what)? {
        return Ok(());
    }
    let verb = if args.dry_run { Verb::ListLeftovers } else { Verb::Clean }.into();
    let clean = async |view: NodeView| {
        let order =
            pb::UpkeepOrder { node: view.node.id.to_string(), verb, container: String::new(), ..Default::default() };
        (view.node.display_name(), client.read(order, async |mut c, r| c.keep_up_node(r).await).await)
    };
    let mut answers = stream::iter(super::nodes(client).await?).map(clean).buffered(NODES_AT_ONCE);
    let (mut bytes, mut failed) = (0, Vec::new());
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(own) => {
                bytes += own.reclaimed;
                out(&own.leftovers.iter().map(|name| format!("{node}: {name}\n")).collect::<String>())?;
            }
            Err(error) => failed.push(error.to_string()),
        }
    }
    if args.dry_run { line(&format!("Would reclaim about {}", size(bytes))) } else { total(bytes) }?;
    if failed.is_empty() { Ok(()) } else { Err(Error::Failed(failed.join("\n       "))) }
}

async fn remove_build_cache(client: &Client, chosen: &Chosen, is_all: bool) -> Result<Gone> {
    // The cache has no labels, so a filter that asks for one selects none of it.
    if chosen.filters.has("label") {
        return Ok(Gone::default());
    }
    let request = pb::PruneBuildCacheRequest { all: is_all, until: chosen.until.unwrap_or(0), ..Default::default() };
    build::remove_cache(client, request).await.map(|(names, bytes)| Gone { names, bytes })
}
