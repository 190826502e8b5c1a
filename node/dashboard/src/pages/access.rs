//! The page `/access`: users, groups, tokens, sessions, and what the deployers of each stack may use.

use rswarm_api::pb;
use rswarm_types::TimestampMs;
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::scope;
use rswarm_types::access::{AccessRole, Grant};
use rswarm_types::edge::rule::url_host;
use rswarm_types::sort::SortExt as _;
use serde::Serialize;

use super::audit;
use crate::calls;
use crate::mirror::Mirror;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Icon, Later, Rows, Text, Tone, text};

/// Entries of the audit log on this page.
const RECENT_ENTRIES: u64 = 8;

/// The kinds of allowances with their titles, and what deployers may use without one. A kind without such a text has a
/// row only if the stack has an allowance.
pub const KINDS: [(&str, &str, &str); 23] = [
    ("domain", "Domains", "None"),
    ("port", "Ports", "Automatically chosen ones"),
    ("network", "Networks", "Its own"),
    ("volume", "Volumes", "Its own"),
    ("secret", "Secrets", "Its own"),
    ("config", "Configs", "Its own"),
    ("bind", "Host folders", "None"),
    ("managers", "Nodes", "Workers, if the cluster has any"),
    ("data-from", "Data from", ""),
    ("egress", "Egress only to", ""),
    ("max-memory", "Memory quota", ""),
    ("max-cpus", "CPU quota", ""),
    ("default-memory", "Default memory", ""),
    ("default-cpus", "Default CPUs", ""),
    ("port-allow", "Clients of ports", ""),
    ("priority", "Priority", ""),
    ("image", "Local images", ""),
    ("cap", "Capabilities", ""),
    ("device", "Devices", ""),
    ("sysctl", "Sysctls", ""),
    ("ulimit", "Ulimits", ""),
    ("security-opt", "Security", ""),
    ("log-driver", "Log drivers", ""),
];

#[derive(Debug, Serialize)]
pub struct View {
    facts: Vec<Fact>,
    is_admin: bool,
    /// The caller has signed in with a password.
    has_password: bool,
    lists: Later<Lists>,

    /// The newest first.
    recent: Later<Vec<audit::Entry>>,
}

#[derive(Debug, Serialize)]
struct Lists {
    /// Callers who are not admins see only themselves.
    holders: Rows<Holder>,
    sessions: Rows<Session>,
    stacks: Vec<String>,
    /// The allowances of the stack that the parameter `stack` selects.
    allowances: Option<Allowances>,
}

#[derive(Clone, Debug, Default, Serialize)]
struct Holder {
    /// `KIND:NAME`, the object of the actions for roles.
    id: String,
    /// `user`, `oidc`, `group` or `token`; empty = nobody can change the row.
    kind: String,
    name: String,
    icon: Icon,
    note: Text,
    roles: Vec<Role>,
    badge: Option<Badge>,
    activity: Text,
}

#[derive(Clone, Debug, Serialize)]
struct Role {
    role: String,
    scope: String,
}

#[derive(Debug, Serialize)]
struct Session {
    id: String,
    name: String,
    note: Text,
    is_own: bool,
}

