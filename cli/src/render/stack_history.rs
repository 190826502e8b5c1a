//! The output of `stack history`, newest first.

use rswarm_client::history::{action, entries, result, summary};
use rswarm_types::TimestampMs;
use rswarm_types::history::Deploy;

use super::stack_diff::words;
use crate::human::{ago, ellipsis, listed_second};
use crate::json::Object;
use crate::listing::Listing;
use crate::visible::visible;

/// Maximum length of the changes in a table, in characters.
const CHANGES_LENGTH: usize = 80;

pub fn listing(deploys: &[Deploy], is_whole: bool, now: TimestampMs) -> Listing {
    let record = |deploy: &Deploy| {
        let images: Vec<String> =
            deploy.specs().map(|spec| format!("{}={}", spec.name, spec.task.container.image)).collect();
        let changes = summary(deploy);
        Object::new()
            .with("Number", deploy.number.to_string())
            .with("CreatedSince", ago(deploy.at, now))
            .with("CreatedAt", listed_second(deploy.at))
            .with("Author", deploy.author.as_str())
            .with("Action", action(deploy))
            .with("Commit", deploy.commit.as_str())
            .with("Result", result(deploy))
            .with("Reason", deploy.reason.as_str())
            .with("Changes", if is_whole { changes } else { ellipsis(&changes, CHANGES_LENGTH) })
            .with("Images", images.join(","))
    };
    Listing {
        headers: &[
            ("Number", "DEPLOY"),
            ("CreatedSince", "CREATED"),
            ("CreatedAt", "CREATED AT"),
            ("Author", "AUTHOR"),
            ("Action", "ACTION"),
            ("Commit", "COMMIT"),
            ("Result", "RESULT"),
            ("Reason", "REASON"),
            ("Changes", "CHANGES"),
            ("Images", "IMAGES"),
        ],
        table: "{{.Number}}\t{{.CreatedSince}}\t{{.Author}}\t{{.Action}}\t{{.Result}}\t{{.Changes}}",
        quiet: "Number",
        records: deploys.iter().rev().map(record).collect(),
    }
}

/// Describes each entry with all its changes.
pub fn details(deploys: &[Deploy]) -> String {
    let of_deploy = |deploy: &Deploy| {
        let mut title = format!("{}: {}, {}", deploy.number, action(deploy), listed_second(deploy.at));
        for (before, text) in
            [(", by ", deploy.author.as_str()), (", ", result(deploy)), (": ", deploy.reason.as_str())]
        {
            if !text.is_empty() {
                title = format!("{title}{before}{text}");
            }
        }
        format!("{}\n{}", visible(&title), words(&entries(deploy)))
    };
    deploys.iter().rev().map(of_deploy).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use rswarm_types::access::audit::FieldChange;
    use rswarm_types::history::{DeployState, FATE_FIELD, Origin};

    use super::*;
    use crate::listing::ListArgs;

    #[test]
    fn the_newest_entry_comes_first_and_a_reason_stays_text() {
        let removed = FieldChange {
            object: "shop_db".into(),
            field: FATE_FIELD.into(),
            before: String::new(),
            after: "removed".into(),
        };
        let entry =
            |number| Deploy { stack: "shop".into(), number, changes: vec![removed.clone()], ..Deploy::default() };
        let deploys = [
            Deploy { author: "ann".into(), state: DeployState::RolledBack, reason: "a\x1b[2J".into(), ..entry(2) },
            Deploy { origin: Origin::Rollback, restores: 1, ..entry(3) },
        ];
        let args = ListArgs { format: Some("{{.Number}}|{{.Action}}|{{.Result}}|{{.Changes}}".into()), quiet: false };
        let rows = listing(&deploys, false, TimestampMs(0)).show(&args).unwrap();
        assert_eq!(rows, "3|rollback to 1||-db\n2|deploy|rolled back|-db\n");
        let text = details(&deploys);
        assert!(text.starts_with("3: rollback to 1, 1970-01-01"), "{text}");
        assert!(text.ends_with(", by ann, rolled back: a\\x1b[2J\n- service shop_db\n"), "{text}");
    }
}
