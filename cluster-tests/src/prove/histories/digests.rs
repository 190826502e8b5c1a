//! Compares the states of real managers. Each manager sends its own state as a backup, which older releases can do too.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::join_all;
use rswarm_api::pb;
use rswarm_api::pb::backup_part::Part;
use rswarm_client::Daemon;
use rswarm_manager::cluster::recover::Saved;
use rswarm_store::State;

use crate::sim::dice::Dice;

struct Backup {
    manifest: pb::BackupManifest,
    records: Vec<u8>,
}

impl Backup {
    fn state(&self) -> Result<State> {
        let pb::BackupManifest { term, index, saved_by, .. } = &self.manifest;
        let saved = Saved::of_records(&self.records, (*term, *index));
        Ok(saved.with_context(|| format!("cannot read the state of {saved_by}"))?.state)
    }
}

/// Checks that all managers have equal digests at equal log indexes, and returns the feature level. If two states
/// differ, writes the differing records to a file. The caller limits the time.
pub async fn compare(managers: &[Daemon], dice: &Dice, differences: &Path) -> Result<u32> {
    // Managers that are known to agree have the same number.
    let mut groups: Vec<usize> = (0..managers.len()).collect();
    loop {
        // Each backup adds an entry to the audit log, so only simultaneous ones have the same index.
        let saved = join_all(managers.iter().map(|manager| save(manager, dice.millis(0, 4)))).await;
        let usable = |(index, backup): (usize, Result<Backup>)| {
            backup.inspect_err(|error| eprintln!("backup: {error:#}")).ok().map(|backup| (index, backup))
        };
        let backups: Vec<(usize, Backup)> = saved.into_iter().enumerate().filter_map(usable).collect();
        for (a, ours) in &backups {
            for (b, theirs) in &backups {
                let (kept, merged) = (groups[*a], groups[*b]);
                if kept == merged || ours.manifest.index != theirs.manifest.index {
                    continue;
                }
                require_equal(ours, theirs, differences)?;
                groups.iter_mut().filter(|group| **group == merged).for_each(|group| *group = kept);
                if groups.iter().all(|group| *group == kept) {
                    return Ok(ours.manifest.feature_level);
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn require_equal(ours: &Backup, theirs: &Backup, differences: &Path) -> Result<()> {
    let states = [ours.state()?, theirs.state()?];
    if states[0].digest() == states[1].digest() {
        return Ok(());
    }
    let [a, b] = [ours, theirs].map(|backup| format!("{} ({})", backup.manifest.saved_by, backup.manifest.version));
    let [of_a, of_b] = states.map(|state| state.records().map(|record| format!("{record:?}")).collect::<BTreeSet<_>>());
    let only_a = of_a.difference(&of_b).map(|record| format!("{a}: {record}\n"));
    let only_b = of_b.difference(&of_a).map(|record| format!("{b}: {record}\n"));
    std::fs::write(differences, only_a.chain(only_b).collect::<String>())?;
    bail!("{a} and {b} have different states after entry {}: see {}", ours.manifest.index, differences.display())
}

async fn save(manager: &Daemon, delay: Duration) -> Result<Backup> {
    tokio::time::sleep(delay).await;
    let mut node = manager.local();
    let mut parts = node.save_backup(pb::Empty {}).await?.into_inner();
    let (mut manifest, mut records) = (None, Vec::new());
    while let Some(message) = parts.message().await? {
        match message.part.context("an empty part")? {
            Part::Manifest(first) => manifest = Some(first),
            Part::Records(bytes) => records.extend_from_slice(&bytes),
        }
    }
    let manifest = manifest.context("no manifest")?;
    if !manifest.behind.is_empty() {
        bail!("{} is behind: {}", manifest.saved_by, manifest.behind);
    }
    Ok(Backup { manifest, records })
}
