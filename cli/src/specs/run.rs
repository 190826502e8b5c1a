//! Converts the flags of `run` to a spec.

use rswarm_types::host_access::HostAccess;
use rswarm_types::parse::{
    ParseError, parse_bytes, parse_cpus, parse_host, parse_mount, parse_network, parse_publish, parse_tmpfs,
    parse_ulimit, parse_volume,
};
use rswarm_types::spec::{MountKind, NetworkAttachment, PortConfig, PublishMode, ServiceSpec};
use rswarm_types::standalone::RestartRule;
use rswarm_types::{Bytes, NanoCpus, validate};

use super::create::{address, environment, label_files};
use super::{Problems, Surroundings, flags, host};
use crate::args::container::Run;
use crate::args::service_flags::SpecFlags;
use crate::errors::{Error, Result};

/// The container that a command line describes. The image name is as the user wrote it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunSpec {
    /// The name may be empty. The names of networks are as the user wrote them.
    pub spec: ServiceSpec,
    pub host: HostAccess,
    pub restart: RestartRule,
    pub pull: Pull,
}

/// The value of `--pull`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pull {
    Always,
    #[default]
    Missing,
    Never,
}

/// Returns the container that the flags describe.
///
/// # Errors
/// Returns all problems with the flags and the container.
pub fn run_spec(args: &Run, around: &Surroundings<'_>) -> Result<RunSpec> {
    let mut problems = Problems::default();
    let mut run = RunSpec::default();
    let spec = &mut run.spec;
    spec.name.clone_from(&args.name);
    let container = &mut spec.task.container;
    if let Some((image, rest)) = args.image_and_args.split_first() {
        container.image.clone_from(image);
        container.args = rest.to_vec();
    }
    (container.tty, container.open_stdin) = (args.tty, args.interactive);
    // As in Docker, the value is a single program, even if it contains spaces. An empty value clears the image's
    // entrypoint.
    container.command = args.entrypoint.iter().cloned().collect();
    container.labels = label_files(&args.host.label_file, around, &mut problems);
    container.labels.extend(problems.labels("--label", &args.label));
    container.env = environment(&args.env, around, &mut problems);
    container.groups.clone_from(&args.group_add);
    container.devices.clone_from(&args.device);
    container.hosts = problems.each("--add-host", &args.add_host, parse_host);
    container.dns.nameservers = problems.each("--dns", &args.dns, address);
    container.dns.search.clone_from(&args.dns_search);
    container.dns.options.clone_from(&args.dns_option);
    container.sysctls = problems.labels("--sysctl", &args.sysctl);
    container.ulimits = problems.each("--ulimit", &args.ulimit, parse_ulimit);
    container.mounts = problems.each("--mount", &args.mount, parse_mount);
    for volume in problems.each("--volume", &args.volume, parse_volume) {
        let mut mount = volume.mount;
        // As in Docker, `--volume` creates the source folder if it does not exist.
        mount.bind.create_source = mount.kind == MountKind::Bind;
        container.mounts.push(mount);
    }
    container.mounts.extend(problems.each("--tmpfs", &args.tmpfs, parse_tmpfs));
    if let Some(seconds) = args.stop_timeout {
        container.stop_grace = Some(std::time::Duration::from_secs(seconds.into()));
    }
    if let Some(cpus) = problems.read("--cpus", args.cpus.as_ref(), parse_cpus) {
        spec.task.resources.limit_cpu = cpus;
    } else if let Some(quota @ 1..) = args.host.cpu_quota {
        spec.task.resources.limit_cpu =
            NanoCpus::of_quota(quota.unsigned_abs(), args.host.cpu_period.unwrap_or_default());
    }
    if let Some(memory) = problems.read("--memory", args.memory.as_ref(), parse_bytes) {
        spec.task.resources.limit_memory = memory;
    }
    if let Some(memory) = problems.read("--memory-reservation", args.host.memory_reservation.as_ref(), parse_bytes) {
        spec.task.resources.reserve_memory = memory;
    }
    if let Some(both) = problems.read("--memory-swap", args.memory_swap.as_ref(), flags::swap) {
        spec.task.resources.limit_swap = swap(both, spec.task.resources.limit_memory, &mut problems);
    }
    spec.task.networks = networks(args, &mut problems);
    host::place(&args.host, &mut spec.task.networks, &mut problems);
    spec.endpoint.ports = ports(args, &mut problems);
    flags::apply(&shared_flags(args), spec, &mut problems);
    run.host = host::host_access(&args.host, &mut spec.task.container.privileges, around, &mut problems);
    run.restart = restart(args, &mut problems);
    run.pull = match args.pull.as_str() {
        "always" => Pull::Always,
        "missing" => Pull::Missing,
        "never" => Pull::Never,
        other => {
            problems.add("--pull", format!("\"{other}\": must be always, missing or never"));
            Pull::Missing
        }
    };
    // If there is no name, the daemon chooses one later. Use a valid name for this check.
    let named = if run.spec.name.is_empty() { "unnamed".into() } else { run.spec.name.clone() };
    problems.broken(validate::standalone_spec(&ServiceSpec { name: named, ..run.spec.clone() }));
    problems.finish()?;
    Ok(run)
}

