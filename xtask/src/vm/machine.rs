//! Virtual machine: its process, its disk, and the commands that run in it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::emulator::Emulator;
use super::lan::{Lan, SUBNET_V4};
use super::wire::Message;
use crate::{Result, sh};

/// Maximum time for booting. It takes only some seconds if the host is idle, but minutes if the machine is emulated on a
/// busy host.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
/// Size of the disk in bytes. The file takes only as much space as is written to it.
const DISK_BYTES: u64 = 8 << 30;

/// Resources of a machine.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub memory_mib: u32,
    pub cpus: u32,
    /// If the machine is emulated, its clock counts instructions instead of time. A slow or busy host then does not
    /// make it miss its own timeouts. Such a machine uses only one CPU of the host.
    pub counts_instructions: bool,
}

/// Exit code and output of a command.
#[derive(Debug, Default)]
pub struct Output {
    pub code: u8,
    pub out: Vec<u8>,
    pub err: Vec<u8>,
}

pub struct Machine {
    pub name: String,
    /// Port on the host's loopback address that leads to the same port of a machine without a network.
    pub forwarded_port: Option<u16>,
    number: u8,
    size: Size,
    power: Option<Power>,
}

/// Resources that exist only while the machine is on.
struct Power {
    process: Child,
    port: UnixStream,
    commands: Arc<Mutex<Commands>>,
}

#[derive(Default)]
struct Commands {
    last: u32,
    /// Channels for the messages of each running command. They are closed when the machine is turned off, so that
    /// nobody waits any longer.
    waiting: BTreeMap<u32, Sender<Message>>,
}

