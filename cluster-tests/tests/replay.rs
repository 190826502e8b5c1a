//! Replays the whole log of each release, and compares the states with those that the release itself has written.
//!
//! A log has commands, also refused ones, and no results. Under other rules, a replay would silently lose changes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use prost::Message as _;
use rswarm_api::pb;
use rswarm_manager::cluster::consensus::machine::{Machine, Snapshot};
use rswarm_manager::cluster::recover::Saved;
use rswarm_raft::{
    ClusterTag, Disk, Folder, Halt, LogPosition, MemberId, Membership, SnapshotSource, StateMachine, WrapKey,
};
use rswarm_store::State;
use rswarm_types::ClusterId;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::level::{FLOOR, version_of};
use rswarm_types::limits::FEATURE_LEVEL;
use tokio::sync::watch;

/// The manager m1 of a fixture.
struct Fixture {
    folder: tempfile::TempDir,
    cluster: ClusterId,
    member: u64,
    wrap: Option<WrapKey>,
}

impl Fixture {
    fn unpack(name: &str) -> Self {
        let (folder, file) = (tempfile::tempdir().unwrap(), format!("fixtures/{name}.tar.xz"));
        let mut tar = Command::new("tar");
        tar.arg("-xJf").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).arg("-C").arg(folder.path());
        let others = ["containers", "images", "volumes", "build"].map(|name| format!("--exclude=m1/data/{name}"));
        assert!(tar.args(others).args(["--no-same-owner", "m1"]).status().unwrap().success());
        let read = |name: &str| std::fs::read_to_string(folder.path().join("m1/data").join(name));
        let json = |name: &str| serde_json::from_str::<serde_json::Value>(&read(name).unwrap()).unwrap();
        let wrap = read("unlock-key").ok().map(|key| {
            let sealed =
                base64::engine::general_purpose::STANDARD.decode(json("autolock.json")["key"].as_str().unwrap());
            let unlock = WrapKey::new(UnlockKey::parse(key.trim()).unwrap().unwrap().0);
            WrapKey::new(unlock.open(b"rswarm autolock", &sealed.unwrap()).unwrap()[..].try_into().unwrap())
        });
        let node = json("node.json");
        let (cluster, member) = (node["cluster"].as_str().unwrap().parse().unwrap(), node["member"].as_u64().unwrap());
        Self { folder, cluster, member, wrap }
    }

    fn raft(&self) -> PathBuf {
        self.folder.path().join("m1/data/raft")
    }

    /// Reads the folder as a manager does at its start.
    fn replay(&self) -> Recorder {
        let (machine, current, _) = Machine::new();
        let mut recorder = Recorder { machine, current, restored: None, applied: BTreeMap::new() };
        let disk: Arc<dyn Disk> = Arc::new(Folder::open(self.raft()).unwrap());
        let whose = (ClusterTag(self.cluster.to_bytes()), MemberId(self.member));
        rswarm_raft::replay(&disk, whose, self.wrap.as_ref(), &mut recorder).unwrap();
        recorder
    }

    /// Returns the states of the files that `backup save` has written, with their records.
    fn backups(&self) -> Vec<(State, Vec<u8>)> {
        let srv = self.folder.path().join("m1/srv");
        let files = std::fs::read_dir(&srv).into_iter().flatten().map(|entry| entry.unwrap().path());
        let open = |path: PathBuf| {
            let passphrase = std::fs::read_to_string(srv.join("passphrase")).unwrap().trim().to_owned();
            let content = rswarm_cli::open_backup(&std::fs::read(path).unwrap(), || Ok(passphrase.into())).unwrap();
            let mut records = content.as_slice();
            pb::BackupManifest::decode_length_delimited(&mut records).unwrap();
            let (mut machine, current, _) = Machine::new();
            // A snapshot is a term followed by the records.
            let mut snapshot = [0; 8].chain(records);
            machine.restore(LogPosition::default(), &Membership::default(), &mut snapshot).unwrap();
            (current.borrow().state.clone(), records.to_vec())
        };
        files.filter(|path| path.extension().is_some_and(|end| end == "backup")).map(open).collect()
    }
}

/// A manager's state machine that keeps every state.
struct Recorder {
    machine: Machine,
    current: watch::Receiver<Snapshot>,
    restored: Option<State>,
    applied: BTreeMap<u64, State>,
}

