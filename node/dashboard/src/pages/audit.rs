//! The page `/audit`: who changed what.

use rswarm_api::pb;
use rswarm_client::{Daemon, human, shell};
use rswarm_types::TimestampMs;
use serde::Serialize;
use tonic::Status;

use crate::actions::Change;
use crate::calls::{self, Call};
use crate::limits::PAGE_ROWS;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Icon, Later, Text, Tone, grouped, href_with, text};

/// Entries that a search reads with one call.
const SEARCH_STEP: u64 = 2_000;

/// A search can read the whole log, so the page repeats it early only if there is a new entry.
const FOUND: Call<Question, Found> =
    Call::new("audit-search", 30, |daemon, question| Box::pin(search(daemon, question)));

/// Actions that are not named `KIND.VERB` with one of [`VERBS`]: what has happened, and what a refused caller tried.
const PHRASES: &[(&str, &str, &str)] = &[
    ("access.change", "Changed users, tokens, roles or allowances", "change users, tokens, roles or allowances"),
    ("address.move", "Moved the address", "move the address"),
    ("certificate.retry", "Requested a new certificate for", "request a new certificate for"),
    ("cluster.backup", "Began to back up the cluster:", "back up the cluster:"),
    ("cluster.notify-test", "Sent a test alert", "send a test alert"),
    ("cluster.read-join-tokens", "Read the join tokens", "read the join tokens"),
    ("cluster.read-unlock-key", "Read the unlock key", "read the unlock key"),
    ("cluster.rotate-ca", "Rotated the root certificate", "rotate the root certificate"),
    ("cluster.rotate-tokens", "Rotated the join tokens", "rotate the join tokens"),
    ("container.attach", "Attached to", "attach to"),
    ("container.copy-from", "Copied files from", "copy files from"),
    ("container.copy-to", "Copied files to", "copy files to"),
    ("container.exec", "Ran a program in", "run a program in"),
    ("container.exec-privileged", "Ran a privileged program in", "run a privileged program in"),
    ("container.forward", "Forwarded a port of", "forward a port of"),
    ("container.top", "Listed the processes of", "list the processes of"),
    ("role.grant", "Granted a role to", "grant a role to"),
    ("role.revoke", "Revoked a role of", "revoke a role of"),
    ("stack.allow", "Changed the allowances of", "change the allowances of"),
    ("user.set-password", "Set the password of", "set the password of"),
    ("user.sign-in", "Signed in as", "sign in as"),
    ("user.sign-out", "Ended a session of", "end a session of"),
    ("volume.cancel", "Cancelled the work on the volume", "cancel the work on the volume"),
    ("volume.remove-copy", "Removed a kept copy of", "remove a kept copy of"),
];
const VERBS: &[(&str, &str, &str)] = &[
    ("backup", "Began to back up", "back up"),
    ("confirm", "Confirmed", "confirm"),
    ("create", "Created", "create"),
    ("deploy", "Deployed", "deploy"),
    ("failover", "Began to fail over", "fail over"),
    ("manage", "Began to manage", "manage"),
    ("move", "Began to move", "move"),
    ("promote", "Promoted", "promote"),
    ("rebalance", "Began to rebalance", "rebalance"),
    ("release", "Stopped managing", "stop managing"),
    ("remove", "Removed", "remove"),
    ("restore", "Began to restore", "restore"),
    ("rollback", "Rolled back", "roll back"),
    ("scale", "Scaled", "scale"),
    ("set", "Set", "set"),
    ("update", "Updated", "update"),
    ("verify", "Verified", "verify"),
];
/// The words for the verbs of work that has succeeded.
const SUCCESSES: &[(&str, &str)] =
    &[("backup", "Backed up"), ("failover", "Failed over"), ("move", "Moved"), ("restore", "Restored")];

#[derive(Debug, Serialize)]
pub struct View {
    is_admin: bool,
    /// Prints the entries that pass the exact filters.
    command: String,
    log: Later<Log>,
}

#[derive(Debug, Serialize)]
struct Log {
    /// The newest first.
    entries: Vec<Entry>,
    /// The parameter `page` for the entries before these; empty = there are none.
    older: String,
}

#[derive(Debug, Serialize)]
pub struct Entry {
    id: String,
    at: u64,
    icon: Icon,
    caller: String,
    what: Text,
    badge: Option<Badge>,
    via: String,
    refusal: String,
    changes: Vec<Change>,
    details: Text,
}

#[derive(Debug)]
struct Question {
    /// The filters that the managers apply.
    request: pb::AuditRequest,
    /// `terminals` and `refused` select entries.
    kind: String,
    /// The search words, in lower case.
    words: Vec<String>,
}

