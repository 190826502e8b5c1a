//! Asks the user for secrets.

use std::io::IsTerminal;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::errors::{Error, Result};
use crate::files::read_password;
use crate::output::note;

/// Restores the terminal's settings when it is dropped.
struct Echo(Termios);

impl Drop for Echo {
    fn drop(&mut self) {
        // Ignore errors: there is no other place to report them.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0);
        note("\n");
    }
}

/// Checks that there is a terminal on which the user can answer. `instead` tells the user what to do without one.
///
/// # Errors
/// Returns [`Error::Usage`] if standard input is not a terminal.
pub fn need_terminal(instead: &str) -> Result<()> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    Err(Error::Usage(format!("cannot ask, because standard input is not a terminal: {instead}")))
}

/// Asks a question on the terminal, without showing the answer.
///
/// # Errors
/// See [`need_terminal`].
pub fn ask(question: &str, instead: &str) -> Result<String> {
    need_terminal(instead)?;
    note(question);
    let failed = |e: rustix::io::Errno| Error::Failed(format!("cannot turn off the terminal's echo: {e}"));
    let before = tcgetattr(std::io::stdin()).map_err(failed)?;
    let mut silent = before.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    let _echo = Echo(before);
    tcsetattr(std::io::stdin(), OptionalActions::Flush, &silent).map_err(failed)?;
    read_line()
}

/// Reads a password from standard input, without its final line break.
///
/// # Errors
/// Returns an error if the input cannot be read, is too long, or is not text.
pub fn read_all() -> Result<String> {
    let text = read_password(std::io::stdin().lock());
    let text = text.map_err(|error| Error::Failed(format!("standard input cannot be read: {error}")))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads a line from standard input.
///
/// # Errors
/// Returns the operating system's error.
pub fn read_line() -> Result<String> {
    let read = crate::patience::read_answer(std::io::stdin().lock());
    let text = read.map_err(|e| Error::Failed(format!("cannot read standard input: {e}")))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}
