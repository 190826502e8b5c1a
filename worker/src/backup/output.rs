//! Reads restic's output and exit codes.

use rswarm_api::pb;
use rswarm_types::sort::SortExt;
use serde_json::Value;

/// The oldest restic that has distinct exit codes for a missing repository and a wrong password.
pub const VERSION_MIN: [u32; 3] = [0, 17, 1];
/// Start of the tag that names a volume in a snapshot.
pub const VOLUME_TAG: &str = "volume:";
/// Starts of the tags with the ids of the cluster and the group, and with the backup's log entry as `ERA.INDEX`.
pub const CLUSTER_TAG: &str = "cluster:";
pub const GROUP_TAG: &str = "group:";
pub const ORDER_TAG: &str = "order:";
/// Start of the tag with the bytes that the files occupied on disk. restic's own sizes include the holes of sparse files.
pub const USAGE_TAG: &str = "usage:";
/// Start of each tag that names a file which changed while restic read it, as `VOLUME/PATH`.
pub const CHANGED_TAG: &str = "changed:";
/// Maximum length of a line, in bytes. The list of snapshots is one line, with about 1 KB for each.
const LINE_BYTES_MAX: usize = 32 << 20;
/// Number of restic's messages that an error shows. The first ones have the cause, and the last ones the result.
const MESSAGES_MAX: usize = 4;
/// Maximum length of each message, in characters.
const MESSAGE_CHARS_MAX: usize = 300;

/// Why restic failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResticError {
    #[error("{}", rswarm_types::message::NO_REPOSITORY)]
    Missing,
    #[error("the recovery key does not fit the backups at this address")]
    WrongKey,
    #[error("another restic has locked the repository; the lock of a killed restic expires after 30 minutes")]
    Locked,
    #[error("restic could not read all files: {0}")]
    Incomplete(String),
    #[error("cannot reach the repository: {0}")]
    Unreachable(String),
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    #[error("{0}")]
    Failed(String),
}

impl ResticError {
    /// Returns the beginning of the id of the snapshot that has made a list fail.
    pub(super) fn unreadable_snapshot(&self) -> Option<&str> {
        let Self::Failed(text) = self else { return None };
        text.split_once("failed to load snapshot ")?.1.split_once(':').map(|(id, _)| id)
    }

    /// Returns whether a disk or a quota is full. restic has no exit code for that.
    pub(super) fn is_lack_of_space(&self) -> bool {
        let Self::Failed(text) = self else { return false };
        text.contains("no space left on device") || text.contains("quota exceeded")
    }
}

/// The output of one restic process so far.
#[derive(Default)]
pub struct Output {
    /// The unfinished lines of standard output and standard error.
    rests: [Vec<u8>; 2],
    /// The last line of standard output that does not show progress.
    pub answer: String,
    /// The lines of standard output that are an id, as `restic list` prints them.
    pub ids: Vec<String>,
    /// Bytes done, and bytes in total.
    pub progress: Option<(u64, u64)>,
    /// Number of failed requests that restic repeats.
    pub retries: usize,
    /// restic could not read a file that is still there.
    pub has_unreadable_file: bool,
    messages: Vec<String>,
}

