//! The bytes of the stored answers to requests.

use rswarm_types::Refusal;
use rswarm_types::command::{Answer, Fate, RequestRecord, StackOutcome};
use rswarm_types::validate::Violation;

use super::Canonical;

unit_enums! {
    Fate { Created = 0, Updated = 1, Removed = 2 }
}

records! {
    RequestRecord { caller, request, body_hash, at, answer }
    Violation { field, message }
}

impl Canonical for StackOutcome {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::NetworkCreated { name, id } => {
                out.push(0);
                name.write(out);
                id.write(out);
            }
            Self::ServiceCreated { name, id } => {
                out.push(1);
                name.write(out);
                id.write(out);
            }
            Self::ServiceUpdated { name, id, changed } => {
                out.push(2);
                name.write(out);
                id.write(out);
                changed.write(out);
            }
            Self::ServiceRemoved { name, id } => {
                out.push(3);
                name.write(out);
                id.write(out);
            }
            Self::NetworkRemoved { name, id } => {
                out.push(4);
                name.write(out);
                id.write(out);
            }
            Self::Payload { kind, name, id, fate } => {
                out.push(5);
                kind.write(out);
                name.write(out);
                id.write(out);
                fate.write(out);
            }
        }
    }
}

impl Canonical for Answer {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done => out.push(0),
            Self::Node(id) => {
                out.push(1);
                id.write(out);
            }
            Self::Network(id) => {
                out.push(2);
                id.write(out);
            }
            Self::Service { id, version } => {
                out.push(3);
                id.write(out);
                version.write(out);
            }
            Self::Epoch(epoch) => {
                out.push(4);
                epoch.write(out);
            }
            Self::Stack(outcomes) => {
                out.push(5);
                outcomes.write(out);
            }
            Self::Tokens(tokens) => {
                out.push(6);
                tokens.write(out);
            }
            Self::Place(networks) => {
                out.push(7);
                networks.write(out);
            }
            Self::Payload { id, latest } => {
                out.push(8);
                id.write(out);
                latest.write(out);
            }
            Self::Batch(results) => {
                out.push(9);
                results.write(out);
            }
        }
    }
}

impl Canonical for Refusal {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Invalid(violations) => {
                out.push(0);
                violations.write(out);
            }
            // `apply` never suggests a similar name, so `near` is always empty here.
            Self::NotFound { kind, name, near: _ } => {
                out.push(1);
                kind.write(out);
                name.write(out);
            }
            Self::Conflict(text) => {
                out.push(2);
                text.write(out);
            }
            Self::Stale { kind, name, at, from } => {
                out.push(3);
                kind.write(out);
                name.write(out);
                at.write(out);
                from.write(out);
            }
            Self::Denied(text) => {
                out.push(4);
                text.write(out);
            }
            Self::Exhausted(text) => {
                out.push(5);
                text.write(out);
            }
            Self::Unsupported(text) => {
                out.push(6);
                text.write(out);
            }
        }
    }
}

impl Canonical for Result<Answer, Refusal> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Ok(answer) => {
                out.push(0);
                answer.write(out);
            }
            Err(refusal) => {
                out.push(1);
                refusal.write(out);
            }
        }
    }
}
