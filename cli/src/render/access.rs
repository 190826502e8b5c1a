//! Users, tokens, roles, allowances and the caller.

use rswarm_api::pb;
use rswarm_types::TimestampMs;
use rswarm_types::sort::SortExt;

use crate::human::{ago, duration, listed_second};
use crate::json::{Json, Object};
use crate::listing::Listing;

/// Number of characters of an id in a listing.
const ID_LENGTH: usize = 12;

/// Returns a time for templates; empty for 0.
fn time(at: u64) -> String {
    if at == 0 { String::new() } else { listed_second(TimestampMs(at)) }
}

/// Formats the end of a token: `in 3 weeks` or `never`.
pub fn expiry(at: u64, now: TimestampMs) -> String {
    if at == 0 { "never".into() } else { format!("in {}", duration(TimestampMs(at).since(now)).to_lowercase()) }
}

pub fn users(list: &pb::AccessList, now: TimestampMs) -> Listing {
    let record = |user: &pb::SubjectView| {
        let signed_in = if user.signed_in_at == 0 { String::new() } else { ago(TimestampMs(user.signed_in_at), now) };
        Object::new()
            .with("Name", &user.name)
            .with("Roles", user.grants.join(","))
            .with("CreatedAt", time(user.created_at))
            .with("CreatedSince", ago(TimestampMs(user.created_at), now))
            .with("SignedIn", signed_in)
    };
    Listing {
        headers: &[
            ("Name", "NAME"),
            ("Roles", "ROLES"),
            ("CreatedAt", "CREATED AT"),
            ("CreatedSince", "CREATED"),
            ("SignedIn", "SIGNED IN"),
        ],
        table: "{{.Name}}\t{{.Roles}}\t{{.CreatedSince}}\t{{.SignedIn}}",
        quiet: "Name",
        records: list.subjects.iter().filter(|subject| subject.kind == "user").map(record).collect(),
    }
}

/// Returns the tokens by name, followed by the sessions.
pub fn tokens(list: &pb::AccessList, now: TimestampMs) -> Listing {
    let mut all: Vec<&pb::TokenView> = list.tokens.iter().collect();
    all.order_by(|a, b| (a.is_session, &a.name, a.created_at).cmp(&(b.is_session, &b.name, b.created_at)));
    let record = |token: &pb::TokenView| {
        Object::new()
            .with("ID", token.id.get(..ID_LENGTH).unwrap_or(&token.id))
            .with("Name", &token.name)
            .with("Kind", if token.is_session { "session" } else { "token" })
            .with("Roles", token.grants.join(","))
            .with("CreatedAt", time(token.created_at))
            .with("CreatedSince", ago(TimestampMs(token.created_at), now))
            .with("CreatedBy", &token.created_by)
            .with("ExpiresAt", time(token.expires_at))
            .with("Expires", expiry(token.expires_at, now))
    };
    Listing {
        headers: &[
            ("ID", "ID"),
            ("Name", "NAME"),
            ("Kind", "KIND"),
            ("Roles", "ROLES"),
            ("CreatedAt", "CREATED AT"),
            ("CreatedSince", "CREATED"),
            ("CreatedBy", "CREATED BY"),
            ("ExpiresAt", "EXPIRES AT"),
            ("Expires", "EXPIRES"),
        ],
        table: "{{.ID}}\t{{.Name}}\t{{.Kind}}\t{{.Roles}}\t{{.CreatedSince}}\t{{.CreatedBy}}\t{{.Expires}}",
        quiet: "ID",
        records: all.into_iter().map(record).collect(),
    }
}

/// Returns everybody who has a role. The kinds are the flags of `role grant`.
pub fn roles(list: &pb::AccessList) -> Listing {
    let record = |kind: &str, name: &str, grants: &[String], former_issuer: &str| {
        let note = match former_issuer {
            "" => String::new(),
            issuer => format!("no effect: granted for the provider {issuer}"),
        };
        let kind = if kind == "oidc" { "oidc-user" } else { kind };
        Object::new().with("Kind", kind).with("Name", name).with("Roles", grants.join(",")).with("Note", note)
    };
    let subjects = list.subjects.iter().filter(|subject| !subject.grants.is_empty());
    let subjects = subjects.map(|it| record(&it.kind, &it.name, &it.grants, &it.former_issuer));
    let tokens = list.tokens.iter().filter(|token| !token.is_session && !token.grants.is_empty());
    Listing {
        headers: &[("Kind", "KIND"), ("Name", "NAME"), ("Roles", "ROLES"), ("Note", "NOTE")],
        table: "{{.Kind}}\t{{.Name}}\t{{.Roles}}\t{{.Note}}",
        quiet: "Name",
        records: subjects.chain(tokens.map(|token| record("token", &token.name, &token.grants, ""))).collect(),
    }
}

