//! A shell on a machine, which reads its commands from standard input.
//!
//! The shell gets the next input only after it has printed a mark. It therefore never reads a password or a file as a
//! command. Marks also separate our output from banners and from the output of login scripts.

use std::process::Stdio;
use std::time::Duration;

use rswarm_client::shell::quoted;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::Destination;
use crate::errors::{Error, Result};
use crate::host::Stream;
use crate::{patience, secret};

/// Maximum time for one step. A login may wait for a person, and systemd takes up to 90 s each to stop and to start.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum time for a shell to remove its temporary file and exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum output of one step.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Size of the pieces of a file. Each must be sent within [`STEP_TIMEOUT`].
const PIECE_BYTES: usize = 256 << 10;
/// Number of lines of output that an error shows.
const LINES_SHOWN: usize = 12;
/// Exit code of SSH for its own errors.
const SSH_FAILED: i32 = 255;
const WITHOUT_PASSWORD: &str = "log in as root, or allow sudo without a password";

/// The source of passwords for sudo.
pub enum Passwords {
    /// One password for all machines, from standard input.
    Given(Zeroizing<String>),
    /// The user is asked for each machine. This is the last answer.
    Asked(Zeroizing<String>),
}

impl Passwords {
    /// # Errors
    /// Returns an error if standard input cannot be read.
    pub fn new(is_on_stdin: bool) -> Result<Self> {
        Ok(if is_on_stdin { Self::Given(secret::read_line()?.into()) } else { Self::Asked(Zeroizing::default()) })
    }

    /// Returns the password for a machine that has already rejected `rejected` ones.
    fn get(&mut self, to: &Destination, rejected: u32) -> Result<&str> {
        match self {
            Self::Given(password) if rejected == 0 => Ok(password),
            // More attempts with the same password could lock the account.
            Self::Given(_) => Err(Error::Denied("sudo rejects the password from standard input".into())),
            Self::Asked(last) => {
                let hint = match (rejected, last.is_empty()) {
                    (0, true) => "",
                    (0, false) => " (empty: the previous one)",
                    _ => " (wrong, try again)",
                };
                let instead = format!("sudo needs a password\n       use --sudo-password-stdin, {WITHOUT_PASSWORD}");
                let answer = Zeroizing::new(secret::ask(&format!("Password for sudo on {to}{hint}: "), &instead)?);
                if !answer.is_empty() {
                    *last = answer;
                }
                Ok(last)
            }
        }
    }
}

pub struct Shell {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// Random start of each mark, which has the form `NONCE:WORD;`.
    nonce: String,
}

/// The output up to a mark.
struct Answer {
    text: String,
    /// The word in the mark, or `None` if the shell has ended.
    word: Option<String>,
}

impl Shell {
    /// Logs in, and becomes root.
    ///
    /// # Errors
    /// Returns an error with a fix if SSH or sudo fails.
    pub async fn open(to: &Destination, passwords: &mut Passwords) -> Result<Self> {
        // SSH may ask questions on the terminal.
        let mut shell = patience::silent(Self::start(to.shell(), &to.trial())).await?;
        shell.become_root(to, passwords).await?;
        Ok(shell)
    }

    async fn start(mut command: Command, trial: &str) -> Result<Self> {
        let name = command.as_std().get_program().to_string_lossy().into_owned();
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = spawned.map_err(|e| Error::Failed(format!("cannot run {name} on this machine: {e}")))?;
        let (Some(input), Some(output)) = (process.stdin.take(), process.stdout.take()) else {
            return Err(Error::Failed(format!("{name} has no input or output")));
        };
        let nonce = getrandom::u64().map_err(|e| Error::Failed(format!("cannot get a random number: {e}")))?;
        let mut shell = Self { process, input, output: BufReader::new(output), nonce: format!("{nonce:016x}") };
        let answer = shell.ask(format!("exec 2>&1; {}\n", shell.mark("shell")).as_bytes()).await?;
        if answer.word.is_some() {
            return Ok(shell);
        }
        let status = timeout(CLOSE_TIMEOUT, shell.process.wait()).await.ok().and_then(std::result::Result::ok);
        let why = match status.and_then(|status| status.code()) {
            Some(SSH_FAILED) => "ssh cannot log in",
            _ => "the login gives no shell",
        };
        Err(Error::Failed(format!("{why}{}\n       check that this works: {trial}", quoted_lines(&answer.text))))
    }