fn lock(commands: &Mutex<Commands>) -> MutexGuard<'_, Commands> {
    commands.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Machine {
    /// Creates a machine with an empty disk, without turning it on. `number` is the last part of its addresses.
    pub fn new(lan: &mut Lan, name: &str, number: u8, size: Size) -> Result<Machine> {
        let machine = Machine { name: name.to_owned(), forwarded_port: None, number, size, power: None };
        if lan.has_network {
            lan.add_port(&machine.port())?;
        }
        let disk = machine.disk(lan);
        File::create(&disk)?.set_len(DISK_BYTES)?;
        sh::output(sh::command("mkfs.ext4", &["-q", "-F"]).arg(&disk))?;
        Ok(machine)
    }

    /// Returns the machine's port on the bridge.
    pub fn port(&self) -> String {
        format!("tap{}", self.number)
    }

    pub fn disk(&self, lan: &Lan) -> PathBuf {
        lan.folder.join(format!("{}.disk", self.name))
    }

    /// Returns the log file of the kernel and the boot scripts.
    fn console(&self, lan: &Lan) -> PathBuf {
        lan.folder.join(format!("{}.console", self.name))
    }

    /// Returns the emulator's option for the network behind the machine's interface, if it has one.
    fn network(&self, lan: &Lan) -> Option<String> {
        if lan.has_network {
            return Some(format!("tap,id=lan,ifname={},script=no,downscript=no", self.port()));
        }
        let (port, number) = (self.forwarded_port?, self.number);
        // With `restrict`, the machine cannot open connections to the host or beyond.
        let network = format!("user,id=lan,restrict=on,ipv6=off,net={SUBNET_V4}0/24,host={SUBNET_V4}254");
        Some(format!("{network},hostfwd=tcp:127.0.0.1:{port}-{SUBNET_V4}{number}:{port}"))
    }

    /// Turns the machine on. Use [`Booting::wait`] to wait until it accepts commands.
    ///
    /// `hosts` contains the names and numbers for /etc/hosts, as `NAME:NUMBER,…`.
    pub fn turn_on(&mut self, lan: &Lan, emulator: &Emulator, hosts: &str) -> Result<Booting> {
        let (port, its_port) = UnixStream::pair()?;
        let mut command = if lan.has_network {
            // Use a high priority, because a node with late heartbeats counts as down.
            let mut command = lan.command("nice");
            command.args(["-n", "-10", "setpriv"]);
            command
        } else {
            sh::command("setpriv", &[])
        };
        // The machine is killed when this process ends.
        command.args(["--pdeathsig", "KILL"]);
        let Size { memory_mib, cpus, counts_instructions } = self.size;
        emulator.add_to(&mut command, counts_instructions);
        command.args(["-m", &memory_mib.to_string(), "-smp", &cpus.to_string()]);
        command.args(["-drive", &format!("file={},format=raw,if=virtio,cache=unsafe", self.disk(lan).display())]);
        if let Some(network) = self.network(lan) {
            command.args(["-netdev", &network]);
            let mac = format!("02:98:00:00:00:{:02x}", self.number);
            command.args(["-device", &format!("virtio-net-pci,netdev=lan,mac={mac},romfile=")]);
        }
        command.args(["-chardev", "socket,id=agent,fd=0"]);
        command.args(["-chardev", &format!("file,id=console,path={},append=on", self.console(lan).display())]);
        command.args(["-serial", "chardev:console"]);
        command.args(["-device", "virtio-serial-pci", "-device", "virtserialport,chardev=agent"]);
        // Write the daemon's log to the host, so that it is complete even after a power failure.
        let log = lan.folder.join(format!("{}.log", self.name));
        command.args(["-chardev", &format!("file,id=log,path={},append=on", log.display())]);
        command.args(["-device", "virtserialport,chardev=log"]);
        command.args(["-append", &emulator.kernel_words(&self.name, self.number, hosts, lan)]);
        command.stdin(Stdio::from(OwnedFd::from(its_port))).stdout(Stdio::null());
        let process = command.spawn().map_err(|error| format!("cannot start the emulator: {error}"))?;
        let commands = Arc::new(Mutex::new(Commands::default()));
        let (ready, booting) = channel();
        let reader = port.try_clone()?;
        let routes = Arc::clone(&commands);
        std::thread::spawn(move || route(reader, &routes, &ready));
        self.power = Some(Power { process, port, commands });
        Ok(Booting { began: Instant::now(), ready: booting })
    }

    /// Turns the machine off like a power failure, without a shutdown.
    pub fn cut_power(&mut self) -> Result<()> {
        let mut power = self.power.take().ok_or_else(|| format!("{} is off", self.name))?;
        power.process.kill()?;
        power.process.wait()?;
        Ok(())
    }

    /// Lets systemd shut the machine down, and waits until it is off.
    pub fn shut_down(&mut self) -> Result<()> {
        self.start(&["systemctl", "reboot"])?;
        // The emulator ends instead of rebooting.
        let power = self.power.as_mut().ok_or("the machine is off")?;
        super::steps::until(|| Ok(power.process.try_wait()?.is_some()))?;
        self.power = None;
        Ok(())
    }

    /// Starts a command. The returned channel provides its messages and ends with its exit code. It also ends when the
    /// machine is turned off.
    pub fn start(&self, words: &[&str]) -> Result<Receiver<Message>> {
        let power = self.power.as_ref().ok_or_else(|| format!("{} is off", self.name))?;
        let (sender, receiver) = channel();
        // The lock also prevents several threads from mixing their messages.
        let mut commands = lock(&power.commands);
        commands.last += 1;
        let id = commands.last;
        commands.waiting.insert(id, sender);
        Message::Run(id, words.iter().map(|word| word.as_bytes().to_vec()).collect()).send(&mut &power.port)?;
        Ok(receiver)
    }

    /// Runs a command and returns its exit code and output.
    pub fn run(&self, words: &[&str]) -> Result<Output> {
        let messages = self.start(words)?;
        let mut output = Output::default();
        for message in messages {
            match message {
                Message::Out(_, bytes) => output.out.extend(bytes),
                Message::Err(_, bytes) => output.err.extend(bytes),
                Message::End(_, code) => return Ok(Output { code, ..output }),
                Message::Ready | Message::Run(..) => {}
            }
        }
        Err(self.lost().into())
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn ask(&self, words: &[&str]) -> Result<String> {
        let Output { code, out, err } = self.run(words)?;
        if code == 0 {
            return Ok(String::from_utf8_lossy(&out).into_owned());
        }
        let said = String::from_utf8_lossy(&err);
        Err(format!("`{}` ended with {code} on {}: {}", words.join(" "), self.name, said.trim()).into())
    }

    /// Runs a command with its output on the terminal, and returns its exit code.
    pub fn show(&self, words: &[&str]) -> Result<u8> {
        for message in self.start(words)? {
            match message {
                Message::Out(_, bytes) => std::io::stdout().write_all(&bytes)?,
                Message::Err(_, bytes) => std::io::stderr().write_all(&bytes)?,
                Message::End(_, code) => return Ok(code),
                Message::Ready | Message::Run(..) => {}
            }
        }
        Err(self.lost().into())
    }

    /// Like [`Machine::show`], in the current folder and with the variables that matter for rswarm.
    pub fn show_here(&self, words: &[&str]) -> Result<u8> {
        let here = std::env::current_dir()?.display().to_string();
        let variables = std::env::vars().filter(|(name, _)| is_passed(name));
        let variables: Vec<String> = variables.map(|(name, value)| format!("{name}={value}")).collect();
        let mut command = vec!["sh", "-c", "cd \"$0\" && exec env \"$@\"", &here];
        command.extend(variables.iter().map(String::as_str));
        command.extend(words);
        self.show(&command)
    }

    fn lost(&self) -> String {
        format!("{} stopped while it ran a command", self.name)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.power.is_some()
            && let Err(error) = self.cut_power()
        {
            eprintln!("warning: cannot stop {}: {error}", self.name);
        }
    }
}

fn is_passed(variable: &str) -> bool {
    ["PATH", "CARGO_TARGET_DIR"].contains(&variable)
        || ["RSWARM_", "RUST_"].iter().any(|prefix| variable.starts_with(prefix))
}

/// Machine that is booting.
pub struct Booting {
    began: Instant,
    ready: Receiver<()>,
}

impl Booting {
    /// Waits until the machine accepts commands. Returns how long it took.
    pub fn wait(self) -> Result<Duration> {
        match self.ready.recv_timeout(BOOT_TIMEOUT) {
            Ok(()) => Ok(self.began.elapsed()),
            Err(_) => Err(format!("the machine did not start within {} s", BOOT_TIMEOUT.as_secs()).into()),
        }
    }
}

/// Passes each message to the command that it belongs to, until the machine is turned off.
fn route(mut port: UnixStream, commands: &Mutex<Commands>, ready: &Sender<()>) {
    while let Ok(message) = Message::receive(&mut port) {
        let id = match &message {
            Message::Ready | Message::Run(..) => {
                let _ = ready.send(());
                continue;
            }
            Message::Out(id, _) | Message::Err(id, _) | Message::End(id, _) => *id,
        };
        let is_end = matches!(message, Message::End(..));
        let mut commands = lock(commands);
        if let Some(sender) = commands.waiting.get(&id) {
            // This fails if the receiver was dropped, which is fine.
            let _ = sender.send(message);
        }
        if is_end {
            commands.waiting.remove(&id);
        }
    }
    lock(commands).waiting.clear();
}
