//! `edge ls` and `edge rule ls`.

use std::collections::BTreeMap;

use rswarm_api::pb::{self, domain_view::State};
use rswarm_types::TimestampMs;
use rswarm_types::sort::SortExt;

use crate::human::{ago, duration, listed_second};
use crate::json::Object;
use crate::listing::Listing;

/// Returns the domains, sorted by name.
pub fn domains(mut all: Vec<pb::DomainView>, now: TimestampMs) -> Listing {
    all.order_by_key(|view| (view.name.trim_start_matches("http://").to_owned(), view.name.len()));
    let record = |view: &pb::DomainView| {
        let state = match view.state() {
            State::Serving => "Serving",
            State::Pending => "Pending",
            State::Failed => "Failed",
            State::Refused => "Refused",
        };
        let exact = |at: u64| if at == 0 { String::new() } else { listed_second(TimestampMs(at)) };
        let details: Vec<&str> = [&view.detail].into_iter().chain(&view.notes).map(String::as_str).collect();
        Object::new()
            .with("Domain", &view.name)
            .with("Service", &view.service)
            .with("State", state)
            .with("Certificate", &view.certificate)
            .with("Expires", relative(view.expires_at, now))
            .with("ExpiresAt", exact(view.expires_at))
            .with("NextAttempt", relative(view.next_attempt_at, now))
            .with("NextAttemptAt", exact(view.next_attempt_at))
            .with("Detail", details.join("; ").trim_start_matches("; "))
    };
    Listing {
        headers: &[
            ("Domain", "DOMAIN"),
            ("Service", "SERVICE"),
            ("State", "STATE"),
            ("Certificate", "CERTIFICATE"),
            ("Expires", "EXPIRES"),
            ("ExpiresAt", "EXPIRES AT"),
            ("NextAttempt", "NEXT ATTEMPT"),
            ("NextAttemptAt", "NEXT ATTEMPT AT"),
            ("Detail", "DETAIL"),
        ],
        table: "{{.Domain}}\t{{.Service}}\t{{.State}}\t{{.Certificate}}\t{{.Expires}}\t{{.NextAttempt}}\t{{.Detail}}",
        quiet: "Domain",
        records: all.iter().map(record).collect(),
    }
}

pub fn rules(all: &BTreeMap<String, String>) -> Listing {
    Listing {
        headers: &[("Name", "NAME"), ("Options", "OPTIONS")],
        table: "{{.Name}}\t{{.Options}}",
        quiet: "Name",
        records: all.iter().map(|(name, options)| Object::new().with("Name", name).with("Options", options)).collect(),
    }
}

/// Formats a time in the future or in the past: `in 3 weeks`. Empty for 0.
pub fn relative(at_ms: u64, now: TimestampMs) -> String {
    match TimestampMs(at_ms) {
        TimestampMs(0) => String::new(),
        at if at < now => ago(at, now),
        at => format!("in {}", duration(at.since(now)).to_lowercase()),
    }
}