    /// Returns the command that prints a mark. The command does not contain the mark, because errors may quote it.
    fn mark(&self, word: &str) -> String {
        format!("printf \"%s:%s;\" {} {word}", self.nonce)
    }

    async fn become_root(&mut self, to: &Destination, passwords: &mut Passwords) -> Result<()> {
        let (root, no_sudo, nonce) = (self.mark("root"), self.mark("no-sudo"), &self.nonce);
        // With `exec`, no shell is left that could read the password if sudo ends early.
        let sudo = format!("exec sudo -S -p '{nonce}:password;' sh -c '{root}; exec sh'");
        let line = format!(
            "if [ \"$(id -u)\" = 0 ]; then {root}; elif command -v sudo > /dev/null; then {sudo}; else {no_sudo}; fi\n"
        );
        let mut answer = self.ask(line.as_bytes()).await?;
        let mut rejected = 0;
        while answer.word.as_deref() == Some("password") {
            let line = Zeroizing::new([passwords.get(to, rejected)?, "\n"].concat());
            answer = self.ask(line.as_bytes()).await?;
            rejected += 1;
        }
        match answer.word.as_deref() {
            Some("root") => Ok(()),
            Some(_) => {
                Err(Error::Denied("the user is not root, and sudo is not installed\n       log in as root".into()))
            }
            None => Err(Error::Denied(format!(
                "sudo does not start a shell{}\n       log in as root, or let the user run all commands with sudo, without \"requiretty\"",
                quoted_lines(&answer.text)
            ))),
        }
    }

    /// Runs a script with variables, and returns its output. The script ends at its first error.
    ///
    /// # Errors
    /// Returns `failure` and the end of the output if the script fails.
    pub async fn run(&mut self, script: &str, variables: &[(&str, &str)], failure: &str) -> Result<String> {
        let variables: String = variables.iter().map(|(name, value)| format!("{name}={}\n", quoted(value))).collect();
        // A shell runs nothing in parentheses before it has read all of it, even if the connection breaks.
        let text = format!("(\nset -e\n{variables}{script}\n) < /dev/null; {}\n", self.mark("$?"));
        let answer = self.ask(text.as_bytes()).await?;
        match answer.word.as_deref() {
            Some("0") => Ok(answer.text),
            Some(_) => Err(Error::Failed(format!("{failure}{}", quoted_lines(&answer.text)))),
            None => Err(lost(&answer)),
        }
    }

    /// Writes a file that is removed when the shell ends. Calls `progress` with the number of bytes that were sent.
    ///
    /// # Errors
    /// Returns an error if the file cannot be written. The shell has then ended.
    pub async fn upload(&mut self, path: &str, bytes: &[u8], progress: impl Fn(usize)) -> Result<()> {
        let (ready, done, length) = (self.mark("ready"), self.mark("done"), bytes.len());
        // After an error, the shell must exit, or it would run the rest of the file.
        let line = format!(
            "upload={}; trap 'rm -f \"$upload\"' EXIT; trap 'exit 1' HUP INT PIPE TERM; umask 022; \
             mkdir -p \"${{upload%/*}}\" || exit; {ready}; head -c {length} > \"$upload\" || exit; {done}\n",
            quoted(path)
        );
        let mut answer = self.ask(line.as_bytes()).await?;
        if answer.word.is_some() {
            for (number, piece) in bytes.chunks(PIECE_BYTES).enumerate() {
                progress(number * PIECE_BYTES);
                if !self.send(piece).await? {
                    break;
                }
            }
            answer = self.answer().await?;
        }
        let failed = || Error::Failed(format!("cannot copy the program to {path}{}", quoted_lines(&answer.text)));
        answer.word.as_ref().map(drop).ok_or_else(failed)
    }

    /// Replaces the shell with a command, and returns the command's input and output.
    ///
    /// # Errors
    /// Returns an error if the connection is lost.
    pub async fn into_stream(mut self, command: &str) -> Result<Box<dyn Stream>> {
        let answer = self.ask(format!("{}; exec {command} 2> /dev/null\n", self.mark("stream")).as_bytes()).await?;
        if answer.word.is_none() {
            return Err(lost(&answer));
        }
        // The process ends when its input is closed.
        Ok(Box::new(tokio::io::join(self.output, self.input)))
    }

