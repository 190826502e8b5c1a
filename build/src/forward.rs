//! Builds on another node. The messages of the build pass through a manager in both directions.

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, future};
use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::build_input::Input;
use rswarm_api::pb::build_output::Output;
use rswarm_api::pb::enter_message::{End, Message};
use rswarm_api::pb::enter_order::What;
use rswarm_worker::{Caller, Worker};

use crate::builder::{Builder, Shared};
use crate::client::Client;
use crate::cluster::Node;
use crate::failure::{Failure, Result, blocking};
use crate::progress::Step;

/// Id of the step that copies the image back. The other node numbers its steps from 1.
const COPY_STEP: u32 = u32::MAX;

/// Runs a build on a node. Afterwards, this node has the image too, as after any other build.
pub async fn build_on(
    shared: &Shared,
    node: &Node,
    request: pb::BuildRequest,
    input: BoxStream<'static, pb::BuildInput>,
    client: &Client,
) -> std::result::Result<pb::BuildResult, pb::BuildFailure> {
    let (keeps_image, tags) = (request.keeps_image && !request.is_check, request.tags.clone());
    let failed = |failure| Failure::new(format!("cannot build on node {}: {failure}", node.name));
    let messages = stream::iter([pb::BuildInput { input: Some(Input::Request(request)) }]).chain(input);
    let messages = messages.map(|message| Message::Input(message.encode_to_vec().into()));
    let messages = messages.chain(stream::iter([Message::InputEnd(Default::default())]));
    let mut answers =
        shared.cluster.ask(node, What::Build(pb::BuildOrder {}), messages.boxed()).await.map_err(failed)?;
    let result = loop {
        let data = answers.next().await.map_err(failed)?.ok_or_else(|| failed(Failure::new("it sent no result")))?;
        match pb::BuildOutput::decode(data).map_err(|error| failed(Failure::new(error.to_string())))?.output {
            Some(Output::Result(result)) => break result,
            Some(Output::Failure(failure)) => return Err(failure),
            Some(output) => client.send(output).await?,
            None => {}
        }
    };
    if keeps_image {
        let step = Step::start_as(client, COPY_STEP, format!("copying the image from node {}", node.name));
        let copying = async {
            let id = shared.cluster.copy_image(&shared.config.images, node, &result.digest, &step.log).await?;
            let images = shared.config.images.clone();
            blocking(move || Ok(tags.iter().try_for_each(|tag| images.tag(&id, tag))?)).await
        };
        let copied: Result<()> = copying.await;
        step.end(copied)?;
    }
    Ok(pb::BuildResult { node: node.name.clone(), ..result })
}

/// Runs a build for another node.
pub async fn serve(builder: &Builder, worker: Worker, caller: Caller) {
    let Caller { says, hears } = caller;
    let (gone, disconnected) = tokio::sync::oneshot::channel::<()>();
    let decode = |said: pb::EnterMessage| match said.message {
        Some(Message::Input(data)) => pb::BuildInput::decode(data).ok(),
        _ => None,
    };
    let (passed, input) = tokio::sync::mpsc::channel(1);
    // Read until the other node disconnects. If this node disconnected first, its last messages could be lost.
    let inward = async move {
        let (mut says, mut passed) = (says, Some(passed));
        while let Some(said) = says.next().await {
            match (decode(said), &passed) {
                (Some(message), Some(build)) => drop(build.send(message).await),
                _ => passed = None,
            }
        }
        drop(gone);
    };
    let outward = async move {
        let mut input = tokio_stream::wrappers::ReceiverStream::new(input).boxed();
        let Some(pb::BuildInput { input: Some(Input::Request(request)) }) = input.next().await else { return };
        let output = builder.start(worker, request, input, false).take_until(disconnected);
        let messages = output.map(|message| Message::Output(message.encode_to_vec().into()));
        let mut messages = messages.chain(stream::iter([Message::End(End::default())]));
        while let Some(message) = messages.next().await {
            if hears.send(pb::EnterMessage { message: Some(message) }).await.is_err() {
                break;
            }
        }
    };
    future::join(inward, outward).await;
}
