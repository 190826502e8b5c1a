//! Runs the stages of a plan side by side. Each step takes its layer from a cache if it can.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{try_join, try_join_all};
use rswarm_api::pb;
use rswarm_api::pb::build_output::Output;
use rswarm_client::now_ns;
use rswarm_dockerfile::{Action, Copy, CopySource, Plan, Source, Stage};
use rswarm_image::{Digest, Layer};
use tokio::sync::{OnceCell, watch};

use crate::build::{Build, Images};
use crate::cache::CachedStep;
use crate::copy::{self, Copying, Owner};
use crate::failure::{Failure, Result, blocking};
use crate::key::{self, Key};
use crate::progress::{Step, StepLog};
use crate::run::{RestOfOutput, Running, StageNetwork};
use crate::{context, plan_limits};

/// The files of an image, or of a stage after one of its steps.
#[derive(Clone)]
pub struct Snapshot {
    /// Bottom first.
    pub layers: Vec<Layer>,
    /// Identifies the layers and the steps that created them.
    pub key: Digest,
}

/// A finished stage.
#[derive(Clone)]
pub struct Finished {
    pub snapshot: Snapshot,
    /// When the layer of each step was created, in nanoseconds since 1970.
    pub created: Vec<u64>,
    /// Creation time of the first layer, if a context replaces the stage's base image.
    pub context_created: Option<u64>,
}

/// A tree of files that a step reads.
#[derive(Clone, Debug)]
pub struct Files {
    /// Layers, bottom first.
    pub folders: Vec<PathBuf>,
    /// `None` for a context, whose files belong to root after they are copied.
    pub key: Option<Digest>,
}