#[derive(Debug, Serialize)]
struct Allowances {
    stack: String,
    rows: Vec<Permitted>,
    has_any: bool,
    warnings: Vec<String>,
    /// Why only admins can change or enter the stack.
    locked: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Permitted {
    title: &'static str,
    text: Text,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let ui = &scene.mirror.cluster.ui;
    let mut facts = vec![Fact {
        icon: "people",
        text: text("The same roles apply to the command line, Docker's API and these pages."),
    }];
    let sign_in = match (ui.domain.as_str(), ui.oidc_issuer.as_str()) {
        ("", _) => text("Sign-in needs a domain: ").code("rswarm swarm update --ui-domain NAME"),
        (domain, "") => text("Sign-in at ").bold(domain),
        (domain, issuer) => text("Sign-in at ").bold(domain).plain(" through ").bold(provider(issuer)),
    };
    facts.push(Fact { icon: "lock", text: sign_in });
    let recent = scene.ask(&calls::AUDIT, pb::AuditRequest { limit: RECENT_ENTRIES, ..Default::default() });
    Ok(View {
        facts,
        is_admin: scene.mirror.rights.is_admin(),
        has_password: scene.mirror.caller.kind == "user",
        lists: scene.ask(&calls::ACCESS, ()).show(|list| lists(scene, list)),

        recent: recent.show(|entries| entries.iter().rev().map(audit::entry).collect()),
    })
}

/// Returns the stacks that have services, allowances or grants, in order.
pub fn stacks(mirror: &Mirror, list: &pb::AccessList) -> Vec<String> {
    let grants = list.subjects.iter().flat_map(|it| &it.grants).chain(list.tokens.iter().flat_map(|it| &it.grants));
    let mut all = mirror.stacks();
    all.extend(grants.chain(&mirror.caller.grants).filter_map(|grant| Some(grant.split_once(':')?.1)));
    all.extend(list.allowances.iter().map(|view| view.stack.as_str()));
    all.order();
    all.dedup();
    all.into_iter().map(str::to_owned).collect()
}

fn provider(issuer: &str) -> &str {
    url_host(issuer).unwrap_or(issuer)
}

fn lists(scene: &Scene<'_>, list: &pb::AccessList) -> Lists {
    let mut holders = holders(scene.mirror, list);
    holders.retain(|holder| {
        let mut texts = vec![holder.name.as_str(), holder.kind.as_str()];
        texts.extend(holder.roles.iter().flat_map(|role| [role.role.as_str(), role.scope.as_str()]));
        scene.matches(&texts)
    });
    let mut sessions: Vec<&pb::TokenView> =
        list.tokens.iter().filter(|token| token.is_session && scene.matches(&[token.name.as_str()])).collect();
    sessions.order_by_key(|token| std::cmp::Reverse(token.created_at));
    let sessions = scene.rows("sessions_page", &sessions, |token| Session {
        id: token.id.clone(),
        name: token.name.clone(),
        note: text("Signed in ")
            .ago(TimestampMs(token.created_at))
            .plain(", expires ")
            .ago(TimestampMs(token.expires_at)),
        is_own: token.id == scene.mirror.caller.token,
    });
    let stacks = stacks(scene.mirror, list);
    let chosen = stacks.iter().find(|stack| *stack == scene.query("stack"));
    let chosen = chosen.or(list.allowances.first().map(|view| &view.stack)).or(stacks.first());
    let allowances = chosen.map(|stack| allowances(stack, list));
    Lists { holders: scene.rows("page", &holders, Holder::clone), sessions, stacks, allowances }
}

fn holders(mirror: &Mirror, list: &pb::AccessList) -> Vec<Holder> {
    let row = |kind: &str, name: &str, icon: Icon, note: Text, grants: &[String]| Holder {
        id: format!("{kind}:{name}"),
        kind: kind.into(),
        name: name.into(),
        icon,
        note,
        roles: roles(grants),
        ..Holder::default()
    };
    if !mirror.rights.is_admin() {
        let caller = &mirror.caller;
        let icon = if caller.kind == "token" { "key" } else { "person" };
        let note = if caller.expires_at == 0 {
            text("You")
        } else {
            text("You; expires ").ago(TimestampMs(caller.expires_at))
        };
        return vec![row("", &caller.name, icon, note, &caller.grants)];
    }
    let mut all = Vec::new();
    for subject in &list.subjects {
        let is_former = !subject.former_issuer.is_empty();
        let at = provider(if is_former { &subject.former_issuer } else { &mirror.cluster.ui.oidc_issuer });
        let (icon, note) = match subject.kind.as_str() {
            "user" => ("person", "User with a password".to_owned()),
            "group" => ("people", format!("Group at {at}")),
            _ => ("person", format!("User at {at}")),
        };
        let activity = match subject.signed_in_at {
            0 => text("Added ").ago(TimestampMs(subject.created_at)),
            at => text("Signed in ").ago(TimestampMs(at)),
        };
        let problem =
            if is_former { Some("No effect: former provider") } else { subject.grants.is_empty().then_some("No role") };
        let badge = problem.map(|problem| Badge::new(Tone::Warning, problem));
        all.push(Holder { activity, badge, ..row(&subject.kind, &subject.name, icon, text(note), &subject.grants) });
    }
    let mut tokens: Vec<&pb::TokenView> = list.tokens.iter().filter(|token| !token.is_session).collect();
    tokens.order_by(|a, b| a.name.cmp(&b.name));
    for token in tokens {
        let note = match token.expires_at {
            0 => text("Token, never expires"),
            at => text("Token, expires ").ago(TimestampMs(at)),
        };
        let activity = text("Added ").ago(TimestampMs(token.created_at)).plain(format!(" by {}", token.created_by));
        let badge = token.grants.is_empty().then(|| Badge::new(Tone::Warning, "No role"));
        all.push(Holder { activity, badge, ..row("token", &token.name, "key", note, &token.grants) });
    }
    let reader = Role { role: "viewer".into(), scope: "of the cluster, no logs".into() };
    all.push(Holder { roles: vec![reader], ..row("", "docker-read.sock", "plug", text("Read-only socket"), &[]) });
    all.push(row("", "root and the group rswarm", "node", text("On managers; cannot be removed"), &["admin".into()]));
    all
}

/// Joins the grants of each role, from the highest role down.
fn roles(grants: &[String]) -> Vec<Role> {
    let grants: Vec<Grant> = grants.iter().filter_map(|grant| grant.parse().ok()).collect();
    let joined = |role: AccessRole| {
        let own = grants.iter().filter(|grant| grant.role == role);
        let scopes: Vec<&str> = own.map(|grant| grant.stack.as_deref().unwrap_or("the cluster")).collect();
        (!scopes.is_empty()).then(|| Role { role: role.to_string(), scope: format!("of {}", scopes.join(", ")) })
    };
    [AccessRole::Admin, AccessRole::Deployer, AccessRole::Viewer].into_iter().filter_map(joined).collect()
}

fn allowances(stack: &str, list: &pb::AccessList) -> Allowances {
    let view = list.allowances.iter().find(|view| view.stack == stack).cloned().unwrap_or_default();
    let mut rows = Vec::new();
    for (kind, title, default) in KINDS {
        let values: Vec<&str> = view.allowed.iter().filter(|it| it.kind == kind).map(|it| it.value.as_str()).collect();
        let start = match default {
            _ if values.is_empty() => default.to_owned(),
            _ if kind == "managers" => "Workers and managers".to_owned(),
            "" | "None" => String::new(),
            _ => format!("{default}, and "),
        };
        let mut words = text(start);
        for (index, value) in values.into_iter().filter(|value| !value.is_empty()).enumerate() {
            words = words.plain(if index == 0 { "" } else { ", " }).code(value);
        }
        if let Some(used) = view.used.get(kind) {
            words = words.plain(", of which ").code(used).plain(" is in use");
        }
        if words != Text::default() {
            rows.push(Permitted { title, text: words });
        }
    }
    if let Some(pattern) = list.allowances.iter().find(|own| own.stack != stack && scope::covers(&own.stack, stack)) {
        rows.push(Permitted { title: "Pattern", text: text("Also everything of ").code(&pattern.stack) });
    }
    let warnings = view.allowed.iter().filter_map(|it| Allowed::parse(&it.kind, &it.value).ok()?.warning()).collect();
    Allowances { stack: stack.into(), rows, has_any: !view.allowed.is_empty(), warnings, locked: view.locked }
}

#[cfg(test)]
pub mod tests {
    use rswarm_types::access::allowance;
    use serde_json::json;

