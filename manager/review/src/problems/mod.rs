//! Finds the problems of a change or of a service's data. Each kind of problem has a file with its rule, its message and
//! a test. `table.rs` decides whether a kind refuses, asks or warns, and whether `status` reports it.

mod table;

mod data_out_of_reach;
mod divided_volume;
mod ended_canaries;
mod ended_protection;
mod excluded_home;
mod foreign_folder;
pub(crate) mod incomplete_save_point;
mod kept_setting;
pub mod left_data;
mod limited_deployers;
mod missed_volume;
mod missing_sidecars;
mod opened_domain;
mod opened_port;
mod other_data;
mod other_meaning;
mod outdated_folder;
mod removed_home;
pub(crate) mod renamed_project;
mod renamed_service;
mod second_database;
mod second_writer;
mod shared_folder;
mod shared_volume;
mod skipped_deploy;
mod split_volume;
pub mod started_without_data;
mod stopped_service;
mod stranded_data;
mod taken_name;
mod undone_by_commit;
mod unknown_caller;
mod unmanageable_data;
pub(crate) mod unnamed_volume;
mod volume_options;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use rswarm_store::{Obstacle, State};
use rswarm_types::ServiceId;
use rswarm_types::finding::Code;
use rswarm_types::service::Service;
use rswarm_types::service_data::Consent;

use crate::Change;
use crate::diagnose::{Check, Finding};
use table::KINDS;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problem {
    /// The number of its row in the table.
    pub(crate) kind: usize,
    /// `None`: the problem concerns a whole stack or a node.
    pub service: Option<ServiceId>,
    /// The path in the container, and the risk that `--accept-data` accepts there.
    pub consent: Option<Consent>,
    /// Tells the problem from the others of its kind and service, if it has no consent. Usually the name of a volume.
    subject: String,
    /// The object and its problem.
    pub text: String,
    pub remedy: String,
    /// The names of the affected nodes.
    nodes: Vec<String>,
}

/// One row of the table.
pub(crate) struct Kind {
    rule: Rule,
    pub person: Reaction,
    pub commit: Reaction,
    status: Status,
}

/// A function that finds problems, by what it needs to see.
#[derive(Clone, Copy)]
enum Rule {
    /// Looks at a service in one state. A change has the problems after it, less those before it.
    Lasting(fn(&State, &Service) -> Vec<Problem>),
    /// Like `Lasting`, but a person gets the warning again with each change of the service.
    Repeated(fn(&State, &Service) -> Vec<Problem>),
    /// Looks at many services at once, because they share the work. Only `status` uses such a rule.
    Shared(fn(&State, &[&Service]) -> Vec<Problem>),
    /// Looks at a service in a change, because the command or both states matter.
    Changed(fn(&Change, &Service) -> Vec<Problem>),
    /// Looks at a whole command.
    Request(fn(&Change) -> Vec<Problem>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    Ignore,
    Warn,
    /// Warns, and a client at a terminal also asks before the change.
    Ask,
    Refuse,
}

/// The finding that `status` and `doctor` report while a problem lasts.
#[derive(Clone, Copy)]
enum Status {
    Silent,
    Warning(Code),
    Fault(Code),
}

impl Change {
    /// Returns the warnings for the command's answer, or for its plan.
    pub fn warnings(&self) -> Vec<String> {
        let is_warning = |kind: &Kind| matches!(kind.person, Reaction::Warn | Reaction::Ask);
        let all = run_rules(self, &present(self.named_services()), &is_warning, Repeats::Included);
        without_repeats(all).iter().map(Problem::to_warning).collect()
    }

    /// Returns the problems about which a client asks before it sends the command.
    pub fn questions(&self) -> Vec<Problem> {
        without_repeats(of_change(self, &present(self.named_services()), |kind| kind.person == Reaction::Ask))
    }
}

/// Returns the findings about these services.
pub(crate) fn findings(state: &State, services: &[&Service]) -> Vec<Finding> {
    let mut all = Vec::new();
    for kind in KINDS {
        let (code, is_fault) = match kind.status {
            Status::Silent => continue,
            Status::Warning(code) => (code, false),
            Status::Fault(code) => (code, true),
        };
        let problems = match kind.rule {
            Rule::Lasting(rule) | Rule::Repeated(rule) => {
                services.iter().flat_map(|service| rule(state, service)).collect()
            }
            Rule::Shared(rule) => rule(state, services),
            Rule::Changed(_) | Rule::Request(_) => Vec::new(),
        };
        for Problem { service, text: problem, remedy: advice, nodes, .. } in problems {
            let service = service.and_then(|id| state.service(id));
            let object = service.map(|service| format!("service {}", service.spec.name)).unwrap_or_default();
            all.push(Finding { code, check: Check::Services, object, is_fault, nodes, problem, advice });
        }
    }
    all
}

/// Returns the new problems of the selected kinds: those of the command, and those of these services.
pub(crate) fn of_change(change: &Change, services: &[&Service], selects: fn(&Kind) -> bool) -> Vec<Problem> {
    run_rules(change, services, &selects, Repeats::LeftOut)
}

/// Like [`of_change`], for all services of a commit's stack.
pub(crate) fn of_commit(change: &Change, selects: fn(&Kind) -> bool) -> Vec<Problem> {
    of_change(change, &present(change.named_services()), selects)
}

/// Leaves out the problems that repeat an earlier one. Only the first kind reports each risk at a path of a service.
pub(crate) fn without_repeats(mut problems: Vec<Problem>) -> Vec<Problem> {
    let (mut first_kinds, mut said) = (BTreeMap::new(), BTreeSet::new());
    problems.retain(|problem| {
        let place = problem.consent.as_ref().map(|consent| (problem.service, consent.path.clone(), consent.risk));
        let first_kind = place.map_or(problem.kind, |place| *first_kinds.entry(place).or_insert(problem.kind));
        first_kind == problem.kind && said.insert((problem.kind, problem.text.clone()))
    });
    problems
}

/// Decides about the problems of a [`Rule::Repeated`] that the service had before the change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeats {
    Included,
    LeftOut,
}

