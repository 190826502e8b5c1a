//! Calls for containers outside services. They work with and without a cluster.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::{Reason, Wire, pb, status};
use rswarm_runtime::all_mounts;
use rswarm_types::host_access::{HostAccess, joined_container};
use rswarm_types::limits::CONTAINER_NAME_LENGTH_MAX;
use rswarm_types::parse::mount::driver_name;
use rswarm_types::parse::network::names_host;
use rswarm_types::session::{LogBatch, LogSource, StreamRequest};
use rswarm_types::spec::{ANONYMOUS_LABEL, Mount, MountKind, NetworkAttachment, ServiceSpec};
use rswarm_types::standalone::{RunEnd, Standalone, StopOrder};
use rswarm_types::{TaskId, signal, validate};
use rswarm_worker::local::standing::{Mark, Phase};
use rswarm_worker::local::volumes::write_down;
use rswarm_worker::plan::Container;
use rswarm_worker::{CallError, CheckRun, Worker};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::visitor::Visitor;
use super::watch::Watch;
use super::{LocalApi, NS_PER_MS, names};
use crate::errors::chain;

/// Messages of a run that wait to be sent.
const RUN_QUEUE: usize = 64;
/// Number of random names to try before a number is appended.
const NAME_TRIES: usize = 8;

pub(super) type RunStream = BoxStream<'static, Result<pb::RunProgress, Status>>;
pub(super) type LogStream = BoxStream<'static, Result<pb::StreamData, Status>>;

pub(super) fn refused(error: &CallError) -> Status {
    let text = error.to_string();
    match error {
        CallError::NotFound(_) => Status::not_found(text),
        CallError::Conflict(_) => Status::already_exists(text),
        CallError::Running(_) => Reason::ContainerRunning.on(Status::already_exists(text)),
        CallError::NotExecutable(_) => Reason::NotExecutable.on(Status::already_exists(text)),
        CallError::Invalid(_) => Status::invalid_argument(text),
        CallError::Unreachable(_) => Status::failed_precondition(text),
        CallError::Disk(_) => Status::internal(text),
    }
}

pub(super) fn done(result: Result<(), CallError>) -> Result<pb::Empty, Status> {
    result.map(|()| pb::Empty {}).map_err(|error| refused(&error))
}

fn stop_order(pb: Option<pb::StopOrder>) -> Result<StopOrder, Status> {
    let stop: StopOrder = pb.map(Wire::from_pb).transpose().map_err(status::from_wire)?.unwrap_or_default();
    if !stop.signal.is_empty() {
        number_of(&stop.signal)?;
    }
    Ok(stop)
}

fn number_of(text: &str) -> Result<i32, Status> {
    signal::number(text).map_err(|error| Status::invalid_argument(format!("invalid --signal {error}")))
}

fn ended(end: &RunEnd) -> pb::ContainerEnd {
    pb::ContainerEnd { code: end.code, error: end.error.clone(), is_failed_start: end.is_failed_start }
}

impl LocalApi {
    pub(super) async fn worker(&self) -> Result<Worker, Status> {
        self.daemon.worker().await.map_err(|error| Status::failed_precondition(chain(&*error)))
    }

    /// Returns the worker in which to look for a container. "Not found" lets clients ask the managers instead.
    async fn worker_for(&self, name: &str) -> Result<Worker, Status> {
        let worker = self.worker().await?;
        if self.is_name_elsewhere(&worker, name).await {
            return Err(refused(&CallError::NotFound(name.to_owned())));
        }
        Ok(worker)
    }

    /// Returns the worker, unless the node has no containers.
    pub(super) async fn worker_of_containers(&self) -> Result<Option<Worker>, Status> {
        self.daemon.worker_of_containers().await.map_err(|error| Status::failed_precondition(chain(&*error)))
    }

    /// Returns the worker and the id of a container, which may belong to a service. Only managers know on which node a
    /// slot such as `web.1` runs. If this node may not ask them, the name means the container of that slot on this
    /// node.
    pub(super) async fn container(&self, name: &str) -> Result<(Worker, TaskId), Status> {
        let worker = self.worker_for(name).await?;
        let found = match worker.find(name).await {
            Err(CallError::NotFound(_)) if self.daemon.asks_no_manager() => worker.find_shown(name).await,
            found => found,
        };
        Ok((worker, found.map_err(|error| refused(&error))?))
    }

