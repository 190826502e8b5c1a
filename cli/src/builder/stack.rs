//! Builds the images of a stack's services side by side.

use std::collections::BTreeMap;
use std::path::Path;

use futures::stream::{FuturesUnordered, StreamExt as _};
use rswarm_api::pb;
use rswarm_stack::{Build, SERVICE_CONTEXT};
use rswarm_types::parse::ImageName;
use rswarm_types::source::HIDDEN;

use super::job::{Dockerfile, Job};
use super::progress::{Progress, Style};
use super::stack_order::{Needs, replace_image};
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::output::note;

/// Maximum number of builds at the same time.
const AT_ONCE: usize = 8;

/// How a stack's images are built.
#[derive(Clone, Copy)]
pub struct Building {
    pub style: Style,
    /// The command only shows what a deploy would change.
    pub is_trial: bool,
    /// The contexts come from the stack's repository.
    pub is_checkout: bool,
    /// The user has typed `build` or `--build`, so no service falls back to its `image`.
    pub is_asked: bool,
}

/// The results of builds, by the name of their image.
pub type Built = BTreeMap<ImageName, pb::BuildResult>;

/// Builds the images. `runs_unbuilt` says whether a service is already deployed with its `image:`, which was never built here.
/// In a trial, the images get no names, so that nothing that uses a name notices them.
///
/// # Errors
/// Returns the problems of all `build:` sections, or the error of the first build that fails. That cancels the others.
pub async fn build_services(
    client: &Client,
    builds: &[Build],
    runs_unbuilt: impl Fn(&Build) -> bool,
    Building { style, is_trial, is_checkout, is_asked }: Building,
) -> Result<Built> {
    let (mut jobs, names_images) = (jobs(builds, runs_unbuilt, is_asked)?, !is_trial);
    jobs.iter_mut().for_each(|(_, job)| job.offer.is_checkout = is_checkout);
    if jobs.is_empty() {
        return Ok(Built::new());
    }
    let platform = crate::platform::of_node(client).await?;
    let with_needs = |(build, job): (_, Job)| (build, Needs::of(build, &job.request, builds, &platform), job);
    let mut waiting: Vec<(&Build, Needs, Job)> = jobs.into_iter().map(with_needs).collect();
    let progress = Progress::new(style);
    let all = async {
        let (mut built, mut running) = (Built::new(), FuturesUnordered::new());
        let mut unfinished: Vec<ImageName> = waiting.iter().map(|(build, ..)| ImageName::of(&build.image)).collect();
        loop {
            let is_ready = |needs: &Needs| needs.all().all(|image| !unfinished.contains(image));
            // A Dockerfile that only the node can read may use any image, so its build starts when no other one can.
            let is_stuck =
                running.is_empty() && !waiting.iter().any(|(_, needs, _)| !needs.is_unknown && is_ready(needs));
            let starts = |(_, needs, _): &mut (_, Needs, _)| needs.is_unknown == is_stuck && is_ready(needs);
            for (build, needs, mut job) in waiting.extract_if(.., starts).take(AT_ONCE - running.len()) {
                if !names_images || job.request.pull {
                    for (reference, result) in
                        needs.images.iter().filter_map(|(it, image)| Some((it, built.get(image)?)))
                    {
                        replace_image(&mut job.request, reference, &result.id);
                    }
                }
                for (name, image) in &needs.contexts {
                    let source = built.get(image).map_or(&image.name, |result| &result.id);
                    job.add_context(name, &format!("docker-image://{source}"))?;
                }
                if names_images {
                    job.request.tags = [&build.image].into_iter().chain(&build.tags).cloned().collect();
                } else {
                    job.request.cache_from.push(build.image.clone());
                    job.request.cache_exports.clear();
                }
                let progress = &progress;
                running.push(async move { (build, super::run(client, job, &build.service, progress).await) });
            }
            let Some((build, result)) = running.next().await else { break };
            let image = ImageName::of(&build.image);
            unfinished.retain(|other| *other != image);
            built.insert(image, result?);
        }
        if waiting.is_empty() {
            return Ok(built);
        }
        let names: Vec<&str> = waiting.iter().map(|(build, ..)| build.service.as_str()).collect();
        Err(Error::Usage(format!(
            "the base images and additional_contexts of these services form a cycle: {}",
            names.join(", ")
        )))
    };
    let built = Progress::show(&progress, all).await;
    note(&progress.borrow().warnings());
    built
}