/// The newest entries that match, the newest first. An entry beyond a page shows that there are older ones.
type Found = Vec<pb::AuditEntry>;

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let question = question(scene);
    let command = command(&question.request);
    let mut newest = 0;
    if question.request.before == 0 {
        let last = scene.ask(&calls::AUDIT, pb::AuditRequest { limit: 1, ..Default::default() });
        // The result of work changes its entry.
        let version =
            |entry: &pb::AuditEntry| entry.index + entry.work.as_ref().and_then(|work| work.ended).unwrap_or(0);
        newest = last.get().and_then(|entries| entries.last()).map_or(0, version);
    }
    let log = scene.ask_for_version(&FOUND, question, newest).show(|found| Log {
        entries: found.iter().take(PAGE_ROWS).map(entry).collect(),
        older: if found.len() > PAGE_ROWS { found[PAGE_ROWS - 1].index.to_string() } else { String::new() },
    });
    Ok(View { is_admin: scene.mirror.rights.is_admin(), command, log })
}

fn question(scene: &Scene<'_>) -> Question {
    let number = |name: &str| scene.query(name).parse::<u64>().unwrap_or(0);
    let request = pb::AuditRequest {
        caller: scene.query("caller").into(),
        stack: scene.query("stack").into(),
        object: scene.query("object").into(),
        until: number("until"),
        before: number("page"),
        changes_only: scene.query("kind") == "changes",
        ..Default::default()
    };
    let words = scene.query("q").split_whitespace().map(str::to_lowercase).collect();
    Question { request, kind: scene.query("kind").into(), words }
}

fn command(request: &pb::AuditRequest) -> String {
    let until = if request.until == 0 { String::new() } else { human::listed_second(TimestampMs(request.until)) };
    let flags =
        [("caller", &request.caller), ("stack", &request.stack), ("object", &request.object), ("until", &until)];
    let mut line = format!("rswarm audit{}", if request.changes_only { " --changes" } else { "" });
    for (name, value) in flags.into_iter().filter(|(_, value)| !value.is_empty()) {
        line = format!("{line} {}", shell::flag(name, value));
    }
    line
}

async fn search(daemon: Daemon, question: Question) -> Result<Found, Status> {
    let mut request = pb::AuditRequest { limit: PAGE_ROWS as u64 + 1, ..question.request.clone() };
    let mut found = Found::new();
    loop {
        let entries = (calls::AUDIT.run)(daemon.clone(), request.clone()).await?;
        if !question.collect(entries, &mut request, &mut found) {
            return Ok(found);
        }
    }
}

impl Question {
    /// Adds the matches among the answer to `request`. Returns whether to continue with the changed `request`.
    fn collect(&self, entries: Vec<pb::AuditEntry>, request: &mut pb::AuditRequest, found: &mut Found) -> bool {
        let has_older = entries.len() as u64 >= request.limit;
        (request.before, request.limit) = (entries.first().map_or(0, |entry| entry.index), SEARCH_STEP);
        let missing = PAGE_ROWS + 1 - found.len();
        found.extend(entries.into_iter().rev().filter(|entry| self.selects(entry)).take(missing));
        has_older && found.len() <= PAGE_ROWS
    }

    fn selects(&self, entry: &pb::AuditEntry) -> bool {
        let is_of_kind = match self.kind.as_str() {
            "terminals" => entry.action.starts_with("container.exec") || entry.action == "container.attach",
            "refused" => !entry.refusal.is_empty(),
            _ => true,
        };
        if !is_of_kind || self.words.is_empty() {
            return is_of_kind;
        }
        let phrase = phrase(entry).unwrap_or_default();
        let mut texts = vec![&phrase, &entry.action, &entry.object, &entry.stack, &entry.refusal, &entry.subject];
        texts.extend(entry.author.iter().flat_map(|author| [&author.name, &author.address]));
        texts.extend(entry.changes.iter().flat_map(|it| [&it.object, &it.field, &it.before, &it.after]));
        let texts: Vec<String> = texts.into_iter().map(|text| text.to_lowercase()).collect();
        self.words.iter().all(|word| texts.iter().any(|text| text.contains(word.as_str())))
    }
}

