//! The page `/alerts`.

use rswarm_api::{Wire, pb, status};
use rswarm_client::human;
use rswarm_types::alert::{Alert, Alerts, NotifyFormat};
use serde::Serialize;

use crate::calls::Call;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Later, Text, Tone, href_with, text};

const ALERTS: Call<(), Alerts> = Call::new("alerts", 3, |daemon, ()| {
    Box::pin(async move {
        Alerts::from_pb(daemon.read(pb::Empty {}, |mut c, r| c.get_alerts(r)).await?).map_err(status::from_wire)
    })
});

/// Alerts that the section lists. Faults come first.
const SHOWN: usize = 10;

#[derive(Debug, Serialize)]
pub struct Section {
    state: Badge,
    target: Text,
    /// Why messages do not arrive; empty = no known problem.
    error: String,
    /// `None` = alerts are off.
    record: Option<Later<Record>>,
}

#[derive(Debug, Serialize)]
struct Record {
    delivered: Text,
    open: Vec<Open>,
    /// Number of further alerts.
    more: usize,
}

#[derive(Debug, Serialize)]
struct Open {
    id: String,
    tone: Tone,
    problem: String,
    note: Text,
}

pub fn view(scene: &Scene<'_>) -> Result<Section, Blank> {
    scene
        .mirror
        .rights
        .is_admin()
        .then(|| section(scene))
        .ok_or_else(|| Blank::denied("Only admins see alerts", "The overview shows the problems of your stacks."))
}

fn section(scene: &Scene<'_>) -> Section {
    let spec = &scene.mirror.cluster.notify;
    if spec.secret.is_empty() {
        let target = text("Nobody. A webhook can get a message when a problem begins or ends.");
        return Section { state: Badge::new(Tone::Neutral, "Off"), target, error: String::new(), record: None };
    }
    let mut target =
        text("The webhook in the secret ").link(&spec.secret, href_with("secrets", &[("q", &spec.secret)]));
    if spec.format != NotifyFormat::Auto {
        target = target.plain(format!(", in the format {}", spec.format));
    }
    // Unlike the record, the finding also knows about a secret without a usable URL.
    let failure = scene.mirror.troubles.troubles.iter().find(|finding| finding.code == "notify-failed");
    Section {
        state: if failure.is_some() { Badge::new(Tone::Warning, "Failing") } else { Badge::new(Tone::Ok, "On") },
        target,
        error: failure.map(|finding| human::capital(&finding.problem)).unwrap_or_default(),
        record: Some(scene.ask(&ALERTS, ()).show(record)),
    }
}

fn record(record: &Alerts) -> Record {
    let all: Vec<&Alert> = record.alerts.iter().filter(|alert| alert.ended_at.is_none()).collect();
    let open = all.iter().take(SHOWN).map(|alert| Open {
        id: alert.id(),
        tone: if alert.is_fault { Tone::Fault } else { Tone::Warning },
        problem: alert.problem.clone(),
        note: text("Began ").ago(alert.began_at).plain(if alert.is_sent { "; sent" } else { "; not sent yet" }),
    });
    let delivered = match record.delivered_at.0 {
        0 => text("None yet; tests do not count"),
        _ => text("Delivered ").ago(record.delivered_at),
    };
    Record { delivered, open: open.collect(), more: all.len().saturating_sub(SHOWN) }
}

#[cfg(test)]
pub mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::example::{Example, NOW};

    pub fn with_alerts() -> Example {
        let alert = |code: &str, ended_at| Alert { code: code.into(), began_at: NOW, ended_at, ..Alert::default() };
        let alerts = vec![alert("node-down", None), alert("disk-full", Some(NOW))];
        let mut example = Example::default().answer(&ALERTS, Alerts { alerts, delivered_at: NOW, ..Alerts::default() });
        Arc::make_mut(&mut example.mirror.cluster).notify.secret = "mail_password".into();
        example
    }

    #[test]
    fn the_section_has_the_last_delivery_and_the_alerts_that_have_not_ended() {
        let record = with_alerts().at("/alerts", section).record.unwrap().value.unwrap();
        assert_eq!(json!(record.delivered), json!(["Delivered ", { "ago": NOW.0 }]));
        assert_eq!(record.open.iter().map(|open| open.id.as_str()).collect::<Vec<_>>(), ["node-down/"]);
    }

    #[test]
    fn alerts_are_off_on_or_failing() {
        let mut failing = with_alerts();
        let finding = pb::Finding { code: "notify-failed".into(), problem: "status 404".into(), ..Default::default() };
        Arc::make_mut(&mut failing.mirror.troubles).troubles.push(finding);
        let shown = [Example::default(), with_alerts(), failing].map(|example| example.at("/alerts", section));
        assert_eq!(shown.each_ref().map(|section| section.state.text.as_str()), ["Off", "On", "Failing"]);
        assert_eq!(shown[2].error, "Status 404");
        assert!(with_alerts().with_grants(&["viewer"]).at("/alerts", view).is_err());
        crate::example::write("alerts", "access", "Alerts", &shown);
    }
}
