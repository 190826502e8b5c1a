//! Raises the cluster's feature level, and converts the state for each level that it passes.

mod first_locations;
pub(crate) mod first_records;

use std::time::Duration;

use rswarm_types::command::Answer;
use rswarm_types::limits::BOOT_WAIT_MS;
use rswarm_types::node::NodeState;
use rswarm_types::{Refusal, level};

use super::Draft;

impl Draft {
    /// Raises the level if every node supports it. Never lowers it.
    pub(super) fn raise_level(&mut self, level: u32, open_names: &[String]) -> Result<Answer, Refusal> {
        if let Some(refusal) = level::lacking(level, self.state.nodes().map(AsRef::as_ref)) {
            return Err(refusal);
        }
        self.convert(level, open_names)?;
        Ok(Answer::Done)
    }

    /// Raises the level whatever the nodes have reported, because they cannot report below the floor.
    pub(super) fn jump_to_level(&mut self, level: u32) -> Result<Answer, Refusal> {
        let from = self.cluster()?.feature_level;
        if from >= level {
            return Ok(Answer::Done);
        }
        // Each conversion expects the state of the level before it.
        for next in from + 1..=level {
            self.convert(next, &[])?;
        }
        // All daemons restart for a jump, in any order. Their tasks keep running, and must not be replaced meanwhile.
        let until = self.at.after(Duration::from_millis(BOOT_WAIT_MS));
        for node in self.state.clone().nodes().filter(|node| !node.is_lost()) {
            let message = "it has not connected since the upgrade";
            self.set_node_state(node.id, node.session_epoch, NodeState::Unknown, message, until, (false, false))?;
        }
        Ok(Answer::Done)
    }

    fn convert(&mut self, level: u32, open_names: &[String]) -> Result<(), Refusal> {
        let mut cluster = self.cluster()?;
        let reached = cluster.feature_level + 1..=level;
        if reached.is_empty() {
            return Ok(());
        }
        if reached.contains(&level::stored::DATA_LEVEL) {
            self.locate_all();
        }
        if reached.contains(&level::stored::LAN_NAMES_LEVEL) {
            cluster.open_names = open_names.to_vec();
        }
        let gets_safe_defaults = reached.contains(&level::SAFE_DEFAULTS_LEVEL);
        if gets_safe_defaults && !cluster.spec.traffic.encrypts_public && !self.has_chosen_encryption() {
            cluster.spec.traffic.awaits_tunnels = true;
            self.touch(&mut cluster.meta);
        }
        cluster.feature_level = level;
        self.put_cluster(cluster);
        if reached.contains(&level::stored::RECORD_LEVEL) {
            self.write_first_records();
        }
        if gets_safe_defaults {
            self.note_first_admin_lists();
        }
        Ok(())
    }

    /// Returns whether an admin has switched the encryption between public addresses. Before level 8, only the audit log
    /// tells that from the default of an older release.
    fn has_chosen_encryption(&self) -> bool {
        let mut changes = self.state.audit_log().flat_map(|entry| &entry.changes);
        changes.any(|change| change.field == "Encryption between public addresses")
    }
}
