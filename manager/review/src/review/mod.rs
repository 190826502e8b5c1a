//! Lists the consequences of a change. Deploys, commits, rollbacks, updates and all their plans pass here, and the table
//! in `admit/concern.rs` says what becomes of each. `admit` has already refused what nobody may do. Pure.

mod commit;
mod deployers;
mod no_effect;
mod ports;
mod protection;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rswarm_api::pb;
use rswarm_store::{State, rules};
use rswarm_types::command::StackChange;
use rswarm_types::history::StackRollback;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::Starting;
use rswarm_types::{ServiceId, TokenId};

use crate::admit::concern::{Asker, Code, Reaction};
use crate::admit::project;
use crate::troubles::{data, left};
pub use commit::check_commit;

/// The request behind a change.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// A deploy as its client has sent it, with that client's token.
    Deploy(&'a StackChange, Option<TokenId>),
    Rollback(&'a StackRollback),
    Service(ServiceId),
}

/// One consequence of a change.
struct Concern {
    code: Code,
    /// The object, the problem and its remedy.
    text: String,
    /// The service and the path for which `--accept-data` answers a question.
    place: Option<(ServiceId, String)>,
}

pub struct Review {
    asker: Asker,
    concerns: Vec<Concern>,
}

impl Review {
    /// Reviews a change for the reader of its answer or its plan.
    pub fn of(before: &State, after: &State, subject: Subject<'_>) -> Self {
        Self::for_asker(Asker::Person, before, after, subject)
    }

    pub fn warnings(&self) -> Vec<String> {
        self.with(Reaction::Warn).map(|concern| concern.text.clone()).collect()
    }

    pub fn questions(&self, service: ServiceId) -> Vec<pb::LeftData> {
        let question = |concern: &Concern| {
            let (_, path) = concern.place.as_ref().filter(|(id, _)| *id == service)?;
            Some(pb::LeftData { path: path.clone(), text: concern.text.clone() })
        };
        self.with(Reaction::Ask).filter_map(question).collect()
    }

    fn with(&self, reaction: Reaction) -> impl Iterator<Item = &Concern> {
        self.concerns.iter().filter(move |concern| concern.code.reaction(self.asker) == reaction)
    }

    fn for_asker(asker: Asker, before: &State, after: &State, subject: Subject<'_>) -> Self {
        let mut review = Self { asker, concerns: Vec::new() };
        review.add_request(before, after, subject);
        let (stack, services) = match subject {
            Subject::Deploy(StackChange { name, .. }, _) | Subject::Rollback(StackRollback { name, .. }) => {
                review.add(Code::EndedProtection, protection::ended(before, after, name));
                review.add(Code::Undone, crate::troubles::follow::undone_variables(after, name));

                (Some(name.as_str()), after.services_labelled_with_stack(name).collect())
            }
            Subject::Service(id) => {
                (after.service(id).and_then(|own| rules::stack_of_service(own)), Vec::from_iter(after.service(id)))
            }
        };
        review.add(Code::Roles, deployers::lock_warnings(before, after, stack));
        review.add(Code::Data, data::warnings(before, after, services.iter().map(|service| service.id)));
        for service in services.into_iter().filter(|service| !service.removing) {
            review.add(Code::Ports, ports::warnings(before, after, service));
            if Code::OtherData.reaction(asker) != Reaction::Ignore {
                review.add(Code::OtherData, commit::passable_obstacles(before, after, service));
            }
            if data::may_leave_data(before, service) {
                review.add_left_databases(before, after, service);
            }
        }
        review
    }

    /// Adds the concerns that the two states do not show.
    fn add_request(&mut self, before: &State, after: &State, subject: Subject<'_>) {
        match subject {
            Subject::Deploy(change, token) => {
                self.add(Code::NoEffect, no_effect::unchanged(before, after, change));
                self.add(Code::Undone, replaced_by_commit(before, change, token));
                self.add(Code::Roles, deployers::capability_warning(before, after, &change.name));
                self.add(Code::Project, project::warnings(before, after, change));
                if change.starting == Starting::Keep {
                    let members = after.members(&change.name).into_iter();
                    self.add(Code::NoEffect, members.filter_map(|own| no_effect::stays_stopped(own)));
                }
            }
            Subject::Rollback(rollback) => {
                self.add(Code::Undone, skipped_deploy(before, &rollback.name).filter(|_| rollback.to == 0));
            }
            Subject::Service(id) => {
                self.add(Code::NoEffect, after.service(id).and_then(|own| no_effect::stays_stopped(own)));
                self.add(Code::Undone, after.service(id).and_then(|own| undone_by_commit(after, own)));
            }
        }
    }

    fn add_left_databases(&mut self, before: &State, after: &State, service: &Service) {
        for left in left::left_data(before, after, service).into_iter().filter(|left| left.is_database) {
            self.concerns.push(Concern {
                code: Code::LeftDatabase,
                text: left.text,
                place: Some((service.id, left.path)),
            });
        }
    }

    fn add(&mut self, code: Code, texts: impl IntoIterator<Item = String>) {
        self.concerns.extend(texts.into_iter().map(|text| Concern { code, text, place: None }));
    }
}

fn replaced_by_commit(state: &State, change: &StackChange, token: Option<TokenId>) -> Option<String> {
    let (name, is_only_run) = (&change.name, change.services.iter().all(|new| new.spec.is_one_off()));
    let url = &state.follow(name).filter(|follow| !follow.is_deployed_with(token) && !is_only_run)?.spec.url;
    Some(format!(
        "stack {name} follows {url}, whose next commit replaces this deploy; to end that: rswarm stack unfollow {name}"
    ))
}

fn undone_by_commit(state: &State, service: &Service) -> Option<String> {
    let follow = state.follow(rules::stack_of_service(service)?)?;
    let is_undone = follow.pause.is_empty() && !service.spec.is_one_off();
    is_undone.then(|| format!("the next commit to {} undoes changes by hand", follow.spec.url))
}

/// Returns a warning if a rollback without `--to` goes back two versions, because an image has changed since the last
/// deploy.
pub fn skipped_deploy(state: &State, stack: &str) -> Option<String> {
    let latest = state.deploys_of(stack).pop()?;
    let has_later_image = |spec: &&Arc<ServiceSpec>| {
        let Some(image) = state.service_named(&spec.name).map(|own| &own.spec.task.container.image) else {
            return false;
        };
        let target = state.rollback_target(stack, 0).ok().and_then(|target| target.spec(&spec.name));
        *image != spec.task.container.image && target.is_none_or(|old| old.task.container.image != *image)
    };
    let (service, number) = (&latest.specs().find(has_later_image)?.name, latest.number);
    Some(format!(
        "service {service} got another image after deploy {number}, and this rollback undoes both; \
         to return to that deploy: rswarm stack rollback --to {number} {stack}"
    ))
}
