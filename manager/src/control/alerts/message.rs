//! Writes a message in the formats of the webhooks. Pure.

use std::time::Duration;

use rswarm_types::TimestampMs;
use rswarm_types::alert::{Alert, NotifyFormat};
use rswarm_types::cluster::Cluster;
use rswarm_types::parse::format_duration;
use serde_json::{Value, json};

/// Maximum size of the list of problems in a text. With the title, it fits into Discord's 2,000 characters.
const LIST_BYTES_MAX: usize = 1_600;
/// Discord's flag against previews of links.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// The content of one request.
#[derive(Debug)]
pub struct Message<'a> {
    cluster: String,
    /// The dashboard's domain, or the short form of the id. Neither can contain markup.
    name: String,
    /// Empty = the message is a test.
    alerts: Vec<&'a Alert>,
}

impl<'a> Message<'a> {
    /// Returns the message for those of the alerts that wait for one.
    pub fn new(cluster: &Cluster, alerts: &'a [Alert]) -> Self {
        let domain = &cluster.spec.ui.domain;
        Self {
            cluster: cluster.id.to_string(),
            name: if domain.is_empty() { cluster.id.short() } else { domain.clone() },
            alerts: alerts.iter().filter(|alert| alert.is_waiting()).collect(),
        }
    }

    /// Returns the headers and the body.
    pub(super) fn request(&self, format: NotifyFormat) -> (Vec<(&'static str, String)>, String) {
        let (title, list) = (self.title(), self.list());
        // Chats show a block of code as it is. Only a backtick could end it.
        let fenced = |list: &str| format!("{title}\n```\n{}\n```", list.replace('`', "'"));
        let body = match format {
            NotifyFormat::Auto | NotifyFormat::Json => json!({
                "cluster": self.cluster,
                "title": title,
                "text": list,
                "test": self.alerts.is_empty(),
                "alerts": self.alerts.iter().copied().map(as_json).collect::<Vec<_>>(),
            }),
            NotifyFormat::Slack => {
                let list = list.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                // Other chats that take this format find mentions in plain text. A space without width prevents that.
                let text = fenced(&list.replace('@', "@\u{200b}"));
                json!({ "text": text, "unfurl_links": false, "unfurl_media": false })
            }
            NotifyFormat::Discord => {
                json!({ "content": fenced(&list), "allowed_mentions": { "parse": [] }, "flags": SUPPRESS_EMBEDS })
            }
            NotifyFormat::Ntfy => {
                let has_fault = self.begun().any(|alert| alert.is_fault);
                let tag = if self.begun().next().is_some() { "warning" } else { "white_check_mark" };
                let headers = vec![
                    ("content-type", "text/plain; charset=utf-8".to_owned()),
                    ("x-title", title.clone()),
                    ("x-priority", if has_fault { "high" } else { "default" }.to_owned()),
                    ("x-tags", tag.to_owned()),
                ];
                return (headers, list);
            }
        };
        (vec![("content-type", "application/json".to_owned())], body.to_string())
    }

    fn begun(&self) -> impl Iterator<Item = &'a Alert> {
        self.alerts.iter().copied().filter(|alert| alert.ended_at.is_none())
    }

    fn title(&self) -> String {
        let begun = self.begun().count();
        let problems = |number: usize| if number == 1 { "problem" } else { "problems" };
        let what = match (begun, self.alerts.len() - begun) {
            (0, 0) => "test".to_owned(),
            (0, ended) => format!("{ended} {} resolved", problems(ended)),
            (_, 0) => format!("{begun} new {}", problems(begun)),
            (_, ended) => format!("{begun} new {}, {ended} resolved", problems(begun)),
        };
        format!("rswarm {}: {what}", self.name)
    }

    /// Returns a line for each alert that fits. Advice takes only the room that is left.
    fn list(&self) -> String {
        if self.alerts.is_empty() {
            return "Alerts of this cluster will arrive here.".into();
        }
        let all = || self.begun().chain(self.alerts.iter().copied().filter(|alert| alert.ended_at.is_some()));
        let detailed: Vec<String> = all().map(|alert| line(alert, true)).collect();
        let detailed = detailed.join("\n");
        if detailed.len() <= LIST_BYTES_MAX {
            return detailed;
        }
        let mut list = String::new();
        for (place, alert) in all().enumerate() {
            let line = line(alert, false);
            if list.len() + line.len() > LIST_BYTES_MAX {
                list += &format!("and {} more\n", self.alerts.len() - place);
                break;
            }
            list += &line;
            list.push('\n');
        }
        list + "For details, run: rswarm status; rswarm doctor"
    }
}