/// Returns the jobs for the images that must be built. Unless the user has asked for the build, a service with `image:`
/// uses that if the sources are not there, or if it already runs that way and its section cannot be followed.
fn jobs(builds: &[Build], runs_unbuilt: impl Fn(&Build) -> bool, is_asked: bool) -> Result<Vec<(&Build, Job)>> {
    let (mut jobs, mut errors) = (Vec::<(&Build, Job)>::new(), Vec::new());
    for build in builds {
        let Build { service, image, .. } = build;
        let started = start(build);
        let has_no_sources = matches!(started, Err(Error::NotFound(_)));
        let same_image = jobs.iter().find(|(other, _)| ImageName::of(&other.image) == ImageName::of(image));
        let job = match same_image {
            Some((other, _)) if **other == Build { service: other.service.clone(), ..build.clone() } => continue,
            Some((other, _)) if !has_no_sources => {
                Err(Error::Usage(format!("{} builds the same image {image} in another way", other.service)))
            }
            _ => started.and_then(|job| complete(job, build)),
        };
        match job {
            Ok(job) => jobs.push((build, job)),
            Err(error) if build.has_own_image && !is_asked && (has_no_sources || runs_unbuilt(build)) => {
                note(&format!("warning: service {service} is not built and uses the image {image}: {error}\n"));
            }
            Err(error) => {
                let advice = if build.has_own_image && !is_asked {
                    "\n       to use its image as it is, add --no-build"
                } else {
                    ""
                };
                errors.push(Error::Usage(format!("cannot build service {service}: {error}{advice}")));
            }
        }
    }
    Error::gather(errors).map(|()| jobs)
}

fn start(build: &Build) -> Result<Job> {
    let context = Path::new(&build.context);
    let path = if context.is_absolute() { context.join(&build.dockerfile) } else { build.dockerfile.clone().into() };
    let dockerfile = match &build.dockerfile_inline {
        Some(text) => Dockerfile::Text(text.as_bytes()),
        None if build.dockerfile.is_empty() => Dockerfile::Default,
        None => Dockerfile::Path(&path),
    };
    Job::new(&build.context, dockerfile)
}

fn complete(mut job: Job, build: &Build) -> Result<Job> {
    Error::gather(build.errors.iter().map(|error| Error::Usage(error.to_string())).collect())?;
    let mut values =
        build.args.values().map(String::as_bytes).chain(build.secrets.values().map(|secret| &*secret.bytes));
    if values.any(|value| String::from_utf8_lossy(value).contains(HIDDEN)) {
        return Err(Error::Usage(format!("it needs the value behind {HIDDEN}…)")));
    }
    let ulimits = build.ulimits.iter().map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard)).collect();
    job.request = pb::BuildRequest {
        target: build.target.clone(),
        args: build.args.clone(),
        labels: build.labels.clone(),
        platform: build.platform.clone(),
        no_cache: build.no_cache,
        no_cache_stages: if build.no_cache { Vec::new() } else { build.no_cache_stages.clone() },
        pull: build.pull,
        extra_hosts: build.extra_hosts.iter().map(|host| format!("{}={}", host.name, host.address)).collect(),
        limits: Some(pb::BuildLimits { shm_size: build.shm_size.0, ulimits, ..Default::default() }),
        entitlements: build.entitlements.clone(),
        keeps_image: true,
        ..job.request
    };
    job.set_network(&build.network);
    job.offer.secrets = build.secrets.iter().map(|(id, content)| (id.clone(), content.bytes.to_vec().into())).collect();
    build.cache_from.iter().try_for_each(|text| job.add_cache_source(text))?;
    build.cache_to.iter().try_for_each(|text| job.add_cache_target(text))?;
    build.ssh.iter().try_for_each(|(id, socket)| job.add_agent(id, socket.as_deref()))?;
    for (name, source) in build.contexts.iter().filter(|(_, source)| !source.starts_with(SERVICE_CONTEXT)) {
        job.add_context(name, source)?;
    }
    Ok(job)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_sources_fail_a_build_that_was_asked_for_or_has_no_image() {
        let folder = tempfile::tempdir().unwrap();
        let fails = |has_own_image, is_asked| {
            let build = Build { context: folder.path().display().to_string(), has_own_image, ..Build::default() };
            jobs(&[build], |_| false, is_asked).is_err()
        };
        assert_eq!([fails(true, false), fails(true, true), fails(false, false)], [false, true, true]);
    }
}