    /// Like [`Self::container`], and also accepts a slot whose container runs on this node.
    pub(super) async fn running_or_named(&self, name: &str) -> Result<(Worker, TaskId), Status> {
        let (worker, id) = self.shown(name).await?;
        let container = worker.standing(id).await.and_then(|standing| standing.container);
        if container.is_some_and(|container| container.is_running()) {
            Ok((worker, id))
        } else {
            self.container(name).await
        }
    }

    /// Like [`Self::container`], but for calls that only read. These accept the name of a slot on every node.
    pub(super) async fn shown(&self, name: &str) -> Result<(Worker, TaskId), Status> {
        let worker = self.worker_for(name).await?;
        let id = worker.find_shown(name).await.map_err(|error| refused(&error))?;
        Ok((worker, id))
    }

    /// Returns the worker and the id of a container outside services.
    pub(super) async fn standalone(&self, name: &str) -> Result<(Worker, TaskId), Status> {
        let worker = self.worker_for(name).await?;
        let id = worker.find_standalone(name).await.map_err(|error| refused(&error))?;
        Ok((worker, id))
    }

    pub(super) async fn run_for(
        &self,
        visitor: &Visitor,
        request: pb::RunContainerRequest,
    ) -> Result<RunStream, Status> {
        let name = request.spec.as_ref().map_or("", |spec| spec.name.as_str());
        let container = request.spec.as_ref().and_then(|spec| spec.task.as_ref()?.container.as_ref());
        visitor.admit("run_container", &[container.map_or("", |container| container.image.as_str()), name]).await?;
        Ok(visitor.while_permitted(self.run_new(request).await?))
    }

    async fn run_new(&self, request: pb::RunContainerRequest) -> Result<RunStream, Status> {
        let worker = self.worker().await?;
        let record = self.record(&worker, &request).await?;
        let id = record.id;
        // Keep the container until its output and its exit code were sent, even if it removes itself.
        let mut watch = Watch::new(&self.daemon, worker.clone(), id);
        let removes_itself = record.auto_remove;
        if request.is_attached && !request.is_only_made {
            self.daemon.runtime.await_reader(&id.to_string());
        }
        let spec = Arc::clone(&record.spec);
        let placing = worker.create_container(record).await.map_err(|error| refused(&error))?;
        if request.is_only_made {
            self.make_anonymous(&spec.task.container.mounts).await;
            return Ok(futures::stream::once(std::future::ready(Ok(made(id)))).boxed());
        }
        let (sender, receiver) = mpsc::channel(RUN_QUEUE);
        let follow = match request {
            pb::RunContainerRequest { follow: false, .. } => Follow::Nothing,
            pb::RunContainerRequest { is_attached: true, .. } => Follow::End,
            _ => Follow::OutputAndEnd,
        };
        self.daemon.tasks.spawn(
            async move {
                let told = tell_run(&worker, &mut watch, placing, follow, &sender).await;
                let worker = watch.release();
                let told = match told {
                    Ok(Some(end)) => {
                        // As with Docker, the container must be gone when the command returns.
                        let gone = if removes_itself { worker.await_removal(id).await } else { Ok(()) };
                        let _ = sender.send(Ok(last_word(&end))).await;
                        gone.map_err(|error| refused(&error))
                    }
                    Ok(None) => Ok(()),
                    Err(status) => Err(status),
                };
                if let Err(status) = told {
                    // Ignore errors: the client may have disconnected.
                    let _ = sender.send(Err(status)).await;
                }
            }
            .boxed(),
        );
        Ok(ReceiverStream::new(receiver).boxed())
    }