fn line(alert: &Alert, has_advice: bool) -> String {
    let Alert { code, problem, advice, .. } = alert;
    let kind = if alert.is_fault { "Fault" } else { "Warning" };
    match alert.ended_at {
        Some(ended_at) => {
            let lasted = format_duration(Duration::from_secs(ended_at.since(alert.began_at).as_secs()));
            format!("Resolved {code} after {lasted}: {problem}")
        }
        None if has_advice => format!("{kind} {code}: {problem}\n  {advice}"),
        None => format!("{kind} {code}: {problem}"),
    }
}

fn as_json(alert: &Alert) -> Value {
    let time =
        |at: TimestampMs| Some(jiff::Timestamp::from_second(i64::try_from(at.0 / 1_000).ok()?).ok()?.to_string());
    json!({
        "id": alert.id(),
        "status": if alert.ended_at.is_some() { "resolved" } else { "firing" },
        "severity": if alert.is_fault { "fault" } else { "warning" },
        "code": alert.code,
        "object": alert.object,
        "nodes": alert.nodes,
        "problem": alert.problem,
        "advice": alert.advice,
        "began_at": time(alert.began_at),
        "ended_at": alert.ended_at.and_then(time),
    })
}

#[cfg(test)]
impl<'a> Message<'a> {
    pub(super) fn of(alerts: &'a [Alert]) -> Self {
        Self { cluster: "id".into(), name: "ui.test".into(), alerts: alerts.iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn down(problem: &str) -> Alert {
        Alert {
            code: "node-down".into(),
            nodes: vec!["n2".into()],
            is_fault: true,
            problem: problem.into(),
            advice: "start it".into(),
            ..Alert::default()
        }
    }

    fn body(alerts: &[Alert], format: NotifyFormat) -> Value {
        serde_json::from_str(&Message::of(alerts).request(format).1).unwrap()
    }

    #[test]
    fn json_has_the_text_and_each_alert() {
        let alerts = [Alert { ended_at: Some(TimestampMs(90_500)), ..down("n3 is down") }, down("n2 is \"down\"")];
        let sent = body(&alerts, NotifyFormat::Json);
        assert_eq!(sent["title"], "rswarm ui.test: 1 new problem, 1 resolved");
        assert_eq!(
            sent["text"],
            "Fault node-down: n2 is \"down\"\n  start it\nResolved node-down after 1m30s: n3 is down"
        );
        assert_eq!(sent["alerts"][0]["ended_at"], "1970-01-01T00:01:30Z");
        assert_eq!(sent["alerts"][1]["id"], "node-down/n2");
        assert_eq!(sent["alerts"][1]["status"], "firing");
        assert_eq!(sent["test"], false);
        assert_eq!(body(&[], NotifyFormat::Json)["test"], true);
    }

    #[test]
    fn names_stay_text_and_mention_nobody() {
        let alerts = [down("``` <!channel> <@U1> @everyone [a](https://a.test) &lt;")];
        let slack = body(&alerts, NotifyFormat::Slack)["text"].as_str().unwrap().to_owned();
        assert!(!slack.contains(['<', '>']) && !slack.contains("@everyone") && slack.contains("&amp;lt;"), "{slack}");
        let discord = body(&alerts, NotifyFormat::Discord);
        assert_eq!(discord["allowed_mentions"], json!({ "parse": [] }));
        for text in [slack.as_str(), discord["content"].as_str().unwrap()] {
            assert!(text.matches('`').count() == 6 && text.ends_with("start it\n```"), "{text}");
        }
    }

    #[test]
    fn many_problems_fit_into_the_smallest_limit_and_json_has_them_all() {
        let alerts = vec![down(&"x".repeat(370)); 200];
        let message = Message { name: "a".repeat(253), ..Message::of(&alerts) };
        let sent: Value = serde_json::from_str(&message.request(NotifyFormat::Discord).1).unwrap();
        let text = sent["content"].as_str().unwrap();
        assert!(text.len() <= 2_000 && text.contains("and 196 more"), "{}: {text}", text.len());
        assert_eq!(body(&alerts, NotifyFormat::Json)["alerts"].as_array().unwrap().len(), 200);
    }

    #[test]
    fn only_a_new_fault_has_a_high_priority_in_ntfy() {
        let ended = Alert { ended_at: Some(TimestampMs(0)), ..down("a") };
        for (alert, priority) in
            [(down("a"), "high"), (Alert { is_fault: false, ..down("a") }, "default"), (ended, "default")]
        {
            let (headers, text) = Message::of(&[alert]).request(NotifyFormat::Ntfy);
            assert!(headers.contains(&("x-priority", priority.to_owned())) && text.contains(": a"), "{headers:?}");
        }
    }
}
