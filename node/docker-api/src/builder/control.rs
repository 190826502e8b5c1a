//! Serves BuildKit's control API on `POST /grpc`, as far as clients need it to build Dockerfiles.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::{Code, Status, Streaming};

use super::call::{PART_BYTES, unwrapped};
use super::frontend::HOST_GATEWAY;
use super::grpc::{self, MESSAGE_BYTES_MAX, Messages, Raw, next, one};
use super::llb::needs_buildkit;
use super::messages::{
    Capability, Data, Empty, FrontendSolved, Info, Platform, Pong, Solved, Text, UsageRecords, Version, Worker, Workers,
};
use super::solve::Solver;
use super::{Builds, cache, session};
use crate::answer::{ApiError, Response};
use crate::docker_json::go_arch;
use crate::request::Request;
use crate::server::Engine;

/// Version of BuildKit in the version of Docker that rswarm reports. Clients choose their features by it.
const BUILDKIT_VERSION: &str = "v0.23.2";
/// Metadata of calls to `LLBBridge`, with the id from `Control/Solve`.
const BUILD_HEADER: &str = "buildkit-controlapi-buildid";

const FRONTEND_CAPABILITIES: &[&str] = &[
    "solve.base",
    "return",
    "proto.refarray",
    "reference.output",
    "frontend.inputs",
    "gateway.evaluate",
    "gateway.solve.evaluate",
    "statfile",
];
/// Besides the last four, these are what buildx needs to describe a remote context. Without the last two, buildx would drop
/// caches of these types silently, and rswarm could not name them in a warning or an error.
const LLB_CAPABILITIES: &[&str] = &[
    "constraints",
    "platform",
    "meta.description",
    "file.base",
    "source.http",
    "source.git",
    "source.git.fullurl",
    "source.git.httpauth",
    "source.git.keepgitdir",
    "source.git.knownsshhosts",
    "source.git.mountsshsock",
    "source.git.subdir",
    "exporter.multiple",
    "gc.freespacefilter",
    "cache.gha",
    "cache.s3",
];

/// Handles `POST /grpc`.
pub fn open(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let (answer, connection) = grpc::upgrade(asked)?;
    let solver = Arc::new(Solver::new(engine.daemon.clone(), Arc::clone(&engine.builds), engine.socket.clone()));
    let served = async move {
        let Ok(connection) = connection.await else { return };
        let service = hyper::service::service_fn(|request| respond(Arc::clone(&solver), request).boxed());
        let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        // Bake keeps three calls open for each of its targets.
        server.max_concurrent_streams(None);
        if let Err(error) = server.serve_connection(TokioIo::new(connection), service).await {
            tracing::debug!(%error, "connection to a build client failed");
        }
        if let Err(status) = solver.remove_temporary_images().await {
            tracing::debug!(error = status.message(), "cannot remove a temporary image of a build");
        }
    };
    engine.tasks.spawn(engine.stop.clone().run_until_cancelled_owned(served));
    Ok(answer)
}

async fn respond(
    solver: Arc<Solver>,
    request: http::Request<Incoming>,
) -> Result<http::Response<tonic::body::Body>, Infallible> {
    let path = request.uri().path().to_owned();
    let service = tower::service_fn(move |request: tonic::Request<Streaming<Bytes>>| {
        let (solver, path, (metadata, _, input)) = (Arc::clone(&solver), path.clone(), request.into_parts());
        async move { call(&solver, &path, metadata.into_headers(), input.boxed()).await.map(tonic::Response::new) }
            .boxed()
    });
    let mut server = tonic::server::Grpc::new(Raw).max_decoding_message_size(MESSAGE_BYTES_MAX);
    Ok(server.streaming(service, request).await)
}

async fn call(solver: &Solver, path: &str, metadata: HeaderMap, mut input: Messages) -> Result<Messages, Status> {
    let build = metadata.get(BUILD_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default();
    let method = path.trim_start_matches("/moby.buildkit.v1.");
    Ok(match method {
        "Control/Info" => one(&Info { version: worker().version }),
        "Control/ListWorkers" => one(&Workers { records: vec![worker()] }),
        "Control/Solve" => one(&Solved { exported: solver.solve(next(&mut input).await?).await? }),
        "Control/Status" => solver.status(&next::<Text>(&mut input).await?.text).await?,
        "Control/Session" => tunnel(Arc::clone(&solver.builds), metadata, input),
        "Control/DiskUsage" => {
            one(&UsageRecords { records: cache::usage(&solver.daemon, next(&mut input).await?).await? })
        }
        "Control/Prune" => {
            let removed = cache::prune_for_buildkit(&solver.daemon, next(&mut input).await?).await?;
            stream::iter(removed).map(|record| Ok(grpc::encode(&record))).boxed()
        }
        "frontend.LLBBridge/Ping" => one(&Pong {
            frontend_capabilities: enabled(FRONTEND_CAPABILITIES),
            llb_capabilities: enabled(LLB_CAPABILITIES),
            workers: vec![worker()],
        }),
        "frontend.LLBBridge/Solve" => {
            let result = solver.run_frontend(build, next(&mut input).await?).await;
            // buildx puts the name of any other code in front of the message.
            let plain = |status: Status| {
                if status.code() == Code::Unknown { status } else { Status::unknown(status.message()) }
            };
            one(&FrontendSolved { result: Some(result.map_err(plain)?) })
        }
        // Every result is complete before the client gets its reference.
        "frontend.LLBBridge/Evaluate" => one(&Empty {}),
        "frontend.LLBBridge/StatFile" => return Err(solver.find_policy(build, next(&mut input).await?).await),
        "frontend.LLBBridge/Return" => {
            solver.finish(build, next(&mut input).await?).await?;
            one(&Empty {})
        }
        other => return Err(needs_buildkit(other)),
    })
}

/// Serves a session inside a call instead of on a connection of its own.
fn tunnel(builds: Arc<Builds>, headers: HeaderMap, input: Messages) -> Messages {
    let (reader, writer) = tokio::io::simplex(PART_BYTES);
    let input = StreamReader::new(unwrapped(input).map_err(std::io::Error::other));
    let served = async move { session::serve(&builds, &headers, Box::new(tokio::io::join(input, writer))).await };
    let output = ReaderStream::new(reader).map_ok(|data| grpc::encode(&Data { data })).map_err(Status::from);
    output.take_until(served).boxed()
}

fn enabled(ids: &[&str]) -> Vec<Capability> {
    ids.iter().map(|id| Capability { id: (*id).to_owned(), is_enabled: true }).collect()
}

fn worker() -> Worker {
    let gateway = ("org.mobyproject.buildkit.worker.moby.host-gateway-ip".to_owned(), HOST_GATEWAY.to_owned());
    // Only with this label does buildx allow cache exports, several platforms and archives of images.
    let snapshotter = ("org.mobyproject.buildkit.worker.snapshotter".to_owned(), "overlayfs".to_owned());
    let (package, revision) = ("rswarm".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
    Worker {
        id: "rswarm".to_owned(),
        labels: [gateway, snapshotter].into(),
        platforms: vec![Platform { architecture: go_arch(std::env::consts::ARCH).to_owned(), os: "linux".to_owned() }],
        version: Some(Version { package, version: BUILDKIT_VERSION.to_owned(), revision }),
    }
}
