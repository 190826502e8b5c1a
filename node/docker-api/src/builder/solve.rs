//! Builds in BuildKit's control API.
//!
//! buildx needs three calls for a build. `Control/Solve` names the session and the outputs, and waits. `LLBBridge/Solve`
//! has the options, and runs the build. `LLBBridge/Return` reports the outcome, with which the first call ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt as _;
use rswarm_api::pb;
use rswarm_api::pb::build_cache_location::Location;
use rswarm_api::pb::build_context::Source;
use rswarm_api::pb::build_output::Output;
use rswarm_client::Daemon;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::Builds;
use super::call::{self, Client, Events, QUEUE_LENGTH};
use super::frontend::Plan;
use super::grpc::{self, Messages};
use super::llb::{self, needs_buildkit};
use super::messages::{
    Attributes, Definition, FrontendResult, FrontendSolve, Reference, Return, RpcStatus, Solve, StatFile, Typed,
};
use super::progress::{self, Trace};
use super::registry::{Registered, Registry};
use crate::caller::Socket;

/// The builds of one connection.
pub struct Solver {
    pub daemon: Daemon,
    pub builds: Arc<Builds>,
    socket: Socket,
    jobs: Registry<Arc<Job>>,
    /// Progress that no `Control/Status` call has asked for yet. That call may arrive after a short build has ended.
    unread: Registry<Unread>,
    state: Mutex<State>,
}

type Unread = Arc<Mutex<Option<mpsc::Receiver<Output>>>>;

#[derive(Default)]
struct State {
    unread: BTreeMap<String, Registered<Unread>>,
    /// Ids of images that exist only because another build on this connection may need them.
    temporary: BTreeSet<String>,
}

