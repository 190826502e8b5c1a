//! Reads `allow_from` and `egress`.

use std::str::FromStr;

use rswarm_types::parse::ParseError;
use rswarm_types::parse::nearest::nearest;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::spec::firewall::{Caller, NOTHING, parse_list};

use super::{Context, EXTENSION};
use crate::report::Report;
use crate::tree::{Node, Position};

/// Gives the services their lists. `services` is the top-level key, whose names stand for the stack's own services.
pub fn read(context: &Context<'_>, services: &Node, specs: &mut [ServiceSpec], report: &mut Report<'_>) {
    let keys = Vec::from_iter(services.entries().iter().map(|entry| entry.key.as_str()));
    for entry in services.entries() {
        let Some(own) = entry.value.get(EXTENSION) else { continue };
        let (name, path) = (context.service_name(&entry.key), format!("services.{}.{EXTENSION}", entry.key));
        let mut allow_from = Vec::new();
        for (place, caller) in list::<Caller>(&path, own, "allow_from", report) {
            let is_own = keys.contains(&caller.name.as_str());
            // A service of another stack has an underscore in its name, and may not exist yet.
            let is_typo = !is_own && !caller.name.contains('_') && caller.name != NOTHING;
            if let Some(meant) = nearest(&caller.name, &keys).filter(|_| is_typo) {
                report.error(
                    place,
                    format!("{path}.allow_from: there is no service {}; did you mean {meant}?", caller.name),
                );
            }
            allow_from.push(if is_own {
                Caller { name: context.service_name(&caller.name), ..caller }
            } else {
                caller
            });
        }
        let egress = Vec::from_iter(list(&path, own, "egress", report).into_iter().map(|(_, destination)| destination));
        // The jobs of `pre_start` run with the rights of their service.
        for spec in specs.iter_mut().filter(|spec| spec.caller_name() == name) {
            spec.egress.clone_from(&egress);
            if spec.name == name {
                spec.allow_from.clone_from(&allow_from);
            }
        }
    }
}

/// Reads one entry or several. An empty list allows nothing.
fn list<T: FromStr<Err = ParseError>>(
    path: &str,
    own: &Node,
    key: &str,
    report: &mut Report<'_>,
) -> Vec<(Position, T)> {
    let (Some(node), path) = (own.get(key), format!("{path}.{key}")) else { return Vec::new() };
    let mut texts = report.one_or_more(&path, node);
    texts.extend(texts.is_empty().then(|| (node.place, NOTHING.to_owned())));
    let read = |(place, text): (Position, String)| {
        report.accept(&path, place, parse_list(&text)).into_iter().flatten().map(move |entry| (place, entry))
    };
    texts.into_iter().flat_map(read).collect()
}
