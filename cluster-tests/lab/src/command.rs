//! Runs commands with a time limit and collects their output.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use super::wait::patience;
use super::{failure, process};

/// Result of a command.
#[derive(Debug, Clone)]
pub struct Output {
    pub line: String,
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
    pub took: Duration,
}

impl Output {
    /// Returns whether the exit code is 0.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.status.success()
    }

    /// Returns the standard output of a successful command.
    ///
    /// # Errors
    /// Returns an error with the standard error if the command failed.
    pub fn text(self) -> Result<String> {
        if self.status.success() { Ok(self.stdout) } else { Err(failure(&self.line, self.status, &self.stderr)) }
    }
}

/// Removes the messages that rswarm prints when a command takes long, with the advice below them. They depend on the
/// machine's load, so a test must remove them before it compares the whole standard error.
#[must_use]
pub fn without_waits(text: &str) -> String {
    let mut is_wait = false;
    let is_kept = |line: &&str| {
        is_wait = line.starts_with("still waiting after ") || (is_wait && line.starts_with("       "));
        !is_wait
    };
    text.split_inclusive('\n').filter(is_kept).collect()
}

/// Runs `command` in its own process group, which is killed when the time runs out.
///
/// The output goes to files instead of pipes, because a process in the background would keep a pipe open.
///
/// # Errors
/// Returns an error if the command cannot be started or does not end in time.
pub fn run(command: &mut Command, line: &str, deadline: Duration) -> Result<Output> {
    let (mut stdout, mut stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
    let (began, deadline) = (Instant::now(), deadline * patience());
    let mut child = command
        .stdin(Stdio::null())
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?)
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot run `{line}`"))?;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if began.elapsed() > deadline {
            process::kill_group(child.id());
            child.wait()?;
            let said = read(&mut stderr)?;
            bail!("`{line}` did not end within {:.0} s: {}", deadline.as_secs_f64(), said.trim());
        }
        std::thread::sleep((began.elapsed() / 16).clamp(Duration::from_millis(2), Duration::from_millis(20)));
    };
    let (stdout, stderr) = (read(&mut stdout)?, read(&mut stderr)?);
    Ok(Output { line: line.to_owned(), status, stdout, stderr, took: began.elapsed() })
}

/// Runs a tool of this machine (`ip`, `nft`, `mount`) and returns its output.
///
/// # Errors
/// Returns an error with the tool's output if it fails.
pub fn tool(args: &[&str]) -> Result<String> {
    tool_within(args, TOOL_DEADLINE)
}

pub(crate) fn tool_within(args: &[&str], deadline: Duration) -> Result<String> {
    let line = args.join(" ");
    let mut command = Command::new(args.first().context("an empty command")?);
    run(command.args(&args[1..]).env("PATH", path()), &line, deadline)?.text()
}

/// Runs a tool that reads a script from its standard input.
///
/// # Errors
/// Returns the same errors as `tool`.
pub fn feed(args: &[&str], script: &str) -> Result<()> {
    use std::io::Write as _;
    let mut input = tempfile::tempfile()?;
    input.write_all(script.as_bytes())?;
    input.rewind()?;
    let output = Command::new(args.first().context("an empty command")?)
        .args(&args[1..])
        .env("PATH", path())
        .stdin(input)
        .output()
        .with_context(|| format!("cannot run {}", args.join(" ")))?;
    if output.status.success() {
        return Ok(());
    }
    let line = format!("{} <<< {}", args.join(" "), script.trim());
    Err(failure(&line, output.status, &String::from_utf8_lossy(&output.stderr)))
}

/// Maximum time for a tool. Tools normally need only a moment.
const TOOL_DEADLINE: Duration = Duration::from_secs(60);

/// Returns `PATH` with the folders of a root shell.
pub fn path() -> String {
    let docker = super::files::unpacked("docker/usr").map(|usr| format!(":{usr}/bin:{usr}/sbin")).unwrap_or_default();
    // Unpacked programs come first, so that no test depends on the machine's own versions.
    let first = ["docker-clients/usr/bin", "postgres/usr/lib/postgresql/15/bin"]
        .map(|folder| super::files::unpacked(folder).map(|path| path + ":").unwrap_or_default())
        .concat();
    format!("{first}{}:/usr/local/sbin:/usr/sbin:/sbin{docker}", std::env::var("PATH").unwrap_or_default())
}

fn read(file: &mut File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str, deadline: Duration) -> Result<Output> {
        run(Command::new("sh").args(["-c", script]), script, deadline)
    }

    #[test]
    fn stdout_and_stderr_are_captured_separately() {
        let output = sh("echo out; echo err >&2; exit 3", Duration::from_secs(10)).unwrap();
        assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("out\n", "err\n"));
        assert_eq!(output.status.code(), Some(3));
        let error = output.text().unwrap_err().to_string();
        assert!(error.ends_with("ended with exit status: 3: err"), "{error}");
    }

    #[test]
    fn waits_are_removed_and_the_advice_of_an_error_stays() {
        let waits = "still waiting after 2 s\nout\nstill waiting after 4 s: no leader\n       start m2\n";
        let error = "error: no leader\n       start m2";
        assert_eq!(without_waits(&format!("{waits}{error}")), format!("out\n{error}"));
    }

    #[test]
    fn a_command_past_its_deadline_is_killed_with_its_children() {
        let folder = tempfile::tempdir().unwrap();
        let pid = folder.path().join("pid");
        let script = format!("sleep 1000 & echo $! > {0}.new; mv {0}.new {0}; wait", pid.display());
        let mut deadline = Duration::from_millis(100);
        // On a busy machine, even the shell may start too late.
        let child = loop {
            let error = sh(&script, deadline).unwrap_err().to_string();
            assert!(error.contains("did not end within"), "{error}");
            if let Ok(child) = std::fs::read_to_string(&pid) {
                break child;
            }
            deadline *= 2;
        };
        let is_running = || {
            let status = std::fs::read_to_string(format!("/proc/{}/status", child.trim()));
            status.is_ok_and(|status| !status.contains("State:\tZ"))
        };
        while is_running() {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn a_background_child_does_not_block_the_command() {
        let output = sh("sleep 30 & echo $!", Duration::from_secs(10)).unwrap();
        let pid: u32 = output.stdout.trim().parse().unwrap();
        assert!(output.took < Duration::from_secs(10));
        tool(&["sh", "-c", &format!("kill {pid}")]).unwrap();
    }
}
