//! The client's side of a build: sends the request, serves files and secrets, and shows the progress.

mod cache;
mod channel;
mod excerpt;
mod export;
mod flags;
mod folder;
mod job;
mod listing;
mod metadata;
mod progress;
mod screen;
mod stack;
mod stack_order;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rswarm_api::pb;
use rswarm_api::pb::build_input::Input;
use rswarm_api::pb::build_output::Output;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::client::Client;
use crate::errors::{Error, Result};

pub use flags::job_of;
pub use job::Job;
pub use metadata::metadata;
pub use progress::{Progress, Style};
pub use stack::{Building, Built, build_services};

/// Maximum number of messages that wait to be sent to the node.
const QUEUE: usize = 8;

/// Runs a build. Dropping the future cancels it. `label` tells its steps from those of other builds in the progress.
///
/// # Errors
/// Returns the reason why the build failed.
pub async fn run(client: &Client, job: Job, label: &str, progress: &RefCell<Progress>) -> Result<pb::BuildResult> {
    let (offer, caches) = (Arc::new(job.offer), job.request.cache_exports.clone());
    let warn = |message| progress.borrow_mut().warn(label, pb::BuildWarning { message, ..Default::default() });
    job.warnings.into_iter().for_each(warn);
    // The node cancels the build when this stream ends, so `to_node` lives until the result has arrived.
    let (to_node, inputs) = mpsc::channel(QUEUE);
    let request = pb::BuildInput { input: Some(Input::Request(job.request)) };
    to_node.send(request).await.map_err(|error| Error::Failed(error.to_string()))?;
    let mut outputs = client.node(ReceiverStream::new(inputs), async |mut c, r| c.build(r).await).await?;
    let (mut channels, mut tasks) = (BTreeMap::new(), JoinSet::new());
    while let Some(pb::BuildOutput { output }) = outputs.message().await.map_err(|status| client.explain(status))? {
        match output {
            Some(Output::Open(pb::OpenChannel { id, wants })) => {
                while let Some(ended) = tasks.try_join_next() {
                    channels.remove(&ended.map_err(|error| Error::Failed(error.to_string()))?);
                }
                let (channel, from_node) = channel::Channel::new(id, wants.as_ref(), to_node.clone());
                channels.insert(id, from_node);
                tasks.spawn(channel.serve(wants, Arc::clone(&offer)));
            }
            Some(Output::Channel(pb::ChannelMessage { id, message: Some(message) })) => {
                if let Some(channel) = channels.get(&id) {
                    // Ignore errors: a channel that has ended has already told the node why.
                    let _ = channel.send(message).await;
                }
            }
            Some(Output::Step(step)) => progress.borrow_mut().step(label, &step),
            Some(Output::Transfer(transfer)) => progress.borrow_mut().transfer(label, &transfer),
            Some(Output::Log(log)) => progress.borrow_mut().log(label, &log),
            Some(Output::Warning(warning)) => progress.borrow_mut().warn(label, warning),
            Some(Output::Result(result)) => return name_caches(&offer, &caches, &result, warn).map(|()| result),
            Some(Output::Failure(_)) if offer.is_output_closed.load(Ordering::Relaxed) => {
                return Err(Error::OutputClosed);
            }
            Some(Output::Failure(failure)) => {
                progress.borrow_mut().fail(label, failure.position.as_ref());
                let message = if label.is_empty() { failure.message } else { format!("{label}: {}", failure.message) };
                return Err(match () {
                    () if failure.is_invalid => Error::Usage(message),
                    () if failure.is_passing => Error::Passing(message),
                    () => Error::Failed(message),
                });
            }
            Some(Output::Instruction(_) | Output::Channel(_)) | None => {}
        }
    }
    Err(Error::Passing("the daemon ended the build without a result".into()))
}

/// Makes the caches that the node has written to folders available under their tags.
fn name_caches(
    offer: &job::Offer,
    caches: &[pb::BuildCacheLocation],
    result: &pb::BuildResult,
    warn: impl Fn(String),
) -> Result<()> {
    for (position, export) in caches.iter().enumerate() {
        let problem = match (result.cache_manifests.get(position), offer.cache_targets.get(&position)) {
            (Some(manifest), Some((folder, tag))) if !manifest.digest.is_empty() => {
                let error = cache::set_tag(Path::new(folder), tag, manifest).err();
                error.map(|error| format!("cannot export the cache to {folder}: {error}"))
            }
            _ => None,
        };
        match problem {
            Some(problem) if export.ignores_errors => warn(problem),
            Some(problem) => return Err(Error::Failed(problem)),
            None => {}
        }
    }
    Ok(())
}
