//! The facts about a machine, and the problems that follow from them.

use rswarm_types::limits::{CONTROL_PORT, GOSSIP_PORT};
use rswarm_types::machine::{is_address, kernel_problem};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::{ClusterId, NodeId};
use serde::Deserialize;

/// Maximum difference between two clocks in seconds. `doctor` reports more as a fault.
const SKEW_MAX_S: u64 = 30;

/// The output of `examine.sh`.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The boot id and the network namespace. They differ even between a machine and its clone.
    pub machine: String,
    pub hostname: String,
    system: String,
    kernel: String,
    pub processor: String,
    /// `LoadState` of the unit; `None` without systemd.
    unit: Option<String>,
    /// Path of the program that the unit starts, or will start.
    pub program: String,
    /// Checksum of that file; empty if there is none.
    pub checksum: String,
    /// Set if the unit's daemon runs.
    pub is_running: bool,
    /// Whether that daemon runs the file at `program`, and not one that was replaced.
    pub runs_program: bool,
    /// Path of any rswarm on the machine.
    pub client: String,
    /// Set if a daemon answers on the default socket.
    pub answers: bool,
    /// The feature level at which the daemon's flags or its file hold it.
    pub held_level: Option<u32>,
    /// The machine's place in a cluster.
    pub member: Option<(ClusterId, NodeId)>,
    is_in_docker_swarm: bool,
    /// Programs that the installation needs and the machine lacks.
    missing: Vec<String>,
    used_ports: Vec<String>,
    interfaces: Vec<String>,
    /// Seconds by which the machine's clock is ahead of ours.
    skew_s: i64,
}

/// The fields of `node.json` that every release has.
#[derive(Deserialize)]
struct NodeFile {
    cluster: String,
    node: String,
}

/// Returns the ports that a new node needs, for `examine.sh`.
pub fn ports(is_manager: bool, data_path_port: u16) -> String {
    let control = if is_manager { format!("tcp/{CONTROL_PORT} ") } else { String::new() };
    format!("{control}tcp/{GOSSIP_PORT} udp/{GOSSIP_PORT} udp/{data_path_port}")
}

