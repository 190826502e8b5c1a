//! A machine with a root shell, and the steps that install rswarm there.

use futures::{StreamExt as _, stream};
use rswarm_client::shell::quoted;
use rswarm_types::machine::{CONFIG_FILE, DATA_DIR};

use super::facts::Facts;
use super::program::Program;
use super::shell::Shell;
use super::{Destination, Passwords, Programs};
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::host;
use crate::output::note;
use crate::patience::waits_for;

const UNIT: &str = include_str!("../../../dist/rswarm.service");
/// Path of the program in [`UNIT`].
const PROGRAM: &str = "/usr/local/bin/rswarm";
/// First line of the units that we may replace. It must stay the same in all releases.
const HEADING: &str = "# Upgrades by rswarm replace this file. To change it, run: systemctl edit rswarm";
/// Path of the program in packages.
const PACKAGED: &str = "/usr/bin/rswarm";
/// Start of all scripts. The PATH of SSH and sudo often lacks some of these folders.
const ENVIRONMENT: &str = "export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH";
/// Number of machines that get the program at the same time.
const COPIES_AT_ONCE: usize = 4;

pub struct Machine {
    /// The name in messages.
    pub name: String,
    pub to: Destination,
    pub facts: Facts,
    shell: Shell,
    /// Path of the new program on the machine, after [`stage_all`].
    staged: String,
    /// Version of the new program, after [`stage_all`].
    pub version: String,
}

impl Machine {
    /// Logs in and examines the machine. `ports` comes from [`super::facts::ports`].
    ///
    /// # Errors
    /// Returns an error that names the machine.
    pub async fn open(name: String, to: Destination, passwords: &mut Passwords, ports: &str) -> Result<Self> {
        note(&format!("{name}: checking\n"));
        waits_for(format!("checking {name}"));
        let shell = Shell::open(&to, passwords).await.map_err(|error| Error::Failed(format!("{name}: {error}")))?;
        let mut machine =
            Self { name, to, facts: Facts::default(), shell, staged: String::new(), version: String::new() };
        let variables = [("ports", ports), ("program", PROGRAM), ("config", CONFIG_FILE), ("data_dir", DATA_DIR)];
        let output = machine.run(include_str!("examine.sh"), &variables, "cannot examine it").await?;
        let facts = Facts::parse(&output, jiff::Timestamp::now().as_second());
        machine.facts = facts.map_err(|problem| machine.error(problem))?;
        Ok(machine)
    }

    /// Returns an error that names the machine.
    pub fn error(&self, problem: impl std::fmt::Display) -> Error {
        Error::Failed(format!("{}: {problem}", self.name))
    }

    /// Prints the step that begins.
    pub fn say(&self, step: &str) {
        note(&format!("{}: {step}\n", self.name));
        waits_for(format!("{}: {step}", self.name));
    }

    async fn run(&mut self, script: &str, variables: &[(&str, &str)], failure: &str) -> Result<String> {
        let script =
            format!("{ENVIRONMENT} {}={}\nunset {}\n{script}", host::VARIABLE, host::DEFAULT, host::CONTEXT_VARIABLE);
        self.shell.run(&script, variables, failure).await.map_err(|error| self.error(error))
    }

    /// Copies the program next to its final place, and checks that it runs there and accepts the configuration.
    async fn stage(&mut self, program: &Program) -> Result<()> {
        let mut staged = self.facts.program.clone();
        if self.facts.checksum != program.checksum {
            let number = getrandom::u32().map_err(|error| self.error(error))?;
            staged = format!("{staged}.new-{number:08x}");
            let (name, length) = (&self.name, program.bytes.len());
            self.say(&format!("copying the program ({} MB)", length.div_ceil(1_000_000)));
            let progress = |sent| drop(waits_for(format!("{name}: copied {} %", sent * 100 / length)));
            self.shell.upload(&staged, &program.bytes, progress).await.map_err(|error| self.error(error))?;
            let script = "sha256sum < \"$staged\" | grep -q \"^$checksum \"\nchmod 755 \"$staged\"";
            let variables = [("staged", staged.as_str()), ("checksum", program.checksum.as_str())];
            self.run(script, &variables, "the copy of the program is damaged\n       run the command again").await?;
        }
        let variables = [("staged", staged.as_str())];
        let failure = "the program is not executable there\n       check that its folder is mounted without \"noexec\"";
        self.run("ls -l \"$staged\"\ntest -x \"$staged\"", &variables, failure).await?;
        let failure = "the program does not run there, for example because its C library is older\n       \
                       add a build of rswarm for that system: --program FILE";
        let output = self.run("timeout 60 \"$staged\" --version", &variables, failure).await?;
        let version = output.lines().find_map(|line| line.strip_prefix("rswarm ")?.split(' ').next());
        self.version = version.ok_or_else(|| self.error("the file of --program is not rswarm"))?.to_owned();
        if output.contains("(client only)") {
            return Err(self.error(
                "the file of --program is only a client, without the daemon\n       use the program from a Linux package of rswarm",
            ));
        }
        let failure = "the program does not accept the configuration there";
        self.run("\"$staged\" daemon --validate", &variables, failure).await?;
        self.staged = staged;
        Ok(())
    }

