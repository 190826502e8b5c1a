//! Runs a request: one build for each of its platforms, here or on other nodes, and then the pushes and cache exports.
//!
//! The node that the client talks to collects all results, so only that node writes to registries.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::try_join_all;
use rswarm_api::pb;
use rswarm_api::pb::build_context::Source;
use rswarm_image::{ImageId, Layer, can_run};
use tokio::sync::Barrier;

use crate::build::Build;
use crate::builder::Shared;
use crate::client::Client;
use crate::cluster::Node;
use crate::failure::{Failure, Result, blocking};
use crate::limits::PLATFORMS_MAX;
use crate::progress::Step;
use crate::request::{Settings, platform};
use crate::this_node::ThisNode;
use crate::{cache, forward, push};

type Ended<T> = std::result::Result<T, pb::BuildFailure>;

/// The finished build for one platform.
pub struct Part {
    pub result: pb::BuildResult,
    /// `None` for this node.
    pub node: Option<Node>,
    /// The layers of its steps that this node has.
    pub layers: Vec<Layer>,
}

/// Without `may_forward`, another node has sent the request, and this one only builds.
pub async fn build(
    shared: &Arc<Shared>,
    here: &ThisNode,
    mut request: pb::BuildRequest,
    client: &Client,
    may_forward: bool,
) -> Ended<pb::BuildResult> {
    if !may_forward {
        return Ok(Build::run(shared, here.clone(), request, client, None).boxed().await?.0);
    }
    let requests = split(&mut request)?;
    let gate = (requests.len() > 1).then(|| Arc::new(Barrier::new(requests.len())));
    let mut running = Vec::new();
    for mut own in requests {
        let node = shared.cluster.choose(here, &own).await?;
        if gate.is_some() {
            // A name must not mean another image on each node.
            own.tags.clear();
        }
        running.push(build_part(shared, here, own, node, client, gate.clone()).boxed());
    }
    let parts = try_join_all(running).await?;
    Ok(publish(shared, &request, client, &parts).await?)
}

/// Checks and completes a request, and returns one for each platform.
fn split(request: &mut pb::BuildRequest) -> Result<Vec<pb::BuildRequest>> {
    let is_true = |value: &String| ["1", "t", "true"].contains(&value.to_ascii_lowercase().as_str());
    request.has_inline_cache |= request.args.get("BUILDKIT_INLINE_CACHE").is_some_and(is_true);
    push::check(request)?;
    cache::export::check(request)?;
    if request.is_check {
        request.pushes.clear();
        request.cache_exports.clear();
    }
    request.keeps_image |= !request.pushes.is_empty();
    let (mut platforms, mut requests) = (Vec::new(), Vec::new());
    for text in request.platform.split(',').map(str::trim).filter(|it| !it.is_empty() || request.platform.is_empty()) {
        let own = pb::BuildRequest { platform: text.to_owned(), pushes: Vec::new(), ..request.clone() };
        let name = platform(&own)?;
        if !platforms.contains(&name) {
            Settings::of(&own)?;
            platforms.push(name);
            requests.push(own);
        }
        if requests.len() > PLATFORMS_MAX {
            break;
        }
    }
    let mut contexts = request.context.iter().chain(request.contexts.values());
    let problem = match requests.len() {
        0 => "it names no platform".to_owned(),
        1 => return Ok(requests),
        _ if request.is_check => return Ok(requests.drain(..1).collect()),
        count if count > PLATFORMS_MAX => format!("a build takes at most {PLATFORMS_MAX} platforms"),
        _ if !request.exports.is_empty() => {
            "an --output to a folder or an archive can have only one platform; push the images, or build each alone"
                .into()
        }
        _ if contexts.any(|context| matches!(context.source, Some(Source::Archive(_)))) => {
            "a context from standard input can be read for only one platform; use a folder or a URL".into()
        }
        _ => return Ok(requests),
    };
    Err(Failure::invalid(format!("invalid --platform \"{}\": {problem}", request.platform)))
}