pub fn allowances(stacks: &[pb::AllowanceView]) -> Listing {
    let mut records = Vec::new();
    for view in stacks {
        for pb::Allowed { kind, value } in &view.allowed {
            let flag = if value.is_empty() { format!("--{kind}") } else { format!("--{kind}={value}") };
            let own = Object::new().with("Stack", &view.stack).with("Kind", kind).with("Value", value);
            records.push(own.with("Flag", flag).with("Used", view.used.get(kind).map_or("", String::as_str)));
        }
    }
    Listing {
        headers: &[("Stack", "STACK"), ("Kind", "KIND"), ("Value", "VALUE"), ("Flag", "FLAG"), ("Used", "USED")],
        table: match stacks.iter().all(|view| view.used.is_empty()) {
            true => "{{.Stack}}\t{{.Kind}}\t{{.Value}}",
            false => "{{.Stack}}\t{{.Kind}}\t{{.Value}}\t{{.Used}}",
        },
        quiet: "Flag",
        records,
    }
}

pub fn keys(keys: &[pb::StackKeyView], now: TimestampMs) -> String {
    let row =
        |key: &pb::StackKeyView| format!("{}\t{}\t{}", key.recipient, key.stack, ago(TimestampMs(key.created_at), now));
    crate::table::align(&Vec::from_iter(
        ["RECIPIENT\tSTACK\tCREATED".to_owned()].into_iter().chain(keys.iter().map(row)),
    ))
}

pub fn caller_json(caller: &pb::CallerView) -> Json {
    Object::new()
        .with("Name", &caller.name)
        .with("Kind", &caller.kind)
        .with("Roles", &caller.grants)
        .with("ExpiresAt", time(caller.expires_at))
        .with("TokenID", &caller.token)
        .into()
}

/// Returns the lines of `whoami`.
pub fn caller_lines(caller: &pb::CallerView, now: TimestampMs) -> Vec<String> {
    let roles = if caller.grants.is_empty() { "none".to_owned() } else { caller.grants.join(", ") };
    let mut lines =
        vec![format!("Name:    {}", caller.name), format!("Kind:    {}", caller.kind), format!("Roles:   {roles}")];
    if !caller.token.is_empty() {
        lines.push(format!("Expires: {}", expiry(caller.expires_at, now)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::ListArgs;

    const NOW: TimestampMs = TimestampMs(1_000_000);

    fn list() -> pb::AccessList {
        let subject = |kind: &str, name: &str, grants: &[&str], former_issuer: &str| pb::SubjectView {
            kind: kind.into(),
            name: name.into(),
            grants: grants.iter().map(ToString::to_string).collect(),
            former_issuer: former_issuer.into(),
            ..Default::default()
        };
        let token = |name: &str, is_session, expires_at| pb::TokenView {
            id: name.repeat(13),
            name: name.into(),
            grants: vec!["viewer".into()],
            is_session,
            expires_at,
            ..Default::default()
        };
        let allowed = [("managers", ""), ("port", "80")].map(|(k, v)| pb::Allowed { kind: k.into(), value: v.into() });
        pb::AccessList {
            subjects: vec![
                subject("user", "al", &["viewer", "deployer:a"], ""),
                subject("user", "bo", &[], ""),
                subject("oidc", "17", &["admin"], "https://old.test"),
            ],
            tokens: vec![token("al", true, NOW.0 + 7_200_000), token("ci", false, 0)],
            allowances: vec![pb::AllowanceView { stack: "a".into(), allowed: allowed.into(), ..Default::default() }],
        }
    }

    fn show(listing: Listing, format: &str) -> String {
        listing.show(&ListArgs { format: Some(format.into()), quiet: false }).unwrap()
    }

    #[test]
    fn each_listing_has_its_own_rows() {
        assert_eq!(show(users(&list(), NOW), "{{.Name}} {{.Roles}}"), "al viewer,deployer:a\nbo \n");
        assert_eq!(
            show(tokens(&list(), NOW), "{{.ID}} {{.Kind}} {{.Expires}}"),
            "cicicicicici token never\nalalalalalal session in 2 hours\n"
        );
        assert_eq!(
            show(roles(&list()), "{{.Kind}} {{.Name}} {{.Note}}"),
            "user al \noidc-user 17 no effect: granted for the provider https://old.test\ntoken ci \n"
        );
        assert_eq!(show(allowances(&list().allowances), "{{.Flag}}"), "--managers\n--port=80\n");
    }

    #[test]
    fn every_default_table_can_be_shown() {
        let list = list();
        for listing in [users(&list, NOW), tokens(&list, NOW), roles(&list), allowances(&list.allowances)] {
            let rows = listing.records.len();
            assert_eq!(show(listing, "table").lines().count(), rows + 1);
        }
    }

    #[test]
    fn only_a_caller_with_a_token_has_an_expiry() {
        let mut caller = pb::CallerView { name: "ci".into(), kind: "token".into(), ..Default::default() };
        assert_eq!(caller_lines(&caller, NOW), ["Name:    ci", "Kind:    token", "Roles:   none"]);
        caller.token = "1".into();
        assert_eq!(caller_lines(&caller, NOW)[3], "Expires: never");
    }
}
