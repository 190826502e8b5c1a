//! Writes the entries of the audit log to the daemon's log as JSON, where they can stay longer than in the state.

use rswarm_types::access::audit::{AuditEntry, FieldChange, Work};
use serde::Serialize;

pub fn write(entry: &AuditEntry) {
    tracing::info!(entry = %as_json(entry), "audit");
}

#[derive(Serialize)]
struct Line<'a> {
    action: &'a str,
    address: &'a str,
    caller: &'a str,
    changes: Vec<Change<'a>>,
    client: &'a str,
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<&'a str>,
    index: u64,
    is_change: bool,
    kind: String,
    object: &'a str,
    refusal: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<&'a str>,
    stack: &'a str,
    subject: &'a str,
    time: Option<String>,
    token: Option<String>,
}

#[derive(Serialize)]
struct Change<'a> {
    after: &'a str,
    before: &'a str,
    field: &'a str,
    object: &'a str,
}

fn as_json(entry: &AuditEntry) -> String {
    let AuditEntry { index, at, author, subject, note, is_change, changes, count, work } = entry;
    let time = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
    let changes =
        changes.iter().map(|FieldChange { object, field, before, after }| Change { after, before, field, object });
    let line = Line {
        action: &note.action,
        address: &author.address,
        caller: &author.name,
        changes: changes.collect(),
        client: &author.client,
        count: *count,
        failure: work.as_ref().map(|work| work.failure.as_str()),
        index: *index,
        is_change: *is_change,
        kind: author.kind.to_string(),
        object: &note.object,
        refusal: &note.refusal,
        result: work.as_ref().map(Work::result),
        stack: &note.stack,
        subject,
        time: time.map(|time| time.to_string()),
        token: author.token.map(|id| id.to_string()),
    };
    serde_json::to_string(&line).expect("texts and numbers are valid JSON")
}

#[cfg(test)]
mod tests {
    use rswarm_types::TimestampMs;
    use rswarm_types::access::audit::{Author, Note};
    use serde_json::Value;

    use super::*;

    #[test]
    fn an_entry_is_one_line_of_json() {
        let refusal = "not \"allowed\"\n       ask an admin";
        let entry = AuditEntry {
            at: TimestampMs(1_700_000_000_000),
            author: Author { name: "root".into(), ..Author::default() },
            note: Note { refusal: refusal.into(), ..Note::default() },
            changes: vec![FieldChange { after: "web:2".into(), ..FieldChange::default() }],
            ..AuditEntry::default()
        };
        let line = as_json(&entry);
        assert_eq!(line.lines().count(), 1);
        let read: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(read["time"], "2023-11-14T22:13:20Z");
        assert_eq!(read["caller"], "root");
        assert_eq!(read["refusal"], refusal);
        assert_eq!(read["changes"][0]["after"], "web:2");
    }
}
