//! Network of the virtual machines: a bridge in an isolated namespace. Also manages the folder with their disks, which a
//! single machine needs even without a network.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::arch::Arch;
use crate::{Result, sh};

/// Address ranges. They exist only in the namespace.
pub const SUBNET_V4: &str = "10.98.0.";
pub const SUBNET_V6: &str = "fd98::";

/// Script that creates the bridge.
const BRIDGE: &str = r#"
ip link set lo up
ip link add br0 address 02:98:00:00:00:fe type bridge
ip link set br0 up
ip address add "${2}254/24" dev br0
ip address add "${3}254/64" dev br0 nodad
for f in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e "$f" ] || echo 0 > "$f"; done
"#;

/// Script that executes orders from stdin: it creates a port, or keeps the logs.
///
/// The script survives the process that started it, however that process ends. It then deletes the disks and exits,
/// which also removes the namespace.
const KEEPER: &str = r#"
echo ready
while read -r order port; do
    case "$order" in
    port)
        ip tuntap add "$port" mode tap
        ip link set "$port" master br0 up
        ;;
    keep) is_kept=1 ;;
    esac
    echo ready
done
if [ -n "$is_kept" ]; then rm -f "$1"/*.disk "$1"/rswarm* "$1"/agent*; else rm -rf "$1"; fi
"#;

/// Network and folder of the virtual machines. Dropping it removes everything, except logs after [`Lan::show_logs`].
pub struct Lan {
    /// Folder with the disks and the logs of the consoles.
    pub folder: PathBuf,
    pub has_network: bool,
    keeper: Child,
    answers: BufReader<ChildStdout>,
}

impl Lan {
    /// Creates the network and an empty folder. This needs the rights for network namespaces.
    pub fn new() -> Result<Lan> {
        Lan::with(true)
    }

    /// Creates only the folder, for a single machine. Any user can do this.
    pub fn without_network() -> Result<Lan> {
        Lan::with(false)
    }

    fn with(has_network: bool) -> Result<Lan> {
        let base = sh::target_dir().join("vm");
        forget_old_runs(&base);
        let folder = base.join(std::process::id().to_string());
        std::fs::create_dir_all(&folder).map_err(|e| format!("cannot create {}: {e}", folder.display()))?;
        let (program, bridge) = if has_network { (&["unshare", "--net", "sh"][..], BRIDGE) } else { (&["sh"][..], "") };
        let script = format!("trap '' INT TERM HUP\nset -e\n{bridge}{KEEPER}");
        let mut command = sh::command(program[0], &program[1..]);
        command.args(["-c", &script, "keeper"]).arg(&folder).args([SUBNET_V4, SUBNET_V6]);
        // Use a separate process group, so that Ctrl-C does not stop the script before it has cleaned up.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut keeper = command.spawn().map_err(|e| format!("cannot run {}: {e}", program[0]))?;
        let answers = BufReader::new(keeper.stdout.take().ok_or("the keeper has no output")?);
        let mut lan = Lan { folder, has_network, keeper, answers };
        lan.wait_ready()?;
        std::fs::hard_link(std::env::current_exe()?, lan.agent())?;
        Ok(lan)
    }

    /// Adds a port to the bridge.
    pub fn add_port(&mut self, name: &str) -> Result<()> {
        self.order(&format!("port {name}"))
    }

    fn order(&mut self, order: &str) -> Result<()> {
        let mut orders = self.keeper.stdin.as_ref().ok_or("the network is gone")?;
        writeln!(orders, "{order}")?;
        self.wait_ready()
    }

    fn wait_ready(&mut self) -> Result<()> {
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        if line == "ready\n" { Ok(()) } else { Err("cannot create the machines' network: see above".into()) }
    }

    /// Returns the path of the agent, which is this program. The link keeps the file available even if cargo rebuilds
    /// the program.
    pub fn agent(&self) -> PathBuf {
        self.folder.join("agent")
    }

    /// Returns the path of the daemon for the machines. They start a daemon only if this file exists.
    pub fn daemon(&self) -> PathBuf {
        self.folder.join("rswarm")
    }

    /// Like [`Lan::agent`], for machines with any processor. For another processor, the caller creates the file.
    pub fn agent_for(&self, arch: Arch) -> PathBuf {
        if arch.is_own() { self.agent() } else { self.agent().with_extension(arch.name()) }
    }

    /// Like [`Lan::daemon`], for machines with any processor.
    pub fn daemon_for(&self, arch: Arch) -> PathBuf {
        if arch.is_own() { self.daemon() } else { self.daemon().with_extension(arch.name()) }
    }

    /// Prints the last lines of each log, and the path of the complete file, which stays until the next run.
    pub fn show_logs(&mut self) {
        const LINES: usize = 12;
        if let Err(error) = self.order("keep") {
            eprintln!("warning: the logs will be removed: {error}");
        }
        for path in sh::files(&self.folder, &[".console", ".log"]).unwrap_or_default() {
            let text = std::fs::read(&path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            let lines: Vec<String> = text.unwrap_or_default().lines().map(str::to_owned).collect();
            eprintln!("--- last lines of {}", path.display());
            lines.iter().skip(lines.len().saturating_sub(LINES)).for_each(|line| eprintln!("{line}"));
        }
    }

    /// Returns a command that runs in the machines' network. Its addresses end with 254.
    pub fn command(&self, program: &str) -> Command {
        let namespace = format!("--net=/proc/{}/ns/net", self.keeper.id());
        sh::command("nsenter", &[&namespace, program])
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        drop(self.keeper.stdin.take());
        if let Err(error) = self.keeper.wait() {
            eprintln!("warning: cannot remove the machines' network: {error}");
        }
    }
}

/// Removes the logs of earlier runs that have ended. Their disks are already deleted.
fn forget_old_runs(base: &Path) {
    for entry in std::fs::read_dir(base).into_iter().flatten().flatten() {
        let is_over = |pid: &str| pid.parse::<u32>().is_ok() && !Path::new("/proc").join(pid).exists();
        if entry.file_name().to_str().is_some_and(is_over) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}
