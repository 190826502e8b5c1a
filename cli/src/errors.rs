//! Errors of commands, with their messages and exit codes.

use std::collections::BTreeSet;
use std::process::ExitCode;

use rswarm_api::status::to_refusal;
use rswarm_types::Refusal;
use rswarm_types::validate::Violation;
use tonic::{Code, Status};

/// The reason why a command ended. The message says what is wrong and what to do. The variant determines the exit code.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An error without a specific exit code.
    #[error("{0}")]
    Failed(String),
    /// Like [`Self::Failed`], but a registry was busy or unreachable, so the same build may succeed later.
    #[error("{0}")]
    Passing(String),
    /// The command line is invalid, or the spec that it describes.
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    NotFound(String),
    /// The name is taken, or the object is in use.
    #[error("{0}")]
    Conflict(String),
    /// The object has changed since this command read it.
    #[error("{0}")]
    Stale(String),
    /// There is no daemon, swarm, manager or leader. Nothing was changed.
    #[error("{0}")]
    NoManager(String),
    /// The change may or may not have happened.
    #[error("outcome unknown: {0}\n       check the current state before you run the command again")]
    OutcomeUnknown(String),
    #[error("{0}")]
    Denied(String),
    /// Several errors. If they concern different objects, the command has still processed the other objects.
    #[error("{}", lines(.0))]
    Several(Vec<Error>),
    /// A container ended with this exit code, or could not start. `why` is the complete text to show.
    #[error("{why}")]
    Ended { code: u8, why: String },
    /// The compared objects are different. This is a result, not a failure.
    #[error("there are differences")]
    Differs,
    /// The reader has closed the output, which is not a failure.
    #[error("the program that reads the output has ended")]
    OutputClosed,
}

/// Maximum length of a line in characters. Longer lines are shortened.
const LINE_MAX: usize = 1_000;
/// Maximum length of a quoted value in characters. Longer values are shortened.
const QUOTE_MAX: usize = 160;

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Returns the exit code: 0 ok, 1 error, 2 usage, 3 not found, 4 conflict, 5 no manager, 6 outcome unknown, 7
    /// permission, 8 differences. For `run`, returns the container's exit code.
    pub fn code(&self) -> u8 {
        match self {
            Self::OutputClosed => 0,
            Self::Failed(_) | Self::Passing(_) => 1,
            Self::Usage(_) => 2,
            Self::NotFound(_) => 3,
            Self::Conflict(_) | Self::Stale(_) => 4,
            Self::NoManager(_) => 5,
            Self::OutcomeUnknown(_) => 6,
            Self::Denied(_) => 7,
            Self::Differs => 8,
            Self::Ended { code, .. } => *code,
            Self::Several(errors) => {
                let mut codes = errors.iter().map(Self::code);
                let first = codes.next().unwrap_or(1);
                if codes.all(|code| code == first) { first } else { 1 }
            }
        }
    }

    /// Returns whether the same command may succeed later, without a change by the user.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Passing(_) | Self::NoManager(_) | Self::OutcomeUnknown(_) => true,
            Self::Several(errors) => errors.iter().all(Self::is_passing),
            _ => false,
        }
    }

    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.code())
    }

    /// Returns the text for stderr, with one `error: …` for each problem. If several objects have the same error, it
    /// appears once.
    pub fn report(&self) -> String {
        match self {
            Self::OutputClosed | Self::Differs => String::new(),
            Self::Ended { why, .. } => why.clone(),
            Self::Several(errors) => {
                let mut told = BTreeSet::new();
                errors.iter().map(Self::report).filter(|text| told.insert(text.clone())).collect()
            }
            other => shortened(&format!("error: {other}\n")),
        }
    }

    /// Returns a single error unchanged, and combines several errors into one.
    pub fn gather(mut errors: Vec<Self>) -> Result<()> {
        match errors.len() {
            0 => Ok(()),
            1 => Err(errors.remove(0)),
            _ => Err(Self::Several(errors)),
        }
    }

    /// Returns one error for each violated rule.
    pub fn violations(violations: &[Violation]) -> Self {
        Self::Several(violations.iter().map(|v| Self::Usage(v.to_string())).collect())
    }
}