/// Converts a limit for memory and swap together to a limit for swap only. As in Docker, 0 means that the limit is not
/// set.
fn swap(both: i64, memory: Bytes, problems: &mut Problems) -> Option<i64> {
    let swap = both - i64::try_from(memory.0).unwrap_or(i64::MAX);
    match both {
        -1 => Some(-1),
        0 => None,
        _ if swap < 0 => {
            let both = Bytes(both.unsigned_abs());
            problems.add("--memory-swap", format!("{both}: it counts memory too, of which --memory is {memory}"));
            None
        }
        _ => Some(swap),
    }
}

fn networks(args: &Run, problems: &mut Problems) -> Vec<NetworkAttachment> {
    let mut networks = problems.each("--network", &args.network, parse_network);
    for option in networks.iter().flat_map(|network| network.driver_opts.keys()) {
        problems.say(format!("invalid --network: driver-opt {option} is not supported"));
    }
    if !args.network_alias.is_empty() && networks.is_empty() {
        networks.push(NetworkAttachment { target: "bridge".into(), ..NetworkAttachment::default() });
    }
    let aliases = args.network_alias.iter().map(|alias| alias.to_ascii_lowercase());
    networks.iter_mut().for_each(|network| network.aliases.extend(aliases.clone()));
    networks
}

/// Parses published ports. The default mode is `host`, which publishes a port only on the container's node. The checks
/// of the whole spec reject other modes.
fn ports(args: &Run, problems: &mut Problems) -> Vec<PortConfig> {
    let of_node = |text: &str| -> std::result::Result<Vec<PortConfig>, ParseError> {
        let mut ports = parse_publish(text)?;
        if !text.contains("mode=") {
            ports.iter_mut().for_each(|port| port.mode = PublishMode::Host);
        }
        Ok(ports)
    };
    problems.each("--publish", &args.publish, of_node).concat()
}

/// Returns the flags that have the same meaning for `service create`.
fn shared_flags(args: &Run) -> SpecFlags {
    SpecFlags {
        caps: args.caps.clone(),
        gpus: args.gpus.clone(),
        health_cmd: args.health_cmd.clone(),
        health: args.health.clone(),
        hostname: args.hostname.clone(),
        init: args.init,
        limit_pids: args.pids_limit,
        log: args.log.clone(),
        memory_swappiness: args.memory_swappiness.clone(),
        oom_score_adj: args.oom_score_adj,
        read_only: Some(args.read_only),
        stop_signal: args.stop_signal.clone(),
        user: args.user.clone(),
        workdir: args.workdir.clone(),
        ..SpecFlags::default()
    }
}

fn restart(args: &Run, problems: &mut Problems) -> RestartRule {
    let rule = restart_rule(&args.restart, problems);
    if args.rm && rule != RestartRule::No {
        problems.say("--rm and --restart contradict each other: a container that starts again is not removed");
    }
    rule
}

/// Parses the value of `--restart`.
pub(super) fn restart_rule(text: &str, problems: &mut Problems) -> RestartRule {
    let rule = match text.split_once(':') {
        Some(("on-failure", max)) => max.parse().ok().map(|max| RestartRule::OnFailure { max }),
        Some(_) => None,
        None => match text {
            "no" | "" => Some(RestartRule::No),
            "on-failure" => Some(RestartRule::OnFailure { max: 0 }),
            "always" => Some(RestartRule::Always),
            "unless-stopped" => Some(RestartRule::UnlessStopped),
            _ => None,
        },
    };
    rule.unwrap_or_else(|| {
        problems.add("--restart", format!("\"{text}\"\n       allowed: no, on-failure[:N], always or unless-stopped"));
        RestartRule::No
    })
}

