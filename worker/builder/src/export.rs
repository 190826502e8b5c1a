//! Assembles the new image, stores it, and sends the requested archives to the client.

use std::io::BufWriter;
use std::path::Path;

use jiff::Timestamp;
use rswarm_api::pb;
use rswarm_api::pb::channel_message::Message;
use rswarm_api::pb::open_channel::Wants;
use rswarm_dockerfile::{Plan, Source};
use rswarm_image::{BuiltImage, ImageDraft, ImageError, pack_whole};
use serde_json::{Map, Value, json};

use crate::base_image::platform_of;
use crate::build::{Build, Images};
use crate::cache::listing;
use crate::client::unexpected;
use crate::failure::{Failure, Result, blocking};
use crate::limits::PIECE_BYTES;
use crate::progress::Step;
use crate::stage::Finished;

/// BuildKit's mark in the history. Tools look for it to tell how an entry was written.
const COMMENT: &str = "buildkit.dockerfile.v0";

pub async fn finish(build: &Build, plan: &Plan, images: &Images, stages: &[Finished]) -> Result<pb::BuildResult> {
    let target = stages.last().ok_or_else(|| Failure::invalid("the Dockerfile has no stage"))?;
    let base = plan.base_image.as_ref().map(|name| &images[name]);
    let base = base.map(|image| (&image.document, image.layers.len()));
    let mut document = document(plan, base, stages, build.settings.source_date);
    let steps = build.used.list(&target.snapshot.layers);
    listing::set_inline(&mut document, Some(&steps[..]).filter(|_| build.request.has_inline_cache))?;
    let platform = platform_of(&document);
    let draft = ImageDraft { document, layers: target.snapshot.layers.clone(), tags: build.settings.tags.clone() };
    let mut built = None;
    for (position, kind) in (0..).zip(build.request.exports()) {
        let step = Step::start(&build.client, "exporting to client");
        built = step.end(send(build, position, kind, draft.clone()).await)?.or(built);
    }
    if build.request.keeps_image {
        let (step, store) = (Step::start(&build.client, "exporting to image"), build.shared.config.images.clone());
        let stored = blocking(move || Ok(store.store_built(&draft)?)).await.inspect(|image| {
            step.log.done(&format!("writing image {}", image.id), 0);
            build.settings.tags.iter().for_each(|name| step.log.done(&format!("naming to {name}"), 0));
        });
        built = Some(step.end(stored)?);
    }
    let result = built.map_or_else(pb::BuildResult::default, |BuiltImage { id, manifest }| pb::BuildResult {
        id: id.to_string(),
        digest: manifest.to_string(),
        platform,
        ..Default::default()
    });
    Ok(pb::BuildResult { steps: if build.request.cache_exports.is_empty() { Vec::new() } else { steps }, ..result })
}

/// Sends an archive to the client, and waits until it has stored it.
async fn send(build: &Build, position: u32, kind: pb::BuildExport, draft: ImageDraft) -> Result<Option<BuiltImage>> {
    let (mut channel, store) = (build.client.open(Wants::Export(position)), build.shared.config.images.clone());
    blocking(move || {
        let out = BufWriter::with_capacity(PIECE_BYTES, &mut channel);
        let built = match kind {
            pb::BuildExport::Image => Some(store.save_built(&draft, out)?),
            pb::BuildExport::Files => {
                let folders: Vec<_> = draft.layers.iter().map(|layer| layer.folder().to_owned()).collect();
                pack_whole(&folders, Path::new(""), out).map(|()| None).map_err(ImageError::Files)?
            }
        };
        channel.end();
        match channel.blocking_next()? {
            Message::End(_) => Ok(built),
            _ => Err(unexpected()),
        }
    })
    .await
}

fn time(ns: u64) -> Value {
    Timestamp::from_nanosecond(ns.into()).unwrap_or_default().to_string().into()
}

/// Returns the config of the new image without `rootfs`. `base` is the config of the base image with its number of
/// layers.
///
/// All times come from the layers, so that a build from the cache gives the same image id.
fn document(
    plan: &Plan,
    base: Option<(&Map<String, Value>, usize)>,
    stages: &[Finished],
    source_date: Option<u64>,
) -> Map<String, Value> {
    let of_base = |key| base.and_then(|(document, _)| document.get(key));
    let mut history = of_base("history").and_then(Value::as_array).cloned().unwrap_or_default();
    // Each layer needs an entry, but some programs write no history.
    let described = history.iter().filter(|entry| entry["empty_layer"] != true).count();
    history.extend((described..base.map_or(0, |(_, layers)| layers)).map(|_| json!({})));
    let mut root = plan.stages.len() - 1;
    while let Source::Stage(below) = plan.stages[root].base {
        root = below;
    }
    let from_context = stages[root].context_created.map(|created| ("COPY / / # buildkit", Some(created)));
    let own =
        plan.history.iter().map(|e| (e.created_by.as_str(), e.step.map(|(stage, step)| stages[stage].created[step])));
    let entries: Vec<(&str, Option<u64>)> = from_context.into_iter().chain(own).collect();
    // An entry without a layer has the time of the one before it.
    let first = entries.iter().find_map(|(_, created)| *created);
    let mut created =
        source_date.or(first).map(time).or_else(|| of_base("created").cloned()).unwrap_or_else(|| time(0));
    for (created_by, of_layer) in entries {
        created = of_layer.map_or(created, |own| time(source_date.unwrap_or(own)));
        let mut entry = json!({ "created": created, "created_by": created_by, "comment": COMMENT });
        if of_layer.is_none() {
            entry["empty_layer"] = true.into();
        }
        history.push(entry);
    }
    let mut document = plan.config.clone();
    document.insert("created".into(), created);
    document.insert("history".into(), history.into());
    document
}
