//! Runs the scripts in node/dashboard/tests, which control Chromium.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{Lab, image, wait};

/// Runs a script on a new lab with the hosts m1, w1 and w2. The script starts the daemons with `lab_program`.
///
/// # Errors
/// Returns an error if the lab cannot be created, or if the script fails.
pub fn run(script: &str, lab_program: &Path) -> Result<()> {
    let archive = image("busybox")?;
    let lab = Lab::builder().hosts(["m1", "w1", "w2"]).build()?;
    // Chromium aborts its requests whenever an address of its host changes, so it runs on the client, which has no
    // containers. There, only the link-local address changes, once.
    let client = lab.client();
    let list_ready = || client.exec(&["ip", "-6", "address", "show", "scope", "link", "-tentative"]);
    wait::until("the client has its addresses", Duration::from_secs(30), || {
        list_ready().is_ok_and(|output| !output.stdout.is_empty())
    })?;
    // `rswarm ui` starts on m1, whose mounts lack /run/netns, so it enters the client's network through this descriptor.
    let network = File::open(client.network()).context("cannot open the client's network")?;
    // Only the network is the manager's, because the lab program needs this machine's mounts.
    let status = Command::new("nsenter")
        .arg(format!("--net={}", lab.host("m1").network().display()))
        .arg("node")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/dashboard/tests").join(script))
        .env("RSWARM_LAB", lab.name())
        .env("RSWARM_LAB_BIN", lab_program)
        .env("RSWARM_BROWSER_NETWORK", format!("/proc/{}/fd/{}", std::process::id(), network.as_raw_fd()))
        .env("RSWARM_IMAGES", archive.parent().context("the images are in no folder")?)
        .status()
        .context("cannot run nsenter")?;
    if !status.success() {
        eprintln!("the daemons' logs are in {}", lab.collect()?.display());
    }
    ensure!(status.success(), "{script} ended with {status}; it needs node, chromium, and `npm ci` in node/dashboard/");
    Ok(())
}