/// Returns the error for a container that could not be created or started, with Docker's exit code.
pub fn not_run(error: Error) -> Error {
    match error {
        ended @ Error::Ended { .. } => ended,
        other => Error::Ended { code: 125, why: other.report() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Lazy;

    fn run(line: &str) -> Result<RunSpec> {
        let words = ["rswarm", "run"].into_iter().chain(line.split_whitespace()).map(Into::into);
        let cli = crate::args::parse(words).map_err(|error| Error::Usage(error.to_string()))?;
        let crate::args::Command::Run(Lazy(args)) = cli.command else { panic!("it is run") };
        let around = Surroundings { env: &|_| None, read: &|_| Err(std::io::ErrorKind::NotFound.into()) };
        run_spec(&args, &around)
    }

    #[test]
    fn run_flags_become_the_container_spec() {
        let run = run(
            "-d --name box --network back --network-alias DB -p 8080:80 -p 127.0.0.1::53/udp -e A=b -v data:/data:ro \
             -v /srv:/srv -w /tmp -u 33 --restart on-failure:3 --entrypoint /bin/app -m 64m --cpus 0.5 --cap-add NET_ADMIN \
             --stop-timeout 3 --read-only --init busybox:1.35 serve --now",
        )
        .unwrap();
        let (spec, container) = (&run.spec, &run.spec.task.container);
        assert_eq!((spec.name.as_str(), container.image.as_str()), ("box", "busybox:1.35"));
        assert_eq!(
            (&container.command[..], &container.args[..]),
            (&["/bin/app".into()][..], &["serve".into(), "--now".into()][..])
        );
        assert_eq!(spec.task.networks[0].aliases, ["db"]);
        assert!(spec.endpoint.ports.iter().all(|port| port.mode == PublishMode::Host));
        let ports: Vec<String> = spec.endpoint.ports.iter().map(ToString::to_string).collect();
        assert_eq!(ports, ["8080:80/tcp", "127.0.0.1::53/udp"]);
        assert_eq!((container.mounts[0].kind, container.mounts[0].read_only), (MountKind::Volume, true));
        assert_eq!((container.mounts[1].kind, container.mounts[1].bind.create_source), (MountKind::Bind, true));
        assert_eq!(run.restart, RestartRule::OnFailure { max: 3 });
        assert_eq!(
            (container.stop_grace, container.read_only, container.init),
            (Some(std::time::Duration::from_secs(3)), true, Some(true))
        );
        assert_eq!((spec.task.resources.limit_memory.0, spec.task.resources.limit_cpu.0), (64 << 20, 500_000_000));
    }

    #[test]
    fn tty_and_interactive_are_independent_flags() {
        for (flags, expected) in [
            ("", (false, false)),
            ("-i", (false, true)),
            ("-t", (true, false)),
            ("-it", (true, true)),
            ("-dit", (true, true)),
        ] {
            let container = run(&format!("{flags} busybox")).unwrap().spec.task.container;
            assert_eq!((container.tty, container.open_stdin), expected, "{flags}");
        }
    }

    #[test]
    fn run_flags_set_the_host_options() {
        let run =
            run("--privileged --pid host --ipc host --shm-size 1g --device /dev/fuse -c 512 --ip 172.17.0.9 busybox");
        let RunSpec { host, spec, .. } = run.unwrap();
        assert!(host.privileged && host.shares_pid && host.shares_ipc && !host.shares_uts);
        assert_eq!((host.shared_memory.0, host.cpu_shares, spec.task.container.devices.len()), (1 << 30, 512, 1));
        let wanted = rswarm_types::standalone::wanted_addresses(&spec.task.networks[0].driver_opts);
        assert_eq!((spec.task.networks[0].target.as_str(), wanted.to_string().as_str()), ("bridge", "172.17.0.9"));
    }

    #[test]
    fn flags_that_tools_add_by_default_are_accepted() {
        let run = run(
            "--runtime runc --security-opt no-new-privileges:true --security-opt label=disable --security-opt apparmor:mine --expose 80 --expose 53/udp \
             --link db:database --memory-reservation 32m --volume-driver local --tmpfs /run:rw,noexec,exec,size=1m busybox",
        );
        let RunSpec { host, spec, .. } = run.unwrap();
        assert_eq!((host.exposed, host.links), (vec!["80/tcp".into(), "53/udp".into()], vec!["db:database".into()]));
        assert!(spec.task.container.privileges.no_new_privileges && host.volume_driver.is_empty());
        assert_eq!(spec.task.container.privileges.apparmor, "mine");
        assert_eq!(spec.task.resources.reserve_memory, Bytes(32 << 20));
        assert_eq!(spec.task.container.mounts[0].tmpfs.options, ["exec"]);
    }

    #[test]
    fn disk_limits_and_unmasked_system_paths_reach_the_spec() {
        let run = run(
            "--device-read-bps /dev/sda:1mb --device-write-iops /dev/sda:7 --blkio-weight 0 --blkio-weight-device /dev/sda:200 \
             --security-opt systempaths=unconfined --annotation a=b --cpu-quota 50000 --cgroup-parent jobs.slice \
             --oom-kill-disable --storage-opt size=10g --mount dst=/x,volume-opt=size=1g busybox",
        );
        let RunSpec { host, spec, .. } = run.unwrap();
        let limits: Vec<String> =
            host.disk_limits.iter().map(|limit| format!("{} {} {}", limit.measure, limit.disk, limit.value)).collect();
        let expected =
            ["blkio-weight-device /dev/sda 200", "device-read-bps /dev/sda 1048576", "device-write-iops /dev/sda 7"];
        assert_eq!(limits, expected);
        assert_eq!(
            (host.cgroup_parent.as_str(), host.keeps_out_of_memory, host.disk_size.0),
            ("jobs.slice", true, 10 << 30)
        );
        assert_eq!((host.masked_paths, host.read_only_paths), (Some(Vec::new()), Some(Vec::new())));
        assert_eq!((host.annotations["a"].as_str(), spec.task.resources.limit_cpu.0), ("b", 500_000_000));
    }

    #[test]
    fn memory_and_swap_are_limited_together() {
        let swap = |flags: &str| run(&format!("{flags} busybox")).unwrap().spec.task.resources.limit_swap;
        for (flags, expected) in [
            ("-m 64m", None),
            ("-m 64m --memory-swap 0", None),
            ("-m 64m --memory-swap 64m", Some(0)),
            ("-m 64m --memory-swap 96m", Some(32 << 20)),
            ("-m 64m --memory-swap -1", Some(-1)),
            ("--memory-swap=-1", Some(-1)),
        ] {
            assert_eq!(swap(flags), expected, "{flags}");
        }
        let swappiness = |flags: &str| run(&format!("{flags} busybox")).unwrap().spec.task.resources.swappiness;
        assert_eq!((swappiness("--memory-swappiness 0"), swappiness("--memory-swappiness -1")), (Some(0), None));
    }

    #[test]
    fn an_empty_entrypoint_clears_that_of_the_image() {
        let cli = crate::args::parse(["rswarm", "run", "--entrypoint", "", "busybox", "ls"].map(Into::into)).unwrap();
        let crate::args::Command::Run(Lazy(args)) = cli.command else { panic!("it is run") };
        let around = Surroundings { env: &|_| None, read: &|_| Err(std::io::ErrorKind::NotFound.into()) };
        let container = run_spec(&args, &around).unwrap().spec.task.container;
        assert_eq!(container.command, rswarm_types::spec::no_entrypoint());
        assert_eq!(container.args, ["ls"]);
    }

    #[test]
    fn all_invalid_run_flags_are_reported_at_once() {
        for (line, words) in [
            ("--runtime gvisor busybox", &["invalid --runtime \"gvisor\""][..]),
            ("--security-opt seccomp=x busybox", &["invalid --security-opt \"seccomp=x\""]),
            ("--device-read-iops /dev/sda busybox", &["invalid --device-read-iops \"/dev/sda\": no \":\""]),
            ("--blkio-weight 5 busybox", &["invalid --blkio-weight \"5\": it is 5; must be 10-1000"]),
            ("--storage-opt dm.fs=xfs busybox", &["invalid --storage-opt \"dm.fs=xfs\": unknown option"]),
            ("--cgroup-parent ../a busybox", &["invalid cgroup-parent \"../a\""]),
            ("--gpus none busybox", &["invalid --gpus \"none\"", "allowed: all, a number"]),
            ("--device gpu busybox", &["invalid device \"gpu\""]),
            ("--pid mine busybox", &["invalid --pid \"mine\""]),
            ("--cpuset-cpus x --mac-address 1 busybox", &["invalid cpuset-cpus \"x\"", "invalid --mac-address"]),
            (
                "--restart sometimes --pull maybe busybox",
                &["invalid --restart \"sometimes\"", "invalid --pull \"maybe\""],
            ),
            ("--rm --restart always busybox", &["--rm and --restart"]),
            ("--network host -p 80:80 busybox", &["a container with --network host cannot publish ports"]),
            ("--publish published=80,target=80,mode=ingress busybox", &["can only publish ports on its own node"]),
            ("--name -x busybox", &["invalid name \"-x\""]),
            ("-m 64m --memory-swap 32m busybox", &["invalid --memory-swap 32MiB: it counts memory too"]),
            ("--memory-swap 32m busybox", &["memory-swap: set --memory too"]),
            ("--memory-swappiness 101 busybox", &["invalid --memory-swappiness \"101\""]),
        ] {
            let said = run(line).unwrap_err().to_string();
            assert!(words.iter().all(|word| said.contains(word)), "{line}: {said}");
        }
    }
}
