//! The rule of a service that scales automatically, and the reason for its number of tasks.

use rswarm_api::pb;
use rswarm_client::human::capital;
use rswarm_types::service::Service;
use serde::Serialize;

use super::why::{Help, helps};
use crate::calls::Answer;
use crate::view::{Later, count};

/// Changes that the charts mark.
const MARKS_MAX: usize = 3;

#[derive(Debug, Serialize)]
pub struct Scaling {
    pub range: String,
    /// The value of `--autoscale`.
    pub rule: String,
    pub verdict: Later<Verdict>,
    marks: Vec<Mark>,
}

#[derive(Debug, Serialize)]
pub struct Verdict {
    pub summary: String,
    /// The measured values and the latest changes.
    details: Vec<String>,
    helps: Vec<Help>,
}

#[derive(Debug, Serialize)]
struct Mark {
    at: u64,
    label: String,
}

pub fn view(service: &Service, answer: &Answer<pb::ExplanationList>) -> Option<Scaling> {
    let (rule, _) = service.spec.autoscaled()?;
    let verdict = answer.get().and_then(|list| list.scaling.first()).map(|one| Verdict {
        summary: format!("{} {}", one.task, one.summary),
        details: one.details.iter().map(|detail| capital(detail)).collect(),
        helps: one.advice.iter().flat_map(|advice| helps(advice)).collect(),
    });
    let latest = service.scalings.iter().skip(service.scalings.len().saturating_sub(MARKS_MAX));
    Some(Scaling {
        range: format!("{} to {}", rule.min, count(rule.max.into(), "task")),
        rule: rule.to_string(),
        verdict: Later { value: verdict, error: answer.error.clone() },
        marks: latest.map(|change| Mark { at: change.at.0, label: format!("scaling to {}", change.to) }).collect(),
    })
}