    /// Returns the record of a new container. It contains the names of networks as the user specified them.
    async fn record(&self, worker: &Worker, request: &pb::RunContainerRequest) -> Result<Standalone, Status> {
        let spec = request.spec.clone().ok_or_else(|| Status::invalid_argument("no spec"))?;
        let mut spec: ServiceSpec = Wire::from_pb(spec).map_err(status::from_wire)?;
        if spec.name.is_empty() {
            spec.name = self.free_name(worker);
        }
        let host: HostAccess = Wire::from_pb(request.host.clone()).map_err(status::from_wire)?;
        let mut violations = validate::standalone_spec(&spec);
        violations.extend(validate::host_access(&host));
        if host.cpu_quota_us == 0 {
            violations.extend(validate::cpu_limit(spec.task.resources.limit_cpu, rswarm_worker::cpus()));
        }
        if !violations.is_empty() {
            return Err(status::from_refusal(&rswarm_types::Refusal::Invalid(violations)));
        }
        if self.daemon.runtime.user_map().is_some()
            && let Some(conflict) = host.remap_conflict(&spec.task, names_host(&spec.task.networks))
        {
            return Err(Status::invalid_argument(format!("{conflict}; add --userns=host")));
        }
        let modes = spec.task.networks.iter().map(|network| &network.target).chain([&host.ipc, &host.pid]);
        let joined: Vec<&str> = modes.filter_map(|mode| joined_container(mode)).collect();
        for name in joined {
            self.worker_for(name).await?;
        }
        let own = &mut spec.task.container.mounts;
        for mount in own.iter_mut().filter(|mount| mount.kind == MountKind::Volume && mount.volume.driver.is_empty()) {
            mount.volume.driver = driver_name(&host.volume_driver);
        }
        for mount in own.iter_mut().filter(|mount| !mount.source.is_empty()) {
            // A named volume stays when the container is removed.
            mount.volume.labels.remove(ANONYMOUS_LABEL);
        }
        for name in &host.volumes_from {
            let mounts = self.mounts_of(worker, name).await?;
            let is_unnamed = |mount: &Mount| mount.kind == MountKind::Volume && mount.source.is_empty();
            // If another container's volume has the same path, use it instead of a new, empty volume.
            own.retain(|mount| !is_unnamed(mount) || mounts.iter().all(|other| other.target != mount.target));
            let others = mounts.into_iter().filter(|mount| own.iter().all(|other| other.target != mount.target));
            let others: Vec<Mount> = others.collect();
            own.extend(others);
        }
        self.check_container(&spec.task.container).await?;
        let reference = spec.task.container.image.clone();
        self.follow_name(&reference).await?;
        let image = self.daemon.images.get(&reference);
        let image =
            image.ok_or_else(|| Reason::NoImage.on(Status::not_found(format!("No such image: {reference}"))))?;
        for (key, value) in &image.config.labels {
            spec.task.container.labels.entry(key.clone()).or_insert_with(|| value.clone());
        }
        // Store the id, because the name may refer to another image when the container restarts.
        spec.task.container.image = image.id.to_string();
        for mount in spec.task.container.mounts.iter_mut().filter(|mount| mount.kind == MountKind::Image) {
            self.follow_name(&mount.source).await?;
            let missing = || Status::not_found(format!("No such image: {}; pull it, to mount it", mount.source));
            mount.source = self.daemon.images.get(&mount.source).ok_or_else(missing)?.id.to_string();
        }
        let restart = request.restart.map(Wire::from_pb).transpose().map_err(status::from_wire)?;
        let mut record = Standalone {
            id: TaskId(self.daemon.environment.random()),
            spec: Arc::new(spec),
            host: Arc::new(host),
            image: reference,
            restart: restart.unwrap_or_default(),
            auto_remove: request.auto_remove,
            closes_input: request.closes_input,
            created: self.daemon.environment.wall(),
            ..Standalone::default()
        };
        write_down(&mut record, &image.config);
        Ok(record)
    }

