//! Metrics of the daemon, with dockerd's names and labels.

use crate::recorded::write_actions;
use crate::text::{Labels, Text};

/// The daemon, its host and its containers. The texts are the same as in `docker info`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Engine {
    pub id: String,
    pub version: String,
    pub architecture: String,
    pub storage_driver: String,
    pub kernel: String,
    pub operating_system: String,
    /// Content of `/etc/os-release`.
    pub os_release: String,
    pub cpus: u64,
    pub memory_bytes: u64,
    pub running: usize,
    pub paused: usize,
    pub stopped: usize,
}

/// Writes the metrics of a daemon, and those that it records itself.
pub fn write_engine(text: &mut Text, engine: &Engine) {
    let info = Labels::new(&[
        ("architecture", &engine.architecture),
        ("daemon_id", &engine.id),
        ("graphdriver", &engine.storage_driver),
        ("kernel", &engine.kernel),
        ("os", &engine.operating_system),
        ("os_type", "linux"),
        ("os_version", version_id(&engine.os_release)),
        ("version", &engine.version),
    ]);
    text.gauge("engine_daemon_engine_info", "Versions of the daemon and its host").add(&info, 1.0);
    let help = "Number of processors that the daemon may use";
    text.gauge("engine_daemon_engine_cpus_cpus", help).set(engine.cpus as f64);
    text.gauge("engine_daemon_engine_memory_bytes", "Memory of the host").set(engine.memory_bytes as f64);
    let mut states = text.gauge("engine_daemon_container_states_containers", "Number of containers in each state");
    for (state, count) in [("paused", engine.paused), ("running", engine.running), ("stopped", engine.stopped)] {
        states.add(&Labels::new(&[("state", state)]), count as f64);
    }
    write_actions(text);
}

/// Returns the version of the operating system, or an empty text if it has none, like Debian's testing release.
fn version_id(os_release: &str) -> &str {
    let value = os_release.lines().find_map(|line| line.strip_prefix("VERSION_ID="));
    value.unwrap_or_default().trim_matches(['"', '\''])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_the_operating_system_may_be_quoted_or_missing() {
        for (text, version) in [
            ("ID=debian\nVERSION_ID=\"12\"\n", "12"),
            ("VERSION_ID=41\n", "41"),
            ("NAME=Arch\nVERSION=\"1\"", ""),
            ("", ""),
        ] {
            assert_eq!(version_id(text), version, "{text:?}");
        }
    }

    #[test]
    fn paused_containers_are_not_running() {
        let engine = Engine { running: 3, paused: 1, version: "1.2.3".into(), ..Engine::default() };
        let mut text = Text::default();
        write_engine(&mut text, &engine);
        let text = text.finish();
        for line in [
            "engine_daemon_engine_info{os_type=\"linux\",version=\"1.2.3\"} 1",
            "engine_daemon_container_states_containers{state=\"paused\"} 1",
            "engine_daemon_container_states_containers{state=\"running\"} 3",
            "engine_daemon_container_states_containers{state=\"stopped\"} 0",
            "engine_daemon_container_actions_seconds_bucket{action=\"start\",le=\"+Inf\"} 0",
            "engine_daemon_health_checks_failed_total 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
        }
    }
}
