//! Converts the flags of `init` and `swarm update` to cluster settings.

use std::time::Duration;

use ipnet::IpNet;
use rswarm_types::alert::NotifySpec;
use rswarm_types::finding::Code;
use rswarm_types::parse::parse_duration;
use rswarm_types::spec::{Availability, ClusterSpec};
use rswarm_types::{limits, validate};

use super::{Problems, Surroundings, access, choice, edge};
use crate::args::cluster::{Init, Update};
use crate::args::notify::NotifySettings;
use crate::errors::Result;

/// Returns the cluster settings from the flags, and the availability of the first node if it was given.
///
/// # Errors
/// Returns all problems with the flags, including those that are not supported yet.
pub fn cluster_spec(args: &Init) -> Result<(ClusterSpec, Option<Availability>)> {
    args.later.refuse()?;
    let mut problems = Problems::default();
    let mut spec = ClusterSpec::default();
    spec.task_history_limit = args.task_history_limit.unwrap_or(spec.task_history_limit);
    spec.snapshot_interval = args.snapshot_interval.unwrap_or(spec.snapshot_interval);
    if args.max_snapshots != 0 {
        problems.say("--max-snapshots other than 0 is not supported");
    }
    let mut port = |flag, given: u32, default| match u16::try_from(given) {
        Ok(0) => default,
        Ok(port) => port,
        Err(_) => {
            problems.add(flag, format!("\"{given}\": not a port"));
            default
        }
    };
    spec.data_path_port = port("--data-path-port", args.data_path_port, limits::DATA_PATH_PORT);
    spec.encrypted_port = port("--encrypted-port", args.encrypted_port, limits::ENCRYPTED_PORT);
    if let Some(given) = args.default_addr_pool_mask_length {
        match u8::try_from(given) {
            Ok(bits) => spec.subnet_bits = bits,
            Err(_) => {
                problems.add("--default-addr-pool-mask-length", format!("\"{given}\": longer than an address"));
            }
        }
    }
    let mut pools = Vec::new();
    for text in &args.default_addr_pool {
        match text.parse::<IpNet>() {
            Ok(pool) => pools.push(pool),
            Err(_) => problems.add(
                "--default-addr-pool",
                format!("\"{text}\": not a subnet\n       allowed: ADDRESS/LENGTH, e.g. 10.0.0.0/8 or fd00:5::/48"),
            ),
        }
    }
    if pools.iter().any(|pool| pool.addr().is_ipv4()) {
        spec.address_pools = pools;
    } else {
        // If all given pools are for IPv6, the default pools for IPv4 stay.
        spec.address_pools.extend(pools);
    }
    if let Some(expiry) = problems.read("--cert-expiry", args.cert_expiry.as_ref(), parse_duration) {
        spec.cert_expiry = expiry;
    }
    spec.heartbeat = heartbeat(args.dispatcher_heartbeat.as_ref(), &mut problems);
    spec.moves_per_hour = args.balance.auto_rebalance.unwrap_or_default();
    spec.autolock = args.autolock.unwrap_or_default();
    let availability = problems.read("--availability", args.addresses.availability.as_ref(), choice);
    problems.broken(validate::cluster_spec(&spec));
    problems.finish()?;
    Ok((spec, availability))
}

/// Returns the flags for cluster settings that the user has given. An existing cluster keeps its other settings,
/// instead of getting the defaults.
pub fn given_settings(args: &Init) -> Vec<String> {
    let flags = [
        ("data-path-port", args.data_path_port != 0),
        ("encrypted-port", args.encrypted_port != 0),
        ("default-addr-pool", !args.default_addr_pool.is_empty()),
        ("default-addr-pool-mask-length", args.default_addr_pool_mask_length.is_some()),
        ("cert-expiry", args.cert_expiry.is_some()),
        ("dispatcher-heartbeat", args.dispatcher_heartbeat.is_some()),
        ("task-history-limit", args.task_history_limit.is_some()),
        ("auto-rebalance", args.balance.auto_rebalance.is_some()),
        ("snapshot-interval", args.snapshot_interval.is_some()),
        ("autolock", args.autolock.is_some()),
    ];
    flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag.to_owned()).collect()
}

