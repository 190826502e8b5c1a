//! Runs the commands in the documentation exactly as they are written there.

use std::time::Duration;

use super::Host;
use super::cluster::start;

const STOPPED_WITHIN: Duration = Duration::from_secs(20);

/// Returns the commands in a section of a page, one list for each code block.
///
/// # Panics
/// Panics if the section does not exist.
#[must_use]
#[track_caller]
pub fn blocks(page: &'static str, section: &str) -> Vec<Vec<&'static str>> {
    let Some((_, text)) = page.split_once(&format!("\n## {section}\n")) else { panic!("no section {section}") };
    let text = text.split_once("\n## ").map_or(text, |(section, _)| section);
    let inside = text.split("```").skip(1).step_by(2);
    inside.map(|block| block.lines().filter(|line| !line.is_empty()).collect()).collect()
}

/// Runs command lines on a host one after the other, and returns the output of the last one. Replaces `systemctl`,
/// because the lab has no systemd.
///
/// # Panics
/// Panics if a command fails.
#[track_caller]
pub fn type_lines(host: &Host, lines: &[&str]) -> String {
    let mut said = String::new();
    for line in lines {
        let done = match *line {
            "systemctl stop rswarm" => stop(host),
            "systemctl start rswarm" => start(host),
            "systemctl restart rswarm" => stop(host).and_then(|()| start(host)),
            _ => host.exec(&["sh", "-c", line]).and_then(|output| output.text()).map(|text| said = text),
        };
        if let Err(error) = done {
            panic!("{}$ {line}\n{error:#}", host.name());
        }
    }
    said
}

/// Stops the daemon. As with systemd, this succeeds if the daemon has already ended.
fn stop(host: &Host) -> anyhow::Result<()> {
    if host.is_daemon_running() { host.stop_daemon(STOPPED_WITHIN) } else { Ok(()) }
}