/// A `Control/Solve` call that is running.
struct Job {
    solve: Solve,
    events: Events,
    /// Receives the client's error, or `None` after a success.
    returned: mpsc::Sender<Option<Bytes>>,
    /// Description of the image for the client.
    exported: Mutex<Attributes>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Solver {
    pub fn new(daemon: Daemon, builds: Arc<Builds>, socket: Socket) -> Self {
        Self { daemon, builds, socket, jobs: Registry::default(), unread: Registry::default(), state: Mutex::default() }
    }

    /// Handles `Control/Solve`, and returns the description of the image.
    pub async fn solve(&self, solve: Solve) -> Result<Attributes, Status> {
        let in_use = || Status::already_exists("another build has the same id");
        let (events, unread) = mpsc::channel(QUEUE_LENGTH);
        let unread = self.unread.add(&solve.id, Arc::new(Mutex::new(Some(unread)))).ok_or_else(in_use)?;
        lock(&self.state).unread.insert(solve.id.clone(), unread);
        refuse_unsupported(&solve)?;
        let (returned, mut outcome) = mpsc::channel(1);
        let job = Arc::new(Job { solve, events, returned, exported: Mutex::default() });
        if job.solve.frontend.is_empty() {
            let _registered = self.jobs.add(&job.solve.id, Arc::clone(&job)).ok_or_else(in_use)?;
            if let Some(error) = outcome.recv().await.flatten() {
                let RpcStatus { code, message, .. } = grpc::decode(error.clone())?;
                let code = Some(Code::from(code)).filter(|code| *code != Code::Ok).unwrap_or(Code::Unknown);
                return Err(Status::with_details(code, message, error));
            }
        } else {
            self.build(&job, Plan::read(&job.solve.frontend, &job.solve.options, &BTreeMap::new())?).await?;
        }
        Ok(lock(&job.exported).clone())
    }

    /// Handles `Control/Status`. The stream ends with the build.
    pub async fn status(&self, id: &str) -> Result<Messages, Status> {
        let events = self.unread.wait(id).await.and_then(|unread| lock(&unread).take()).ok_or_else(|| unknown(id))?;
        lock(&self.state).unread.remove(id);
        let mut trace = Trace::new();
        let progress = ReceiverStream::new(events).filter_map(move |event| std::future::ready(trace.convert(event)));
        Ok(progress.map(|progress| Ok(grpc::encode(&progress))).boxed())
    }

    async fn job(&self, id: &str) -> Result<Arc<Job>, Status> {
        self.jobs.wait(id).await.ok_or_else(|| unknown(id))
    }

    /// Handles `LLBBridge/Solve`.
    pub async fn run_frontend(&self, id: &str, solve: FrontendSolve) -> Result<FrontendResult, Status> {
        let job = self.job(id).await?;
        let Some(graph) = solve.definition else {
            return self.build(&job, Plan::read(&solve.frontend, &solve.options, &solve.inputs)?).await;
        };
        // buildx wants to look into a remote context. The URL serves as the reference, and is fetched only then.
        let Source::Url(url) = llb::context(&graph)? else { return Err(needs_buildkit("LLB")) };
        Ok(result(url, graph))
    }

    /// Handles `LLBBridge/Return`.
    pub async fn finish(&self, id: &str, Return { error }: Return) -> Result<(), Status> {
        self.job(id).await?.returned.try_send(error).map_err(|_| call::ended())
    }

    /// Handles `LLBBridge/StatFile`, with which buildx looks for a policy in a remote context. Every outcome is an error:
    /// "not found" lets the build continue, and a policy that exists must not be ignored.
    pub async fn find_policy(&self, id: &str, StatFile { reference, path }: StatFile) -> Status {
        let found = async {
            let session = Some(self.builds.session(&self.job(id).await?.solve.session).await?);
            let request = pb::BuildRequest {
                context: Some(pb::BuildContext { source: Some(Source::Url(reference)) }),
                dockerfile: Some(format!("FROM scratch\nCOPY {}\n", serde_json::json!([path, "/"])).into()),
                ..Default::default()
            };
            // Nobody watches the progress.
            let (events, _) = mpsc::channel(1);
            let built = call::run(&self.socket, request, Client { session, ..Client::default() }, &events).await;
            built.map_err(|failure| Status::unknown(failure.message))
        };
        found.await.err().unwrap_or_else(|| needs_buildkit(&format!("the build policy in {path}")))
    }

    async fn build(&self, job: &Job, mut plan: Plan) -> Result<FrontendResult, Status> {
        let solve = &job.solve;
        if !solve.policy_session.is_empty() && self.builds.session(&solve.policy_session).await?.has_policy().await {
            return Err(needs_buildkit("a build policy (--policy)"));
        }
        plan.request.entitlements.clone_from(&solve.entitlements);
        let session = Some(self.builds.session(&solve.session).await?);
        let mut client = Client { session, ..Client::default() };
        if plan.request.is_check {
            return self.check(job, plan, client).await;
        }
        let old = Typed { kind: solve.old_exporter.clone(), attributes: solve.old_exporter_attributes.clone() };
        let is_old = solve.exporters.is_empty() && !old.kind.is_empty();
        plan.export(if is_old { std::slice::from_ref(&old) } else { &solve.exporters })?;
        plan.export_caches(solve.cache.as_ref().map_or(&[], |cache| &cache.exports))?;
        // A target of bake without outputs may be the context of another target.
        let has_one_platform = !plan.request.platform.contains(',');
        let is_temporary = !plan.request.keeps_image && plan.exports.is_empty() && has_one_platform;
        let earlier = if is_temporary { self.images().await? } else { Vec::new() };
        plan.request.keeps_image |= is_temporary;
        let request = plan.prepare(&self.builds, &mut client, &job.events).await?;
        let built = call::run(&self.socket, request.clone(), client, &job.events).await.map_err(progress::status)?;
        let mut exported: Attributes = cache_manifest(&request, &built).into_iter().collect();
        if !is_temporary {
            lock(&self.state).temporary.remove(&built.id);
            exported.extend(describe(&request, &built));
        } else if earlier.iter().all(|image| image.id != built.id) {
            lock(&self.state).temporary.insert(built.id.clone());
        }
        *lock(&job.exported) = exported;
        Ok(result(solve.id.clone(), llb::of_image(if has_one_platform { &built.id } else { llb::SEVERAL_IMAGES })))
    }

    /// Handles `--check`. The client prints the warnings from the result, so they are left out of the progress.
    async fn check(&self, job: &Job, plan: Plan, mut client: Client) -> Result<FrontendResult, Status> {
        let request = plan.prepare(&self.builds, &mut client, &job.events).await?;
        let (events, mut received) = mpsc::channel(QUEUE_LENGTH);
        let mut warnings = Vec::new();
        let collecting = async {
            while let Some(event) = received.recv().await {
                match event {
                    Output::Warning(warning) => warnings.push(warning),
                    other => drop(job.events.send(other).await),
                }
            }
        };
        let checking = async move { call::run(&self.socket, request, client, &events).await };
        match tokio::join!(checking, collecting).0.err() {
            Some(failure) if failure.position.is_none() => Err(progress::status(failure)),
            failure => Ok(FrontendResult { reference: None, metadata: progress::checked(&warnings, failure.as_ref()) }),
        }
    }

    async fn images(&self) -> Result<Vec<pb::Image>, Status> {
        Ok(self.daemon.node(pb::Empty {}, |mut c, r| async move { c.list_images(r).await }).await?.images)
    }

    /// Removes the images that no client has asked for, unless they have got a name in the meantime.
    pub async fn remove_temporary_images(&self) -> Result<(), Status> {
        let temporary = std::mem::take(&mut lock(&self.state).temporary);
        if temporary.is_empty() {
            return Ok(());
        }
        let mut outcome = Ok(());
        for image in self.images().await? {
            if image.tags.is_empty() && temporary.contains(&image.id) {
                let request = pb::RemoveImageRequest { reference: image.id, force: false };
                let removed = self.daemon.node(request, |mut c, r| async move { c.remove_image(r).await }).await;
                outcome = outcome.and(removed.map(drop));
            }
        }
        outcome
    }
}

fn result(id: String, graph: Definition) -> FrontendResult {
    FrontendResult { reference: Some(Reference { id, definition: Some(graph) }), metadata: Attributes::new() }
}

fn unknown(id: &str) -> Status {
    Status::not_found(format!("no such build: {id}"))
}

fn descriptor(blob: &pb::BuildBlob) -> String {
    serde_json::json!({ "mediaType": blob.media_type, "digest": blob.digest, "size": blob.size }).to_string()
}

/// Returns what the client needs to complete a cache in a folder.
fn cache_manifest(request: &pb::BuildRequest, built: &pb::BuildResult) -> Option<(String, String)> {
    let folders = request.cache_exports.iter().zip(&built.cache_manifests);
    let mut folders = folders.filter(|(export, _)| matches!(export.location, Some(Location::Folder(_))));
    let (_, manifest) = folders.find(|(_, manifest)| !manifest.digest.is_empty())?;
    Some(("cache.manifest".to_owned(), descriptor(manifest)))
}

/// Describes an image for `--metadata-file` and `--iidfile`.
fn describe(request: &pb::BuildRequest, built: &pb::BuildResult) -> Attributes {
    let digest = match &built.pushed {
        Some(pushed) => &pushed.digest,
        // Like Docker, report the id as both digests. Clients use either as the id.
        None if request.keeps_image => &built.id,
        None => &built.digest,
    };
    let is_index = built.pushed.as_ref().is_some_and(|pushed| pushed.media_type.contains(".index."));
    let fields = [
        ("containerimage.digest", digest.clone()),
        ("containerimage.config.digest", if is_index { String::new() } else { built.id.clone() }),
        ("containerimage.descriptor", built.pushed.iter().map(|pushed| STANDARD.encode(descriptor(pushed))).collect()),
        ("image.name", if request.pushes_by_digest { &request.pushes } else { &request.tags }.join(",")),
    ];
    fields.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| (key.to_owned(), value)).collect()
}

fn refuse_unsupported(solve: &Solve) -> Result<(), Status> {
    let unsupported = [
        ("LLB", solve.definition.is_some()),
        ("a build policy", !solve.source_policy.is_empty()),
        ("the proxy network", solve.has_proxy_network),
    ];
    unsupported.into_iter().find(|(_, is_used)| *is_used).map_or(Ok(()), |(what, _)| Err(needs_buildkit(what)))
}