    use super::*;
    use crate::example::{self, Example, NOW};

    pub fn list() -> pb::AccessList {
        let grants = |text: &str| -> Vec<String> { text.split_whitespace().map(str::to_owned).collect() };
        let subject = |kind: &str, name: &str, roles: &str| pb::SubjectView {
            kind: kind.into(),
            name: name.into(),
            grants: grants(roles),
            created_at: NOW.0,
            ..Default::default()
        };
        let token = |id: &str, name: &str, is_session| pb::TokenView {
            id: id.into(),
            name: name.into(),
            grants: grants("deployer:shop"),
            created_at: NOW.0,
            created_by: "ops".into(),
            expires_at: NOW.0 + 3_600_000,
            is_session,
        };
        let allowed =
            [("domain", "*.shop.example.org"), ("network", "search_front"), ("managers", ""), ("cap", "SYS_ADMIN")];
        let allowed = allowed.map(|(kind, value)| pb::Allowed { kind: kind.into(), value: value.into() }).to_vec();
        pb::AccessList {
            subjects: vec![
                subject("user", "ops", "admin"),
                subject("user", "new", ""),
                subject("group", "shop team", "viewer deployer:shop deployer:wiki"),
            ],
            tokens: vec![token("id1", "ci", false), token("id2", "ops", true)],
            allowances: vec![pb::AllowanceView { stack: "shop".into(), allowed, ..Default::default() }],
        }
    }