    /// Returns the mounts of the container in `--volumes-from NAME[:ro|:rw]`.
    async fn mounts_of(&self, worker: &Worker, text: &str) -> Result<Vec<Mount>, Status> {
        let (name, mode) = text.split_once(':').unwrap_or((text, ""));
        if !matches!(mode, "" | "ro" | "rw") {
            let text = format!("invalid volumes-from \"{text}\": must be CONTAINER[:ro|:rw]");
            return Err(Status::invalid_argument(text));
        }
        let missing = || Status::not_found(format!("No such container: {name}"));
        if self.is_name_elsewhere(worker, name).await {
            return Err(missing());
        }
        let id = worker.find(name).await.map_err(|error| match error {
            CallError::NotFound(_) => missing(),
            error => refused(&error),
        })?;
        let standing = worker.standing(id).await.ok_or_else(missing)?;
        let container = &standing.record.spec.task.container;
        let image = self.daemon.images.get(&container.image).map(|image| image.config).unwrap_or_default();
        let read_only = mode == "ro";
        let mounts = all_mounts(&id.to_string(), &image, container).into_iter();
        Ok(mounts.map(|mount| Mount { read_only: mount.read_only || read_only, ..mount }).collect())
    }

    fn free_name(&self, worker: &Worker) -> String {
        let standings = worker.standings();
        let is_taken = |name: &str| standings.values().any(|s| s.record.name() == name);
        let drawn = (0..NAME_TRIES).map(|_| names::name(self.daemon.environment.random()));
        let free = drawn.filter(|name| name.len() <= CONTAINER_NAME_LENGTH_MAX).find(|name| !is_taken(name));
        free.unwrap_or_else(|| {
            let random = self.daemon.environment.random();
            format!("{}{}", names::name(random), random % 1_000_000)
        })
    }

    pub(super) async fn start_one(&self, request: pb::StartContainerRequest) -> Result<pb::Empty, Status> {
        if let Some(service) = self.project_service(&request.name).await? {
            return service.start().await.map(|()| pb::Empty {});
        }
        let (worker, id) = self.standalone(&request.name).await?;
        self.check_start(&worker, id).await?;
        // Only a new run can wait for the client before it produces output.
        if request.is_attached && worker.standing(id).await.is_some_and(|standing| standing.phase != Phase::Running) {
            self.daemon.runtime.await_reader(&id.to_string());
        }
        let started = worker.start_container(id).await;
        // If another client has started the container in the meantime, its next run must not wait for this client.
        self.daemon.runtime.await_nobody(&id.to_string());
        done(started)
    }

    pub(super) async fn stop_one(&self, request: pb::StopContainerRequest) -> Result<pb::Empty, Status> {
        let stop = stop_order(request.stop)?;
        if let Some(service) = self.project_service(&request.name).await? {
            return service.stop(&stop).await.map(|()| pb::Empty {});
        }
        let (worker, id) = self.running_or_named(&request.name).await?;
        let (mut watch, stop) = (Watch::new(&self.daemon, worker, id), &stop);
        watch.call(|worker| async move { worker.stop_container(id, stop.clone()).await }).await.map(|()| pb::Empty {})
    }

    pub(super) async fn restart_one(&self, request: pb::StopContainerRequest) -> Result<pb::Empty, Status> {
        let stop = stop_order(request.stop)?;
        if let Some(service) = self.project_service(&request.name).await?
            && !service.restarts_here().await
        {
            return service.restart(&stop).await.map(|()| pb::Empty {});
        }
        let (worker, id) = self.running_or_named(&request.name).await?;
        self.check_start(&worker, id).await?;
        let (mut watch, stop) = (Watch::new(&self.daemon, worker, id), &stop);
        watch
            .call(|worker| async move { worker.restart_container(id, stop.clone()).await })
            .await
            .map(|()| pb::Empty {})
    }

    pub(super) async fn kill_one(&self, request: pb::KillContainerRequest) -> Result<pb::Empty, Status> {
        let signal = number_of(&request.signal)?;
        let (worker, id) = self.running_or_named(&request.name).await?;
        done(worker.kill_container(id, signal).await)
    }

    pub(super) async fn remove_one(&self, request: pb::RemoveContainerRequest) -> Result<pb::Empty, Status> {
        let (worker, id) = self.running_or_named(&request.name).await?;
        done(worker.remove_container(id, request.force, request.volumes).await)
    }

