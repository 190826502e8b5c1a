//! One build, from its request to its result.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use rswarm_api::pb;
use rswarm_api::pb::build_output::Output;
use rswarm_client::now_ns;
use rswarm_dockerfile::{ImageName, Lines, Plan, Planned};
use rswarm_worker::Worker;

use crate::base_image::{self, BaseImage};
use crate::builder::Shared;
use crate::client::Client;
use crate::cluster::OtherCaches;
use crate::context::{Contexts, Dockerfile};
use crate::export;
use crate::failure::{Failure, Result, blocking};
use crate::request::{Settings, check_entitlements};
use crate::stage::Stages;

/// A running build.
pub struct Build {
    pub shared: Arc<Shared>,
    pub worker: Worker,
    pub client: Client,
    pub request: pb::BuildRequest,
    pub settings: Settings,
    pub contexts: Contexts,
    pub others: OtherCaches,
    /// Nanoseconds since 1970.
    pub started: u64,
}

/// The images that a Dockerfile uses.
pub type Images = BTreeMap<ImageName, BaseImage>;

impl Build {
    pub async fn run(
        shared: &Arc<Shared>,
        worker: Worker,
        request: pb::BuildRequest,
        client: &Client,
    ) -> std::result::Result<pb::BuildResult, pb::BuildFailure> {
        let build = Self {
            shared: Arc::clone(shared),
            worker,
            client: client.clone(),
            settings: Settings::of(&request)?,
            contexts: Contexts::new(&request)?,
            others: OtherCaches::default(),
            request,
            started: now_ns(),
        };
        let dockerfile = build.contexts.dockerfile(&build).await?;
        build.follow(&dockerfile).await.map_err(|failure| pb::BuildFailure {
            position: failure.lines.map(|lines| position(&dockerfile, lines)),
            ..failure.into()
        })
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
        let stages = Stages::new(self, &plan, &images).run().await?;
        export::finish(self, &plan, &images, &stages).await
    }

    /// Plans the build, and gets the images that it needs.
    async fn plan(&self, dockerfile: &Dockerfile) -> Result<(Plan, Images)> {
        let mut images = Images::new();
        loop {
            let configs = images.iter().map(|(name, image)| (name.clone(), image.document.clone())).collect();
            let (text, options) =
                (String::from_utf8_lossy(&dockerfile.text).into_owned(), self.settings.options.clone());
            let mut missing = match blocking(move || Ok(rswarm_dockerfile::plan(&text, &options, &configs)?)).await? {
                Planned::Ready(plan) => return Ok((plan, images)),
                Planned::NeedsImages(missing) => missing,
            };
            missing.sort_by(|a, b| a.0.cmp(&b.0));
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
