//! The page `/secrets`: secrets and configs. No call returns the content of a secret.

use std::collections::BTreeMap;

use rswarm_api::{Wire, pb, status};
use rswarm_client::{human, shell};
use rswarm_types::PayloadId;
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::{FileRef, OnUpdate};
use serde::Serialize;

use crate::calls::Call;
use crate::mirror::Mirror;
use crate::scene::Scene;
use crate::view::{Blank, Later, Rows, Text, href, text};

/// Returns a config with the content of its latest version, if the caller may see it.
pub const CONFIG: Call<PayloadId, Payload> = Call::new("config", 300, |daemon, id: PayloadId| {
    Box::pin(async move {
        let wanted = pb::PayloadRef { kind: PayloadKind::Config.to_pb(), name: id.to_string() };
        Payload::from_pb(daemon.read(wanted, |mut c, r| c.get_payload(r)).await?).map_err(status::from_wire)
    })
});

/// Bytes of a config that the page shows.
const SHOWN_BYTES: usize = 64 * 1024;
/// Users in a row of the table.
const USERS_SHOWN: usize = 3;

/// The services that have a secret or config as a file, in the order of their names.
pub type Uses<'a> = Vec<(&'a str, &'a FileRef)>;

#[derive(Debug, Serialize)]
pub struct View {
    can_create: bool,
    rows: Rows<Row>,
    /// The object that the parameter `show` selects, or that has the name in the search field.
    shown: Option<Details>,
}

#[derive(Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    kind: String,
    version: u64,
    changed_at: u64,
    users: Text,
}

#[derive(Debug, Serialize)]
struct Details {
    id: String,
    name: String,
    kind: String,
    version: u64,
    can_change: bool,
    pairs: Vec<(String, Text)>,
    content: Later<Content>,
    command: String,
}

#[derive(Debug, Serialize)]
struct Content {
    text: String,
    /// Why the text is missing or incomplete.
    note: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let (mirror, uses) = (scene.mirror, uses(scene.mirror));
    let uses_of = |payload: &Payload| uses.get(&payload.id).map(Vec::as_slice).unwrap_or_default();
    let mut all: Vec<&Payload> = mirror.payloads.values().map(AsRef::as_ref).collect();
    all.retain(|payload| {
        let mut texts = vec![payload.spec.name.as_str()];
        texts.extend(uses_of(payload).iter().map(|(service, _)| *service));
        let kind = scene.query("kind");
        (kind.is_empty() || kind == payload.spec.kind.to_string()) && scene.matches(&texts)
    });
    all.order_by(|a, b| (&a.spec.name, a.spec.kind).cmp(&(&b.spec.name, b.spec.kind)));
    let chosen = scene.query("show").parse::<PayloadId>().ok().and_then(|id| mirror.payloads.get(&id));
    let chosen = chosen.map(AsRef::as_ref).or_else(|| all.iter().copied().find(|it| it.spec.name == scene.query("q")));
    let rows = scene.rows("page", &all, |payload| Row {
        id: payload.id.to_string(),
        name: payload.spec.name.clone(),
        kind: payload.spec.kind.to_string(),
        version: payload.latest(),
        changed_at: payload.versions.last().map_or(0, |version| version.made_at.0),
        users: users(mirror, payload, uses_of(payload)),
    });
    let shown = chosen.map(|payload| details(scene, payload, uses_of(payload)));
    Ok(View { can_create: mirror.can_deploy(), rows, shown })
}

pub fn uses(mirror: &Mirror) -> BTreeMap<PayloadId, Uses<'_>> {
    let mut all: BTreeMap<PayloadId, Uses<'_>> = BTreeMap::new();
    for view in mirror.sorted_services() {
        let spec = &view.service.spec;
        for file in &spec.task.container.files {
            all.entry(file.id).or_default().push((spec.name.as_str(), file));
        }
    }
    all
}

/// Returns whether the caller may change a secret or config, and read a config.
pub fn can_change(mirror: &Mirror, payload: &Payload) -> bool {
    mirror.can_change(&payload.spec.name, &payload.spec.labels)
}

/// Says what a service does when there is a new version.
pub fn reaction(file: &FileRef) -> &'static str {
    match file.on_update {
        OnUpdate::Restart => "A new version replaces its tasks.",
        OnUpdate::Exchange { signal: None } => "A new version replaces the file in its running tasks.",
        OnUpdate::Exchange { signal: Some(_) } => {
            "A new version replaces the file in its running tasks, which get a signal."
        }
        OnUpdate::Keep => "It keeps its version.",
    }
}

/// Returns the flags of the cluster's settings that name a secret.
fn settings(mirror: &Mirror, payload: &Payload) -> Vec<&'static str> {
    let spec = &mirror.cluster;
    let others =
        [("--acme-eab", &spec.edge.acme.eab), ("--acme-dns", &spec.edge.acme.dns), ("--notify", &spec.notify.secret)];
    let named = spec.ui.secrets().chain(others.map(|(flag, name)| (flag, name.as_str())));
    let own = named.filter(|(_, name)| payload.spec.kind == PayloadKind::Secret && *name == payload.spec.name);
    own.map(|(flag, _)| flag).collect()
}

fn users(mirror: &Mirror, payload: &Payload, uses: &[(&str, &FileRef)]) -> Text {
    let mut names: Vec<&str> = uses.iter().map(|(service, _)| *service).collect();
    names.dedup();
    let mut parts: Vec<Text> = settings(mirror, payload).into_iter().map(|flag| Text::default().code(flag)).collect();
    parts.extend(names.iter().take(USERS_SHOWN).map(|name| Text::default().link(*name, href("services", name))));
    let list = parts.into_iter().reduce(|list, part| list.plain(", ").then(part)).unwrap_or_else(|| text("No service"));
    if names.len() > USERS_SHOWN { list.plain(format!(" and {} more", names.len() - USERS_SHOWN)) } else { list }
}

