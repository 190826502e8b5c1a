//! Asks systemd about its units and jobs.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use crate::errors::{Error, Result};
use crate::patience::waits_for;

/// Maximum time for one command, which may stop Docker with all its containers.
const PATIENCE: Duration = Duration::from_secs(600);

pub fn is_running() -> bool {
    Path::new("/run/systemd/system").exists()
}

pub async fn systemctl(verb: &[&str], units: &[String]) -> Result<String> {
    waits_for(format!("systemctl {} has not ended yet", verb.join(" ")));
    let mut command = Command::new("systemctl");
    let output = command.args(verb).args(units).stdin(Stdio::null()).process_group(0).kill_on_drop(true).output();
    let failed =
        |why: &str| Error::Failed(format!("systemctl {} {} has failed: {why}", verb.join(" "), units.join(" ")));
    let output = tokio::time::timeout(PATIENCE, output).await.map_err(|_| failed("it does not end"))?;
    let output = output.map_err(|error| failed(&error.to_string()))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(failed(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// Returns whether systemd is starting rswarm's daemon, or is about to. If systemd does not answer, the caller reports
/// the missing daemon at once.
pub async fn starts_rswarm() -> bool {
    let jobs = systemctl(&["list-jobs", "--no-legend"], &["rswarm.service".into()]).await.unwrap_or_default();
    jobs.split_whitespace().any(|word| word == "start" || word == "restart")
}
