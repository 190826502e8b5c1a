//! The restic commands for one repository.

use std::path::PathBuf;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_runtime::blocking;
use rswarm_types::limits::BACKUP_RUN_MS;
use rswarm_types::volume::{EntryId, Retention};
use rswarm_types::{Bytes, GroupId, TimestampMs};

use super::new_repository;
use super::output::{self, CHANGED_TAG, CLUSTER_TAG, GROUP_TAG, ORDER_TAG, Output, ResticError, USAGE_TAG, VOLUME_TAG};
use super::program::{Call, Runner, Watch};

/// Host name in all snapshots. restic groups them by this name alone, so that a move does not split the history.
const HOST: &str = "--host=rswarm";
const GROUP_BY: &str = "--group-by=host";
/// Lets a command wait for a check or another command that has locked the repository.
const RETRY_LOCK: &str = "--retry-lock=5m";
/// Maximum time for the first contact with a repository.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a first command may be one that restic retries.
const CONTACT_AFTER: Duration = Duration::from_secs(2);
/// Number of failed requests that end the first contact. restic itself retries for 15 minutes, even after a refusal.
const CONTACT_RETRIES: usize = 3;
/// Time after which the lock of a killed restic has expired.
const LOCK_EXPIRES_WITHIN: Duration = Duration::from_secs(35 * 60);
/// Number of parts of the data, of which each maintenance reads one.
const CHECK_PARTS: u64 = 10;
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

/// Receives the bytes that are done, and the bytes in total.
pub type OnProgress<'a> = &'a (dyn Fn(Bytes, Bytes) + Send + Sync);

/// A restic repository, which may not exist yet. If the future of a method is dropped, restic is stopped.
pub struct Repository {
    runner: Runner,
    env: Vec<String>,
    dir: PathBuf,
    /// The path and the password, if the target is a folder.
    folder: Option<(PathBuf, String)>,
    /// Further arguments of `restic backup` and of `restic forget`.
    tags: Vec<String>,
    scope: Vec<String>,
    /// restic reads folders that are in use, so a file that has vanished is no error.
    reads_live: bool,
    /// The paths that a snapshot leaves out.
    excluded: Vec<String>,
}

/// A complete snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub id: String,
    pub size: Bytes,
}

impl Repository {
    pub(super) fn new(runner: Runner, env: Vec<String>, dir: PathBuf, folder: Option<(PathBuf, String)>) -> Self {
        Self { runner, env, dir, folder, tags: Vec::new(), scope: Vec::new(), reads_live: false, excluded: Vec::new() }
    }

    /// Names the origin of the next snapshot. The retention then removes only snapshots of this cluster and group, and
    /// never that snapshot, whatever its time is. A removed volume with the same name had another group.
    pub(crate) fn set_origin(&mut self, cluster: &str, group: GroupId, entry: EntryId) {
        let (cluster, order) =
            (format!("--tag={CLUSTER_TAG}{cluster}"), format!("{ORDER_TAG}{}.{}", entry.era, entry.index));
        self.tags = vec![cluster.clone(), format!("--tag={GROUP_TAG}{group}"), format!("--tag={order}")];
        // Tags in one argument must all match.
        self.scope = vec![format!("{cluster},{GROUP_TAG}{group}"), format!("--keep-tag={order}")];
    }

    /// Lets the retention remove only the snapshots of this volume, or of the cluster with this id.
    pub fn forget_only(&mut self, name: &str) {
        self.scope = vec![format!("--tag={VOLUME_TAG}{name}")];
    }

    pub(crate) fn read_live(&mut self, excluded: Vec<String>) {
        (self.reads_live, self.excluded) = (true, excluded);
    }

    /// Records in the next snapshot how much space its files occupy. Call this after [`Self::set_origin`].
    pub(crate) fn set_usage(&mut self, bytes: u64) {
        self.tags.push(format!("--tag={USAGE_TAG}{bytes}"));
    }

    /// Checks that the repository exists and the password fits. Call this first: only it fails quickly.
    ///
    /// # Errors
    /// Returns [`ResticError::Missing`] only if the target has answered.
    pub async fn contact(&self) -> Result<(), ResticError> {
        self.briefly(&["cat", "config", "--no-lock"]).await
    }

