//! Controls the demo's hosts with the lab program.

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::wait;
use crate::{Result, images, sh};

pub const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
pub const HOSTS: [&str; 5] = ["m1", "m2", "m3", "w1", "w2"];

/// Name of the lab, and the folder with its state.
const NAME: &str = "demo";
const STATE: &str = "/run/rswarm-lab/demo";
/// Folder with a folder for each host. Its subfolder `data` is the host's `/var/lib/rswarm`.
pub const DISKS: &str = "/var/lib/rswarm-lab/demo";

/// Line in the output of `node ls`.
#[derive(Debug, PartialEq)]
pub struct Node {
    pub name: String,
    pub status: String,
    /// Leader, Reachable, Unreachable, or empty for a worker.
    pub manager: String,
}

impl Node {
    pub fn is_manager_in_touch(&self) -> bool {
        ["Leader", "Reachable"].contains(&self.manager.as_str())
    }
}

/// Script that waits for a line. If its input ends before that, it runs the command in its arguments.
const GUARD: &str = r#"trap "" INT TERM HUP; read -r line || "$@" > /dev/null 2>&1"#;

/// Process that removes the demo if this one is interrupted.
pub struct Guard(Child);

impl Guard {
    /// Ends the process without removing anything.
    pub fn release(mut self) -> Result<()> {
        if let Some(mut input) = self.0.stdin.take() {
            writeln!(input)?;
        }
        self.0.wait()?;
        Ok(())
    }
}

pub struct Cluster {
    program: OsString,
}

impl Cluster {
    pub fn new(program: &OsStr) -> Cluster {
        Cluster { program: program.to_owned() }
    }

    /// Returns whether this machine has the hosts of a demo.
    pub fn exists() -> bool {
        Path::new(STATE).exists()
    }

    /// Creates the hosts and starts their daemons and the registry.
    pub fn up(&self) -> Result<()> {
        let hosts = HOSTS.join(",");
        let insecure = ["--daemon-arg", "--insecure-registry", "--daemon-arg", images::REGISTRY];
        self.lab(&[&["up", "--hosts", &hosts, "--neighbour", "registry"][..], &insecure].concat())?;
        let config = images::registry_config(Path::new("/var/lib/rswarm/blobs"));
        std::fs::write(Path::new(DISKS).join("registry/data/registry.yml"), config)?;
        self.lab(&["spawn", "registry", "registry", "docker-registry", "serve", "/var/lib/rswarm/registry.yml"])?;
        let url = format!("http://{}/v2/", images::REGISTRY);
        let answers = || self.ask("client", &["curl", "--silent", "--fail", "--max-time", "2", &url]).map(|_| true);
        wait("the registry answers", Duration::from_secs(20), answers)
    }

    /// Removes everything. Succeeds even if there is nothing to remove.
    pub fn down(&self) -> Result<()> {
        self.lab(&["down"])
    }

    /// Removes everything if this process ends before [`Guard::release`], for example after Ctrl-C.
    pub fn guard(&self) -> Result<Guard> {
        let mut command = sh::command("sh", &["-c", GUARD, "guard"]);
        command.arg(&self.program).args(["--name", NAME, "down"]).stdin(Stdio::piped()).process_group(0);
        Ok(Guard(command.spawn().map_err(|error| format!("cannot run sh: {error}"))?))
    }

    /// Copies the logs to a folder and returns its path.
    pub fn collect(&self) -> Result<String> {
        Ok(sh::output(&mut self.command(&["collect"]))?.trim().to_owned())
    }

    /// Runs a command of the lab program with its output on the terminal.
    pub fn lab(&self, args: &[&str]) -> Result<()> {
        let status = sh::status(&mut self.command(args))?;
        if status.success() { Ok(()) } else { Err(format!("the lab's `{}` failed", args.join(" ")).into()) }
    }

    /// Prints a command and runs it on a host with its output on the terminal. The command must succeed.
    pub fn show(&self, host: &str, args: &[&str]) -> Result<()> {
        if self.shown(host, args)? { Ok(()) } else { Err(format!("that command failed on {host}").into()) }
    }

    /// Like [`Cluster::show`], for a command that must fail.
    pub fn show_refused(&self, host: &str, args: &[&str]) -> Result<()> {
        if self.shown(host, args)? {
            return Err(format!("that command was not refused on {host}").into());
        }
        Ok(())
    }

    fn shown(&self, host: &str, args: &[&str]) -> Result<bool> {
        // Hide join tokens, because users may publish the output of the demo.
        let words: Vec<&str> = args.iter().map(|a| if a.starts_with("SWMTKN-") { "SWMTKN-1-…" } else { a }).collect();
        println!("{host}$ {}", words.join(" "));
        Ok(sh::status(&mut self.on(host, args))?.success())
    }

    /// Runs a command quietly and returns its output.
    pub fn ask(&self, host: &str, args: &[&str]) -> Result<String> {
        sh::output(&mut self.on(host, args))
    }

    /// Returns the answer of a node on a published port. The node must answer within a second.
    pub fn curl(&self, host: &str, port: u16) -> Result<String> {
        let url = format!("http://{host}:{port}/");
        self.ask("client", &["curl", "--silent", "--show-error", "--fail", "--max-time", "1", &url])
    }

    /// Returns the IPv4 address of a host.
    pub fn address(&self, host: &str) -> Result<String> {
        let hosts = self.ask(host, &["cat", "/etc/hosts"])?;
        let mut lines = hosts.lines().filter_map(|line| line.split_once(' '));
        let found = lines.find(|(address, name)| *name == host && !address.contains(':'));
        Ok(found.ok_or_else(|| format!("{host} has no address in /etc/hosts"))?.0.to_owned())
    }

    /// Returns the nodes of the cluster, as reported by `host`.
    pub fn nodes(&self, host: &str) -> Result<Vec<Node>> {
        let format = "{{.Hostname}},{{.Status}},{{.ManagerStatus}}";
        let text = self.ask(host, &["rswarm", "node", "ls", "--format", format])?;
        Ok(text.lines().filter_map(node).collect())
    }

    /// Returns whether `host` reports the node `name` as down. An error counts as "no".
    pub fn is_down(&self, host: &str, name: &str) -> bool {
        self.nodes(host).is_ok_and(|nodes| nodes.iter().any(|n| n.name == name && n.status == "Down"))
    }

    /// Returns the name of the leader.
    pub fn leader(&self, host: &str) -> Result<String> {
        let leader = self.nodes(host)?.into_iter().find(|n| n.manager == "Leader");
        Ok(leader.ok_or("no node is the leader")?.name)
    }

    fn on(&self, host: &str, args: &[&str]) -> Command {
        self.command(&[&["exec", host], args].concat())
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = sh::command(&self.program, args);
        command.env("RSWARM_LAB", NAME).env("RSWARM_BIN", crate::lab::binary("rswarm"));
        command
    }
}

fn node(line: &str) -> Option<Node> {
    let mut words = line.trim().split(',').map(str::to_owned);
    Some(Node { name: words.next()?, status: words.next()?, manager: words.next()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_node_ls_is_read_with_and_without_a_manager_status() {
        let read = |line| node(line).map(|n| (n.name, n.status, n.manager));
        assert_eq!(read("m1,Ready,Leader"), Some(("m1".into(), "Ready".into(), "Leader".into())));
        assert_eq!(read("w1,Down,"), Some(("w1".into(), "Down".into(), String::new())));
        assert_eq!(read("nonsense"), None);
    }
}