/// Applies the flags to the cluster's settings. Returns whether any flag names a setting.
///
/// # Errors
/// Returns all problems with the flags, including those that are not supported yet. Also returns an error if there is
/// nothing to change.
pub fn change_cluster(args: &Update, spec: &mut ClusterSpec, around: &Surroundings<'_>) -> Result<bool> {
    args.later.refuse()?;
    let mut problems = Problems::default();
    let texts = (&args.cert_expiry, &args.dispatcher_heartbeat);
    let numbers = (args.task_history_limit, args.balance.auto_rebalance);
    let keeps_domains = args.edge == Box::default() && args.ui == Box::default();
    let keeps_rest = args.autolock.is_none() && args.encrypted_port.is_none() && args.alerts == Box::default();
    let keeps_traffic = args.port_allow.is_empty() && args.encrypt_public.is_none();
    let keeps_rest = keeps_rest && args.clean_at.is_none() && args.keep_logs.is_none();
    let keeps_all = texts == (&None, &None) && numbers == (None, None) && keeps_domains && keeps_traffic && keeps_rest;
    if keeps_all && !args.notify_test {
        problems.say("nothing to change: add a flag; rswarm swarm update --help lists them");
    }
    if let Some(expiry) = problems.read("--cert-expiry", args.cert_expiry.as_ref(), parse_duration) {
        spec.cert_expiry = expiry;
    }
    if args.dispatcher_heartbeat.is_some() {
        spec.heartbeat = heartbeat(args.dispatcher_heartbeat.as_ref(), &mut problems);
    }
    spec.task_history_limit = args.task_history_limit.unwrap_or(spec.task_history_limit);
    spec.moves_per_hour = args.balance.auto_rebalance.unwrap_or(spec.moves_per_hour);
    spec.autolock = args.autolock.unwrap_or(spec.autolock);
    spec.encrypted_port = args.encrypted_port.unwrap_or(spec.encrypted_port);
    spec.traffic.encrypts_public = args.encrypt_public.unwrap_or(spec.traffic.encrypts_public);
    spec.traffic.awaits_tunnels &= args.encrypt_public.is_none();
    if !args.port_allow.is_empty() {
        let lists: Vec<String> = args.port_allow.iter().filter(|text| !text.is_empty()).cloned().collect();
        spec.traffic.port_allow =
            problems.each("--port-allow", &lists, rswarm_types::spec::port_access::parse_clients).concat();
    }
    let cleanup = &mut spec.cleanup;
    cleanup.clean_at = problems.read("--clean-at", args.clean_at.as_ref(), clean_at).or(cleanup.clean_at);
    cleanup.keep_logs = problems.read("--keep-logs", args.keep_logs.as_ref(), parse_duration).or(cleanup.keep_logs);
    edge::change_edge(&args.edge, &mut spec.edge, around, &mut problems);
    access::change_ui(&args.ui, &mut spec.ui);
    change_notify(&args.alerts, &mut spec.notify, &mut problems);
    problems.broken(validate::cluster_spec(spec));
    problems.finish().map(|()| !keeps_all)
}

fn change_notify(args: &NotifySettings, spec: &mut NotifySpec, problems: &mut Problems) {
    if let Some(secret) = &args.notify {
        spec.secret.clone_from(secret);
    }
    spec.format = problems.read("--notify-format", args.notify_format.as_ref(), choice).unwrap_or(spec.format);
    spec.after = problems.read("--notify-after", args.notify_after.as_ref(), parse_duration).or(spec.after);
    if !args.notify_ignore.is_empty() {
        let codes: Vec<String> = args.notify_ignore.iter().filter(|code| !code.is_empty()).cloned().collect();
        // A stored code may come from a newer version.
        for code in codes.iter().filter(|code| !spec.ignored.contains(code)) {
            problems.take("--notify-ignore", check_finding_code(code));
        }
        spec.ignored = codes;
    }
}

/// Parses the heartbeat period. `None` means the default, and so does 0.
fn heartbeat(text: Option<&String>, problems: &mut Problems) -> Option<Duration> {
    problems.read("--dispatcher-heartbeat", text, parse_duration).filter(|period| !period.is_zero())
}

fn check_finding_code(code: &str) -> std::result::Result<(), String> {
    if Code::parse(code).is_some() {
        return Ok(());
    }
    let advice = match rswarm_types::parse::nearest(code, Code::TEXTS) {
        Some(known) => format!("did you mean {known:?}?"),
        None => "use the code that an alert or rswarm doctor shows, such as disk-slow".to_owned(),
    };
    Err(format!("{code:?}: no finding has this code\n       {advice}"))
}

fn clean_at(text: &str) -> std::result::Result<u32, rswarm_types::parse::ParseError> {
    let never = rswarm_types::pressure::CleanupSpec::NEVER;
    let percent = text.strip_suffix('%').unwrap_or(text).parse().ok().filter(|percent| (1..never).contains(percent));
    let wrong = || rswarm_types::parse::ParseError::new(text, "not a percentage", "1% to 99%, or off");
    percent.or((text == "off").then_some(never)).ok_or_else(wrong)
}