    /// Creates the repository.
    ///
    /// # Errors
    /// Returns an error if it exists, or if the target cannot be written.
    pub async fn create(&self) -> Result<(), ResticError> {
        let Some((folder, password)) = self.folder.clone() else { return self.briefly(&["init"]).await };
        let created = blocking(move || (!folder.exists()).then(|| new_repository::create(&folder, &password))).await;
        match created.map_err(|error| ResticError::Failed(error.to_string()))? {
            Some(created) => {
                created.map_err(|error| ResticError::Failed(format!("cannot create the repository: {error}")))
            }
            None => self.briefly(&["init"]).await,
        }
    }

    /// Runs a reading command in place of [`Self::contact`]. It fails as soon as that would, and otherwise saves its time.
    ///
    /// # Errors
    /// Returns the error of either.
    pub async fn first<T>(&self, command: impl Future<Output = Result<T, ResticError>>) -> Result<T, ResticError> {
        let mut command = std::pin::pin!(command);
        match tokio::time::timeout(CONTACT_AFTER, &mut command).await {
            Ok(ended) => ended,
            Err(_) => tokio::try_join!(self.contact(), command).map(|((), answer)| answer),
        }
    }

    /// Stores a snapshot of paths that are relative to the folder of [`super::Files`]. The caller must check that they
    /// exist, because restic skips missing ones and succeeds.
    ///
    /// # Errors
    /// Returns an error unless restic has read every file. An incomplete snapshot is removed.
    pub async fn store(
        &self,
        paths: &[String],
        volumes: &[String],
        at: TimestampMs,
        progress: OnProgress<'_>,
    ) -> Result<Stored, ResticError> {
        self.store_with(paths, self.tags_of(volumes), at, progress).await
    }

    /// Like [`Self::store`], but no release restores the snapshot, and no retention counts it, until [`Self::approve`].
    /// restic takes the files that look unchanged from `parent`; `None` = from the latest snapshot.
    pub(super) async fn store_unchecked(
        &self,
        paths: &[String],
        (cluster, parent): (&str, Option<String>),
        at: TimestampMs,
        progress: OnProgress<'_>,
    ) -> Result<Stored, ResticError> {
        let flags = [Some(format!("--tag={CLUSTER_TAG}{cluster}")), parent.map(|id| format!("--parent={id}"))];
        self.store_with(paths, flags.into_iter().flatten().collect(), at, progress).await
    }

    /// Gives an unchecked snapshot its tags, and with them another id. `changed` are the files that make it inexact.
    pub(super) async fn approve(&self, id: &str, volumes: &[String], changed: &[String]) -> Result<(), ResticError> {
        let mut arguments = words(&["tag", "--retry-lock=1m", id]);
        arguments.extend(self.tags_of(volumes).iter().map(|tag| tag.replacen("--tag=", "--set=", 1)));
        // A comma would separate two tags.
        arguments.extend(changed.iter().map(|path| format!("--set={CHANGED_TAG}{}", path.replace(',', " "))));
        let began = tokio::time::Instant::now();
        loop {
            match self.quietly(arguments.clone()).await {
                Err(ResticError::Locked) if began.elapsed() < LOCK_EXPIRES_WITHIN => self.remove_stale_locks().await?,
                tagged => return tagged.map(drop),
            }
        }
    }

    /// Removes the snapshots with these ids. Like [`Self::forget`], it leaves a locked repository to the next backup.
    pub(super) async fn remove(&self, ids: Vec<String>) -> Result<(), ResticError> {
        match self.quietly([words(&["forget", "--retry-lock=30s"]), ids].concat()).await {
            Err(ResticError::Locked) => Ok(()),
            removed => removed.map(drop),
        }
    }

    fn tags_of(&self, volumes: &[String]) -> Vec<String> {
        volumes.iter().map(|name| format!("--tag={VOLUME_TAG}{name}")).chain(self.tags.iter().cloned()).collect()
    }

