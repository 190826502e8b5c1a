//! Entries of the audit log, and their authors.

use std::fmt;
use std::str::FromStr;

use crate::id::{GroupId, TokenId};
use crate::limits::{
    AUDIT_BYTES_MAX, AUDIT_ENTRIES_MAX, AUDIT_ENTRY_BYTES_MAX, AUDIT_REFUSAL_BYTES_MAX, AUDIT_TEXT_BYTES_MAX,
};
use crate::units::TimestampMs;

/// Bytes that an entry needs in addition to its texts.
const ENTRY_BYTES: usize = 64;
/// Bytes that a changed field needs in addition to its texts.
const FIELD_BYTES: usize = 16;

/// How a caller was identified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AuthorKind {
    /// A Unix user on a daemon's socket.
    #[default]
    Unix,
    /// The common name of a client certificate for Docker's API.
    Certificate,
    /// A node that did not name a user.
    Node,
    User,
    Oidc,
    Token,
    /// A caller on the read-only Docker socket.
    ReadOnly,
    /// A caller without a valid token, such as one whose sign-in failed.
    Anonymous,
}

/// The person or program on whose behalf a command runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Author {
    pub kind: AuthorKind,
    pub name: String,
    /// The client's IP address, or the name of the node whose socket it used.
    pub address: String,
    /// `rswarm`, `docker` or `dashboard`.
    pub client: String,
    /// If set, `apply` refuses the command unless this token still allows it.
    pub token: Option<TokenId>,
}

/// An action that changes nothing else in the state, such as a refused call or a terminal in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Note {
    /// `KIND.VERB`, such as `container.exec`.
    pub action: String,
    pub object: String,
    /// Empty = the object belongs to no stack.
    pub stack: String,
    /// Empty = the action succeeded.
    pub refusal: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AuditEntry {
    /// Log index of the command.
    pub index: u64,
    /// Wall time.
    pub at: TimestampMs,
    pub author: Author,
    /// The claim `sub` of an author who signed in with OIDC. Such users may be able to choose their own names.
    pub subject: String,
    pub note: Note,
    /// The entry is not a refusal, a sign-in or another action that leaves the cluster as it is.
    pub is_change: bool,
    pub changes: Vec<FieldChange>,
    /// 1, plus the repeats within a minute.
    pub count: u64,
    /// The work that the command has begun, if it goes on afterwards. Since level 8.
    pub work: Option<Work>,
}

/// Work that outlasts its command, with its result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Work {
    pub kind: WorkKind,
    /// Set for the kinds that concern volumes. The entry's object names a stack or a target.
    pub group: Option<GroupId>,
    /// Wall time; `None` = the work goes on.
    pub ended: Option<TimestampMs>,
    /// Empty = the work has not failed.
    pub failure: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum WorkKind {
    /// A move, restore or failover of volumes.
    #[default]
    Transfer,
    Backup,
    /// A move, restore or rollback of a stack's data.
    Operation,
    StackBackup,
    ClusterBackup,
}

impl Work {
    /// Returns `began`, `ok` or `failed`.
    pub fn result(&self) -> &'static str {
        match self.ended {
            None => "began",
            Some(_) if self.failure.is_empty() => "ok",
            Some(_) => "failed",
        }
    }
}

/// A changed field. `before` and `after` are empty if viewers may not see the values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FieldChange {
    /// A part of a stack; empty = the entry's object.
    pub object: String,
    pub field: String,
    pub before: String,
    pub after: String,
}

impl fmt::Display for AuthorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unix => "unix",
            Self::Certificate => "certificate",
            Self::Node => "node",
            Self::User => "user",
            Self::Oidc => "oidc",
            Self::Token => "token",
            Self::ReadOnly => "read-only",
            Self::Anonymous => "anonymous",
        })
    }
}

impl FromStr for AuthorKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text {
            "unix" => Self::Unix,
            "certificate" => Self::Certificate,
            "node" => Self::Node,
            "user" => Self::User,
            "oidc" => Self::Oidc,
            "token" => Self::Token,
            "read-only" => Self::ReadOnly,
            "anonymous" => Self::Anonymous,
            _ => return Err(format!("unknown kind of caller {text:?}")),
        })
    }
}

impl AuditEntry {
    /// Returns the entry within the limits of the audit log, and without control characters. Callers choose many of the
    /// texts, and people read them in terminals.
    #[must_use]
    pub fn limited(mut self) -> Self {
        let (Author { name, address, client, .. }, Note { action, object, stack, refusal }) =
            (&mut self.author, &mut self.note);
        for text in [name, address, client, action, object, stack, &mut self.subject] {
            *text = into_printable(std::mem::take(text));
        }
        *refusal = shortened(refusal, AUDIT_REFUSAL_BYTES_MAX, true);
        if let Some(Work { failure, .. }) = &mut self.work {
            *failure = shortened(failure, AUDIT_REFUSAL_BYTES_MAX, true);
        }
        let changes = std::mem::take(&mut self.changes);
        // The rest of the room is for the field that counts the others.
        let mut room = AUDIT_ENTRY_BYTES_MAX - self.bytes() - 4 * FIELD_BYTES;
        let count = changes.len();
        for (place, FieldChange { object, field, before, after }) in changes.into_iter().enumerate() {
            let [object, field, before, after] = [object, field, before, after].map(into_printable);
            let change = FieldChange { object, field, before, after };
            let Some(rest) = room.checked_sub(change.bytes()) else {
                let after = (count - place).to_string();
                self.changes.push(FieldChange { field: "Further changes".into(), after, ..FieldChange::default() });
                break;
            };
            room = rest;
            self.changes.push(change);
        }
        self
    }

