//! The dashboard in Chromium. The steps are in node/dashboard/tests, and docs/internals/design/dashboard.md explains
//! them.

use std::path::Path;

use rswarm_lab::browser;

#[test]
fn every_page_and_action_works_in_a_browser() -> anyhow::Result<()> {
    browser::run("run.js", Path::new(env!("CARGO_BIN_EXE_lab")))
}
