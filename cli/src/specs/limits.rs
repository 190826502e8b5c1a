//! Converts the flags of `container update` to a change.

use rswarm_api::{Wire, pb};
use rswarm_types::parse::{parse_bytes, parse_cpus};

use super::{Problems, flags, run};
use crate::args::inspect_running::Update;
use crate::errors::Result;

/// Returns the change that the flags describe. It does not contain the container's name.
///
/// # Errors
/// Returns all problems with the flags, or an error if there is nothing to change.
pub fn container_update(args: &Update) -> Result<pb::UpdateContainerRequest> {
    let mut problems = Problems::default();
    let bytes = |problems: &mut Problems, flag, text| problems.read(flag, text, parse_bytes).map(|bytes| bytes.0);
    let request = pb::UpdateContainerRequest {
        name: String::new(),
        cpu: problems.read("--cpus", args.cpus.as_ref(), parse_cpus).map(|cpus| cpus.0),
        memory: bytes(&mut problems, "--memory", args.memory.as_ref()),
        memory_reservation: bytes(&mut problems, "--memory-reservation", args.memory_reservation.as_ref()),
        swap: problems.read("--memory-swap", args.memory_swap.as_ref(), flags::swap),
        pids: args.pids_limit.map(|limit| u64::try_from(limit).unwrap_or(0)),
        cpu_shares: args.cpu_shares,
        cpu_period_us: None,
        cpu_quota_us: None,
        cpus: args.cpuset_cpus.clone(),
        memory_nodes: args.cpuset_mems.clone(),
        restart: args.restart.as_deref().map(|text| run::restart_rule(text, &mut problems).to_pb()),
    };
    problems.finish()?;
    if request == pb::UpdateContainerRequest::default() {
        let text = "nothing to change: add a flag, for example --memory 512m";
        return Err(crate::errors::Error::Usage(text.into()));
    }
    Ok(request)
}