    async fn store_with(
        &self,
        paths: &[String],
        flags: Vec<String>,
        at: TimestampMs,
        progress: OnProgress<'_>,
    ) -> Result<Stored, ResticError> {
        self.remove_stale_locks().await?;
        let at = jiff::Timestamp::from_millisecond(i64::try_from(at.0).unwrap_or(i64::MAX));
        let at = at.map_err(|error| ResticError::Failed(error.to_string()))?;
        let mut arguments = words(&["backup", "--json", "--cleanup-cache", HOST, GROUP_BY, RETRY_LOCK]);
        arguments.push(format!("--time={}", at.strftime("%Y-%m-%d %H:%M:%S")));
        arguments.extend(flags);
        arguments.extend(self.excluded.iter().map(|path| format!("--exclude={}", literal(path))));
        arguments.push("--".to_owned());
        arguments.extend_from_slice(paths);
        let mut output = Output::default();
        let ended = match self.run(arguments, &mut output, progress).await {
            Err(ResticError::Incomplete(_)) if self.reads_live && !output.has_unreadable_file => Ok(()),
            ended => ended,
        };
        match (ended, output::summary(&output.answer)) {
            (Ok(()), Some((id, size))) => Ok(Stored { id, size: Bytes(size) }),
            (Ok(()), None) => Err(ResticError::Failed("restic did not report a snapshot".to_owned())),
            (Err(error), None) => Err(error),
            (Err(error), Some((id, _))) => match self.quietly(words(&["forget", RETRY_LOCK, &id])).await {
                Ok(_) => Err(error),
                Err(more) => Err(ResticError::Failed(format!("{error}; the incomplete snapshot {id} remains: {more}"))),
            },
        }
    }

    /// Removes the snapshots that the retention does not keep, except those with the ids in `pinned`, and those from
    /// the `recent_hours` before the newest one. Without any rule, all are kept. If another restic has locked the
    /// repository, or has died with its lock, this leaves the work to the next backup.
    ///
    /// # Errors
    /// Returns restic's error.
    pub async fn forget(
        &self,
        keep: Retention,
        recent_hours: Option<u32>,
        pinned: &[String],
    ) -> Result<(), ResticError> {
        let Some(mut arguments) = forget_arguments(keep) else { return Ok(()) };
        arguments.extend(recent_hours.map(|hours| format!("--keep-within={hours}h")));
        arguments.extend_from_slice(&self.scope);
        if !pinned.is_empty() {
            if self.scope.is_empty() {
                return Err(ResticError::Failed("snapshots without an origin cannot be pinned".to_owned()));
            }
            arguments.extend(pin_arguments(&self.list().await?, pinned));
        }
        match self.quietly(arguments).await {
            Err(ResticError::Locked) => Ok(()),
            forgotten => forgotten.map(drop),
        }
    }

    /// Checks the repository and a part of its data that changes each week, and then deletes unused data.
    ///
    /// # Errors
    /// Returns restic's error. Nothing is deleted from a damaged repository.
    pub async fn maintain(&self, wall: TimestampMs) -> Result<(), ResticError> {
        let part = format!("--read-data-subset={}/{CHECK_PARTS}", wall.0 / WEEK_MS % CHECK_PARTS + 1);
        self.check(&part, RETRY_LOCK).await?;
        self.quietly(words(&["prune", RETRY_LOCK])).await.map(drop)
    }

    /// Deletes unused data if `error` of [`Self::store`] says that the target is full, and returns the error to report.
    /// The failed backup's data would otherwise leave no room for any later one. Do not call this if damage is known.
    pub async fn reclaim_after(&self, error: ResticError) -> ResticError {
        if !error.is_lack_of_space() {
            return error;
        }
        let pruning = async {
            self.quietly(words(&["check", RETRY_LOCK])).await?;
            // Repacking would need free space.
            self.quietly(words(&["prune", "--max-repack-size=0", RETRY_LOCK])).await
        };
        ResticError::Failed(match pruning.await {
            Ok(_) => format!("the backup does not fit; make room on its target, or back up less: {error}"),
            Err(more) => format!("{error}; the data of this attempt remains on the target: {more}"),
        })
    }