    /// Returns whether the entry's work has no result yet.
    pub fn is_open(&self) -> bool {
        self.work.as_ref().is_some_and(|work| work.ended.is_none())
    }

    /// Returns the entry's part of [`AUDIT_BYTES_MAX`]. Small entries count as larger, so that this one limit also
    /// keeps the log within [`AUDIT_ENTRIES_MAX`].
    pub fn weight(&self) -> usize {
        self.bytes().max(AUDIT_BYTES_MAX.div_ceil(AUDIT_ENTRIES_MAX))
    }

    fn bytes(&self) -> usize {
        let (Author { name, address, client, .. }, Note { action, object, stack, refusal }) =
            (&self.author, &self.note);
        let texts = [name, address, client, action, object, stack, refusal, &self.subject];
        ENTRY_BYTES
            + self.work.as_ref().map_or(0, |work| work.failure.len())
            + texts.map(String::len).iter().sum::<usize>()
            + self.changes.iter().map(FieldChange::bytes).sum::<usize>()
    }
}

impl FieldChange {
    fn bytes(&self) -> usize {
        FIELD_BYTES + self.object.len() + self.field.len() + self.before.len() + self.after.len()
    }
}

/// Returns a name or value as one line of at most [`AUDIT_TEXT_BYTES_MAX`] bytes, without control characters.
pub fn printable(text: &str) -> String {
    shortened(text, AUDIT_TEXT_BYTES_MAX, false)
}

fn into_printable(text: String) -> String {
    let is_plain = text.len() <= AUDIT_TEXT_BYTES_MAX && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if is_plain { text } else { printable(&text) }
}

fn shortened(text: &str, bytes_max: usize, keeps_lines: bool) -> String {
    // Most texts are plain ASCII, which can be copied at once.
    if text.bytes().take(bytes_max + 1).all(|byte| matches!(byte, b' '..=b'~')) {
        return if text.len() <= bytes_max {
            text.into()
        } else {
            [&text[..bytes_max - '…'.len_utf8()], "…"].concat()
        };
    }
    let mut short = String::new();
    for letter in text.chars() {
        // The two ranges change the direction of the text, so that it would read as something else.
        let is_control = letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let is_kept = !is_control || (keeps_lines && letter == '\n');
        short.push(if is_kept { letter } else { char::REPLACEMENT_CHARACTER });
        if short.len() > bytes_max {
            while short.len() + '…'.len_utf8() > bytes_max {
                short.pop();
            }
            short.push('…');
            break;
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_lose_control_characters_and_are_cut_between_letters() {
        assert_eq!(printable("<b>shop</b>"), "<b>shop</b>");
        assert_eq!(printable("a\n\u{1b}[2J\u{202e}b"), "a\u{fffd}\u{fffd}[2J\u{fffd}b");
        let fits = "a".repeat(AUDIT_TEXT_BYTES_MAX);
        assert_eq!(printable(&fits), fits);
        for end in ["a", "ä", "a\n"] {
            assert_eq!(printable(&format!("{fits}{end}")), format!("{}…", &fits[3..]));
        }
        let cut = printable(&"ä".repeat(AUDIT_TEXT_BYTES_MAX));
        assert!(cut.len() <= AUDIT_TEXT_BYTES_MAX && cut.ends_with("ä…"), "{cut}");
    }

    #[test]
    fn a_large_entry_is_cut_and_counts_the_fields_that_it_leaves_out() {
        let long = || "x\n".repeat(5_000);
        let entry = AuditEntry {
            author: Author { name: long(), address: long(), client: long(), ..Author::default() },
            subject: long(),
            note: Note { action: long(), object: long(), stack: long(), refusal: long() },
            changes: vec![FieldChange { field: "Label a".into(), after: long(), ..FieldChange::default() }; 1_000],
            ..AuditEntry::default()
        }
        .limited();
        assert!(entry.weight() <= AUDIT_ENTRY_BYTES_MAX, "{}", entry.weight());
        assert!(entry.note.refusal.contains('\n') && !entry.author.name.contains('\n'));
        let (last, kept) = entry.changes.split_last().unwrap();
        assert!(kept.len() > 10);
        assert_eq!((last.field.as_str(), &last.after), ("Further changes", &(1_000 - kept.len()).to_string()));
    }

    #[test]
    fn small_entries_reach_the_limit_by_their_number() {
        assert!((19_900..=AUDIT_ENTRIES_MAX).contains(&(AUDIT_BYTES_MAX / AuditEntry::default().weight())));
    }
}