    /// Returns whether the daemon already runs the new program.
    pub fn is_current(&self) -> bool {
        self.staged == self.facts.program && self.facts.runs_program && self.facts.answers
    }

    /// Returns the command that brings back the program that [`Machine::install`] replaces, if it replaces one.
    pub fn way_back(&self) -> Option<String> {
        let (program, is_replaced) =
            (&self.facts.program, self.staged != self.facts.program && !self.facts.checksum.is_empty());
        is_replaced.then(|| format!("mv {program}.previous {program} && systemctl restart rswarm"))
    }

    /// Installs the new program and the unit, and starts the daemon with them. With `enables`, the daemon also starts
    /// at every boot.
    ///
    /// # Errors
    /// Returns an error with the daemon's log if it does not start.
    pub async fn install(&mut self, enables: bool) -> Result<()> {
        self.say(&format!("installing rswarm {} and starting the daemon", self.version));
        self.put_in_place(enables).await?;
        self.restart().await
    }

    /// Installs the new program and the unit for the daemon's next start.
    ///
    /// # Errors
    /// Returns an error if a file cannot be replaced.
    pub async fn put_in_place(&mut self, enables: bool) -> Result<()> {
        let (program, staged) = (self.facts.program.clone(), self.staged.clone());
        if program == PACKAGED && staged != program {
            note(&format!(
                "warning: {}: the package manager still lists the previous version of {program}; only the new package updates the systemd units\n",
                self.name
            ));
        }
        let word = |is_so| if is_so { "yes" } else { "no" };
        let unit = &UNIT[UNIT.find("[Unit]").unwrap_or(0)..];
        let variables = [
            ("program", program.as_str()),
            ("staged", staged.as_str()),
            ("unit", unit),
            ("ports_unit", include_str!("../../../dist/rswarm-ports.service")),
            ("shutdown_unit", include_str!("../../../dist/rswarm-shutdown.service")),
            ("heading", HEADING),
            ("has_unit", word(self.facts.has_unit())),
            ("keeps_previous", word(self.facts.runs_program && self.facts.answers)),
            ("enables", word(enables)),
        ];
        self.run(include_str!("install.sh"), &variables, "cannot install the program").await?;
        self.facts.client = program;
        Ok(())
    }

    /// Starts the daemon, and stops it first if it runs.
    ///
    /// # Errors
    /// Returns an error with the daemon's log if it does not start.
    pub async fn restart(&mut self) -> Result<()> {
        let script = "systemctl restart rswarm.service || \
                      { journalctl --unit rswarm.service --lines 8 --output cat --no-pager; exit 1; }";
        self.run(script, &[], "cannot start the daemon").await.map(drop)
    }

    /// Stops the daemon. Its containers keep running.
    ///
    /// # Errors
    /// Returns the error of systemd.
    pub async fn stop(&mut self) -> Result<()> {
        self.run("systemctl stop rswarm.service", &[], "cannot stop the daemon").await.map(drop)
    }

    /// Turns the shell into a connection to the machine's daemon.
    ///
    /// # Errors
    /// Returns an error that names the machine if the connection is lost.
    pub async fn into_client(self) -> Result<Client> {
        let command = format!("{} --host {} system dial-stdio", quoted(&self.facts.client), host::DEFAULT);
        let stream = self.shell.into_stream(&command).await;
        Ok(Client::over(self.to.daemon(), stream.map_err(|error| Error::Failed(format!("{}: {error}", self.name)))?))
    }

    /// Logs out, and removes the new program unless it was installed.
    pub async fn close(self) {
        self.shell.close().await;
    }
}

/// Copies the programs to machines and tries them there, without installing them. Returns all problems.
pub async fn stage_all(machines: Vec<&mut Machine>, programs: &Programs) -> Vec<Error> {
    let staging = stream::iter(machines).map(async |machine| {
        let program = programs.for_processor(&machine.facts.processor).map_err(|problem| machine.error(problem))?;
        machine.stage(program).await.map(|()| machine.version.clone())
    });
    let (mut versions, mut problems) = (Vec::new(), Vec::new());
    for result in staging.buffered(COPIES_AT_ONCE).collect::<Vec<_>>().await {
        match result {
            Ok(version) if versions.contains(&version) => {}
            Ok(version) => versions.push(version),
            Err(error) => problems.push(error),
        }
    }
    if versions.len() > 1 {
        problems.push(Error::Usage(format!(
            "the programs have different versions: {}\n       give the same version for each processor with --program",
            versions.join(", ")
        )));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_starts_the_program_that_is_installed() {
        assert!(UNIT.contains(&format!("\nExecStart={PROGRAM} daemon\n")) && UNIT.contains("\n[Unit]\n"));
    }
}
