//! Validates a build request, and converts it to settings.

use std::sync::Arc;

use rswarm_api::pb;
use rswarm_api::pb::build_context::Source;
use rswarm_dockerfile::{Action, Network, Options, Plan};
use rswarm_image::{ImageDraft, host_platform};
use rswarm_types::host_access::HostAccess;
use rswarm_types::parse::{parse_host, parse_ulimit};
use rswarm_types::spec::{Resources, ServiceSpec};
use rswarm_types::{Bytes, NanoCpus, validate};

use crate::failure::{Failure, Result};

/// Host name in `RUN` steps, as in BuildKit.
const HOSTNAME: &str = "buildkitsandbox";
/// A quarter of a container's usual share of busy processors.
const CPU_SHARES: u64 = 256;
const HOST_NETWORK: &str = "network.host";
const INSECURE: &str = "security.insecure";
const NS_PER_S: u64 = 1_000_000_000;

/// A valid request.
pub struct Settings {
    pub options: Options,
    /// Complete names of the new image.
    pub tags: Vec<String>,
    /// Limits and host names for the containers of `RUN` steps.
    pub spec: ServiceSpec,
    pub host: Arc<HostAccess>,
    /// `SOURCE_DATE_EPOCH` in nanoseconds since 1970, which replaces the times in the image's config.
    pub source_date: Option<u64>,
}

impl Settings {
    pub fn of(request: &pb::BuildRequest) -> Result<Self> {
        let tag = |name: &String| ImageDraft::tag(name).map_err(|error| Failure::invalid(Failure::from(error).message));
        if let Some(other) = request.entitlements.iter().find(|name| ![HOST_NETWORK, INSECURE].contains(&name.as_str()))
        {
            return Err(Failure::invalid(format!("invalid --allow \"{other}\": must be {HOST_NETWORK} or {INSECURE}")));
        }
        let (spec, host) = containers(request)?;
        let source_date = request.args.get("SOURCE_DATE_EPOCH").filter(|text| !text.is_empty()).map(|text| {
            let time = text.parse::<u64>().ok().and_then(|seconds| seconds.checked_mul(NS_PER_S));
            time.ok_or_else(|| {
                Failure::invalid(format!("invalid SOURCE_DATE_EPOCH \"{text}\": must be the seconds since 1970"))
            })
        });
        Ok(Self {
            options: options(request)?,
            tags: request.tags.iter().map(tag).collect::<Result<_>>()?,
            spec,
            host: Arc::new(host),
            source_date: source_date.transpose()?,
        })
    }
}

/// Returns the platform of the new image, if the request has only one.
pub fn platform(request: &pb::BuildRequest) -> Result<String> {
    let text = request.platform.to_ascii_lowercase();
    let is_name =
        |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
    match text.split('/').collect::<Vec<_>>()[..] {
        ["" | "local" | "linux"] => Ok(host_platform()),
        [architecture] if is_name(&architecture) => Ok(format!("linux/{architecture}")),
        ["linux", ref rest @ ..] if rest.len() <= 2 && rest.iter().all(is_name) => Ok(text),
        _ => Err(Failure::invalid(format!(
            "invalid --platform \"{}\": must be linux/ARCHITECTURE[/VARIANT], e.g. linux/arm64",
            request.platform
        ))),
    }
}

fn options(request: &pb::BuildRequest) -> Result<Options> {
    let ignores_cache = request.no_cache || !request.no_cache_stages.is_empty();
    let mut options = Options {
        target: request.target.clone(),
        args: request.args.clone(),
        labels: request.labels.clone(),
        target_platform: platform(request)?,
        build_platform: host_platform(),
        no_cache: ignores_cache.then(|| request.no_cache_stages.iter().cloned().collect()),
        ..Options::default()
    };
    for (name, context) in &request.contexts {
        match &context.source {
            Some(Source::Image(image)) => drop(options.image_contexts.insert(name.clone(), image.clone())),
            Some(_) if !name.is_empty() => drop(options.file_contexts.insert(name.clone())),
            _ => return Err(Failure::invalid(format!("invalid --build-context \"{name}\": must be NAME=SOURCE"))),
        }
    }
    Ok(options)
}