/// Returns an entry for `entries` in `web/pages/audit.js`.
pub fn entry(entry: &pb::AuditEntry) -> Entry {
    let author = entry.author.clone().unwrap_or_default();
    let (icon, kind) = match author.kind.as_str() {
        "user" => ("person", "the user"),
        "oidc" => ("person", "the OIDC user"),
        "token" => ("key", "the token"),
        "unix" => ("node", "the Unix user"),
        "node" => ("node", "the node"),
        "certificate" => ("lock", "the certificate"),
        _ => ("plug", "the caller"),
    };
    let client = match author.client.as_str() {
        "rswarm" => "Command line",
        "docker" => "Docker's API",
        "dashboard" => "Dashboard",
        other => other,
    };
    let via: Vec<&str> = [client, author.address.as_str()].into_iter().filter(|part| !part.is_empty()).collect();
    let via = via.join(", ");
    let filter = |details: Text, words: &str, parameter: &str, value: &str| match value {
        "" => details,
        _ => details.plain(words).link(value, href_with("audit", &[(parameter, value)])),
    };
    let mut details = filter(Text::default().code(&entry.action), &format!(" by {kind} "), "caller", &author.name);
    details = filter(details, " with the ID ", "caller", &entry.subject);
    details = filter(details, " in the stack ", "stack", &entry.stack);
    if !via.is_empty() {
        details = details.plain(format!(" ({via})"));
    }
    let times = (entry.count > 1).then(|| format!("{} times", grouped(entry.count)));
    let failure = entry.work.as_ref().map_or("", |work| &work.failure);
    let badge = match (entry.refusal.is_empty(), times) {
        _ if !failure.is_empty() => Some(Badge::new(Tone::Fault, "Failed")),
        (true, times) => times.map(|times| Badge::new(Tone::Neutral, times)),
        (false, None) => Some(Badge::new(Tone::Fault, "Refused")),
        (false, Some(times)) => Some(Badge::new(Tone::Fault, format!("Refused {times}"))),
    };
    Entry {
        id: entry.index.to_string(),
        at: entry.at,
        icon,
        caller: author.name,
        what: sentence(entry),
        badge,
        via,
        refusal: format!("{}{failure}", entry.refusal),
        changes: entry.changes.iter().map(change).collect(),
        details,
    }
}

/// Says what the caller has done, such as "Scaled the service **shop_web** to 4 replicas".
pub fn sentence(entry: &pb::AuditEntry) -> Text {
    let start = match phrase(entry) {
        Some(phrase) if entry.object.is_empty() => return text(phrase.trim_end_matches(':')),
        Some(phrase) => text(phrase),
        None => text(if entry.refusal.is_empty() { "Called " } else { "Tried " }).code(&entry.action),
    };
    let new = |field: &str| {
        let change = entry.changes.iter().find(|change| change.object.is_empty() && change.field == field);
        change.map(|change| change.after.as_str()).filter(|after| !after.is_empty())
    };
    let end = match entry.action.as_str() {
        "service.scale" => new("Replicas").map(|n| format!(" to {n} replica{}", if n == "1" { "" } else { "s" })),
        "service.update" => new("Revision").map(|number| format!(" to revision {number}")),
        "secret.update" | "config.update" => new("Version").map(|number| format!(" to version {number}")),
        "volume.move" | "volume.failover" => new("Node").map(|node| format!(" to {node}")),
        _ => None,
    };
    if entry.object.is_empty() { start } else { start.plain(" ").bold(&entry.object).plain(end.unwrap_or_default()) }
}

/// Returns the words before the entry's object, or `None` for an unknown action.
fn phrase(entry: &pb::AuditEntry) -> Option<String> {
    let words = |table: &[(&str, &str, &str)], key: &str| {
        let (_, done, tried) = table.iter().find(|(name, ..)| *name == key)?;
        let success = SUCCESSES.iter().find(|(verb, _)| key.ends_with(verb));
        Some(match &entry.work {
            None if entry.refusal.is_empty() => (*done).to_owned(),
            None => format!("Tried to {tried}"),
            Some(work) if work.ended.is_none() => format!("Began to {tried}"),
            Some(work) if !work.failure.is_empty() => format!("Could not {tried}"),
            Some(_) => success.map_or_else(
                || (*done).to_owned(),
                |(_, word)| format!("{word}{}", tried.strip_prefix("back up").unwrap_or_default()),
            ),
        })
    };
    words(PHRASES, &entry.action).or_else(|| {
        let (kind, verb) = entry.action.split_once('.')?;
        let article = if entry.object.is_empty() && kind != "cluster" { "a" } else { "the" };
        Some(format!("{} {article} {}", words(VERBS, verb)?, kind.replace('-', " ")))
    })
}