fn run_rules(
    change: &Change,
    services: &[&Service],
    selects: &dyn Fn(&Kind) -> bool,
    repeats: Repeats,
) -> Vec<Problem> {
    let kinds: Vec<(usize, &Kind)> = KINDS.iter().enumerate().filter(|(_, kind)| selects(kind)).collect();
    let is_request = |kind: &Kind| matches!(kind.rule, Rule::Request(_));
    let mut all = Vec::new();
    let mut add = |kind: usize, found: Vec<Problem>| all.extend(found.into_iter().map(|new| Problem { kind, ..new }));
    // Neighbouring rules for services run service by service, so that the messages about one service stay together.
    for rows in kinds.chunk_by(|(_, one), (_, next)| !is_request(one) && !is_request(next)) {
        if let (number, Kind { rule: Rule::Request(rule), .. }) = rows[0] {
            add(number, rule(change));
            continue;
        }
        for service in services {
            rows.iter().for_each(|(number, kind)| add(*number, run_rule(change, service, kind.rule, repeats)));
        }
    }
    all
}

fn run_rule(change: &Change, service: &Service, rule: Rule, repeats: Repeats) -> Vec<Problem> {
    let is_unchanged = || change.old_version(service).is_some_and(|old| old.spec == service.spec);
    match rule {
        Rule::Changed(rule) => rule(change, service),
        Rule::Repeated(_) if is_unchanged() => Vec::new(),
        Rule::Repeated(rule) if repeats == Repeats::Included => rule(&change.after, service),
        Rule::Lasting(rule) | Rule::Repeated(rule) => new_problems(&change.before, &change.after, service, &rule),
        Rule::Shared(_) | Rule::Request(_) => Vec::new(),
    }
}

/// Returns the problems that a service has after a change, less those that it had before.
fn new_problems(
    before: &State,
    after: &State,
    service: &Service,
    rule: &dyn Fn(&State, &Service) -> Vec<Problem>,
) -> Vec<Problem> {
    let mut all = rule(after, service);
    if let Some(old) = before.service(service.id).filter(|_| !all.is_empty()) {
        let known = rule(before, old);
        all.retain(|new| known.iter().all(|old| (&old.consent, &old.subject) != (&new.consent, &new.subject)));
    }
    all
}

fn present(mut services: Vec<&Service>) -> Vec<&Service> {
    services.retain(|service| !service.removing);
    services
}

impl Problem {
    /// Creates a problem whose text names its own object.
    fn new(text: String) -> Self {
        Self { text, ..Self::default() }
    }

    /// Creates a problem whose text follows the name of a service.
    fn of_service(service: &Service, text: &str) -> Self {
        Self { service: Some(service.id), ..Self::new(format!("service {}: {text}", service.spec.name)) }
    }

    /// Like [`Self::of_service`], for a text of which the service is the subject.
    fn of_subject(service: &Service, predicate: &str) -> Self {
        Self { service: Some(service.id), ..Self::new(format!("service {} {predicate}", service.spec.name)) }
    }

    fn of_obstacle(service: &Service, obstacle: Obstacle) -> Self {
        Self::of_service(service, &obstacle.problem).with_remedy(obstacle.remedy).with_consent(obstacle.consent)
    }

    fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    fn with_consent(self, consent: Consent) -> Self {
        Self { consent: Some(consent), ..self }
    }

    fn with_subject(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Puts the remedy on the line of the text.
    fn on_one_line(self) -> Self {
        Self { text: format!("{}; {}", self.text, self.remedy), remedy: String::new(), ..self }
    }

    pub fn path(&self) -> Option<&str> {
        self.consent.as_ref().map(|consent| consent.path.as_str())
    }

    /// Returns the text that follows "warning: ".
    pub fn to_warning(&self) -> String {
        if self.remedy.is_empty() { self.text.clone() } else { format!("{}\n         {}", self.text, self.remedy) }
    }
}

/// Returns the command that accepts the data at a path of a service as it is.
fn accept_command(service: &Service, path: &str) -> String {
    format!("rswarm service update --accept-data {} {}", rswarm_types::shell::word(path), service.spec.name)
}