/// Builds for one platform. There is a gate if the request has several.
async fn build_part(
    shared: &Arc<Shared>,
    here: &ThisNode,
    request: pb::BuildRequest,
    node: Option<Node>,
    client: &Client,
    gate: Option<Arc<Barrier>>,
) -> Ended<Part> {
    let name = platform(&request)?;
    let (client, prefix) = match gate {
        None => (client.clone(), String::new()),
        Some(_) if node.is_none() && request.node.is_empty() && !can_run(&name) => {
            (client.for_platform(&name), format!("{name} (found no active node with this platform): "))
        }
        Some(_) => (client.for_platform(&name), format!("{name}: ")),
    };
    let building = async {
        let Some(node) = &node else { return Build::run(shared, here.clone(), request, &client, gate).boxed().await };
        if let Some(gate) = gate {
            gate.wait().await;
        }
        let result = forward::build_on(shared, node, request, &client).await?;
        let (images, id) = (shared.config.images.clone(), result.id.clone());
        // If the image was not copied to this node, an export gets each layer from the other one.
        let layers = blocking(move || Ok(images.image_layers(&id)?.1)).await.unwrap_or_default();
        Ok((result, layers))
    };
    let (result, layers) =
        building.await.map_err(|failure| pb::BuildFailure { message: prefix + &failure.message, ..failure })?;
    Ok(Part { result, node, layers })
}

async fn publish(
    shared: &Shared,
    request: &pb::BuildRequest,
    client: &Client,
    parts: &[Part],
) -> Result<pb::BuildResult> {
    let (images, mut ids) = (&shared.config.images, Vec::new());
    // Two spellings of a platform give the same image.
    for id in parts.iter().filter_map(|part| part.result.id.parse().ok().map(ImageId)) {
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    let mut result = parts.first().map(|part| part.result.clone()).unwrap_or_default();
    if parts.len() > 1 && request.keeps_image && !request.is_check {
        let tags = Settings::of(&pb::BuildRequest { platform: String::new(), ..request.clone() })?.tags;
        let (step, images, ids) = (Step::start(client, "naming the images"), images.clone(), ids.clone());
        let log = step.log.clone();
        let naming = blocking(move || {
            images.tag_platforms(&ids, &tags)?;
            tags.iter().for_each(|name| log.done(&format!("naming to {name}"), 0));
            Ok(images.main_image(&ids).map(|id| id.to_string()))
        });
        let main = step.end(naming.await)?;
        let main = parts.iter().find(|part| Some(&part.result.id) == main.as_ref());
        result = main.map_or(result, |part| part.result.clone());
    }
    let pushed = push::push(images, client, request, &ids).await?;
    let cache_manifests = cache::export::write(shared, client, &request.cache_exports, parts).await?;
    Ok(pb::BuildResult { pushed, cache_manifests, steps: Vec::new(), ..result })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platforms(text: &str, edit: impl FnOnce(&mut pb::BuildRequest)) -> std::result::Result<String, String> {
        let mut request = pb::BuildRequest { platform: text.into(), ..Default::default() };
        edit(&mut request);
        let requests = split(&mut request).map_err(|failure| failure.message)?;
        assert!(requests.iter().all(|own| own.pushes.is_empty()), "only the first node pushes");
        Ok(requests.into_iter().map(|own| own.platform).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_platform_is_built_once() {
        let push = |request: &mut pb::BuildRequest| request.pushes = vec!["host:5000/web".into()];
        assert_eq!(platforms("", push).unwrap(), "");
        assert_eq!(platforms("linux/amd64, linux/arm64,arm64,", push).unwrap(), "linux/amd64 linux/arm64");
        assert_eq!(platforms("linux/amd64,linux/arm64", |r| r.is_check = true).unwrap(), "linux/amd64");
    }

    #[test]
    fn a_request_that_cannot_be_finished_is_refused_at_once() {
        let both = "linux/amd64,linux/arm64";
        let archive = pb::BuildContext { source: Some(Source::Archive("-".into())) };
        let many = (0..=PLATFORMS_MAX).map(|number| format!("linux/arm/v{number}")).collect::<Vec<_>>().join(",");
        for (result, words) in [
            (platforms("linux/amd64,windows/amd64", |_| {}), "windows/amd64"),
            (platforms(",", |_| {}), "no platform"),
            (platforms(&many, |_| {}), "at most"),
            (platforms(both, |r| r.exports = vec![0]), "--output"),
            (platforms(both, |r| r.context = Some(archive)), "standard input"),
            (platforms(both, |r| r.tags = vec!["Shop".into()]), "Shop"),
            (
                platforms("", |r| (r.pushes, r.pushes_by_digest) = (vec!["host:5000/a:1".into()], true)),
                "remove the tag",
            ),
        ] {
            let message = result.unwrap_err();
            assert!(message.contains(words), "{message}");
        }
    }
}
