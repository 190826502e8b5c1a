//! The output of `audit`.

use rswarm_api::{Wire, pb};
use rswarm_types::access::audit::Work;
use rswarm_types::{TimestampMs, TokenId};

use crate::errors::Result;
use crate::human::{ellipsis, rfc3339};
use crate::json::{Object, list};
use crate::listing::{ListArgs, Listing};

/// Maximum length of the details in a table, in characters.
const DETAILS_LENGTH: usize = 100;
/// Number of earlier rows with whose columns new rows are aligned.
const ALIGNED_ROWS: usize = 100;

/// Formats the parts of a log as they arrive.
pub struct Printer<'a> {
    format: &'a ListArgs,
    is_whole: bool,
    /// The latest rows; `None` before the header.
    shown: Option<Vec<Object>>,
}

impl<'a> Printer<'a> {
    pub fn new(format: &'a ListArgs, no_trunc: bool) -> Self {
        Self { format, is_whole: no_trunc || !format.is_table(), shown: None }
    }

    /// Returns the text for the next entries. Only the first text has a header.
    ///
    /// # Errors
    /// Returns an error if the template is invalid.
    pub fn text(&mut self, entries: &[pb::AuditEntry]) -> Result<String> {
        let printed = match &self.shown {
            Some(shown) => listing(shown.clone()).show(self.format)?.lines().count(),
            None => 0,
        };
        let mut rows = self.shown.take().unwrap_or_default();
        rows.extend(entries.iter().map(|entry| record(entry, self.is_whole)));
        let kept = if self.format.is_table() { rows.len().min(ALIGNED_ROWS) } else { 0 };
        self.shown = Some(rows[rows.len() - kept..].to_vec());
        Ok(listing(rows).show(self.format)?.split_inclusive('\n').skip(printed).collect())
    }
}

fn listing(records: Vec<Object>) -> Listing {
    Listing {
        headers: &[
            ("ID", "ID"),
            ("Time", "TIME"),
            ("Caller", "CALLER"),
            ("Kind", "KIND"),
            ("Subject", "SUBJECT"),
            ("TokenID", "TOKEN ID"),
            ("Address", "FROM"),
            ("Client", "CLIENT"),
            ("Action", "ACTION"),
            ("Object", "OBJECT"),
            ("Stack", "STACK"),
            ("Result", "RESULT"),
            ("Refusal", "REFUSAL"),
            ("Count", "COUNT"),
            ("Changes", "CHANGES"),
            ("Details", "DETAILS"),
        ],
        // The kind tells a user from a token or a Unix user with the same name.
        table: "{{.Time}}\t{{.Caller}}\t{{.Kind}}\t{{.Address}}\t{{.Action}}\t{{.Object}}\t{{.Details}}",
        quiet: "ID",
        records,
    }
}

fn record(entry: &pb::AuditEntry, is_whole: bool) -> Object {
    let author = entry.author.clone().unwrap_or_default();
    let token = author.token.and_then(|id| TokenId::from_pb(id).ok());
    let change = |change: &pb::AuditChange| {
        let pb::AuditChange { object, field, before, after } = change;
        Object::new().with("Object", object).with("Field", field).with("Before", before).with("After", after)
    };
    Object::new()
        .with("ID", entry.index)
        .with("Time", rfc3339(TimestampMs(entry.at / 1_000 * 1_000)))
        .with("Caller", author.name)
        .with("Kind", author.kind)
        .with("Subject", &entry.subject)
        .with("TokenID", token.map(|id| id.to_string()).unwrap_or_default())
        .with("Address", author.address)
        .with("Client", author.client)
        .with("Action", &entry.action)
        .with("Object", &entry.object)
        .with("Stack", &entry.stack)
        .with(
            "Result",
            if entry.refusal.is_empty() { work(entry).as_ref().map_or("ok", Work::result) } else { "refused" },
        )
        .with("Refusal", &entry.refusal)
        .with("Count", entry.count)
        .with("Changes", list(&entry.changes, change))
        .with("Details", if is_whole { details(entry) } else { ellipsis(&details(entry), DETAILS_LENGTH) })
}