/// A step that knows its cache key.
enum Work<'a> {
    Run(Running<'a>),
    Copy(Copying<'a>),
    MakeFolder(&'a str, Option<(u32, u32)>),
}

/// The stages of a running build.
pub struct Stages<'a> {
    pub build: &'a Build,
    pub plan: &'a Plan,
    images: &'a Images,
    finished: Vec<watch::Sender<Option<Finished>>>,
    /// The files of each context that has been loaded.
    contexts: BTreeMap<&'a str, OnceCell<PathBuf>>,
}

impl Snapshot {
    fn of(layers: Vec<Layer>) -> Self {
        Self { key: Key::new("base").with(&layers.last().map(Layer::chain)).finish(), layers }
    }

    pub fn folders(&self) -> Vec<PathBuf> {
        self.layers.iter().map(|layer| layer.folder().to_owned()).collect()
    }

    fn push(&mut self, key: Digest, layer: Layer) {
        self.key = Key::new("step").with(&(self.key, key, layer.chain())).finish();
        self.layers.push(layer);
    }
}

impl<'a> Stages<'a> {
    pub fn new(build: &'a Build, plan: &'a Plan, images: &'a Images) -> Self {
        let finished = plan.stages.iter().map(|_| watch::Sender::new(None)).collect();
        let names = build.request.contexts.keys().map(String::as_str).chain([""]);
        Self { build, plan, images, finished, contexts: names.map(|name| (name, OnceCell::new())).collect() }
    }

    /// Runs all stages. The first failure cancels the others.
    pub async fn run(self) -> Result<Vec<Finished>> {
        plan_limits::check(self.plan, self.images)?;
        let stages = &self;
        let all = self.plan.stages.iter().enumerate().map(|(position, stage)| {
            async move {
                let finished = stages.stage(position, stage).await?;
                stages.finished[position].send_replace(Some(finished.clone()));
                Ok(finished)
            }
            .boxed()
        });
        // Contexts are transferred while the steps before their first use run.
        let steps = self.plan.stages.iter().flat_map(|stage| &stage.steps);
        let sources = steps.flat_map(|step| context::sources(&step.action)).map(|(source, _)| source);
        let contexts: Vec<_> =
            sources.filter(|source| matches!(source, Source::Context(_))).map(|source| stages.files(source)).collect();
        Ok(try_join(try_join_all(all.collect::<Vec<_>>()), try_join_all(contexts)).await?.0)
    }

    async fn snapshot(&self, source: &Source) -> Result<Snapshot> {
        match source {
            Source::Scratch | Source::Context(_) => Ok(Snapshot::of(Vec::new())),
            Source::Image(name) => Ok(Snapshot::of(self.images[name].layers.clone())),
            Source::Stage(position) => {
                let mut stage = self.finished[*position].subscribe();
                let finished = stage.wait_for(Option::is_some).await.ok().and_then(|finished| finished.clone());
                finished.map(|finished| finished.snapshot).ok_or_else(Failure::cancelled)
            }
        }
    }

    /// Returns the files of a source, as soon as they exist.
    pub async fn files(&self, source: &Source) -> Result<Files> {
        if let Source::Context(name) = source {
            let known = self.contexts.get(name.as_str());
            let known = known.ok_or_else(|| Failure::invalid(format!("no such build context: {name}")))?;
            let folder = known.get_or_try_init(|| self.build.contexts.load(self.build, name, self.plan)).await?;
            return Ok(Files { folders: vec![folder.clone()], key: None });
        }
        let snapshot = self.snapshot(source).await?;
        Ok(Files { folders: snapshot.folders(), key: Some(snapshot.key) })
    }

    async fn stage(&self, position: usize, stage: &Stage) -> Result<Finished> {
        let (client, network) = (&self.build.client, StageNetwork::default());
        let count = |stages: &[Stage]| stages.iter().map(|stage| stage.instructions.len()).sum::<usize>();
        let (first, total) = (count(&self.plan.stages[..position]) + 1, count(&self.plan.stages));
        let mut instructions = (first..).zip(&stage.instructions).peekable();
        let mut so_far = Key::new("instructions").with(&self.build.request.args).finish();
        // Announces the instructions up to the one that creates this step, or all remaining ones.
        let mut announce = |step: Option<usize>, id: u32, below: &Snapshot| {
            for (number, instruction) in instructions.by_ref() {
                let is_it = step.is_some() && instruction.step == step;
                so_far = Key::new("instruction").with(&(so_far, below.key, &instruction.text)).finish();
                let is_setting = instruction.step.is_none() && number != first;
                let is_cached = is_setting && self.build.shared.instructions.add(so_far) && !stage.is_cache_ignored;
                let (number, total) = (u32::try_from(number).unwrap_or(0), u32::try_from(total).unwrap_or(0));
                let (text, step) = (instruction.text.clone(), if is_it { id } else { 0 });
                client.tell(Output::Instruction(pb::BuildInstruction { number, total, text, step, is_cached }));
                if is_it {
                    break;
                }
            }
        };
        let mut finished = self.base(stage, &network).await.map_err(|failure| failure.at(stage.lines))?;
        for (at, step) in stage.steps.iter().enumerate() {
            let failed = |failure: Failure| failure.at(step.lines);
            let sources = context::sources(&step.action).map(|(source, _)| self.files(source));
            try_join_all(sources.collect::<Vec<_>>()).await.map_err(failed)?;
            let id = client.new_id();
            announce(Some(at), id, &finished.snapshot);
            let shown = Step::start_as(client, id, &step.title);
            let adding = self.add(stage, (&step.title, &step.action), &mut finished.snapshot, &network, shown);
            finished.created.push(adding.await.map_err(failed)?);
        }
        announce(None, 0, &finished.snapshot);
        Ok(finished)
    }

    /// Returns the files with which a stage starts.
    async fn base(&self, stage: &Stage, network: &StageNetwork) -> Result<Finished> {
        let (client, mut snapshot) = (&self.build.client, self.snapshot(&stage.base).await?);
        let context_created = match &stage.base {
            Source::Image(_) => Step::start(client, &stage.title).end(Ok(None))?,
            Source::Context(_) => {
                let everything = CopySource::Files { from: stage.base.clone(), pattern: "/".into(), unpacks: false };
                let copy = Action::Copy(Copy { sources: vec![everything], destination: "/".into(), ..Copy::default() });
                let shown = Step::start(client, &stage.title);
                Some(self.add(stage, (&stage.title, &copy), &mut snapshot, network, shown).await?)
            }
            Source::Scratch | Source::Stage(_) => None,
        };
        Ok(Finished { snapshot, created: Vec::new(), context_created })
    }

    /// Adds the layer of a step to a snapshot. Returns when the layer was created, in nanoseconds since 1970.
    async fn add(
        &self,
        stage: &Stage,
        (title, action): (&str, &Action),
        below: &mut Snapshot,
        network: &StageNetwork,
        mut shown: Step,
    ) -> Result<u64> {
        let (shared, log) = (&self.build.shared, shown.log.clone());
        let mut output = RestOfOutput::default();
        let adding = async {
            let (key, mut work) = self.prepare(stage, action, below, &log).await?;
            let mut cached = if stage.is_cache_ignored { None } else { self.cached(key, below, &log).await? };
            // Other builds may wait for this lock, so its holder never waits for its client.
            let mut _alone = None;
            if cached.is_none() {
                if let Work::Run(running) = &mut work {
                    running.ask_client().await;
                }
                _alone = Some(log.wait_for("another build that runs the same step", shared.steps.lock(key)).await);
                if !stage.is_cache_ignored && shared.cache.step(key).is_some() {
                    cached = self.cached(key, below, &log).await?;
                }
            }
            let is_cached = cached.is_some();
            let step = match cached {
                Some(step) => step,
                None => {
                    let layer = match work {
                        Work::Run(running) => running.run(below, network, &log, &mut output).await?,
                        Work::Copy(copying) => copying.copy(below, &log).await?,
                        Work::MakeFolder(path, owner) => copy::make_folder(self.build, path, owner, below).await?,
                    };
                    CachedStep { layer, created: now_ns() }
                }
            };
            let (shared, record, title, used) =
                (Arc::clone(shared), step.clone(), title.to_owned(), self.build.started);
            blocking(move || shared.cache.put_step(key, record, &title, used)).await?;
            Ok((key, step, is_cached))
        };
        let added = adding.boxed().await.map(|(key, step, is_cached)| {
            if is_cached {
                shown.set_cached();
            }
            self.build.used.add(key, &step);
            below.push(key, step.layer);
            step.created
        });
        output.sent().await;
        shown.end(added)
    }

    /// Reads the inputs of a step, and returns its cache key.
    async fn prepare<'b>(
        &'b self,
        stage: &'b Stage,
        action: &'b Action,
        below: &Snapshot,
        log: &StepLog,
    ) -> Result<(Digest, Work<'b>)> {
        let key = Key::new(key::STEP).with(&below.key);
        Ok(match action {
            Action::Run(run) => {
                let running = Running::prepare(self, stage, run).await?;
                (key.with(&running.key).finish(), Work::Run(running))
            }
            Action::Copy(copy) => {
                let copying = Copying::prepare(self, copy, below, log).await?;
                // With `--link`, only the folders at the destination count, not all steps below.
                let key = copying.linked_to.map_or(key, |folders| Key::new(key::STEP).with(&("link", folders)));
                (key.with(&copying.key).finish(), Work::Copy(copying))
            }
            Action::MakeFolder { path, user } => {
                // A Dockerfile may name a user before it creates the account. The folder then belongs to root.
                let owner = if user.is_empty() { None } else { Some(Owner::of(user, below).await?.ids) };
                (key.with(&(path, owner)).finish(), Work::MakeFolder(path, owner))
            }
        })
    }

    /// Returns the result of a step from the cache of this node or of another one.
    async fn cached(&self, key: Digest, below: &Snapshot, log: &StepLog) -> Result<Option<CachedStep>> {
        let (shared, top) = (&self.build.shared, below.layers.last().cloned());
        let Some(step) = shared.cache.step(key) else {
            return Ok(self.build.fetch_step(key, top, log).await);
        };
        if step.layer.is_on(top.as_ref()) {
            return Ok(Some(step));
        }
        // The layer of `COPY --link` was stored on top of other layers.
        let images = shared.config.images.clone();
        blocking(move || {
            let (archive, _) = images.read_layer(&step.layer)?;
            let layer = images.receive_layer(archive, step.layer.id().diff_id, top.as_ref())?;
            Ok(Some(CachedStep { layer, ..step }))
        })
        .await
    }
}