impl Recorder {
    /// Checks that the replay has passed through exactly this state.
    #[track_caller]
    fn check(&self, written: &State, what: &str) {
        let replayed = &self.applied[&written.index()];
        let [ours, theirs] =
            [replayed, written].map(|state| state.records().map(|one| format!("{one:?}")).collect::<BTreeSet<_>>());
        let only_ours = ours.difference(&theirs).map(|record| format!("replayed: {record}\n"));
        let only_theirs = theirs.difference(&ours).map(|record| format!("written: {record}\n"));
        let differences: String = only_ours.chain(only_theirs).collect();
        assert!(differences.is_empty(), "{what} differs after entry {}:\n{differences}", written.index());
        assert_eq!(replayed.digest(), written.digest(), "{what}");
    }
}

impl StateMachine for Recorder {
    fn apply(&mut self, at: LogPosition, bytes: &[u8]) -> Result<Bytes, Halt> {
        let answer = self.machine.apply(at, bytes)?;
        self.applied.insert(at.index, self.current.borrow().state.clone());
        Ok(answer)
    }

    fn applied_blank(&mut self, at: LogPosition) {
        self.machine.applied_blank(at);
    }

    fn applied_membership(&mut self, at: LogPosition, membership: &Membership) {
        self.machine.applied_membership(at, membership);
    }

    fn snapshot(&self) -> Box<dyn SnapshotSource> {
        self.machine.snapshot()
    }

    fn restore(&mut self, at: LogPosition, membership: &Membership, input: &mut dyn io::Read) -> io::Result<()> {
        self.machine.restore(at, membership, input)?;
        self.restored = Some(self.current.borrow().state.clone());
        Ok(())
    }
}

#[test]
fn the_whole_log_of_each_release_gives_its_own_snapshot_and_backup() {
    for level in 1..FEATURE_LEVEL {
        let (version, fixture) = (version_of(level), Fixture::unpack(version_of(level)));
        let usual = fixture.replay();
        let snapshot = usual.restored.as_ref().unwrap();
        assert_eq!(snapshot.level(), level);
        std::fs::remove_dir_all(fixture.raft().join("snapshot")).unwrap();
        let whole = fixture.replay();
        assert!(whole.restored.is_none() && whole.applied.len() > 90, "{version}: {}", whole.applied.len());
        whole.check(snapshot, &format!("the snapshot of {version}"));
        whole.check(&usual.current.borrow().state, &format!("the snapshot of {version} with its tail"));
        let backups = fixture.backups();
        assert_eq!(backups.len(), usize::from(level >= 6), "{version}");
        for (backup, _) in backups {
            whole.check(&backup, &format!("the backup of {version}"));
        }
    }
}

#[test]
fn a_log_without_a_snapshot_gives_the_backups_of_the_three_releases_that_wrote_it() {
    let fixture = Fixture::unpack("0.5.0-0.7.0");
    let (whole, mut levels) = (fixture.replay(), BTreeSet::new());
    assert!(whole.restored.is_none() && whole.applied.len() > 2_000, "{}", whole.applied.len());
    for (backup, records) in fixture.backups() {
        whole.check(&backup, &format!("the backup of level {}", backup.level()));
        levels.insert(backup.level());
        let restored = Saved::of_records(&records, (1, backup.index())).unwrap().state;
        assert_eq!(restored.level(), if backup.level() < FLOOR { FEATURE_LEVEL } else { backup.level() });
        check_nothing_is_lost(&backup, &restored);
    }
    assert_eq!(levels, [5, 6, 7].into());
}

#[test]
fn a_cluster_that_is_made_anew_from_below_the_floor_jumps_first() {
    for level in 1..FLOOR {
        let fixture = Fixture::unpack(version_of(level));
        let old = fixture.replay().current.borrow().state.clone();
        let member = rswarm_types::MemberId(fixture.member);
        let new = Saved::of_manager(&fixture.raft(), fixture.cluster, member, fixture.wrap.as_ref()).unwrap().state;
        assert_eq!(new.level(), FEATURE_LEVEL);
        check_nothing_is_lost(&old, &new);
        assert!(new.stack("shop").is_some_and(|stack| stack.services.len() == 2), "level {level}: the stack's record");
        assert!(new.locations_of("notes").next().is_some(), "level {level}: the place of the volume");
        assert!(new.nodes().all(|node| node.status.grace_until > new.now()), "level {level}: the time to connect");
    }
}

/// Checks that a jump has kept all objects, and replaces no task. It may give a project's unnamed volumes their names.
#[track_caller]
fn check_nothing_is_lost(old: &State, new: &State) {
    let services = |state: &State| Vec::from_iter(state.services().map(|own| (own.id, own.spec_version)));
    let tasks = |state: &State| Vec::from_iter(state.tasks().map(|own| (own.id, own.spec_version, own.is_live())));
    assert_eq!((services(old), tasks(old)), (services(new), tasks(new)));
    assert!(old.networks().eq(new.networks()) && old.payloads().eq(new.payloads()));
}