/// Shortens long lines of a message, because it may quote a whole file.
pub fn shortened(text: &str) -> String {
    let line = |line: &str| cut(&with_short_quote(line), LINE_MAX * 3 / 4, LINE_MAX / 4);
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// Shortens the quoted value in a line, so that the explanation after it stays visible.
fn with_short_quote(line: &str) -> String {
    let begin = line.find('"').map_or(0, |at| at + 1);
    let end = line.rfind("\": ").or_else(|| line.rfind('"')).unwrap_or(0);
    match line.get(begin..end) {
        Some(value) => format!("{}{}{}", &line[..begin], cut(value, QUOTE_MAX * 3 / 4, QUOTE_MAX / 4), &line[end..]),
        None => line.to_owned(),
    }
}

/// Keeps only the first `head` and the last `tail` characters of a longer text.
fn cut(text: &str, head: usize, tail: usize) -> String {
    let length = text.chars().count();
    if length <= head + tail {
        return text.to_owned();
    }
    let part = |from, count| text.chars().skip(from).take(count).collect::<String>();
    format!("{} … {}", part(0, head), part(length - tail, tail))
}

fn lines(errors: &[Error]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        if let Some(refusal) = to_refusal(&status) {
            return refusal.into();
        }
        let text = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument => Self::Usage(text),
            Code::NotFound => Self::NotFound(with_list(text)),
            Code::AlreadyExists | Code::Aborted => Self::Conflict(text),
            Code::PermissionDenied | Code::Unauthenticated => Self::Denied(text),
            Code::FailedPrecondition | Code::Unavailable => Self::NoManager(text),
            Code::DeadlineExceeded => {
                Self::OutcomeUnknown(text.trim_start_matches("the outcome is unknown: ").to_owned())
            }
            Code::Unimplemented if text.is_empty() => {
                Self::Failed("the daemon does not support this call: its version differs from this program's\n       compare them: rswarm version".into())
            }
            _ if text.is_empty() => Self::Failed(format!("the daemon answered only: {}", status.code())),
            _ => Self::Failed(text),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let text = refusal.to_string();
        match refusal {
            Refusal::Invalid(violations) if violations.len() > 1 => Self::violations(&violations),
            Refusal::Invalid(_) => Self::Usage(text),
            // The managers look for a volume on all nodes.
            Refusal::NotFound { kind, near, .. } if near.is_empty() && kind == "volume" => {
                Self::NotFound(with_list_of("managed volume", text))
            }
            Refusal::NotFound { kind, near, .. } if near.is_empty() => Self::NotFound(with_list_of(&kind, text)),
            Refusal::NotFound { .. } => Self::NotFound(text),
            Refusal::Conflict(_) => Self::Conflict(text),
            Refusal::Stale { .. } => Self::Stale(text),
            Refusal::Denied(_) => Self::Denied(text),
            Refusal::Exhausted(_) | Refusal::Unsupported(_) => Self::Failed(text),
        }
    }
}

/// Adds the command that lists the existing objects of this kind to a "not found" message.
pub fn with_list_of(kind: &str, text: String) -> String {
    let list = match kind {
        "service" | "node" | "network" | "stack" | "secret" | "config" | "volume" | "image" | "user" | "token" => {
            format!("rswarm {kind} ls")
        }
        "managed volume" | "kept copy" => "rswarm volume ls --cluster".into(),
        "backup target" => "rswarm backup-target ls".into(),
        "container" => "rswarm ps --all".into(),
        "container, task or service" => "rswarm ps --all, rswarm service ls".into(),
        _ => return text,
    };
    format!("{text}\n       these exist: {list}")
}