impl Output {
    pub fn take(&mut self, is_stderr: bool, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let rest = &mut self.rests[usize::from(is_stderr)];
            if rest.len() < LINE_BYTES_MAX {
                rest.extend_from_slice(piece);
            }
            if piece.ends_with(b"\n") {
                let line = std::mem::take(rest);
                self.take_line(is_stderr, String::from_utf8_lossy(&line).trim());
            }
        }
    }

    fn take_line(&mut self, is_stderr: bool, line: &str) {
        if line.is_empty() {
            return;
        }
        let json = if line.starts_with('{') { serde_json::from_str(line).unwrap_or_default() } else { Value::Null };
        if json["message_type"] == "status" {
            let done = json["bytes_done"].as_u64().or(json["bytes_restored"].as_u64());
            self.progress = Some((done.unwrap_or(0), json["total_bytes"].as_u64().unwrap_or(0)));
        } else if is_stderr {
            let mut text = json["message"].as_str().or(json["error"]["message"].as_str()).unwrap_or(line);
            let has_vanished = ["no such file or directory", "not a directory", "changed type"];
            self.has_unreadable_file |=
                json["message_type"] == "error" && !has_vanished.iter().any(|why| text.contains(why));
            if let Some((_, rest)) = text.split_once("returned error, retrying after ") {
                self.retries += 1;
                text = rest.split_once(": ").map_or(rest, |(_, cause)| cause);
            }
            let text = text.trim().trim_start_matches("Fatal: ").chars().take(MESSAGE_CHARS_MAX);
            let text: String = text.map(|c| if c.is_control() { ' ' } else { c }).collect();
            self.messages.retain(|earlier| *earlier != text);
            self.messages.push(text);
            if self.messages.len() > MESSAGES_MAX {
                self.messages.remove(MESSAGES_MAX / 2);
            }
        } else if line.len() == 64 && line.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            self.ids.push(line.to_owned());
        } else {
            line.clone_into(&mut self.answer);
        }
    }

    /// Returns restic's messages on one line.
    pub fn messages(&self) -> String {
        self.messages.join("; ")
    }

    /// Returns the result for an exit code, which is 128 + N after signal N.
    pub fn end(&mut self, code: i32) -> Result<(), ResticError> {
        self.take(false, b"\n");
        self.take(true, b"\n");
        Err(match code {
            0 => return Ok(()),
            3 => ResticError::Incomplete(self.messages()),
            // `restic check` has no exit code of its own for this.
            1 if self.messages().contains("repository contains errors") => ResticError::Damaged(self.messages()),
            10 => ResticError::Missing,
            11 => ResticError::Locked,
            12 => ResticError::WrongKey,
            129.. => ResticError::Failed(format!("restic was stopped by signal {}", code - 128)),
            _ => ResticError::Failed(format!("restic exited with code {code}: {}", self.messages())),
        })
    }
}

/// Returns whether the output of `restic version` names a version that rswarm can use.
pub fn is_new_enough(text: &str) -> bool {
    let Some(version) = text.strip_prefix("restic ") else { return false };
    let numbers: Vec<u32> = version.split(['.', '-', ' ']).take(3).map_while(|part| part.parse().ok()).collect();
    <[u32; 3]>::try_from(numbers).is_ok_and(|numbers| numbers >= VERSION_MIN)
}

/// Returns the snapshot's id and size from the last line of `restic backup --json`.
pub fn summary(line: &str) -> Option<(String, u64)> {
    let json: Value = serde_json::from_str(line).ok()?;
    Some((json["snapshot_id"].as_str()?.to_owned(), json["total_bytes_processed"].as_u64().unwrap_or(0)))
}

/// Returns the value of [`USAGE_TAG`] from the output of `restic snapshots --json ID`.
pub fn usage(line: &str) -> Option<u64> {
    let json: Value = serde_json::from_str(line).ok()?;
    json[0]["tags"].as_array()?.iter().find_map(|tag| tag.as_str()?.strip_prefix(USAGE_TAG)?.parse().ok())
}

/// Returns a size from a line of JSON. restic omits sizes that are 0.
pub fn size(line: &str, key: &str) -> Result<u64, ResticError> {
    let json: Value =
        serde_json::from_str(line).map_err(|error| ResticError::Failed(format!("restic reported no size: {error}")))?;
    Ok(json[key].as_u64().unwrap_or(0))
}