    /// Reads and checks all data. With `is_read_only`, it takes no lock.
    ///
    /// # Errors
    /// Returns [`ResticError::Damaged`], or why the repository cannot be read.
    pub async fn verify(&self, is_read_only: bool) -> Result<(), ResticError> {
        if !is_read_only {
            self.remove_stale_locks().await?;
        }
        let lock = if is_read_only { "--no-lock" } else { RETRY_LOCK };
        self.check("--read-data", lock).await
    }

    async fn check(&self, data: &str, lock: &str) -> Result<(), ResticError> {
        let checked = self.quietly(words(&["check", data, lock])).await.map(drop);
        // restic also counts the files that it could not download as errors.
        if matches!(checked, Err(ResticError::Damaged(_))) {
            self.contact().await?;
        }
        checked
    }

    /// Returns rswarm's snapshots, the oldest first.
    ///
    /// # Errors
    /// Returns restic's error.
    pub async fn list(&self) -> Result<Vec<pb::StoredBackup>, ResticError> {
        let list = self.list_readable().await?;
        if list.unreadable.is_empty() { Ok(list.backups) } else { Err(ResticError::Failed(list.unreadable)) }
    }

    /// Like [`Self::list`], but a snapshot that restic cannot read is only reported.
    ///
    /// # Errors
    /// Returns restic's error.
    pub async fn list_readable(&self) -> Result<pb::StoredBackupList, ResticError> {
        let (answer, messages) = match self.quietly(words(&["snapshots", "--json", "--no-lock", HOST])).await {
            Err(error) if error.unreadable_snapshot().is_some() => self.list_without(error).await?,
            // restic 0.18 skips a snapshot that it cannot read, and succeeds. A restore would then take an older one.
            Ok(output) if output.messages().contains("Ignoring") => (output.answer.clone(), vec![output.messages()]),
            listed => (listed?.answer, Vec::new()),
        };
        let backups = output::snapshots(&answer);
        let backups = backups.ok_or_else(|| ResticError::Failed("restic's list of snapshots is invalid".into()))?;
        let unreadable =
            (!messages.is_empty()).then(|| format!("restic cannot read all snapshots: {}", messages.join("; ")));
        Ok(pb::StoredBackupList { backups, unreadable: unreadable.unwrap_or_default(), ..Default::default() })
    }

    /// Lists the readable snapshots with a restic that fails at the first other one. Also returns its errors.
    async fn list_without(&self, mut error: ResticError) -> Result<(String, Vec<String>), ResticError> {
        let mut ids = self.quietly(words(&["list", "--no-lock", "snapshots"])).await?.ids;
        let mut messages = Vec::new();
        loop {
            let at = error.unreadable_snapshot().and_then(|start| ids.iter().position(|id| id.starts_with(start)));
            let Some(at) = at else { return Err(error) };
            ids.swap_remove(at);
            messages.push(error.to_string());
            if ids.is_empty() {
                return Ok(("[]".into(), messages));
            }
            match self.quietly([words(&["snapshots", "--json", "--no-lock"]), ids.clone()].concat()).await {
                Ok(output) => return Ok((output.answer, messages)),
                Err(next) => error = next,
            }
        }
    }

    /// Restores paths of a snapshot into the folder of [`super::Files`]; none = all. Writes nothing to the repository.
    ///
    /// # Errors
    /// Returns an error unless every file was restored.
    pub async fn restore(&self, id: &str, paths: &[String], progress: OnProgress<'_>) -> Result<(), ResticError> {
        self.run(restore_arguments(id, paths), &mut Output::default(), progress).await
    }

    /// Returns the space that a whole snapshot needs on disk. For a snapshot of an earlier release, this counts equal
    /// data only once, so that its sparse files never prevent a restore.
    pub(super) async fn usage(&self, id: &str) -> Result<u64, ResticError> {
        let snapshot = self.quietly(words(&["snapshots", "--json", "--no-lock", id])).await?;
        if let Some(bytes) = output::usage(&snapshot.answer) {
            return Ok(bytes);
        }
        let stats = self.quietly(words(&["stats", "--json", "--no-lock", "--mode=raw-data", id])).await?;
        output::size(&stats.answer, "total_uncompressed_size")
    }