    pub(super) async fn wait_for_one(&self, request: pb::WaitContainerRequest) -> Result<pb::ContainerEnd, Status> {
        let (worker, id) = self.running_or_named(&request.name).await?;
        let mut watch = Watch::new(&self.daemon, worker, id);
        let end = watch.end_after(request.runs, request.is_any).await?;
        let worker = watch.release();
        if request.is_removal {
            worker.await_removal(id).await.map_err(|error| refused(&error))?;
        }
        Ok(ended(&end))
    }

    pub(super) async fn logs_of_one(&self, request: pb::LogsRequest) -> Result<LogStream, Status> {
        let (worker, task) = self.shown(&request.name).await?;
        let has_run = worker.standing(task).await.is_some_and(|standing| standing.container.is_some());
        if !has_run {
            return Ok(futures::stream::empty().boxed());
        }
        let pb::LogsRequest { follow, tail, since_ns, until_ns, with_details, .. } = request;
        let runs = self.daemon.runtime.logs_of_runs(&task.to_string(), tail).await;
        let runs = runs.map_err(|error| Status::internal(format!("cannot read the log: {error}")))?;
        let source = |(run, tail): (String, _)| Some(LogSource { task: run.parse().ok()?, tail, since_ns, known: 0 });
        let sources = runs.into_iter().filter_map(source).collect();
        let wanted = StreamRequest { task, sources, follow, until_ns, with_details, ..StreamRequest::default() };
        let held = worker.hold(task);
        let lines = worker.container_logs(&wanted).map(move |batch| {
            let _held = &held;
            match batch {
                LogBatch::Problem { why, .. } | LogBatch::Gone { why, .. } => Err(Status::internal(why)),
                batch => Ok(batch.to_pb()),
            }
        });
        Ok(lines.boxed())
    }

    pub(super) async fn connect_one(&self, request: pb::ConnectNetworkRequest) -> Result<pb::Empty, Status> {
        let (worker, id) = self.standalone(&request.container).await?;
        let wanted =
            NetworkAttachment { target: request.network, aliases: request.aliases, driver_opts: request.driver_opts };
        let spec = ServiceSpec {
            name: "any".into(),
            task: rswarm_types::spec::TaskSpec {
                networks: vec![wanted.clone()],
                container: rswarm_types::spec::ContainerSpec { image: "any".into(), ..Default::default() },
                ..Default::default()
            },
            ..ServiceSpec::default()
        };
        let violations = validate::standalone_spec(&spec);
        if !violations.is_empty() {
            return Err(status::from_refusal(&rswarm_types::Refusal::Invalid(violations)));
        }
        done(worker.connect(id, wanted).await)
    }

    pub(super) async fn disconnect_one(&self, request: pb::DisconnectNetworkRequest) -> Result<pb::Empty, Status> {
        let (worker, id) = match self.standalone(&request.container).await {
            // In Docker, `--force` removes the stale entry of a container that no longer exists. rswarm has no such
            // entries.
            Err(status) if request.force && status.code() == tonic::Code::NotFound => return Ok(pb::Empty {}),
            found => found?,
        };
        done(worker.disconnect(id, &request.network).await)
    }