fn details(scene: &Scene<'_>, payload: &Payload, uses: &[(&str, &FileRef)]) -> Details {
    let (spec, can_change) = (&payload.spec, can_change(scene.mirror, payload));
    let mut pairs = Vec::new();
    for version in payload.versions.iter().rev() {
        let template = if version.content.is_template { ", a template" } else { "" };
        let state = if version.number == payload.latest() { "" } else { "; kept while a service or task needs it" };
        let made = text("Made ").ago(version.made_at).plain(template).plain(state);
        pairs.push((format!("Version {}", version.number), made));
    }
    for (service, file) in uses {
        let start = Text::default().link(*service, href("services", service));
        let words = start.plain(format!(" has version {} as ", file.version)).code(&file.target);
        pairs.push(("Used by".to_owned(), words.plain(format!(". {}", reaction(file)))));
    }
    for flag in settings(scene.mirror, payload) {
        pairs.push(("Used by".to_owned(), text("The cluster's setting ").code(flag)));
    }
    for (key, value) in &spec.labels {
        pairs.push(("Label".to_owned(), Text::default().code(format!("{key}={value}"))));
    }
    let hidden = |note: &str| Later { value: Some(Content { text: String::new(), note: note.into() }), error: None };
    let content = match spec.kind {
        PayloadKind::Secret => hidden("Only the containers that use a secret can read it."),
        PayloadKind::Config if !can_change => hidden("Only admins and the deployers of its stack can read a config."),
        PayloadKind::Config => scene.ask_for_version(&CONFIG, payload.id, payload.latest()).show(content),
    };
    let kind = spec.kind.to_string();
    Details {
        id: payload.id.to_string(),
        name: spec.name.clone(),
        version: payload.latest(),
        can_change,
        pairs,
        content,
        command: shell::command(&[&kind, "inspect", "--pretty", &spec.name]),
        kind,
    }
}

fn content(config: &Payload) -> Content {
    let bytes = config.versions.last().map_or(&[][..], |version| &version.content.bytes[..]);
    let size = human::size(bytes.len() as u64);
    match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= SHOWN_BYTES => Content { text: text.into(), note: String::new() },
        Ok(text) => Content {
            text: text[..text.floor_char_boundary(SHOWN_BYTES)].into(),
            note: format!("This is the start of {size}. The command shows all of it."),
        },
        Err(_) => Content { text: String::new(), note: format!("The content is {size} of binary data.") },
    }
}

#[cfg(test)]
pub mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::example::{self, Example};

    pub fn named(mirror: &Mirror, name: &str) -> Payload {
        Payload::clone(mirror.payloads.values().find(|payload| payload.spec.name == name).unwrap())
    }

    /// Returns the example cluster, in which `mail_relay` uses `mail_password`.
    pub fn cluster() -> Mirror {
        let mut mirror = example::cluster();
        let (secret, relay) = (named(&mirror, "mail_password").id, mirror.service("mail_relay").unwrap().service.id);
        let service = &mut Arc::make_mut(mirror.services.get_mut(&relay).unwrap()).service;
        let file = FileRef { id: secret, version: 3, ..FileRef::new(PayloadKind::Secret, "mail_password") };
        Arc::make_mut(&mut service.spec).task.container.files.push(file);
        mirror
    }

    pub fn config(bytes: &[u8]) -> Payload {
        let mut config = named(&example::cluster(), "monitor_rules");
        config.versions[0].content.bytes = bytes.into();
        config
    }

    fn with_config() -> Example {
        Example::of(cluster()).answer(&CONFIG, config(b"rule: 1"))
    }

    #[test]
    fn rows_name_their_users_and_follow_the_filters() {
        let rows = |url: &str| with_config().at(url, view).unwrap().rows.rows;
        assert_eq!(
            json!(rows("/secrets?q=relay")[0].users),
            json!([{ "link": "mail_relay", "href": "/services/mail_relay" }])
        );
        assert_eq!(
            rows("/secrets?kind=config").iter().map(|row| row.name.as_str()).collect::<Vec<_>>(),
            ["monitor_rules"]
        );
    }

    #[test]
    fn only_the_deployers_of_its_stack_read_and_change_a_config() {
        for (grant, expected) in
            [("deployer:monitor", (true, "rule: 1")), ("deployer:shop", (false, "")), ("viewer", (false, ""))]
        {
            let shown =
                with_config().with_grants(&[grant]).at("/secrets?q=monitor_rules", view).unwrap().shown.unwrap();
            assert_eq!((shown.can_change, shown.content.value.unwrap().text.as_str()), expected, "{grant}");
        }
    }

    #[test]
    fn only_admins_change_what_lacks_the_prefix_of_its_stack() {
        let mut stray = config(b"");
        stray.spec.name = "rules".into();
        assert!(can_change(&cluster(), &stray));
        assert!(!can_change(&with_config().with_grants(&["deployer"]).mirror, &stray));
    }

    #[test]
    fn long_content_is_cut_between_characters_and_binary_content_is_left_out() {
        assert_eq!(content(&config("€".repeat(SHOWN_BYTES).as_bytes())).text.len(), SHOWN_BYTES / 3 * 3);
        assert_eq!(content(&config(&[0xff, 0])).note, "The content is 2B of binary data.");
    }

    #[test]
    fn the_example_of_the_view_is_current() {
        let urls = ["/secrets", "/secrets?q=mail_password", "/secrets?q=monitor_rules"];
        example::write("secrets", "secrets", "View", &urls.map(|url| with_config().at(url, view).unwrap()));
    }
}
