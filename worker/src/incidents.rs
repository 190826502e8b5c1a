//! The node's list of crashes, kills and shortages, which outlives a reboot.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use prost::Message;
use rswarm_api::{Wire as _, pb};
use rswarm_types::access::hide;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::load::LoadQuestion;
use rswarm_types::message::bare_error;
use rswarm_types::task::{Task, TaskStatus};
use rswarm_types::{ServiceId, TimestampMs};

use crate::pressure::short_name;

/// Folder for the incidents, events and samples, below the data folder.
pub const HISTORY: &str = "history";
/// Maximum number of incidents of the node, and of one service.
const KEPT_MAX: usize = 500;
const OF_SERVICE_MAX: usize = 50;
const AGE_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// A repetition within this time only raises the count, so that a crash loop does not push out its cause.
const REPEAT_MS: u64 = 15 * 60_000;
const TEXT_CHARS_MAX: usize = 400;
/// Unused bytes at the end of a file, enough for about a hundred incidents.
const SPARE_BYTES: usize = 32 << 10;
/// Extension of a file while it is being written.
const UNFINISHED: &str = "new";

pub struct Incidents {
    /// `None` if the node keeps no history on its disk.
    file: Option<PathBuf>,
    /// The list, oldest first, and whether the file lacks a change.
    list: Mutex<(pb::NodeHistory, bool)>,
}

/// Reads a file of the history. A damaged file counts as empty, because nothing depends on it.
pub fn read<M: Message + Default>(file: &Path) -> M {
    let decoded =
        std::fs::read(file).and_then(|bytes| M::decode_length_delimited(&bytes[..]).map_err(io::Error::other));
    decoded.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(file = %file.display(), %error, "cannot read a part of the node's history");
        }
        M::default()
    })
}

/// Removes the half-written files that a crash has left in the history. Call this before a worker starts.
pub fn remove_unfinished_history(data_dir: &Path) {
    // Errors do no harm: the next write replaces such a file.
    for entry in std::fs::read_dir(data_dir.join(HISTORY)).into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|end| end == UNFINISHED) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Replaces a file of the history. Blocks the thread.
pub fn write(file: &Path, content: &impl Message) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(file.parent().unwrap_or(file))?;
    let mut bytes = content.encode_length_delimited_to_vec();
    let length = bytes.len();
    bytes.resize(length + SPARE_BYTES, 0);
    rswarm_files::replace(file, &file.with_extension(UNFINISHED), &bytes, 0o600).or_else(|error| {
        if error.kind() != io::ErrorKind::StorageFull {
            return Err(error);
        }
        // A full disk is worth remembering, so use the spare bytes of the present file.
        let present = std::fs::File::options().write(true).open(file)?;
        if present.metadata()?.len() < length as u64 {
            return Err(error);
        }
        present.write_all_at(&bytes[..length], 0).and_then(|()| present.sync_data())
    })
}

impl Incidents {
    pub fn open(folder: Option<&Path>) -> Self {
        let file = folder.map(|folder| folder.join("incidents"));
        let is_missing = file.as_ref().is_some_and(|file| !file.exists());
        Self { list: Mutex::new((file.as_deref().map(read).unwrap_or_default(), is_missing)), file }
    }