fn containers(request: &pb::BuildRequest) -> Result<(ServiceSpec, HostAccess)> {
    let limits = request.limits.clone().unwrap_or_default();
    let period_us = if limits.cpu_period_us == 0 { rswarm_runtime::CPU_PERIOD_US } else { limits.cpu_period_us };
    let limit_swap = match limits.swap {
        0 => None,
        ..0 => Some(-1),
        total => Some(total.checked_sub_unsigned(limits.memory).filter(|swap| *swap >= 0).ok_or_else(|| {
            Failure::invalid("invalid --memory-swap: it includes --memory, so it must be at least as large")
        })?),
    };
    let mut spec = ServiceSpec::default();
    spec.task.resources = Resources {
        limit_cpu: NanoCpus(limits.cpu_quota_us.saturating_mul(NS_PER_S) / period_us),
        limit_memory: Bytes(limits.memory),
        limit_swap,
        ..Resources::default()
    };
    let container = &mut spec.task.container;
    // Steps have no image, but a spec needs one to be valid.
    container.image = "build".into();
    container.oom_score_adj = rswarm_types::pressure::BUILD_SCORE;
    container.hostname = request.args.get("BUILDKIT_SANDBOX_HOSTNAME").cloned().unwrap_or_else(|| HOSTNAME.into());
    for text in &request.extra_hosts {
        container
            .hosts
            .push(parse_host(text).map_err(|error| Failure::invalid(format!("invalid --add-host {error}")))?);
    }
    for text in &limits.ulimits {
        container
            .ulimits
            .push(parse_ulimit(text).map_err(|error| Failure::invalid(format!("invalid --ulimit {error}")))?);
    }
    let host = HostAccess {
        cpu_shares: if limits.cpu_shares == 0 { CPU_SHARES } else { limits.cpu_shares },
        cpus: limits.cpus,
        memory_nodes: limits.memory_nodes,
        shared_memory: Bytes(limits.shm_size),
        cgroup_parent: limits.cgroup_parent,
        ..HostAccess::default()
    };
    let violations = [validate::task_spec(&spec.task, false), validate::host_access(&host)].concat();
    match violations.is_empty() {
        true => Ok((spec, host)),
        false => Err(Failure::invalid(violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))),
    }
}

/// Checks that the client has allowed the access to the host that the steps ask for.
pub fn check_entitlements(request: &pb::BuildRequest, plan: &Plan) -> Result<()> {
    let allows = |name: &str| request.entitlements.iter().any(|allowed| allowed == name);
    for step in plan.stages.iter().flat_map(|stage| &stage.steps) {
        let missing = match &step.action {
            Action::Run(run) if run.is_privileged && !allows(INSECURE) => INSECURE,
            Action::Run(run) if run.network == Network::Host && request.network != "host" && !allows(HOST_NETWORK) => {
                HOST_NETWORK
            }
            _ => continue,
        };
        return Err(Failure::invalid(format!("{missing} is not allowed: add --allow {missing}")).at(step.lines));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(edit: impl FnOnce(&mut pb::BuildRequest)) -> String {
        let mut request = pb::BuildRequest::default();
        edit(&mut request);
        let failure = Settings::of(&request).err().expect("refused");
        assert!(failure.is_invalid);
        failure.message
    }

    #[test]
    fn invalid_options_are_refused_by_name() {
        assert!(refusal(|r| r.platform = "linux/amd 64".into()).contains("--platform"));
        assert!(refusal(|r| r.platform = "windows/amd64".into()).contains("--platform"));
        assert!(refusal(|r| r.tags = vec!["Shop".into()]).contains("Shop"));
        assert!(refusal(|r| r.entitlements = vec!["device".into()]).contains("--allow \"device\""));
        assert!(refusal(|r| r.extra_hosts = vec!["db".into()]).contains("--add-host"));
        assert!(
            refusal(|r| drop(r.args.insert("SOURCE_DATE_EPOCH".into(), "-1".into()))).contains("SOURCE_DATE_EPOCH")
        );
        let limits = pb::BuildLimits { memory: 64 << 20, swap: 1 << 20, ..Default::default() };
        assert!(refusal(|r| r.limits = Some(limits)).contains("--memory-swap"));
    }

    #[test]
    fn limits_become_those_of_a_container() {
        let limits = pb::BuildLimits { memory: 64 << 20, swap: 96 << 20, cpu_quota_us: 50_000, ..Default::default() };
        let settings = Settings::of(&pb::BuildRequest { limits: Some(limits), ..Default::default() }).expect("valid");
        let resources = settings.spec.task.resources;
        assert_eq!((resources.limit_cpu, resources.limit_swap), (NanoCpus(500_000_000), Some(32 << 20)));
    }
}
