//! Converts the flags of `service create` to a spec.

use std::collections::{BTreeMap, HashMap};

use rswarm_types::parse::choice::ModeWord;
use rswarm_types::parse::{
    ParseError, parse_env, parse_env_file, parse_file, parse_generic, parse_host, parse_mount, parse_network,
    parse_placement_pref, parse_publish, parse_ulimit, with_tag,
};
use rswarm_types::payload::PayloadKind;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::validate;

use super::{Problems, Surroundings, choice, flags};
use crate::args::container_flags::EnvFlags;
use crate::args::service::Create;
use crate::errors::Result;

/// Returns the spec from the flags. Its image always has a tag.
///
/// # Errors
/// Returns all problems with the flags and the spec.
pub fn service_spec(args: &Create, around: &Surroundings<'_>) -> Result<ServiceSpec> {
    args.later.refuse()?;
    let mut problems = Problems::default();
    let mut spec = ServiceSpec { name: args.name.clone(), ..ServiceSpec::default() };
    if let Some(word) = problems.take("--mode", choice::<ModeWord>(&args.mode)) {
        spec.mode = word.mode(1);
    }
    spec.labels = problems.labels("--label", &args.label);
    super::edge::add_domains(&mut spec.labels, &args.domain, &mut problems);
    let container = &mut spec.task.container;
    if let Some((image, rest)) = args.image_and_args.split_first() {
        container.image.clone_from(image);
        container.args = rest.to_vec();
    }
    container.labels = problems.labels("--container-label", &args.container_label);
    container.env = environment(&args.env, around, &mut problems);
    super::host::apply(
        &args.flags.access,
        (std::sync::Arc::make_mut(&mut container.host), &mut container.privileges),
        around,
        &mut problems,
    );
    container.groups.clone_from(&args.group);
    container.devices.clone_from(&args.device);
    container.mounts = problems.each("--mount", &args.mount, parse_mount);
    container.hosts = problems.each("--host", &args.host, parse_host);
    container.dns.nameservers = problems.each("--dns", &args.dns, address);
    container.dns.search.clone_from(&args.dns_search);
    container.dns.options.clone_from(&args.dns_option);
    for (flag, kind, given) in
        [("--secret", PayloadKind::Secret, &args.secret), ("--config", PayloadKind::Config, &args.config)]
    {
        container.files.extend(problems.each(flag, given, |text| parse_file(kind, text)));
    }
    container.sysctls = problems.labels("--sysctl", &args.sysctl);
    container.ulimits = problems.each("--ulimit", &args.ulimit, parse_ulimit);
    spec.task.generic_resources =
        problems.each("--generic-resource", &args.generic_resource, parse_generic).into_iter().collect();
    spec.task.placement.constraints.clone_from(&args.constraint);
    spec.task.placement.preferences = problems.each("--placement-pref", &args.placement_pref, parse_placement_pref);
    spec.task.networks = problems.each("--network", &args.network, parse_network);
    spec.endpoint.ports = problems.each("--publish", &args.publish, parse_publish).concat();
    spec.endpoint.access.add(
        problems.each("--port-allow", &args.port_allow, rswarm_types::spec::port_access::parse_port_allow).concat(),
    );
    flags::firewall((&args.allow_from, &args.egress), &mut spec, &mut problems);
    flags::apply(&args.flags, &mut spec, &mut problems);
    spec.starts_in_parallel = args.flags.parallel_start == Some(true);
    if args.flags.stateful == Some(true) {
        spec.make_stateful(&args.name);
    }
    problems.broken(validate::service_spec(&spec));
    problems.finish()?;
    spec.task.container.image = with_tag(&spec.task.container.image);
    Ok(spec)
}

/// Parses an address. The error has the same type as those of the other parsers.
pub(super) fn address(text: &str) -> std::result::Result<std::net::IpAddr, ParseError> {
    text.parse().map_err(|_| ParseError::new(text, "not an address", "an IPv4 or IPv6 address"))
}

/// Returns the variables from files, followed by those from flags. If a variable has several values, the last one
/// applies.
pub(super) fn environment(flags: &EnvFlags, around: &Surroundings<'_>, problems: &mut Problems) -> Vec<String> {
    let mut all = Vec::new();
    for path in &flags.env_file {
        let shown = path.display();
        match (around.read)(path) {
            Err(e) => problems.add("--env-file", format!("\"{shown}\": {e}")),
            Ok(text) => match parse_env_file(&text, around.env) {
                Ok(variables) => all.extend(variables),
                Err(e) => problems.add("--env-file", format!("\"{shown}\": {e}")),
            },
        }
    }
    all.extend(problems.each("--env", &flags.env, |text| parse_env(text, around.env)));
    last_of_each(all)
}

/// Reads labels from files with one `KEY=VALUE` on each line. If a label has several values, the last one applies.
pub(super) fn label_files(
    paths: &[std::path::PathBuf],
    around: &Surroundings<'_>,
    problems: &mut Problems,
) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    for path in paths {
        let shown = path.display();
        let read = (around.read)(path).map_err(|error| error.to_string());
        // Unlike variables, labels without a value do not get one from the caller's environment.
        let lines = read.and_then(|text| parse_env_file(&text, &|_| Some(String::new())).map_err(|e| e.to_string()));
        match lines {
            Err(problem) => problems.add("--label-file", format!("\"{shown}\": {problem}")),
            Ok(lines) => labels.extend(lines.iter().filter_map(|line| line.split_once('=')).map(owned)),
        }
    }
    labels
}

fn owned((key, value): (&str, &str)) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

/// Keeps the last value of each variable, at the position where the variable first appears.
pub(super) fn last_of_each(all: Vec<String>) -> Vec<String> {
    let mut places: HashMap<String, usize> = HashMap::new();
    let mut out: Vec<String> = Vec::new();
    for variable in all {
        let key = variable.split('=').next().unwrap_or_default().to_owned();
        let place = *places.entry(key).or_insert(out.len());
        match out.get_mut(place) {
            Some(known) => *known = variable,
            None => out.push(variable),
        }
    }
    out
}
