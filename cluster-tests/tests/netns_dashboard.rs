//! The dashboard in Chromium. The steps are in dashboard/tests; `run.js` there explains how to select one, and how to
//! get screenshots.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::process::Command;

use rswarm_cluster_tests::lab::{Lab, image};

#[test]
fn every_page_and_action_works_in_a_browser() {
    let lab = Lab::builder().hosts(["m1", "w1", "w2"]).build().unwrap();
    // Only the network is the manager's, because the steps use the lab program, which needs this machine's mounts.
    let status = Command::new("nsenter")
        .arg(format!("--net={}", lab.host("m1").network().display()))
        .args(["node", concat!(env!("CARGO_MANIFEST_DIR"), "/../dashboard/tests/run.js")])
        .env("RSWARM_LAB", lab.name())
        .env("RSWARM_LAB_BIN", env!("CARGO_BIN_EXE_lab"))
        .env("RSWARM_IMAGES", image("busybox").unwrap().parent().unwrap())
        .status()
        .unwrap();
    assert!(status.success(), "the steps ended with {status}; they need node, chromium, and `npm ci` in dashboard/");
}
