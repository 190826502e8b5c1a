//! What a lab's cluster says about its managed volumes.

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::cluster::{Cluster, rswarm};

/// Returns the folder with a volume's files, as its host sees it.
#[must_use]
pub fn folder(volume: &str) -> String {
    format!("/var/lib/rswarm/volumes/{volume}/_data")
}

impl Cluster {
    /// Returns the field `Managed` of `volume inspect`, or `Null` if the volume is unmanaged or no manager answers.
    #[must_use]
    pub fn managed(&self, volume: &str) -> Value {
        let line = ["volume inspect --format '{{json .Managed}}'", volume].join(" ");
        serde_json::from_str(&rswarm(self.manager(), &line).stdout).unwrap_or_default()
    }

    /// Waits until a managed volume is ready on a node.
    ///
    /// # Panics
    /// Panics if the time runs out.
    #[track_caller]
    pub fn await_owner(&self, volume: &str, node: &str) {
        self.until(&format!("{volume} is ready on {node}"), || {
            let managed = self.managed(volume);
            managed["Node"] == node && managed["State"] == "ready"
        });
    }

    /// Waits until the standby on a node has completed another copy.
    ///
    /// # Panics
    /// Panics if the time runs out.
    #[track_caller]
    pub fn await_standby(&self, volume: &str, node: &str) {
        let copied_at = |managed: &Value| {
            let copy = managed["Copies"].as_array()?.iter().find(|copy| copy["Node"] == node)?;
            copy["CopiedAt"].as_str().map(str::to_owned)
        };
        let mut managed = Value::Null;
        self.until(&format!("{volume} is managed"), || {
            managed = self.managed(volume);
            !managed.is_null()
        });
        let before = copied_at(&managed);
        self.until(&format!("{node} has a new copy of {volume}"), || copied_at(&self.managed(volume)) > before);
    }

    /// Fails a volume over after its node was switched off. Returns the Unix time in seconds after which, according to
    /// the command, writes are missing.
    ///
    /// # Errors
    /// Returns an error if the command fails or names no time.
    pub fn fail_over(&self, volume: &str) -> Result<u64> {
        let output = rswarm(self.manager(), &format!("volume failover --owner-is-off {volume}"));
        let said = output.stderr.clone();
        output.text()?;
        let time = said.split_once("writes after ").and_then(|(_, rest)| rest.split(' ').next());
        let time = time.with_context(|| format!("the failover announces no loss: {said}"))?;
        Ok(self.lab.client().exec(&["date", "--date", time, "+%s"])?.text()?.trim().parse()?)
    }
}