    fn admin() -> Example {
        Example::default().answer(&calls::ACCESS, list()).answer(&calls::AUDIT, audit::tests::entries())
    }

    fn shown(example: &Example, url: &str) -> Lists {
        example.at(url, view).unwrap().lists.value.unwrap()
    }

    fn ids(lists: &Lists) -> Vec<&str> {
        lists.holders.rows.iter().map(|row| row.id.as_str()).collect()
    }

    #[test]
    fn admins_see_everybody_and_sessions_apart() {
        let lists = shown(&admin(), "/access");
        assert_eq!(ids(&lists)[..4], ["user:ops", "user:new", "group:shop team", "token:ci"]);
        let roles =
            json!([{ "role": "deployer", "scope": "of shop, wiki" }, { "role": "viewer", "scope": "of the cluster" }]);
        assert_eq!(json!(lists.holders.rows[2].roles), roles);
        assert_eq!((lists.sessions.total, lists.sessions.rows[0].id.as_str()), (1, "id2"));
        assert_eq!(ids(&shown(&admin(), "/access?q=wiki")), ["group:shop team"]);
    }

    #[test]
    fn others_see_only_themselves_without_actions() {
        let viewer = admin().with_grants(&["viewer:shop"]);
        assert_eq!(ids(&shown(&viewer, "/access")), [":ops"]);
    }

    #[test]
    fn allowances_extend_the_defaults_and_warn_about_root() {
        let shop = shown(&admin(), "/access").allowances.unwrap();
        let row = |title: &str| json!(shop.rows.iter().find(|row| row.title == title).map(|row| &row.text));
        assert_eq!(row("Networks"), json!(["Its own, and ", { "code": "search_front" }]));
        assert_eq!((row("Nodes"), row("Devices")), (json!(["Workers and managers"]), json!(null)));
        assert_eq!(shop.warnings.len(), 2);
        let wiki = shown(&admin(), "/access?stack=wiki").allowances.unwrap();
        assert_eq!((wiki.stack.as_str(), wiki.has_any), ("wiki", false));
    }

    #[test]
    fn every_kind_of_allowance_has_a_title() {
        let mut kinds = KINDS.map(|(kind, ..)| kind);
        kinds.sort_unstable();
        assert_eq!(kinds, allowance::KINDS);
    }

    #[test]
    fn the_example_of_the_view_is_current() {
        let all =
            [admin(), admin().with_grants(&["viewer:shop"]), Example::default().fail(&calls::ACCESS, "no leader")];
        example::write("access", "access", "View", &all.map(|example| example.at("/access", view).unwrap()));
    }
}
