//! Builds on another node. The messages of the build pass through a manager in both directions.

use std::collections::HashMap;

use futures::{StreamExt as _, future, stream};
use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::build_input::Input;
use rswarm_api::pb::build_output::Output;
use rswarm_api::pb::enter_message::{End, Message};
use rswarm_api::pb::enter_order::What;
use rswarm_worker::{Caller, Worker};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::builder::{Builder, Shared};
use crate::client::Client;
use crate::cluster::Node;
use crate::failure::{Failure, Result, blocking};
use crate::limits::CHANNEL_QUEUE;
use crate::progress::Step;
use crate::this_node::ThisNode;

/// Runs a build on a node. Afterwards, this node has the image too, as after any other build.
pub async fn build_on(
    shared: &Shared,
    node: &Node,
    request: pb::BuildRequest,
    client: &Client,
) -> std::result::Result<pb::BuildResult, pb::BuildFailure> {
    let (keeps_image, tags) = (request.keeps_image && !request.is_check, request.tags.clone());
    let failed = |failure| Failure::new(format!("cannot build on node {}: {failure}", node.name));
    let (to_node, input) = mpsc::channel(CHANNEL_QUEUE);
    let mut renumbering = Renumbering { client, to_node, ids: HashMap::new() };
    let messages =
        stream::iter([pb::BuildInput { input: Some(Input::Request(request)) }]).chain(ReceiverStream::new(input));
    let messages = messages.map(|message| Message::Input(message.encode_to_vec().into()));
    let mut answers =
        shared.cluster.ask(node, What::Build(pb::BuildOrder {}), messages.boxed()).await.map_err(failed)?;
    let result = loop {
        let data = answers.next().await.map_err(failed)?.ok_or_else(|| failed(Failure::new("it sent no result")))?;
        match pb::BuildOutput::decode(data).map_err(|error| failed(Failure::new(error.to_string())))?.output {
            Some(Output::Result(result)) => break result,
            Some(Output::Failure(failure)) => return Err(failure),
            Some(output) => client.send(renumbering.convert(output)).await?,
            None => {}
        }
    };
    if keeps_image {
        let step = Step::start(client, format!("copying the image from node {}", node.name));
        let copying = async {
            let id = shared.cluster.copy_image(&shared.config.images, node, &result.digest, &step.log).await?;
            let images = shared.config.images.clone();
            blocking(move || Ok(tags.iter().try_for_each(|tag| images.tag_built(&id, tag))?)).await
        };
        let copied: Result<()> = copying.await;
        step.end(copied)?;
    }
    Ok(pb::BuildResult { node: node.name.clone(), ..result })
}

/// Gives the steps and channels of another node new ids, because this node and further ones report to the same client.
struct Renumbering<'a> {
    client: &'a Client,
    to_node: mpsc::Sender<pb::BuildInput>,
    /// The client's ids by those of the other node.
    ids: HashMap<u32, u32>,
}

impl Renumbering<'_> {
    fn convert(&mut self, mut output: Output) -> Output {
        let is_new_channel = matches!(output, Output::Open(_));
        if let Output::Step(pb::BuildStep { id, .. })
        | Output::Transfer(pb::BuildTransfer { step: id, .. })
        | Output::Log(pb::BuildLog { step: id, .. })
        | Output::Instruction(pb::BuildInstruction { step: id, .. })
        | Output::Open(pb::OpenChannel { id, .. })
        | Output::Channel(pb::ChannelMessage { id, .. }) = &mut output
            && *id != 0
        {
            let theirs = *id;
            *id = *self.ids.entry(theirs).or_insert_with(|| self.client.new_id());
            if is_new_channel {
                self.client.relay(*id, theirs, self.to_node.clone());
            }
        }
        output
    }
}

/// Runs a build for another node.
pub async fn serve(builder: &Builder, worker: Worker, caller: Caller) {
    let Caller { says, hears } = caller;
    let (gone, disconnected) = tokio::sync::oneshot::channel::<()>();
    let decode = |said: pb::EnterMessage| match said.message {
        Some(Message::Input(data)) => pb::BuildInput::decode(data).ok(),
        _ => None,
    };
    let (passed, input) = mpsc::channel(1);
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
        let mut input = ReceiverStream::new(input).boxed();
        let Some(pb::BuildInput { input: Some(Input::Request(request)) }) = input.next().await else { return };
        let output = builder.start(ThisNode::of(worker), request, input, false).take_until(disconnected);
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

#[cfg(test)]
mod tests {
    use rswarm_api::pb::channel_message::Message as Answer;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn two_nodes_that_use_the_same_id_get_their_own_answers() {
        let (client, _messages) = Client::new(CancellationToken::new());
        let input = |id, text: &str| {
            let message = pb::ChannelMessage { id, message: Some(Answer::Error(text.into())) };
            pb::BuildInput { input: Some(Input::Channel(message)) }
        };
        let (mut answers, mut nodes) = (Vec::new(), Vec::new());
        for name in ["one", "other"] {
            let (to_node, received) = mpsc::channel(2);
            let mut renumbering = Renumbering { client: &client, to_node, ids: HashMap::new() };
            let open = renumbering.convert(Output::Open(pb::OpenChannel { id: 7, wants: None }));
            let Output::Open(pb::OpenChannel { id, .. }) = open else { panic!("{open:?}") };
            let data = |id| Output::Channel(pb::ChannelMessage { id, message: None });
            assert_eq!(renumbering.convert(data(7)), data(id));
            let without_step = Output::Instruction(pb::BuildInstruction::default());
            assert_eq!(renumbering.convert(without_step.clone()), without_step);
            answers.push(input(id, name));
            nodes.push((name, received));
        }
        client.listen(stream::iter(answers).boxed()).await;
        for (name, mut received) in nodes {
            assert_eq!(received.try_recv(), Ok(input(7, name)));
        }
    }
}
