//! Calls that build images and manage the build cache.

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::build_input::Input;
use rswarm_api::pb::build_output::Output;
use rswarm_image::Reference;
use rswarm_worker::BuildOrder;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::LocalApi;
use crate::errors::chain;

pub(super) type BuildStream = BoxStream<'static, Result<pb::BuildOutput, Status>>;

impl LocalApi {
    pub(super) async fn start_build(&self, mut input: Streaming<pb::BuildInput>) -> Result<BuildStream, Status> {
        let Some(Input::Request(request)) = input.message().await?.and_then(|message| message.input) else {
            return Err(Status::invalid_argument("the first message of a build must contain the request"));
        };
        let worker = self.daemon.worker().await.map_err(|error| Status::failed_precondition(chain(&*error)))?;
        let input =
            input.take_while(|message| std::future::ready(message.is_ok())).filter_map(async |message| message.ok());
        let (api, tags) = (self.clone(), if request.keeps_image { request.tags.clone() } else { Vec::new() });
        let publish = move |message: &pb::BuildOutput| match &message.output {
            Some(Output::Result(result)) if !result.id.is_empty() => {
                api.tell("builder", "build", &result.id, &[("result", "success")]);
                tags.iter().for_each(|tag| api.tell("image", "tag", &result.id, &[("name", tag)]));
            }
            Some(Output::Failure(_)) => api.tell("builder", "build", "", &[("result", "failure")]),
            _ => {}
        };
        let pushes = if request.pushes_by_digest { Vec::new() } else { request.pushes.clone() };
        let (api, platform) = (self.clone(), request.platform.clone());
        let record = move |message: pb::BuildOutput| match &message.output {
            Some(Output::Result(pb::BuildResult { pushed: Some(pushed), .. })) => {
                let warnings = api.clone().record_pushes(pushes.clone(), pushed.digest.clone(), platform.clone());
                warnings
                    .map(|warnings| stream::iter(warnings.into_iter().chain([message])))
                    .flatten_stream()
                    .boxed()
                    .left_stream()
            }
            _ => stream::iter([message]).right_stream(),
        };
        Ok(self.daemon.builder.build(worker, request, input.boxed()).inspect(publish).flat_map(record).map(Ok).boxed())
    }

    /// Records the tags that a build has pushed, and returns warnings for the client.
    async fn record_pushes(self, names: Vec<String>, digest: String, platform: String) -> Vec<pb::BuildOutput> {
        let pair = |one: &str| {
            let mut parts = one.trim().split('/').map(str::to_owned);
            parts.next().zip(parts.next())
        };
        let mut warnings = Vec::new();
        for name in names {
            let (Ok(reference), Ok(digest)) = (Reference::parse(&name), digest.parse()) else { continue };
            if let Some(message) =
                self.record_tag(&reference, digest, platform.split(',').filter_map(pair).collect()).await
            {
                let output = Some(Output::Warning(pb::BuildWarning { message, ..Default::default() }));
                warnings.push(pb::BuildOutput { output });
            }
        }
        warnings
    }

    pub(super) async fn cache_list(&self, _: pb::Empty) -> Result<pb::BuildCacheList, Status> {
        let builder = self.daemon.builder.clone();
        let records = rswarm_runtime::blocking(move || builder.cache()).await;
        Ok(pb::BuildCacheList { records: records.map_err(|error| Status::internal(error.to_string()))? })
    }

    pub(super) async fn prune_cache(&self, request: pb::PruneBuildCacheRequest) -> Result<pb::BuildCacheList, Status> {
        let builder = self.daemon.builder.clone();
        let removed =
            rswarm_runtime::blocking(move || builder.prune(&request)).await.map_err(|error| error.to_string());
        let records = removed.flatten().map_err(Status::internal)?;
        let reclaimed: u64 = records.iter().filter(|record| !record.is_shared).map(|record| record.size).sum();
        self.tell("builder", "prune", "", &[("reclaimed", &reclaimed.to_string())]);
        Ok(pb::BuildCacheList { records })
    }

    /// Serves the requests that the builds and the admins of other nodes send to this node, until `stop` is cancelled.
    pub async fn answer_builds(self, mut orders: mpsc::Receiver<BuildOrder>, stop: CancellationToken) {
        while let Some(Some(BuildOrder { what, caller })) = stop.run_until_cancelled(orders.recv()).await {
            let Some(worker) = self.daemon.running_worker() else { continue };
            let (api, builder) = (self.clone(), self.daemon.builder.clone());
            let socket = self.daemon.settings.run_dir.join("rswarm.sock");
            let answering = async move {
                let order = match what {
                    pb::enter_order::What::Upkeep(order) => order,
                    pb::enter_order::What::Project(order) => return api.answer_project(order, caller).await,
                    what => return builder.answer(worker, what, caller).await,
                };
                match super::upkeep::perform(
                    &api,
                    &rswarm_client::Daemon::new(rswarm_client::socket_channel(&socket)),
                    order,
                )
                .await
                {
                    Ok(answer) => caller.send(&prost::Message::encode_to_vec(&answer)[..]).await,
                    Err(status) => caller.refuse(pb::EnterFailure::Other, status.message().to_owned()).await,
                }
            };
            self.daemon.tasks.spawn(stop.clone().run_until_cancelled_owned(answering).boxed());
        }
    }
}