/// Reads the output of `restic snapshots --json`, and returns the oldest backup first.
pub fn snapshots(line: &str) -> Option<Vec<pb::StoredBackup>> {
    let time = |json: &Value| json.as_str()?.parse::<jiff::Timestamp>().ok();
    let mut all: Vec<Value> = serde_json::from_str(line).ok()?;
    // restic applies no filter to snapshots that a command names.
    all.retain(|json| json["hostname"].as_str().is_none_or(|host| host == "rswarm"));
    // The time that rswarm gives to a snapshot has whole seconds.
    all.order_by_cached_key(|json| (time(&json["time"]), time(&json["summary"]["backup_start"])));
    let read = |json: &Value| {
        let texts = |key: &'static str| json[key].as_array().into_iter().flatten().filter_map(Value::as_str);
        let tag = |start: &str| texts("tags").find_map(|tag| tag.strip_prefix(start));
        let (era, index) = tag(ORDER_TAG).unwrap_or("0.0").split_once('.')?;
        // restic records the absolute paths in the group's copy.
        let inside = |path: &str| Some(path.split_once("/_groups/")?.1.split_once("/volumes/")?.1.to_owned());
        Some(pb::StoredBackup {
            id: json["id"].as_str()?.to_owned(),
            at: u64::try_from(time(&json["time"])?.as_millisecond()).ok()?,
            size: json["summary"]["total_bytes_processed"].as_u64().unwrap_or(0),
            volumes: texts("tags").filter_map(|tag| Some(tag.strip_prefix(VOLUME_TAG)?.to_owned())).collect(),
            cluster: tag(CLUSTER_TAG).unwrap_or_default().to_owned(),
            group: tag(GROUP_TAG).unwrap_or_default().to_owned(),
            era: era.parse().ok()?,
            index: index.parse().ok()?,
            changed: texts("tags").filter_map(|tag| Some(tag.strip_prefix(CHANGED_TAG)?.to_owned())).collect(),
            paths: texts("paths").filter_map(inside).collect(),
            ..pb::StoredBackup::default()
        })
    };
    all.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restic_before_0_17_1_is_too_old() {
        for (text, expected) in [
            ("restic 0.14.0 compiled with go1.19.8 on linux/amd64", false),
            ("restic 0.17.0 compiled with go1.22.5 on linux/amd64", false),
            ("restic 0.17.1-dev (compiled manually)", true),
            ("restic 0.18.0 compiled with go1.24.4 on linux/amd64", true),
            ("restic 1.0.0 compiled", true),
            ("restic unknown", false),
        ] {
            assert_eq!(is_new_enough(text), expected, "{text}");
        }
    }

    #[test]
    fn progress_and_the_summary_survive_any_split_of_the_output() {
        let text = r#"{"message_type":"status","total_bytes":9,"bytes_done":4}
{"message_type":"summary","total_bytes_processed":9,"snapshot_id":"eb7f"}"#;
        for size in 1..text.len() {
            let mut output = Output::default();
            text.as_bytes().chunks(size).for_each(|piece| output.take(false, piece));
            assert_eq!((output.end(0), output.progress), (Ok(()), Some((4, 9))));
            assert_eq!(summary(&output.answer), Some(("eb7f".to_owned(), 9)));
        }
    }

    #[test]
    fn a_repeated_request_gives_its_cause_once() {
        let mut output = Output::default();
        for delay in ["1.2s", "5.3s"] {
            let line = format!("Stat(<config/>) returned error, retrying after {delay}: Stat: no such bucket\n");
            output.take(true, line.as_bytes());
        }
        output.take(true, br#"{"message_type":"exit_error","code":1,"message":"Fatal: gave\nup"}"#);
        let error = output.end(1).unwrap_err().to_string();
        assert_eq!((output.retries, &*error), (2, "restic exited with code 1: Stat: no such bucket; gave up"));
    }

    #[test]
    fn snapshots_are_ordered_by_their_instant_in_any_time_zone() {
        let line = r#"[{"time":"1970-01-01T00:00:02Z","id":"b","tags":["volume:db","mine"]},
            {"time":"1970-01-01T01:00:01.5+01:00","id":"a","summary":{"total_bytes_processed":7}}]"#;
        let a = pb::StoredBackup { id: "a".into(), at: 1_500, size: 7, ..Default::default() };
        let b =
            pb::StoredBackup { id: "b".into(), at: 2_000, size: 0, volumes: vec!["db".into()], ..Default::default() };
        assert_eq!(snapshots(line), Some(vec![a, b]));
        assert_eq!(snapshots(r#"[{"id":"a"}]"#), None);
    }

    #[test]
    fn only_errors_in_the_repository_count_as_damage() {
        let ended = |code, text: &str| {
            let mut output = Output::default();
            output.take(true, text.as_bytes());
            output.end(code).unwrap_err()
        };
        assert!(matches!(ended(1, "pack 1a: bad hash\nFatal: repository contains errors"), ResticError::Damaged(_)));
        assert!(matches!(ended(1, "Fatal: unable to open repository"), ResticError::Failed(_)));
        assert_eq!(ended(11, "repository is already locked"), ResticError::Locked);
    }

    #[test]
    fn a_snapshot_has_its_cluster_order_and_paths() {
        let line = r#"[{"time":"1970-01-01T00:00:02Z","id":"b","tags":["cluster:c","order:1.20"],
            "paths":["/volumes/_groups/g/copy/metadata","/volumes/_groups/g/copy/volumes/db/volumes/a"]}]"#;
        let backup = snapshots(line).unwrap().remove(0);
        assert_eq!((&*backup.cluster, backup.era, backup.index), ("c", 1, 20));
        assert_eq!(backup.paths, ["db/volumes/a"]);
    }
}
