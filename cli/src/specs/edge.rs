//! Applies the flags for domains and for the edge's settings.

use std::collections::BTreeMap;

use rswarm_types::edge::certificate::Method;
use rswarm_types::edge::domain::{self, Domain};
use rswarm_types::edge::rule::parse_clients;
use rswarm_types::edge::settings::EdgeSpec;

use super::{Problems, Surroundings};
use crate::args::edge::Settings;

/// Adds the values of `--domain`.
pub(super) fn add_domains(labels: &mut BTreeMap<String, String>, texts: &[String], problems: &mut Problems) {
    for text in texts {
        if problems.take("--domain", domain::parse(text)).is_some() {
            domain::add(labels, text);
        }
    }
}

/// Removes domains, then adds new ones. A new domain replaces an old one with the same name and path.
pub(super) fn change_domains(
    labels: &mut BTreeMap<String, String>,
    add: &[String],
    remove: &[String],
    problems: &mut Problems,
) {
    for text in remove {
        if let Some(gone) = problems.take("--domain-rm", named(text)) {
            domain::remove(labels, |old| gone.iter().any(|gone| gone.meets(old)));
        }
    }
    for text in add {
        if let Some(new) = problems.take("--domain-add", domain::parse(text)) {
            domain::remove(labels, |old| new.iter().any(|new| new.meets(old)));
            domain::add(labels, text);
        }
    }
}

/// Returns a warning for each `--domain-rm` that removes nothing.
pub(super) fn kept_domains(labels: &BTreeMap<String, String>, remove: &[String]) -> Vec<String> {
    let present = domain::of_labels(labels);
    let asked = remove.iter().filter_map(|text| named(text).ok()).flatten();
    let absent = asked.filter(|gone| !present.iter().any(|old| old.meets(gone)));
    absent
        .map(|gone| format!("--domain-rm {gone} removes nothing: the service does not have this name and path"))
        .collect()
}

/// Parses domains of which only the names and paths matter. An IP address needs no option here.
fn named(text: &str) -> Result<Vec<Domain>, rswarm_types::parse::ParseError> {
    domain::parse(&format!("{text},tls=off")).or_else(|_| domain::parse(text))
}

pub(super) fn change_edge(flags: &Settings, edge: &mut EdgeSpec, around: &Surroundings<'_>, problems: &mut Problems) {
    let given = |texts: &[String]| -> Vec<String> { texts.iter().filter(|text| !text.is_empty()).cloned().collect() };
    edge.is_off = flags.edge.as_ref().map_or(edge.is_off, |word| word == "off");
    edge.reads_traefik_labels = flags.edge_labels.as_ref().map_or(edge.reads_traefik_labels, |word| word == "traefik");
    if !flags.edge_constraint.is_empty() {
        edge.constraints = given(&flags.edge_constraint);
    }
    if !flags.edge_trusted.is_empty() {
        let networks = given(&flags.edge_trusted).into_iter();
        edge.trusted = networks.filter_map(|text| problems.take("--edge-trusted", parse_clients(&text))).collect();
    }
    let acme = &mut edge.acme;
    for (value, flag) in [
        (&mut acme.directory, &flags.acme_directory),
        (&mut acme.dns, &flags.acme_dns),
        (&mut acme.eab, &flags.acme_eab),
        (&mut acme.email, &flags.acme_email),
        (&mut acme.profile, &flags.acme_profile),
    ] {
        if let Some(text) = flag {
            value.clone_from(text);
        }
    }
    if let Some(word) = &flags.acme_challenge {
        acme.challenge = Method::ALL.into_iter().find(|method| method.to_string() == *word);
    }
    match flags.acme_ca.as_deref() {
        Some(path) if path.as_os_str().is_empty() => acme.roots.clear(),
        Some(path) => match (around.read)(path) {
            Ok(text) => acme.roots = text,
            Err(error) => problems.add("--acme-ca", format!("\"{}\": {error}", path.display())),
        },
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_domain_replaces_the_one_with_its_name_and_path() {
        let texts = |texts: &[&str]| -> Vec<String> { texts.iter().map(|text| (*text).into()).collect() };
        let (mut labels, mut problems) = (BTreeMap::new(), Problems::default());
        add_domains(&mut labels, &texts(&["a.test:81", "a.test/api", "10.0.0.1,tls=off"]), &mut problems);
        assert_eq!(kept_domains(&labels, &texts(&["a.test", "a.test/other"])).len(), 1);
        change_domains(&mut labels, &texts(&["A.test:82"]), &texts(&["10.0.0.1"]), &mut problems);
        problems.finish().expect("the flags are valid");
        assert_eq!(labels.values().collect::<Vec<_>>(), ["A.test:82", "a.test/api"]);
    }
}
