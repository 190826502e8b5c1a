//! One build, from its request to its result.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures::future::try_join_all;
use rswarm_api::pb;
use rswarm_api::pb::build_output::Output;
use rswarm_client::now_ns;
use rswarm_dockerfile::{ImageName, Lines, Plan, Planned};
use rswarm_image::{Digest, Layer};
use rswarm_types::sort::SortExt;
use tokio::sync::Barrier;

use crate::base_image::{self, BaseImage};
use crate::builder::Shared;
use crate::cache::CachedStep;
use crate::cache::export::UsedSteps;
use crate::cache::import::Imports;
use crate::client::Client;
use crate::cluster::OtherCaches;
use crate::context::{Contexts, Dockerfile};
use crate::failure::{Failure, Result, blocking};
use crate::progress::StepLog;
use crate::request::{Settings, check_entitlements};
use crate::stage::Stages;
use crate::this_node::ThisNode;
use crate::{emulator, export};

/// A running build for one platform.
pub struct Build {
    pub shared: Arc<Shared>,
    pub here: ThisNode,
    pub client: Client,
    pub request: pb::BuildRequest,
    pub settings: Settings,
    pub contexts: Contexts,
    pub others: OtherCaches,
    imports: OnceLock<Imports>,
    pub used: UsedSteps,
    /// Holds back the steps of a build for several platforms until every platform is known to be possible.
    gate: Option<Arc<Barrier>>,
    /// Nanoseconds since 1970.
    pub started: u64,
}

/// The images that a Dockerfile uses.
pub type Images = BTreeMap<ImageName, BaseImage>;

impl Build {
    /// Returns the result, with the layers of all steps.
    pub async fn run(
        shared: &Arc<Shared>,
        here: ThisNode,
        request: pb::BuildRequest,
        client: &Client,
        gate: Option<Arc<Barrier>>,
    ) -> std::result::Result<(pb::BuildResult, Vec<Layer>), pb::BuildFailure> {
        let build = Self {
            shared: Arc::clone(shared),
            here,
            client: client.clone(),
            settings: Settings::of(&request)?,
            contexts: Contexts::new(&request)?,
            others: OtherCaches::default(),
            imports: OnceLock::new(),
            used: UsedSteps::default(),
            gate,
            request,
            started: now_ns(),
        };
        let dockerfile = build.contexts.dockerfile(&build).await?;
        let result = build.follow(&dockerfile).await.map_err(|failure| pb::BuildFailure {
            position: failure.lines.map(|lines| position(&dockerfile, lines)),
            ..failure.into()
        })?;
        Ok((result, build.used.layers()))
    }

    /// Returns the result of a step from an imported cache or from another node, stored on top of `below`.
    pub async fn fetch_step(&self, key: Digest, below: Option<Layer>, log: &StepLog) -> Option<CachedStep> {
        if let Some(imports) = self.imports.get()
            && let Some(step) = imports.fetch(self, key, below.as_ref(), log).await
        {
            return Some(step);
        }
        self.others.fetch(self, key, below, log).await
    }

    async fn follow(&self, dockerfile: &Dockerfile) -> Result<pb::BuildResult> {
        let (plan, images) = self.plan(dockerfile).await?;
        for warning in &plan.warnings {
            self.client.tell(Output::Warning(pb::BuildWarning {
                rule: warning.rule.to_owned(),
                description: warning.description.to_owned(),
                message: warning.message.clone(),
                position: Some(position(dockerfile, warning.lines)),
            }));
        }
        if self.request.is_check {
            return Ok(pb::BuildResult::default());
        }
        check_entitlements(&self.request, &plan)?;
        if let Some(gate) = &self.gate {
            emulator::check(&plan)?;
            gate.wait().await;
        }
        if plan.stages.iter().any(|stage| !stage.is_cache_ignored) {
            let imports = Imports::read(self).await;
            self.imports.get_or_init(|| imports);
        }
        let stages = Stages::new(self, &plan, &images).run().await?;
        export::finish(self, &plan, &images, &stages).await
    }

    /// Plans the build, and gets the images that it needs.
    async fn plan(&self, dockerfile: &Dockerfile) -> Result<(Plan, Images)> {
        let mut images = Images::new();
        loop {
            let configs = images.iter().map(|(name, image)| (name.clone(), image.document.clone())).collect();
            let (text, options) = (rswarm_stack::decode_lossy(&dockerfile.text), self.settings.options.clone());
            let mut missing = match blocking(move || Ok(rswarm_dockerfile::plan(&text, &options, &configs)?)).await? {
                Planned::Ready(plan) => return Ok((plan, images)),
                Planned::NeedsImages(missing) => missing,
            };
            missing.order_by(|a, b| a.0.cmp(&b.0));
            missing.dedup_by(|a, b| a.0 == b.0);
            let found = missing.into_iter().map(|(name, lines)| async move {
                let image = base_image::get(self, &name).await.map_err(|failure| failure.at(lines))?;
                Ok::<_, Failure>((name, image))
            });
            images.extend(try_join_all(found).await?);
        }
    }
}

fn position(dockerfile: &Dockerfile, lines: Lines) -> pb::BuildPosition {
    pb::BuildPosition {
        dockerfile_name: dockerfile.name.clone(),
        dockerfile: dockerfile.text.clone(),
        first_line: lines.first,
        last_line: lines.last,
    }
}