/// Calls [`with_list_of`] for a message of the daemon, `no such KIND: NAME`.
fn with_list(text: String) -> String {
    let kind = text.strip_prefix("no such ").and_then(|rest| rest.split_once(':')).map(|(kind, _)| kind.to_owned());
    match kind {
        Some(kind) => with_list_of(&kind, text),
        None => text,
    }
}

impl From<rswarm_api::WireError> for Error {
    fn from(error: rswarm_api::WireError) -> Self {
        Self::Failed(format!("the daemon's answer cannot be read: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_api::status::from_refusal;

    fn code(refusal: &Refusal) -> u8 {
        Error::from(from_refusal(refusal)).code()
    }

    #[test]
    fn each_refusal_has_its_exit_code() {
        assert_eq!(code(&Refusal::invalid("name", "it is empty")), 2);
        assert_eq!(code(&Refusal::not_found("service", "web")), 3);
        assert_eq!(code(&Refusal::Conflict("taken".into())), 4);
        assert_eq!(code(&Refusal::Stale { kind: "service".into(), name: "web".into(), at: 2, from: 1 }), 4);
        assert_eq!(code(&Refusal::Denied("no".into())), 7);
        assert_eq!(code(&Refusal::Exhausted("full".into())), 1);
    }

    #[test]
    fn an_unknown_name_lists_the_existing_ones() {
        let text = |refusal: &Refusal| Error::from(from_refusal(refusal)).report();
        let list = "error: service \"wbe\" not found\n       these exist: rswarm service ls\n";
        assert_eq!(text(&Refusal::not_found("service", "wbe")), list);
        let near = Refusal::NotFound { kind: "service".into(), name: "wbe".into(), near: "web".into() };
        assert_eq!(text(&near), "error: service \"wbe\" not found; did you mean \"web\"?\n");
        assert!(text(&Refusal::not_found("volume", "dta")).ends_with("rswarm volume ls --cluster\n"));
        let text = Error::from(Status::not_found("no such volume: dta")).report();
        assert_eq!(text, "error: no such volume: dta\n       these exist: rswarm volume ls\n");
    }

    #[test]
    fn statuses_without_a_refusal_have_an_exit_code_too() {
        let of = |code| Error::from(Status::new(code, "why")).code();
        assert_eq!(of(Code::FailedPrecondition), 5);
        assert_eq!(of(Code::Unavailable), 5);
        assert_eq!(of(Code::DeadlineExceeded), 6);
        assert_eq!(of(Code::PermissionDenied), 7);
        assert_eq!(of(Code::Internal), 1);
    }

    #[test]
    fn several_errors_keep_their_exit_code_only_if_all_agree() {
        let missing = || Error::NotFound("service \"a\" not found".into());
        assert_eq!(Error::Several(vec![missing(), missing()]).code(), 3);
        assert_eq!(Error::Several(vec![missing(), Error::Denied("no".into())]).code(), 1);
        let text = Error::Several(vec![missing(), missing()]).report();
        assert_eq!(text, "error: service \"a\" not found\n", "once is enough");
    }

    #[test]
    fn a_long_quoted_value_is_shortened_in_the_middle() {
        let text =
            Error::Usage(format!("invalid --env \"{}\": no variable name\n       allowed: x", "ü".repeat(300_000)))
                .report();
        assert!(text.chars().count() < 250, "{}", text.len());
        assert!(
            text.starts_with("error: invalid --env \"üü")
                && text.ends_with("\": no variable name\n       allowed: x\n")
        );
    }

    #[test]
    fn all_violations_are_shown_each_as_an_error() {
        let violations = ["one", "two"].map(|f| Violation { field: f.into(), message: "bad".into() });
        let text = Error::from(from_refusal(&Refusal::Invalid(violations.into()))).report();
        assert_eq!(text, "error: invalid one: bad\nerror: invalid two: bad\n");
    }
}
