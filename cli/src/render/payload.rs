//! `secret ls`, `config ls`, and `inspect --pretty` of both.

use std::fmt::Write;

use rswarm_types::TimestampMs;
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::sort::SortExt;

use crate::filter::Filters;
use crate::human::{ago, pretty_time};
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;
use crate::visible::{visible, visible_lines};

/// Keys of `--filter`.
pub const FILTERS: [&str; 3] = ["id", "label", "name"];

/// Returns the secrets or configs that pass the filters, sorted by name.
pub fn listing(kind: PayloadKind, mut all: Vec<Payload>, filters: &Filters, now: TimestampMs) -> Listing {
    all.retain(|payload| {
        filters.prefix("name", &payload.spec.name)
            && filters.prefix("id", &payload.id.to_string())
            && filters.labels("label", &payload.spec.labels)
    });
    all.order_by(|a, b| a.spec.name.cmp(&b.spec.name));
    let record = |payload: &Payload| {
        Object::new()
            .with("ID", payload.id.to_string())
            .with("Name", &payload.spec.name)
            // Always empty: in Docker, this is the plugin that stores a secret, and rswarm has no such plugins.
            .with("Driver", "")
            .with("Version", payload.latest())
            .with("CreatedAt", ago(payload.meta.created_at, now))
            .with("UpdatedAt", ago(payload.meta.updated_at, now))
            .with("Labels", labels_text(&payload.spec.labels))
            .with(LABELS, &payload.spec.labels)
    };
    Listing {
        headers: &[
            ("ID", "ID"),
            ("Name", "NAME"),
            ("Driver", "DRIVER"),
            ("Version", "VERSION"),
            ("CreatedAt", "CREATED"),
            ("UpdatedAt", "UPDATED"),
            ("Labels", "LABELS"),
        ],
        table: match kind {
            PayloadKind::Secret => "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
            PayloadKind::Config => "{{.ID}}\t{{.Name}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
        },
        quiet: "ID",
        records: all.iter().map(record).collect(),
    }
}

/// Formats a secret or config for people. A config includes its content.
pub fn text(payload: &Payload) -> String {
    let mut out = String::new();
    let mut line = |name: &str, value: &str| {
        // Writing to a String cannot fail.
        let _ = writeln!(out, "{}", visible(format!("{name:<24}{value}").trim_end()));
    };
    line("ID:", &payload.id.to_string());
    line("Name:", &payload.spec.name);
    if !payload.spec.labels.is_empty() {
        line("Labels:", "");
        payload.spec.labels.iter().for_each(|(key, value)| line(&format!(" - {key}={value}"), ""));
    }
    line("Version:", &payload.latest().to_string());
    let last = payload.versions.last().map(|version| &version.content);
    if last.is_some_and(|content| content.is_template) {
        line("Template Driver:", "golang");
    }
    line("Created at:", &pretty_time(payload.meta.created_at));
    line("Updated at:", &pretty_time(payload.meta.updated_at));
    if payload.spec.kind == PayloadKind::Config {
        line("Data:", "");
        let text = last.map(|content| String::from_utf8_lossy(&content.bytes).into_owned()).unwrap_or_default();
        // Keep tabs, which are common in configuration files. They cannot move any columns, because nothing follows the
        // content.
        let lines = text.trim_end_matches('\n').split('\t').map(visible_lines);
        out.push_str(&lines.collect::<Vec<_>>().join("\t"));
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use rswarm_types::PayloadId;
    use rswarm_types::payload::{Content, PayloadSpec, Version};

    use super::*;
    use crate::docker_json;
    use crate::listing::ListArgs;

    fn payload(kind: PayloadKind, name: &str) -> Payload {
        let content = Content { bytes: b"hello\n".as_slice().into(), is_template: false };
        let labels = [("stage".to_owned(), "test".to_owned())].into();
        Payload {
            id: PayloadId(1),
            meta: Default::default(),
            spec: PayloadSpec { kind, name: name.into(), labels },
            versions: vec![Version { number: 2, content, made_at: TimestampMs(0) }],
            replaced_deploy: String::new(),
            updated_by_hand: None,
        }
    }

    #[test]
    fn columns_are_dockers_and_labels_can_be_asked_for() {
        let all = || vec![payload(PayloadKind::Config, "b"), payload(PayloadKind::Config, "a")];
        let show = |filter: &[&str], format: Option<&str>| {
            let filter: Vec<String> = filter.iter().map(|f| (*f).to_owned()).collect();
            let filters = Filters::parse(&filter, &FILTERS).unwrap();
            let args = ListArgs { format: format.map(str::to_owned), quiet: false };
            listing(PayloadKind::Config, all(), &filters, TimestampMs(5_000)).show(&args).unwrap()
        };
        let table = show(&["name=a"], None);
        let words: Vec<&str> = table.split_whitespace().take(7).collect();
        assert_eq!(words[..4], ["ID", "NAME", "CREATED", "UPDATED"]);
        assert_eq!(words[5], "a");
        assert_eq!(show(&["label=stage=test"], Some("{{.Name}}:{{.Label \"stage\"}}")), "a:test\nb:test\n");
        assert_eq!(show(&["label=other"], Some("{{.Name}}")), "");
    }

    #[test]
    fn a_config_is_shown_with_its_content() {
        let config = payload(PayloadKind::Config, "a");
        assert!(text(&config).ends_with("Data:\nhello\n"), "{}", text(&config));
        let json = docker_json::payload(&config).compact();
        assert!(json.contains(r#""Spec":{"Name":"a","Labels":{"stage":"test"},"Data":"aGVsbG8K"}"#), "{json}");
        let secret = payload(PayloadKind::Secret, "a");
        assert!(!text(&secret).contains("hello") && !docker_json::payload(&secret).compact().contains("Data"));
    }
}