fn change(change: &pb::AuditChange) -> Change {
    let lines = |value: &str| -> Vec<String> { value.lines().map(str::to_owned).collect() };
    // The log has no values that viewers may not see.
    let is_hidden = change.before.is_empty() && change.after.is_empty();
    let after = lines(if is_hidden { "(changed)" } else { change.after.as_str() });
    let field =
        if change.object.is_empty() { change.field.clone() } else { format!("{}: {}", change.object, change.field) };
    Change { field, before: lines(&change.before), after }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;
    use crate::example::{self, Example, NOW};

    fn logged(index: u64, action: &str, object: &str) -> pb::AuditEntry {
        let author = pb::Author {
            kind: "token".into(),
            name: "ci".into(),
            address: "10.8.4.7".into(),
            client: "rswarm".into(),
            token: None,
        };
        let (action, object) = (action.into(), object.into());
        pb::AuditEntry { index, at: NOW.0, author: Some(author), action, object, count: 1, ..Default::default() }
    }

    pub fn entries() -> Vec<pb::AuditEntry> {
        let field = |field: &str, before: &str, after: &str| pb::AuditChange {
            object: String::new(),
            field: field.into(),
            before: before.into(),
            after: after.into(),
        };
        let changes = vec![field("Replicas", "3", "4"), field("Variable KEY", "", "")];
        vec![
            pb::AuditEntry { changes, stack: "shop".into(), ..logged(1, "service.scale", "shop_web") },
            pb::AuditEntry { refusal: "no bind mounts".into(), count: 3, ..logged(2, "service.update", "shop_api") },
            logged(3, "container.exec", "shop_web.3"),
            logged(4, "cluster.update", ""),
            logged(5, "rocket.launch", "moon"),
        ]
    }

    #[test]
    fn entries_are_sentences_also_for_unknown_actions() {
        let expected = json!([
            ["Scaled the service", " ", { "bold": "shop_web" }, " to 4 replicas"],
            ["Tried to update the service", " ", { "bold": "shop_api" }],
            ["Ran a program in", " ", { "bold": "shop_web.3" }],
            ["Updated the cluster"],
            ["Called ", { "code": "rocket.launch" }, " ", { "bold": "moon" }],
        ]);
        assert_eq!(json!(entries().iter().map(sentence).collect::<Vec<_>>()), expected);
        assert_eq!(entry(&entries()[1]).badge.unwrap().text, "Refused 3 times");
        assert_eq!(entry(&entries()[0]).changes[1].after, ["(changed)"]);
    }

    #[test]
    fn filters_select_by_kind_and_by_all_words() {
        let all =
            [("kind=refused", vec![2]), ("kind=terminals", vec![3]), ("q=SCALED+ci", vec![1]), ("q=ci+x1", vec![])];
        for (query, expected) in all {
            let question = Example::default().at(&format!("/audit?{query}"), question);
            let found: Vec<u64> = entries().iter().filter(|it| question.selects(it)).map(|it| it.index).collect();
            assert_eq!(found, expected, "{query}");
        }
    }

    #[test]
    fn a_search_reads_back_until_it_has_a_page_or_the_log_ends() {
        let log: Vec<_> =
            (1..=5_000).map(|n| logged(n, "node.update", if n <= 2 { "rare" } else { "usual" })).collect();
        for (word, expected) in [("usual", (101, 5_000, 1)), ("rare", (2, 2, 4))] {
            let question = Example::default().at(&format!("/audit?q={word}"), question);
            let mut request = pb::AuditRequest { limit: 101, ..Default::default() };
            let (mut found, mut calls) = (Found::new(), 0);
            loop {
                let end = if request.before == 0 { log.len() } else { request.before as usize - 1 };
                calls += 1;
                let answer = log[end.saturating_sub(request.limit as usize)..end].to_vec();
                if !question.collect(answer, &mut request, &mut found) {
                    break;
                }
            }
            assert_eq!((found.len(), found[0].index, calls), expected);
        }
    }

    #[test]
    fn older_entries_continue_below_the_last_shown_one() {
        for (oldest, expected) in [(100, "101"), (101, "")] {
            let found: Found = (oldest..=200).rev().map(|n| logged(n, "node.update", "w1")).collect();
            let log = Example::default().answer(&FOUND, found).at("/audit", view).unwrap().log.value.unwrap();
            assert_eq!((log.entries.len(), log.older.as_str()), (100, expected));
        }
    }

    #[test]
    fn the_command_has_the_filters_in_quotes() {
        let shown = Example::default().at("/audit?kind=changes&caller=a+b&object=-x", view).unwrap();
        assert_eq!(shown.command, "rswarm audit --changes --caller 'a b' --object=-x");
    }

    #[test]
    fn the_example_of_the_view_is_current() {
        let all = [Example::default().answer(&FOUND, entries()), Example::default().fail(&FOUND, "no leader")];
        example::write("audit", "audit", "View", &all.map(|example| example.at("/audit", view).unwrap()));
    }
}
