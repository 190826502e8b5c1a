//! Writes the entries of the audit log to the daemon's log as JSON, where they can stay longer than in the state.

use rswarm_types::access::audit::{AuditEntry, FieldChange};
use serde_json::{Value, json};

pub fn write(entry: &AuditEntry) {
    tracing::info!(entry = %as_json(entry), "audit");
}

fn as_json(entry: &AuditEntry) -> Value {
    let AuditEntry { index, at, author, subject, note, is_change, changes, count } = entry;
    let time = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
    let time = time.map(|time| time.to_string());
    let change = |change: &FieldChange| {
        let FieldChange { object, field, before, after } = change;
        json!({ "object": object, "field": field, "before": before, "after": after })
    };
    let changes: Vec<Value> = changes.iter().map(change).collect();
    let (kind, token) = (author.kind.to_string(), author.token.map(|id| id.to_string()));
    json!({
        "index": index, "time": time,
        "kind": kind, "caller": author.name, "subject": subject, "token": token,
        "address": author.address, "client": author.client,
        "action": note.action, "object": note.object, "stack": note.stack, "refusal": note.refusal,
        "is_change": is_change, "changes": changes, "count": count,
    })
}

#[cfg(test)]
mod tests {
    use rswarm_types::TimestampMs;
    use rswarm_types::access::audit::{Author, Note};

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
        let line = as_json(&entry).to_string();
        assert_eq!(line.lines().count(), 1);
        let read: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(read["time"], "2023-11-14T22:13:20Z");
        assert_eq!(read["caller"], "root");
        assert_eq!(read["refusal"], refusal);
        assert_eq!(read["changes"][0]["after"], "web:2");
    }
}