    /// Returns the total length of the files that [`Self::restore`] would write.
    pub(super) async fn length(&self, id: &str, paths: &[String]) -> Result<u64, ResticError> {
        let trial = self.quietly([restore_arguments(id, paths), words(&["--dry-run"])].concat()).await?;
        output::size(&trial.answer, "total_bytes")
    }

    /// Removes restic's container, if there is one.
    pub async fn close(self) {
        if let Runner::Container(container) = self.runner {
            container.remove().await;
        }
    }

    async fn remove_stale_locks(&self) -> Result<(), ResticError> {
        self.quietly(words(&["unlock"])).await.map(drop)
    }

    async fn briefly(&self, arguments: &[&str]) -> Result<(), ResticError> {
        let watch = |output: &Output| match output.retries {
            CONTACT_RETRIES.. => Err(ResticError::Unreachable(output.messages())),
            _ => Ok(()),
        };
        self.run_within(CONTACT_TIMEOUT, words(arguments), &mut Output::default(), &watch).await
    }

    async fn quietly(&self, arguments: Vec<String>) -> Result<Output, ResticError> {
        let mut output = Output::default();
        self.run(arguments, &mut output, &|_, _| {}).await?;
        Ok(output)
    }

    async fn run(
        &self,
        arguments: Vec<String>,
        output: &mut Output,
        progress: OnProgress<'_>,
    ) -> Result<(), ResticError> {
        let watch = |output: &Output| -> Result<(), ResticError> {
            if let Some((done, total)) = output.progress {
                progress(Bytes(done), Bytes(total));
            }
            Ok(())
        };
        self.run_within(Duration::from_millis(BACKUP_RUN_MS), arguments, output, &watch).await
    }