    /// Ends the shell, and waits until it has removed its temporary file.
    pub async fn close(self) {
        let Self { mut process, input, output: _still_open, .. } = self;
        drop(input);
        if timeout(CLOSE_TIMEOUT, process.wait()).await.is_err() {
            // Ignore errors: the process may have ended by now.
            let _ = process.start_kill();
        }
    }

    async fn ask(&mut self, input: &[u8]) -> Result<Answer> {
        self.send(input).await?;
        self.answer().await
    }

    /// Returns false if the shell has ended. Its output then tells why.
    async fn send(&mut self, input: &[u8]) -> Result<bool> {
        let sent = timeout(STEP_TIMEOUT, self.input.write_all(input)).await;
        sent.map(|sent| sent.is_ok()).map_err(|_| self.give_up())
    }

    async fn answer(&mut self) -> Result<Answer> {
        let (start, mut bytes) = (format!("{}:", self.nonce), Vec::new());
        let mut output = (&mut self.output).take(OUTPUT_BYTES_MAX);
        let reading = async {
            loop {
                let from = bytes.len();
                if output.read_until(b';', &mut bytes).await.unwrap_or(0) == 0 {
                    return None;
                }
                if let Some(at) = bytes[from..].windows(start.len()).position(|part| part == start.as_bytes())
                    && bytes.ends_with(b";")
                {
                    let mark = bytes.split_off(from + at);
                    return Some(String::from_utf8_lossy(&mark[start.len()..mark.len() - 1]).into_owned());
                }
            }
        };
        let word = timeout(STEP_TIMEOUT, reading).await.map_err(|_| self.give_up())?;
        Ok(Answer { text: String::from_utf8_lossy(&bytes).into_owned(), word })
    }

    fn give_up(&mut self) -> Error {
        // Ignore errors: the process may have ended by now.
        let _ = self.process.start_kill();
        Error::Failed(format!("the host has not answered for {} s", STEP_TIMEOUT.as_secs()))
    }
}

fn lost(answer: &Answer) -> Error {
    Error::Failed(format!("the connection was lost{}\n       run the command again", quoted_lines(&answer.text)))
}

/// Returns the last lines of a machine's output, for the end of an error message.
fn quoted_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(LINES_SHOWN)..].iter().map(|line| format!("\n       > {line}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a shell on this machine through a script that stands for the login.
    async fn login(script: &str) -> Result<Shell> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Shell::start(command, "the trial").await
    }

    #[tokio::test]
    async fn a_banner_is_ignored_and_variables_stay_text() {
        let mut shell = login(r"printf 'Welcome; no mail:0;\377'; exec sh").await.unwrap();
        let value = "it's $HOME; `id`\n\"\\";
        assert_eq!(shell.run("printf %s \"$value\"; cat", &[("value", value)], "").await.unwrap(), value);
        let error = shell.run("echo why >&2; false; echo later", &[], "it failed").await.unwrap_err();
        assert_eq!(error.to_string(), "it failed\n       > why");
    }

    #[tokio::test]
    async fn a_login_without_a_shell_is_reported_with_its_message() {
        let error = login("echo Please log in as admin").await.err().unwrap().to_string();
        assert!(error.contains("no shell\n       > Please log in as admin") && error.ends_with("the trial"), "{error}");
        assert!(login("exit 255").await.err().unwrap().to_string().starts_with("ssh cannot log in"));
    }

    #[tokio::test]
    async fn a_file_arrives_unchanged_and_is_removed_with_the_shell() {
        let (folder, mut shell) = (tempfile::tempdir().unwrap(), login("exec sh").await.unwrap());
        let (path, bytes) = (folder.path().join("a b/new"), (0..=255).cycle().take(700_001).collect::<Vec<u8>>());
        shell.upload(path.to_str().unwrap(), &bytes, |_| {}).await.unwrap();
        assert_eq!(shell.run("echo next", &[], "").await.unwrap(), "next\n");
        assert!(std::fs::read(&path).unwrap() == bytes);
        shell.close().await;
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn a_file_that_cannot_be_written_is_never_run_as_commands() {
        let (folder, mut shell) = (tempfile::tempdir().unwrap(), login("exec sh").await.unwrap());
        let ran = folder.path().join("ran");
        let content = format!("touch {}\n", ran.display());
        let error = shell.upload(folder.path().to_str().unwrap(), content.as_bytes(), |_| {}).await.unwrap_err();
        shell.close().await;
        assert!(error.to_string().contains("cannot copy") && !ran.exists(), "{error}");
    }
}