impl Facts {
    /// Parses the output of the script. `now_s` is our time in seconds since 1970.
    ///
    /// # Errors
    /// Returns the problem if a fact cannot be read.
    pub fn parse(output: &str, now_s: i64) -> Result<Self, String> {
        let all = |key: &'static str| output.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='));
        let text = |key| all(key).next().unwrap_or_default().to_owned();
        let member = all("node").next().map(|json| {
            let file: Option<NodeFile> = serde_json::from_str(json).ok();
            file.and_then(|file| file.cluster.parse().ok().zip(file.node.parse().ok()))
                .ok_or("it was in a cluster, but its node.json is damaged\n       see there: journalctl -u rswarm")
        });
        let time: i64 = text("time").parse().map_err(|_| "it does not tell its time: \"date +%s\" fails there")?;
        Ok(Self {
            machine: text("machine"),
            hostname: text("hostname"),
            system: text("system"),
            kernel: text("kernel"),
            processor: text("processor"),
            unit: all("unit").next().map(str::to_owned),
            program: text("program"),
            checksum: text("checksum"),
            is_running: text("pid").parse::<u32>().is_ok_and(|pid| pid != 0),
            runs_program: text("runs_program") == "yes",
            client: text("client"),
            answers: text("answers") == "yes",
            held_level: text("level").parse().ok(),
            member: member.transpose()?,
            is_in_docker_swarm: !["", "inactive"].contains(&text("docker").as_str()),
            missing: all("missing").map(str::to_owned).collect(),
            used_ports: all("used").map(str::to_owned).collect(),
            interfaces: all("interface").map(str::to_owned).collect(),
            skew_s: time.saturating_sub(now_s),
        })
    }

    /// Returns whether this machine's node is connected to the managers from another machine.
    pub fn is_copy_of(&self, node: &Node) -> bool {
        let boot_id = self.machine.split(' ').next().unwrap_or_default();
        node.status.state == NodeState::Ready && !node.boot_id.starts_with(boot_id)
    }

    pub fn has_unit(&self) -> bool {
        self.unit.as_deref() == Some("loaded")
    }

    /// Returns the reasons why rswarm cannot be installed or replaced.
    pub fn problems_to_install(&self) -> Vec<String> {
        if self.system != "Linux" {
            return vec![format!("it runs {}, and rswarm needs Linux", self.system)];
        }
        let service = match self.unit.as_deref() {
            None => Some(
                "it does not run systemd\n       copy rswarm there, and let its init system run: rswarm daemon"
                    .to_owned(),
            ),
            Some("masked") => Some("its unit is masked\n       run there: systemctl unmask rswarm".to_owned()),
            Some(state) if !["loaded", "not-found"].contains(&state) => {
                Some(format!("systemd cannot load its unit (\"{state}\")\n       see there: systemctl status rswarm"))
            }
            _ if !self.program.ends_with("/rswarm") => Some(format!(
                "its unit starts {} instead of rswarm\n       let ExecStart begin with the path of rswarm",
                self.program
            )),
            _ if self.answers && !self.is_running => Some(
                "a daemon runs there that systemd did not start\n       stop it first; its containers keep running"
                    .to_owned(),
            ),
            _ if self.is_running && !self.answers && self.member.is_none() => Some(format!(
                "its daemon does not answer at {}\n       see there: systemctl status rswarm",
                crate::host::DEFAULT
            )),
            _ => None,
        };
        let missing =
            self.missing.iter().map(|name| format!("it has no program {name}\n       install coreutils there"));
        kernel_problem(&self.kernel).into_iter().chain(service).chain(missing).collect()
    }

    /// Returns the problem if `--advertise-addr` names an interface that the machine does not have.
    pub fn problem_to_advertise(&self, text: &str) -> Option<String> {
        let name = text.split(':').next().unwrap_or_default();
        let is_fine = text.is_empty() || is_address(text) || self.interfaces.iter().any(|own| own == name);
        (!is_fine).then(|| {
            format!(
                "invalid --advertise-addr \"{text}\": must be an IP address or one of its interfaces: {}",
                self.interfaces.join(", ")
            )
        })
    }

    /// Returns the reasons why the machine cannot become a node.
    pub fn problems_to_join(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.is_in_docker_swarm {
            found.push(
                "it is in a Docker swarm, which uses the same ports\n       run there: docker swarm leave".into(),
            );
        } else if !self.used_ports.is_empty() {
            found.push(format!(
                "other programs use ports that rswarm needs: {}\n       find them there: ss -lntup",
                self.used_ports.join(", ")
            ));
        }
        if self.skew_s.unsigned_abs() > SKEW_MAX_S {
            found.push(format!(
                "its clock is {} s {} this machine's, and certificates need the right time\n       \
                 run on the machine with the wrong time: timedatectl set-ntp true",
                self.skew_s.unsigned_abs(),
                if self.skew_s > 0 { "ahead of" } else { "behind" }
            ));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRESH: &str = "system=Linux\nkernel=6.1.0\nunit=not-found\nprogram=/usr/local/bin/rswarm\npid=0\ntime=1000\n";

    /// Returns the problems of a fresh machine with other facts. The first line with a key counts.
    fn problems(lines: &str) -> Vec<String> {
        let facts = Facts::parse(&format!("{lines}\n{FRESH}"), 1_000).unwrap();
        [facts.problems_to_install(), facts.problems_to_join()].concat()
    }

    #[test]
    fn each_problem_of_a_machine_is_named_once() {
        for lines in ["", "sh: warning: setlocale", "docker=inactive", "time=1030", "unit=loaded\npid=7\nanswers=yes"] {
            assert_eq!(problems(lines), [""; 0], "{lines}");
        }
        for (lines, problem) in [
            ("system=FreeBSD", "it runs FreeBSD"),
            ("kernel=4.19.0-27-amd64", "needs 5.10"),
            ("missing=sha256sum", "no program sha256sum"),
            ("unit=masked", "systemctl unmask"),
            ("unit=", "cannot load its unit"),
            ("unit=loaded\nprogram=/usr/bin/nice", "starts /usr/bin/nice instead"),
            ("answers=yes", "systemd did not start"),
            ("unit=loaded\npid=7", "does not answer"),
            ("docker=active\nused=7946/tcp", "docker swarm leave"),
            ("used=7946/tcp\nused=4789/udp", "needs: 7946/tcp, 4789/udp"),
            ("time=1031", "31 s ahead of"),
            ("time=0", "1000 s behind"),
        ] {
            let found = problems(lines);
            assert!(matches!(&found[..], [only] if only.contains(problem)), "{lines}: {found:?}");
        }
        let without = Facts::parse(&FRESH.replace("unit=not-found\n", ""), 1_000).unwrap();
        assert!(without.problems_to_install()[0].contains("does not run systemd"));
    }

    #[test]
    fn an_advertised_interface_must_exist() {
        let facts = Facts::parse(&format!("interface=eth0\ninterface=lo\n{FRESH}"), 0).unwrap();
        for text in ["", "eth0", "eth0:99", "192.0.2.1", "[fd00::1]:99"] {
            assert_eq!(facts.problem_to_advertise(text), None, "{text}");
        }
        for text in ["eth9", "192.0.2.300"] {
            assert!(facts.problem_to_advertise(text).unwrap().ends_with("eth0, lo"), "{text}");
        }
    }

    #[test]
    fn a_clone_is_told_from_a_node_that_has_rebooted() {
        let facts = |boot_id: &str| Facts::parse(&format!("machine={boot_id} net:[1]\n{FRESH}"), 0).unwrap();
        let mut node = Node { boot_id: "a-b-fe01-2c".into(), ..Node::default() };
        assert!(!facts("c-d").is_copy_of(&node));
        node.status.state = NodeState::Ready;
        assert!(facts("c-d").is_copy_of(&node) && !facts("a-b").is_copy_of(&node));
    }

    #[test]
    fn a_damaged_node_file_does_not_count_as_no_cluster() {
        let member = |json: &str| Facts::parse(&format!("node={json}\n{FRESH}"), 0).map(|facts| facts.member);
        let json = format!(r#"{{ "version": 1, "cluster": "{}", "node": "{}" }}"#, ClusterId(1), NodeId(2));
        assert_eq!(member(&json), Ok(Some((ClusterId(1), NodeId(2)))));
        assert!(member("").is_err() && member(r#"{"cluster":"a","node":"b"}"#).is_err());
    }
}