    async fn run_within(
        &self,
        limit: Duration,
        arguments: Vec<String>,
        output: &mut Output,
        watch: Watch<'_>,
    ) -> Result<(), ResticError> {
        let call = Call { arguments, env: &self.env, dir: &self.dir };
        let ended = tokio::time::timeout(limit, self.runner.run(call, output, watch)).await;
        let Ok(code) = ended else {
            let text = format!("restic did not finish within {} s; {}", limit.as_secs(), output.messages());
            return Err(ResticError::Unreachable(text.trim_end_matches("; ").to_owned()));
        };
        output.end(code?)
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn restore_arguments(id: &str, paths: &[String]) -> Vec<String> {
    let mut arguments = words(&["restore", "--json", "--no-lock", "--sparse", "--target=.", id]);
    arguments.extend(paths.iter().map(|path| format!("--include=/{}", literal(path))));
    arguments
}

/// Returns the pattern that matches only this path.
fn literal(path: &str) -> String {
    ['\\', '*', '?', '['].iter().fold(path.to_owned(), |path, c| path.replace(*c, &format!("\\{c}")))
}

fn forget_arguments(keep: Retention) -> Option<Vec<String>> {
    let Retention { last, hourly, daily, weekly, monthly, yearly } = keep;
    let rules = [
        ("last", last),
        ("hourly", hourly),
        ("daily", daily),
        ("weekly", weekly),
        ("monthly", monthly),
        ("yearly", yearly),
    ];
    let rules = rules.into_iter().filter(|(_, count)| *count > 0);
    let rules: Vec<String> = rules.map(|(name, count)| format!("--keep-{name}={count}")).collect();
    (!rules.is_empty()).then(|| [words(&["forget", HOST, GROUP_BY, "--retry-lock=30s"]), rules].concat())
}

/// restic cannot keep a snapshot by its id, but each snapshot with an origin has a tag of its own.
fn pin_arguments(all: &[pb::StoredBackup], pinned: &[String]) -> Vec<String> {
    let kept = all.iter().filter(|backup| pinned.iter().any(|id| backup.id.starts_with(id)));
    kept.map(|backup| format!("--keep-tag={ORDER_TAG}{}.{}", backup.era, backup.index)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pinned_snapshot_is_kept_by_its_tag() {
        let backup = |id: &str, index| pb::StoredBackup { id: id.into(), era: 1, index, ..Default::default() };
        let arguments = pin_arguments(&[backup("aa11", 5), backup("bb22", 7)], &words(&["bb22", "gone"]));
        assert_eq!(arguments, [format!("--keep-tag={ORDER_TAG}1.7")]);
    }

    #[test]
    fn a_retention_without_rules_removes_nothing() {
        assert_eq!(forget_arguments(Retention::default()), None);
        let arguments = forget_arguments(Retention { last: 2, monthly: 6, ..Retention::default() }).unwrap();
        assert!(arguments.ends_with(&words(&["--keep-last=2", "--keep-monthly=6"])), "{arguments:?}");
    }

    #[tokio::test]
    async fn the_lock_of_a_dead_restic_leaves_the_retention_to_the_next_backup() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("tied"), "echo $3 >> calls; [ $3 != forget ] || exit 11").unwrap();
        let runner = Runner::Host { exe: "/bin/sh".into(), restic: "restic".into(), binds: Vec::new() };
        let repository = Repository::new(runner, Vec::new(), dir.path().to_owned(), None);
        repository.forget(Retention { last: 1, ..Retention::default() }, None, &[]).await.unwrap();
        assert!(std::fs::read_to_string(dir.path().join("calls")).unwrap().contains("forget"));
    }

    #[tokio::test]
    async fn a_restic_that_fails_at_a_broken_snapshot_still_lists_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let [good, broken, worse] = ["a", "b", "c"].map(|digit| digit.repeat(64));
        let script = format!(
            r#"case "$*" in
                *" list "*) printf '%s\n' {good} {broken} {worse};;
                *--host*|*{broken}*) echo 'failed to load snapshot bbbbbbbb: invalid data' >&2; exit 1;;
                *{worse}*) echo 'failed to load snapshot cccccccc: invalid data' >&2; exit 1;;
                *{good}*) echo '[{{"id": "{good}", "hostname": "rswarm", "time": "2027-01-01T00:00:00Z"}}]';;
            esac"#
        );
        std::fs::write(dir.path().join("tied"), script).unwrap();
        let runner = Runner::Host { exe: "/bin/sh".into(), restic: "restic".into(), binds: Vec::new() };
        let repository = Repository::new(runner, Vec::new(), dir.path().to_owned(), None);
        let list = repository.list_readable().await.unwrap();
        assert_eq!(Vec::from_iter(list.backups.iter().map(|backup| &backup.id)), [&good]);
        assert!(list.unreadable.contains("bbbbbbbb") && list.unreadable.contains("cccccccc"), "{}", list.unreadable);
        assert!(repository.list().await.is_err());
    }

    #[tokio::test]
    async fn a_backup_that_fills_its_target_is_pruned_unless_the_check_fails() {
        for (cause, check_code, expected) in [
            ("no space left on device", 0, "unlock backup check prune "),
            ("disk quota exceeded", 1, "unlock backup check "),
            ("permission denied", 0, "unlock backup "),
        ] {
            let dir = tempfile::tempdir().unwrap();
            // The runner's first argument is `tied`, so the shell runs this file. restic's command is its third argument.
            let script = format!(
                "printf '%s ' $3 >> calls; case $3 in backup) echo {cause} >&2; exit 1;; check) exit {check_code};; esac"
            );
            std::fs::write(dir.path().join("tied"), script).unwrap();
            let runner = Runner::Host { exe: "/bin/sh".into(), restic: "restic".into(), binds: Vec::new() };
            let repository = Repository::new(runner, Vec::new(), dir.path().to_owned(), None);
            let error = repository.store(&[], &[], TimestampMs(0), &|_, _| {}).await.unwrap_err();
            let error = repository.reclaim_after(error).await.to_string();
            assert!(error.contains(cause), "{error}");
            assert_eq!(std::fs::read_to_string(dir.path().join("calls")).unwrap(), expected);
        }
    }
}