fn work(entry: &pb::AuditEntry) -> Option<Work> {
    Work::from_pb(entry.work.clone()?).ok()
}

fn details(entry: &pb::AuditEntry) -> String {
    let count = (entry.count > 1).then(|| format!("{} times", entry.count));
    let in_one_line = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    let result = match work(entry) {
        None => (!entry.refusal.is_empty()).then(|| format!("refused: {}", in_one_line(&entry.refusal))),
        Some(Work { ended: None, .. }) => Some("began".into()),
        Some(Work { failure, .. }) if failure.is_empty() => Some("succeeded".into()),
        Some(Work { failure, .. }) => Some(format!("failed: {}", in_one_line(&failure))),
    };
    count.into_iter().chain(result).chain(entry.changes.iter().map(change_text)).collect::<Vec<_>>().join("; ")
}

fn change_text(pb::AuditChange { object, field, before, after }: &pb::AuditChange) -> String {
    let name = format!("{object} {field}");
    match (name.trim(), before.as_str(), after.as_str()) {
        (name, "", "") => name.to_owned(),
        (name, "", after) => format!("{name}: {after}"),
        (name, before, "") => format!("{name}: {before} -> none"),
        (name, before, after) => format!("{name}: {before} -> {after}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, name: &str) -> pb::AuditEntry {
        let author = Some(pb::Author { kind: "token".into(), name: name.into(), ..Default::default() });
        pb::AuditEntry { index, at: 61_500, author, action: "stack.deploy".into(), count: 1, ..Default::default() }
    }

    #[test]
    fn later_rows_have_no_header_and_keep_the_columns() {
        let format = ListArgs::default();
        let mut printer = Printer::new(&format, false);
        let first = printer.text(&[entry(1, "a-caller-with-a-long-name")]).unwrap();
        let later = printer.text(&[entry(2, "ci\nforged\trow")]).unwrap();
        assert!(first.starts_with("TIME") && later.starts_with("1970-01-01T00:01:01Z"), "{first}{later}");
        assert_eq!((later.lines().count(), later.find("stack.deploy")), (1, first.find("ACTION")));
        assert_eq!(printer.text(&[]).unwrap(), "");
    }

    #[test]
    fn programs_get_each_entry_once_and_whole() {
        let format = ListArgs { format: Some("{{.ID}} {{.Result}} {{.Details}}".into()), quiet: false };
        let mut printer = Printer::new(&format, false);
        assert_eq!(printer.text(&[entry(1, "ci")]).unwrap(), "1 ok \n");
        let long = "x".repeat(DETAILS_LENGTH);
        let refused = pb::AuditEntry { refusal: format!("no\n    {long}"), count: 3, ..entry(2, "ci") };
        assert_eq!(printer.text(&[refused]).unwrap(), format!("2 refused 3 times; refused: no {long}\n"));
        for (ended, failure, expected) in [
            (None, "", "3 began began\n"),
            (Some(1), "", "3 ok succeeded\n"),
            (Some(1), "no disk", "3 failed failed: no disk\n"),
        ] {
            let work = Some(pb::AuditWork { ended, failure: failure.into(), ..Default::default() });
            assert_eq!(printer.text(&[pb::AuditEntry { work, ..entry(3, "ci") }]).unwrap(), expected);
        }
    }

    #[test]
    fn a_change_shows_the_values_that_it_has() {
        for (parts, expected) in [
            (["", "Replicas", "2", "3"], "Replicas: 2 -> 3"),
            (["shop_web", "Variable KEY", "", ""], "shop_web Variable KEY"),
            (["", "Image", "", "web:1"], "Image: web:1"),
            (["", "Role", "viewer", ""], "Role: viewer -> none"),
        ] {
            let [object, field, before, after] = parts.map(String::from);
            assert_eq!(change_text(&pb::AuditChange { object, field, before, after }), expected);
        }
    }
}