    pub(super) async fn inspect_one(&self, request: pb::Ref) -> Result<pb::ContainerDetails, Status> {
        let (worker, id) = self.shown(&request.name).await?;
        let standing = worker.standing(id).await.ok_or_else(|| refused(&CallError::NotFound(request.name)))?;
        let standing = &standing;
        let mut record = Standalone { last: standing.last_end(), ..standing.record.clone() };
        let identity = self.daemon.runtime.identity_if_latest(&id.to_string());
        record.id = identity.and_then(|identity| identity.id.parse().ok()).unwrap_or(id);
        // The spec of a service contains the image name instead of the id.
        let is_named = record.spec.task.container.image == record.image;
        if let Some(image) = is_named.then(|| self.daemon.images.get(&record.image)).flatten() {
            Arc::make_mut(&mut record.spec).task.container.image = image.id.to_string();
        }
        let log_driver = || self.daemon.settings.log_driver.clone();
        Arc::make_mut(&mut record.spec).task.log_driver.get_or_insert_with(log_driver);
        let argv = self.daemon.runtime.argv(&id.to_string());
        let mut view = standing.describe(&argv, &worker.table_networks().await, self.daemon.environment.wall());
        self.complete_views(&worker, std::slice::from_mut(&mut view)).await;
        let layers = self.daemon.images.get(&view.image_id).map(|image| image.layers);
        let own_log = || self.daemon.data.join("containers").join(id.to_string()).join("logs/0");
        let log = Some(rswarm_worker::json_log_of(self.daemon.data.path(), record.id)).filter(|copy| copy.exists());
        let log = log.unwrap_or_else(own_log);
        let started_at = self.daemon.runtime.started_at_ns(&id.to_string());
        let started_at =
            started_at.map_err(|error| Status::internal(error.to_string()))?.unwrap_or_default() / NS_PER_MS;
        Ok(pb::ContainerDetails {
            // Unlike a list, `inspect` also has the start of a run that has ended.
            started_at: if view.pid == 0 { started_at } else { view.started_at.0 },
            oom_killed: matches!(standing.container, Some(Container::Exited { oom: true, .. })),
            argv,
            ports: if view.pid == 0 { Vec::new() } else { standing.ports.to_pb() },
            sandbox: self.daemon.settings.run_dir.join("netns").join(format!("task-{id}")).display().to_string(),
            log_path: if log.exists() { log.display().to_string() } else { String::new() },
            folders: self.daemon.runtime.layers_of(&id.to_string(), layers, view.pid),
            ended_runs: standing.ended_runs(),
            checks: worker.checks(id).runs.into_iter().map(check_run).collect(),
            ..view.to_details(&record)
        })
    }
}

fn check_run(run: CheckRun) -> pb::HealthCheckRun {
    let CheckRun { began, ended, result } = run;
    pb::HealthCheckRun { began: began.0, ended: ended.0, code: result.code, output: result.output }
}

fn last_word(end: &RunEnd) -> pb::RunProgress {
    pb::RunProgress { progress: Some(pb::run_progress::Progress::End(ended(end))) }
}

fn made(id: TaskId) -> pb::RunProgress {
    let made = pb::run_progress::Made { id: id.to_string() };
    pb::RunProgress { progress: Some(pb::run_progress::Progress::Made(made)) }
}

/// What a client receives about the container that it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Follow {
    Nothing,
    /// Only the exit code, because the client attaches to the container for the output.
    End,
    OutputAndEnd,
}

/// Starts a container and reports its progress, with its output if the client follows it. Returns how the container ended,
/// if the client waits for that.
async fn tell_run(
    worker: &Worker,
    watch: &mut Watch,
    placing: Mark,
    follow: Follow,
    sender: &mpsc::Sender<Result<pb::RunProgress, Status>>,
) -> Result<Option<RunEnd>, Status> {
    use pb::run_progress::{Progress, Started};
    let id = watch.id;
    // Ignore errors: the container continues if the client disconnects.
    let tell = async |progress| {
        let _ = sender.send(Ok(pb::RunProgress { progress: Some(progress) })).await;
    };
    let _ = sender.send(Ok(made(id))).await;
    let failed = match worker.run_container(id).await {
        // The container's first act may be `init`.
        Err(_) if worker.stopped().now_or_never().is_some() => {
            watch.call(|next| async move { next.started(id).await }).await?
        }
        other => other.map_err(|error| refused(&error))?,
    };
    drop(placing);
    if failed.is_some() {
        return Ok(failed);
    }
    tell(Progress::Started(Started {})).await;
    match follow {
        Follow::Nothing => return Ok(None),
        Follow::End => return watch.end_after(0, false).await.map(Some),
        Follow::OutputAndEnd => {}
    }
    let wanted = StreamRequest { task: id, follow: true, ..StreamRequest::default() };
    let mut lines = worker.container_logs(&wanted);
    let output = async {
        while let Some(batch) = lines.next().await.filter(|_| !sender.is_closed()) {
            tell(Progress::Output(batch.to_pb())).await;
        }
    };
    watch.during(output).await?;
    if sender.is_closed() {
        return Ok(None);
    }
    watch.end_after(0, false).await.map(Some)
}