    fn list(&self) -> MutexGuard<'_, (pb::NodeHistory, bool)> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note(&self, now: TimestampMs, service: Option<ServiceId>, topic: &str, text: String) {
        let (service, short) = (service.to_pb(), |text: &str| text.chars().take(TEXT_CHARS_MAX).collect::<String>());
        let (topic, text) = (short(topic), short(&text));
        let (history, is_unsaved) = &mut *self.list();
        let all = &mut history.incidents;
        *is_unsaved = true;
        let repeats = |old: &&mut pb::Incident| {
            old.service == service && old.topic == topic && now.0.abs_diff(old.last_at) < REPEAT_MS
        };
        if let Some(old) = all.iter_mut().rfind(repeats) {
            (old.count, old.last_at) = (old.count + 1, now.0);
            return;
        }
        all.retain(|old| now.0.saturating_sub(old.last_at) < AGE_MS_MAX);
        let own = || (0..).zip(&*all).filter(|(_, old)| service.is_some() && old.service == service);
        // A service with many incidents loses those in the middle, and keeps how they began.
        let middle = own().nth(OF_SERVICE_MAX / 5).filter(|_| own().count() >= OF_SERVICE_MAX).map(|(at, _)| at);
        if let Some(at) = middle.or((all.len() >= KEPT_MAX).then_some(0)) {
            all.remove(at);
        }
        all.push(pb::Incident { at: now.0, last_at: now.0, count: 1, service, topic, text });
    }

    /// Adds a task's failure, without the settings that viewers must not read.
    pub fn note_failure(&self, now: TimestampMs, node: &str, task: &AssignedTask, why: &str) {
        let status = TaskStatus { error: why.to_owned(), ..TaskStatus::default() };
        let hidden = hide::task(&Task { spec: task.spec.clone(), status, ..Task::default() });
        let text = format!("{} failed on {node}: {}", short_name(task), bare_error(&hidden.status.error));
        let service = (!task.is_standalone()).then_some(task.service);
        self.note(now, service, &text.replace(&task.id.to_string(), ""), text);
    }

    /// Adds that a task gets the node's own image, because the registry has not delivered the newest one.
    pub fn note_old_image(&self, now: TimestampMs, node: &str, task: &AssignedTask, why: &str) {
        let (name, image) = (&task.spec.name, &task.spec.task.container.image);
        // A download ahead of an update belongs to no service. The new task asks the registry again.
        if !name.is_empty() {
            let text = format!("{name} uses the image {image} that {node} already had, which may be outdated: {why}");
            self.note(now, Some(task.service), &format!("old image {image}"), text);
        }
    }

    /// Returns the incidents that a question selects.
    pub fn answer(&self, question: &LoadQuestion) -> Vec<pb::Incident> {
        let Some(since) = question.incidents_since else { return Vec::new() };
        let services = question.services.to_pb();
        let is_wanted = |own: &&pb::Incident| {
            own.last_at >= since && (question.is_of_all || own.service.as_ref().is_some_and(|id| services.contains(id)))
        };
        self.list().0.incidents.iter().filter(is_wanted).cloned().collect()
    }

    pub fn is_unsaved(&self) -> bool {
        self.file.is_some() && self.list().1
    }

    /// Writes the list to its file. Blocks the thread.
    pub fn save(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let history = {
            let mut list = self.list();
            list.1 = false;
            list.0.clone()
        };
        write(file, &history).inspect_err(|_| self.list().1 = true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_counted_and_a_reader_gets_only_the_selected_services_after_a_reboot() {
        let folder = tempfile::tempdir().unwrap();
        let incidents = Incidents::open(Some(folder.path()));
        for (at, service) in [(2, 1), (3, 2), (4, 1), (5 + REPEAT_MS, 1)] {
            incidents.note(TimestampMs(at), Some(ServiceId(service)), "crash", format!("at {at}"));
        }
        (0..KEPT_MAX)
            .for_each(|code| incidents.note(TimestampMs(9), Some(ServiceId(3)), &code.to_string(), code.to_string()));
        incidents.save().unwrap();

        let incidents = Incidents::open(Some(folder.path()));
        incidents.note(TimestampMs(6), None, "boot", "n1 came back after a reboot".into());
        let told = |service, is_of_all| {
            let question = LoadQuestion {
                incidents_since: Some(4),
                services: vec![ServiceId(service)],
                is_of_all,
                ..Default::default()
            };
            incidents.answer(&question).into_iter().map(|own| (own.text, own.count)).collect::<Vec<_>>()
        };
        assert_eq!(told(1, false), [("at 2".into(), 2), ("at 900005".into(), 1)]);
        assert_eq!(
            (told(2, false).len(), told(3, false).len(), told(3, false)[0].0.as_str()),
            (0, OF_SERVICE_MAX, "0")
        );
        assert_eq!(told(0, true).pop().unwrap().0, "n1 came back after a reboot");
    }

    #[test]
    fn an_old_image_is_noted_for_a_task_but_not_for_a_download_ahead() {
        let incidents = Incidents::open(None);
        for name in ["", "web"] {
            let mut spec = rswarm_types::spec::ServiceSpec { name: name.into(), ..Default::default() };
            spec.task.container.image = "app:1".into();
            let task = AssignedTask { service: ServiceId(1), spec: spec.into(), ..AssignedTask::default() };
            incidents.note_old_image(TimestampMs(1), "n1", &task, "timeout");
        }
        let question = LoadQuestion { incidents_since: Some(0), services: vec![ServiceId(1)], ..Default::default() };
        let texts: Vec<String> = incidents.answer(&question).into_iter().map(|own| own.text).collect();
        assert_eq!(texts, ["web uses the image app:1 that n1 already had, which may be outdated: timeout"]);
    }
}
